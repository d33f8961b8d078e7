//! Tests of the membership state machine against fake primaries with markers, records and clocks. The tests of data
//! loss come first, then those of membership.

use alloc::string::ToString;

use super::*;
use crate::members::NoVoteReason::{MembersChanged, MembersUnknown, Quarantined, Unwitnessed};

mod failover;
mod random;
mod wait;

const SECOND: u64 = 1_000_000;
/// The quarantine in these tests: a `max_ttl` of 60 s, plus 1 % and 2 ms for drift, plus 500 ms for the replies to any
/// proxy, whatever the timeout of this one.
const QUARANTINE: Duration = Duration::from_millis(60_000 + 602 + 500);
const ABC: &str = "1 1 a b c";
const REPLACED: &str = "1 2 a b +d";

fn rules(total: usize) -> MemberRules {
    MemberRules {
        set: "main".into(),
        quorum: Quorum::majority(total).expect("1 to 9"),
        max_ttl: Ttl::from_millis(60_000).expect("in range"),
        is_max_ttl_explicit: true,
        drift: Drift::from_parts_per_million(10_000),
        node_timeout: Duration::from_millis(50),
        probe_interval: Duration::from_secs(1),
        silence_timeout: Duration::from_secs(1),
        members_memory: Duration::from_secs(600),
        at_once: false,
        confirmation: Duration::ZERO,
        trusts_disk: false,
        refills: false,
    }
}

fn node(index: usize) -> NodeId {
    NodeId::new(index).expect("below nine")
}

fn names(list: &str) -> Vec<Name> {
    list.chars().map(|letter| Name::new(&letter.to_string()).expect("a letter")).collect()
}

fn members(text: &str) -> Members {
    Members::parse(text.as_bytes()).expect(text)
}

/// Whether a new set of primaries waits for a quarantine before it first votes.
#[derive(Clone, Copy, PartialEq)]
enum InitialQuarantine {
    Wait,
    Skip,
}

/// Fake primaries, and one proxy that probes them.
struct World {
    known: Membership,
    now: u64,
    markers: Vec<Option<Bytes>>,
    records: Vec<Option<Bytes>>,
    vectors: Vec<Option<Bytes>>,
    runs: Vec<String>,
    /// How far each fake primary's clock is ahead of the proxy's, in microseconds.
    ahead: Vec<i64>,
}

impl World {
    fn new(total: usize) -> Self {
        Self::found(&"abcde"[..total], &[])
    }

    /// A set of `total` primaries that are all connected and voting.
    fn sound(total: usize) -> Self {
        let mut world = Self::found(&"abcde"[..total], &vec![('s', &"1 1 a b c d e"[..3 + 2 * total]); total]);
        (0..total).for_each(|index| assert_eq!(world.batch(index), Ok(())));
        world
    }

    /// Creates a proxy that has observed these primaries and written nothing yet.
    ///
    /// `list` has one letter per primary. `seen` gives each one's state and membership record (empty for none). The
    /// states are `-` no marker, `s` marked `sound`, `f` marked `forgot`, `d` restored from disk, `?` unreachable and
    /// `.` not probed yet.
    fn found(list: &str, seen: &[(char, &str)]) -> Self {
        let total = list.len();
        let mut world = Self {
            known: Membership::new(rules(total), names(list)).expect("a small set"),
            now: SECOND,
            markers: vec![None; total],
            records: vec![None; total],
            vectors: vec![None; total],
            runs: (0..total).map(|index| format!("a1{index}")).collect(),
            ahead: vec![0; total],
        };
        seen.iter().enumerate().for_each(|(index, (memory, record))| world.put(index, *memory, record));
        world.probe_all();
        world
    }

    /// Sets a primary's state and record, in the notation of [`World::found`], and lets the proxy observe it.
    fn put(&mut self, index: usize, memory: char, record: &str) {
        let kept = match record {
            "" => None,
            copy if copy.contains('=') => Members::parse_kept(copy.as_bytes()),
            own => Some((members(own), self.known.names()[index].clone())),
        };
        let (total, needs_record) =
            kept.as_ref().map_or((self.runs.len(), false), |(it, _)| (it.names().len(), it.generation() > 1));
        let marker = Marker { total, needs_record, epoch: Epoch(self.now.into()), ..self.sound_marker(index, 60_000) };
        self.markers[index] = match memory {
            '-' => None,
            's' => Some(marker.encode()),
            'f' => Some(Marker { state: MarkerState::Forgot, ..marker }.encode()),
            'd' => Some(Marker { run: "former".into(), ..marker }.encode()),
            '?' => return self.known.lost(node(index)),
            _ => return,
        };
        self.records[index] = kept.map(|(members, own)| members.encode_for(&own));
        let _ = self.admit(index);
    }

    /// Replaces the proxy by a new one, which connects to all primaries in `list` (one letter each). `initial` says
    /// whether a new set of primaries skips its initial quarantine.
    fn start_proxy(&mut self, list: &str, initial: InitialQuarantine) {
        let at_once = initial == InitialQuarantine::Skip;
        self.known = Membership::new(MemberRules { at_once, ..rules(list.len()) }, names(list)).expect("a small set");
        (0..list.len()).for_each(|index| drop(self.admit(index)));
    }

    /// Returns a `sound` marker for the fake primary `index`, with `max_ttl` in milliseconds.
    fn sound_marker(&self, index: usize, max_ttl: u64) -> Marker {
        let max_ttl = Ttl::from_millis(max_ttl).expect("in range");
        let (set, run, epoch) = ("main".into(), self.runs[index].as_str().into(), Epoch(1 << 64 | index as u128));
        Marker {
            lowered_to: None,
            set,
            total: self.runs.len(),
            max_ttl,
            run,
            epoch,
            state: MarkerState::Sound,
            is_in_grace: false,
            needs_record: false,
        }
    }

    fn at(&self) -> Moment {
        Moment::from_micros(self.now)
    }

    fn pass(&mut self, time: Duration) {
        self.now += u64::try_from(time.as_micros()).expect("short");
    }

    fn probe(&mut self, index: usize) -> Observation {
        let asked = self.at();
        self.now += 200;
        let micros = (1_700_000_000 * SECOND + self.now - 100).saturating_add_signed(self.ahead[index]);
        Observation {
            incarnations: self.vectors[index].clone(),
            marker: self.markers[index].clone(),
            record: Some(self.records[index].clone()),
            clock: ClockReading { micros, asked, answered: self.at() },
        }
    }

    fn admit(&mut self, index: usize) -> Result<(), NoVoteReason> {
        let observation = self.probe(index);
        self.known.admitted(node(index), &self.runs[index], &observation)
    }

    fn reached(&self) -> Vec<usize> {
        (0..self.runs.len()).filter(|index| self.known.peers[*index].is_reached == Some(true)).collect()
    }

    fn probe_all(&mut self) {
        self.reached().into_iter().for_each(|index| drop(self.admit(index)));
    }

    /// Simulates a batch to the primary `index`: performs any due write of the marker, then reads the marker and clock.
    /// Returns `Ok` if the batch's votes count.
    fn batch(&mut self, index: usize) -> Result<(), NoVoteReason> {
        if let MarkerTask::Write { found, written } = self.known.task(node(index), self.at(), Epoch(self.now.into()))
            && [&found.marker, &found.members, &found.incarnations]
                == [&self.markers, &self.records, &self.vectors].map(|all| &all[index])
        {
            (self.markers[index], self.records[index]) = (written.marker, written.members);
            self.vectors[index] = written.incarnations;
        }
        let observation = self.probe(index);
        self.known.end_batch(node(index), &self.runs[index], &observation)
    }

    /// Lets time pass, sending a few batches per second to every reachable primary.
    fn live(&mut self, seconds: u64) {
        for _ in 0..seconds {
            let end = self.now + SECOND;
            self.now = end - 5_000;
            self.reached().repeat(4).into_iter().for_each(|index| drop(self.batch(index)));
            self.now = end;
        }
    }

    fn votes(&self, index: usize) -> Result<(), NoVoteReason> {
        self.known.votes(node(index), self.at())
    }

    /// Summarizes each primary's voting status in one letter: `v` votes, `q` quarantined, `b` lacks the newest
    /// membership record, `s` not a member, `d` claimed by two sets, `u` its membership cannot be confirmed, `n`
    /// waiting for a new set to start.
    fn standings(&self) -> String {
        let letter = |index| match self.votes(index) {
            Ok(()) => 'v',
            Err(Quarantined(..)) => 'q',
            Err(MembersUnknown) => 'b',
            Err(NoVoteReason::NoMember(_)) => 's',
            Err(NoVoteReason::Disputed(_)) => 'd',
            Err(Unwitnessed | NoVoteReason::Unmarked) => 'u',
            Err(NoVoteReason::Unbegun(_)) => 'n',
            Err(other) => panic!("{other}"),
        };
        (0..self.runs.len()).map(letter).collect()
    }

    /// Returns one letter per primary for the update that its membership record needs: the initial of its [`Duty`],
    /// which is nothing, join, follow or quarantine.
    fn duties(&self) -> String {
        let duty = |peer: &KnownPrimary| {
            if peer.is_reachable_and_read() { self.known.duty(peer, self.at()) } else { Duty::Nothing }
        };
        self.known.peers.iter().map(|peer| format!("{:?}", duty(peer)).remove(0)).collect()
    }

    fn reason(&self, index: usize) -> Option<QuarantineReason> {
        if let Err(Quarantined(reason, _)) = self.votes(index) { Some(reason) } else { None }
    }

    fn marker(&self, index: usize) -> Marker {
        Marker::parse(self.markers[index].as_ref().expect("the primary has a marker")).expect("a marker")
    }

    fn record(&self, index: usize) -> &str {
        self.records[index].as_deref().map_or("", |record| std::str::from_utf8(record).expect("a record"))
    }

    fn flush(&mut self, index: usize) {
        (self.markers[index], self.records[index], self.vectors[index]) = (None, None, None);
    }

    fn restart(&mut self, index: usize, marker: Option<Bytes>) -> Result<(), NoVoteReason> {
        self.known.lost(node(index));
        self.runs[index].push('x');
        self.records[index].take_if(|_| marker.is_none());
        self.vectors[index].take_if(|_| marker.is_none());
        self.markers[index] = marker;
        self.admit(index)
    }

    fn adopt(&mut self, record: &str) {
        self.known.adopt(&members(record), self.at());
    }

    /// Returns how many sources are available to refill this primary, and how many are needed. `None` if the primary
    /// cannot be refilled now.
    fn sources(&self, index: usize) -> Option<(usize, usize)> {
        self.known.refill_order(node(index), self.at()).map(|order| (order.sources.len(), order.needed))
    }
}

#[test]
fn new_set_votes_when_the_longest_lock_would_have_ended() {
    let mut world = World::new(3);
    (0..3).for_each(|index| drop(world.admit(index)));
    world.live(2);
    assert!((0..3).all(|index| world.marker(index).state == MarkerState::Forgot));
    world.live(58);
    assert!((0..3).all(|index| world.reason(index) == Some(QuarantineReason::NewSet)), "not before max_ttl has passed");
    world.live(3);
    assert!((0..3).all(|index| world.votes(index) == Ok(())));
}

/// The proxy writes a primary's marker while an earlier read of it is in flight. The reply that shows the new marker
/// overlaps the one that shows the old marker, so the proxy cannot tell which is newer and must read again.
#[test]
fn an_inconclusive_probe_is_repeated() {
    let mut world = World::new(3);
    (0..3).for_each(|index| drop(world.admit(index)));
    world.live(60);
    assert_eq!(world.marker(0).state, MarkerState::Forgot);
    world.pass(Duration::from_secs(3));
    let (before, mut behind) = (world.probe(0), world.probe(0));
    behind.clock.asked = before.clock.asked;
    let MarkerTask::Write { written, .. } = world.known.task(node(0), world.at(), Epoch(1)) else {
        panic!("its quarantine has ended")
    };
    behind.marker = written.marker;
    let run = world.runs[0].clone();
    let _ = world.known.end_batch(node(0), &run, &before);
    assert!(!world.known.needs_recheck(node(0), &before));
    assert_ne!(world.known.end_batch(node(0), &run, &behind), Ok(()));
    assert!(world.known.needs_recheck(node(0), &behind));
    world.markers[0] = behind.marker;
    let settled = world.probe(0);
    let _ = world.known.end_batch(node(0), &run, &settled);
    assert_eq!((world.votes(0), world.known.needs_recheck(node(0), &settled)), (Ok(()), false));
}

#[test]
fn set_that_lost_everything_is_not_new_to_a_running_proxy() {
    let mut world = World::sound(3);
    (0..3).for_each(|index| drop(world.restart(index, None)));
    world.live(2);
    for index in 0..3 {
        assert_eq!(
            (world.marker(index).state, world.reason(index)),
            (MarkerState::Forgot, Some(QuarantineReason::Restarted))
        );
    }
}

#[test]
fn flushed_primary_is_quarantined_from_the_batch_that_shows_it() {
    let mut world = World::sound(3);
    world.flush(0);
    assert!(matches!(world.batch(0), Err(Quarantined(QuarantineReason::Flushed, _))));
    world.live(2);
    let marker = world.marker(0);
    assert_eq!(marker.state, MarkerState::Forgot);
    let seen = world.at();
    while world.votes(0) != Ok(()) {
        assert!(world.at().since(seen) < QUARANTINE + Duration::from_secs(2));
        world.live(1);
    }
    assert!(world.at().since(seen) + Duration::from_secs(1) >= QUARANTINE, "{:?}", world.at().since(seen));
    assert_eq!(world.marker(0), Marker { state: MarkerState::Sound, ..marker });
    assert_eq!((world.batch(0), world.known.quarantines()), (Ok(()), 1));
}

#[test]
fn marker_that_goes_back_is_a_new_loss() {
    let mut world = World::sound(3);
    let earlier = Marker { state: MarkerState::Forgot, ..world.marker(0) };
    world.markers[0] = Some(earlier.encode());
    world.live(2);
    assert_ne!(world.marker(0).epoch, earlier.epoch);
    assert_eq!(world.reason(0), Some(QuarantineReason::FailedOver));
}

#[test]
fn new_marker_of_another_proxy_hides_no_memory_loss() {
    let mut world = World::sound(3);
    // Flushed, and marked again between two of our batches.
    let marker = Marker { epoch: Epoch(u128::MAX), state: MarkerState::Forgot, ..world.marker(0) };
    world.markers[0] = Some(marker.encode());
    assert!(matches!(world.batch(0), Err(Quarantined(QuarantineReason::Flushed, _))));
    // Another proxy saw the loss earlier and ends the quarantine. That is trusted from the next batch on.
    world.markers[0] = Some(Marker { state: MarkerState::Sound, ..marker.clone() }.encode());
    assert_eq!(world.batch(0), Err(Quarantined(QuarantineReason::Flushed, Duration::ZERO)));
    assert_eq!(world.batch(0), Ok(()));
    // Likewise for a sound marker with a new epoch: a batch sent before it was read does not count.
    world.markers[0] = Some(Marker { epoch: Epoch(7), state: MarkerState::Sound, ..marker }.encode());
    assert_ne!(world.batch(0), Ok(()));
}

#[test]
fn marker_in_an_old_snapshot_names_another_run() {
    let mut world = World::sound(3);
    let snapshot = world.markers[0].clone();
    assert_eq!(world.restart(0, snapshot), Err(Quarantined(QuarantineReason::Restarted, QUARANTINE)));
    let before = world.marker(0);
    let _ = world.batch(0);
    let after = world.marker(0);
    assert_eq!((after.state, &*after.run), (MarkerState::Forgot, world.runs[0].as_str()));
    assert_ne!(after.epoch, before.epoch);
}

#[test]
fn a_primary_of_another_set_or_size_is_left_alone() {
    for (text, name) in [
        ("1 other 3 60000 a10 0000000000000000000000000000002a sound", "other/3"),
        ("1 main 5 60000 a10 0000000000000000000000000000002a sound", "main/5"),
        ("no marker at all", "unknown"),
    ] {
        let mut world = World::sound(3);
        world.markers[0] = Some(text.into());
        assert_eq!(world.batch(0), Err(NoVoteReason::OfAnotherSet(name.into())));
        world.known.lost(node(0));
        assert_eq!(world.admit(0), Err(NoVoteReason::OfAnotherSet(name.into())));
        world.live(100);
        assert_eq!(world.markers[0].as_deref(), Some(text.as_bytes()));
    }
}

#[test]
fn a_resized_set_is_not_foreign_until_its_record_is_read() {
    let mut world = World::sound(3);
    let changed = Marker { total: 4, needs_record: true, epoch: Epoch(7), ..world.sound_marker(0, 60_000) };
    world.markers[0] = Some(changed.encode());
    let observation = Observation { record: None, ..world.probe(0) };
    assert_eq!(world.known.end_batch(node(0), &world.runs[0], &observation), Err(MembersUnknown));
    assert!(world.known.needs_recheck(node(0), &observation), "the membership record decides whether the batch counts");
}

/// The set grows from three to four members while two pipelined batches to one primary overlap. The second batch shows
/// a marker for four members, which contradicts the known membership record. Its votes must not count, but the primary
/// must not be mistaken for a member of another set.
#[test]
fn a_member_is_not_foreign_while_its_set_changes() {
    let mut world = World::new(5);
    let marker = Marker { total: 3, ..world.sound_marker(0, 60_000) };
    world.markers[0] = Some(marker.encode());
    world.records[0] = Some("1 1 =a b c".into());
    let first = world.probe(0);
    assert_eq!(world.known.admitted(node(0), &world.runs[0], &first), Ok(()));

    world.markers[0] = Some(Marker { total: 4, epoch: Epoch(7), needs_record: true, ..marker }.encode());
    world.records[0] = Some("1 2 =a b c +d".into());
    let mut on_its_way = world.probe(0);
    on_its_way.clock.asked = first.clock.asked;
    assert_eq!(world.known.end_batch(node(0), &world.runs[0], &on_its_way), Err(MembersChanged));
    assert_eq!(world.batch(0), Err(MembersChanged));
    assert_eq!(world.batch(0), Ok(()));
}

#[test]
fn former_replica_is_identified_under_another_address() {
    let mut world = World::sound(3);
    world.known = Membership::new(rules(3), names("xyz")).expect("a small set");
    world.known.record_loss(node(0), ServerId::Unknown, QuarantineReason::RoleChanged);
    (0..3).for_each(|index| drop(world.admit(index)));
    world.live(1);
    assert_eq!(world.reason(0), Some(QuarantineReason::RoleChanged));
    world.live(63);
    assert_eq!((world.votes(0), world.known.names()), (Ok(()), names("abc")));
}

#[test]
fn the_old_masters_role_is_not_held_against_the_new_one() {
    for is_reported_late in [false, true] {
        let mut world = World::sound(3);
        let old = ServerId::Run(world.runs[0].as_str().into());
        if !is_reported_late {
            world.known.record_loss(node(0), old.clone(), QuarantineReason::RoleChanged);
        }

        // Another proxy has refilled the new master.
        world.known.lost(node(0));
        world.runs[0] = "b10".into();
        world.put(0, 's', "1 1 a b c");
        if is_reported_late {
            world.known.record_loss(node(0), old, QuarantineReason::RoleChanged);
        }

        let marker = world.marker(0);
        let _ = world.batch(0);
        assert_eq!((world.batch(0), world.marker(0)), (Ok(()), marker), "{is_reported_late}");
    }
}

#[test]
fn former_replica_is_quarantined_despite_its_own_marker() {
    let mut world = World::sound(3);
    world.known.record_loss(node(0), ServerId::Unknown, QuarantineReason::RoleChanged);
    world.known.lost(node(0));
    assert_eq!(world.admit(0), Err(Quarantined(QuarantineReason::RoleChanged, QUARANTINE)));
    let _ = world.batch(0);
    assert_eq!(world.marker(0).state, MarkerState::Forgot);
    assert_eq!(world.reason(0), Some(QuarantineReason::RoleChanged));
    // Another proxy has also seen the role change, and marks it again.
    world.markers[0] = Some(Marker { epoch: Epoch(u128::MAX), ..world.marker(0) }.encode());
    let _ = world.batch(0);
    assert_eq!(world.reason(0), Some(QuarantineReason::RoleChanged));
    world.live(63);
    assert_eq!(world.votes(0), Ok(()));
}

#[test]
fn longest_marker_ttl_sets_quarantine_shortest_caps_ttl() {
    let mut world = World::sound(3);
    for (index, millis) in [30_000, 90_000, 60_000].into_iter().enumerate() {
        world.markers[index] = Some(world.sound_marker(index, millis).encode());
        assert_eq!(world.admit(index), Ok(()));
    }
    assert_eq!(world.known.max_ttl_limit().as_millis(), 30_000);
    let _ = world.restart(0, None);
    assert_eq!(world.known.max_ttl_limit().as_millis(), 60_000);
    world.live(3);
    assert_eq!(world.marker(0).max_ttl.as_millis(), 90_000);
    world.live(87);
    assert_ne!(world.votes(0), Ok(()));
    world.live(4);
    assert_eq!(world.votes(0), Ok(()));
}

#[test]
fn quarantine_does_not_end_before_a_quorum_was_read() {
    let mut world = World::found("abd", &[('f', REPLACED)]);
    world.live(100);
    assert_eq!(world.marker(0).state, MarkerState::Forgot, "an unread primary may record a longer maximum ttl");
    world.put(1, 'f', REPLACED);
    world.live(3);
    assert_eq!(world.votes(0), Ok(()));
}

#[test]
fn outdated_observation_is_ignored() {
    let mut world = World::sound(3);
    // Two links: a reply is in flight on one while the other sees the loss.
    let late = world.probe(0);
    world.flush(0);
    assert_ne!(world.batch(0), Ok(()));
    let late = Observation { clock: ClockReading { answered: world.at(), ..late.clock }, ..late };
    assert_ne!(world.known.end_batch(node(0), &world.runs[0].clone(), &late), Ok(()));
    assert_eq!(world.reason(0), Some(QuarantineReason::Flushed));
    // A link that is still connected to the previous process at this address.
    let former = world.runs[1].clone();
    let _ = world.restart(1, None);
    let observation = world.probe(1);
    assert_eq!(world.known.end_batch(node(1), &former, &observation), Err(NoVoteReason::ConnectionLost));
}

#[test]
fn marker_from_before_a_role_change_is_not_trusted() {
    let mut world = World::sound(3);
    world.known.lost(node(0));
    // Another proxy marks it. Then it is briefly a replica of a server that has the same marker.
    let marker = Marker { epoch: Epoch(u128::MAX), ..world.marker(0) };
    world.markers[0] = Some(marker.encode());
    world.known.record_loss(node(0), ServerId::Unknown, QuarantineReason::RoleChanged);
    assert_eq!(world.admit(0), Err(Quarantined(QuarantineReason::RoleChanged, QUARANTINE)));
    let _ = world.batch(0);
    assert_eq!(world.marker(0).state, MarkerState::Forgot);
    assert_ne!(world.marker(0).epoch, marker.epoch);
}

#[test]
fn single_clock_step_is_a_loss_once_others_are_checked() {
    let mut world = World::sound(3);
    world.ahead[0] = 3_600_000_000;
    assert_eq!(world.batch(0), Err(Quarantined(QuarantineReason::ClockStepped, QUARANTINE)));
    let before = world.marker(0);
    let _ = world.batch(0);
    assert_eq!(world.marker(0), before, "the primaries may share the clock that jumped");
    let _ = world.batch(1);
    world.known.lost(node(0));
    // Both the step and the clock's baseline survive a reconnect.
    assert_eq!(world.admit(0), Err(Quarantined(QuarantineReason::ClockStepped, QUARANTINE)));
    let _ = world.batch(2);
    let _ = world.batch(0);
    assert_eq!(world.marker(0).state, MarkerState::Forgot);
    assert_ne!(world.marker(0).epoch, before.epoch);
    world.live(63);
    assert_eq!(world.votes(0), Ok(()));
}

#[test]
fn clock_step_is_judged_despite_a_silent_primary() {
    let mut world = World::sound(3);
    world.ahead[0] = 3_600_000_000;
    let _ = world.batch(0);
    world.pass(Duration::from_millis(1_900));
    let _ = world.batch(0);
    assert_eq!(world.marker(0).state, MarkerState::Sound);
    world.pass(Duration::from_millis(200));
    let _ = world.batch(0);
    assert_eq!(world.marker(0).state, MarkerState::Forgot);
}

#[test]
fn step_of_too_many_clocks_marks_no_primary() {
    let mut world = World::sound(3);
    world.ahead = vec![3_600_000_000; 3];
    let before: Vec<Marker> = (0..3).map(|index| world.marker(index)).collect();
    (0..3).for_each(|index| assert_ne!(world.batch(index), Ok(())));
    world.live(60);
    for (index, before) in before.iter().enumerate() {
        assert_eq!(
            (&world.marker(index), world.reason(index)),
            (before, Some(QuarantineReason::ClockStepped)),
            "nothing is written"
        );
    }
    world.live(2);
    assert!((0..3).all(|index| world.batch(index) == Ok(())));
}

#[test]
fn slew_is_a_loss_unless_most_clocks_share_it() {
    // Microseconds gained in 100 ms. The rates differ a little, so the clocks reach the limit at different readings.
    for (gains, marked) in [([8_300, 7_000, 6_000], [false; 3]), ([8_300, 0, 900], [true, false, false])] {
        let mut world = World::sound(3);
        for reading in 1..=400 {
            world.pass(Duration::from_millis(100));
            for (index, gain) in gains.into_iter().enumerate() {
                world.ahead[index] += gain;
                let _ = world.batch(index);
            }
            if reading == 100 && marked == [false; 3] {
                // The first has gained 730 ms beyond the drift, of which the last 50 may be unnoticed.
                assert!(world.known.grant_delay() >= Duration::from_millis(680), "{:?}", world.known.grant_delay());
                assert!((0..3).all(|index| world.votes(index).is_ok()));
            }
        }
        assert_eq!([0, 1, 2].map(|index| world.marker(index).state == MarkerState::Forgot), marked, "{gains:?}");
        assert_eq!([0, 1, 2].map(|index| world.votes(index).is_err()), gains.map(|gain| gain > 1_000), "{gains:?}");
    }
}

#[test]
fn clock_step_in_quarantine_restarts_it() {
    let mut world = World::sound(3);
    world.ahead[0] = -3_600_000_000;
    assert_eq!(world.batch(0), Ok(()));
    world.flush(1);
    world.live(30);
    let epoch = world.marker(1).epoch;
    world.ahead[1] = 1_000_000;
    world.live(3);
    assert_ne!(world.marker(1).epoch, epoch);
    world.live(40);
    assert_eq!(world.reason(1), Some(QuarantineReason::ClockStepped));
}

#[test]
fn clock_step_seen_with_a_new_marker_still_counts() {
    let mut world = World::sound(3);
    world.known.lost(node(0));
    // Another proxy sees a flush and ends the quarantine. Then the clock jumps, which that proxy does not see.
    let marker = Marker { epoch: Epoch(u128::MAX), ..world.marker(0) };
    world.markers[0] = Some(marker.encode());
    world.pass(Duration::from_secs(100));
    world.ahead[0] = 3_600_000_000;
    assert_eq!(world.admit(0), Err(Quarantined(QuarantineReason::ClockStepped, QUARANTINE)));
    (1..3).for_each(|index| drop(world.batch(index)));
    let _ = world.batch(0);
    assert_eq!(world.marker(0).state, MarkerState::Forgot);
}

#[test]
fn suspended_proxy_marks_no_primary() {
    let mut world = World::sound(3);
    let before: Vec<Marker> = (0..3).map(|index| world.marker(index)).collect();
    (0..3).for_each(|index| world.known.lost(node(index)));
    world.ahead = vec![3_600_000_000; 3];
    for index in 0..3 {
        assert_ne!(world.admit(index), Ok(()));
        world.pass(Duration::from_millis(500));
    }
    world.live(10);
    for (index, before) in before.iter().enumerate() {
        assert_eq!((&world.marker(index), world.reason(index)), (before, Some(QuarantineReason::ClockStepped)));
    }
}

#[test]
fn a_batch_from_before_its_marker_was_read_does_not_count() {
    let mut world = World::found("abc", &[('f', ABC), ('s', ABC), ('s', ABC)]);
    let asked = world.at();
    // The refill ends in the middle of that batch, and another link sees that first.
    world.markers[0] = Some(Marker { state: MarkerState::Sound, ..world.marker(0) }.encode());
    assert_eq!(world.admit(0), Ok(()));
    let mut torn = world.probe(0);
    torn.clock.asked = asked;
    assert_eq!(world.known.end_batch(node(0), &world.runs[0], &torn), Err(MembersChanged));
    // Raising `max_ttl_ms` does not count as a new marker.
    world.markers[0] =
        Some(Marker { max_ttl: Ttl::from_millis(90_000).expect("in range"), ..world.marker(0) }.encode());
    assert_eq!(world.batch(0), Ok(()));
}

#[test]
fn observations_determine_votes_and_duties() {
    const ADE: &str = "1 1 a d e";
    let (blank, away, before) = (('-', ""), ('?', ""), ('s', ""));
    for (list, seen, standings, duties) in [
        // The newest record counts.
        ("abc", [('s', REPLACED), ('s', ABC), ('s', ABC)], "vbs", "NFN"),
        ("abd", [('s', REPLACED), ('s', ABC), blank], "vbq", "NFN"),
        // A new set is proposed once all primaries are reachable, on one of them first.
        ("abc", [blank, blank, away], "nnn", "NNN"),
        ("abc", [blank, blank, blank], "qqq", "QNN"),
        ("abc", [('f', ABC), blank, blank], "qqq", "NQQ"),
        // A set that predates records gets its record on one primary first, once all have been tried.
        ("cab", [before, before, before], "bbb", "JNN"),
        ("cab", [before, ('s', ABC), before], "bvb", "JNJ"),
        ("cab", [('.', ""), before, before], "qbb", "NNN"),
        ("cab", [away, before, before], "qbb", "NJN"),
        ("cab", [before, ('f', ABC), before], "bqb", "JNJ"),
        // A proxy with a different list writes no record.
        ("ade", [before, blank, blank], "bqq", "NNN"),
        ("ade", [('s', ABC), blank, blank], "vss", "NNN"),
        // No primary votes while two sets claim one of them. A mere proposal is not a claim.
        ("abc", [('s', ADE), ('s', ABC), ('s', ABC)], "ddd", "NNN"),
        ("abc", [('f', ADE), ('s', ABC), ('s', ABC)], "qvv", "QNN"),
        // One witness is not enough, and a record restored from disk is not a witness.
        ("abc", [blank, away, ('s', ABC)], "uqv", "NNN"),
        ("abc", [('d', ABC), away, ('s', ABC)], "uqv", "NNN"),
        ("abc", [('f', ""), away, ('s', ABC)], "uqv", "NNN"),
        ("abc", [blank, away, ('d', ABC)], "uqu", "NNN"),
        ("abc", [blank, blank, ('s', ABC)], "uuv", "NNN"),
        ("abc", [blank, ('f', ABC), ('s', ABC)], "qqv", "NNN"),
        ("abc", [blank, ('s', ABC), ('s', ABC)], "qvv", "QNN"),
        ("abc", [blank, away, ('s', "1 2 a c")], "qsv", "QNN"),
        // All are reachable, and all have lost their data.
        ("abd", [('d', REPLACED), blank, ('d', REPLACED)], "qqq", "QQQ"),
        // A newcomer that was filled from a member's snapshot waits like any other.
        ("abd", [('s', REPLACED), ('s', REPLACED), ('d', "1 2 =a b +d")], "vvq", "NNN"),
    ] {
        let world = World::found(list, &seen);
        assert_eq!((&*world.standings(), &*world.duties()), (standings, duties), "{list}: {seen:?}");
    }
}

#[test]
fn a_new_set_votes_only_when_all_have_its_record() {
    for (first, third, standings) in [('f', '?', "uuq"), ('f', 'f', "vvv"), ('s', '?', "vvq")] {
        let mut world = World::found("abc", &[(first, ABC), ('f', ABC), (third, ABC)]);
        world.live(63);
        assert_eq!(world.standings(), standings);
    }
}

#[test]
fn at_once_set_votes_when_all_primaries_are_reachable() {
    let mut world = World::new(3);
    world.start_proxy("abc", InitialQuarantine::Skip);
    world.known.lost(node(2));
    world.live(2);
    assert_eq!((&world.markers, world.votes(0)), (&vec![None; 3], Err(NoVoteReason::Unbegun("c".into()))));
    let _ = world.admit(2);
    world.live(1);
    assert_eq!((&*world.standings(), world.record(1), world.known.quarantines()), ("vvv", "1 1 a =b c", 0));
    assert!(!world.marker(0).needs_record && !world.known.is_beginning(node(0)), "the markers keep their version");
    // A later data loss leads to a quarantine, even on the proxy that founded the set.
    world.flush(0);
    world.live(1);
    assert_eq!(world.marker(0).state, MarkerState::Forgot);
}

#[test]
fn at_once_does_not_apply_after_a_data_loss() {
    for (is_flushed, standings) in [(false, "vvv"), (true, "vvq")] {
        let mut world = World::new(3);
        world.start_proxy("abc", InitialQuarantine::Skip);
        // Another proxy proposes the set.
        (0..3).for_each(|index| world.put(index, 'f', ABC));
        if is_flushed {
            world.flush(2);
        }
        world.live(2);
        assert_eq!(world.standings(), standings);
    }
}

#[test]
fn a_member_is_known_by_its_own_name() {
    let mut world = World::found("xyc", &[('d', "1 1 =a b c"), ('d', "1 1 a =b c"), ('s', ABC)]);
    assert_eq!(world.standings(), "ssv");
    world.put(0, 's', "1 1 =a b c");
    world.put(1, 's', "1 1 a =b c");
    let before = world.markers.clone();
    world.live(2);
    assert_eq!((&*world.standings(), world.known.not_configured(), &world.markers), ("vvv", vec![], &before));
    // The proxy restores the name after the server has lost it.
    let _ = world.restart(0, None);
    world.live(1);
    assert_eq!(world.record(0), "1 1 =a b c");
}

#[test]
fn a_copy_of_another_members_record_gives_no_name() {
    const OF_B: &str = "1 1 a =b c";
    // The first primary was briefly a replica of the second. The outcome must not depend on the order of reads, or on
    // the configured names.
    for (list, expected) in [("abc", "abc"), ("xyz", "xyc")] {
        for order in [[0, 1, 2], [1, 2, 0]] {
            let mut world = World::found(list, &[]);
            for index in order {
                world.put(index, 's', [OF_B, OF_B, "1 1 a b =c"][index]);
            }
            assert_eq!(world.known.names(), names(expected), "{list}, {order:?}");
            assert_eq!([0, 1, 2].map(|index| world.known.must_read_record(node(index))), [true, true, false]);
        }
    }
    // A proxy that knew the names before keeps them, and corrects the copy.
    for (memory, standings) in [('s', "vvv"), ('d', "qvv")] {
        let mut world = World::sound(3);
        world.start_proxy("xyz", InitialQuarantine::Wait);
        world.put(0, memory, OF_B);
        world.live(1);
        assert_eq!((&*world.standings(), world.record(0)), (standings, "1 1 =a b c"));
    }
}

#[test]
fn two_entries_for_one_server_are_one_member() {
    let mut world = World::found("axb", &[('s', "1 1 a b"), ('?', ""), ('s', "1 1 a b")]);
    let asked = |world: &World| world.known.quorum().nodes().map(NodeId::index).collect::<Vec<_>>();
    assert_eq!(asked(&world), [0, 2]);
    // The first entry's link is lost, and the second entry's is admitted.
    world.known.lost(node(0));
    world.runs[1] = world.runs[0].clone();
    world.put(1, 's', "1 1 =a b");
    assert_eq!(asked(&world), [1, 2]);
    world.known.lost(node(1));
    assert_eq!(asked(&world), [0, 2]);
}

#[test]
fn a_second_list_follows_the_first() {
    let mut world = World::found("ade", &[('s', ABC), ('-', ""), ('-', "")]);
    world.live(3);
    let quorum = world.known.quorum();
    assert_eq!((quorum.needed(), quorum.total(), quorum.absent()), (2, 3, 2));
    assert_eq!((world.known.not_configured(), &world.markers[1]), (names("bc"), &None));
}

#[test]
fn a_quorum_is_dated_by_its_oldest_probe() {
    for (seconds, record) in [(595, "1 1 =a b c"), (601, "")] {
        let mut world = World::sound(3);
        (0..2).for_each(|index| world.known.lost(node(index)));
        world.live(seconds);
        let _ = world.restart(0, None);
        world.live(2);
        assert_eq!(world.record(0), record);
    }
}

#[test]
fn knowledge_older_than_the_marker_restores_no_record() {
    let mut world = World::sound(3);
    let _ = world.restart(0, None);
    let MarkerTask::Write { written, .. } = world.known.task(node(0), world.at(), Epoch(1)) else {
        panic!("it remembers")
    };
    // The proxy is suspended between deciding and writing.
    world.pass(Duration::from_secs(3_600));
    (world.markers[0], world.records[0]) = (written.marker, written.members);
    world.known.lost(node(1));
    world.live(100);
    assert_eq!((world.record(0), world.votes(0), world.sources(0)), ("", Err(Unwitnessed), None));
}

#[test]
fn replacement_waits_until_the_old_generation_is_over() {
    let mut world = World::found("abd", &[('s', REPLACED), ('?', ""), ('-', "")]);
    world.live(700);
    assert_eq!(world.markers[2], None, "the former members may still make a quorum");
    world.put(1, 's', ABC);
    let former = world.marker(1);
    world.live(300);
    let stays = world.marker(1);
    assert!(stays.needs_record && stays.state == MarkerState::Sound && stays.epoch != former.epoch);
    // A new epoch: it may have held the previous record in between, so the wait restarts.
    world.put(1, 's', REPLACED);
    world.live(610);
    assert_eq!((&world.markers[2], world.reason(2)), (&None, Some(QuarantineReason::NewMember)), "clocks drift");
    world.known.lost(node(1));
    world.live(10);
    assert_eq!(world.markers[2], None, "a second probe is required");
    let _ = world.admit(1);
    world.live(2);
    assert_eq!((world.record(2), world.sources(2), world.known.quarantines()), ("1 2 a b +=d", Some((2, 2)), 1));
    // From then on it is a member like the others.
    world.live(62);
    (0..3).for_each(|index| world.known.lost(node(index)));
    let _ = world.restart(2, None);
    world.live(1);
    assert_eq!((world.record(2), world.reason(2)), ("1 2 a b +=d", Some(QuarantineReason::Restarted)));
}

/// Returns a test fixture with three member primaries and a fourth that is not yet a member, in which locks may last
/// one hour.
fn with_long_locks() -> World {
    let mut world = World::found("abcd", &[('s', ABC), ('s', ABC), ('s', ABC), ('-', "")]);
    world.known.set_max_ttl(Ttl::from_millis(3_600_000).expect("in range"), true);
    world.live(1);
    assert_eq!(world.known.next_change_in(world.at()), None, "the first membership has no predecessor to wait for");
    world
}

#[test]
fn addition_is_immediate_and_the_next_change_waits() {
    for is_refilled in [true, false] {
        let mut world = with_long_locks();
        world.adopt("1 2 a b c +d");
        world.live(2);
        assert_eq!(world.sources(3), Some((3, 3)));
        if is_refilled {
            world.markers[3] = Some(Marker { state: MarkerState::Sound, ..world.marker(3) }.encode());
        }
        world.live(609);
        assert!(world.known.next_change_in(world.at()).is_some());
        world.live(4);
        assert_eq!(world.known.next_change_in(world.at()).is_none(), is_refilled);
    }
}

#[test]
fn order_of_probes_does_not_delay_the_next_change() {
    const ADDED: &str = "1 2 a b c +d";
    for order in [[0, 1, 2], [0, 2, 1], [1, 2, 0]] {
        let mut world = with_long_locks();
        // `d` is admitted before `c` has the new record.
        for (index, memory, record) in
            [(0, 's', ADDED), (1, 's', ADDED), (3, '-', ""), (3, 's', ADDED), (2, 's', ADDED)]
        {
            world.put(index, memory, record);
        }
        world.pass(Duration::from_secs(615));
        for index in order {
            assert_eq!(world.admit(index), Ok(()));
        }
        assert_eq!(world.known.next_change_in(world.at()), None, "{order:?}");
    }
}

/// The set `a b c` has just added `d`. Then `a` has lost its data, and `c` is unreachable. `b` and `d` must not be
/// enough for a refill, because `d` may lack locks that were granted under the previous membership.
///
/// For example, `a` could lose its data, get the previous membership record back from a proxy that remembers it, and
/// grant a lock together with `c` after `d` was refilled. Neither `b` nor `d` has that lock, so refilling `a` from them
/// alone would lose it while it is held.
#[test]
fn a_newcomer_is_no_source_for_old_generation_locks() {
    const ADDED: &str = "1 2 a b c +d";
    let mut world = World::found("abcd", &[('f', ADDED), ('s', ADDED), ('?', ""), ('s', ADDED)]);
    world.live(1);
    assert_eq!(world.sources(0), Some((2, 3)));
}

#[test]
fn after_a_member_has_left_its_locks_must_end_first() {
    for (seconds, needed) in [(3_600, 2), (3_640, 1)] {
        let mut world = with_long_locks();
        world.adopt("1 2 a b");
        world.known.lost(node(1));
        // The wait does not start while only one of the two members has the new record.
        world.live(100);
        let _ = world.admit(1);
        world.live(seconds);
        assert_eq!(world.known.next_change_in(world.at()).is_none(), needed == 1);
        world.flush(0);
        world.live(2);
        assert_eq!(world.sources(0), Some((1, needed)));
    }
}

#[test]
fn a_new_proxy_can_change_a_set_of_which_one_is_dead() {
    let mut world = World::found("abd", &[('?', ""), ('s', REPLACED), ('s', REPLACED)]);
    world.live(614);
    assert_eq!(world.known.next_change_in(world.at()), None);
}

#[test]
fn of_two_conflicting_records_the_one_with_a_quorum_wins() {
    let (ours, theirs) = (('s', "1 2 a b c d +f"), ('s', "1 2 a b c d +g"));
    let mut world = World::found("abcdf", &[ours, theirs, theirs, ('?', ""), ('-', "")]);
    let before = world.known.quorum().generation();
    assert_eq!((&*world.standings(), &*world.duties()), ("ddddd", "NNNNN"));
    world.put(3, 's', theirs.1);
    world.live(1);
    assert_eq!((&*world.standings(), world.record(0)), ("qvvvs", "1 2 =a b c d +g"));
    assert_ne!(world.known.quorum().generation(), before, "no round mixes votes of both memberships");
}

#[test]
fn a_set_without_records_survives_losing_its_majority() {
    let mut world = World::found("abc", &[('s', ""), ('-', ""), ('-', "")]);
    world.live(60);
    assert_eq!(world.standings(), "bqq");
    world.live(5);
    assert_eq!(world.standings(), "vvv");
}

#[test]
fn an_operator_can_restart_a_stuck_set() {
    let (blank, away) = (('-', ""), ('?', ""));
    for (seen, record, without, standings) in [
        ([blank, blank, away], "1 3 a b c", "c", "vvq"),
        ([('s', ABC), blank, away], "1 3 a b c", "c", "vvq"),
        ([('s', ""), blank, away], "1 3 a b c", "c", "vvq"),
        ([('s', ABC), blank, blank], "1 3 a b c", "", "vvv"),
        ([('s', ABC), away, away], "1 3 a", "bc", "vss"),
        ([('s', "1 2 a b +c"), away, blank], "1 4 a b c", "b", "vqv"),
        ([('s', ABC), ('s', ABC), ('s', "1 1 c d e")], "1 3 a b c", "de", "vvv"),
    ] {
        let mut world = World::found("abc", &seen);
        let start = world.known.fresh_start(world.at()).expect("the set is stuck");
        assert_eq!(start, FreshStart { members: members(record), without: names(without) });
        world.known.begin(start, world.at());
        world.live(60);
        assert!(!world.standings().contains('v'), "{seen:?}");
        assert_eq!(world.known.fresh_start(world.at()), Err(NoFreshStart::Needless));
        world.live(3);
        assert_eq!(world.standings(), standings, "{seen:?}");
    }
    let world = World::found("abc", &[away; 3]);
    assert_eq!(world.known.fresh_start(world.at()), Err(NoFreshStart::Unreached));
}

#[test]
fn duty_follows_from_the_record_and_the_memory() {
    use Duty::{Follow, Join, Nothing, Quarantine};
    use Memory::{Blank, Forgot, Sound};
    for (name, memory, carried, newest, carriers, expected) in [
        // It holds the newest record, or is not a member.
        ("a", Sound, "1 3 a b c", "1 3 a b c", 2, Nothing),
        ("d", Sound, "1 2 a b d", "1 3 a b c", 2, Nothing),
        ("d", Blank, "-", "1 3 a b c", 2, Nothing),
        // It is a member of both generations.
        ("a", Sound, "1 2 a b c", "1 3 a b +d", 0, Follow),
        ("a", Forgot, "1 2 a b c", "1 3 a b +d", 0, Quarantine),
        // It has missed a change, so it may have been removed and added again.
        ("a", Sound, "1 1 a b c", "1 3 a b +d", 2, Quarantine),
        ("c", Sound, "1 1 a b c", "1 3 a b +c", 2, Quarantine),
        ("c", Sound, "1 1 a b c", "1 3 a b +c", 1, Nothing),
        ("a", Sound, "1 4 a b c", "1 3 a b +d", 2, Nothing),
        // The newcomer is admitted once enough other members hold the record.
        ("d", Blank, "-", "1 3 a b +d", 1, Nothing),
        ("d", Blank, "-", "1 3 a b +d", 2, Quarantine),
        // It has lost its data, and a dead member must not keep it out.
        ("a", Blank, "-", "1 3 a b +d", 1, Quarantine),
        ("a", Blank, "-", "1 1 a b c", 0, Quarantine),
        // It was marked by a proxy that predates membership records.
        ("a", Sound, "-", "1 1 a b c", 1, Join),
        ("a", Forgot, "-", "1 1 a b c", 1, Join),
        ("a", Sound, "-", "1 2 a b +d", 2, Quarantine),
        // Two different records of generation 1.
        ("a", Forgot, "1 1 a d e", "1 1 a b c", 2, Quarantine),
        ("a", Sound, "1 1 a d e", "1 1 a b c", 2, Nothing),
    ] {
        let (newest, held) = (members(newest), (carried != "-").then(|| members(carried)));
        let admits_newcomer = carriers > 1;
        let newest = Newest { members: &newest, support: Support::Minority, is_witnessed: true, admits_newcomer };
        assert_eq!(duty(&names(name)[0], memory, held.as_ref(), newest), expected, "{name}: {held:?}, {newest:?}");
    }
}

#[test]
fn a_proposal_for_a_new_set_overwrites_nothing() {
    let (ours, others, name) = (members(ABC), members("1 1 a d e"), &names("a")[0]);
    let newest = Newest { members: &ours, support: Support::NoVoter, is_witnessed: true, admits_newcomer: true };
    for memory in [Memory::Forgot, Memory::Sound] {
        assert_eq!(duty(name, memory, Some(&others), newest), Duty::Nothing);
        assert_eq!(duty(name, memory, None, Newest { is_witnessed: false, ..newest }), Duty::Nothing);
    }
    assert_eq!(duty(name, Memory::Blank, None, newest), Duty::Quarantine);
}
