//! Completes a list of locks with what only other proxies know: when and to whom they granted a lock, and who waits there.
//!
//! A message has a head, `details? <ID>` or `details <ID>`, and then lines of words. Names are percent-encoded, and a grant is named
//! by its [ID](redlock_locks::coordinator::grant_id), never by its token. Only a proxy that knows something answers.
//!
//! | line | meaning |
//! |---|---|
//! | `grants <grant>…` | Asks for these grants |
//! | `waiters <lock>` | Asks for the waiters |
//! | `grant <grant> <age in ms> <client>` | Describes a grant. The age is `-` if the sender has only renewed it |
//! | `queue <lock> <length> <arrival> <name> …` | Describes the sender's queue, and its first waiters |

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use redlock_core::lock::Resource;
use redlock_locks::coordinator::{Coordinator, KnownGrant};
use redlock_locks::set::refill::is_proxy_token_or_reader;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::command::{HeldLock, reason};
use crate::limits::{DETAILS_MESSAGE_BYTES, NAMED_WAITERS, PEERS};
use crate::telemetry::text;

const QUESTION: &str = "details?";
const ANSWER: &str = "details";
/// Longer names would not fit into a message.
const NAME_BYTES: usize = 1_024;
const GRANTS_PER_LINE: usize = 100;
/// How many messages are remembered, in order to ignore their copies from the other primaries.
const REMEMBERED_MESSAGES: usize = 64;

pub(crate) struct Details {
    coordinator: Arc<Coordinator>,
    /// This proxy's open questions, by ID. Each gets the lines of the answers, with their senders.
    open: DashMap<u64, mpsc::Sender<(u64, String)>>,
}

/// What the other proxies have yet to tell, and what they have told.
#[derive(Default)]
struct Inquiry {
    /// The grants that lack their client or their age, each with whether it has the age.
    unknown: HashMap<u64, bool>,
    /// The number of each lock's waiters at other proxies, as far as their notices show.
    lengths: HashMap<Resource, usize>,
    grants: HashMap<u64, (Option<Duration>, String)>,
    /// By lock, and then by proxy.
    queues: HashMap<Resource, HashMap<u64, Queue>>,
}

struct Queue {
    length: usize,
    /// Each waiter's arrival and name.
    first: Vec<(u64, String)>,
}

impl Details {
    pub(in crate::session) fn new(coordinator: &Arc<Coordinator>) -> Arc<Self> {
        Arc::new(Self { coordinator: Arc::clone(coordinator), open: DashMap::new() })
    }

    /// Fills in the details of `locks`. A proxy that does not answer in time only leaves gaps.
    pub(super) async fn complete(&self, locks: &mut [HeldLock]) {
        let mut inquiry = Inquiry::default();
        let lines = inquiry.ask_for(locks);
        if !lines.is_empty() {
            self.collect(lines, &mut inquiry).await;
        }

        for lock in locks {
            let Some(details) = &mut lock.details else { continue };
            if let Some((age, client)) = inquiry.grants.remove(&details.grant) {
                details.age = age.or(details.age);
                details.client = Some(client);
            }

            let remote = inquiry.queues.get(&lock.resource).into_iter().flat_map(HashMap::values);
            let mut waiters = self.coordinator.first_waiters(&lock.resource, NAMED_WAITERS);
            waiters.extend(remote.flat_map(|queue| queue.first.clone()));
            waiters.sort_unstable();
            details.first_waiters =
                waiters.into_iter().take(NAMED_WAITERS).map(|(_, name)| without_reason(&name)).collect();
        }
    }

    async fn collect(&self, lines: Vec<String>, inquiry: &mut Inquiry) {
        // A client that leaves cancels its question.
        self.open.retain(|_, sender| !sender.is_closed());

        let id = self.coordinator.entropy().jitter();
        let (sender, mut answers) = mpsc::channel(PEERS);
        self.open.insert(id, sender);
        self.send(QUESTION, id, lines);

        let deadline = Instant::now() + self.coordinator.answer_time();
        while !inquiry.is_answered()
            && let Ok(Some((proxy, lines))) = timeout_at(deadline, answers.recv()).await
        {
            for line in lines.lines() {
                inquiry.note(proxy, line);
            }
        }
    }

    /// Handles messages for as long as the proxy runs.
    pub(crate) async fn run(self: Arc<Self>) {
        let (sender, mut inbox) = mpsc::channel(PEERS);
        self.coordinator.hear_proxies(sender, |message| message.starts_with(ANSWER.as_bytes()));

        let mut recent = VecDeque::new();
        while let Some(received) = inbox.recv().await {
            if !recent.contains(&received) {
                self.receive(received.0, &received.1);
                recent.truncate(REMEMBERED_MESSAGES);
                recent.push_front(received);
            }
        }
    }

    /// Returns `None` if the message is malformed or irrelevant.
    fn receive(&self, proxy: u64, message: &Bytes) -> Option<()> {
        let (head, lines) = str::from_utf8(message).ok()?.split_once('\n')?;
        let (kind, id) = head.split_once(' ')?;
        let id = id.parse().ok()?;

        if kind == QUESTION {
            self.send(ANSWER, id, lines.lines().filter_map(|line| self.answer(line)).flatten());
            return Some(());
        }
        self.open.get(&id)?.try_send((proxy, lines.to_owned())).ok()
    }

    /// Returns the lines that answer one line of a question.
    fn answer(&self, line: &str) -> Option<Vec<String>> {
        let mut words = line.split(' ');
        if words.next()? == "grants" {
            return Some(words.filter_map(|id| self.describe_grant(id.parse().ok()?)).collect());
        }

        let name = words.next()?;
        let lock = lock_in(name)?;
        let length = Some(self.coordinator.waiters(&lock)).filter(|length| *length > 0)?;
        let first = self.coordinator.first_waiters(&lock, NAMED_WAITERS);
        let first: Vec<String> = first.iter().map(|(arrival, waiter)| format!("{arrival} {}", word(waiter))).collect();
        Some(vec![format!("queue {name} {length} {}", first.join(" "))])
    }

    fn describe_grant(&self, id: u64) -> Option<String> {
        let KnownGrant { granted_at, client } = self.coordinator.known_grant(id)?;
        let age = granted_at.map(|at| self.coordinator.clock().now().since(at).as_millis().to_string());
        let client = word(text(client.identity().named().as_bytes()));
        Some(format!("grant {id} {} {client}", age.as_deref().unwrap_or("-")))
    }

    fn send(&self, kind: &str, id: u64, lines: impl IntoIterator<Item = String>) {
        let mut lines = lines.into_iter().peekable();
        while lines.peek().is_some() {
            let mut message = format!("{kind} {id}");
            while message.len() < DETAILS_MESSAGE_BYTES
                && let Some(line) = lines.next()
            {
                message.push('\n');
                message.push_str(&line);
            }
            self.coordinator.tell_proxies(message.into());
        }
    }
}

impl Inquiry {
    /// Notes what other proxies may know of `locks`, and returns the lines that ask for it.
    fn ask_for(&mut self, locks: &[HeldLock]) -> Vec<String> {
        for lock in locks {
            let Some(details) = &lock.details else { continue };
            let has_gap = details.age.is_none() || details.client.is_none();
            if has_gap && is_proxy_token_or_reader(&lock.token) {
                self.unknown.insert(details.grant, details.age.is_some());
            }
            if details.all_waiters > lock.waiters && lock.resource.as_bytes().len() <= NAME_BYTES {
                self.lengths.insert(lock.resource.clone(), details.all_waiters - lock.waiters);
            }
        }

        let mut lines: Vec<String> =
            self.lengths.keys().map(|lock| format!("waiters {}", word(lock.as_bytes()))).collect();
        let grants: Vec<String> = self.unknown.keys().map(u64::to_string).collect();
        lines.extend(grants.chunks(GRANTS_PER_LINE).map(|ids| format!("grants {}", ids.join(" "))));
        lines
    }

    /// Returns `None` if the line is malformed.
    fn note(&mut self, proxy: u64, line: &str) -> Option<()> {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["grant", id, age_ms, client] => {
                let id = id.parse().ok()?;
                let age = age_ms.parse().ok().map(Duration::from_millis);
                let has_age = *self.unknown.get(&id)? || age.is_some();
                self.grants.insert(id, (age, text_in(client)));
                // Otherwise the proxy that has granted it may still answer.
                if has_age {
                    self.unknown.remove(&id);
                }
            }
            ["queue", lock, length, ref first @ ..] => {
                let waiter = |pair: &[&str; 2]| Some((pair[0].parse().ok()?, text_in(pair[1])));
                let (pairs, _) = first.as_chunks();
                let queue = Queue { length: length.parse().ok()?, first: pairs.iter().filter_map(waiter).collect() };
                self.queues.entry(lock_in(lock)?).or_default().insert(proxy, queue);
            }
            _ => return None,
        }
        Some(())
    }

    fn is_answered(&self) -> bool {
        let told =
            |lock| self.queues.get(lock).into_iter().flat_map(HashMap::values).map(|queue| queue.length).sum::<usize>();
        self.unknown.is_empty() && self.lengths.iter().all(|(lock, length)| told(lock) >= *length)
    }
}

fn without_reason(waiter: &str) -> String {
    String::from_utf8_lossy(reason::split(waiter.as_bytes()).0).into_owned()
}

fn word(name: impl AsRef<[u8]>) -> String {
    percent_encode(name.as_ref(), NON_ALPHANUMERIC).to_string()
}

fn text_in(word: &str) -> String {
    percent_decode_str(word).decode_utf8_lossy().into_owned()
}

fn lock_in(word: &str) -> Option<Resource> {
    Resource::new(percent_decode_str(word).collect::<Vec<u8>>(), NAME_BYTES).ok()
}
