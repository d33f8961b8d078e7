//! Encodes the script calls of a refill. No I/O.

use bytes::{Bytes, BytesMut};

use super::{CLAIM_KEY, Edit, RefillProgress, RefillScope, Stored, is_same_group};
use crate::limits::{HOLDER_BYTES, REFILL_READERS, REFILL_READERS_PER_READ};
use crate::lock::{RESERVED_PREFIX, Resource};
use crate::primary::own_keys::{INCARNATIONS_KEY, MARKER_KEY, OwnKeys};
use crate::primary::scripts::{REFILL_CLAIM, REFILL_FINISH, REFILL_READ, REFILL_WRITE};
use crate::primary::{Marker, MarkerState};
use crate::protocol::{Answer, write_bulk};

/// What a [`read`] has found under one key.
pub(super) struct Read {
    pub(super) stored: Stored,
    /// The expiry from which on readers have yet to be read, on the server's clock.
    pub(super) continues_at: Option<i64>,
}

/// Returns the call that reads these keys. It skips the readers that expire before `from`.
pub(super) fn read(keys: &OwnKeys, names: &[&Bytes], from: Option<i64>) -> BytesMut {
    let mut arguments = vec![keys.full(Resource::of_change().as_bytes())];
    arguments.extend([HOLDER_BYTES, REFILL_READERS, REFILL_READERS_PER_READ].map(|it| it.to_string().into_bytes()));
    arguments.push(from.map_or("-inf".into(), |expiry| expiry.to_string().into_bytes()));
    keys.call(&REFILL_READ, names, &arguments)
}

/// Parses the reply to a [`read`], which covers at least one key. Returns `None` if it is malformed.
pub(super) fn parse_reads(answer: Answer) -> Option<Vec<Read>> {
    let Answer::Array(elements) = answer else { return None };
    let mut elements = elements.into_iter();

    let mut reads = Vec::new();
    while let Some((left, mut found)) = elements.next().zip(elements.next()) {
        let continues_at = take_continuation(&mut found);
        reads.push(Read { stored: parse_stored(&left, found)?, continues_at });
    }
    Some(reads).filter(|reads| !reads.is_empty())
}

/// Removes the expiry that follows an incomplete list of readers.
fn take_continuation(found: &mut Answer) -> Option<i64> {
    let Answer::Array(members) = found else { return None };
    let is_odd = members.len() % 2 == 1;
    let Answer::Integer(expiry) = members.pop_if(|_| is_odd)? else { return None };
    Some(expiry)
}

/// Parses one key's remaining ttl (`left`) and content (`found`).
fn parse_stored(left: &Answer, found: Answer) -> Option<Stored> {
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
            let mut readers: Vec<_> = members.chunks(2).map(member).collect::<Option<_>>()?;
            readers.sort_unstable();
            Some(Stored::Set(readers, millis(left)?))
        }
        _ => None,
    }
}

/// Appends the call that applies `edits`, and returns the name of the key for each character of its result.
pub(super) fn write<'a>(
    keys: &OwnKeys,
    marker: &Marker,
    scope: RefillScope,
    edits: &'a [(Bytes, Edit)],
    call: &mut BytesMut,
) -> Vec<&'a Bytes> {
    let groups = || edits.chunk_by(is_same_group);
    let names: Vec<&Bytes> = groups().map(|group| &group[0].0).collect();
    keys.encode_eval(&REFILL_WRITE, 1 + names.len(), 3 + 2 * names.len() + 2 * edits.len(), call);
    keys.encode_keys(&[MARKER_KEY], call);
    keys.encode_keys(&names, call);
    write_bulk([&marker.encode()[..]], call);
    keys.encode_keys(&[if scope == RefillScope::Everything { b"" } else { RESERVED_PREFIX }], call);
    encode_number(HOLDER_BYTES, call);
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
                write_bulk([kind.as_bytes()], call);
                encode_number(group.len(), call);
            }
            encode_number(life_ms, call);
            write_bulk([value], call);
        }
    }
    names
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
