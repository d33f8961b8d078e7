//! The handshake that a new connection to a primary must pass before its replies count.
//!
//! The checks run on the link's own connection, since another connection may reach another server. They establish the
//! connection's id (`CLIENT ID`, for a later `CLIENT KILL`), the server's process, that it is a primary, and that the
//! same process does not already answer at another primary's address. `control` detects the server's capabilities.
//!
//! The commands are pipelined, because a handshake that exceeds `connect_timeout_ms` starts over, and every round trip
//! of a busy proxy is slow.
//!
//! This module also has the permission checks.
//!
//! # Permissions
//!
//! The proxy's user on the primaries needs these commands. The ACL category `@string` covers `set`, `get`, `mget`,
//! `strlen`, `delex` and `delifeq`.
//!
//! - `info`, `time`, `client`, `eval`, `evalsha`, `set`, `get`, `del`: voting. RPRIMARIES and NOQUORUM name a missing
//!   one.
//! - `pttl`, `pexpire`: extensions.
//! - `scan`: RLOCKS and refills.
//! - `strlen`: refills, which otherwise read large values whole.
//! - `mget`: speed of locks and refills. Without it, one RINSPECT, RBREAK or PERMITS takes up to a thousand commands.
//! - the channel, `publish`, `subscribe`: notices. Without them, waiters wake up to a second late.
//! - `zadd` to `zscore`: SHARED.
//! - `delifeq`, `delex` (optional): cheaper releases.
//! - `role`, `script` (optional): the fallbacks are `INFO`, and sending a script with its first call.
//! - `config` (`GET`) (optional): verifying that `quarantine: off` is safe.
//! - `config` (`GET`), `save`, `bgrewriteaof`: `trust_disk`.
//! - `select`: a database other than 0.
//!
//! The manual's ACL rules refuse none of the proxy's commands, so an operator can alert on `ACL LOG`.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use redis::{InfoDict, Pipeline, RedisResult, Value};

use super::barrier::BARRIER;
use super::control::reason_for;
use super::pipeline::TailAnswers;
use super::stale::StaleConnections;
use super::surveys::SurveyNumber;
use super::wire::{Wire, accepted};
use super::{Peer, Settings};
use crate::clock::Clock;
use crate::limits::{CLUSTER_REPLY_BYTES, PRIMARY_REPLY_BYTES};
use crate::lock::NodeId;
use crate::net::cluster::Topology;
use crate::primary::NoVoteReason;
use crate::primary::eviction;
use crate::primary::members::{Evictions, Marker, OtherKind, Seal, ServerId, StepReport, StoredStep, process_of};
use crate::primary::operation::CHANNEL;
use crate::primary::own_keys::OwnKeys;
use crate::primary::reason::{classify, unexpected};
use crate::primary::scripts::TRIAL;
use crate::primary::shared_members;
use crate::protocol::{Answer, info_field, parse_integer};

const LOG_TARGET: &str = "redlock_proxy::primary::link::handshake";

/// The name of the proxy's connections to primaries in `CLIENT LIST`.
const CLIENT_NAME: &str = "redlock-proxy";

const SET_NAME: &[&[u8]] = &[b"CLIENT", b"SETNAME", CLIENT_NAME.as_bytes()];
const CLIENT_ID: &[&[u8]] = &[b"CLIENT", b"ID"];
const INFO: &[&[u8]] = &[b"INFO"];
const TIME: &[&[u8]] = &[b"TIME"];

/// The command used to check whether a server is a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RoleQuery {
    /// The server's role is queried with the `ROLE` command.
    Role,
    /// `INFO replication`, for managed services that disable `ROLE` as a dangerous command.
    Info,
}

impl RoleQuery {
    pub(crate) fn words(self) -> &'static [&'static [u8]] {
        match self {
            Self::Role => &[b"ROLE"],
            Self::Info => &[b"INFO", b"replication"],
        }
    }
}

/// Opens a connection to the primary and performs the whole handshake. It uses no survey up to the `outdated` one.
pub(crate) async fn admit(
    settings: &Settings,
    clock: Clock,
    stale: &mut StaleConnections,
    outdated: SurveyNumber,
) -> Result<(Wire, Peer), NoVoteReason> {
    let location = settings.locator.locate().await;
    // Boxed, or `unless_moved` would reserve space for this large future twice.
    let both = Box::pin(async { tokio::join!(identify(settings), settings.surveys.after(outdated, settings)) });
    let (identified, survey) = location.unless_moved(both).await?;
    // Report the link's error first: a replica also refuses some of the survey's commands.
    let (mut wire, client_id, role_query, (run, evictions)) = identified?;
    let survey = survey?;
    if survey.run != process_of(&run) {
        // The server was replaced between the two connections.
        return Err(NoVoteReason::ConnectionLost);
    }
    let previous = settings.server_runs.snapshot().swap_remove(settings.node.index());
    let record_loss = |reason: &NoVoteReason| settings.record_loss(ServerId::Run(run.as_str().into()), reason);
    let cause = settings.locator.take_cause_of_move();
    match settings.server_runs.claim(settings.node, &run) {
        Claim::Same => {}
        // The same process has a new run id only after an eviction. Wait for an attempt that sees no further one.
        Claim::Changed if previous.is_some_and(|previous| process_of(&previous) == survey.run) => {
            evictions.require_none().inspect_err(record_loss)?;
        }
        Claim::Changed => {
            settings.counters.incarnation_changes.increment();
            if let Some(members) = &settings.members {
                members.change(|known| known.explain_new_server(settings.node, cause, survey.uptime, clock.now()));
            }
        }
        Claim::DuplicateOf(other) => {
            return Err(NoVoteReason::DuplicateOf(settings.addresses[other.index()].clone()));
        }
    }
    if let Some((policy, warning)) = evictions.policy.zip(evictions.warning(settings.members.is_some()))
        && settings.logged.is_new_finding(policy.to_string())
    {
        tracing::warn!(target: LOG_TARGET, primary = %settings.locator, policy = policy.to_string(), "{warning}");
    }
    if let Some(members) = settings.members.as_ref().filter(|_| evictions.may_include_marker()) {
        members.change(|known| known.suspect_earlier_use(settings.node));
    }
    settings.links.settle(survey.threads);
    eviction::record(evictions, &mut wire, settings, &run).await.inspect_err(record_loss)?;
    stale.end(&mut wire, &survey).await?;
    let asked = clock.now();
    let time = observe(&mut wire, settings, clock, &run).await?;
    Ok((
        wire,
        Peer {
            client_id,
            run,
            dialect: survey.dialect,
            time,
            round_trip: Some(clock.now().since(asked)),
            server: survey.server,
            evictions,
            role_query,
        },
    ))
}

/// Reports the server's marker and the proxies' other keys to the set. Returns its clock, in microseconds of Unix time.
async fn observe(wire: &mut Wire, settings: &Settings, clock: Clock, run: &str) -> Result<u64, NoVoteReason> {
    let Settings { members: Some(members), keys, .. } = settings else {
        return unix_micros(&wire.demand(TIME).await?).ok_or_else(unexpected);
    };
    let asked = clock.now();
    let [incarnations, marker, record, seal, grace, step] =
        [&keys.incarnations, &keys.marker, &keys.members, &keys.seal, &keys.grace, &keys.step]
            .map(|key| [b"GET", &key[..]]);
    // The record is read after the marker: one that changes between the two reads does not belong to this marker.
    wire.pipeline(&[TIME, &incarnations, BARRIER, &marker, BARRIER, &record, &seal, &grace, &step]);
    let time = accepted(wire.answer_to(TIME).await?)?;
    let incarnations = wire.answer_to(&incarnations).await?;
    wire.answer_to(BARRIER).await?;
    let marker = wire.answer_to(&marker).await?;
    wire.answer_to(BARRIER).await?;
    let record = wire.answer_to(&record).await?;
    let seal = if let Answer::Bulk(seal) = wire.answer_to(&seal).await? { Some(Seal::parse(&seal)) } else { None };
    let grace = if let Answer::Bulk(marker) = wire.answer_to(&grace).await? { Marker::parse(&marker) } else { None };
    let step = wire.answer_to(&step).await?;
    let answers =
        TailAnswers { clock: &time, asked, incarnations: &incarnations, marker: &marker, members: Some(&record) };
    let observation = shared_members::parse_observation(&answers, unix_micros(&time), clock.now())?;
    let step = read_step(wire, keys, step).await?;
    let admitted = members.change(|known| {
        if let Some(step) = step {
            known.inherit_step(settings.node, run, step, clock.now());
        }
        let admitted = known.admitted(settings.node, run, &observation);
        known.observe_seal(settings.node, run, seal, observation.clock);
        if let Some(marker) = &grace {
            known.recall_grace(settings.node, marker);
        }
        admitted
    });
    match admitted {
        Err(foreign @ NoVoteReason::OfAnotherSet(_)) => Err(foreign),
        _ => unix_micros(&time).ok_or_else(unexpected),
    }
}

/// Completes the read of a stored clock step, whose value is `gain`.
async fn read_step(wire: &mut Wire, keys: &OwnKeys, gain: Answer) -> Result<Option<StoredStep>, NoVoteReason> {
    if !matches!(gain, Answer::Bulk(_)) {
        return Ok(None);
    }

    let report = wire.ask(&[b"GET", &keys.step_report]).await?;
    let left @ Answer::Integer(_) = wire.demand(&[b"PTTL", &keys.step]).await? else { return Err(unexpected()) };
    Ok(stored_step(&[gain, report, left]))
}

/// Parses a step's gain, its report and its ttl. That is read last, and so shows whether the step has just been refuted.
pub(super) fn stored_step(answers: &[Answer; 3]) -> Option<StoredStep> {
    let [Answer::Bulk(gain), report, Answer::Integer(left)] = answers else { return None };
    let millis = |number: i64| number.try_into().ok().map(Duration::from_millis);
    Some(StoredStep {
        gain: millis(parse_integer(gain)?)?,
        left: millis(*left)?,
        span: step_report(report).and_then(StepReport::open_span),
    })
}

pub(super) fn step_report(answer: &Answer) -> Option<StepReport> {
    if let Answer::Bulk(value) = answer { StepReport::parse(value) } else { None }
}

/// Connects, and returns the connection, its id, how to query the server's role, and the result of [`read_run`].
async fn identify(settings: &Settings) -> Result<(Wire, i64, RoleQuery, (String, Evictions)), NoVoteReason> {
    let mut wire = Wire::connect(settings).await?;
    wire.pipeline(&[SET_NAME, CLIENT_ID, RoleQuery::Role.words(), INFO]);
    let refusal = name_refusal(wire.answer_to(SET_NAME).await?)?;
    let client_id = match wire.answer_to(CLIENT_ID).await.and_then(accepted) {
        Ok(Answer::Integer(id)) => id,
        Ok(_) => return Err(NoVoteReason::Other("CLIENT ID was not answered by a number".into())),
        Err(reason) if reason.other_kind() == Some(OtherKind::UnknownCommand) => {
            return Err(NoVoteReason::Other(
                "not supported: it blocks CLIENT, which is needed to end a lost connection".into(),
            ));
        }
        Err(lost @ NoVoteReason::ConnectionLost) => return Err(refusal.unwrap_or(lost)),
        Err(reason) => return Err(reason),
    };
    let role = wire.answer_to(RoleQuery::Role.words()).await?;
    let info = info_text(wire.answer_to(INFO).await?);
    let role_query = match require_primary(&mut wire, role).await {
        Err(NoVoteReason::Replica) => {
            let server = info.ok().and_then(|info| replica_id(&info));
            settings.record_loss(server.unwrap_or(ServerId::Unknown), &NoVoteReason::Replica);
            return Err(NoVoteReason::Replica);
        }
        other => other?,
    };
    let info = info?;
    let run = check_run(&mut wire, settings, &info).await?;
    if settings.members.is_none() {
        settings.durability.update(&mut wire, &info).await?;
    }
    Ok((wire, client_id, role_query, run))
}

fn replica_id(info: &[u8]) -> Option<ServerId> {
    if let Some(run) = info_field(info, "run_id") {
        return Some(ServerId::Run(run.into()));
    }
    let master = info_field(info, "master_replid").filter(|_| info_field(info, "master_link_status") == Some("up"))?;
    Some(ServerId::ReplicaOf(master.into()))
}

/// Returns the primary's run id, and its evictions so far. On a cluster, the id includes their count. It also names the
/// slot, so that two primaries on one shard are not taken for one server under two addresses.
pub(crate) async fn read_run(wire: &mut Wire, settings: &Settings) -> Result<(String, Evictions), NoVoteReason> {
    let info = info_text(wire.ask(INFO).await?)?;
    check_run(wire, settings, &info).await
}

async fn check_run(wire: &mut Wire, settings: &Settings, info: &[u8]) -> Result<(String, Evictions), NoVoteReason> {
    let process = run_of(&InfoDict::new(&String::from_utf8_lossy(info)))?;
    let mut evictions = eviction::parse(info, settings.evictions);
    let (Some(slot), keys) = (settings.locator.address.slot(), &settings.keys) else { return Ok((process, evictions)) };
    require_own_cluster(wire, settings, slot).await?;
    if let Err(reason) = wire.demand(&[b"GET", &keys.trial]).await {
        settings.record_loss(ServerId::Run(process.into()), &reason);
        if reason == NoVoteReason::Migrating {
            // If the migration is abandoned, the missing marker shows the loss to proxies that did not see it. The
            // reply does not matter: a marker that cannot be deleted here has already been moved away.
            let _ = wire.ask(&[b"DEL", &keys.marker]).await;
        }
        return Err(reason);
    }
    let marker =
        if let Answer::Bulk(marker) = wire.ask(&[b"GET", &keys.marker]).await? { Marker::parse(&marker) } else { None };
    Ok((evictions.run_in_cluster(&process, slot, marker), evictions))
}

/// Fails unless the server names the expected node as the slot's master. Another cluster may have got its address.
async fn require_own_cluster(wire: &mut Wire, settings: &Settings, slot: u16) -> Result<(), NoVoteReason> {
    wire.limit_answers(CLUSTER_REPLY_BYTES);
    let Answer::Array(ranges) = wire.demand(&[b"CLUSTER", b"SLOTS"]).await? else { return Err(unexpected()) };
    wire.limit_answers(PRIMARY_REPLY_BYTES);
    let topology = Topology::parse(&Answer::Null, &ranges, settings.locator.current().endpoint()?);
    match topology.owner(slot).zip(settings.locator.slot_owner()) {
        Some(((_, shard), owner)) if shard.master.id == owner.node => Ok(()),
        _ => Err(NoVoteReason::Replaced),
    }
}

/// Returns a refusal that matters only if the server then closes the connection.
fn name_refusal(answer: Answer) -> Result<Option<NoVoteReason>, NoVoteReason> {
    // The name is only for readers of `CLIENT LIST`. A server that does not support names may still vote.
    // But a server at its client limit sends its error in place of the first reply, and closes the connection.
    match answer {
        Answer::Error(error) => match classify(&error) {
            refusal @ NoVoteReason::Other(_) => Ok(Some(refusal)),
            reason => Err(reason),
        },
        _ => Ok(None),
    }
}

async fn require_primary(wire: &mut Wire, role: Answer) -> Result<RoleQuery, NoVoteReason> {
    let (query, answer) = match role {
        Answer::Error(error) if matches!(classify(&error), NoVoteReason::Other(_)) => {
            (RoleQuery::Info, wire.demand(RoleQuery::Info.words()).await?)
        }
        Answer::Error(error) => return Err(classify(&error)),
        answer => (RoleQuery::Role, answer),
    };
    if is_primary(&answer) { Ok(query) } else { Err(other_role(&answer)) }
}

/// Returns why a server that is not a master cannot vote, such as being a replica or a sentinel, from its reply to
/// `ROLE`.
pub(crate) fn other_role(role: &Answer) -> NoVoteReason {
    match role {
        Answer::Array(fields) if matches!(fields.first(), Some(Answer::Bulk(role)) if role.as_ref() == b"sentinel") => {
            NoVoteReason::Sentinel
        }
        _ => NoVoteReason::Replica,
    }
}

/// Whether a reply to a [`RoleQuery`] says that the server is a primary, which servers call `master`.
pub(crate) fn is_primary(answer: &Answer) -> bool {
    match answer {
        Answer::Array(fields) => matches!(fields.first(), Some(Answer::Bulk(role)) if role.as_ref() == b"master"),
        Answer::Bulk(info) => info.split(|&byte| byte == b'\n').any(|line| line.trim_ascii_end() == b"role:master"),
        _ => false,
    }
}

/// Whether a master's reply to a [`RoleQuery`] names a replica.
pub(crate) fn lists_replicas(answer: &Answer) -> bool {
    match answer {
        Answer::Array(fields) => matches!(fields.last(), Some(Answer::Array(replicas)) if !replicas.is_empty()),
        Answer::Bulk(info) => info.split(|&byte| byte == b'\n').any(|line| line.starts_with(b"slave0:")),
        _ => false,
    }
}

/// Parses a reply to `TIME` into microseconds of Unix time. Its parts are bulk strings, or integers on Dragonfly.
pub(crate) fn unix_micros(answer: &Answer) -> Option<u64> {
    let Answer::Array(parts) = answer else { return None };
    let [seconds, micros] = parts.as_slice() else { return None };
    let number = |part: &Answer| match part {
        Answer::Bulk(digits) => u64::try_from(parse_integer(digits)?).ok(),
        Answer::Integer(number) => u64::try_from(*number).ok(),
        _ => None,
    };
    number(seconds)?.checked_mul(1_000_000)?.checked_add(number(micros)?)
}

fn info_text(answer: Answer) -> Result<Bytes, NoVoteReason> {
    match accepted(answer)? {
        Answer::Bulk(text) => Ok(text),
        _ => Err(NoVoteReason::Other("INFO was not answered by a text".into())),
    }
}

/// Returns the run id, which identifies the server process: `run_id` or, where there is none (Dragonfly before
/// 2.2), the replication id, which a primary also regenerates at each start.
pub(crate) fn run_of(info: &InfoDict) -> Result<String, NoVoteReason> {
    info.get::<String>("run_id")
        .or_else(|| info.get::<String>("master_replid"))
        .filter(|run| !run.is_empty())
        .ok_or_else(|| NoVoteReason::Other("INFO shows neither run_id nor master_replid".into()))
}

/// The empty Pub/Sub message that the handshake sends to test the permission to `PUBLISH`. It is not a valid notice, so
/// subscribed proxies ignore it.
pub(crate) const NO_NOTICE: &[u8] = b"";

/// Number of commands that the handshake sends to test the ACL permissions of the proxy's user.
const PERMISSION_CHECKS: usize = CHECKED_COMMANDS.len();
const CHECKED_COMMANDS: [&str; 8] = ["EVAL", "EVALSHA", "GET", "DEL", "PTTL", "PEXPIRE", "PUBLISH", "MGET"];

/// Appends the permission check: commands that change nothing, but show whether the proxy's user may run what locks
/// need. `trial` is a key that never exists.
///
/// Managed services hand out users with few permissions, and a missing one would otherwise show late: without `EVAL` a
/// new primary never leaves quarantine, and without `PEXPIRE` a lock is lost at its first extension. So a link tests
/// them all when it connects. The primary does not vote until it can acquire and release locks. If only other
/// permissions are missing it votes, and the log says what will not work.
pub(crate) fn ask(pipeline: &mut Pipeline, trial: &[u8], key_prefix: &[u8]) {
    pipeline.cmd("EVAL").arg(TRIAL.source()).arg(1).arg(trial).arg(0).arg(1);
    // No script has this digest; a user who may call it gets NOSCRIPT.
    pipeline.cmd("EVALSHA").arg("0".repeat(40)).arg(1).arg(trial).arg(0).arg(1);
    pipeline.cmd("GET").arg(trial);
    pipeline.cmd("DEL").arg(trial);
    // Acquiring and releasing locks works without the remaining commands.
    pipeline.cmd("PTTL").arg(trial);
    pipeline.cmd("PEXPIRE").arg(trial).arg(1);
    pipeline.cmd("PUBLISH").arg([key_prefix, CHANNEL].concat()).arg(NO_NOTICE);
    // Unless the prefix has a hash tag, these keys are in different slots, which a cluster refuses.
    pipeline.cmd("MGET").arg(trial).arg([trial, b"2"].concat());
}

/// A missing ACL permission: a description of the feature that will not work, and the server's error.
pub(crate) type Missing = (&'static str, NoVoteReason);

/// Evaluates the replies to the trial commands that test the ACL permissions of the proxy's user.
///
/// Fails with the server's message, which names the command, if a command needed to acquire or release locks was
/// refused. Otherwise returns the optional features that will not work.
pub(crate) fn check(answers: &[RedisResult<Value>]) -> Result<Vec<Missing>, NoVoteReason> {
    const EXTENDING: &str = "locks of this primary cannot be extended";
    const PUBLISHING: &str = "releases are not published: waiters on other proxies detect them by polling";
    const READING: &str = "RINSPECT, RBREAK and PERMITS take up to a thousand commands at this primary";
    let mut refusals = answers.iter().zip(CHECKED_COMMANDS).map(|(answer, command)| refusal(answer, command));
    if let Some(refusal) = refusals.by_ref().take(PERMISSION_CHECKS - 4).flatten().next() {
        return Err(refusal);
    }
    let consequences = [EXTENDING, EXTENDING, PUBLISHING, READING];
    Ok(consequences.into_iter().zip(refusals).filter_map(|(what, refusal)| Some((what, refusal?))).collect())
}

/// Returns the reason if `command` is forbidden for this user or unknown to the server. Other errors are not about
/// permissions, and are ignored.
pub(crate) fn refusal(answer: &RedisResult<Value>, command: &str) -> Option<NoVoteReason> {
    Some(reason_for(command, answer.as_ref().err()?))
        .filter(|reason| matches!(reason.other_kind(), Some(OtherKind::Forbidden | OtherKind::UnknownCommand)))
}

/// The last known run id of each primary, used to keep one server from voting under two addresses.
#[derive(Debug)]
pub(crate) struct ServerRuns {
    runs: Mutex<Vec<Option<String>>>,
}

/// How the run id reported on a new connection compares with those last seen for each primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The server process is the one last seen at this primary's address, or the first one seen there.
    Same,
    /// The server process differs from the one last seen at this primary's address: it was restarted or replaced.
    Changed,
    /// The server process is already known as the primary with this id, so it must not vote under a second address.
    DuplicateOf(NodeId),
}

impl ServerRuns {
    pub(crate) fn new(primaries: usize) -> Self {
        Self { runs: Mutex::new(vec![None; primaries]) }
    }

    /// The run id of each primary, in configuration order.
    pub(crate) fn snapshot(&self) -> Vec<Option<String>> {
        self.runs.lock().clone()
    }

    /// Records that the server at `node` has the run id `run`, and returns whether that process is unchanged, new, or
    /// already known as another primary.
    ///
    /// The first address to report a run id gets the vote, and keeps it while its connection is down, so that no lock
    /// operation counts the server under both addresses.
    pub(crate) fn claim(&self, node: NodeId, run: &str) -> Claim {
        let mut runs = self.runs.lock();
        let other = runs.iter().position(|claimed| claimed.as_deref() == Some(run));
        match other.and_then(NodeId::new) {
            Some(same) if same == node => Claim::Same,
            Some(other) => {
                // The previous server is no longer at this address.
                runs[node.index()] = None;
                Claim::DuplicateOf(other)
            }
            None => match runs[node.index()].replace(run.to_owned()) {
                None => Claim::Same,
                Some(_) => Claim::Changed,
            },
        }
    }
}

#[cfg(test)]
mod tests;
