//! Invariant checker: observes every command of every client and records the first violation.
//!
//! A grant *certainly holds* from when its reply is written until the validity in that reply ends, or until its release
//! is sent. Grants that certainly hold one key at the same time must belong to the same holder: the same token, or an
//! owner taking over its own lock. The previous grant still counts while its owner requests a take-over, and also if
//! the take-over fails or its client disconnects, since neither may free the lock. It ends when the take-over is
//! granted. Holders of a shared lock do not conflict with each other.
//!
//! While a grant certainly holds and its owner has had no other request in flight, an extension must not report it as
//! lost, and a release must not report it as not held. A released lock can never be extended or released again. After
//! the network has healed and become idle, no primary may still hold a record that was withdrawn or released.

use std::collections::HashMap;

use redlock_locks::lock::{NodeId, NodeSet, Token, Validity};

use super::client::Ownership;
use super::history::{Actor, History, label};
use super::invariants::Endings;
use super::primary::Micros;

/// A property that the checker verifies. Each variant describes its violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// Violation: two clients were both entitled to rely on the same lock at the same time.
    Exclusion,
    /// Violation: a lock was reported as lost or not held, although it was unreleased and within its validity.
    ValidityStands,
    /// Violation: a token was successfully extended or released after it had been released or taken over.
    ReleasedIsGone,
    /// Violation: a record remained on a primary after its lock was released or its failed attempt was cleaned up.
    Leak,
    /// Violation: the later of two grants did not have a larger fencing number.
    FenceOrder,
    /// Violation: a lock attempt chose a new fencing number, although no primary had reported a fencing counter at
    /// least as large as the attempt's previous number.
    FenceStep,
    /// Violation: the proxy started another lock attempt for a client that had already disconnected.
    LeftIsLeft,
    /// Violation: a lock command never completed.
    Hung,
    /// Violation: a free lock could not be acquired after all faults had healed.
    Progress,
    /// Violation: a request got the lock ahead of an earlier waiter on the same proxy.
    Overtaken,
    /// Violation: a request with `WAIT` was answered long after its deadline.
    Overdue,
}

#[derive(Debug, Clone)]
pub(super) struct Violation {
    pub(super) claim: Claim,
    pub(super) key: usize,
    pub(super) what: String,
    /// The length of the history when it was found.
    pub(super) events: usize,
}

/// Identifies an in-flight RLOCK, so that its outcome can be reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequestId(usize);

#[derive(Debug)]
struct Request {
    key: usize,
    client: usize,
    owner: bool,
    proxy: usize,
    asked: Micros,
    /// Whether the same owner has had another request for this key in flight at any time since this one was sent.
    accompanied: bool,
}

/// What the simulation's invariant checker has recorded about one lock token.
#[derive(Debug, Default)]
struct TokenState {
    /// The proxy that generated the token.
    proxy: usize,
    /// The primaries that were asked to replace the owner's previous token with this one.
    signed_on: NodeSet,
    /// Bitmask of the proxies through which a release was requested.
    released_through: u16,
    grant: Option<Grant>,
}

#[derive(Debug)]
struct Grant {
    client: usize,
    owner: bool,
    until: Micros,
    standing: Standing,
    accompanied: bool,
    releases: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// The lock is held until its validity ends, and may be extended.
    Kept,
    /// The grant can never be valid again, because its release was requested or the same owner got a new token.
    Ended,
    /// A release has confirmed that the lock's records are deleted.
    Gone,
}

impl Grant {
    fn certainly_holds(&self, now: Micros) -> bool {
        self.standing == Standing::Kept && now < self.until
    }

    fn same_holder(&self, other: &Self) -> bool {
        self.owner && other.owner && self.client == other.client
    }
}

#[derive(Debug)]
pub(super) struct Checker {
    requests: Vec<Request>,
    in_flight: Vec<RequestId>,
    tokens: HashMap<Token, TokenState>,
    /// For each key, the tokens that may still hold its lock.
    holders: Vec<Vec<Token>>,
    pub(super) endings: Endings,
    pub(super) history: History,
    pub(super) violation: Option<Violation>,
    /// Number of commands whose client disconnected before the reply.
    pub(super) left: u64,
    /// Number of grants whose validity had run out before the reply could be written.
    pub(super) too_late: u64,
    /// The clock steps that proxies may tolerate: until when each has an effect, and its size.
    pub(super) small_steps: Vec<(Micros, Micros)>,
}

impl Checker {
    pub(super) fn new(keys: usize) -> Self {
        Self {
            requests: Vec::new(),
            in_flight: Vec::new(),
            tokens: HashMap::new(),
            holders: vec![Vec::new(); keys],
            endings: Endings::default(),
            history: History::default(),
            violation: None,
            left: 0,
            too_late: 0,
            small_steps: Vec::new(),
        }
    }

    /// Returns how early records may expire. The holder then hears of a loss, and rivals are held back.
    fn earliness(&self, now: Micros) -> Micros {
        self.small_steps.iter().filter(|(until, _)| now < *until).map(|(_, size)| size).sum()
    }

    /// Records that a proxy asked a primary to set a record with this token.
    pub(super) fn attempted(&mut self, proxy: usize, token: &Token) {
        self.tokens.entry(token.clone()).or_default().proxy = proxy;
    }

    /// Records that a proxy asked the primary `node` to replace the owner's previous token with `token`.
    pub(super) fn take_over_asked(&mut self, node: NodeId, token: &Token) {
        self.tokens.entry(token.clone()).or_default().signed_on.insert(node);
    }

    pub(super) fn is_stored_anywhere(&self, token: &Token) -> bool {
        self.tokens.get(token).is_some_and(|book| !book.signed_on.is_empty())
    }

    pub(super) fn is_released_through(&self, proxy: usize, token: &Token) -> bool {
        self.tokens.get(token).is_some_and(|book| book.released_through & (1 << proxy) != 0)
    }

    pub(super) fn acquire_asked(
        &mut self,
        now: Micros,
        key: usize,
        client: usize,
        ownership: Ownership,
        proxy: usize,
    ) -> RequestId {
        let owner = ownership == Ownership::Owned;
        let id = RequestId(self.requests.len());
        self.history.add(now, key, Actor::Client(client), "RLOCK asked through proxy", None, Some(proxy as u64));
        let mut accompanied = false;
        for other in &self.in_flight {
            let other = &mut self.requests[other.0];
            if owner && other.owner && other.key == key && other.client == client {
                other.accompanied = true;
                accompanied = true;
            }
        }
        for token in &self.holders[key] {
            let grant = self.tokens.get_mut(token).and_then(|book| book.grant.as_mut());
            if let Some(grant) = grant.filter(|grant| owner && grant.owner && grant.client == client) {
                grant.accompanied = true;
            }
        }
        self.requests.push(Request { key, client, owner, proxy, asked: now, accompanied });
        self.in_flight.push(id);
        id
    }

    /// Records that an RLOCK got a null or error reply, described by `what`.
    pub(super) fn acquire_failed(&mut self, now: Micros, id: RequestId, what: &'static str) {
        let Request { key, client, proxy, .. } = self.requests[id.0];
        self.in_flight.retain(|other| *other != id);
        self.history.add(now, key, Actor::Client(client), what, None, Some(proxy as u64));
    }

    /// Records that a granted lock's validity ran out before the proxy could write the RLOCK reply.
    pub(super) fn acquire_too_late(&mut self, now: Micros, id: RequestId) {
        self.too_late += 1;
        self.acquire_failed(now, id, "RLOCK too late through proxy");
    }

    /// Records that the client disconnected before the reply to its RLOCK.
    pub(super) fn acquire_left(&mut self, now: Micros, id: RequestId) {
        self.left += 1;
        self.acquire_failed(now, id, "RLOCK left under way through proxy");
    }

    /// Records that the grant's reply was written, so the client now relies on the lock.
    pub(super) fn acquired(&mut self, now: Micros, id: RequestId, token: &Token, validity: Validity) {
        self.in_flight.retain(|other| *other != id);
        let Request { key, client, owner, asked, accompanied, .. } = self.requests[id.0];
        let validity_ms = validity.as_millis();
        self.history.add(now, key, Actor::Client(client), "RLOCK granted, ms:", Some(token), Some(validity_ms));
        let grant = Grant { client, owner, until: 0, standing: Standing::Kept, accompanied, releases: 0 };
        for other in &self.holders[key] {
            let former = self.tokens.get_mut(other).and_then(|book| book.grant.as_mut());
            if let Some(former) = former.filter(|former| former.same_holder(&grant)) {
                former.standing = Standing::Ended;
                self.endings.replaced(asked, other, token);
            }
        }
        self.tokens.entry(token.clone()).or_default().grant = Some(grant);
        self.hold(now, key, token, validity_ms);
    }

    pub(super) fn extend_asked(&mut self, now: Micros, key: usize, client: usize, token: &Token, ttl_ms: u64) {
        self.history.add(now, key, Actor::Client(client), "REXTEND asked, ms:", Some(token), Some(ttl_ms));
    }

    /// Returns whether an extension or release of `token` is allowed to succeed. Returns `false` once a release has
    /// been confirmed, or if the token is unreleased but its owner holds the lock under a newer token. Call this when
    /// the request is sent, and use the result to check the reply.
    pub(super) fn may_succeed(&self, now: Micros, key: usize, token: &Token) -> bool {
        let Some(grant) = self.tokens.get(token).and_then(|book| book.grant.as_ref()) else {
            return true;
        };
        match grant.standing {
            Standing::Kept => true,
            Standing::Ended => grant.releases > 0 || !self.successor_holds(now, key, grant),
            Standing::Gone => false,
        }
    }

    pub(super) fn extended(&mut self, now: Micros, key: usize, token: &Token, validity: Validity, may_succeed: bool) {
        let Some(grant) = self.tokens.get(token).and_then(|book| book.grant.as_ref()) else {
            return;
        };
        let (client, standing, validity_ms) = (grant.client, grant.standing, validity.as_millis());
        self.history.add(now, key, Actor::Client(client), "REXTEND extended, ms:", Some(token), Some(validity_ms));
        if !may_succeed {
            self.violate(Claim::ReleasedIsGone, key, format!("{} was extended after it had ended", label(token)));
        } else if standing == Standing::Kept {
            self.hold(now, key, token, validity_ms);
        } else if let Some(book) = self.tokens.get_mut(token).filter(|_| standing == Standing::Ended) {
            // The lock has survived a release without a quorum, so a repair rightly restores what that has deleted.
            book.released_through = 0;
        }
    }

    /// Records that a proxy reports a renewed session lock as valid for another `validity_ms`.
    pub(super) fn renewed(&mut self, now: Micros, key: usize, token: &Token, validity_ms: u64) {
        let grant = self.tokens.get(token).and_then(|book| book.grant.as_ref());
        if validity_ms > 0 && grant.is_some_and(|grant| grant.standing == Standing::Kept) {
            self.hold(now, key, token, validity_ms);
        }
    }

    /// Records that REXTEND returned null, which tells the client that its lock is lost.
    pub(super) fn extend_lost(&mut self, now: Micros, key: usize, token: &Token) {
        let Some(grant) = self.tokens.get(token).and_then(|book| book.grant.as_ref()) else {
            return;
        };
        self.history.add(now, key, Actor::Client(grant.client), "REXTEND lost", Some(token), None);
        if grant.certainly_holds(now + self.earliness(now)) && !grant.accompanied {
            let left_us = grant.until - now;
            let what = format!("REXTEND of {} answered null {left_us} us before its validity ended", label(token));
            self.violate(Claim::ValidityStands, key, what);
        }
    }

    pub(super) fn extend_unsettled(&mut self, now: Micros, key: usize, client: usize, token: &Token) {
        self.history.add(now, key, Actor::Client(client), "REXTEND unsettled", Some(token), None);
    }

    /// Records a release request, and returns the state needed to check its reply.
    pub(super) fn release_asked(
        &mut self,
        now: Micros,
        key: usize,
        client: usize,
        proxy: usize,
        token: &Token,
    ) -> ReleaseAsked {
        self.history.add(
            now,
            key,
            Actor::Client(client),
            "RUNLOCK asked through proxy",
            Some(token),
            Some(proxy as u64),
        );
        let may_succeed = self.may_succeed(now, key, token);
        self.endings.release_asked(now, token);
        let book = self.tokens.entry(token.clone()).or_default();
        book.released_through |= 1 << proxy;
        let Some(grant) = &mut book.grant else {
            return ReleaseAsked { held_until: None, may_succeed };
        };
        let first = grant.certainly_holds(now) && grant.releases == 0;
        grant.releases += 1;
        if grant.standing == Standing::Kept {
            grant.standing = Standing::Ended;
        }
        ReleaseAsked { held_until: first.then_some(grant.until), may_succeed }
    }

    /// Records and checks the reply to a release. `deleted` is whether RUNLOCK returned 1, or `None` if the outcome is
    /// unknown.
    pub(super) fn release_answered(
        &mut self,
        now: Micros,
        key: usize,
        client: usize,
        token: &Token,
        (asked, deleted): (ReleaseAsked, Option<bool>),
    ) {
        let what = match deleted {
            Some(true) => "RUNLOCK 1",
            Some(false) => "RUNLOCK 0",
            None => "RUNLOCK unsettled",
        };
        self.history.add(now, key, Actor::Client(client), what, Some(token), None);
        let Some(grant) = self.tokens.get_mut(token).and_then(|book| book.grant.as_mut()) else {
            return;
        };
        let undisputed = !grant.accompanied && grant.releases == 1;
        match deleted {
            Some(true) => {
                grant.standing = Standing::Gone;
                self.endings.released(token);
                if !asked.may_succeed {
                    self.violate(
                        Claim::ReleasedIsGone,
                        key,
                        format!("{} was released when it had ended", label(token)),
                    );
                }
            }
            Some(false) if undisputed && asked.held_until.is_some_and(|until| now + self.earliness(now) < until) => {
                self.violate(Claim::ValidityStands, key, format!("RUNLOCK of {}, held, answered 0", label(token)));
            }
            _ => {}
        }
    }

    /// Records that a release has answered 1, without judging that reply.
    pub(super) fn released(&mut self, now: Micros, key: usize, client: usize, token: &Token) {
        self.release_answered(
            now,
            key,
            client,
            token,
            (ReleaseAsked { held_until: None, may_succeed: true }, Some(true)),
        );
    }

    /// Returns the grants that certainly hold the lock, each with the end of its validity.
    pub(super) fn reliances(&self, now: Micros, key: usize) -> impl Iterator<Item = (&Token, Micros)> {
        self.holders[key].iter().filter_map(move |token| {
            let grant = self.tokens.get(token)?.grant.as_ref()?;
            grant.certainly_holds(now).then_some((token, grant.until))
        })
    }

    /// Reports a leak if `token`, which is still on the primary `node` after the system has become idle, should have
    /// been deleted.
    pub(super) fn check_leftover(&mut self, now: Micros, key: usize, node: NodeId, token: &Token) {
        let Some(book) = self.tokens.get(token) else {
            return self.violate(Claim::Leak, key, format!("{} was never asked for", label(token)));
        };
        let released = book.released_through & (1 << book.proxy) != 0;
        // A token that was never granted must be withdrawn everywhere, unless a take-over was sent. A granted token
        // must be gone if it was released through the proxy that acquired it, whose links keep both requests in order.
        // After a release through another proxy, a late SET may remain until its TTL expires.
        let leak = if book.grant.is_some() { released } else { book.signed_on.is_empty() };
        if leak {
            self.history.add(now, key, Actor::Primary(node.index()), "still holds", Some(token), None);
            let what = format!("primary {} still holds {}, withdrawn or released", node.index(), label(token));
            self.violate(Claim::Leak, key, what);
        }
    }

    pub(super) fn violate(&mut self, claim: Claim, key: usize, what: String) {
        self.violation.get_or_insert(Violation { claim, key, what, events: self.history.length() });
    }

    /// Returns whether the owner of the grant `former` has since got the same lock under a new token, and certainly
    /// still holds it.
    fn successor_holds(&self, now: Micros, key: usize, former: &Grant) -> bool {
        let grants = self.holders[key].iter().filter_map(|token| self.tokens.get(token)?.grant.as_ref());
        grants.into_iter().any(|grant| grant.certainly_holds(now) && grant.same_holder(former))
    }

    fn hold(&mut self, now: Micros, key: usize, token: &Token, validity_ms: u64) {
        let tokens = &self.tokens;
        let grant_of = |token: &Token| tokens.get(token).and_then(|book| book.grant.as_ref());
        self.holders[key].retain(|other| other == token || grant_of(other).is_some_and(|it| it.certainly_holds(now)));
        let is_rival = |other: &&Token| *other != token && !(other.is_shared() && token.is_shared());
        let rival = self.holders[key].iter().find(is_rival);
        if let Some((rival, until)) = rival.and_then(|rival| Some((rival, grant_of(rival)?.until))) {
            let left_us = until - now;
            let what = format!("{} got a validity {left_us} us before that of {} ended", label(token), label(rival));
            self.violate(Claim::Exclusion, key, what);
        }
        if !self.holders[key].contains(token) {
            self.holders[key].push(token.clone());
        }
        if let Some(grant) = self.tokens.get_mut(token).and_then(|book| book.grant.as_mut()) {
            grant.until = grant.until.max(now + validity_ms * 1_000);
        }
    }
}

/// The state of a grant at the time its release was requested.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReleaseAsked {
    /// When the lock's validity ends, if the lock was certainly still held when this release was requested and no
    /// release came before it. Otherwise `None`.
    held_until: Option<Micros>,
    may_succeed: bool,
}
