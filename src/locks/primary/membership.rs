//! Runs the core's membership state machine: shares it between tasks, stores it on the primaries, and changes it for
//! operators.

pub(super) mod apply;
pub(super) mod own_keys;
pub(super) mod shared;
pub(super) mod waits;
