//! The membership record, which every member stores under `redlock-proxy:members`.
//!
//! The format is `1 <generation> <name> …`, with the names sorted. A `+` prefix marks the newcomer: the member added by
//! this generation, which is given the record only once the previous members can no longer form a quorum. In each
//! member's copy, an `=` prefix marks its own name, so that proxies that reach it under another address can identify
//! it.
//!
//! To reset a set, stop all proxies, delete `redlock-proxy:marker`, `redlock-proxy:members` and `redlock-proxy:change`
//! on every primary, and start the proxies. Held locks are kept, and new ones wait for `max_ttl_ms`.
//!
//! A member's name is its `name`, or its address, in the proxy that added it. On a cluster it is `slot:<N>`. If a primary has a
//! marker of version 1 but no record, a proxy writes generation 1.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use sha2::{Digest as _, Sha256};

use super::change::MemberChange;
use super::marker::Marker;
use crate::limits::{MEMBER_NAME_BYTES, PRIMARIES};
use crate::lock::Quorum;

/// The format version, which is the first word of a stored membership record.
const VERSION: &str = "1";

/// In a stored membership record, the prefix of the name of the member that the last change added.
const NEWCOMER: char = '+';

/// In a stored membership record, the prefix of the name of the member that stores this copy.
const OWN: char = '=';

/// The characters that are percent-encoded when a primary's address is used as its member name.
const CODED: AsciiSet = CONTROLS.add(b' ').add(b'%').add(b'+').add(b'=');

/// The name by which all proxies of a set identify a primary: its configured address, or an explicit `name`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<str>);

impl Name {
    /// Returns `None` unless `name` [can be stored](is_member_name) in a membership record.
    pub fn new(name: &str) -> Option<Self> {
        is_member_name(name).then(|| Self(name.into()))
    }

    /// Derives a primary's default name from its address. Invalid characters, such as a space in a socket path, are
    /// percent-encoded. If the result is too long, the address's SHA-256 digest is used instead.
    pub fn of_address(address: &str) -> Self {
        let coded = utf8_percent_encode(address, &CODED).to_string();
        let digest =
            || Sha256::digest(address).iter().fold("sha256:".to_owned(), |text, byte| text + &format!("{byte:02x}"));
        Self::new(&coded).unwrap_or_else(|| Self(digest().into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A membership record: the names of a set's members, and a generation number that increases with each change.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Members {
    generation: u64,
    /// The members' names, sorted and without duplicates.
    names: Arc<[Name]>,
    newcomer: Option<Name>,
}

impl Members {
    /// Creates a new set's first membership record. Returns `None` unless there are 1 to 9 names, all distinct.
    pub fn first(names: impl IntoIterator<Item = Name>) -> Option<Self> {
        Self::new(1, names.into_iter().collect(), None)
    }

    /// Equivalent to `==`, but does not compare the names if one record is a clone of the other. Every batch of lock
    /// operations makes this comparison several times.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        (self.generation, &self.newcomer) == (other.generation, &other.newcomer)
            && (Arc::ptr_eq(&self.names, &other.names) || self.names == other.names)
    }

    fn new(generation: u64, mut names: Vec<Name>, newcomer: Option<Name>) -> Option<Self> {
        names.sort_unstable();
        let is_set = names.windows(2).all(|pair| pair[0] != pair[1]);
        (is_set && (1..=PRIMARIES).contains(&names.len())).then(|| Self { generation, names: names.into(), newcomer })
    }

    /// Whether the number of members stated in a primary's `marker` is consistent with this membership record. Once the
    /// membership has changed, any number is accepted: the two keys are read one after the other, so either may be the
    /// newer.
    pub fn fit(&self, marker: &Marker) -> bool {
        self.generation > 1 || marker.total == self.names.len()
    }

    /// Parses a membership record as used in Paxos proposals, where no name is marked as the storing member's own.
    /// Returns `None` if no proxy of this version could have written it.
    pub fn parse(value: &[u8]) -> Option<Self> {
        Self::read(value).filter(|(_, own)| own.is_none()).map(|(members, _)| members)
    }

    /// Parses the copy that a member stores, and returns it with that member's name.
    pub fn parse_kept(value: &[u8]) -> Option<(Self, Name)> {
        Self::read(value).and_then(|(members, own)| Some((members, own?)))
    }

    fn read(value: &[u8]) -> Option<(Self, Option<Name>)> {
        let mut words = core::str::from_utf8(value).ok()?.split(' ');
        let is_known_version = words.next()? == VERSION;
        let generation = words.next()?.parse().ok().filter(|generation| *generation > 0)?;
        let mut names = Vec::new();
        let mut newcomer = None;
        let mut own = None;
        for word in words {
            let bare = word.strip_prefix(NEWCOMER).unwrap_or(word);
            let name = Name::new(bare.strip_prefix(OWN).unwrap_or(bare))?;
            newcomer = newcomer.or_else(|| word.starts_with(NEWCOMER).then(|| name.clone()));
            own = own.or_else(|| bare.starts_with(OWN).then(|| name.clone()));
            names.push(name);
        }
        // Accept only the canonical encoding: no second `+`, unsorted names or leading zeros.
        let members = Self::new(generation, names, newcomer)?;
        (is_known_version && members.text(own.as_ref()) == value).then_some((members, own))
    }

    /// Encodes the membership record for a Paxos proposal, with no name marked as the storing member's own.
    pub fn encode(&self) -> Bytes {
        self.text(None)
    }

    /// Encodes the copy of this membership record that is stored on the member `own`, with that member's name marked.
    pub fn encode_for(&self, own: &Name) -> Bytes {
        self.text(Some(own))
    }

    fn text(&self, own: Option<&Name>) -> Bytes {
        let mut text = format!("{VERSION} {}", self.generation);
        for name in &*self.names {
            text.push(' ');
            text.extend(self.is_newcomer(name).then_some(NEWCOMER));
            text.extend((own == Some(name)).then_some(OWN));
            text.push_str(name.as_str());
        }
        text.into_bytes().into()
    }

    /// Starts at 1, and increases with each membership change.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The member names, sorted.
    pub fn names(&self) -> &[Name] {
        &self.names
    }

    pub fn contains(&self, name: &Name) -> bool {
        self.names.contains(name)
    }

    /// Whether `name` was added by the change that produced this membership.
    pub fn is_newcomer(&self, name: &Name) -> bool {
        self.newcomer.as_ref() == Some(name)
    }

    /// Whether the change that produced this membership added a member.
    pub fn has_newcomer(&self) -> bool {
        self.newcomer.is_some()
    }

    /// Returns the membership record with which an operator restarts the set. It skips a generation number, so that
    /// every member treats it as a missed change and is quarantined. Returns `None` unless there are 1 to 9 distinct
    /// names.
    pub fn restarted_with(&self, names: Vec<Name>) -> Option<Self> {
        Self::new(self.generation.checked_add(2)?, names, None)
    }

    /// Returns the majority of all members, whether or not they are configured or reachable.
    pub fn quorum(&self) -> Quorum {
        Quorum::majority(self.names.len()).expect("1 to 9 members")
    }

    /// Returns the next generation, or `None` if the name to add is already a member, the name to remove is not, no
    /// current member would remain, or there would be too many.
    pub fn after(&self, change: &MemberChange) -> Option<Self> {
        let coming = change.coming();
        let going = change.going();
        let stays = |name: &&Name| Some(*name) != going;
        let is_possible = going.is_none_or(|name| self.contains(name)) && self.names.iter().any(|name| stays(&name));
        let names = self.names.iter().filter(stays).chain(coming).cloned().collect();
        Self::new(self.generation.checked_add(1)?, names, coming.cloned()).filter(|_| is_possible)
    }

    /// Whether `next` is the result of a single change to these members.
    pub fn leads_to(&self, next: &Self) -> bool {
        let change = MemberChange::next(self, next.names(), |_| true);
        change.and_then(|change| self.after(&change)).as_ref() == Some(next)
    }
}

/// Formats only the names, for messages.
impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names.iter().map(Name::as_str).collect::<Vec<_>>().join(", "))
    }
}

/// Whether `name` is a single word that can be stored in a membership record.
pub fn is_member_name(name: &str) -> bool {
    let is_one_word = !name.is_empty() && !name.contains(|c: char| c.is_whitespace() || c.is_control());
    is_one_word && !name.starts_with(['+', '=']) && name.len() <= MEMBER_NAME_BYTES
}

#[cfg(test)]
mod tests;
