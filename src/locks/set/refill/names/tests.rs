use super::*;

#[test]
fn names_are_deduplicated_up_to_capacity_and_never_lost() {
    let mut scanned = ScannedNames { room: 1_000, ..ScannedNames::new() };
    let names: Vec<Bytes> = (0..1_010).map(|number| number.to_string().into()).collect();

    assert!(scanned.retain_new(names.clone()).eq(names.clone()));
    assert_eq!(scanned.retain_new(names.clone()).collect::<Vec<_>>(), names[1_000..]);
}
