//! `RLOCKS`, `locks` and the status page show exactly the locks that were taken, or say that they are partial.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde_json::Value as Json;
use support::{ByteClient, Fleet, Kind, Proxy, Random, Server, ServerOptions, Value, eventually};

use super::{field, run};
use crate::common::{admin_address, get, granted, patient, start};

const TTL: &str = "600000";
const PAGE_LIMIT: usize = 200;
const DEFAULT_COUNT: usize = 1_000;

/// What one interface shows: a name for each holder, sorted.
#[derive(Debug)]
struct Shown {
    names: Vec<String>,
    is_partial: bool,
}

impl Shown {
    /// `holders` has each one's lock and ID.
    fn new(holders: impl Iterator<Item = (String, String)>, is_partial: bool) -> Self {
        let holders: Vec<_> = holders.collect();
        let distinct: BTreeSet<_> = holders.iter().cloned().collect();
        assert_eq!(distinct.len(), holders.len(), "a holder is listed twice");
        Self { names: distinct.into_iter().map(|(name, _)| name).collect(), is_partial }
    }

    async fn by_rlocks(proxy: &Proxy, options: &[&str]) -> Self {
        let listed = proxy.command(&[&["RLOCKS"], options].concat()).await;
        let holders = listed.items().iter().map(|lock| (field(lock, "key").text(), field(lock, "holder").text()));
        Self::new(holders, listed.items().iter().any(|lock| lock.field("partial").is_some()))
    }

    async fn by_locks(proxy: &Proxy, pattern: &str) -> Self {
        let words = ["locks", "--match", pattern, "--via", &proxy.address()];
        let locks: Vec<Json> = serde_json::from_str(&run(&[&words[..], &["--json"]].concat()).await.1).expect("JSON");
        let is_partial = locks.iter().any(|lock| lock["partial"] == true);
        assert_eq!(run(&words).await.1.contains("The list is partial"), is_partial);
        Self::new(locks.iter().map(|lock| (text(&lock["key"]), text(&lock["holder"]))), is_partial)
    }

    fn by_page(page: &Json) -> Self {
        let holders = list(&page["locks"])
            .flat_map(|lock| list(&lock["holders"]).map(|holder| (text(&lock["key"]), text(&holder["fingerprint"]))));
        Self::new(holders, page["is_partial"] == true)
    }

    /// Asserts that it has all of `taken` if they fit into `limit`, and otherwise that many and a mark.
    #[track_caller]
    fn assert_shows(&self, taken: &[String], limit: usize, case: &str) {
        assert_eq!((self.names.len(), self.is_partial), (taken.len().min(limit), taken.len() > limit), "{case}");
        let mut rest = taken.iter();
        assert!(self.names.iter().all(|name| rest.any(|other| other == name)), "{case}: {self:?}");
    }
}

fn text(value: &Json) -> String {
    value.as_str().expect("text").to_owned()
}

fn list(value: &Json) -> impl Iterator<Item = &Json> {
    value.as_array().expect("an array").iter()
}

async fn page(proxy: &Proxy, filter: &str) -> Json {
    serde_json::from_str(&get(&admin_address(proxy).await, &format!("/locks?{filter}")).await.body).expect("JSON")
}

/// Returns the page of a search that has not run out of time, as one may on a busy machine. That must say so too.
async fn page_in_time(proxy: &Proxy, filter: &str) -> Json {
    let last = RefCell::new(Json::Null);
    let is_in_time = async || {
        let page = page(proxy, filter).await;
        let is_final = page["is_total_final"] == true;
        assert!(is_final || page["is_partial"] == true, "{page}");
        last.replace(page);
        is_final
    };
    eventually(is_in_time, "a whole search").await;
    last.take()
}

/// Sends the `requests`, each of which must take a lock, and returns a sorted name for each holder.
pub(super) async fn take_all(client: &mut ByteClient, requests: &[String]) -> Vec<String> {
    let mut names = Vec::new();
    for batch in requests.chunks(100) {
        client.send_raw(batch.join("\r\n") + "\r\n").await;
        for (request, reply) in batch.iter().zip(client.read_replies(batch.len()).await) {
            assert!(!reply.is_error() && !reply.is_null(), "{request}: {reply:?}");
            names.push(request.split(' ').nth(1).expect("a name").to_owned());
        }
    }
    names.sort_unstable();
    names
}

/// Returns the requests for so many `holders` of locks of every kind, whose names contain `group`.
fn mixed_requests(group: &str, holders: usize, random: &mut Random) -> Vec<String> {
    let mut requests = Vec::new();
    while requests.len() < holders {
        let name = format!("{group}{}", requests.len());
        let (request, most) = match random.below(6) {
            0 => (format!("RLOCK {name} {TTL}"), 1),
            1 => (format!("RLOCK {name} {TTL} FENCE OWNER me"), 1),
            2 => (format!("RLOCK {name} 60000 SESSION"), 1),
            3 => (format!("RLOCK {name} {TTL} SHARED"), 5),
            4 => (format!("RLOCK {name} {TTL} PERMITS 7"), 7),
            _ => (format!("SET adopted:{name} value NX PX {TTL}"), 1),
        };
        requests.extend(vec![request; 1 + random.below(most)]);
    }
    requests.truncate(holders);
    requests
}

async fn start_proxy(fleet: &Fleet, settings: &[(&str, &str)]) -> Proxy {
    start(patient(fleet.addresses()).set("max_ttl_ms", TTL).set("admin.listen", "127.0.0.1:0").set_all(settings)).await
}

#[tokio::test]
async fn every_kind_of_lock_on_both_sides_of_each_count() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let proxy = start_proxy(&fleet, &[("upstream", &upstream.address()), ("adopt", "adopted:*")]).await;
    let mut client = proxy.connect().await;

    for holders in [0, 1, PAGE_LIMIT, PAGE_LIMIT + 1, DEFAULT_COUNT, DEFAULT_COUNT + 1] {
        let group = format!("of{holders}-");
        let pattern = format!("*{group}*");
        let taken = take_all(&mut client, &mixed_requests(&group, holders, &mut Random::new(holders as u64))).await;

        Shown::by_rlocks(&proxy, &["MATCH", &pattern]).await.assert_shows(&taken, DEFAULT_COUNT, &group);
        Shown::by_rlocks(&proxy, &["MATCH", &pattern, "COUNT", "1"]).await.assert_shows(&taken, 1, &group);
        Shown::by_locks(&proxy, &pattern).await.assert_shows(&taken, DEFAULT_COUNT, &group);

        let page = page_in_time(&proxy, &group).await;
        Shown::by_page(&page).assert_shows(&taken, PAGE_LIMIT, &group);
        assert_eq!(page["total"], taken.iter().collect::<BTreeSet<_>>().len(), "{group}");
    }
}

#[tokio::test]
async fn readers_and_permits_on_both_sides_of_a_primarys_reply() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start_proxy(&fleet, &[]).await;
    let mut client = proxy.connect().await;

    for (holders, kind) in [(500, "SHARED"), (501, "SHARED"), (DEFAULT_COUNT + 1, "SHARED"), (257, "PERMITS 300")] {
        let name = format!("of{holders}");
        let requests: Vec<_> = (0..holders).map(|it| format!("RLOCK {name} {TTL} {kind} OWNER {name}-{it}")).collect();
        let taken = take_all(&mut client, &requests).await;

        Shown::by_rlocks(&proxy, &["MATCH", &name]).await.assert_shows(&taken, DEFAULT_COUNT, &name);
        Shown::by_rlocks(&proxy, &["MATCH", &name, "COUNT", "256"]).await.assert_shows(&taken, 256, &name);
        Shown::by_page(&page_in_time(&proxy, &name).await).assert_shows(&taken, PAGE_LIMIT, &name);

        // The first reader expires first, so it is on the last page.
        let first = proxy.command(&["RLOCKS", "OWNER", &format!("{name}-0")]).await;
        let [first] = first.items() else { panic!("{first:?}") };
        assert_eq!(proxy.command(&["RBREAK", &name, &field(first, "holder").text()]).await, Value::Integer(1));
    }
}

#[tokio::test]
async fn a_reply_that_is_cut_by_its_size_says_so() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start_proxy(&fleet, &[("limits.output_buffer_bytes", "65536")]).await;
    let mut client = proxy.connect().await;

    let mut outcomes = BTreeSet::new();
    for held in 1..=40 {
        take_all(&mut client, &[format!("RLOCK {held:01000} {TTL} OWNER me")]).await;
        let shown = Shown::by_rlocks(&proxy, &["DETAILS"]).await;
        assert_eq!(shown.is_partial, shown.names.len() < held);
        outcomes.insert(shown.is_partial);
    }
    assert_eq!(outcomes.len(), 2);

    let breaking = ["break", "--owner", "me", "--yes", "--via", &proxy.address()];
    let (code, _, stderr) = run(&breaking).await;
    assert!(code == Some(1) && stderr.contains("repeat it"), "{stderr}");
    assert_eq!(run(&breaking).await.0, Some(0));
    assert_eq!(proxy.command(&["RLOCKS"]).await.items(), []);
}

#[tokio::test]
async fn fencing_counters_hide_no_lock_and_stay_on_the_primaries() {
    const COUNTERS: usize = 120_000;
    let fleet = Fleet::start(Kind::any(), 1).await;
    let proxy = start_proxy(&fleet, &[]).await;
    let requests: Vec<_> = (0..20).map(|it| format!("RLOCK job:{it} {TTL} FENCE")).collect();
    let taken = take_all(&mut proxy.connect().await, &requests).await;
    let mut direct = fleet[0].connect().await;
    for first in (0..COUNTERS).step_by(1_000) {
        let pairs = (first..first + 1_000).flat_map(|it| [format!("redlock-proxy:fence:order:{it}"), "1".to_owned()]);
        assert_eq!(direct.call(&["MSET".to_owned()].into_iter().chain(pairs).collect::<Vec<_>>()).await, Value::ok());
    }

    // The proxy's own search for long locks may still be reading all names.
    let sent = async || fleet[0].info("total_net_output_bytes").await.and_then(|it| it.parse::<usize>().ok());
    let is_whole_and_small = async || {
        let before = sent().await.expect("a number");
        let shown = Shown::by_page(&page(&proxy, "").await);
        shown.names == taken && !shown.is_partial && sent().await.expect("a number") - before < COUNTERS
    };
    eventually(is_whole_and_small, "all locks, for less than a byte per counter").await;
}

#[tokio::test]
async fn a_cut_list_begins_with_the_awaited_locks_and_all_their_permits() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start_proxy(&fleet, &[]).await;
    let mut requests: Vec<_> = (0..1_500).map(|it| format!("RLOCK pool:{it} {TTL}")).collect();
    requests.extend(vec![format!("RLOCK pool {TTL} PERMITS 3"); 3]);
    requests.extend(vec![format!("RLOCK zoo {TTL} SHARED"); 210]);
    take_all(&mut proxy.connect().await, &requests).await;

    let named = Shown::by_page(&page_in_time(&proxy, "pool").await);
    assert_eq!(named.names.iter().filter(|name| *name == "pool").count(), 3);

    let mut waiter = proxy.connect().await;
    waiter.send(&["RLOCK", "zoo", TTL, "WAIT", "60000", "OWNER", "writer"]).await;
    eventually(async || page(&proxy, "").await["locks"][0]["key"] == "zoo", "the waiter").await;
    let locks = &page(&proxy, "").await["locks"];
    assert_eq!((list(&locks[0]["holders"]).count(), &locks[0]["all_holders"]), (10, &210.into()));
    assert!(list(locks).count() > 100);

    let (_, table, _) = run(&["locks", "--count", "10", "--via", &proxy.address()]).await;
    let has_waiter: Vec<_> = table.lines().skip(1).take(2).map(|it| (&it[..3], it.contains("writer"))).collect();
    assert_eq!(has_waiter, [("zoo", true), ("zoo", false)], "{table}");
}

#[tokio::test]
async fn the_empty_name_is_listed() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start_proxy(&fleet, &[]).await;
    granted(&proxy.command(&["RLOCK", "", TTL]).await);

    assert_eq!(Shown::by_rlocks(&proxy, &[]).await.names, [""]);
    assert_eq!(Shown::by_page(&page(&proxy, "").await).names, [r#""""#]);
}
