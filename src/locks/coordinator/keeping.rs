//! Keeps held locks.
//!
//! `extend` runs one extension. `leases` registers the session locks, `renewals` extends them, and `resume` binds a held
//! lock to a connection. An extension that finds a record missing starts a `repair` or, in a grace period, a `reclaim`.
//! `finality` keeps repairs from reviving a token that has ended.

pub(super) mod extend;
pub(super) mod finality;
pub(super) mod leases;
pub(super) mod loss_log;
pub(super) mod reclaim;
pub(super) mod renewals;
pub(super) mod repair;
pub(super) mod resume;
mod restart;
