//! Tests of the wait of a whole set, and of raising `max_ttl`.

use super::*;

/// A new set whose primaries have been marked, and have waited this many seconds.
fn waiting(seconds: u64) -> World {
    let mut world = World::new(3);
    world.start_proxy("abc", InitialQuarantine::Wait);
    world.live(seconds);
    world
}

fn ttl(seconds: u64) -> Ttl {
    Ttl::from_millis(seconds * 1_000).expect("in range")
}

impl World {
    fn cause(&self) -> Option<WaitCause> {
        self.known.wait(self.at()).map(|wait| wait.cause)
    }

    fn waive(&mut self) {
        let waiver = self.known.waiver(self.at()).expect("no quorum votes");
        self.known.waive(waiver, self.at());
    }

    fn stored_max_ttls(&self) -> Vec<Ttl> {
        (0..self.runs.len()).map(|index| self.marker(index).max_ttl).collect()
    }
}

#[test]
fn the_wait_is_reported_for_a_new_set_and_after_a_majority_loss() {
    let mut world = waiting(11);
    let wait = world.known.wait(world.at()).expect("the set waits");
    assert_eq!((wait.cause, wait.left.as_secs()), (WaitCause::NewSet, 51));
    world.start_proxy("abc", InitialQuarantine::Skip);
    assert_eq!(world.cause(), Some(WaitCause::AtOnceTooLate));
    world.live(55);
    assert_eq!((&*world.standings(), world.cause()), ("vvv", None));
    for (index, cause) in [None, Some(WaitCause::DataLoss), Some(WaitCause::DataLoss)].into_iter().enumerate() {
        world.flush(index);
        world.live(1);
        assert_eq!(world.cause(), cause);
    }

    let mut founder = World::new(3);
    founder.start_proxy("abc", InitialQuarantine::Skip);
    assert_eq!(founder.cause(), None);
    assert_eq!(World::found("abc", &[('f', ABC), ('f', ABC), ('?', "")]).cause(), None, "waiting does not help");
}

#[test]
fn a_new_set_is_new_until_its_last_member_votes() {
    let mut world = waiting(11);
    while world.votes(0).is_err() {
        world.pass(Duration::from_millis(100));
        world.probe_all();
        let _ = world.batch(0);
    }
    assert_eq!((&*world.standings(), world.cause()), ("vqq", Some(WaitCause::NewSet)));
    assert_eq!(world.reason(1), Some(QuarantineReason::NewSet));
    world.flush(0);
    world.flush(1);
    world.live(1);
    assert_eq!(world.cause(), Some(WaitCause::DataLoss));
}

#[test]
fn restarted_proxies_continue_the_wait() {
    let mut world = waiting(10);
    for _ in 0..5 {
        // Neither the time without a proxy counts, nor a clock step during that time.
        world.pass(Duration::from_secs(100));
        world.ahead.iter_mut().for_each(|ahead| *ahead += 3_600_000_000);
        world.start_proxy("abc", InitialQuarantine::Wait);
        world.live(10);
        assert_eq!(world.standings(), "qqq");
    }
    world.live(10);
    assert_eq!(world.standings(), "vvv");
}

#[test]
fn a_checkpoint_does_not_count_for_a_later_loss() {
    let mut world = waiting(50);
    for index in 0..3 {
        let _ = world.restart(index, world.markers[index].clone());
    }
    world.start_proxy("abc", InitialQuarantine::Wait);
    world.live(60);
    assert_eq!(world.standings(), "qqq");
    world.live(3);
    assert_eq!(world.standings(), "vvv");
}

#[test]
fn a_waiver_ends_the_wait_in_any_state_of_the_set() {
    let (blank, away) = (('-', ""), ('?', ""));
    for (seen, restarts, standings) in [
        ([blank; 3], false, "vvv"),
        ([('f', ABC); 3], false, "vvv"),
        ([('f', ""); 3], false, "vvv"),
        ([('f', ABC), ('f', ABC), away], true, "vvq"),
        ([blank, blank, away], true, "vvq"),
        ([('s', ABC), blank, blank], true, "vvv"),
        ([('s', ABC), away, away], true, "vss"),
    ] {
        let mut world = World::found("abc", &seen);
        assert_eq!(world.known.waiver(world.at()).map(|waiver| waiver.start.is_some()), Ok(restarts), "{seen:?}");
        world.waive();
        world.live(4);
        assert_eq!(world.standings(), standings, "{seen:?}");
        assert_eq!(world.known.waiver(world.at()), Err(NoFreshStart::Needless));
    }
}

#[test]
fn a_waiver_covers_only_the_losses_before_it() {
    for lost in [2, 3] {
        let mut world = World::sound(3);
        let mut plans = Vec::new();
        for _ in 0..2 {
            (0..lost).for_each(|index| world.flush(index));
            world.live(20);
            assert!(world.standings().starts_with("qq"));
            plans.push(world.known.waiver(world.at()));
            world.waive();
            world.live(1);
            assert_eq!(world.standings(), "vvv");
        }
        assert_ne!(plans[0], plans[1]);
    }
}

#[test]
fn a_pending_waiver_lapses() {
    let paused = |world: &mut World| world.pass(Duration::from_secs(6));
    let disconnected = |world: &mut World| (0..3).for_each(|index| drop(world.restart(index, None)));
    for interrupt in [&paused as &dyn Fn(&mut World), &disconnected] {
        let mut world = waiting(0);
        world.waive();
        interrupt(&mut world);
        world.live(30);
        assert_eq!(world.standings(), "qqq");
    }
}

/// Without the new incarnations, a server that was replaced in a failover could vote beside its successor.
#[test]
fn a_waiver_does_not_skip_the_announcement() {
    let mut world = World::sound(3);
    (0..3).for_each(|index| drop(world.restart(index, None)));
    world.probe_all();
    world.waive();
    world.live(4);
    assert_eq!(world.standings(), "vvv");
    for vector in &world.vectors {
        let vector = vector.as_deref().and_then(Incarnations::parse).expect("a vector");
        assert!(names("abc").iter().all(|name| vector.of(name) > Incarnation::ORIGINAL));
    }
}

#[test]
fn max_ttl_is_raised_once_every_member_is_connected() {
    let mut world = World::found("abc", &[('s', ABC), ('s', ABC), ('?', "")]);
    world.known.set_max_ttl(ttl(300), true);
    world.live(2);
    assert_eq!((world.known.max_ttl_limit(), world.known.is_raising()), (ttl(60), false));
    world.put(2, 's', ABC);
    assert!(world.known.is_raising());
    let epochs = [0, 1, 2].map(|index| world.marker(index).epoch);
    world.live(1);
    assert_eq!((&*world.standings(), world.known.quarantines()), ("vvv", 0));
    assert!((0..3).all(|index| world.marker(index).epoch != epochs[index]), "a raise takes a new epoch");
    assert_eq!((world.known.max_ttl_limit(), world.stored_max_ttls()), (ttl(300), vec![ttl(300); 3]));

    // Longer locks may still be held, so a lower value shortens no quarantine.
    world.known.set_max_ttl(ttl(10), true);
    world.live(2);
    assert_eq!((world.known.max_ttl_limit(), world.stored_max_ttls()), (ttl(10), vec![ttl(300); 3]));
    assert!(world.known.quarantine() > Duration::from_secs(300));
}

/// A proxy that has missed the raise marks a loss with the old value, and would end the quarantine too early.
#[test]
fn a_quarantine_that_is_marked_too_short_is_raised() {
    let mut world = World::sound(3);
    world.known.set_max_ttl(ttl(300), true);
    world.live(1);
    world.known.lost(node(2));
    world.put(0, 'f', ABC);
    world.live(2);
    assert_eq!(world.stored_max_ttls(), [ttl(300); 3]);
}

#[test]
fn a_proxy_that_may_have_missed_a_raise_ends_no_quarantine() {
    let mut world = World::sound(3);
    for index in [1, 2] {
        world.known.lost(node(index));
        world.markers[index] = Some(world.sound_marker(index, 300_000).encode());
    }
    world.flush(0);
    world.live(100);
    assert_eq!(world.marker(0).state, MarkerState::Forgot);
    let _ = world.admit(1);
    world.live(100);
    assert_eq!((world.marker(0).state, world.marker(0).max_ttl), (MarkerState::Forgot, ttl(300)));
}
