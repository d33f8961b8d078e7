//! The model of the repair script.

use std::collections::HashMap;

use bytes::Bytes;
use redlock_locks::lock::{AdoptedRecord, Holder, RepairStep, Token};

use super::record::Slot;

const VACANT: i64 = -1;
const BLOCKED: i64 = -2;
const OCCUPIED: i64 = -3;
const RELATED: i64 = -4;

#[derive(Debug, Clone)]
pub(super) struct RepairCall {
    pub(super) token: Token,
    pub(super) guard: Vec<u8>,
    pub(super) owners_guard: Vec<u8>,
    pub(super) id: u64,
    pub(super) step: RepairStep,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Guard {
    /// The ID of the repair and the marker at its claim; `None` in a tombstone.
    claim: Option<(u64, Option<Bytes>)>,
    expires_ms: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Guards(HashMap<Vec<u8>, Guard>);

impl Guards {
    fn get(&self, name: &[u8], clock_ms: u64) -> Option<Guard> {
        self.0.get(name).filter(|guard| guard.expires_ms > clock_ms).cloned()
    }

    pub(super) fn has_tombstone(&self, name: &[u8], clock_ms: u64) -> bool {
        self.get(name, clock_ms).is_some_and(|guard| guard.claim.is_none())
    }

    pub(super) fn set_tombstone(&mut self, name: &[u8], expires_ms: u64) {
        if !self.has_tombstone(name, expires_ms) {
            self.0.insert(name.to_vec(), Guard { claim: None, expires_ms });
        }
    }
}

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
        let claim = Some((self.id, marker.cloned()));
        let is_own = |guard: &Guard| guard.claim.as_ref().is_some_and(|(id, _)| *id == self.id);
        match (self.step, guards.get(&self.guard, clock_ms)) {
            (RepairStep::Read, _) => return (state, "repair: read"),
            (RepairStep::Revoke, _) => {
                guards.0.remove(&self.owners_guard);
                return (state, "repair: revoked");
            }
            (RepairStep::Bar { life_ms }, _) => {
                guards.set_tombstone(&self.guard, clock_ms.saturating_add_signed(life_ms));
                return (state, "repair: barred");
            }
            (RepairStep::Claim { guard_ms }, None) if is_vacant => {
                let guard = Guard { claim, expires_ms: clock_ms.saturating_add_signed(guard_ms) };
                guards.0.extend([&self.guard, &self.owners_guard].map(|name| (name.clone(), guard.clone())));
                return (state, "repair: claimed");
            }
            (RepairStep::Write { .. } | RepairStep::Abandon, Some(guard)) if is_own(&guard) => {
                let is_revoked = guards.get(&self.owners_guard, clock_ms).as_ref() != Some(&guard);
                guards.0.retain(|name, _| *name != self.guard && (is_revoked || *name != self.owners_guard));
                let RepairStep::Write { after_guard_ms } = self.step else { return (RELATED, "repair: abandoned") };
                let expires_ms = guard.expires_ms.saturating_add_signed(after_guard_ms);
                if is_vacant && !is_revoked && guard.claim == claim && expires_ms > clock_ms {
                    slot.put(
                        self.token.clone(),
                        if state == BLOCKED { expires_ms.max(slot.end_ms()) } else { expires_ms },
                    );
                    return (state, "repair: written");
                }
            }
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
