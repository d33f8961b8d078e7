//! Differential test: through the proxy, a client receives byte for byte what the server would have sent it directly.
//!
//! The [`player`] runs each [`script`] against a server, and through the proxy against a second, identically started
//! server. Every byte of every connection is then compared, as is the way each connection ended. There are four kinds
//! of scripts: typical traffic ([`corpus`]), traffic captured from real clients ([`recorded`]), invalid input
//! ([`malformed`]) and random pipelines ([`generated`]). They are sent whole, one byte at a time, and in random chunks;
//! one more run delivers the server's replies one byte at a time.
//!
//! The comparison is itself tested: it detects a [`forger`] that flips one bit, and finds no difference for a plain
//! relay.

use futures_util::future::join_all;
use support::{
    Feature, Fleet, Kind, LockState, Patterns, Proxy, ProxyOptions, Random, Server, ServerOptions, from_environment,
};

mod corpus;
mod forger;
mod frames;
mod generated;
mod malformed;
mod player;
mod recorded;
mod script;

use forger::{Forger, Forgery};
use player::{Cut, Transcript, difference, play};
use script::{A, B, Script};

use super::{PROXY, options, shared};

/// Command sequences of up to this many bytes are also tested by sending them one byte at a time.
const SHORT: usize = 1500;

/// Size in bytes of the large test values.
const LARGE: usize = 64 * 1024 * 1024;

/// Returns proxy options with a long timeout for connecting to the upstream. Otherwise, on a busy machine, the proxy
/// might give up and answer a client's handshake itself. The timeout stays below the test's `TIMEOUT`, because the
/// proxy also waits that long before closing a client whose outstanding replies it cannot count.
async fn patient(kind: Kind, upstream: &str) -> ProxyOptions {
    options(shared(kind, 3).await.addresses(), upstream).set("connect_timeout_ms", 10_000)
}

async fn proxy_before(kind: Kind, upstream: &str) -> Proxy {
    Proxy::start(PROXY, patient(kind, upstream).await).await
}

/// Two identically started servers, for comparing replies: the test talks to the first directly, and to the second
/// through the proxy.
struct Twins {
    direct: Server,
    proxied_server: Server,
    proxy: Proxy,
}

impl Twins {
    async fn start(kind: Kind, options: ServerOptions) -> Self {
        Self::start_with(kind, options, proxy_before).await
    }

    async fn start_with(kind: Kind, options: ServerOptions, before: impl AsyncFn(Kind, &str) -> Proxy) -> Self {
        let direct = Server::start(kind, options.clone()).await;
        let proxied_server = Server::start(kind, options).await;
        let proxy = before(kind, &proxied_server.address()).await;
        Self { direct, proxied_server, proxy }
    }

    async fn directly(&self, script: &Script) -> Transcript {
        play(script, &self.direct.address(), &self.direct, Cut::Whole).await.unwrap_or_else(|hung| panic!("{hung}"))
    }

    /// Sends the command sequence `script` through the proxy, split into writes as `cut` says. If the replies differ
    /// from those of the direct run (`reference`), appends a description to `differences`.
    async fn compare(&self, script: &Script, reference: &Transcript, cut: Cut, differences: &mut Vec<String>) {
        let found = play(script, &self.proxy.address(), &self.proxied_server, cut).await;
        differences
            .extend(compared(script, reference, found, cut).map(|what| format!("{}: {what}", self.direct.kind())));
    }
}

fn compared(script: &Script, reference: &Transcript, found: Result<Transcript, String>, cut: Cut) -> Option<String> {
    let compare_ends = !script.continues_after_close || matches!(cut, Cut::Whole);
    let what = match found {
        Ok(found) => difference(reference, &found, compare_ends)?,
        Err(hung) => hung,
    };
    Some(format!("\"{}\", {cut:?}: {what}", script.name))
}

/// Asserts that no differences were found between direct and proxied runs. Prints all of them, since what they have in
/// common often reveals the cause.
#[track_caller]
fn none(differences: &[String]) {
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
}

/// Server options that enable DEBUG, which can produce the RESP3 types that no ordinary command returns.
fn with_debug() -> ServerOptions {
    let arguments = vec!["--enable-debug-command".into(), "local".into()];
    ServerOptions { arguments, ..ServerOptions::default() }
}

/// Runs `test` for all server kinds concurrently, since most of the time is spent waiting.
async fn every_kind<F: Future<Output = ()>>(test: impl Fn(Kind) -> F) {
    join_all(Kind::all_with(Feature::RepliesBeforeClose).map(test)).await;
}

async fn compare_all(kind: Kind, scripts: &[Script], seed: u64) {
    let mut twins = Twins::start(kind, with_debug()).await;
    let mut differences = Vec::new();
    let mut references = Vec::new();
    for script in scripts {
        let reference = twins.directly(script).await;
        twins.compare(script, &reference, Cut::Whole, &mut differences).await;
        twins.compare(script, &reference, Cut::Random(seed), &mut differences).await;
        if script.bytes() <= SHORT {
            twins.compare(script, &reference, Cut::Bytes, &mut differences).await;
        }
        references.push(reference);
    }
    none(&differences);
    let singly = Forger::start(twins.proxied_server.address(), Forgery::Singly).await;
    twins.proxy = proxy_before(kind, singly.address()).await;
    for (script, reference) in scripts.iter().zip(&references) {
        if reference.0.iter().all(|received| received.bytes.len() <= SHORT) {
            twins.compare(script, reference, Cut::Whole, &mut differences).await;
        }
    }
    none(&differences);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn typical_traffic_is_answered_as_by_the_server() {
    every_kind(|kind| async move { compare_all(kind, &[corpus::all(), recorded::all()].concat(), 11).await }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_requests_get_the_servers_error_and_close() {
    every_kind(|kind| async move { compare_all(kind, &malformed::all(), 12).await }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn generated_pipelines_are_answered_as_by_the_server() {
    every_kind(|kind| async move {
        let twins = Twins::start(kind, ServerOptions::default()).await;
        let mut differences = Vec::new();
        for seed in 0..60 {
            let script = generated::script(seed);
            let reference = twins.directly(&script).await;
            let cut = if seed % 10 == 0 { Cut::Bytes } else { Cut::Random(seed) };
            twins.compare(&script, &reference, Cut::Whole, &mut differences).await;
            twins.compare(&script, &reference, cut, &mut differences).await;
        }
        none(&differences);
    })
    .await;
}

/// With `adopt` set, the proxy inspects the keys of every request to find adopted locks. Requests for other keys must
/// still pass unchanged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_that_are_not_adopted_pass_unchanged() {
    every_kind(|kind| async move {
        let primaries = Fleet::start(kind, 3).await;
        let random = &mut Random::stream(from_environment("REDLOCK_SEED").unwrap_or(0), kind as u64);
        let patterns = Patterns::draw("adopted:", random.pick(&LockState::ALL[1..]), random);
        let adopting = async |_: Kind, upstream: &str| {
            let options = options(primaries.addresses(), upstream).set("connect_timeout_ms", 10_000);
            Proxy::start(PROXY, patterns.configure(options)).await
        };
        let twins = Twins::start_with(kind, with_debug(), adopting).await;
        let mut differences = Vec::new();
        let generated = (100..120).map(generated::script).collect();
        for script in [corpus::all(), recorded::all(), malformed::all(), generated].concat() {
            let reference = twins.directly(&script).await;
            twins.compare(&script, &reference, Cut::Whole, &mut differences).await;
            twins.compare(&script, &reference, Cut::Random(16), &mut differences).await;
        }
        none(&differences);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn password_authentication_behaves_as_on_the_server() {
    let scripts = [
        Script::new("no password").masked().on(A, "GET k; PING; HELLO; HELLO 3; NONSENSE; GET; MULTI; RESET; SUBSCRIBE c; AUTH; QUIT").closed(A),
        Script::new("passwords, right and wrong").masked().on(A, "AUTH wrong; AUTH nobody secret; AUTH secret; SET k v; AUTH wrong; GET k; RESET; GET k; AUTH default secret; GET k"),
        Script::new("a password in HELLO").masked().on(A, "HELLO 3 AUTH default wrong; HELLO 3 AUTH default secret SETNAME me; GET none; CLIENT GETNAME; RESET; GET k"),
        // Requests are routed by command name, so the proxy buffers a request until its name has arrived.
        Script::new("too many arguments before it").after_close().raw(A, *b"*11\r\n$3\r\nDEL\r\n", 1).closed(A),
        Script::new("too long an argument before it").raw(A, *b"*2\r\n$4\r\nECHO\r\n$16385\r\n", 1).closed(A),
        Script::new("many arguments after it").on(A, "AUTH secret; DEL 1 2 3 4 5 6 7 8 9 10 11 12"),
    ];
    for kind in Kind::all_with(Feature::RepliesBeforeClose) {
        let options = ServerOptions { password: Some("secret".into()), ..ServerOptions::default() };
        // On shared primaries it would follow other tests' patterns, and so wait for a request's keys.
        let primaries = Fleet::start(kind, 1).await;
        let alone = async |_: Kind, upstream: &str| {
            let options = super::options(primaries.addresses(), upstream).set("connect_timeout_ms", 10_000);
            Proxy::start(PROXY, options).await
        };
        let twins = Twins::start_with(kind, options, alone).await;
        let mut differences = Vec::new();
        for script in &scripts {
            let reference = twins.directly(script).await;
            for cut in [Cut::Whole, Cut::Bytes, Cut::Random(13)] {
                twins.compare(script, &reference, cut, &mut differences).await;
            }
        }
        none(&differences);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_64_megabytes_pass_unchanged() {
    // Bytes that look like replies and commands, with a period that is not aligned to buffer sizes.
    let value: Vec<u8> = b"*1\r\n$4\r\nPING\r\n+OK\r\n-ERR \0\xff".iter().copied().cycle().take(LARGE).collect();
    let scripts = [
        Script::new("SET and GET").call(A, &[b"SET", b"k", &value[..]]).on(A, "STRLEN k; GET k; PING"),
        Script::new("a value of the server's making, to two")
            .on(A, &format!("SETRANGE k {} x", LARGE - 1))
            .expecting(0, A, "GET k; PING")
            .on(B, "PING")
            .receive(2, A),
        Script::new("ECHO").call(A, &[b"ECHO", &value[..]]),
    ];
    for &kind in Kind::all() {
        let twins = Twins::start(kind, ServerOptions::default()).await;
        let mut differences = Vec::new();
        for script in &scripts {
            let reference = twins.directly(script).await;
            assert!(reference.0.iter().any(|received| received.bytes.len() > LARGE), "{}", script.name);
            twins.compare(script, &reference, Cut::Random(14), &mut differences).await;
        }
        none(&differences);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn comparison_detects_tampered_replies() {
    let kind = Kind::any_with(Feature::RepliesBeforeClose);
    let (direct, proxied_server) = (Server::start(kind, with_debug()).await, Server::start(kind, with_debug()).await);
    // Wait for no replies, so that bytes withheld by the relay show up as a difference and not as a timeout.
    let script = Script::new("a few commands").expecting(0, A, "SET k v; GET k; MULTI; GET k; EXEC; PING");
    let reference = play(&script, &direct.address(), &direct, Cut::Whole).await.expect("every reply arrives");
    let last = reference.0[0].bytes.len() - 1;
    let forgeries = [
        Forgery::Flip(1),
        Forgery::Flip(last - 2),
        Forgery::Drop(last),
        Forgery::Drop(7),
        Forgery::Insert(6),
        Forgery::EndAt(last),
        Forgery::EndAt(0),
        Forgery::Reset,
    ];
    for forgery in forgeries {
        let forger = Forger::start(proxied_server.address(), forgery).await;
        let found = play(&script, forger.address(), &proxied_server, Cut::Whole).await;
        assert!(compared(&script, &reference, found, Cut::Whole).is_some(), "{forgery:?}");
    }
    let faithful = Forger::start(proxied_server.address(), Forgery::None).await;
    let found = play(&script, faithful.address(), &proxied_server, Cut::Whole).await;
    assert_eq!(compared(&script, &reference, found, Cut::Whole), None);
}

/// Checks that the command sequences get the same replies through a plain TCP relay however they are chunked, so that
/// any difference in the other tests is caused by the proxy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn comparison_finds_no_difference_for_a_plain_relay() {
    every_kind(|kind| async move {
        let (direct, proxied_server) =
            (Server::start(kind, with_debug()).await, Server::start(kind, with_debug()).await);
        let relay = Forger::start(proxied_server.address(), Forgery::None).await;
        let mut differences = Vec::new();
        for script in
            [corpus::all(), recorded::all(), malformed::all(), (0..10).map(generated::script).collect()].concat()
        {
            let reference = play(&script, &direct.address(), &direct, Cut::Whole).await;
            let reference = reference.unwrap_or_else(|hung| panic!("{hung}"));
            let cut = Cut::Random(15);
            let found = play(&script, relay.address(), &proxied_server, cut).await;
            differences.extend(compared(&script, &reference, found, cut).map(|what| format!("{kind}: {what}")));
        }
        none(&differences);
    })
    .await;
}
