//! Checks of the servers that locks depend on, and the judgement of the set's [`health`] that follows from them.

pub(super) mod durability;
pub mod health;
pub(super) mod rehearsal;
mod replicas;
