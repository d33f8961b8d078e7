use bytes::Bytes;
use proptest::prelude::*;

use super::*;

fn keys(names: &str) -> Resources {
    let key = |name: char| Resource::new(Bytes::from(name.to_string()), 100).expect("a valid name");
    match names.chars().collect::<Vec<_>>().as_slice() {
        [] => Resources::None,
        [name] => Resources::One(key(*name)),
        names => Resources::Several(names.iter().map(|name| key(*name)).collect()),
    }
}

/// Test wrapper around `KeyQueues` that records the commands, identified by number, in the order in which they are
/// allowed to start.
#[derive(Default)]
struct Pipeline {
    queues: KeyQueues<u32>,
    started: Vec<u32>,
}

impl Pipeline {
    fn enter(&mut self, names: &str, command: u32) {
        self.started.extend(self.queues.enter(keys(names), Blocking::SameKeys, command));
    }

    fn enter_blocking(&mut self, names: &str, command: u32) {
        self.started.extend(self.queues.enter(keys(names), Blocking::All, command));
    }

    fn leave(&mut self, names: &str) {
        self.queues.leave(&keys(names), Blocking::SameKeys, |command| self.started.push(command));
    }

    fn leave_blocking(&mut self, names: &str) {
        self.queues.leave(&keys(names), Blocking::All, |command| self.started.push(command));
    }

    fn is_empty(&self) -> bool {
        self.queues.alone.is_none()
            && self.queues.busy.is_empty()
            && self.queues.waiting.is_empty()
            && self.queues.blocked.is_empty()
    }
}

#[test]
fn commands_on_one_key_start_one_after_the_other() {
    let mut pipeline = Pipeline::default();
    (1..=3).for_each(|command| pipeline.enter("a", command));
    assert_eq!(pipeline.started, [1]);
    pipeline.leave("a");
    pipeline.enter("a", 4);
    assert_eq!(pipeline.started, [1, 2]);
    (0..3).for_each(|_| pipeline.leave("a"));
    assert_eq!(pipeline.started, [1, 2, 3, 4]);
    assert!(pipeline.is_empty());
}

#[test]
fn busy_key_does_not_delay_other_keys() {
    let mut pipeline = Pipeline::default();
    pipeline.enter("a", 1);
    pipeline.enter("a", 2);
    pipeline.enter("b", 3);
    pipeline.enter("", 4);
    assert_eq!(pipeline.started, [1, 3, 4]);
}

#[test]
fn a_command_on_several_keys_starts_when_it_is_first_on_each() {
    let mut pipeline = Pipeline::default();
    pipeline.enter("a", 1);
    pipeline.enter("b", 2);
    pipeline.enter("abc", 3);
    pipeline.enter("c", 4);
    pipeline.enter("d", 5);
    assert_eq!(pipeline.started, [1, 2, 5]);
    pipeline.leave("b");
    assert_eq!(pipeline.started, [1, 2, 5]);
    pipeline.leave("a");
    assert_eq!(pipeline.started, [1, 2, 5, 3]);
    pipeline.leave("abc");
    assert_eq!(pipeline.started, [1, 2, 5, 3, 4]);
    pipeline.leave("c");
    pipeline.leave("d");
    assert!(pipeline.is_empty());
}

#[test]
fn nothing_overtakes_a_blocking_command() {
    let mut pipeline = Pipeline::default();
    pipeline.enter("a", 1);
    pipeline.enter_blocking("b", 2);
    pipeline.enter("c", 3);
    pipeline.enter_blocking("a", 4);
    pipeline.enter("", 5);
    assert_eq!(pipeline.started, [1, 2]);
    // Earlier commands still complete.
    pipeline.leave("a");
    assert_eq!(pipeline.started, [1, 2]);
    pipeline.leave_blocking("b");
    assert_eq!(pipeline.started, [1, 2, 3, 4]);
    pipeline.leave("c");
    pipeline.leave_blocking("a");
    assert_eq!(pipeline.started, [1, 2, 3, 4, 5]);
    pipeline.leave("");
    assert!(pipeline.is_empty());
}

#[test]
fn blocking_command_that_waits_for_its_key_blocks_later_ones() {
    let mut pipeline = Pipeline::default();
    pipeline.enter("a", 1);
    pipeline.enter_blocking("a", 2);
    pipeline.enter("b", 3);
    assert_eq!(pipeline.started, [1]);
    pipeline.leave("a");
    assert_eq!(pipeline.started, [1, 2]);
    pipeline.leave_blocking("a");
    assert_eq!(pipeline.started, [1, 2, 3]);
}

proptest! {
    /// For any order of arrivals and completions, each command starts exactly once, and those on one key start in
    /// order.
    #[test]
    fn everything_starts_once_and_in_order_on_each_key(
        commands in prop::collection::vec(("[a-e]{0,3}", prop::bool::weighted(0.2)), 1..30),
        choices in prop::collection::vec(any::<prop::sample::Index>(), 60),
    ) {
        let commands: Vec<(String, Blocking)> = commands.into_iter().map(|(names, blocks)| {
            let names: std::collections::BTreeSet<char> = names.chars().collect();
            (names.into_iter().collect(), if blocks { Blocking::All } else { Blocking::SameKeys })
        }).collect();
        let mut pipeline = Pipeline::default();
        let mut in_flight: Vec<usize> = Vec::new();
        let mut ended = 0;
        for choice in choices {
            let next = ended + in_flight.len() + pipeline.queues.waiting.len() + pipeline.queues.blocked.len();
            let before = pipeline.started.len();
            if next < commands.len() && (in_flight.is_empty() || choice.index(2) == 0) {
                let (names, blocking) = &commands[next];
                let command = u32::try_from(next).expect("small");
                pipeline.started.extend(pipeline.queues.enter(keys(names), *blocking, command));
            } else if !in_flight.is_empty() {
                let (names, blocking) = &commands[in_flight.swap_remove(choice.index(in_flight.len()))];
                let started = &mut pipeline.started;
                pipeline.queues.leave(&keys(names), *blocking, |command| started.push(command));
                ended += 1;
            }
            in_flight.extend(pipeline.started[before..].iter().map(|command| *command as usize));
        }
        let mut sorted = pipeline.started.clone();
        sorted.sort_unstable();
        sorted.dedup();
        prop_assert_eq!(sorted.len(), pipeline.started.len());
        for key in 'a'..='e' {
            let on_key: Vec<u32> =
                pipeline.started.iter().copied().filter(|command| commands[*command as usize].0.contains(key)).collect();
            prop_assert!(on_key.is_sorted(), "{on_key:?}");
        }
        prop_assert!(!in_flight.is_empty() || pipeline.is_empty());
    }
}
