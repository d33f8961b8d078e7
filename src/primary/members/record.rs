//! The members of a set, as the record `redlock-proxy:members` on each of them says it.
//!
//! `1 <generation> <name> …`, the names in order. One may have a `+` in front: the one that this generation has brought,
//! which is given the record only when the former members can make no quorum any more. And each member has an `=` before its
//! own name: proxies that reach it under another address know it by that.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use sha2::{Digest as _, Sha256};

use super::super::marker::Marker;
use super::change::MemberChange;
use crate::config::is_member_name;
use crate::limits::PRIMARIES;
use crate::lock::Quorum;

/// The version that stands first.
const VERSION: &str = "1";

/// What stands before the name of the newcomer.
const NEWCOMER: char = '+';

/// What stands before the name of the member that keeps the record.
const OWN: char = '=';

/// What is written as a code in an address that is a name.
const CODED: AsciiSet = CONTROLS.add(b' ').add(b'%').add(b'+').add(b'=');

/// By what a primary is known to every proxy of its set: its address as it was configured, or the name given with it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<str>);

impl Name {
    /// `None` for what cannot stand in a record: nothing, blanks, control characters, `+` or `=` in front, too many bytes.
    pub fn new(name: &str) -> Option<Self> {
        is_member_name(name).then(|| Self(name.into()))
    }

    /// The name of a primary that was given none: its address. What cannot stand in a record, as a blank in a socket's path,
    /// is written as a code; of what would be too long the digest is taken.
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

/// Who belongs to a set, since one change and until the next.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Members {
    generation: u64,
    /// In order, each once.
    names: Arc<[Name]>,
    newcomer: Option<Name>,
}

impl Members {
    /// The first members of a set. `None` unless these are 1 to 9, all different.
    pub fn first(names: impl IntoIterator<Item = Name>) -> Option<Self> {
        Self::new(1, names.into_iter().collect(), None)
    }

    fn new(generation: u64, mut names: Vec<Name>, newcomer: Option<Name>) -> Option<Self> {
        names.sort_unstable();
        let is_set = names.windows(2).all(|pair| pair[0] != pair[1]);
        (is_set && (1..=PRIMARIES).contains(&names.len())).then(|| Self { generation, names: names.into(), newcomer })
    }

    /// Whether this marker may lie beside the record. Of a set that has changed either may be the newer one: they are read one
    /// after the other.
    pub fn fit(&self, marker: &Marker) -> bool {
        self.generation > 1 || marker.total == self.names.len()
    }

    /// `None` for what no proxy of this version has written.
    pub fn parse(value: &[u8]) -> Option<Self> {
        Self::read(value).filter(|(_, own)| own.is_none()).map(|(members, _)| members)
    }

    /// The record as one of the members keeps it, and which of them that is.
    pub fn parse_kept(value: &[u8]) -> Option<(Self, Name)> {
        Self::read(value).and_then(|(members, own)| Some((members, own?)))
    }

    fn read(value: &[u8]) -> Option<(Self, Option<Name>)> {
        let mut words = std::str::from_utf8(value).ok()?.split(' ');
        let is_ours = words.next()? == VERSION;
        let generation = words.next()?.parse().ok().filter(|generation| *generation > 0)?;
        let (mut names, mut newcomer, mut own) = (Vec::new(), None, None);
        for word in words {
            let bare = word.strip_prefix(NEWCOMER).unwrap_or(word);
            let name = Name::new(bare.strip_prefix(OWN).unwrap_or(bare))?;
            newcomer = newcomer.or_else(|| word.starts_with(NEWCOMER).then(|| name.clone()));
            own = own.or_else(|| bare.starts_with(OWN).then(|| name.clone()));
            names.push(name);
        }
        // What is written has one form: two `+`, another order, a zero in front are not of ours.
        let members = Self::new(generation, names, newcomer)?;
        (is_ours && members.text(own.as_ref()) == value).then_some((members, own))
    }

    /// The record where it belongs to nobody: in a proposal.
    pub fn encode(&self) -> Bytes {
        self.text(None)
    }

    /// The record as the member of this name keeps it.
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

    /// Which one this is: 1 for the first members of a set, one more with each change.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// In order.
    pub fn names(&self) -> &[Name] {
        &self.names
    }

    pub fn contains(&self, name: &Name) -> bool {
        self.names.binary_search(name).is_ok()
    }

    /// Whether this generation has brought it.
    pub fn is_newcomer(&self, name: &Name) -> bool {
        self.newcomer.as_ref() == Some(name)
    }

    /// Whether this generation has brought anybody.
    pub fn has_newcomer(&self) -> bool {
        self.newcomer.is_some()
    }

    /// The members with which the set begins again. A generation is left out, so that nobody takes the record over without a
    /// quarantine. `None` unless these are 1 to 9 different names.
    pub fn begun_again(&self, names: Vec<Name>) -> Option<Self> {
        Self::new(self.generation.checked_add(2)?, names, None)
    }

    /// The majority of the members, not of the primaries that are configured or can be reached.
    pub fn quorum(&self) -> Quorum {
        Quorum::majority(self.names.len()).expect("1 to 9 members")
    }

    /// The members behind one change: the next generation. `None` where it cannot be made: who is to come is there, who
    /// is to go is not, nobody would be left, there would be too many, or everybody would change at once.
    pub fn after(&self, change: &MemberChange) -> Option<Self> {
        let (coming, going) = (change.coming(), change.going());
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

/// For people: the names without the rest.
impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, name) in self.names.iter().enumerate() {
            write!(f, "{}{name}", if place == 0 { "" } else { ", " })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::limits::MEMBER_NAME_BYTES;

    fn name(text: &str) -> Name {
        Name::new(text).expect("one word")
    }

    fn members(text: &str) -> Members {
        Members::parse(text.as_bytes()).expect(text)
    }

    #[test]
    fn the_record_is_one_line_of_names_in_order() {
        let first = Members::first(["c:1", "a:1", "b:1"].map(name)).expect("three names");
        assert_eq!(first.encode(), "1 1 a:1 b:1 c:1");
        let next =
            first.after(&MemberChange::Replace { going: name("b:1"), coming: name("aa:1") }).expect("it is a member");
        assert_eq!(next.encode(), "1 2 a:1 +aa:1 c:1");
        assert_eq!(next.encode_for(&name("aa:1")), "1 2 a:1 +=aa:1 c:1");
        assert_eq!(Members::parse_kept(b"1 2 =a:1 +aa:1 c:1"), Some((next.clone(), name("a:1"))));
        assert!(next.is_newcomer(&name("aa:1")) && !next.is_newcomer(&name("a:1")));
        assert_eq!((next.generation(), next.quorum().needed(), next.to_string().as_str()), (2, 2, "a:1, aa:1, c:1"));
    }

    #[test]
    fn every_address_is_a_name() {
        for (address, name) in [
            ("10.0.0.1:6379", "10.0.0.1:6379"),
            ("[fe80::1%eth0]:6379", "[fe80::1%25eth0]:6379"),
            ("unix:/a b/\u{2003}+=", "unix:/a%20b/%E2%80%83%2B%3D"),
        ] {
            assert_eq!(Name::of_address(address).as_str(), name);
            assert!(Name::new(name).is_some());
        }
        let long = Name::of_address(&"x".repeat(MEMBER_NAME_BYTES + 1));
        assert_eq!(long.as_str().len(), "sha256:".len() + 64);
    }

    #[test]
    fn what_no_proxy_has_written_is_no_record() {
        for text in [
            "",
            "1",
            "1 1",
            "2 1 a",
            "1 0 a",
            "1 01 a",
            "1 -1 a",
            "1 x a",
            "1 1  a",
            "1 1 a ",
            "1 1 b a",
            "1 1 a a",
            "1 2 +a +b",
            "1 2 ++a",
            "1 2 =+a",
            "1 2 =a =b",
            "1 2 ==a",
            "1 1 a\tb",
            "1 1 a\n",
            "1 1 a b c d e f g h i j",
        ] {
            assert_eq!(Members::read(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(Members::parse(b"1 1 \xff"), None);
        assert_eq!((Members::parse(b"1 1 =a"), Members::parse_kept(b"1 1 a")), (None, None));
        assert_eq!(Name::new(&"x".repeat(MEMBER_NAME_BYTES + 1)), None);
    }

    #[test]
    fn a_change_that_cannot_be_made_is_none() {
        let pair = members("1 7 a b");
        let (add, remove) = (|text| MemberChange::Add(name(text)), |text| MemberChange::Remove(name(text)));
        assert_eq!(pair.after(&add("c")), Some(members("1 8 a b +c")));
        assert_eq!(pair.after(&remove("a")), Some(members("1 8 b")));
        assert_eq!(pair.after(&add("a")), None, "it is a member");
        assert_eq!(pair.after(&remove("c")), None, "it is none");
        assert_eq!(members("1 1 a").after(&remove("a")), None, "nobody would be left");
        let replace = MemberChange::Replace { going: name("a"), coming: name("b") };
        assert_eq!(members("1 1 a").after(&replace), None, "nobody would remember");
        assert_eq!(members("1 1 a b c d e f g h i").after(&add("j")), None, "there would be ten");
        assert_eq!(members(&format!("1 {} a", u64::MAX)).after(&add("b")), None);
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_and_in_one_way_only(
            names in prop::collection::btree_set("[a-z0-9:.\\[\\]/-]{1,12}", 1..=9), generation in 1_u64..,
            newcomer in any::<Option<usize>>(), own in any::<usize>(), garbled in any::<(usize, u8)>(),
        ) {
            let names: Vec<Name> = names.iter().map(|text| name(text)).collect();
            let newcomer = newcomer.map(|index| names[index % names.len()].clone());
            let members = Members::new(generation, names, newcomer).expect("a set");
            prop_assert_eq!(Members::parse(&members.encode()), Some(members.clone()));
            let own = members.names()[own % members.names().len()].clone();
            let encoded = members.encode_for(&own);
            prop_assert_eq!(Members::parse_kept(&encoded), Some((members, own)));
            let mut other = encoded.to_vec();
            let place = garbled.0 % other.len();
            other[place] = garbled.1;
            if let Some((read, own)) = Members::read(&other) {
                prop_assert_eq!(read.text(own.as_ref()), other);
            }
        }
    }
}
