//! Asks the other proxies whether they can spare a primary. One may still miss the member that was restarted last, for
//! example because it has cached the old address.
//!
//! Only a proxy that objects answers. So one that is dead or frozen forbids no restart.
//!
//! | message | meaning |
//! |---|---|
//! | `spare? <ID>` | Asks for objections |
//! | `objection <ID> <text>` | The sender's name, and why it cannot spare a vote |

use std::sync::Arc;

use bytes::Bytes;
use dashmap::DashMap;
use redlock_locks::coordinator::Coordinator;
use redlock_locks::set::Primaries;
use redlock_locks::set::health::{Cause, Obstacle};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::limits::{OBJECTION_REFRESH, PEERS};

pub(crate) struct Objections {
    coordinator: Arc<Coordinator>,
    own_name: String,
    /// This proxy's open questions, by ID.
    open: DashMap<u64, oneshot::Sender<String>>,
}

impl Objections {
    pub(in crate::session) fn new(coordinator: &Arc<Coordinator>, own_name: String) -> Arc<Self> {
        Arc::new(Self { coordinator: Arc::clone(coordinator), own_name, open: DashMap::new() })
    }

    /// Returns the first objection that arrives in time.
    pub(in crate::session) async fn collect(&self) -> Option<Obstacle> {
        // A client that leaves cancels its question.
        self.open.retain(|_, sender| !sender.is_closed());

        let id = self.coordinator.entropy().jitter();
        let (sender, answer) = oneshot::channel();
        self.open.insert(id, sender);
        self.coordinator.tell_proxies(format!("spare? {id}").into());

        let text = timeout(self.coordinator.answer_time(), answer).await.ok()?.ok()?;
        Some(Obstacle { cause: Cause::OtherProxy, text })
    }

    /// Handles messages for as long as the proxy runs.
    pub(crate) async fn run(self: Arc<Self>, primaries: Arc<Primaries>) {
        let (sender, mut inbox) = mpsc::channel(PEERS);
        self.coordinator
            .hear_proxies(sender, |message| message.starts_with(b"spare?") || message.starts_with(b"objection"));
        while let Some((_, message)) = inbox.recv().await {
            if message.starts_with(b"spare?") && objection(&primaries).is_some() {
                // The last probe may predate a change that the asking proxy has just made.
                let _ =
                    timeout(OBJECTION_REFRESH, self.coordinator.read_markers(&primaries.names_for_all_links())).await;
            }
            self.receive(&message, &primaries);
        }
    }

    /// Returns `None` if the message is malformed or irrelevant.
    fn receive(&self, message: &Bytes, primaries: &Primaries) -> Option<()> {
        let mut words = str::from_utf8(message).ok()?.splitn(3, ' ');
        let kind = words.next()?;
        let id: u64 = words.next()?.parse().ok()?;

        match kind {
            "spare?" => {
                let text = objection(primaries)?;
                self.coordinator.tell_proxies(format!("objection {id} at the proxy {}, {text}", self.own_name).into());
                Some(())
            }
            "objection" => self.open.remove(&id)?.1.send(words.next()?.to_owned()).ok(),
            _ => None,
        }
    }
}

/// Returns why this proxy cannot spare a vote.
fn objection(primaries: &Primaries) -> Option<String> {
    let obstacles = primaries.judge(false).obstacles;
    obstacles.into_iter().find(|obstacle| obstacle.cause == Cause::FewVotes).map(|obstacle| obstacle.text)
}
