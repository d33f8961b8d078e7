//! Finds each primary's current server.
//!
//! Every connection to a primary goes through its `locator`. `cluster`, `sentinel` and `names` point that at the current
//! master. `slot` has what differs for a member on a cluster.

pub(super) mod cluster;
pub(super) mod locator;
pub(super) mod names;
pub(super) mod sentinel;
pub(super) mod slot;
