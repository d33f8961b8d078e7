//! Random programs on real servers: through two proxies, the history of a key is that of one Redis key.
//!
//! The same programs run on a plain server as the control: if that fails, the model or the checker is wrong.

use std::time::Duration;

use futures_util::future::join_all;
use support::linearizable::{Dialect, Placement, Profile, Spec, Summary, TcpConnection, Workload};
use support::{Feature, Fleet, Kind, LockState, Patterns, Proxy, Random, Server, ServerOptions};

use super::{adopting, lock};
use crate::common::{HEAVY, from_environment, patient, start};

const MAX_TTL_MS: u64 = 1_000;
const CLIENTS: usize = 4;
const MAX_PAUSE: Duration = Duration::from_millis(3);

/// Runs concurrent clients that send random commands of this `profile` on one key, and checks that the history is
/// linearizable.
async fn run(
    placement: Placement,
    spec: Spec,
    profile: Profile,
    addresses: &[String],
    uses_absolute_times: bool,
) -> Summary {
    let seed = from_environment("REDLOCK_SEED").unwrap_or(0);
    let (key, workload) = (lock(), Workload::placed(placement, spec, profile, seed, addresses.len()));
    let client = |number| {
        let connection = TcpConnection::new(&key, addresses);
        workload.client(
            number,
            MAX_PAUSE,
            if uses_absolute_times { connection.sharing_the_clock() } else { connection },
        )
    };
    let steps = if profile == Profile::Mixed { 400 } else { 100 };
    let program = async |number| {
        let mut client = client(number);
        for _ in 0..steps {
            client.step().await;
        }
    };
    join_all((0..CLIENTS).map(program)).await;
    let mut progress = Ok(());
    // On a plain server a program may leave the key without an expiry.
    if spec.dialect == Dialect::Adopted {
        workload.wait_for_expiry().await;
        progress = client(CLIENTS).take_through_every_proxy().await;
    }
    let summary = workload.check().unwrap_or_else(|violation| panic!("{profile:?}: {violation}"));
    progress.unwrap_or_else(|stall| panic!("{profile:?}: {stall}"));
    println!("{profile:?}: {summary:?}");
    assert!(summary.grants > 0, "{profile:?}: {summary:?}");
    summary
}

/// Whether a `SET` whose absolute expiry has already passed aborts a transaction that watches the key, as in the model.
/// Valkey skips such a write, and a delay of a few milliseconds can make one of any request with an absolute time.
async fn expired_set_is_a_write(server: &Server) -> bool {
    let (mut client, key) = (server.connect().await, lock());
    for command in [&["WATCH", &key][..], &["SET", &key, "1", "PXAT", "1"], &["MULTI"]] {
        client.call(command).await;
    }
    client.call(&["EXEC"]).await.is_null()
}

#[tokio::test]
async fn the_model_explains_the_histories_of_a_plain_server() {
    let spec = Spec { dialect: Dialect::Redis, max_ttl_ms: MAX_TTL_MS, max_delay: Duration::ZERO };
    for kind in Kind::all_with(Feature::ReferenceReplies) {
        let server = Server::start(kind, ServerOptions::default()).await;
        let (addresses, is_as_modelled) = ([server.address()], expired_set_is_a_write(&server).await);
        for summary in
            join_all(Profile::all().map(|profile| run(Placement::Single, spec, profile, &addresses, is_as_modelled)))
                .await
        {
            assert_eq!(summary.failed, 0, "{kind}");
        }
    }
}

#[tokio::test]
async fn histories_through_two_proxies_are_linearizable() {
    let _heavy = HEAVY.lock().await;
    let primaries = Fleet::start(Kind::any(), 3).await;
    let upstream = Server::start(Kind::any(), ServerOptions::default()).await;
    let options = || adopting(primaries.addresses(), &upstream).set("max_ttl_ms", MAX_TTL_MS);
    let random = &mut Random::new(from_environment("REDLOCK_SEED").unwrap_or(0));
    let drawn = [LockState::Adopted; 2].map(|state| Patterns::draw("lock:", state, random));
    let proxies = [start(drawn[0].configure(options())).await, start(drawn[1].configure(options())).await];
    let addresses = proxies.each_ref().map(Proxy::address);
    let spec = Spec { dialect: Dialect::Adopted, max_ttl_ms: MAX_TTL_MS, max_delay: Duration::from_millis(500) };
    let mut total = Summary::default();
    for summary in
        join_all(Profile::all().map(|profile| run(Placement::Shadowed, spec, profile, &addresses, true))).await
    {
        total += summary;
    }
    // On a busy machine, a few short locks expire before their reply. The simulation has the strict bound.
    assert!(total.failed * 10 <= total.operations, "too many failures: {total:?}");
}

/// A pending proxy takes locks on the upstream, so each key's locks begin in both places. `Mixed` is left out, since the upstream
/// accepts a lock without an expiry.
#[tokio::test]
async fn histories_through_a_follower_are_linearizable() {
    let _heavy = HEAVY.lock().await;
    let fleet = Fleet::start(Kind::any(), 4).await;
    let options = patient(&fleet.addresses()[..3]).set("upstream", fleet[3].address()).set("max_ttl_ms", MAX_TTL_MS);
    let adopting = start(options.clone().set("adopt", "lock:*")).await;
    let spec = Spec { dialect: Dialect::Adopted, max_ttl_ms: MAX_TTL_MS, max_delay: Duration::from_millis(500) };

    let follower = start(options.set("adopt_pending", "lock:*")).await;
    let addresses = [adopting.address(), follower.address()];
    let programs = Profile::all().skip(1).map(|profile| run(Placement::Followed, spec, profile, &addresses, false));
    let summaries = join_all(programs).await;
    assert!(summaries.iter().all(|it| it.failed * 10 <= it.operations), "{summaries:?}");
    assert!(follower.counter("adopted_commands").await > 0);
    assert!(adopting.counter("adopted_upstream_commands").await > 0);
}
