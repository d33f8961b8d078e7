use super::*;

const TICK: Duration = Duration::from_millis(1);

/// Lets `millis` pass, in each of which `successes` renewals end while `queued` others wait.
fn pass(load: &mut RenewalLoad, millis: u32, successes: u32, queued: usize) {
    for _ in 0..millis {
        let (started, now) = (load.updated, load.updated.after(TICK));
        for _ in 0..successes {
            load.handle_success(started, now);
        }
        load.update(now, queued + successes as usize, queued);
    }
}

#[test]
fn half_of_the_speed_is_admitted() {
    let mut load = RenewalLoad::new(Moment::from_micros(0));
    for _ in 0..20 {
        pass(&mut load, 20, 100, 1);
        pass(&mut load, 180, 0, 0);
        let admissible = load.admissible().expect("the burst was measured");
        assert!((45_000.0..55_000.0).contains(&admissible), "{admissible}");
    }
}

#[test]
fn renewals_that_never_queue_set_no_limit() {
    let mut load = RenewalLoad::new(Moment::from_micros(0));
    pass(&mut load, 5_000, 100, 0);
    assert_eq!(load.admissible(), None);
}

#[test]
fn limit_ends_soon_after_an_outage_or_a_slowdown() {
    for successes in [0, 1] {
        let mut load = RenewalLoad::new(Moment::from_micros(0));
        pass(&mut load, 3_000, successes, 1_000);
        assert_eq!(load.admissible(), Some(0.0));
        // The servers are back, and keep up with 50,000 renewals a second.
        pass(&mut load, 2_000, 50, 0);
        assert!(load.admissible().is_none_or(|admissible| admissible > 100_000.0), "{:?}", load.admissible());
        pass(&mut load, 3_000, 0, 0);
        assert_eq!(load.admissible(), None);
    }
}
