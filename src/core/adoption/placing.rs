//! Leads one command on an adopted lock with shadows to where that lock lives.
//!
//! 1. The guard looks for the lock on the upstream. If it is there, the code runs there too. Nothing runs without its answer.
//! 2. Otherwise the code runs on the primaries. It may take or prolong the lock only if the guard has added an entry to the shadow.
//! 3. A lock begins on the upstream only after a quorum has shown that the primaries lack it, or if the proxy lacks its
//!    pattern and it has no shadow.
//!
//! A try for a lock that has a shadow will probably be refused, so it adds an entry only once the primaries show that it needs one.

/// How often the guard runs for one command, whose lock may move between the two places.
const GUARDS: u8 = 16;
/// After this many, a shadow without a lock is taken for stale.
const GUARDS_BEFORE_EXCLUSION: u8 = 6;

/// Where the command's lock would begin if it were free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Home {
    Primaries,
    /// On the primaries, once its pattern has been announced.
    Announcing,
    Upstream,
    /// On the upstream, and the pattern may be another application's. Only a shadow then shows that a lock on the primaries is
    /// this upstream's.
    Unadopted,
    /// On the upstream, but a proxy without shadows would not see it there.
    Nowhere,
}

/// Whether the guard adds an entry to the shadow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    None,
    /// For a try.
    IfFree,
    /// For a renewal, which must not occupy a free key.
    IfShadow,
    Always,
}

/// The guard's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// The lock lives on the upstream.
    Lock,
    /// The key is free, and no entry was added.
    Free,
    /// The key is a shadow, and no entry was added.
    Shadow,
    /// The entry was added.
    Entered,
}

/// The most that code may do on the primaries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// Read or release a lock.
    Release,
    /// Also change a held one.
    Prolong,
    /// Also take a free one.
    Begin,
}

/// What code does on the upstream if the lock is free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnFree {
    Run,
    Skip,
}

/// What to do next. A step that serves the command ends the placing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Guard(Entry),
    Primaries(Reach),
    Upstream(OnFree),
    /// Read the lock's record, which is another database's or from before that database's claim.
    ReadRecord,
    AwaitAnnouncement,
    /// Let a rival whose entry is in the way finish its take.
    Pause,
    /// Answer as to a client that another holder excludes.
    Exclude,
    Refuse,
    GiveUp,
}

/// The result of a step that has had no effect on the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seen {
    /// There was no step yet, or it was a wait.
    Nothing,
    Guard(Found),
    /// The code on the primaries needs this reach.
    Needs(Reach),
    Record {
        exists: bool,
    },
    /// The code has not run on the upstream.
    Skipped(OnFree),
}

/// The state of one command.
#[derive(Debug, Clone, Copy)]
pub struct Placing {
    /// The entry that the command gets if its lock would begin on the primaries.
    usual_entry: Entry,
    /// Whether the pattern's locks on the primaries are those of another database.
    is_other_database: bool,
    needs_entry: bool,
    guards: u8,
}

impl Placing {
    pub fn new(usual_entry: Entry, is_other_database: bool) -> Self {
        Self { usual_entry, is_other_database, needs_entry: false, guards: 0 }
    }

    pub fn next(&mut self, seen: Seen, home: Home) -> Step {
        match (seen, home) {
            (Seen::Nothing | Seen::Skipped(OnFree::Skip), _) => self.guard(home),
            (Seen::Skipped(OnFree::Run), _) if self.guards < GUARDS_BEFORE_EXCLUSION => Step::Pause,
            (Seen::Skipped(OnFree::Run), _) => Step::Exclude,

            (Seen::Guard(Found::Lock), _) => Step::Upstream(OnFree::Skip),
            (Seen::Guard(Found::Free), Home::Unadopted) => Step::Upstream(OnFree::Run),
            (Seen::Guard(_), _) if self.is_other_database => Step::ReadRecord,
            (Seen::Guard(Found::Entered), Home::Primaries) => Step::Primaries(Reach::Begin),
            (Seen::Guard(Found::Entered), _) => Step::Primaries(Reach::Prolong),
            (Seen::Guard(Found::Free | Found::Shadow), _) => Step::Primaries(Reach::Release),

            (Seen::Record { exists: true }, _) | (Seen::Record { .. } | Seen::Needs(Reach::Begin), Home::Nowhere) => {
                Step::Refuse
            }
            (Seen::Record { .. }, _) | (Seen::Needs(Reach::Begin), Home::Upstream | Home::Unadopted) => {
                Step::Upstream(OnFree::Run)
            }
            (Seen::Needs(Reach::Begin), Home::Announcing) => Step::AwaitAnnouncement,
            (Seen::Needs(_), _) => {
                self.needs_entry = true;
                self.guard(home)
            }
        }
    }

    fn guard(&mut self, home: Home) -> Step {
        self.guards += 1;
        match home {
            _ if self.guards > GUARDS => Step::GiveUp,
            _ if self.needs_entry => Step::Guard(Entry::Always),
            Home::Primaries if !self.is_other_database => Step::Guard(self.usual_entry),
            _ => Step::Guard(Entry::None),
        }
    }
}

#[cfg(test)]
mod tests;
