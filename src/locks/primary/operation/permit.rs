//! What the operations on permits have in common: one script, which also keeps the permit's
//! [entry](crate::lock::Sharer).

use super::Encoder;
use crate::lock::Resource;
use crate::primary::scripts::PERMIT;
use crate::protocol::write_bulk;

/// A step of `permit.lua`, with the keys and arguments that the same step has for any other lock.
#[derive(Clone, Copy)]
pub(super) struct Step {
    name: &'static str,
    keys: u64,
    arguments: u64,
}

impl Step {
    pub(super) const TAKE: Self = Self { name: "take", keys: 1, arguments: 2 };
    pub(super) const TAKE_OVER: Self = Self { name: "take_over", keys: 1, arguments: 3 };
    pub(super) const EXTEND: Self = Self { name: "extend", keys: 1, arguments: 2 };
    pub(super) const RECLAIM: Self = Self { name: "reclaim", keys: 6, arguments: 7 };
    pub(super) const RELEASE: Self = Self { name: "release", keys: 1, arguments: 1 };
    pub(super) const RELEASE_WITH_TOMBSTONE: Self = Self { name: "release_with_tombstone", keys: 2, arguments: 3 };

    /// Writes the call for `permit`. `body` writes the step's own keys and arguments.
    pub(super) fn encode(self, permit: &Resource, out: &mut Encoder<'_>, body: impl FnOnce(&mut Encoder<'_>)) {
        out.multi_key_script(&PERMIT, 1 + self.keys, self.arguments + 1);
        write_bulk([out.prefix, permit.lock_name()], out.output);
        body(out);
        out.bulk(self.name.as_bytes());
    }
}
