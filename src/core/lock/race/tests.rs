use super::*;

const R: Duration = Duration::from_millis(60);

/// Builds a round that begins at `ms`. A word is a key, and a character a primary: `.` vacant, `?` missing, a
/// lower-case letter a rival with one key, and an upper-case one a rival with two.
fn view(keys: &str, ms: u64) -> RaceView {
    let found = |byte: Option<&u8>| match byte {
        Some(b'.') => Found::Vacant,
        Some(b'?') | None => Found::Missing,
        Some(&id) => {
            Found::Rival(Rival { id: id.into(), keys: 1 + usize::from(id.is_ascii_uppercase()), is_lasting: false })
        }
    };
    let keys = keys.split(' ').map(|key| core::array::from_fn(|node| found(key.as_bytes().get(node)))).collect();
    let began = Moment::from_micros(ms * 1_000);
    RaceView { quorum: Quorum::majority(3).expect("a size"), keys, began, ended: began.after(R), round_trip: R }
}

impl Race {
    fn attempt(&mut self, keys: &str, ms: u64) -> RaceStep {
        let mut view = view(keys, ms);
        let order: Vec<NodeId> = view.quorum.nodes().collect();
        self.handle_attempt(&mut view, &order, 0)
    }

    fn read(&mut self, keys: &str, ms: u64) -> RaceStep {
        self.handle_read(&mut view(keys, ms))
    }
}

#[test]
fn only_the_contender_with_the_first_member_retries_promptly() {
    for favourite in [".ab", "?.a", ".AA ..A"] {
        assert_eq!(Race::default().attempt(favourite, 0), RaceStep::Attempt(R / 4), "{favourite}");
    }
    for other in ["a.b", "ab.", "abc", "?a.", "A.. AA.", ".ab c.."] {
        assert_eq!(Race::default().attempt(other, 0), RaceStep::Read(R), "{other}");
    }
}

#[test]
fn favourite_gives_way_after_a_retry_that_has_timed_out() {
    let mut race = Race::default();
    assert_eq!(race.attempt(".a?", 0), RaceStep::Attempt(R / 4));
    assert_eq!(race.clone().attempt(".b?", 100), RaceStep::Attempt(R / 4));

    let mut slow = RaceView { ended: Moment::from_micros(600_000), ..view(".b?", 100) };
    let order: Vec<NodeId> = slow.quorum.nodes().collect();
    assert_eq!(race.handle_attempt(&mut slow, &order, 0), RaceStep::Read(R));
}

#[test]
fn member_with_a_record_seen_before_is_skipped() {
    let mut race = Race::default();
    assert_eq!(race.attempt("x.a", 0), RaceStep::Read(R));
    assert_eq!(race.attempt("x.b", 300), RaceStep::Attempt(R / 4));
    assert_eq!(race.attempt("x.b", 375), RaceStep::Read(R), "the same records would defeat it again");
}

#[test]
fn reader_is_refused_for_a_holder_and_retries_if_free() {
    let mut race = Race::default();
    race.attempt("a.b", 0);
    assert_eq!(race.clone().read("cc.", 120), RaceStep::Refuse);
    assert_eq!(race.clone().read("cd.", 120), RaceStep::Read(R));
    assert_eq!(race.clone().read("...", 60), RaceStep::Read(R), "the favourite's attempt may be on its way");
    assert_eq!(race.read("...", 120), RaceStep::Attempt(R));
}

#[test]
fn only_lasting_records_that_block_every_quorum_refuse() {
    for (first, later, is_refused) in
        [("a.b", "a.b", true), ("a.?", "a.?", true), ("a.b", "a.c", false), ("a.b", "a??", false)]
    {
        let mut race = Race::default();
        race.attempt(first, 0);
        assert_ne!(race.read(later, 619), RaceStep::Refuse, "an attempt may wait this long for a vote");
        assert_eq!(race.read(later, 620) == RaceStep::Refuse, is_refused, "{first} {later}");
    }
}

#[test]
fn rmlock_counts_as_holder_with_all_keys_or_once_it_lasts() {
    assert_eq!(Race::default().attempt("AA. .AA", 0), RaceStep::Refuse);
    let mut race = Race::default();
    assert_eq!(race.attempt("AAA", 0), RaceStep::Read(R));
    assert_eq!(race.read("AAA", 619), RaceStep::Read(R), "it may be waiting for a vote on its other key");
    assert_eq!(race.read("AAA", 620), RaceStep::Refuse);
}

#[test]
fn succession_of_short_rmlocks_ends_in_a_refusal() {
    let mut race = Race::default();
    let refused = ('A'..='Z').position(|rival| race.read(&rival.to_string().repeat(3), 0) == RaceStep::Refuse);
    assert_eq!(refused, Some(7));
}
