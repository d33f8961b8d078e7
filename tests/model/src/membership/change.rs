//! Models a membership change propagating through the set while a lock is granted, extended and expires.
//!
//! A generation can be chosen once a majority of the members stores the previous one. (`choice` checks that each
//! generation has a single record.) From then on, any chosen generation, even an outdated one, may be written to any
//! primary at any time, so the proxies in this model are as uninformed and as stale as a real proxy can be. The
//! production [`duty`] from `redlock_locks::primary::members` decides what is written.
//!
//! One proxy remembers every quorum that has voted for [`MEMORY`] ticks, and restores its record on primaries that have
//! none. Another watches which primaries have the next record, and admits the newcomer as early as the rules allow.
//!
//! A vote counts for an attempt if its proxy could have read the attempt's generation together with the primary's
//! current marker. This includes a proxy that has learned nothing since the start.
//!
//! Time passes in ticks. A record lives for [`TTL`] ticks from its `SET`, its holder relies on it for as long from the
//! first request, and a primary that has lost its data is quarantined for as long. Clocks do not drift here; the main
//! model covers drift.

use redlock_locks::primary::members::{Duty, Members, Memory, Name, Newest, Support, duty};
use stateright::{Model, Property};

/// The TTL of a lock and the length of a quarantine, in ticks.
pub const TTL: u8 = 2;
/// A proxy that has seen a quorum vote under a membership record may restore that record on a primary that has lost it.
/// This is how long it may do so, in ticks of simulated time.
pub const MEMORY: u8 = 1;
/// Maximum number of distinct primaries across all versions of the membership record.
const PRIMARIES: usize = 5;
/// Maximum number of generations (successive versions of the membership record).
const GENERATIONS: usize = 3;
/// Number of clients that compete for the lock.
const CLIENTS: usize = 2;

/// Safety property: at most one client is certain to hold the lock.
pub const ONE_HOLDER: &str = "at most one certain holder";
/// Reachability property: a grant depends on the vote of a newly added primary.
pub const NEWCOMER_DECIDES: &str = "a grant depends on the new primary's vote";
/// Reachability property: the lock is held during or after a membership change.
pub const HELD_ACROSS: &str = "a lock is held while the members change";

/// Selects how the model changes the set of primaries: by the real protocol, or with one deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeRules {
    /// The model follows the real protocol, without a deliberate bug.
    Protocol,
    /// Deliberate bug: a newly added primary is admitted to the set while the previous membership can still form a
    /// quorum.
    NewcomerFirst,
    /// Deliberate bug: a primary with an outdated membership record gets the newest one without a quarantine, however
    /// many changes it has missed.
    OlderFollows,
    /// Deliberate bug: the marker keeps its value when a primary's membership record changes, so a proxy that uses the
    /// old membership does not notice.
    EpochKept,
    /// Deliberate bug: a vote counts regardless of which membership record its primary stores.
    RecordIgnored,
    /// Deliberate bug: the next membership change starts as soon as a majority stores the previous one, with no waiting
    /// period.
    ChangedAtOnce,
    /// Deliberate bug: seeing a membership record on a single voting primary is enough to restore it on a primary that
    /// has lost it.
    OneWitness,
    /// Deliberate bug: one voting primary is enough if no member of its list stores another record.
    Uncontradicted,
    /// Deliberate bug: a primary that replaces another is admitted while a proxy could still restore the previous
    /// membership record.
    ReplacesAtOnce,
}

/// The parameters of the model in which the set of primaries changes while clients compete for a lock.
pub struct Changing {
    /// The membership records, in order of generation.
    pub generations: Vec<Members>,
    /// Selects the real protocol or one deliberate bug.
    pub rules: ChangeRules,
    /// Whether a grant may be extended once.
    pub extension: bool,
    /// How many times in one modelled history a primary may lose its data.
    pub losses: u8,
    /// Whether only the first primaries lose their data, and clients request the lock only once those vote again. This makes
    /// the state space much smaller.
    pub loss_first: bool,
    names: Vec<Name>,
}

/// The state of one primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Primary {
    /// The generation (version number) of the membership record that this primary stores, or 0 if it has none.
    stored: u8,
    /// Bitmask of the versions of the membership record that this primary has stored since its marker last changed. The
    /// primary's vote counts for a proxy that uses any of these versions.
    readable: u8,
    /// Ticks until this primary's quarantine ends and it may vote. `None` if it has no marker, because it is new or has
    /// lost its data.
    quarantine: Option<u8>,
    /// The lock record on this primary, if any, as (index of the holding client, ticks until expiry).
    lock: Option<(u8, u8)>,
}

/// A client's attempt to acquire or extend the lock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Attempt {
    /// The generation (version number) of the membership under which the request was sent, or 0 if no request is in
    /// flight.
    under: u8,
    /// Bitmask of the primaries whose votes have counted.
    votes: u8,
    /// Ticks since the request was sent.
    elapsed: u8,
    /// Remaining ticks for which the client is certain to hold the lock.
    certain: u8,
    /// Whether the lock was granted, and so may be extended.
    granted: bool,
    extended: bool,
}

/// A state of the membership change model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Moment {
    primaries: [Primary; PRIMARIES],
    attempts: [Attempt; CLIENTS],
    chosen: u8,
    /// Number of ticks for which the previous membership has been unable to form a quorum.
    settled: u8,
    /// For each membership generation, the remaining ticks for which a proxy that saw its quorum vote may restore its
    /// record.
    remembered: [u8; GENERATIONS],
    losses: u8,
}

/// A state transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The operators agree on the next change to the set of primaries. From now on, proxies may write the new
    /// membership record to primaries.
    Choose,
    /// A proxy reads the primary `at`, and brings its marker and membership record up to version `generation` of the
    /// membership, if the rules allow that.
    Write {
        /// The newest generation (version number) of the membership that the proxy knows.
        generation: u8,
        /// The letter that names the primary to be written to.
        at: char,
    },
    /// A client sends a request for the lock, or for an extension, to the primaries of one version of the membership.
    Begin {
        /// Index of the client that sends the request.
        client: usize,
        /// The generation (version number) of the membership whose primaries receive the request.
        under: u8,
    },
    /// A primary runs a client's request.
    Run {
        /// Index of the client whose request runs.
        client: usize,
        /// The letter that names the primary that runs the request.
        at: char,
    },
    /// Simulated time advances by one tick.
    Tick,
    /// A primary loses its data.
    LoseData {
        /// The letter that names the primary that loses its data.
        at: char,
    },
}

impl Changing {
    /// Creates a model in which the set of primaries passes through `generations`: successive membership records, in
    /// the text format that primaries store.
    pub fn new(generations: &[&str], rules: ChangeRules) -> Self {
        let parsed = |text: &&str| Members::parse(text.as_bytes()).expect("a record");
        let generations: Vec<Members> = generations.iter().map(parsed).collect();
        assert!(generations.len() <= GENERATIONS, "too many generations");
        let mut names: Vec<Name> = generations.iter().flat_map(Members::names).cloned().collect();
        names.sort_unstable();
        names.dedup();
        assert!(names.len() <= PRIMARIES, "too many primaries");
        Self { generations, rules, extension: false, losses: 0, loss_first: false, names }
    }

    /// Returns the number of primaries that store the membership record of `generation` and are not quarantined.
    fn voters(state: &Moment, generation: u8) -> usize {
        state.primaries.iter().filter(|primary| primary.stored == generation && primary.quarantine == Some(0)).count()
    }

    fn has_majority(&self, state: &Moment, generation: u8) -> bool {
        Self::voters(state, generation) >= self.members(generation).quorum().needed()
    }

    /// Returns whether so many primaries of the previous membership store the newest membership record that the rest
    /// cannot form a quorum.
    fn is_previous_blocked(&self, state: &Moment) -> bool {
        let previous = state.chosen - 1;
        let has_next =
            |index: &usize| state.primaries[*index].stored == state.chosen && self.is_member(*index, previous);
        previous == 0 || (0..self.names.len()).filter(has_next).count() >= self.members(previous).quorum().blocking()
    }

    fn members(&self, generation: u8) -> &Members {
        &self.generations[usize::from(generation) - 1]
    }

    fn is_member(&self, index: usize, generation: u8) -> bool {
        self.members(generation).contains(&self.names[index])
    }

    fn at(&self, index: usize) -> char {
        self.names[index].as_str().chars().next().expect("a letter")
    }

    fn index_of(&self, at: char) -> usize {
        (0..self.names.len()).find(|index| self.at(*index) == at).expect("a primary")
    }

    fn duty(&self, state: &Moment, generation: u8, index: usize) -> Duty {
        let primary = &state.primaries[index];
        let members = self.members(generation);
        let is_addition = generation > 1 && self.members(generation - 1).names().len() < members.names().len();
        let admits_newcomer = generation < state.chosen
            || state.settled >= MEMORY
            || self.rules == ChangeRules::NewcomerFirst
            || ((is_addition || self.rules == ChangeRules::ReplacesAtOnce) && self.is_previous_blocked(state));
        let contradicts = |it| self.is_member(it, generation) && ![0, generation].contains(&state.primaries[it].stored);
        let witnesses = match self.rules {
            ChangeRules::OneWitness => 1,
            ChangeRules::Uncontradicted if !(0..self.names.len()).any(contradicts) => 1,
            _ => members.quorum().needed().min(members.names().len() - 1),
        };
        let remembers = state.remembered[..usize::from(generation)].iter().any(|left| *left > 0);
        let is_witnessed = remembers || Self::voters(state, generation) >= witnesses;
        let memory = match primary.quarantine {
            None => Memory::Blank,
            Some(0) => Memory::Sound,
            Some(_) => Memory::Forgot,
        };
        let carried = (primary.stored > 0).then(|| self.members(primary.stored));
        let newest = Newest { members, support: Support::Minority, is_witnessed, admits_newcomer };
        let is_older = primary.stored > 0 && primary.stored < generation && self.is_member(index, generation);
        match duty(&self.names[index], memory, carried, newest) {
            Duty::Quarantine if self.rules == ChangeRules::OlderFollows && is_older && memory == Memory::Sound => {
                Duty::Follow
            }
            duty => duty,
        }
    }

    /// Returns whether the primary's vote counts for the client's attempt. The primary must be out of quarantine, and
    /// belong to the version of the membership that the attempt uses. The primary's marker must not have changed since
    /// it stored that version.
    fn counts(&self, attempt: Attempt, index: usize, primary: Primary) -> bool {
        let is_sound = primary.quarantine == Some(0) && self.is_member(index, attempt.under);
        let readable = match self.rules {
            ChangeRules::RecordIgnored => u8::MAX,
            _ => primary.readable,
        };
        is_sound && readable >> attempt.under & 1 == 1
    }

    fn write(&self, state: &mut Moment, generation: u8, index: usize) {
        let duty = self.duty(state, generation, index);
        let primary = &mut state.primaries[index];
        let is_kept = duty == Duty::Join || (duty == Duty::Follow && self.rules == ChangeRules::EpochKept);
        match duty {
            Duty::Nothing => return,
            Duty::Join | Duty::Follow => {}
            Duty::Quarantine => primary.quarantine = Some(TTL),
        }
        primary.readable = if is_kept { primary.readable } else { 0 } | 1 << generation;
        primary.stored = generation;
    }

    fn run(&self, state: &mut Moment, client: usize, index: usize) {
        let attempt = &mut state.attempts[client];
        let primary = &mut state.primaries[index];
        let own = u8::try_from(client).expect("two clients");
        if !self.is_member(index, attempt.under) {
            return;
        }
        let is_free = primary.lock.is_none() && !attempt.granted;
        if !is_free && primary.lock.is_none_or(|(holder, _)| holder != own) {
            return;
        }
        primary.lock = Some((own, TTL));
        if self.counts(*attempt, index, *primary) {
            attempt.votes |= 1 << index;
        }
        let quorum = self.members(attempt.under).quorum();
        if attempt.votes.count_ones() as usize >= quorum.needed() {
            attempt.extended = attempt.granted;
            attempt.granted = true;
            attempt.certain = attempt.certain.max(TTL - attempt.elapsed);
            (attempt.votes, attempt.elapsed, attempt.under) = (0, 0, 0);
        }
    }
}

impl Model for Changing {
    type State = Moment;
    type Action = Event;

    fn init_states(&self) -> Vec<Moment> {
        let mut state = Moment {
            primaries: [Primary::default(); PRIMARIES],
            attempts: [Attempt::default(); CLIENTS],
            chosen: 1,
            // The first generation has no predecessor to wait for.
            settled: TTL,
            remembered: [MEMORY, 0, 0],
            losses: self.losses,
        };
        for index in (0..self.names.len()).filter(|index| self.is_member(*index, 1)) {
            state.primaries[index] = Primary { stored: 1, readable: 2, quarantine: Some(0), ..Primary::default() };
        }
        vec![state]
    }

    fn actions(&self, state: &Moment, actions: &mut Vec<Event>) {
        let indexes = 0..self.names.len();
        let is_settled = state.settled == TTL || self.rules == ChangeRules::ChangedAtOnce;
        if usize::from(state.chosen) < self.generations.len() && is_settled && self.has_majority(state, state.chosen) {
            actions.push(Event::Choose);
        }
        for index in indexes.clone() {
            let at = self.at(index);
            for generation in 1..=state.chosen {
                if self.duty(state, generation, index) != Duty::Nothing {
                    actions.push(Event::Write { generation, at });
                }
            }
            if state.losses > 0 && (index == usize::from(self.losses - state.losses) || !self.loss_first) {
                actions.push(Event::LoseData { at });
            }
        }
        let may_ask = !self.loss_first
            || (state.losses == 0 && state.primaries[..self.losses.into()].iter().all(|it| it.quarantine == Some(0)));
        for (client, attempt) in state.attempts.iter().enumerate().filter(|_| may_ask) {
            if attempt.under > 0 {
                actions.extend(indexes.clone().map(|index| Event::Run { client, at: self.at(index) }));
            } else if !attempt.granted || (self.extension && !attempt.extended && attempt.certain > 0) {
                actions.extend((1..=state.chosen).map(|under| Event::Begin { client, under }));
            }
        }
        actions.push(Event::Tick);
    }

    fn next_state(&self, state: &Moment, event: Event) -> Option<Moment> {
        let mut next = *state;
        match event {
            Event::Choose => (next.chosen, next.settled) = (state.chosen + 1, 0),
            Event::Write { generation, at } => self.write(&mut next, generation, self.index_of(at)),
            Event::Begin { client, under } => next.attempts[client].under = under,
            Event::Run { client, at } => self.run(&mut next, client, self.index_of(at)),
            Event::Tick => {
                next.settled = if state.settled >= MEMORY || self.is_previous_blocked(state) {
                    TTL.min(state.settled + 1)
                } else {
                    0
                };
                next.tick();
            }
            Event::LoseData { at } => {
                next.primaries[self.index_of(at)] = Primary::default();
                next.losses -= 1;
            }
        }
        for generation in 1..=next.chosen {
            if self.has_majority(&next, generation) {
                next.remembered[usize::from(generation) - 1] = MEMORY;
            }
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(ONE_HOLDER, |_, state: &Moment| state.holders() <= 1),
            Property::sometimes(HELD_ACROSS, |_, state: &Moment| state.holders() == 1 && state.newest() > 1),
        ];
        if self.generations[1].names().iter().any(|name| self.generations[1].is_newcomer(name)) {
            properties.push(Property::sometimes(NEWCOMER_DECIDES, Self::newcomer_decides));
        }
        properties
    }
}

impl Changing {
    /// Returns whether a client holds the lock on a minimal quorum that includes the newly added primary.
    fn newcomer_decides(&self, state: &Moment) -> bool {
        let is_held = |primary: &Primary| {
            primary.lock.is_some_and(|(holder, _)| state.attempts[usize::from(holder)].certain == TTL)
        };
        let record_count: Vec<usize> =
            (0..self.names.len()).filter(|index| is_held(&state.primaries[*index])).collect();
        let newcomer = |index: &usize| self.members(2).is_newcomer(&self.names[*index]);
        record_count.len() == self.members(2).quorum().needed() && record_count.iter().any(newcomer)
    }
}

impl Moment {
    /// Returns the highest generation (version number) of the membership record on any primary.
    fn newest(&self) -> u8 {
        self.primaries.iter().map(|primary| primary.stored).max().unwrap_or(0)
    }

    fn tick(&mut self) {
        self.remembered = self.remembered.map(|left| left.saturating_sub(1));
        for primary in &mut self.primaries {
            primary.lock = primary.lock.and_then(|(holder, left)| (left > 1).then_some((holder, left - 1)));
            primary.quarantine = primary.quarantine.map(|left| left.saturating_sub(1));
        }
        for attempt in &mut self.attempts {
            attempt.certain = attempt.certain.saturating_sub(1);
            if attempt.under > 0 {
                attempt.elapsed += 1;
                if attempt.elapsed == TTL {
                    // The attempt times out, since no validity would be left.
                    (attempt.votes, attempt.elapsed, attempt.under) = (0, 0, 0);
                }
            }
        }
    }

    fn holders(&self) -> usize {
        self.attempts.iter().filter(|attempt| attempt.certain > 0).count()
    }
}
