//! Primary indices, sets of primaries, and quorum sizes.

use core::fmt;

use crate::limits::PRIMARIES;

/// The zero-based index of a primary in the configured list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(u8);

impl NodeId {
    /// Returns `None` if `index` is out of range: a set has at most nine primaries.
    pub fn new(index: usize) -> Option<Self> {
        if index < PRIMARIES { u8::try_from(index).ok().map(Self) } else { None }
    }

    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// A set of primaries.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct NodeSet(u16);

impl NodeSet {
    pub const EMPTY: Self = Self(0);
    /// The set of all possible primaries.
    pub const ALL: Self = Self((1 << PRIMARIES) - 1);

    pub fn insert(&mut self, node: NodeId) {
        self.0 |= 1 << node.0;
    }

    pub fn remove(&mut self, node: NodeId) {
        self.0 &= !(1 << node.0);
    }

    pub const fn contains(self, node: NodeId) -> bool {
        self.0 & (1 << node.0) != 0
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub const fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Returns the primaries of `self` that are not in `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the primaries that are in either set.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the primaries that are in both sets.
    #[must_use]
    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Returns the set as a bit mask, with the first primary in the lowest bit.
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// Creates a set from a bit mask.
    pub const fn from_bits(bits: u16) -> Self {
        Self(bits)
    }

    pub fn iter(self) -> impl Iterator<Item = NodeId> {
        let mut left = self.0;
        core::iter::from_fn(move || {
            let first = u8::try_from(left.trailing_zeros()).ok().filter(|_| left != 0)?;
            left &= left - 1;
            Some(NodeId(first))
        })
    }
}

impl FromIterator<NodeId> for NodeSet {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        let mut set = Self::EMPTY;
        nodes.into_iter().for_each(|node| set.insert(node));
        set
    }
}

impl fmt::Debug for NodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(NodeId::index)).finish()
    }
}

/// The number of votes needed out of a total. The total is the number of *members* of the set, never the number of
/// primaries that happen to reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Quorum {
    needed: u8,
    total: u8,
    /// Whether a removal has left an even number of members, so that a bare majority of the previous ones is no quorum.
    has_shrunk: bool,
    /// The members of the set that this proxy has configured, and so can send requests to. This is all of them, except
    /// while its configuration and the set's membership differ.
    nodes: NodeSet,
    /// The view in which the round started.
    generation: u32,
}

impl Quorum {
    /// Returns the majority of `total` primaries, N/2 + 1, or `None` unless `total` is 1 to 9.
    pub fn majority(total: usize) -> Option<Self> {
        Self::new(total / 2 + 1, total)
    }

    /// Returns a quorum of `needed` out of `total`, or `None` if `needed` is less than a majority or more than `total`.
    pub fn new(needed: usize, total: usize) -> Option<Self> {
        if total == 0 || total > PRIMARIES || needed < total / 2 + 1 || needed > total {
            return None;
        }
        Some(Self::unsound(u8::try_from(needed).ok()?, u8::try_from(total).ok()?))
    }

    /// Returns the quorum of a set with `total` members, of which this proxy has `nodes` configured: a majority plus
    /// `more`, capped at `total`. `generation` identifies the current membership and servers, so that votes from before
    /// and after a change are not combined. Returns `None` unless `total` is 1 to 9 and at least the size of `nodes`.
    pub fn of_members(total: usize, more: usize, nodes: NodeSet, generation: u32) -> Option<Self> {
        Self::new(total.min(total / 2 + 1 + more), total).filter(|_| nodes.len() <= total).map(|quorum| Self {
            nodes,
            generation,
            ..quorum
        })
    }

    /// Creates a quorum that may be less than a majority. This is unsound, and is public only to check that the
    /// simulation detects the resulting violations.
    #[doc(hidden)]
    pub const fn unsound(needed: u8, total: u8) -> Self {
        Self { needed, total, has_shrunk: false, nodes: NodeSet::from_bits((1 << total) - 1), generation: 0 }
    }

    pub const fn needed(self) -> usize {
        self.needed as usize
    }

    pub const fn total(self) -> usize {
        self.total as usize
    }

    /// Returns the number of primaries whose refusal makes a quorum impossible: N - Q + 1.
    pub const fn blocking(self) -> usize {
        self.total() - self.needed() + 1
    }

    /// Returns how many primaries must lack a record to show that its lock is not held. A removed member that may have
    /// granted it counts like a silent one.
    pub const fn denying(self) -> usize {
        self.blocking() + self.has_shrunk as usize
    }

    #[must_use]
    pub const fn after_removal(self) -> Self {
        Self { has_shrunk: self.total.is_multiple_of(2), ..self }
    }

    /// Returns the configured members, in configuration order.
    pub fn nodes(self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter()
    }

    /// Packs the quorum into one word, so that every command can read it with a single atomic load.
    pub const fn to_bits(self) -> u64 {
        let [low, high] = self.nodes.0.to_le_bytes();
        let [a, b, c, d] = self.generation.to_le_bytes();
        u64::from_le_bytes([self.needed, self.total << 1 | self.has_shrunk as u8, low, high, a, b, c, d])
    }

    /// The inverse of [`to_bits`](Self::to_bits).
    pub const fn from_bits(bits: u64) -> Self {
        let [needed, total, low, high, a, b, c, d] = bits.to_le_bytes();
        let nodes = NodeSet(u16::from_le_bytes([low, high]));
        Self {
            needed,
            total: total >> 1,
            has_shrunk: total & 1 == 1,
            nodes,
            generation: u32::from_le_bytes([a, b, c, d]),
        }
    }

    /// Returns the number of the set's members that are missing from this proxy's configuration. They receive no
    /// requests and count as unresponsive.
    pub const fn absent(self) -> usize {
        self.total().saturating_sub(self.nodes.len())
    }

    /// Returns the view in which the round started. A membership change or a failover can invalidate that view, and its
    /// rounds then count no further votes.
    pub const fn generation(self) -> u32 {
        self.generation
    }
}

#[cfg(test)]
mod tests;
