//! What the status page displays, according to its own script, in health and in trouble.

use serde_json::Value as Json;
use support::{Fleet, Kind, Proxy, Server, ServerOptions, Value, eventually, run_program, shared, unique_key};

use super::start_with_admin;
use crate::common::{PROXY, SESSION_TTL, admin_address, bind, get_until, granted, patient, start, take};

/// The text of each of the page's elements, by its ID.
struct Rendered(Json);

impl Rendered {
    async fn at(address: &str) -> Self {
        let output = run_program("node", &["tests/suite/admin/render.js", address], &[]).await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Self(serde_json::from_slice(&output.stdout).expect("JSON"))
    }

    #[track_caller]
    fn assert_shows(&self, id: &str, text: &str) {
        assert!(self.0[id].as_str().is_some_and(|shown| shown.contains(text)), "no {text:?} in {id}: {:#}", self.0);
    }
}

/// Waits until `/state` satisfies `is_right`, and returns it.
async fn state_until(address: &str, is_right: impl Fn(&Json) -> bool) -> Json {
    let parse = |body: &str| serde_json::from_str::<Json>(body).expect("JSON");
    parse(&get_until(address, "/state", |page| is_right(&parse(&page.body))).await.body)
}

fn has_event(state: &Json, text: &str) -> bool {
    state["events"].to_string().contains(text)
}

#[tokio::test]
async fn a_dead_upstream_has_a_card_a_verdict_and_an_event() {
    let mut upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let fleet = Fleet::start(Kind::any(), 3).await;
    let options = patient(fleet.addresses()).set("upstream", upstream.address());
    let proxy = start(options.set("admin.listen", "127.0.0.1:0")).await;
    let address = admin_address(&proxy).await;
    state_until(&address, |state| state["upstream"]["state"] == "up").await;
    let page = Rendered::at(&address).await;
    page.assert_shows("level", "good");
    page.assert_shows("servers", &format!("Upstream|{}|✓", upstream.address()));

    upstream.kill();
    state_until(&address, |state| has_event(state, "The upstream is down")).await;
    let page = Rendered::at(&address).await;
    page.assert_shows("level", "bad");
    page.assert_shows("verdict", "Locks can be taken, but the upstream is down");
    page.assert_shows("servers", &format!("Upstream|{}|✕ is down", upstream.address()));
    page.assert_shows("events", "The upstream is down");
}

#[tokio::test]
async fn failing_requests_change_the_verdict() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let (proxy, address) = start_with_admin(&fleet).await;
    // Paused primaries still count as voting, so only the failures show the outage.
    fleet[1].pause();
    fleet[2].pause();
    let mut client = proxy.connect().await;
    let fail = async {
        loop {
            let reply = client.call(&["RLOCK", &unique_key("failing"), "200"]).await;
            assert!(matches!(reply, Value::Error(_)), "{reply:?}");
        }
    };
    let look = async {
        // The first sample may show the failures before it can attribute them to a primary.
        let is_attributed = |state: &Json| state["primaries"][1]["missed_ms_ago"].is_number();
        state_until(&address, |state| has_event(state, "A lock request failed") && is_attributed(state)).await;
        Rendered::at(&address).await
    };
    let page = tokio::select! { page = look => page, () = fail => unreachable!() };
    page.assert_shows("level", "bad");
    page.assert_shows("verdict", "Lock requests are failing");
    page.assert_shows("servers", &format!("{}|! misses requests", fleet[1].address()));
}

#[tokio::test]
async fn a_command_in_the_verdict_is_shown_as_code() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let options = patient(fleet.addresses()).set("new_set", "wait").set("admin.listen", "127.0.0.1:0");
    let proxy = Proxy::start(PROXY, options).await;
    let address = admin_address(&proxy).await;
    state_until(&address, |state| state["why_not_ready"].as_str().is_some_and(|why| why.contains('`'))).await;

    Rendered::at(&address).await.assert_shows("reasons", "|redlock-proxy primaries begin");
}

#[tokio::test]
async fn a_quarantined_primary_shows_one_time() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let options = patient(fleet.addresses()).set("refill_wait_ms", 30_000).set("admin.listen", "127.0.0.1:0");
    let proxy = start(options).await;
    let address = admin_address(&proxy).await;
    fleet[0].restart().await;
    state_until(&address, |state| state["primaries"][0]["refill"].is_object()).await;
    let page = Rendered::at(&address).await;
    page.assert_shows("verdict", "not every primary votes");
    let servers = page.0["servers"].as_str().expect("text");
    let card = servers.split("Primary|").nth(1).expect("a card");
    let words: Vec<&str> = card.split(['|', ' ', ',']).collect();
    assert_eq!(words.iter().filter(|word| ["ms", "s", "min"].contains(word)).count(), 1, "{card}");
    assert!(card.contains("votes in about") && card.contains("restarted"), "{card}");
}

#[tokio::test]
async fn a_queue_shows_its_holder_and_age_as_text() {
    let fleet = shared(Kind::any(), 3).await;
    let options = patient(fleet.addresses()).set("metrics.lock_patterns", "measured*");
    let proxy = start(options.set("admin.listen", "127.0.0.1:0")).await;
    let address = admin_address(&proxy).await;
    let markup = "<img/src=x>";
    let keys = ["measured", markup, "read\u{202e}", "permits"].map(unique_key);
    let mut holder = proxy.connect().await;
    holder.call(&["CLIENT", "SETNAME", "holder<b>"]).await;
    let measured = take(&mut holder, fleet, &keys[0], "30000").await;
    bind(&mut holder, fleet, &keys[1], SESSION_TTL, &["OWNER", markup]).await;
    granted(&holder.call(&["RLOCK", &keys[2], "30000", "SHARED"]).await);
    granted(&holder.call(&["RLOCK", &keys[3], "30000", "PERMITS", "1"]).await);
    let mut waiters = Vec::new();
    for (key, options) in [(0, &[][..]), (0, &[]), (1, &[]), (2, &[]), (3, &["PERMITS", "1"])] {
        let mut waiter = proxy.connect().await;
        waiter.send(&[&["RLOCK", &keys[key], "30000", "WAIT", "60000"][..], options].concat()).await;
        waiters.push(waiter);
    }
    eventually(async || proxy.counter("waiters").await == 5, "five waiters").await;
    let known = |state: &Json| (0..4).all(|index| state["queues"][index]["holder"].is_object());
    let state = state_until(&address, known).await;
    let first = &state["queues"][0]["holder"];
    assert_eq!(first["age_is_exact"], true, "{state}");
    assert!(!state.to_string().contains(&measured.token), "no token is shown");

    let page = Rendered::at(&address).await;
    page.assert_shows("queues", &format!("{}|{}|held for |", keys[0], first["fingerprint"].as_str().expect("text")));
    page.assert_shows("queues", &format!("{}|{markup}|127.0.0.1:", keys[1]));
    page.assert_shows("queues", " holder<b>|held for |at least ");
    page.assert_shows("queues", &format!("{}|readers|", keys[2].escape_default()));
    page.assert_shows("queues", &format!("{}|all permits are held|", keys[3]));

    assert_eq!(holder.call(&["RUNLOCK", &keys[0], &measured.token]).await, Value::Integer(1));
    let has_next_holder = |queue: &Json| {
        queue["key"] == keys[0] && queue["holder"].is_object() && queue["holder"]["fingerprint"] != first["fingerprint"]
    };
    state_until(&address, |state| state["queues"].as_array().expect("a list").iter().any(has_next_holder)).await;
}
