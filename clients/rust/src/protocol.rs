//! The client side of the lock protocol: failover, retries and hedged renewals, over any [`Transport`].
//!
//! [`Client`](crate::Client) and `redlock-proxy run` are both built on it. They differ in their connections, and in how
//! they notice a failed proxy during a wait ([`Strategy`]). This module is public only for `run`, and may change in any
//! release.

mod acquisition;
mod causes;
mod command;
mod holding;
mod renewal;
mod rotation;
mod session;
mod time;
mod transport;

pub use redis::Value;

pub use self::acquisition::{Acquisition, Owners, Strategy, short_wait};
pub(crate) use self::causes::Causes;
pub use self::command::{Command, Grant};
pub use self::holding::{Holding, HoldingStep, JobStep, JobTimes, MARGIN, MIN_TTL, StopCause};
pub use self::renewal::{Event, HeldLock};
pub use self::rotation::{FIRST_BACKOFF, Rotation};
pub use self::session::{BALANCER_DELAY, Session};
pub use self::time::Moment;
pub use self::transport::{Call, RequestError, Transport, limit_in};

/// The error for a proxy's address that has a database.
pub const NO_DATABASE: &str = "all databases share the same locks: remove the database from the proxy's address, and \
                               begin the locks' names with a prefix instead";
