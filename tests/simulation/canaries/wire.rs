//! The canaries that a server stages: it hides from the proxy what the bug would overlook, or does what the bug would do.

use std::collections::BTreeMap;

use bytes::Bytes;
use redlock_locks::lock::AdoptedRecord;
use redlock_locks::primary::members::{Seal, SealState};
use redlock_locks::primary::{Marker, MarkerState};
use redlock_locks::protocol::Answer;

use super::Canary;
use crate::hosts::{ABC, FIRST_PROXY, Host, SERVERS};
use crate::oracles::Standing;
use crate::server::resp::{Command, bulk, count, digits, number, ok};
use crate::world::World;

const MARKER: &[u8] = b"redlock-proxy:marker";
const INCARNATIONS: &[u8] = b"redlock-proxy:incarnations";
const SEAL: &[u8] = b"redlock-proxy:seal";

/// What each connection has read of the proxies' own keys since its last probe, or has first heard from a sentinel.
pub(crate) type Memory = BTreeMap<(usize, Vec<u8>), Answer>;

impl Canary {
    /// Returns the reply to a command on the connection `id`, unless the server is to run it as usual.
    pub(crate) fn at_server(self, world: &mut World, id: usize, command: &Command<'_>) -> Option<Answer> {
        self.on_locks(world, id, command)
            .or_else(|| self.on_losses(world, id, command))
            .or_else(|| self.on_grace(world, id, command))
            .or_else(|| self.on_ages(world, id, command))
            .or_else(|| self.on_reports(world, id, command))
            .or_else(|| self.on_disks(world, id, command))
    }

    fn on_locks(self, world: &mut World, id: usize, command: &Command<'_>) -> Option<Answer> {
        let (server, address) = (world.network.connections[id].server, world.network.connections[id].address?);
        let adopted = |value: &[u8]| AdoptedRecord::parse(&Bytes::copy_from_slice(value));
        match (self, &command.words[..]) {
            (Self::NoticesLost, [b"PUBLISH", ..]) | (Self::NoKill, [b"CLIENT", b"KILL", ..]) => Some(count(0)),
            (Self::KillTrusted, [b"CLIENT", b"LIST", ..]) => Some(bulk("")),
            (Self::OnlyTheLastKilled, [b"CLIENT", b"KILL", _, stale]) => {
                let mut between = world.network.connections[number::<usize>(stale) + 1..id].iter();
                between.any(|it| it.address == Some(address) && !it.name.is_empty()).then(|| count(0))
            }
            (Self::OneServerVotesTwice, [b"INFO"]) => {
                let Answer::Bulk(info) = world.answer(id, command) else { return None };
                Some(bulk(String::from_utf8_lossy(&info).replace("run_id:", &format!("run_id:{}", address.ip()))))
            }
            (Self::QueueHiddenFromTheWindow, [b"TIME"]) => Some(time(world, server, 0)),
            (Self::ReleaseOvertakesAcquire, words) => Some(
                world.answer(id, &Command::of(words.iter().map(|it| it.strip_suffix(b"~").unwrap_or(it)).collect())),
            ),
            (Self::InventedHolder, [b"GET", key]) => {
                (adopted(get(world, server, key)?)?.accepted() == 0).then(|| bulk("stranger"))
            }
            (Self::ConfirmedGrantWithdrawn, [b"DELIFEQ", key, value]) => {
                let (withdrawn, stored) = (adopted(value)?, adopted(get(world, server, key)?)?);
                (withdrawn.promised() == 0 && withdrawn.grant() == stored.grant())
                    .then(|| world.answer(id, &Command::of(vec![b"DEL", key])))
            }
            _ => None,
        }
    }

    fn on_losses(self, world: &mut World, id: usize, command: &Command<'_>) -> Option<Answer> {
        let connection = &world.network.connections[id];
        let (server, proxy, opened) = (connection.server, connection.proxy, connection.opened);
        if matches!(command.name(), "ROLE" | "mark") && self != Self::IncarnationsHidden {
            world.canary_memory.retain(|(other, _), _| *other != id);
        }
        let steps_until =
            |end| world.truth.steps.iter().filter(|it| it.members.has(server) && it.at <= end).map(|it| it.by).sum();
        match (self, &command.words[..]) {
            _ if world.now < world.began => None,
            (Self::ClockStepIgnored, [b"TIME"]) => Some(time(world, server, steps_until(world.now))),
            (Self::StepMissedAcrossReconnect, [b"TIME"]) => Some(time(world, server, steps_until(opened))),
            (Self::ExistsInsteadOfGet, _) if world.marker(server, 0).is_none() => None,
            (
                Self::ExistsInsteadOfGet | Self::ProbesOnly | Self::IncarnationsHidden,
                [b"GET", key @ (MARKER | INCARNATIONS)],
            ) => {
                (self != Self::IncarnationsHidden || proxy > FIRST_PROXY).then_some(())?;
                let current = world.answer(id, command);
                Some(world.canary_memory.entry((id, key.to_vec())).or_insert(current).clone())
            }
            // The schedules have one source, which lacks the lock. So there is nothing to copy.
            (Self::FewerSourcesThanAMajority | Self::PreviousMembersIgnored, [b"ROLE"]) => {
                let sources = world.truth.sets[0]
                    .at_least(Standing::Intact)
                    .filter(|it| it != server && world.truth.sets[0].listed.has(it) && world.reaches(proxy, it));
                (sources.count() > 0).then(|| end_quarantine_after(world, id, command))
            }
            // In the first one's schedule the record has expired, so again there is nothing to copy.
            (Self::TargetVotesAtOnce | Self::MaxTtlNotWaitedOut, _) if command.name() == "refill_claim" => {
                Some(end_quarantine_after(world, id, command))
            }
            _ => None,
        }
    }

    fn on_grace(self, world: &mut World, id: usize, command: &Command<'_>) -> Option<Answer> {
        let connection = &world.network.connections[id];
        SERVERS.has(connection.server).then_some(())?;
        let marker = world
            .marker(connection.server, 0)
            .filter(|it| it.state == MarkerState::Forgot && world.now > world.began)?
            .clone();

        match (self, &command.words[..]) {
            (Self::GraceWithoutDelay, [b"GET", MARKER]) if world.truth.sets[0].records[connection.server].is_some() => {
                world.answer(id, &Command::of(vec![b"SET", MARKER, &Marker { is_in_grace: true, ..marker }.encode()]));
                None
            }
            // Its schedule holds up the refill's first write.
            (Self::RefillBegins, [b"GET", MARKER]) if connection.proxy == FIRST_PROXY && !world.traps.is_empty() => {
                Some(Answer::Bulk(Marker { is_in_grace: false, ..marker }.encode()))
            }
            // Its schedule begins with the first loss.
            (Self::QuarantineContinues, [b"ROLE"]) if world.now > world.began + world.max_ttl + 1_000 => {
                Some(end_quarantine_after(world, id, command))
            }
            _ => None,
        }
    }

    fn on_ages(self, world: &mut World, id: usize, command: &Command<'_>) -> Option<Answer> {
        (self == Self::LossKeepsAge && command.name() == "mark").then_some(())?;
        let answer = world.answer(id, command);

        let vector = get(world, world.network.connections[id].server, INCARNATIONS).map(String::from_utf8_lossy);
        if let Some((entries, age)) = vector.as_ref().and_then(|it| it.split_once(" since ")) {
            let old = format!("{entries} since 0.{}", age.split_once('.').expect("an epoch follows").1);
            world.answer(id, &Command::of(vec![b"SET", INCARNATIONS, old.as_bytes()]));
        }
        Some(answer)
    }

    fn on_reports(self, world: &mut World, id: usize, command: &Command<'_>) -> Option<Answer> {
        match (self, &command.words[..]) {
            (Self::EvictionsUncounted, [b"INFO", ..]) => {
                let Answer::Bulk(info) = world.answer(id, command) else { return None };
                Some(bulk(String::from_utf8_lossy(&info).replace("evicted_keys:", "evicted_keys:0\r\nignored:")))
            }
            (Self::LocationKept, [b"SENTINEL", ..]) if world.network.connections[id].proxy == FIRST_PROXY => {
                let current = world.answer(id, command);
                Some(world.canary_memory.entry((usize::MAX, command.words.concat())).or_insert(current).clone())
            }
            _ => None,
        }
    }

    fn on_disks(self, world: &mut World, id: usize, command: &Command<'_>) -> Option<Answer> {
        let (server, proxy) = (world.network.connections[id].server, world.network.connections[id].proxy);
        match (self, &command.words[..]) {
            (Self::NoSaveBeforeVoting, [b"SAVE"]) => Some(ok()),
            (Self::NoSaveBeforeGrace, [b"SAVE"]) => ABC.iter().any(|member| !world.reaches(proxy, member)).then(ok),
            (Self::PeriodicSnapshotsSealed, [b"CONFIG", b"GET", b"save*"]) => {
                Some(Answer::Array(vec![bulk("save"), bulk("")]))
            }
            (Self::EveryCleanRestartIsIntact, [b"CLIENT", b"ID"]) if world.marker(server, 0).is_none() => {
                let Marker { run, epoch, .. } = world.truth.sets[0].markers[server].clone()?;
                let seal = Seal { run, epoch: Some(epoch), state: SealState::Saved("".into()), stamp_ms: 0 };
                let seal = format!("{} {}", seal.body(), world.server(server).store.now_ms());
                world.answer(id, &Command::of(vec![b"SET", SEAL, seal.as_bytes()]));
                None
            }
            _ => None,
        }
    }
}

fn get<'a>(world: &'a World, server: Host, key: &[u8]) -> Option<&'a [u8]> {
    world.stored(server, 0, str::from_utf8(key).ok()?)
}

/// Returns the reply to `TIME` without queueing, and without steps of so many milliseconds.
fn time(world: &World, server: Host, steps: i64) -> Answer {
    let server = &world.servers[server];
    let micros = (server.clock_offset + world.now * server.clock_rate).saturating_add_signed(-steps * 1_000);
    Answer::Array(vec![digits(micros / 1_000_000), digits(micros % 1_000_000)])
}

fn end_quarantine_after(world: &mut World, id: usize, command: &Command<'_>) -> Answer {
    let answer = world.answer(id, command);
    if let Some(marker) = world.marker(world.network.connections[id].server, 0) {
        let sound = Marker { state: MarkerState::Sound, ..marker.clone() }.encode();
        world.answer(id, &Command::of(vec![b"SET", MARKER, &sound]));
    }
    answer
}
