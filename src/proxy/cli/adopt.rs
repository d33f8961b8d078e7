//! `redlock-proxy adopt`: lists the locks that could be adopted, and sets or clears the switch of a pending pattern.

mod list;
mod obstacles;
mod switch;
mod upstream;

use std::io;
use std::time::Duration;

use redlock_resp::Answer;

use self::list::list;
use self::switch::{clear, switch};
use super::Exit;
use super::args::AdoptAction;
use super::failover::Proxies;
use super::proxy::{Fields, Proxy, with_proxies};

const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(action: &AdoptAction) -> Exit {
    match action {
        AdoptAction::List(args) => with_proxies(args, async |proxies| list(proxies).await),
        AdoptAction::Switch { args, accept } => {
            with_proxies(&args.proxies, async |proxies| switch(proxies, args, accept).await)
        }
        AdoptAction::Clear(args) => with_proxies(&args.proxies, async |proxies| clear(proxies, args).await),
    }
}

async fn report(proxies: &mut Proxies, pattern: Option<&str>) -> io::Result<Answer> {
    let words: Vec<&[u8]> = ["RLOCKS", "ADOPTION"].into_iter().chain(pattern).map(str::as_bytes).collect();
    Proxy::connect(proxies.choose().await).await?.ask(&words, TIMEOUT).await
}

fn entries<'a>(report: &'a Answer, name: &str) -> io::Result<Vec<Fields<'a>>> {
    Fields::of(report)?.list(name).iter().map(Fields::of).collect()
}
