//! The disks of the model primaries: runs the requests of the production [`Sealer`](redlock_locks::primary::Sealer) on
//! them, and stops servers cleanly or by a crash.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use redlock_locks::primary::members::{Persistence, Seal, SealState};
use redlock_locks::primary::{Marker, NoVoteReason, SealConnection};
use redlock_locks::protocol::Answer;

use super::canaries::Canary;
use super::history::Actor;
use super::network::{State, World};
use super::primary::{Micros, RestartFrom};
use super::refill_access::{one_way_delay, sleep};
use super::resp::{self, Command, SEAL_KEY};

/// One proxy's connection for the seal of one primary. It works while the link does.
pub(super) struct DiskAccess {
    world: Weak<World>,
    link: usize,
    /// The server process that it is connected to.
    run: Option<Arc<str>>,
}

impl DiskAccess {
    pub(super) fn new(world: Weak<World>, link: usize) -> Self {
        Self { world, link, run: None }
    }
}

impl SealConnection for DiskAccess {
    async fn exchange(&mut self, mut commands: BytesMut, _: usize, _: Duration) -> Result<Vec<Answer>, NoVoteReason> {
        let (world, link) = (self.world.upgrade().ok_or(NoVoteReason::NotConnected)?, self.link);
        sleep(world.with(|state| one_way_delay(state, link, 0))).await;
        let answers = world.with(|state| {
            let (server, previous) = (state.links[link].primary, self.run.take());
            let run = state.primaries[server].run();
            if state.links[link].up().is_none() || previous.is_some_and(|previous| previous != run) {
                return Err(NoVoteReason::ConnectionLost);
            }
            self.run = Some(run);
            let mut answers = Vec::new();
            while let Some((command, length)) = resp::decode(&commands) {
                answers.push(state.run_on_disk(server, &command));
                commands.advance(length);
            }
            Ok(answers)
        });
        sleep(world.with(|state| one_way_delay(state, link, 1))).await;
        answers
    }
}

impl State {
    fn run_on_disk(&mut self, server: usize, command: &Command<'_>) -> Answer {
        let is_any_away = self.health.iter().any(|health| health.unreachable_until > self.now);
        let (primary, syncs) = (&mut self.primaries[server], self.plan.disk == Some(Persistence::Log));
        let Command::Plain(words) = command else { return primary.execute(self.now, command) };
        match (&words[..], self.plan.canary) {
            ([b"INFO", _], _) => {
                let (run, saves, aof) = (primary.run(), primary.saves, u8::from(syncs));
                Answer::Bulk(
                    format!("run_id:{run}\r\nmaxmemory:0\r\naof_enabled:{aof}\r\nrdb_saves:{saves}\r\n").into(),
                )
            }
            ([b"CONFIG", ..], canary) => {
                let is_shown = self.has_periodic_snapshots && canary != Some(Canary::PeriodicSnapshotsSealed);
                let settings = [
                    ["appendfsync", "always"],
                    ["no-appendfsync-on-rewrite", "no"],
                    ["shutdown-on-sigterm", "save"],
                    ["save", if is_shown { "60 1" } else { "" }],
                ];
                Answer::Array(settings.concat().into_iter().map(|word| Answer::Bulk(word.into())).collect())
            }
            ([b"SAVE"], canary) => {
                if canary != Some(Canary::NoSaveBeforeVoting)
                    && !(canary == Some(Canary::NoSaveBeforeGrace) && is_any_away)
                {
                    primary.save();
                    self.checker.history.add_event(self.now, Actor::Primary(server), "saves", 0);
                }
                Answer::Status("OK".into())
            }
            _ => primary.execute(self.now, command),
        }
    }

    /// Restarts a server after a clean shutdown. Its clock gains `gain` microseconds meanwhile.
    pub(super) fn restart_cleanly(&mut self, server: usize, gain: Micros) {
        let primary = &mut self.primaries[server];
        if self.plan.canary == Some(Canary::EveryCleanRestartIsIntact)
            && let Some(Marker { run, epoch, .. }) = primary.marks().marker.as_deref().and_then(Marker::parse)
        {
            let seal = Seal { run, epoch: Some(epoch), state: SealState::Saved("".into()), stamp_ms: 0 };
            let value = format!("{} {}", seal.body(), primary.wall_clock(self.now) / 1_000);
            primary.call(self.now, &[b"SET", SEAL_KEY, value.as_bytes()]);
        }
        primary.gain(gain);
        self.restart(server, RestartFrom::Disk);
    }

    /// Restarts a server after `kill -9`.
    pub(super) fn restart_after_a_crash(&mut self, server: usize) {
        self.restart(
            server,
            if self.plan.disk == Some(Persistence::Log) { RestartFrom::Disk } else { RestartFrom::Snapshot },
        );
    }
}
