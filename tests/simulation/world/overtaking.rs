//! Dragonfly's order within a connection: later commands can overtake a string command, up to the next barrier or script.

use bytes::BytesMut;

use super::World;
use crate::canaries::Canary;
use crate::server::resp::{self, Command};

/// The share of string commands that are overtaken without being held up, in a world with jitter.
const OVERTAKEN_PERCENT: u64 = 10;

impl World {
    pub(super) fn is_parallel(&self, id: usize) -> bool {
        self.servers[self.network.connections[id].server].is_dragonfly()
    }

    /// Decides whether the commands behind `command` run first. They always do if it `is_held_up`.
    pub(super) fn is_overtaken(&mut self, id: usize, command: &Command<'_>, is_held_up: bool) -> bool {
        let is_asynchronous = matches!(command.name(), "SET" | "GET" | "MGET" | "DEL" | "STRLEN");
        if !is_asynchronous || !self.is_parallel(id) {
            return false;
        }

        is_held_up || self.setup.jitter > 0 && self.random.percent(OVERTAKEN_PERCENT)
    }

    /// Runs the commands in `later` up to the first barrier, and removes them. Their replies wait for the overtaken one's.
    pub(super) fn overtake(&mut self, id: usize, later: &mut BytesMut) {
        let mut replies = std::mem::take(&mut self.network.connections[id].early_replies);
        let mut taken = 0;
        while let Some((command, length)) = resp::decode(&later[taken..]) {
            if self.is_barrier(&command) {
                break;
            }
            self.run_command(id, &command, &mut replies);
            taken += length;
        }

        *later = later.split_off(taken);
        self.network.connections[id].early_replies = replies;
    }

    fn is_barrier(&self, command: &Command<'_>) -> bool {
        match command.words[..] {
            [b"CLIENT", b"ID"] => self.setup.canary != Some(Canary::NoBarriers),
            [b"CLIENT" | b"EVAL" | b"EVALSHA" | b"SUBSCRIBE" | b"CONFIG" | b"SAVE", ..] => true,
            _ => false,
        }
    }
}
