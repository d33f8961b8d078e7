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
//! Each request has a task, which acquires, renews and releases its lock. A program that blocks all of the runtime's
//! workers for longer than the validity therefore loses its locks.
//!
//! Failed requests are retried through each proxy in turn, and logged with [`tracing`].

mod client;
mod connection;
mod election;
mod error;
mod lock;
mod pool;
#[doc(hidden)]
pub mod protocol;
mod task;
mod term;

pub use rustls;

pub use self::client::Client;
pub use self::error::Error;
pub use self::lock::Lock;
pub use self::term::Term;
