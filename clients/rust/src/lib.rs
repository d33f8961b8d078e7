//! Self-renewing locks and leader election on redlock-proxy, for tokio.
//!
//! A [`Client`] turns a [`Lock`], which describes a request, into a [`Term`], which holds it:
//!
//! ```no_run
//! use redlock_proxy_client::{Client, Error, Lock};
//!
//! # async fn write_report() {}
//! # async fn example() -> Result<(), Error> {
//! let locks = Client::new(["redis://proxy-a:6379", "redis://proxy-b:6379"])?;
//! let term = locks.acquire(Lock::new("report")).await?;
//! tokio::select! {
//!     biased;
//!     loss = term.lost() => return Err(loss),
//!     () = write_report() => {}
//! }
//! term.release().await
//! # }
//! ```
//!
//! Each request has a task, which acquires, renews and releases its lock. The tasks run on a thread of the client's own,
//! so a lock is kept even while the caller's runtime is blocked.
//!
//! Failed requests are retried through each proxy in turn. They are logged with [`tracing`], or on standard error in a
//! program without a global subscriber.
//!
//! # Features
//!
//! - `tls`: `rediss://`, with the provider that the program has selected for rustls.
//! - `ring`: `rediss://`, with ring, for a program that does not use rustls otherwise.

mod client;
mod connection;
mod descriptors;
mod election;
mod error;
mod handover;
mod lock;
mod log;
mod pool;
#[doc(hidden)]
pub mod protocol;
mod runtime;
mod task;
mod term;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;

#[cfg(feature = "tls")]
pub use rustls;

pub use self::client::Client;
pub use self::election::Observer;
pub use self::error::Error;
pub use self::lock::Lock;
pub use self::term::Term;
