//! A re-entrant lock in a hash is neither advised nor accepted as a declared script.

use support::{Fleet, Kind, Value};

use crate::common::{patient, start};

#[tokio::test]
async fn a_script_that_keeps_its_lock_in_a_hash_cannot_be_declared() {
    let undeclared = "return redis.call('hexists', KEYS[1], ARGV[1])";
    let declared = "local lock = KEYS[1] return redis.call(\"HINCRBY\", lock, ARGV[1], 1)";
    let beside = "return redis.call('hset', KEYS[2], 'holder', ARGV[1])";
    let declarations =
        [declared, beside].map(|script| format!("{} hold value ttl_ms -> 1 0", sha1_smol::Sha1::from(script).digest()));
    let fleet = Fleet::start(Kind::any(), 2).await;
    let options = patient([fleet[0].address()]).set("upstream", fleet[1].address()).set("adopt", "lock:*");
    let proxy = start(options.set("adopt_scripts", declarations.join(","))).await;
    for script in [undeclared, declared] {
        assert!(proxy.command(&["EVAL", script, "1", "lock:a", "me", "30000"]).await.is_error(), "{script}");
    }
    proxy.wait_for_log("which no declaration can describe").await;
    assert!(!proxy.log().contains("adopt_scripts"), "{}", proxy.log());
    assert_eq!(proxy.command(&["EVAL", beside, "2", "lock:a", "statistics", "me", "30000"]).await, Value::Integer(1));
}
