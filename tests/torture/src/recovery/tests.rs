use super::*;

fn footprint(resident_bytes: u64, descriptors: usize) -> Footprint {
    Footprint { resident_bytes, descriptors, processor: Duration::ZERO }
}

#[test]
fn memory_growth_is_measured_from_the_first_quiet_phase() {
    let mut growth = Growth::default();
    assert_eq!(growth.check(&[(1, footprint(1000, 30)), (2, footprint(90_000_000, 31))], false), Vec::<String>::new());
    assert_eq!(
        growth.check(&[(1, footprint(10_000_000, 31)), (3, footprint(90_000_000, 36))], false),
        Vec::<String>::new()
    );
    let grown = growth.check(&[(1, footprint(17_000_000, 30)), (3, footprint(90_000_000, 37))], false);
    assert_eq!(grown.len(), 2, "{grown:?}");
    assert!(grown[0].contains("process 1") && grown[0].contains("bytes"), "{grown:?}");
    assert!(grown[1].contains("process 3") && grown[1].contains("37 descriptors where 30"), "{grown:?}");
}

#[test]
fn a_slow_phase_hides_no_leak() {
    let mut growth = Growth::default();
    let mut has_grown =
        |megabytes: u64, was_slow| !growth.check(&[(1, footprint(megabytes << 20, 30))], was_slow).is_empty();
    assert!(!has_grown(14, false) && !has_grown(33, true) && !has_grown(18, false));
    assert!(has_grown(33, false) && has_grown(50, true));
}
