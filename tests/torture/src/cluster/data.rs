//! A million application keys, which the proxies must neither change nor delete. Each member's slot has 10,000.

use support::{Cluster, Value, tag_for};

use super::SLOTS;
use crate::record::Record;

const TAGS: usize = 100;
const KEYS_PER_TAG: i64 = 10_000;

const WRITE: &str = "for i = 1, ARGV[1] do redis.call('set', KEYS[1] .. i, i) end return ARGV[1] + 0";
const COUNT_UNCHANGED: &str = "
    local count = 0
    for i = 1, ARGV[1] do
        local key = KEYS[1] .. i
        if redis.call('get', key) == tostring(i) and redis.call('pttl', key) == -1 then count = count + 1 end
    end
    return count";

/// Stores a million application keys on the cluster, which the proxies must neither change nor delete.
pub(super) async fn write(cluster: &Cluster) {
    for tag in tags() {
        assert_eq!(run(cluster, WRITE, &tag).await, Value::Integer(KEYS_PER_TAG));
    }
}

/// Reports a violation unless every application key that the test stored on the cluster still has its original value,
/// and no expiry.
pub(super) async fn check(cluster: &Cluster, record: &Record) {
    for tag in tags() {
        let unchanged = run(cluster, COUNT_UNCHANGED, &tag).await;
        if unchanged != Value::Integer(KEYS_PER_TAG) {
            record.report_violation(format!("{unchanged:?} of the {KEYS_PER_TAG} keys {tag}* are unchanged"));
        }
    }
}

fn tags() -> impl Iterator<Item = String> {
    let in_members_slots = SLOTS.into_iter().map(|slot| tag_for("application", slot));
    in_members_slots.chain((0..).map(|number| format!("{{data:{number}}}"))).take(TAGS)
}

async fn run(cluster: &Cluster, script: &str, tag: &str) -> Value {
    loop {
        let master = cluster.master_of(support::slot_of(tag)).await;
        let reply = cluster[master].command(&["EVAL", script, "1", tag, &KEYS_PER_TAG.to_string()]).await;
        // On a busy machine, the nodes may briefly consider each other failed.
        if !reply.is_error_with("CLUSTERDOWN") {
            return reply;
        }
        cluster.wait_stable().await;
    }
}
