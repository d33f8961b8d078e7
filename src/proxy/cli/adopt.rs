//! `redlock-proxy adopt list`: the locks that could be adopted, and the adopted ones that still live on the upstream.

mod adopted;
mod list;
mod upstream;

use std::io;
use std::time::Duration;

use redlock_resp::Answer;

use super::Exit;
use super::args::AdoptAction;
use super::proxy::{Fields, Proxy, with_proxies};

const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(AdoptAction::List(args): &AdoptAction) -> Exit {
    with_proxies(args, async |proxies| {
        upstream::show_scripts(proxies).await?;
        let report = Proxy::connect(proxies.choose().await).await?.ask(&[b"RLOCKS", b"ADOPTION"], TIMEOUT).await?;

        list::print_relayed(&report)?;
        entries(&report, "adopted")?.into_iter().try_for_each(adopted::print_pattern)?;
        Ok(Exit::Done)
    })
}

fn entries<'a>(report: &'a Answer, name: &str) -> io::Result<Vec<Fields<'a>>> {
    Fields::of(report)?.list(name).iter().map(Fields::of).collect()
}
