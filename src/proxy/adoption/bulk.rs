//! Runs a command on several keys, of which only some may be locks. Its data comes first, as in a transaction.

use std::sync::Arc;

use futures_util::future::join_all;
use redlock_adopt::Bulk;
use redlock_locks::coordinator::ClientPresence;
use redlock_resp::Reply;

use super::Adoption;
use super::enclosed::integer_in;
use super::guard::ask;
use super::outcome::{KeyOutcome, add, elements_of};
use super::placing::Run;
use crate::relay::client::UpstreamLink;

const LOST_UPSTREAM: &str = "UPSTREAMDOWN the command may have run on its other keys, and has not run on its locks";

pub(super) async fn run(bulk: Bulk, link: &UpstreamLink, adoption: &Adoption, client: &Arc<ClientPresence>) -> Reply {
    let mut data = None;
    if let Some(words) = bulk.relayed {
        match ask(words, link, client).await {
            Some(error) if error.starts_with(b"-") => return Reply::Relayed(error),
            Some(reply) => data = Some(reply),
            None => return Reply::Error(LOST_UPSTREAM.into()),
        }
    }

    let outcomes = join_all(bulk.adopted.iter().map(|code| Run::new(code, link, adoption, client).serve())).await;
    let only_reply = |outcome: KeyOutcome| outcome.replies.map(|mut replies| replies.pop().unwrap_or(Reply::Null));
    let mut locks = match outcomes.into_iter().map(only_reply).collect::<Result<Vec<_>, _>>() {
        Ok(replies) => replies.into_iter(),
        Err(error) => return error,
    };

    let Some(is_adopted) = bulk.is_adopted else {
        return locks.fold(Reply::Integer(data.and_then(|reply| integer_in(&reply)).unwrap_or(0)), add);
    };
    let data = data.and_then(|reply| elements_of(&reply, adoption.limits.reply_nesting));
    let mut data = data.into_iter().flatten().map(Reply::Relayed);

    // `MGET` has a null for a key of another type.
    let value = |is_adopted| match if is_adopted { locks.next() } else { data.next() } {
        Some(Reply::Relayed(error)) if error.starts_with(b"-") => Reply::Null,
        Some(Reply::Error(_)) | None => Reply::Null,
        Some(value) => value,
    };
    Reply::Array(is_adopted.into_iter().map(value).collect())
}
