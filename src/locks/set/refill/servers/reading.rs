//! Lists and reads keys for a refill.
//!
//! One request covers any number of keys, but each of its commands only a few, so that the server serves others in between.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use super::{RefillWire, bulk, elements, encoded};
use crate::limits::{HOLDER_BYTES, REFILL_MGET_BATCH, REFILL_READ_BATCH, REFILL_REPLY_BYTES};
use crate::lock::NodeId;
use crate::primary::NoVoteReason;
use crate::primary::discovery::slot;
use crate::primary::link::barrier::BARRIER;
use crate::primary::own_keys::MARKER_KEY;
use crate::primary::reason::{is_wrong_type, unexpected};
use crate::protocol::{Answer, encode_request, write_bulk, write_header};
use crate::set::key_scan::escaped;
use crate::set::refill::calls::{self, Read};
use crate::set::refill::paging::Scan;
use crate::set::refill::{Refilled, Stored};

/// The longest reply to an `MGET` of tokens.
const MGET_REPLY_BYTES: usize = 2 * REFILL_MGET_BATCH * HOLDER_BYTES;

/// What is known of the strings' lengths, which are read to avoid fetching an application's large values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Lengths {
    #[default]
    ShortSoFar,
    SomeAreLong,
    /// All keys have been seen, so `MGET` can do without `STRLEN`. A string that has grown since is merely fetched in vain.
    AllShort,
}

impl RefillWire {
    /// Runs `survey`, which reads the strings of all keys. If none is long, later reads save a command for each key.
    pub(crate) async fn learn_lengths(&self, survey: impl Future<Output = Refilled<()>>) -> Refilled<()> {
        self.session().lengths = Lengths::ShortSoFar;
        survey.await?;

        let lengths = &mut self.session().lengths;
        if *lengths == Lengths::ShortSoFar {
            *lengths = Lengths::AllShort;
        }
        Ok(())
    }

    /// Returns the next page of key names, which is empty once the scan is done. The names may be slices of the whole
    /// reply, so copy any that are kept for long.
    pub(in crate::set::refill) async fn scan(&self, scan: &mut Scan) -> Refilled<Vec<Bytes>> {
        let (node, Some(cursor)) = (scan.node, scan.cursor) else { return Ok(Vec::new()) };
        if cursor == 0 && scan.listed.is_none() {
            scan.listed = self.list_slot(node).await?;
        }

        let page_size = scan.next_page_size(&self.session().delays);
        if let Some(names) = &mut scan.listed {
            let page = names.split_off(names.len().saturating_sub(page_size));
            scan.cursor.take_if(|_| names.is_empty());
            return Ok(page);
        }

        let prefix = &self.keys(node).prefix;
        let pattern = [&escaped(prefix)[..], b"*"].concat();
        let cursor = cursor.to_string();
        let count = page_size.to_string();
        let command = encoded(&[b"SCAN", cursor.as_bytes(), b"MATCH", &pattern, b"COUNT", count.as_bytes()]);
        let page = |answer| {
            let Ok([Answer::Bulk(next), Answer::Array(keys)]) = <[Answer; 2]>::try_from(elements(answer)) else {
                return None;
            };
            let name = |key| bulk(key).filter(|key| key.len() >= prefix.len()).map(|key| key.slice(prefix.len()..));
            Some((str::from_utf8(&next).ok()?.parse().ok()?, keys.into_iter().map(name).collect::<Option<_>>()?))
        };
        let (next, names): (u64, Vec<Bytes>) =
            page(self.request(node, "SCAN", &command).await?).ok_or_else(|| self.failed(node, unexpected()))?;
        scan.cursor = (next != 0).then_some(next);

        // A scan that misses the marker would miss locks too.
        scan.has_shown_marker |= names.iter().any(|name| name == MARKER_KEY);
        if scan.is_done() && !scan.has_shown_marker {
            return Err(self.failed(node, NoVoteReason::Other("SCAN does not list all keys".into())));
        }
        Ok(names)
    }

    /// Lists the keys of a primary that is one hash slot of a cluster, without visiting the shard's other keys. Returns
    /// `None` if `SCAN` must be used instead.
    async fn list_slot(&self, node: NodeId) -> Refilled<Option<Vec<Bytes>>> {
        let Some(slot) = self.servers[node.index()].locator.address.slot() else { return Ok(None) };
        let [subcommand, slot, count] = slot::list_keys(slot);
        let list = encoded(&[b"CLUSTER", subcommand.as_bytes(), slot.as_bytes(), count.as_bytes()]);
        let all = self.pipeline(node, &list, 1, REFILL_REPLY_BYTES).await?.into_iter().flat_map(elements);
        let names = slot::own_names(all.filter_map(bulk).collect(), &self.keys(node).prefix);
        Ok(names.filter(|names| names.iter().any(|name| name == MARKER_KEY)))
    }

    /// Reads the value and remaining ttl of each key. To bound the work it may leave keys unread, but never the first.
    pub(crate) async fn read(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<Option<Stored>>> {
        let mut found = self.read_by_mget(node, names).await?;
        let others: Vec<usize> = (0..names.len()).filter(|index| found[*index].is_none()).collect();
        let chunks = || others.chunks(REFILL_READ_BATCH);

        let mut commands = BytesMut::new();
        for chunk in chunks() {
            commands.extend_from_slice(&calls::read(self.keys(node), &select(names, chunk), None));
        }
        let answers = self.requests(node, "EVAL", &commands, chunks().len()).await?;

        for (chunk, answer) in chunks().zip(answers) {
            let reads = calls::parse_reads(answer).ok_or_else(|| self.failed(node, unexpected()))?;
            for (index, read) in chunk.iter().zip(reads) {
                found[*index] = Some(self.with_all_readers(node, &names[*index], read).await?);
            }
        }
        Ok(found)
    }

    /// Like [`read`](Self::read), but leaves no key unread.
    pub(crate) async fn read_all(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<Stored>> {
        let mut found = self.read(node, names).await?;
        loop {
            let unread: Vec<usize> = (0..names.len()).filter(|index| found[*index].is_none()).collect();
            if unread.is_empty() {
                return Ok(found.into_iter().flatten().collect());
            }

            let unread_names: Vec<Bytes> = select(names, &unread).into_iter().cloned().collect();
            for (index, stored) in unread.iter().zip(self.read(node, &unread_names).await?) {
                found[*index] = stored;
            }
        }
    }

    /// Completes the read of a shared lock that has too many readers for one call.
    ///
    /// Calls proceed by expiry, which a renewal only raises. So a reader that stays may be read twice, but is never missed.
    async fn with_all_readers(&self, node: NodeId, name: &Bytes, mut read: Read) -> Refilled<Stored> {
        if read.continues_at.is_none() {
            return Ok(read.stored);
        }

        let mut readers = BTreeMap::new();
        while let Stored::Set(page, left_ms) = read.stored {
            readers.extend(page);
            let Some(expiry) = read.continues_at else {
                return Ok(Stored::Set(readers.into_iter().collect(), left_ms));
            };

            let answer = self.request(node, "EVAL", &calls::read(self.keys(node), &[name], Some(expiry))).await?;
            let next = calls::parse_reads(answer).and_then(|mut reads| reads.pop());
            let advances = |next: &Read| next.continues_at.is_none_or(|later| later > expiry);
            read = next.filter(advances).ok_or_else(|| self.failed(node, unexpected()))?;
        }
        // All readers have left meanwhile.
        Ok(read.stored)
    }

    /// Reads the value and ttl of string keys with `MGET`, `PTTL` and `MGET` again, at a fraction of a script's cost.
    /// Returns `None` for each key that must be read by script instead: it is not a short string, or it
    /// changed between the commands.
    async fn read_by_mget(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<Option<Stored>>> {
        let short = self.short_strings(node, names).await?;
        let chunks = || short.chunks(REFILL_MGET_BATCH);

        let mut commands = BytesMut::new();
        for keys in chunks().map(|chunk| select(names, chunk)) {
            self.encode(node, b"MGET", &keys, &mut commands);
            encode_request(BARRIER, &mut commands);
            for name in &keys {
                self.encode(node, b"PTTL", &[name], &mut commands);
            }
            encode_request(BARRIER, &mut commands);
            self.encode(node, b"MGET", &keys, &mut commands);
        }
        let answers = self.pipeline(node, &commands, short.len() + 4 * chunks().len(), MGET_REPLY_BYTES).await?;

        let mut found = vec![None; names.len()];
        for (chunk, answers) in chunks().zip(answers.chunks(REFILL_MGET_BATCH + 4)) {
            let [Answer::Array(before), _, left @ .., _, Answer::Array(after)] = answers else {
                self.session().needs_scripts = true;
                continue;
            };
            for (((index, before), left), after) in chunk.iter().zip(before).zip(left).zip(after) {
                found[*index] = unchanged_string(before, left, after);
            }
        }
        Ok(found)
    }

    /// Reads only the string value of each key, without its ttl. An entry is `None` unless the key holds a string short
    /// enough to be a lock token.
    pub(crate) async fn strings(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<Option<Bytes>>> {
        let short = self.short_strings(node, names).await?;
        let chunks = || short.chunks(REFILL_MGET_BATCH);

        let mut commands = BytesMut::new();
        for chunk in chunks() {
            self.encode(node, b"MGET", &select(names, chunk), &mut commands);
        }
        let answers = self.pipeline(node, &commands, chunks().len(), MGET_REPLY_BYTES).await?;

        let mut found = vec![None; names.len()];
        for (chunk, answer) in chunks().zip(answers) {
            self.session().needs_scripts |= !matches!(answer, Answer::Array(_));
            for (index, value) in chunk.iter().zip(elements(answer)) {
                found[*index] = bulk(value);
            }
        }
        Ok(found)
    }

    /// Returns the indexes of the `names` that `MGET` may read: all but long strings and other types. Returns an empty
    /// list if `MGET` has failed since the refill began, so that keys are read by script instead.
    async fn short_strings(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<usize>> {
        if names.is_empty() || self.session().needs_scripts {
            return Ok(Vec::new());
        }
        let all = 0..names.len();
        if self.session().lacks_strlen || self.session().lengths == Lengths::AllShort {
            return Ok(all.collect());
        }

        let mut commands = BytesMut::new();
        for name in names {
            self.encode(node, b"STRLEN", &[name], &mut commands);
        }
        let lengths = self.pipeline(node, &commands, names.len(), HOLDER_BYTES).await?;
        if lengths.iter().any(|length| matches!(length, Answer::Error(error) if !is_wrong_type(error))) {
            self.session().lacks_strlen = true;
            return Ok(all.collect());
        }

        let is_long =
            |length: &Answer| matches!(length, Answer::Integer(bytes) if bytes.unsigned_abs() > HOLDER_BYTES as u64);
        if lengths.iter().any(is_long) {
            self.session().lengths = Lengths::SomeAreLong;
        }
        Ok(all.filter(|index| matches!(lengths[*index], Answer::Integer(_)) && !is_long(&lengths[*index])).collect())
    }

    /// Returns the `PTTL` of each key.
    pub(crate) async fn ttls(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<i64>> {
        let mut commands = BytesMut::new();
        for name in names {
            self.encode(node, b"PTTL", &[name], &mut commands);
        }

        let ttl =
            |answer| if let Answer::Integer(ttl) = answer { Ok(ttl) } else { Err(self.failed(node, unexpected())) };
        self.pipeline(node, &commands, names.len(), HOLDER_BYTES).await?.into_iter().map(ttl).collect()
    }

    /// Appends a `command` whose arguments are the keys that have these `names` on the primary `node`.
    fn encode(&self, node: NodeId, command: &[u8], names: &[&Bytes], out: &mut BytesMut) {
        write_header(b'*', 1 + names.len() as u64, out);
        write_bulk([command], out);
        self.keys(node).encode_keys(names, out);
    }
}

fn select<'a>(names: &'a [Bytes], indexes: &[usize]) -> Vec<&'a Bytes> {
    indexes.iter().map(|index| &names[*index]).collect()
}

/// Combines the replies to `MGET`, `PTTL` and a second `MGET` for one key. Returns `None` if the value changed or is
/// not a short string with a ttl, so that the key must be read atomically by the script that reads. Other clients may
/// write between the three commands, and one record's ttl must not be paired with another's value.
fn unchanged_string(before: &Answer, left: &Answer, after: &Answer) -> Option<Stored> {
    match (before, left) {
        (_, Answer::Integer(-2)) => Some(Stored::Nothing),
        (Answer::Bulk(value), Answer::Integer(left)) if before == after && value.len() <= HOLDER_BYTES => {
            Some(Stored::Text(value.clone(), u64::try_from(*left).ok()?))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
