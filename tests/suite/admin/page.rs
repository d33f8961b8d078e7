//! What the status page displays in a real browser, in health and in trouble.

use std::process::Stdio;

use support::{
    Fleet, Kind, Proxy, ProxyOptions, Sentinel, Server, ServerOptions, Value, eventually, run_program, unique_key,
};
use tokio::process::{Child, Command};

use super::start_with_admin;
use crate::common::texts::printed;
use crate::common::{Browser, PROXY, SESSION_TTL, admin_address, granted, patient, start};

/// Starts a job for the lock `backup`, which runs until its input is closed.
fn job(owner: &str, proxy: &Proxy) -> Child {
    let mut run = Command::new(PROXY);
    run.args(["run", "--wait", "5m", "--owner", owner, "--via", &proxy.address(), "backup", "cat"]);
    run.stdin(Stdio::piped()).kill_on_drop(true).spawn().expect("it starts")
}

#[tokio::test]
async fn both_proxies_show_a_handover_between_them() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let (first, second) = (start_with_admin(&fleet).await, start_with_admin(&fleet).await);
    let mut pages = [Browser::open(&first.1).await, Browser::open(&second.1).await];
    pages[0].shows("locks-note", &[printed::NO_LOCKS]).await;
    pages[0].shows("name", &[&format!(":{}", first.0.port())]).await;

    // The name, the holder, its client, the age, the time left, and the waiters.
    let is_row = |text: &str, owners: &[&str]| {
        let cells: Vec<&str> = text.split('|').filter(|cell| *cell != "how to break").collect();
        let ["backup", holder, client, age, left, ref waiters @ ..] = cells[..] else { return false };
        let named: Vec<&str> = [holder].iter().chain(waiters).filter_map(|name| name.split('/').next()).collect();
        named == owners && client.starts_with("127.0.0.1:") && age.ends_with(" s") && left.ends_with(" s")
    };
    let mut ann = job("ann", &first.0);
    pages[1].until("locks", |text| is_row(text, &["ann"])).await;
    let mut ben = job("ben", &second.0);
    for page in &mut pages {
        page.until("locks", |text| is_row(text, &["ann", "ben"])).await;
    }

    drop(ann.stdin.take());
    for page in &mut pages {
        page.until("locks", |text| is_row(text, &["ben"])).await;
    }
    drop(ben.stdin.take());
    pages[0].shows("locks-note", &[printed::NO_LOCKS]).await;
}

#[tokio::test]
async fn every_kind_of_lock_is_listed_as_text_and_can_be_found() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let (proxy, address) = start_with_admin(&fleet).await;
    let mut holder = proxy.connect().await;
    holder.call(&["CLIENT", "SETNAME", "holder<b>"]).await;
    let long = ["a", "b"].map(|end| "x".repeat(300) + end);
    let locks: [(&str, &[&str]); 7] = [
        ("<img/src=x>", &["OWNER", "<i>", "SESSION"]),
        ("read\u{202e}", &["SHARED"]),
        ("sem", &["PERMITS", "2", "SESSION"]),
        ("job", &["SESSION"]),
        ("job ", &["SESSION"]),
        (&long[0], &["SESSION"]),
        (&long[1], &["SESSION"]),
    ];
    for (key, options) in locks {
        granted(
            &holder
                .call(&[&["RLOCK", key, if options == ["SHARED"] { "60000" } else { SESSION_TTL }], options].concat())
                .await,
        );
    }
    let mut waiter = proxy.connect().await;
    waiter.call(&["CLIENT", "SETNAME", "transfer"]).await;
    waiter.send(&["RMLOCK", "2", "job", "free", "30000", "WAIT", "60000"]).await;

    let mut page = Browser::open(&address).await;
    let rows = [
        "<img/src=x>|<i>|127.0.0.1:",
        " holder<b>|",
        r#""read\u{202e}"|shared|"#,
        "|sem|permit|",
        "job|127",
        "|\"job \"|",
    ];
    let text = page.shows("locks", &[&rows[..], &[&long[0], &long[1], " transfer"]].concat()).await;
    assert!(!text.contains("free") && !text.contains("redlock-proxy:"), "{text}");

    page.filter("se").await;
    page.until("locks", |text| text.starts_with("sem|") && !text.contains("job")).await;
    page.filter("*").await;
    page.shows("locks-note", &["No held lock has such a name."]).await;
}

#[tokio::test]
async fn a_refresh_works_around_the_selection_and_an_old_page_shows_its_age() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let (proxy, address) = start_with_admin(&fleet).await;
    let lock = granted(&proxy.command(&["RLOCK", "stuck", "60000", "OWNER", "ann"]).await);
    let mut page = Browser::open(&address).await;
    page.shows("locks", &["stuck|ann"]).await;
    let selected = async |page: &mut Browser| page.evaluate("getSelection().toString().trim()").await;

    page.evaluate("getSelection().selectAllChildren(document.querySelector('#locks td'))").await;
    granted(&proxy.command(&["RLOCK", "other", "60000"]).await);
    let mut next = proxy.connect().await;
    next.send(&["RLOCK", "stuck", "60000", "WAIT", "60000", "OWNER", "ben"]).await;
    page.until("locks", |text| text.starts_with("stuck|ann") && text.contains("ben|other")).await;
    page.evaluate("document.querySelector('#locks tr:last-child details').open = true").await;
    assert_eq!(selected(&mut page).await, "stuck");

    // Without the gap between its holders, which would remove the row.
    page.evaluate("Object.defineProperty(document, 'hidden', { value: true, configurable: true }), 0").await;
    proxy.command(&["RUNLOCK", "stuck", &lock.token]).await;
    granted(&next.read_reply().await);
    page.evaluate("delete document.hidden").await;
    page.until("locks", |text| {
        text.starts_with("other") && text.contains("redlock-proxy break") && text.contains("stuck|ben")
    })
    .await;
    assert_eq!(selected(&mut page).await, "stuck");

    page.evaluate("getSelection().selectAllChildren(document.querySelector('#servers h3'))").await;
    fleet[0].kill();
    page.shows("servers", &[&format!("{}|✕ cannot vote", fleet[0].address())]).await;
    assert_eq!(selected(&mut page).await, fleet[0].address());

    proxy.kill();
    page.shows("status", &["The proxy does not respond", " s old."]).await;
    page.shows("locks", &["other", "stuck"]).await;
}

#[tokio::test]
async fn plain_adopted_and_long_locks_show_their_holders_at_every_proxy() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let granting = start(patient(fleet.addresses()).set("upstream", upstream.address()).set("adopt", "cache:*")).await;
    let (_other, address) = start_with_admin(&fleet).await;

    let mut client = granting.connect().await;
    assert_eq!(client.call(&["SET", "cache:1", "value", "NX", "PX", "60000"]).await, Value::ok());
    assert_eq!(client.call(&["PEXPIRE", "cache:1", "59000"]).await, Value::Integer(1));
    granted(&client.call(&["RLOCK", "job", "60000"]).await);
    let freeze = ["lock", "--ttl", "3d", "--reason", "ask <ops>", "--via", &granting.address(), "deploy"];
    assert!(run_program(PROXY, &freeze, &[]).await.status.success());

    let mut page = Browser::open(&address).await;
    let [adopted, plain] = ["cache:1", "job"].map(|key| format!("{key}|{}|", client.local_address()));
    let text = page.shows("locks", &[&adopted, &plain, "ask <ops>", "|2 days|"]).await;
    assert!(!text.contains("unknown"), "{text}");
}

#[tokio::test]
async fn a_row_can_be_copied_into_the_filter_and_its_command_into_a_shell() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).password("secret").set("admin.listen", "127.0.0.1:0")).await;
    let long = "x".repeat(200);
    let names =
        ["it's", "cost $5", "-dash", r"App\Jobs\SendMail", "job x", "jo\u{200b}b", "\u{feff}job", "jo\u{ad}b", &long];
    for (number, name) in names.iter().enumerate() {
        let kind: &[&str] = if number % 2 == 0 { &["SHARED"] } else { &[] };
        granted(&proxy.command(&[&["RLOCK", name, "600000"], kind].concat()).await);
    }

    let mut page = Browser::open(&format!(":secret@{}", admin_address(&proxy).await)).await;
    page.shows("locks-note", &["9 locks"]).await;
    let widths = page.evaluate("[...document.querySelectorAll('th')].map((it) => it.offsetWidth)").await;
    assert!(widths[1].as_u64() > Some(300) && widths[4].as_u64() > Some(150), "{widths}");

    let rows = "[...document.querySelectorAll('#locks tr')]";
    let shown = page.evaluate(&format!("{rows}.map((row) => row.cells[0].firstChild.data)")).await;
    for name in shown.as_array().expect("an array").iter().filter_map(|name| name.as_str()) {
        assert!(name.is_ascii(), "{name:?}");
        page.filter(&format!("{name}\t")).await;
        page.until("locks", |text| text.starts_with(name) && text.matches("how to break").count() == 1).await;

        let command = page.evaluate("document.querySelector('#locks details code').textContent").await;
        let script =
            format!(r#"redlock-proxy() {{ "$0" "$1" --yes "${{@:2}}"; }}; {}"#, command.as_str().expect("text"));
        let url = format!("redis://:secret@{}", proxy.address());
        let output = run_program("bash", &["-c", &script, PROXY], &[("REDLOCK_PROXY_URL", &url)]).await;
        assert!(output.status.success(), "{script}: {output:?}");
    }
    assert_eq!(proxy.command(&["RLOCKS"]).await.items(), []);

    page.filter("job x").await;
    page.reload().await;
    page.shows("locks-note", &["No held lock has such a name."]).await;
    assert_eq!(page.evaluate("document.getElementById('filter').value").await, "job x");
}

#[tokio::test]
async fn a_changed_password_stops_the_polling() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "old").expect("it is ours");
    let options = patient(fleet.addresses()).set("auth.password_file", file.path().display()).known_password("old");
    let proxy = start(options.set("admin.listen", "127.0.0.1:0")).await;
    let mut page = Browser::open(&format!("default:old@{}", admin_address(&proxy).await)).await;
    page.shows("verdict", &["Locks can be taken"]).await;

    std::fs::write(&file, "new").expect("it is ours");
    proxy.hang_up();
    page.shows("status", &["Reload the page to log in again", "Log in as default"]).await;

    // The page's own timers measure three of its intervals.
    let count_requests = "new Promise((done) => { let requests = 0; window.fetch = () => requests++; \
                          setTimeout(() => done(requests), 3 * POLL_INTERVAL_MS); })";
    assert_eq!(page.evaluate(count_requests).await, 0);
}

#[tokio::test]
async fn a_passing_refusal_does_not_stop_the_polling() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let mut upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let address = format!("127.0.0.1:{}", support::free_port());
    let mut proxy =
        start(patient(fleet.addresses()).set("upstream", upstream.address()).set("admin.listen", &address)).await;
    let mut page = Browser::open(&address).await;
    page.shows("verdict", &["Locks can be taken"]).await;

    upstream.kill();
    proxy.restart().await;
    page.shows("status", &["The proxy refuses this page", "the upstream is down"]).await;
    upstream.restart().await;
    page.shows("verdict", &["Locks can be taken"]).await;
}

#[tokio::test]
async fn a_partial_list_says_of_how_many() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let (proxy, address) = start_with_admin(&fleet).await;
    let mut client = proxy.connect().await;
    for number in 0..300 {
        granted(&client.call(&["RLOCK", &format!("job:{number}"), "600000"]).await);
    }

    let mut page = Browser::open(&address).await;
    page.shows("locks-note", &["200 of about 300 locks."]).await;
    page.filter("none").await;
    page.shows("locks-note", &["No held lock has such a name."]).await;
}

#[tokio::test]
async fn a_dead_upstream_has_a_card_a_verdict_and_an_event() {
    let mut upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let fleet = Fleet::start(Kind::any(), 3).await;
    let options = patient(fleet.addresses()).set("upstream", upstream.address());
    let proxy = start(options.set("admin.listen", "127.0.0.1:0")).await;
    let mut page = Browser::open(&admin_address(&proxy).await).await;
    page.shows("servers", &[&format!("UPSTREAM|{}|✓", upstream.address())]).await;
    assert_eq!(page.level().await, "good");

    upstream.kill();
    page.shows("verdict", &["Locks can be taken, but the upstream is down"]).await;
    assert_eq!(page.level().await, "bad");
    page.shows("servers", &[&format!("UPSTREAM|{}|✕ is down", upstream.address())]).await;
    page.shows("events", &["The upstream is down"]).await;
}

#[tokio::test]
async fn only_the_primaries_own_failures_change_the_verdict() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let (proxy, address) = start_with_admin(&fleet).await;
    let mut page = Browser::open(&address).await;
    // Paused primaries still count as voting, so only the failures show the outage.
    fleet[1].pause();
    fleet[2].pause();
    let mut client = proxy.connect().await;
    let mut fail = async |ttl| {
        let reply = client.call(&["RLOCK", &unique_key("failing"), ttl]).await;
        assert!(matches!(reply, Value::Error(_)), "{reply:?}");
    };

    for _ in 0..20 {
        fail("5").await;
    }
    page.shows("events", &["its ttl, in milliseconds, is too short"]).await;
    assert_eq!(page.level().await, "good");

    let keep_failing = async {
        loop {
            fail("200").await;
        }
    };
    let look = async {
        page.shows("verdict", &["Lock requests are failing"]).await;
        page.shows("servers", &[&format!("{}|! misses requests", fleet[1].address())]).await;
    };
    tokio::select! { () = look => {}, () = keep_failing => unreachable!() }
}

#[tokio::test]
async fn primaries_that_are_down_get_a_remedy() {
    let mut fleet = Fleet::start(Kind::any(), 5).await;
    // With the default timeouts, which notice a primary that hangs.
    let proxy = start(ProxyOptions::new(fleet.addresses()).set("admin.listen", "127.0.0.1:0")).await;
    let mut page = Browser::open(&admin_address(&proxy).await).await;

    fleet[0].kill();
    page.shows("reasons", &[&format!("Start {} again", fleet[0].address()), "Do not restart the others"]).await;
    assert_eq!(page.level().await, "warn");

    fleet[1].pause();
    let reasons = page.shows("reasons", &[&format!("Check {}: ", fleet[1].address())]).await;
    assert!(!reasons.contains(&format!("Start {}", fleet[1].address())), "{reasons}");

    fleet[1].kill();
    fleet[2].kill();
    page.shows("reasons", &[&format!("run redlock-proxy primaries begin --via {}", proxy.address())]).await;
    page.shows("locks-note", &["The locks cannot be listed: NOQUORUM"]).await;
}

#[tokio::test]
async fn a_quarantined_primary_shows_one_time() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let options = patient(fleet.addresses()).set("refill_wait_ms", 60_000).set("admin.listen", "127.0.0.1:0");
    let proxy = start(options.set("max_ttl_ms", 600_000)).await;
    let mut page = Browser::open(&admin_address(&proxy).await).await;
    fleet[0].restart().await;
    eventually(async || proxy.counter("quarantines").await == 1, "the quarantine").await;

    page.shows("verdict", &["not every primary votes"]).await;
    let servers = page.shows("servers", &["votes in about", "restarted"]).await;
    let card = servers.split("PRIMARY|").nth(1).expect("a card");
    let words: Vec<&str> = card.split(['|', ' ', ',']).collect();
    assert_eq!(words.iter().filter(|word| ["ms", "s", "min"].contains(word)).count(), 1, "{card}");
}

#[tokio::test]
async fn a_sentinels_card_names_its_current_server() {
    let fleet = Fleet::start(Kind::Redis, 3).await;
    let sentinel = Sentinel::start("locks", &fleet[0], None).await;
    let service = format!("{{sentinels: ['{}'], service: locks}}", sentinel.address());
    let options = patient([service, fleet[1].address(), fleet[2].address()]);
    let proxy = start(options.set("admin.listen", "127.0.0.1:0")).await;

    let mut page = Browser::open(&admin_address(&proxy).await).await;
    page.shows("servers", &[&format!("|✓ votes|at {}|", fleet[0].address())]).await;
}
