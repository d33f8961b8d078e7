use super::*;

fn set(states: &[&str], quorum: usize) -> Set {
    let primary = |(index, state): (usize, &&str)| ListedPrimary {
        address: format!("10.0.0.{}:6379", index + 1),
        current_address: String::new(),
        state: (*state).to_owned(),
        quarantine: Duration::from_millis(if *state == "quarantined" { 41_200 } else { 0 }),
        round_trip: Duration::from_micros(250_140),
        why: if *state == "up" { String::new() } else { "restarted".to_owned() },
        notes: Vec::new(),
        refill: String::new(),
    };
    Set {
        primaries: states.iter().enumerate().map(primary).collect(),
        quorum,
        is_new: false,
        pause_ms: None,
        max_ttl_note: String::new(),
        youth_note: String::new(),
        obstacles: Vec::new(),
    }
}

#[test]
fn the_table_has_a_line_for_each_primary() {
    let table = set(&["up", "quarantined"], 2).to_string();
    assert_eq!(
        table,
        "PRIMARY        STATE        VOTES  ROUND TRIP  IN    WHY NOT\n\
         10.0.0.1:6379  up           yes    250.1 ms    -     -\n\
         10.0.0.2:6379  quarantined  no     -           42 s  restarted"
    );
}
