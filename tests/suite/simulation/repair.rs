//! The model of the repair script.

use std::collections::HashMap;

use bytes::Bytes;
use redlock_proxy::lock::{AdoptedRecord, Holder, RepairStep, Token};

use super::record::Slot;

const VACANT: i64 = -1;
const BLOCKED: i64 = -2;
const OCCUPIED: i64 = -3;
const RELATED: i64 = -4;

#[derive(Debug, Clone)]
pub(super) struct RepairCall {
    pub(super) token: Token,
    pub(super) guard: Vec<u8>,
    pub(super) id: u64,
    pub(super) step: RepairStep,
}

#[derive(Debug, Clone)]
pub(super) struct Guard {
    id: u64,
    marker: Option<Bytes>,
    expires_ms: u64,
}

pub(super) type Guards = HashMap<Vec<u8>, Guard>;

impl RepairCall {
    /// Returns the script's reply, and a line for the history.
    pub(super) fn run(
        &self,
        slot: &mut Slot,
        guards: &mut Guards,
        marker: Option<&Bytes>,
        clock_ms: u64,
    ) -> (i64, &'static str) {
        let state = self.read(slot, clock_ms);
        let is_vacant = matches!(state, VACANT | BLOCKED);
        let guard = guards.get(&self.guard).filter(|guard| guard.expires_ms > clock_ms).cloned();
        match (self.step, guard) {
            (RepairStep::Read, _) => return (state, "repair: read"),
            (RepairStep::Claim { guard_ms }, None) if is_vacant => {
                let guard = Guard {
                    id: self.id,
                    marker: marker.cloned(),
                    expires_ms: clock_ms.saturating_add_signed(guard_ms),
                };
                guards.insert(self.guard.clone(), guard);
                return (state, "repair: claimed");
            }
            (RepairStep::Write { after_guard_ms }, Some(guard)) if guard.id == self.id => {
                guards.remove(&self.guard);
                let expires_ms = guard.expires_ms.saturating_add_signed(after_guard_ms);
                if is_vacant && guard.marker.as_ref() == marker && expires_ms > clock_ms {
                    slot.put(
                        self.token.clone(),
                        if state == BLOCKED { expires_ms.max(slot.end_ms()) } else { expires_ms },
                    );
                    return (state, "repair: written");
                }
            }
            (RepairStep::Abandon, Some(guard)) if guard.id == self.id => drop(guards.remove(&self.guard)),
            _ => {}
        }
        (RELATED, "repair: nothing written")
    }

    fn read(&self, slot: &mut Slot, clock_ms: u64) -> i64 {
        let token = self.token.as_bytes();
        let left = |expires_ms: u64| (expires_ms - clock_ms).cast_signed();
        let is_shared = self.token.is_shared();
        match slot.holder() {
            None => VACANT,
            Some(Holder::Shared) if is_shared => {
                slot.find(&self.token).map_or(VACANT, |record| left(record.expires_ms))
            }
            Some(Holder::Value(found)) if AdoptedRecord::blocks_for(&found, token) => {
                if is_shared {
                    RELATED
                } else {
                    BLOCKED
                }
            }
            Some(Holder::Value(found)) if Token::grant_in(&found) == Token::grant_in(token) => left(slot.end_ms()),
            Some(Holder::Value(found))
                if !is_shared && Token::owner_in(token).is_some_and(|it| Token::owner_in(&found) == Some(it)) =>
            {
                RELATED
            }
            Some(_) => OCCUPIED,
        }
    }
}
