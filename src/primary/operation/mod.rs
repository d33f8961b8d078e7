//! What a primary can be asked to do: one file for each operation.
//!
//! Such a file holds all there is to know of its operation: the request's bytes, how many replies come back, what they
//! mean, and what becomes of it when it is given up. A new operation is a new file, and a line in the list below.

mod acquire;
mod announce;
mod exchange;
mod extend;
mod inspect;
mod inspect_permits;
mod inspect_readers;
mod negotiate;
mod raise;
mod release;
mod revise;
mod shared;
mod take_over;

pub use self::acquire::Acquire;
pub(super) use self::announce::CHANNEL;
pub use self::announce::{Announce, Notice, NoticeKind};
pub(super) use self::exchange::{
    Cancelled, Completion, Encoder, Exchange, GroupPart, GroupScript, Replies, Script, ScriptCall,
};
pub use self::extend::Extend;
pub use self::inspect::Inspect;
pub use self::inspect_permits::InspectPermits;
pub use self::inspect_readers::InspectReaders;
pub use self::negotiate::{KeptVote, Negotiate};
pub use self::raise::{CounterRaise, Raise};
pub(super) use self::release::PendingRelease;
pub use self::release::Release;
pub use self::revise::Revise;
pub use self::take_over::TakeOver;
use crate::lock::Resource;

macro_rules! operations {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// What a primary is asked to do.
        #[derive(Debug)]
        pub enum Operation {
            $($(#[$doc])* $name($name),)*
        }

        $(impl From<$name> for Operation {
            fn from(operation: $name) -> Self {
                Self::$name(operation)
            }
        })*

        impl Operation {
            /// What it is about.
            pub fn resource(&self) -> &Resource {
                self.exchange().resource()
            }

            /// How it is carried out.
            pub(super) fn exchange(&self) -> &dyn Exchange {
                match self {
                    $(Self::$name(operation) => operation,)*
                }
            }

            pub(super) fn exchange_mut(&mut self) -> &mut dyn Exchange {
                match self {
                    $(Self::$name(operation) => operation,)*
                }
            }
        }

        /// Every script that an operation may call.
        pub(super) fn scripts() -> impl Iterator<Item = &'static Script> {
            [$($name::scripts()),*].into_iter().flatten()
        }
    };
}

operations! {
    /// Set the record if there is none, and say who holds it otherwise.
    Acquire,
    /// Replace the record of the same owner's former attempt.
    TakeOver,
    /// Make a promise or accept a proposal for an adopted lock.
    Revise,
    /// Raise the fencing counter, where the lock was granted before.
    Raise,
    /// Say who holds the key, and for how long.
    Inspect,
    /// Say who holds each permit.
    InspectPermits,
    /// Say who holds a shared lock.
    InspectReaders,
    /// Let the record live longer, if it bears the token.
    Extend,
    /// Delete the record, if it bears the token.
    Release,
    /// Publish a notice about the resource.
    Announce,
    /// Keep what is agreed upon of the next members.
    Negotiate,
}

#[cfg(test)]
mod tests;
