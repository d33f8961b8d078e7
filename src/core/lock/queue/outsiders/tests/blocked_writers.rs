use bytes::Bytes;

use super::*;

const LASTS_MS: u64 = REMOTE_WAITER_TTL.as_secs() * 1_000;

fn at(ms: u64) -> Moment {
    Moment::from_micros(ms * 1_000)
}

fn resource(name: &'static str) -> Resource {
    Resource::new(Bytes::from_static(name.as_bytes()), 10).expect("a short name")
}

/// Returns the origin of a test's notice: the ID of the sending proxy, and the primary that delivered it, which is
/// always the first.
fn from(sender: u64) -> (u64, NodeId) {
    (sender, NodeId::new(0).expect("the first"))
}

#[test]
fn late_notice_from_one_primary_blocks_no_reader() {
    let (mut blocked_writers, job) = (RemoteWaiters::new(), resource("job"));
    let over = |index| (1, NodeId::new(index).expect("a small number"));
    blocked_writers.record_blocked_writer(job.clone(), over(0), 5, 2, at(0));
    assert!(!blocked_writers.has_priority(&job, 9, 2, at(1)));
    blocked_writers.record_blocked_writer(job.clone(), over(1), 6, 2, at(1));
    assert!(blocked_writers.has_priority(&job, 6, 2, at(1)) && !blocked_writers.has_priority(&job, 5, 2, at(1)));
    blocked_writers.remove_blocked_writer(&job, over(0));
    assert!(!blocked_writers.has_priority(&job, 9, 2, at(2)));
    blocked_writers.remove_blocked_writer(&job, over(1));
    assert_eq!(blocked_writers.len(), 0);
    blocked_writers.record_blocked_writer(job.clone(), over(2), 7, 2, at(3));
    assert!(!blocked_writers.has_priority(&job, 9, 2, at(4)));
}

#[test]
fn remote_writer_precedes_later_readers_until_let_in() {
    let (mut blocked_writers, job) = (RemoteWaiters::new(), resource("job"));
    blocked_writers.record_blocked_writer(job.clone(), from(1), 5, 1, at(0));
    assert!(!blocked_writers.has_priority(&job, 4, 1, at(1)), "the local waiter arrived before the notice");
    assert!(
        blocked_writers.has_priority(&job, 5, 1, at(1))
            && !blocked_writers.has_priority(&resource("other"), 5, 1, at(1))
    );
    // A repeated notice keeps the writer's original priority.
    blocked_writers.record_blocked_writer(job.clone(), from(1), 9, 1, at(2));
    assert!(blocked_writers.has_priority(&job, 5, 1, at(LASTS_MS + 1)));
    blocked_writers.record_blocked_writer(job.clone(), from(2), 9, 1, at(3));
    blocked_writers.remove_blocked_writer(&job, from(1));
    assert!(!blocked_writers.has_priority(&job, 8, 1, at(4)) && blocked_writers.has_priority(&job, 9, 1, at(4)));
    blocked_writers.remove_blocked_writer(&job, from(2));
    assert_eq!((blocked_writers.has_priority(&job, 9, 1, at(4)), blocked_writers.len()), (false, 0));
}

#[test]
fn silent_proxy_stops_blocking_readers() {
    let (mut blocked_writers, job) = (RemoteWaiters::new(), resource("job"));
    blocked_writers.record_blocked_writer(job.clone(), from(1), 0, 1, at(0));
    assert!(
        blocked_writers.has_priority(&job, 0, 1, at(LASTS_MS - 1))
            && !blocked_writers.has_priority(&job, 0, 1, at(LASTS_MS))
    );
    // When the proxy returns, readers that arrived in the meantime go first.
    blocked_writers.record_blocked_writer(job.clone(), from(1), 7, 1, at(LASTS_MS));
    assert!(
        !blocked_writers.has_priority(&job, 6, 1, at(LASTS_MS + 1))
            && blocked_writers.has_priority(&job, 7, 1, at(LASTS_MS + 1))
    );
    blocked_writers.record_blocked_writer(resource("other"), from(1), 0, 1, at(3 * LASTS_MS));
    assert_eq!(blocked_writers.len(), 1);
}

#[test]
fn blocked_writer_entries_are_bounded() {
    let mut blocked_writers = RemoteWaiters::new();
    for number in 0..REMOTE_WAITER_LOCKS + 10 {
        let name = Resource::new(number.to_string(), 10).expect("a short name");
        blocked_writers.record_blocked_writer(name, from(1), 0, 1, at(0));
    }
    assert_eq!(blocked_writers.len(), REMOTE_WAITER_LOCKS);

    let (mut blocked_writers, job) = (RemoteWaiters::new(), resource("job"));
    (0..100_000).for_each(|sender| blocked_writers.record_blocked_writer(job.clone(), from(sender), 0, 1, at(0)));
    assert_eq!(blocked_writers.locks[&job].blocked_writers.len(), REMOTE_WRITERS);
}
