//! Encodes the script calls of a refill. No I/O.

use bytes::{Bytes, BytesMut};

use super::{CLAIM_KEY, Edit, RefillProgress, RefillScope, Stored, is_same_group};
use crate::limits::{HOLDER_BYTES, REFILL_READERS, REFILL_READERS_PER_READ};
use crate::lock::{RESERVED_PREFIX, Resource};
use crate::primary::own_keys::{INCARNATIONS_KEY, MARKER_KEY, OwnKeys};
use crate::primary::scripts::{REFILL_CLAIM, REFILL_FINISH, REFILL_READ, REFILL_WRITE};
use crate::primary::{Marker, MarkerState};
use crate::protocol::{Answer, write_bulk};

pub(super) fn read(keys: &OwnKeys, names: &[&Bytes]) -> BytesMut {
    let limits = [HOLDER_BYTES, REFILL_READERS, REFILL_READERS_PER_READ].map(|limit| limit.to_string().into_bytes());
    keys.call(&REFILL_READ, names, &[&[keys.full(Resource::of_change().as_bytes())][..], &limits].concat())
}

/// Parses one key's remaining ttl (`left`) and content (`found`) from the reply to the [`read`] call. Returns `None`
/// if they are malformed.
pub(super) fn parse_read(left: &Answer, found: Answer) -> Option<Stored> {
    let millis = |left: &Answer| {
        if let Answer::Integer(left) = left { Some(u64::try_from(*left).unwrap_or(0)) } else { None }
    };
    let member = |pair: &[Answer]| match pair {
        [Answer::Bulk(token), left] => Some((token.clone(), millis(left)?)),
        _ => None,
    };
    match found {
        Answer::Integer(0) => Some(Stored::Nothing),
        Answer::Integer(1) => Some(Stored::Other(millis(left)?)),
        // No lock lacks an expiry.
        Answer::Integer(2) if *left == Answer::Integer(-1) => Some(Stored::Nothing),
        Answer::Integer(2) => Some(Stored::Data),
        Answer::Bulk(value) => Some(Stored::Text(value, millis(left)?)),
        Answer::Array(members) => {
            Some(Stored::Set(members.chunks(2).map(member).collect::<Option<_>>()?, millis(left)?))
        }
        _ => None,
    }
}

/// Returns the call that applies `edits`, and the name of the key for each character of its result.
pub(super) fn write<'a>(
    keys: &OwnKeys,
    marker: &Marker,
    scope: RefillScope,
    edits: &'a [(Bytes, Edit)],
) -> (BytesMut, Vec<&'a Bytes>) {
    let groups = || edits.chunk_by(is_same_group);
    let names: Vec<&Bytes> = groups().map(|group| &group[0].0).collect();
    let mut call = BytesMut::new();
    keys.encode_eval(&REFILL_WRITE, 1 + names.len(), 3 + 2 * names.len() + 2 * edits.len(), &mut call);
    keys.encode_keys(&[MARKER_KEY], &mut call);
    keys.encode_keys(&names, &mut call);
    write_bulk([&marker.encode()[..]], &mut call);
    keys.encode_keys(&[if scope == RefillScope::Everything { b"" } else { RESERVED_PREFIX }], &mut call);
    encode_number(HOLDER_BYTES, &mut call);
    for group in groups() {
        for (index, (_, edit)) in group.iter().enumerate() {
            let mut digits = itoa::Buffer::new();
            let (kind, value, life_ms): (_, &[u8], _) = match edit {
                Edit::Put(value, life_ms) => ("put", value, *life_ms),
                Edit::PutReader(token, life_ms) => ("join", token, *life_ms),
                Edit::Offer(value, life_ms) => ("offer", value, *life_ms),
                Edit::OfferReader(token, life_ms) => ("visit", token, *life_ms),
                Edit::Prolong(life_ms) => ("prolong", b"", *life_ms),
                Edit::ProlongReader(token, life_ms) => ("stay", token, *life_ms),
                Edit::Raise(number, life_ms) => ("raise", digits.format(*number).as_bytes(), *life_ms),
                Edit::Promise(value) => ("keep", value, 0),
                Edit::Delete(value, _) => ("delete", value, 0),
                Edit::DeleteReader(token, _) => ("leave", token, 0),
            };
            if index == 0 {
                write_bulk([kind.as_bytes()], &mut call);
                encode_number(group.len(), &mut call);
            }
            encode_number(life_ms, &mut call);
            write_bulk([value], &mut call);
        }
    }
    (call, names)
}

/// Takes or renews the claim of the proxy `id` for `life_ms`.
pub(super) fn claim(keys: &OwnKeys, marker: &Marker, id: &str, progress: RefillProgress, life_ms: u64) -> BytesMut {
    let RefillProgress { copied, locks, disputed, left } = progress;
    let progress = format!("{copied} {locks} {disputed} {}", left.as_millis());
    let words = [marker.to_string(), format!("{:032x}", marker.epoch.0), id.to_owned(), progress, life_ms.to_string()];
    keys.call(&REFILL_CLAIM, &[MARKER_KEY, CLAIM_KEY], &words)
}

pub(super) fn finish(keys: &OwnKeys, marker: &Marker, age: String) -> BytesMut {
    let sound = Marker { state: MarkerState::Sound, ..marker.clone() };
    keys.call(
        &REFILL_FINISH,
        &[MARKER_KEY, CLAIM_KEY, INCARNATIONS_KEY],
        &[marker.encode(), sound.encode(), age.into()],
    )
}

fn encode_number(number: impl itoa::Integer, out: &mut BytesMut) {
    write_bulk([itoa::Buffer::new().format(number).as_bytes()], out);
}
