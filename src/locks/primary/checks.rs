//! Checks of the servers that locks depend on, and the judgement of the set's [`health`] that follows from them.

pub(super) mod durability;
pub(super) mod eviction;
pub mod health;
pub(super) mod rehearsal;
pub(super) mod writes;
