use super::*;

#[test]
fn four_rounds_have_every_event() {
    let events: Vec<_> = rounds(7).take(4).flat_map(|round| round.events).collect();
    assert!(BLOCKING.iter().chain(&OTHERS).chain(&STAGED).all(|event| events.contains(event)));
}

#[test]
fn no_event_may_block_a_long_lock() {
    for round in rounds(7).take(40).filter(|round| round.ttl == LONG_TTL) {
        assert!(!round.events.iter().any(|event| BLOCKING.contains(event)), "{round}");
    }
}

#[test]
fn seven_rounds_have_every_crowd() {
    let planned: Vec<_> = rounds(7).take(7).flat_map(|round| round.crowds).collect();
    for Crowd { kind, demand, .. } in all_crowds(&mut StdRng::seed_from_u64(0)) {
        assert!(planned.iter().any(|crowd| crowd.kind == kind && crowd.demand == demand), "{kind:?} {demand:?}");
    }
}
