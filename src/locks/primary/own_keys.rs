//! The keys that the proxy keeps on one primary for itself, and the commands that read and write them.

use xxhash_rust::xxh64::xxh64;

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};

use crate::limits::GRACE_RENEWAL;
use crate::lock::Resource;
use crate::primary::WallClock;
use crate::primary::discovery::slot;
use crate::primary::members::{MemberKeys, StepSpan, StoredStep};
use crate::primary::scripts::{KEYS_FROM_ARGUMENTS, MARK, REFUTE_STEP, STORE_STEP, Script, UNDECLARED_KEYS};
use crate::protocol::{encode_request, write_bulk, write_header};

/// Like the names below, it lacks the key prefix, and is not a valid lock name.
pub(crate) const MARKER_KEY: &[u8] = b"redlock-proxy:marker";

/// The prefix of the keys with which repairs claim a primary, and releases bar them.
pub(crate) const GUARD_PREFIX: &[u8] = b"redlock-proxy:repair:";
/// The value of a guard key whose grant has been released.
pub(crate) const TOMBSTONE: &[u8] = b"ended";
pub(crate) const MEMBERS_KEY: &[u8] = b"redlock-proxy:members";
pub(crate) const INCARNATIONS_KEY: &[u8] = b"redlock-proxy:incarnations";
/// A majority's clock step. Under [`GUARD_PREFIX`], refills do not take it for a lock.
const STEP_KEY: &[u8] = b"redlock-proxy:repair:clock-step";
const STEP_REPORT_KEY: &[u8] = b"redlock-proxy:repair:clock-report";
/// The prefix of the keys which show that a member has been given another's fencing counters.
pub(crate) const RECEIPT_PREFIX: &[u8] = b"redlock-proxy:repair:counters:";
/// The lasting copy of a grace period's marker.
const GRACE_KEY: &[u8] = b"redlock-proxy:grace";
/// A lease of the proxies that have no quorum without this member's grace period.
pub(crate) const GRACE_NEEDED_KEY: &[u8] = b"redlock-proxy:repair:grace-needed";
/// Shows that some proxy finds the members by Sentinel or host name.
pub(crate) const MOVABLE_KEY: &[u8] = b"redlock-proxy:movable";
pub(crate) const SEAL_KEY: &[u8] = b"redlock-proxy:seal";
/// A key that never exists, on which trial commands find out what a server supports and permits.
const TRIAL_KEY: &[u8] = b"redlock-proxy:trial";

/// The full names of the proxy's own keys on one primary, and the pre-encoded commands that read them.
#[derive(Debug)]
pub(crate) struct OwnKeys {
    /// The configured `key_prefix`, preceded by a hash tag on a cluster.
    pub(crate) prefix: Bytes,
    pub(crate) marker: Bytes,
    pub(crate) members: Bytes,
    pub(crate) incarnations: Bytes,
    pub(crate) seal: Bytes,
    pub(crate) step: Bytes,
    pub(crate) step_report: Bytes,
    pub(crate) grace: Bytes,
    pub(crate) trial: Bytes,
    /// The encoded `TIME` and read of the crash vector, which follow the operations of every batch.
    pub(crate) read_clock_and_vector: Bytes,
    /// The encoded read that follows those.
    pub(crate) read_marker: Bytes,
    /// Whether the server refuses a command that names several of the proxy's own keys. A Redis Cluster of one shard
    /// does so, because those keys are in different hash slots.
    is_cross_slot: AtomicBool,
}

impl OwnKeys {
    /// `slot` is the primary's hash slot, if it is on a cluster.
    pub(crate) fn new(key_prefix: &[u8], slot: Option<u16>) -> Self {
        let prefix: Bytes = [slot.map_or_default(slot::hash_tag).as_bytes(), key_prefix].concat().into();
        let full = |name: &[u8]| Bytes::from([&prefix, name].concat());
        let [marker, members, incarnations, trial] = [MARKER_KEY, MEMBERS_KEY, INCARNATIONS_KEY, TRIAL_KEY].map(full);
        let encoded = |reads: &[&[&[u8]]]| {
            let mut encoded = BytesMut::new();
            for read in reads {
                encode_request(read, &mut encoded);
            }
            encoded.freeze()
        };
        // While a slot migrates, its master refuses every command that names an absent key.
        let vector: &[&[u8]] =
            if slot.is_some() { &[b"MGET", &incarnations, &trial] } else { &[b"GET", &incarnations] };
        Self {
            read_clock_and_vector: encoded(&[&[b"TIME"], vector]),
            read_marker: encoded(&[&[b"GET", &marker]]),
            seal: full(SEAL_KEY),
            step: full(STEP_KEY),
            step_report: full(STEP_REPORT_KEY),
            grace: full(GRACE_KEY),
            is_cross_slot: AtomicBool::new(false),
            prefix,
            marker,
            members,
            incarnations,
            trial,
        }
    }

    pub(crate) fn full(&self, name: &[u8]) -> Vec<u8> {
        [&self.prefix, name].concat()
    }

    pub(crate) fn encode_keys(&self, names: &[impl AsRef<[u8]>], out: &mut BytesMut) {
        for name in names {
            write_bulk([&self.prefix, name.as_ref()], out);
        }
    }

    pub(crate) fn set_cross_slot(&self, is_refused: bool) {
        self.is_cross_slot.store(is_refused, Ordering::Relaxed);
    }

    /// Whether the server has accepted a command with keys from different hash slots, as no real cluster does.
    pub(crate) fn ignores_slots(&self) -> bool {
        !self.is_cross_slot.load(Ordering::Relaxed) && !self.prefix.contains(&b'{')
    }

    /// Encodes the start of an `EVAL` of a script with several keys. The caller must append that many `keys`, and then
    /// that many `arguments`.
    ///
    /// A cluster of one shard refuses declared keys from different slots, but lets a script reach every key that it
    /// stores. There the keys are passed as arguments, so that their names are the same as on a standalone server.
    pub(crate) fn encode_eval(&self, script: &Script, keys: usize, arguments: usize, out: &mut BytesMut) {
        let is_cross_slot = self.is_cross_slot.load(Ordering::Relaxed);
        write_header(b'*', (3 + usize::from(is_cross_slot) + keys + arguments) as u64, out);
        write_bulk([b"EVAL".as_slice()], out);
        if is_cross_slot {
            write_bulk([UNDECLARED_KEYS, KEYS_FROM_ARGUMENTS.as_bytes(), script.source().as_bytes()], out);
            write_bulk([b"0".as_slice()], out);
        } else {
            write_bulk([script.source().as_bytes()], out);
        }
        write_bulk([itoa::Buffer::new().format(keys).as_bytes()], out);
    }

    /// Encodes a whole call, whose keys have these `names`.
    pub(crate) fn call(&self, script: &Script, names: &[impl AsRef<[u8]>], arguments: &[impl AsRef<[u8]>]) -> BytesMut {
        let mut out = BytesMut::new();
        self.encode_eval(script, names.len(), arguments.len(), &mut out);
        self.encode_keys(names, &mut out);
        for argument in arguments {
            write_bulk([argument.as_ref()], &mut out);
        }
        out
    }

    /// The lease outlasts a late renewal of the marker.
    pub(crate) fn encode_grace_needed(&self, out: &mut BytesMut) {
        let lease_ms = (GRACE_RENEWAL * 5 / 2).as_millis().to_string();
        encode_request(&[b"SET", &self.full(GRACE_NEEDED_KEY), b"1", b"PX", lease_ms.as_bytes()], out);
    }

    pub(crate) fn encode_step(&self, step: StoredStep, clock: WallClock, out: &mut BytesMut) {
        let times = [step.gain.as_micros(), step.left.as_micros(), step.left.as_micros() + u128::from(clock.micros)];
        let mut arguments = times.map(|micros| micros.div_ceil(1_000).to_string()).to_vec();
        arguments.extend(step.span.into_iter().flat_map(span_arguments));
        out.extend_from_slice(&self.call(&STORE_STEP, &[STEP_KEY, STEP_REPORT_KEY], &arguments));
    }

    pub(crate) fn encode_refutation(&self, span: StepSpan, out: &mut BytesMut) {
        out.extend_from_slice(&self.call(&REFUTE_STEP, &[STEP_KEY, STEP_REPORT_KEY], &span_arguments(span)));
    }

    /// Encodes the compare-and-set from `found` to `written`.
    pub(crate) fn encode_marking(
        &self,
        found: &MemberKeys,
        written: &MemberKeys,
        carries_seal: bool,
        out: &mut BytesMut,
    ) {
        let change = Resource::of_change();
        let keys = [MARKER_KEY, MEMBERS_KEY, INCARNATIONS_KEY, change.as_bytes(), GRACE_KEY, SEAL_KEY];
        let is_in_grace =
            |marks: &MemberKeys| marks.marker.as_ref().map_or(marks.members.is_some(), |it| it.ends_with(b" grace"));
        let keys = &keys[..if carries_seal { 6 } else { 4 + usize::from(is_in_grace(found) || is_in_grace(written)) }];
        let values = [found, written].map(|it| [&it.marker, &it.members, &it.incarnations]);
        let values = values.map(|marks| marks.map(|value| value.as_deref().unwrap_or_default()));
        out.extend_from_slice(&self.call(&MARK, keys, values.as_flattened()));
    }
}

fn span_arguments(span: StepSpan) -> [String; 2] {
    [span.from_ms.to_string(), span.to_ms.to_string()]
}

/// Returns what follows [`GUARD_PREFIX`] in the guard key for `part` of a token. A collision only makes two repairs take turns.
pub(crate) fn guard_hash(lock: &[u8], part: &[u8]) -> String {
    format!("{:016x}", xxh64(part, xxh64(lock, 0)))
}
