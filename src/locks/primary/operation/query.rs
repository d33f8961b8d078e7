//! *Query*: any commands, such as a refill's for a server that new connections do not reach.

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Cancelled, Completion, Encoder, Exchange, Replies};
use crate::lock::Resource;
use crate::primary::NoVoteReason;
use crate::primary::link::control::Dialect;
use crate::protocol::Answer;

/// The replies, and whether they would count as votes.
type Outcome = Result<(Vec<Answer>, bool), NoVoteReason>;

/// The operation that sends encoded commands and returns their replies.
#[derive(Debug)]
pub struct Query {
    resource: Resource,
    commands: Bytes,
    count: usize,
    outcome: Option<oneshot::Sender<Outcome>>,
}

impl Query {
    pub(crate) fn new(commands: &[u8], count: usize) -> (Self, oneshot::Receiver<Outcome>) {
        let (sender, receiver) = oneshot::channel();
        let commands = Bytes::copy_from_slice(commands);
        (Self { resource: Resource::of_change(), commands, count, outcome: Some(sender) }, receiver)
    }

    fn finish(&mut self, outcome: Outcome) {
        if let Some(sender) = self.outcome.take() {
            let _ = sender.send(outcome);
        }
    }
}

impl Exchange for Query {
    fn resource(&self) -> &Resource {
        &self.resource
    }

    fn encode(&self, out: &mut Encoder<'_>) {
        out.literal(&self.commands);
    }

    fn reply_count(&self, _dialect: Dialect) -> usize {
        self.count
    }

    fn complete(&mut self, mut replies: Replies<'_>) -> Completion {
        let answers = (0..self.count).map(|_| replies.next()).collect();
        self.finish(Ok((answers, replies.discard_reason.is_none())));
        Completion::Done
    }

    fn cancel(&mut self, _cancelled: Cancelled, reason: NoVoteReason) -> bool {
        self.finish(Err(reason));
        false
    }
}
