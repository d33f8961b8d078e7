use bytes::Bytes;

use super::*;
use proptest::prelude::*;

use crate::lock::{Moment, RepairStep, Resource, Token};
use crate::primary::operation::{Announce, Extend, Release, Repair};

fn announced(name: &'static str, deadline: Option<Instant>) -> Queued {
    let resource = Resource::new(Bytes::from_static(name.as_bytes()), 64).expect("a name");
    let operation = Announce { resource, notice: Bytes::new() }.into();
    Queued { operation, deadline, timeout: Duration::ZERO }
}

fn names(queued: impl IntoIterator<Item = Queued>) -> String {
    queued.into_iter().map(|queued| char::from(queued.operation.resource().as_bytes()[0])).collect()
}

#[test]
fn due_operations_leave_the_backlog_others_keep_order() {
    let mut backlog = Backlog::default();
    let now = Instant::now();
    let at = |seconds| Some(now + Duration::from_secs(seconds));
    backlog.fill(|queue| queue.extend([announced("a", at(9)), announced("b", None), announced("c", at(5))]));
    assert_eq!(backlog.earliest_deadline(), at(5));
    backlog.fill(|queue| queue.push_back(announced("d", at(3))));
    assert_eq!(backlog.earliest_deadline(), at(3));
    assert_eq!(names(backlog.take_due(now)), "");
    assert_eq!(names(backlog.take_due(now + Duration::from_secs(5))), "cd");
    assert_eq!((backlog.len(), backlog.earliest_deadline()), (2, at(9)));
    backlog.fill(|queue| queue.push_back(announced("e", None)));
    assert_eq!(names(backlog.next()), "a");
    assert_eq!(names(backlog.take_due(now + Duration::from_secs(60))), "");
    assert_eq!((backlog.len(), backlog.earliest_deadline()), (2, None));
    backlog.fill(|queue| queue.extend([announced("f", at(7)), announced("g", None), announced("h", at(8))]));
    assert_eq!(names(backlog.take_awaited()), "fh");
    assert_eq!((backlog.len(), names(backlog)), (3, "beg".to_owned()));
}

/// Returns a release of the lock `name`. Releases have high priority in the backlog.
fn released(name: &'static str) -> Queued {
    let resource = Resource::new(Bytes::from_static(name.as_bytes()), 64).expect("a name");
    let token = Token::new(Bytes::from_static(b"T1")).expect("a token");
    Queued::unawaited(
        Release {
            resource,
            token,
            until: Moment::from_micros(0),
            notice: None,
            successor: None,
            tombstone: None,
            ticket: None,
        }
        .into(),
    )
}

#[test]
fn releases_have_priority_under_congestion() {
    let mut backlog = Backlog::default();
    backlog.fill(|queue| queue.extend([announced("a", None), released("b")]));
    assert_eq!(names(backlog.next()), "a", "without congestion, operations keep their arrival order");
    backlog.fill(|queue| queue.extend([announced("c", None), announced("d", None), released("e"), released("c")]));
    backlog.sort();
    assert!(backlog.has_priority_work());
    backlog.fill(|queue| queue.extend([announced("e", None), released("f"), released("d")]));
    assert_eq!(names(std::iter::from_fn(|| backlog.next())), "befcdced");
    backlog.fill(|queue| queue.extend([announced("a", None), released("b")]));
    assert_eq!(names(backlog), "ab");
}

fn extended(name: &'static str, is_decided: bool) -> Queued {
    let Operation::Release(Release { resource, token, .. }) = released(name).operation else { panic!("a release") };
    let ballot = Arc::new(Recorder(Mutex::new(vec![None; usize::from(is_decided)])));
    let ttl = Ttl::from_millis(1_000).expect("a ttl");
    Queued::unawaited(Extend { resource, token, ttl, ticket: ballot.ticket() }.into())
}

#[test]
fn a_decided_extension_loses_its_priority() {
    let mut backlog = Backlog::default();
    backlog.fill(|queue| queue.extend([announced("a", None), extended("b", true), extended("c", false)]));
    backlog.sort();
    assert_eq!(names(backlog.next()), "c");

    // The lock's repair and release stay behind it, but its next extension does not.
    let Operation::Release(Release { resource, token, .. }) = released("b").operation else { panic!("a release") };
    let ticket = Arc::new(Recorder::default()).ticket();
    let repair = Queued::unawaited(Repair { resource, token, step: RepairStep::Read, id: 0, ticket }.into());
    backlog.fill(|queue| queue.extend([repair, extended("b", false), released("b")]));
    assert!(matches!(backlog.next().map(|queued| queued.operation), Some(Operation::Extend(_))));
    assert_eq!(names(std::iter::from_fn(|| backlog.next())), "abbb");
}

proptest! {
    #[test]
    fn operations_on_one_key_keep_their_order(
        steps in prop::collection::vec((0..5_usize, any::<bool>(), 0..10_u8), 0..200),
    ) {
        const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
        let now = Instant::now();
        let (mut backlog, mut left) = (Backlog::default(), Vec::new());
        for (number, (name, has_priority, step)) in steps.into_iter().enumerate() {
            // The timeout field records the arrival order.
            let mut queued = if has_priority { released(NAMES[name]) } else { announced(NAMES[name], None) };
            queued.timeout = Duration::from_secs(number as u64);
            queued.deadline = (step == 9).then_some(now);
            backlog.fill(|queue| queue.push_back(queued));
            match step {
                0 => backlog.sort(),
                1..=3 => left.extend(backlog.next()),
                4 => drop(backlog.take_due(now)),
                _ => {}
            }
        }
        let length = backlog.len();
        let rest: Vec<_> = std::iter::from_fn(|| backlog.next()).collect();
        prop_assert_eq!(rest.len(), length);
        left.extend(rest);
        for name in NAMES {
            let of = left.iter().filter(|queued| queued.operation.resource().as_bytes() == name.as_bytes());
            prop_assert!(of.map(|queued| queued.timeout).is_sorted());
        }
    }
}

#[tokio::test]
async fn only_a_long_backlog_sheds_and_only_what_is_decided() {
    let (inbox, mut backlog) = (opened(65_536), Backlog::default());
    let (open, decided) = (Arc::new(Recorder::default()), Arc::new(Recorder(Mutex::new(vec![None]))));
    let add = |backlog: &mut Backlog, round: &Arc<Recorder>, pairs: usize| {
        for _ in 0..pairs {
            inbox.submit(acquire(round), TIMEOUT);
            inbox.submit(release(&inbox, Some(round)), TIMEOUT);
        }
        backlog.fill(|queue| inbox.take_queued(queue));
        backlog.sort();
        backlog.shed().len()
    };
    assert_eq!(add(&mut backlog, &decided, STALLED_BACKLOG / 2 - 1), 0);
    assert_eq!(add(&mut backlog, &open, 1), STALLED_BACKLOG - 2);
    assert_eq!(add(&mut backlog, &decided, 100), 200, "the backlog stays short while nothing is written");
    let _written = backlog.next();
    assert_eq!(add(&mut backlog, &decided, 100), 0, "a write ends the shedding");
    assert_eq!(add(&mut backlog, &open, STALLED_BACKLOG), 200);
    assert_eq!((backlog.len(), open.reasons()), (2 * STALLED_BACKLOG + 1, vec![]));
}
