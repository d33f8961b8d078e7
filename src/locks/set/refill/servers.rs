//! The network side of a refill: its commands and scripts, sent over dedicated connections that are open only while it
//! runs.
//!
//! The links are a last resort, because lock operations would queue behind the large replies. Like a link's batch,
//! every request ends by reading the clock and the marker, and is validated by the same rules. Apart from `SCAN`, a
//! refill needs no ACL permissions beyond those for locks. It uses `STRLEN`, if allowed, to avoid reading large values.

mod reading;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};

use self::reading::Lengths;
use super::paging::Delays;
use super::veto::{VETO_KEY, VETO_OFF, VETO_UPSTREAM, is_upstream_a_primary};
use super::{Edit, RefillError, RefillProgress, RefillScope, RefillStatus, Refilled, Refiller, calls, write_calls};
use crate::clock::Clock;
use crate::limits::{
    BACKGROUND_REQUEST_WORK, PRIMARY_REPLY_BYTES, REFILL_CLAIM_MS, REFILL_CONNECTIONS, REFILL_POLL, REFILL_REPLY_BYTES,
    REFILL_REQUEST_WORK, REFILL_UPSTREAM_CACHE, REFILL_VETO_MS,
};
use crate::lock::{Moment, NodeId, NodeSet};
use crate::net::naming_command;
use crate::primary::MarkerState;
use crate::primary::eviction::{self, READ_COUNT};
use crate::primary::link::Settings;
use crate::primary::link::barrier::BARRIER;
use crate::primary::link::handshake::{read_run, unix_micros};
use crate::primary::link::inbox::Inbox;
use crate::primary::link::pipeline::TailAnswers;
use crate::primary::link::wire::Wire;
use crate::primary::members::PartialCopy;
use crate::primary::members::{Epoch, Evictions, RefillKind, ServerId};
use crate::primary::operation::Query;
use crate::primary::own_keys::{GRACE_NEEDED_KEY, OwnKeys};
use crate::primary::reason::{classify, unexpected};
use crate::primary::shared_members::{SharedMembers, parse_observation};
use crate::primary::{Marker, NoVoteReason, RefillOrder};
use crate::protocol::{Answer, encode_request};
use crate::settings::{PrimariesConfig, Refill, Upstream};

const LOG_TARGET: &str = "redlock_proxy::primary::refill::servers";

/// Maximum number of bytes of a key name that are logged.
const LOGGED_KEY_BYTES: usize = 64;

/// The I/O of the refills of one primary.
#[derive(Debug)]
pub(crate) struct RefillWire {
    /// The target. It is the only primary whose replies are used even though it does not vote.
    pub(super) node: NodeId,
    mode: Refill,
    is_embedded: bool,
    upstream: Option<Upstream>,
    upstream_check: Mutex<Option<UpstreamCheck>>,
    servers: Arc<[Settings]>,
    /// One link to each primary.
    inboxes: Vec<Arc<Inbox>>,
    members: Arc<SharedMembers>,
    members_changed: Arc<Notify>,
    clock: Clock,
    /// A random id by which this proxy recognizes its own claim, which is stored on the target.
    claimant: String,
    /// For each primary, one permit per connection.
    connections: Vec<Semaphore>,
    /// Has a clone for each caller that waits for the work.
    hurry: Hurry,
    /// Whether this proxy may currently hold the claim, and so must release it after a failure.
    has_claim: AtomicBool,
    status: Mutex<Option<RefillStatus>>,
    session: Mutex<Session>,
}

/// While this lives, speed matters more than the latency of lock operations.
#[derive(Debug, Clone, Default)]
pub(crate) struct Hurry(Arc<()>);

/// What is forgotten when the target no longer needs a refill.
#[derive(Debug, Default)]
struct Session {
    /// A connection is closed instead if its request fails or is cancelled.
    idle: Vec<(NodeId, Dedicated)>,
    /// The primaries whose servers only the links reach.
    over_links: NodeSet,
    /// The source whose replies are used although it does not vote.
    without_vote: Option<NodeId>,
    delays: Delays,
    /// Whether a server has refused `STRLEN`.
    lacks_strlen: bool,
    lengths: Lengths,
    /// Whether keys must be read by script, because an `MGET` was refused or returned an oversized reply.
    needs_scripts: bool,
    /// The last reason for not refilling that was logged.
    logged: Option<String>,
    /// The numbers of keys, for the log.
    written: u64,
    deleted: u64,
    /// The readers of one lock may take several writes, which count once.
    last_written: Option<Bytes>,
}

#[derive(Debug)]
struct Dedicated {
    wire: Wire,
    run: String,
    evictions: Evictions,
}

/// Whether the upstream was one of the primaries, when, and their run ids at that time.
type UpstreamCheck = (bool, Instant, Vec<Option<String>>);

pub(crate) fn refiller(
    config: &PrimariesConfig,
    node: NodeId,
    members: Arc<SharedMembers>,
    clock: Clock,
    servers: &Arc<[Settings]>,
    inboxes: &[Arc<Inbox>],
) -> Refiller {
    let scope = if config.refill == Refill::On { RefillScope::Everything } else { RefillScope::Proven };
    let role = if config.is_embedded { "job-" } else { "" };
    let set = RefillWire {
        node,
        mode: config.refill,
        is_embedded: config.is_embedded,
        upstream: config.upstream.clone(),
        upstream_check: Mutex::default(),
        servers: Arc::clone(servers),
        inboxes: inboxes.to_vec(),
        members_changed: members.subscribe(),
        members,
        clock,
        claimant: format!("{role}{}", servers[node.index()].entropy.jitter()),
        connections: servers.iter().map(|_| Semaphore::new(REFILL_CONNECTIONS)).collect(),
        hurry: Hurry::default(),
        has_claim: AtomicBool::new(false),
        status: Mutex::default(),
        session: Mutex::default(),
    };
    Refiller { set, clock, drift: config.drift, scope, wait: config.refill_wait }
}

impl RefillWire {
    pub(crate) fn status(&self) -> Option<RefillStatus> {
        self.status.lock().clone()
    }

    pub(crate) fn hurry(&self) -> Hurry {
        self.hurry.clone()
    }

    pub(super) fn is_hurried(&self) -> bool {
        Arc::strong_count(&self.hurry.0) > 1
    }

    fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock()
    }

    /// Sends `count` encoded commands to the primary `node`, followed by reads of its clock and marker. Returns the
    /// commands' replies, each limited to `longest` bytes.
    async fn pipeline(&self, node: NodeId, commands: &[u8], count: usize, longest: usize) -> Refilled<Vec<Answer>> {
        if count == 0 {
            return Ok(Vec::new());
        }

        let _permit = self.connections[node.index()].acquire().await;
        let exchange = async {
            let Some(mut connection) = Box::pin(self.connection(node)).await else {
                // Lock operations wait for all of it.
                self.session().delays.record_slow();
                let (query, outcome) = Query::new(commands, count);
                self.inboxes[node.index()].submit(query.into(), self.servers[node.index()].silence_timeout);
                return outcome.await.unwrap_or(Err(NoVoteReason::ConnectionLost));
            };
            connection.wire.limit_answers(longest.max(PRIMARY_REPLY_BYTES));
            connection.wire.output.extend_from_slice(commands);
            let outcome = self.finish_request(node, &mut connection, count).await;
            match &outcome {
                Ok(_) => self.session().idle.push((node, connection)),
                Err(reason) => self.servers[node.index()].record_loss(ServerId::Run(connection.run.into()), reason),
            }
            outcome
        };
        match exchange.await {
            Ok((answers, counts)) if counts || node == self.node || self.session().without_vote == Some(node) => {
                Ok(answers)
            }
            failed => {
                self.session().idle.retain(|(other, _)| *other != node);
                self.session().over_links.remove(node);
                Err(failed.err().map_or(RefillError::Changed, |reason| self.failed(node, reason)))
            }
        }
    }

    /// Appends the checks for data loss to `count` commands. Returns their replies, and whether those count as votes.
    async fn finish_request(
        &self,
        node: NodeId,
        Dedicated { wire, run, evictions }: &mut Dedicated,
        count: usize,
    ) -> Result<(Vec<Answer>, bool), NoVoteReason> {
        let may_evict = evictions.policy.is_some() && evictions.is_watched();
        encode_request(BARRIER, &mut wire.output);
        if may_evict {
            encode_request(READ_COUNT, &mut wire.output);
        }
        wire.output.extend_from_slice(&self.keys(node).read_clock_and_vector);
        encode_request(BARRIER, &mut wire.output);
        wire.output.extend_from_slice(&self.keys(node).read_marker);

        let asked = self.clock.now();
        let silence = self.servers[node.index()].silence_timeout;
        let mut answers = answers_until_silence(wire, count + usize::from(may_evict) + 5, silence).await?;
        let allowance = if self.is_hurried() { REFILL_REQUEST_WORK } else { BACKGROUND_REQUEST_WORK };
        self.session().delays.record(node, self.clock.now().since(asked), allowance);

        let [_, info @ .., clock, incarnations, _, marker] = &answers.split_off(count)[..] else {
            return Err(unexpected());
        };

        info.iter().try_for_each(|info| evictions.observe(eviction::count(eviction::text(info)?)))?;
        let tail = TailAnswers { clock, asked, incarnations, marker, members: None };
        let observation = parse_observation(&tail, unix_micros(clock), self.clock.now())?;
        Ok((answers, self.members.change(|known| known.end_refill_batch(node, run, &observation))?))
    }

    /// Sends one command and returns its reply. An error reply becomes an `Err`.
    async fn request(&self, node: NodeId, name: &str, command: &[u8]) -> Refilled<Answer> {
        self.requests(node, name, command, 1).await?.pop().ok_or_else(|| self.failed(node, unexpected()))
    }

    /// The same for `count` commands of one `name`.
    async fn requests(&self, node: NodeId, name: &str, commands: &[u8], count: usize) -> Refilled<Vec<Answer>> {
        let accepted = |answer| match answer {
            Answer::Error(error) => Err(self.failed(node, classify(&naming_command(&error, &[name])))),
            Answer::Oversized => Err(self.failed(node, unexpected())),
            answer => Ok(answer),
        };
        self.pipeline(node, commands, count, REFILL_REPLY_BYTES).await?.into_iter().map(accepted).collect()
    }

    /// Returns an idle or new connection, or `None` if the link must be used. Making the link reconnect instead would lose
    /// a second member while the first is quarantined.
    async fn connection(&self, node: NodeId) -> Option<Dedicated> {
        let idle = self.session().idle.extract_if(.., |(other, _)| *other == node).next();
        if idle.is_some() || self.session().over_links.contains(node) {
            return idle.map(|(_, connection)| connection);
        }
        let settings = &self.servers[node.index()];
        let open = async {
            let mut wire = Wire::connect(settings).await?;
            let (run, evictions) = read_run(&mut wire, settings).await?;
            if settings.server_runs.snapshot()[node.index()].as_ref() != Some(&run) {
                return Err(NoVoteReason::Other("its address now leads to another server".into()));
            }
            eviction::record(evictions, &mut wire, settings, &run).await?;
            Ok(Dedicated { wire, run, evictions })
        };
        let limit = settings.connect_timeout;
        let reason = match timeout(limit, open).await.unwrap_or(Err(NoVoteReason::TimedOut(limit))) {
            Ok(connection) => return Some(connection),
            Err(reason) => reason,
        };

        // For any other reason, the server is probably down, which the link reports.
        let is_refused = matches!(
            reason,
            NoVoteReason::Other(_) | NoVoteReason::AuthenticationFailed | NoVoteReason::TooManyClients
        );
        if is_refused && settings.logged.is_new_finding(format!("refill: {reason}")) {
            tracing::warn!(target: LOG_TARGET, primary = %settings.locator, %reason, "only open connections reach this primary; the refill uses them");
        }
        self.session().over_links.insert(node);
        None
    }

    fn failed(&self, node: NodeId, reason: NoVoteReason) -> RefillError {
        RefillError::Failed(self.address(node), reason)
    }

    pub(super) fn unproven(&self, node: NodeId, name: &[u8]) -> RefillError {
        RefillError::UnprovenKey(self.address(node), Bytes::copy_from_slice(name))
    }

    fn keys(&self, node: NodeId) -> &OwnKeys {
        &self.servers[node.index()].keys
    }

    async fn request_guarded(&self, call: &[u8]) -> Refilled<Answer> {
        guarded(self.request(self.node, "EVAL", call).await?)
    }

    /// Fails if refills are forbidden by `refill: off` or because a primary is also an upstream, according to this
    /// proxy or to a veto key that another proxy stored on one of the `members`. Stores this proxy's own veto for the
    /// other proxies to read.
    pub(super) async fn check_vetoes(&self, members: &[NodeId]) -> Refilled<()> {
        if self.mode == Refill::Off {
            self.veto(&[VETO_OFF]).await;
            return Err(RefillError::Off);
        }
        let read = |member: NodeId| async move {
            self.request(member, "GET", &encoded(&[b"GET", &self.keys(member).full(VETO_KEY)])).await
        };
        let mut is_upstream = false;
        let vetoes = join_all(members.iter().copied().map(read)).await;
        for (member, veto) in members.iter().zip(vetoes) {
            match bulk(veto?) {
                None => {}
                Some(veto) if veto == VETO_UPSTREAM => is_upstream = true,
                Some(veto) => {
                    // The decision must survive a rolling restart during which no proxy with `refill: off` runs.
                    if *member != self.node {
                        self.veto(&[&veto]).await;
                    }
                    return Err(RefillError::Vetoed(self.keys(*member).full(VETO_KEY).escape_ascii().to_string()));
                }
            }
        }
        if self.mode == Refill::On {
            return Ok(());
        }
        if self.is_own_upstream_a_primary().await {
            self.veto(&[VETO_UPSTREAM, b"PX", REFILL_VETO_MS.to_string().as_bytes()]).await;
            is_upstream = true;
        }
        if is_upstream { Err(RefillError::Upstream) } else { Ok(()) }
    }

    /// Writes the veto on the target. `arguments` are the value and the options of the `SET`. A failure is ignored,
    /// since the next refill attempt writes the key again.
    async fn veto(&self, arguments: &[&[u8]]) {
        // A rehearsal must not restore a veto that the operator is deleting.
        if self.order().is_some() {
            let set = encoded(&[&[b"SET", &self.keys(self.node).full(VETO_KEY)[..]], arguments].concat());
            let _ = self.request(self.node, "SET", &set).await;
        }
    }

    async fn is_own_upstream_a_primary(&self) -> bool {
        let Some(upstream) = &self.upstream else { return false };
        let runs = self.servers[self.node.index()].server_runs.snapshot();
        let cached = self.upstream_check.lock().clone();
        if let Some((is_primary, ..)) =
            cached.filter(|(_, at, before)| *before == runs && at.elapsed() < REFILL_UPSTREAM_CACHE)
        {
            return is_primary;
        }
        let is_primary = is_upstream_a_primary(upstream, &self.servers).await;
        *self.upstream_check.lock() = Some((is_primary, Instant::now(), runs));
        is_primary
    }

    /// Logs why the primary is not being refilled, unless the reason is the same as last time.
    fn log_error(&self, error: &RefillError) {
        let primary = self.address(self.node);
        let reason = error.to_string();
        if self.session().logged.replace(reason.clone()).as_ref() == Some(&reason) {
            return;
        }
        if let Some(key) = self.logged_key(error) {
            tracing::warn!(target: LOG_TARGET, %primary, %reason, %key, "not refilled");
        } else {
            tracing::info!(target: LOG_TARGET, %primary, %reason, "not refilled");
        }
    }

    /// Returns the key that `error` is about, shortened and escaped.
    pub(crate) fn logged_key(&self, error: &RefillError) -> Option<String> {
        let RefillError::UnprovenKey(_, name) = error else { return None };
        Some(self.keys(self.node).full(&name[..name.len().min(LOGGED_KEY_BYTES)]).escape_ascii().to_string())
    }
}

/// The steps of a refill.
impl RefillWire {
    pub(crate) fn address(&self, node: NodeId) -> String {
        self.servers[node.index()].locator.to_string()
    }

    pub(crate) fn order(&self) -> Option<RefillOrder> {
        self.members.read(|known| known.refill_order(self.node, self.clock.now()))
    }

    pub(super) fn continued_order(&self) -> Option<RefillOrder> {
        self.members.read(|known| known.continued_refill_order(self.node, self.clock.now()))
    }

    /// `wait` is the wait before a refill, which a shorter quarantine rules out.
    pub(super) fn partial_copies(&self, wait: Duration) -> Vec<PartialCopy> {
        // After a failed request, the refill itself is retried.
        let is_barred = self
            .status()
            .is_some_and(|it| is_barred(Some(&it)) && !matches!(it, RefillStatus::Blocked(RefillError::Failed(..))));
        let mut copies = self
            .members
            .read(|known| known.partial_copies(self.node, is_barred || known.quarantine() <= wait, self.clock.now()));

        // A job would end before its copies to a sound member count.
        copies.retain(|copy| !self.is_embedded || copy.marker.state == MarkerState::Forgot);
        copies
    }

    pub(super) fn record_partial_copy(&self, copy: &PartialCopy, from: Option<Moment>) {
        self.members.change(|known| known.record_partial_copy(self.node, copy, from));
    }

    pub(super) fn epoch_of(&self, node: NodeId) -> Option<Epoch> {
        self.members.read(|known| known.epoch_of(node))
    }

    /// Lets the replies of `source` count although it does not vote.
    pub(super) fn read_without_vote(&self, source: Option<NodeId>) {
        self.session().without_vote = source;
    }

    /// Fails while a proxy's holders depend on the target's grace period. They could not renew during its refill.
    pub(super) async fn check_grace_unneeded(&self) -> Refilled<()> {
        let get = encoded(&[b"GET", &self.keys(self.node).full(GRACE_NEEDED_KEY)]);
        match bulk(self.request(self.node, "GET", &get).await?) {
            Some(_) => Err(RefillError::GraceNeeded),
            None => Ok(()),
        }
    }

    pub(crate) fn prepare(&self, order: &RefillOrder) {
        self.members.change(|known| known.prepare_refill(self.node, order, self.clock.now()));
    }

    /// Waits until the result of [`order`](Self::order) may have changed. Waits at most [`REFILL_POLL`].
    pub(crate) async fn order_changed(&self) {
        let _ = timeout(REFILL_POLL, self.members_changed.notified()).await;
    }

    /// Writes the edits to the target if its marker still equals `marker`, which shows that it has not lost data again.
    /// With [`RefillScope::Proven`] it fails instead of replacing a key that is not a lock. Returns the keys on
    /// which another record has kept an offer out.
    pub(crate) async fn write(
        &self,
        marker: &Marker,
        scope: RefillScope,
        edits: &[(Bytes, Edit)],
    ) -> Refilled<Vec<Bytes>> {
        let mut commands = BytesMut::new();
        let encode = |edits| calls::write(self.keys(self.node), marker, scope, edits, &mut commands);
        let names: Vec<Vec<&Bytes>> = write_calls(edits).map(encode).collect();
        let answers = self.requests(self.node, "EVAL", &commands, names.len()).await?;

        let mut occupied = Vec::new();
        for (names, answer) in names.iter().zip(answers) {
            occupied.extend(self.count_writes(names, &bulk(guarded(answer)?).unwrap_or_default())?);
        }
        Ok(occupied)
    }

    /// Takes in the `outcomes` of one call that writes, and returns the occupied keys.
    fn count_writes(&self, names: &[&Bytes], outcomes: &[u8]) -> Refilled<Vec<Bytes>> {
        let changes = &mut *self.session();
        let mut occupied = Vec::new();
        for (&name, outcome) in names.iter().zip(outcomes) {
            match outcome {
                b'w' => changes.written += u64::from(changes.last_written.replace(name.clone()).as_ref() != Some(name)),
                b'd' => changes.deleted += 1,
                b'o' => occupied.push(name.clone()),
                b'x' => return Err(self.unproven(self.node, name)),
                _ => {}
            }
        }
        if outcomes.len() == names.len() { Ok(occupied) } else { Err(self.failed(self.node, unexpected())) }
    }

    /// Takes or renews this proxy's claim, and publishes `progress` with it. Fails if another proxy holds it.
    pub(crate) async fn claim(&self, marker: &Marker, progress: RefillProgress) -> Refilled<()> {
        // Set first: the request may take effect even if it fails or is cancelled.
        self.has_claim.store(true, Ordering::Relaxed);
        let call = calls::claim(self.keys(self.node), marker, &self.claimant, progress, REFILL_CLAIM_MS);
        let other = bulk(self.request_guarded(&call).await?).ok_or_else(|| self.failed(self.node, unexpected()))?;
        self.has_claim.store(other.is_empty(), Ordering::Relaxed);
        let other = String::from_utf8_lossy(&other);
        let mut numbers = other.split(' ').skip(2).map_while(|word| word.parse().ok());
        let [copied, locks, disputed, left_ms] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
        let progress = RefillProgress { copied, locks, disputed, left: Duration::from_millis(left_ms) };
        if other.is_empty() { Ok(()) } else { Err(RefillError::Claimed(progress)) }
    }

    /// Gives up this proxy's claim on refilling the primary, if it has one. Best effort: the claim also expires.
    pub(crate) async fn release_claim(&self, marker: &Marker) {
        if self.has_claim.swap(false, Ordering::Relaxed) {
            let call = calls::claim(self.keys(self.node), marker, &self.claimant, RefillProgress::default(), 1);
            let _ = self.request_guarded(&call).await;
        }
    }

    /// Ends the refilled primary's quarantine, by changing its marker from `forgot` to `sound`.
    pub(crate) async fn mark(&self, order: &RefillOrder) -> Refilled<()> {
        let age = self.members.read(|known| known.age_after_refill(self.node, order, self.clock.now()));
        self.request_guarded(&calls::finish(self.keys(self.node), &order.marker, age)).await?;
        self.has_claim.store(false, Ordering::Relaxed);
        self.servers[self.node.index()].counters.refills.increment();
        let Session { written, deleted, .. } = std::mem::take(&mut *self.session());
        let how =
            if order.kind == RefillKind::Resume { "resumed with its own records" } else { "refilled from the others" };
        tracing::info!(target: LOG_TARGET, primary = %self.address(self.node), written, deleted, "{how}");
        Ok(())
    }

    /// Logs what a partial copy from `source` has written, if anything.
    pub(super) fn log_partial_copy(&self, source: NodeId) {
        let mut session = self.session();
        let (written, deleted) = (std::mem::take(&mut session.written), std::mem::take(&mut session.deleted));
        if written + deleted > 0 {
            let (primary, source) = (self.address(self.node), self.address(source));
            tracing::info!(target: LOG_TARGET, %primary, %source, written, deleted, "copied the locks and counters of one member");
        }
    }

    /// Sets the refill status that operators see for the target; `None` if it needs no refill.
    pub(crate) fn show(&self, status: Option<RefillStatus>) {
        // A new set has no locks to copy.
        let is_new =
            || self.members.read(|known| known.wait(self.clock.now())).is_some_and(|wait| !wait.follows_loss());
        let status = status.filter(|it| !matches!(it, RefillStatus::Blocked(RefillError::FewSources(..))) || !is_new());

        let before = std::mem::replace(&mut *self.status.lock(), status.clone());
        if is_barred(before.as_ref()) != is_barred(status.as_ref()) {
            self.members.change(|known| known.set_unrefillable(self.node, is_barred(status.as_ref())));
        }
        match status {
            None => {
                let Session { written, deleted, .. } = std::mem::take(&mut *self.session());
                if written + deleted > 0 {
                    tracing::info!(target: LOG_TARGET, primary = %self.address(self.node), written, deleted, "refill ended before it was complete");
                }
            }
            Some(RefillStatus::Blocked(error)) => self.log_error(&error),
            Some(RefillStatus::Running(_)) => {}
        }
    }
}

/// Whether further sources would not help.
fn is_barred(status: Option<&RefillStatus>) -> bool {
    matches!(status, Some(RefillStatus::Blocked(error)) if !matches!(error, RefillError::FewSources(..)))
}

/// Sends the connection's output, and waits for `count` replies. It gives up only if none arrives for `silence`, since a request
/// may be large, or the network narrow.
async fn answers_until_silence(wire: &mut Wire, count: usize, silence: Duration) -> Result<Vec<Answer>, NoVoteReason> {
    let mut answers = Vec::with_capacity(count);
    while answers.len() < count {
        answers.push(match wire.answer()? {
            Some(answer) => answer,
            None => timeout(silence, wire.next()).await.map_err(|_| NoVoteReason::TimedOut(silence))??,
        });
    }
    Ok(answers)
}

/// Fails if the script has found another marker.
fn guarded(answer: Answer) -> Refilled<Answer> {
    if answer == Answer::Null { Err(RefillError::Changed) } else { Ok(answer) }
}

fn encoded(command: &[&[u8]]) -> BytesMut {
    let mut out = BytesMut::new();
    encode_request(command, &mut out);
    out
}

fn bulk(answer: Answer) -> Option<Bytes> {
    if let Answer::Bulk(value) = answer { Some(value) } else { None }
}

fn elements(answer: Answer) -> Vec<Answer> {
    if let Answer::Array(elements) = answer { elements } else { Vec::new() }
}
