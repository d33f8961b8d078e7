//! Matches a key against many patterns at about the cost of one.
//!
//! Each pattern is filed under its literal prefix or its literal suffix, whichever is longer. A key is then compared only
//! with the patterns whose literal it has.

use bytes::Bytes;

use super::matches_key;

/// A list of case-sensitive patterns. Empty by default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PatternSet {
    texts: Vec<Bytes>,
    literals: Vec<Literals>,
    by_prefix: Trie,
    /// Its paths run from the last byte to the first.
    by_suffix: Trie,
}

/// The lengths of the text before a pattern's first special character, and after its last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Literals {
    prefix: usize,
    suffix: usize,
}

/// The nodes of a tree with one byte on each edge. The first is the root.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Trie(Vec<Node>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Node {
    children: Vec<(u8, usize)>,
    /// The positions of the patterns whose literal ends here.
    patterns: Vec<usize>,
}

impl PatternSet {
    /// Returns the patterns, in the order in which they were given.
    pub fn texts(&self) -> &[Bytes] {
        &self.texts
    }

    pub fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    /// Whether any pattern matches all of `key`.
    pub fn matches(&self, key: &[u8]) -> bool {
        self.matching(key).next().is_some()
    }

    /// Returns the position of the first pattern that matches all of `key`.
    pub fn first_match(&self, key: &[u8]) -> Option<usize> {
        self.matching(key).min()
    }

    /// Returns the positions of the patterns that match all of `key`, in no particular order.
    pub fn matching<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = usize> {
        let candidates = self.by_prefix.along(key.iter()).chain(self.by_suffix.along(key.iter().rev()));
        candidates.filter(|position| self.is_match(*position, key))
    }

    fn is_match(&self, position: usize, key: &[u8]) -> bool {
        let literals = self.literals[position];
        let (prefix, rest) = self.texts[position].split_at(literals.prefix);
        let (middle, suffix) = rest.split_at(rest.len() - literals.suffix);

        let between = key.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
        between.is_some_and(|between| middle == b"*" || matches_key(middle, between))
    }
}

impl<T: AsRef<[u8]>> FromIterator<T> for PatternSet {
    fn from_iter<I: IntoIterator<Item = T>>(patterns: I) -> Self {
        let mut set = Self::default();
        for (position, pattern) in patterns.into_iter().enumerate() {
            let pattern = pattern.as_ref();
            let literals = Literals::of(pattern);
            if literals.suffix > literals.prefix {
                set.by_suffix.insert(pattern.iter().rev().take(literals.suffix), position);
            } else {
                set.by_prefix.insert(pattern.iter().take(literals.prefix), position);
            }

            set.texts.push(Bytes::copy_from_slice(pattern));
            set.literals.push(literals);
        }
        set
    }
}

impl Literals {
    fn of(pattern: &[u8]) -> Self {
        let is_literal = |byte: &&u8| !b"*?[\\".contains(byte);
        let prefix = pattern.iter().take_while(is_literal).count();

        // After a class or an escape, only a parser could tell where the literal text resumes.
        let rest = &pattern[prefix..];
        let is_simple = !rest.iter().any(|byte| b"[\\".contains(byte));
        Self { prefix, suffix: if is_simple { rest.iter().rev().take_while(is_literal).count() } else { 0 } }
    }
}

impl Trie {
    fn insert<'a>(&mut self, path: impl Iterator<Item = &'a u8>, pattern: usize) {
        if self.0.is_empty() {
            self.0.push(Node::default());
        }

        let mut at = 0;
        for &byte in path {
            at = self.0[at].child(byte).unwrap_or_else(|| {
                let child = self.0.len();
                self.0[at].children.push((byte, child));
                self.0.push(Node::default());
                child
            });
        }
        self.0[at].patterns.push(pattern);
    }

    /// Returns the patterns whose literal `path` begins with.
    fn along<'a>(&'a self, mut path: impl Iterator<Item = &'a u8>) -> impl Iterator<Item = usize> {
        let nodes = std::iter::successors(self.0.first(), move |node| self.0.get(node.child(*path.next()?)?));
        nodes.flat_map(|node| &node.patterns).copied()
    }
}

impl Node {
    fn child(&self, byte: u8) -> Option<usize> {
        self.children.iter().find(|(edge, _)| *edge == byte).map(|(_, child)| *child)
    }
}
