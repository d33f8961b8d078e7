//! The rules for a lock that may live on the upstream or on the primaries.
//!
//! [`Usage`] decides how a proxy treats a pattern, and [`Placing`] leads one command to its lock. On the primaries,
//! [`OnGrant`] decides what it does with a held one.

mod on_grant;
mod placing;
mod usage;

pub use self::on_grant::{Acceptance, Evaluation, OnGrant};
pub use self::placing::{Entry, Found, Home, OnFree, Placing, Reach, Seen, Step};
pub use self::usage::{Listed, Setting, Stage, Usage};
