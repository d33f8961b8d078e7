//! The state of the model of shadows. A time is the tick at which something ends, or 0 if it is absent.

const CLIENTS: usize = 3;
const COMMANDS: usize = 4;
const MEMBERS: usize = 3;

/// The servers, proxies, clients and commands in flight.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Situation {
    pub(super) now: u8,
    /// The lock's key in each database of the upstream.
    pub(super) keys: [Key; 2],
    pub(super) members: [Member; MEMBERS],
    pub(super) has_refilled: bool,
    pub(super) proxies: [Phase; 2],
    pub(super) is_switched: bool,
    pub(super) relies_until: [u8; CLIENTS],
    pub(super) sent: usize,
    pub(super) commands: [Option<Command>; COMMANDS],
}

/// A key on the upstream: a lock of its own, a shadow, or nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Key {
    /// Its value and its end.
    pub(super) lock: Option<(usize, u8)>,
    pub(super) command_entries: [u8; COMMANDS],
    /// A grant has the number of the command that began it.
    pub(super) grant_entries: [u8; COMMANDS],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Member {
    pub(super) record: Option<Record>,
    pub(super) marked_until: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Record {
    pub(super) grant: usize,
    pub(super) value: usize,
    pub(super) until: u8,
}

/// A proxy's part in the roll call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    #[default]
    Relaying,
    Answered,
    Missed,
    Switched,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Command {
    pub(super) client: usize,
    pub(super) is_release: bool,
    pub(super) stage: Stage,
    /// Until when the client relies on this take, or has relied on the lock that it releases.
    pub(super) until: u8,
    pub(super) votes: [Option<bool>; MEMBERS],
    /// The grant that it writes or has ended.
    pub(super) grant: Option<usize>,
}

/// What a command does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    /// Its code runs on the upstream.
    Upstream,
    Guard,
    /// It sets the mark and reads the record.
    Mark,
    /// It runs on the primaries, whatever their marks.
    Primaries,
    /// It runs on the primaries, without a shadow.
    Unguarded,
    /// It has been answered, and updates the shadow.
    Settle,
}

impl Situation {
    pub(super) fn is_idle(&self) -> bool {
        self.commands.iter().all(Option::is_none)
    }

    pub(super) fn is_releasing(&self, client: usize) -> bool {
        self.commands.iter().flatten().any(|command| command.client == client && command.is_releasing())
    }

    pub(super) fn tick(&mut self) {
        self.now += 1;
        let now = self.now;
        let expire = |until: &mut u8| *until = if *until > now { *until } else { 0 };

        for key in &mut self.keys {
            key.lock.take_if(|(_, until)| *until <= now);
            key.command_entries.iter_mut().chain(&mut key.grant_entries).for_each(expire);
        }
        for member in &mut self.members {
            member.record.take_if(|record| record.until <= now);
            expire(&mut member.marked_until);
        }
        self.relies_until.iter_mut().for_each(expire);
        self.commands.iter_mut().flatten().for_each(|command| expire(&mut command.until));
    }
}

impl Key {
    pub(super) fn is_shadow(&self) -> bool {
        self.command_entries.iter().chain(&self.grant_entries).any(|until| *until > 0)
    }
}

impl Command {
    pub(super) fn at(self, stage: Stage) -> Self {
        Self { stage, votes: [None; MEMBERS], ..self }
    }

    /// Whether it is a release that has not been answered.
    pub(super) fn is_releasing(&self) -> bool {
        self.is_release && self.stage != Stage::Settle
    }

    pub(super) fn asks_members(&self) -> bool {
        !self.is_release && matches!(self.stage, Stage::Mark | Stage::Primaries | Stage::Unguarded)
    }
}
