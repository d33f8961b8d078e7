//! A lock that changes hands: the text that `detach` returns, and the check with which `resume` begins.
//!
//! The text is what `redlock-proxy lock` prints: the token, and a line with the fencing token if there is one.

use std::sync::Arc;
use std::time::Duration;

use redis::Value;

use crate::pool::{Pool, TIMEOUT};
use crate::protocol::{BALANCER_DELAY, Command, Grant, HeldLock, Moment};
use crate::{Error, Lock};

const NOT_HELD: &str = "this token does not hold the lock: it was released or has expired, or the token is wrong";

/// A refused extension still extends the keys that the token does hold, so several keys get this ttl first.
const PROBE_TTL: Duration = Duration::from_secs(5);

pub(crate) fn format(token: &str, fence: Option<u64>) -> String {
    fence.map_or_else(|| token.to_owned(), |fence| format!("{token}\n{fence}"))
}

/// Returns the token and the fencing token.
fn parse(text: &str) -> (&str, Option<u64>) {
    let text = text.trim_end();
    let fenced = text
        .rsplit_once(char::is_whitespace)
        .and_then(|(token, fence)| Some((token.trim_end(), Some(fence.parse().ok()?))));
    fenced.unwrap_or((text, None))
}

/// Returns the owner, with which a token begins.
pub(crate) fn owner_in(token: &str) -> &str {
    token.rsplit_once(':').map_or("", |(owner, _)| owner)
}

/// Extends the lock that the token in `text` holds. A failure releases nothing.
pub(crate) async fn resume(pool: &Arc<Pool>, lock: &Lock, text: &str) -> Result<HeldLock<Arc<Pool>>, Error> {
    let (token, fence) = parse(text);
    let mut session = pool.session();
    let deadline = Moment::now().after(BALANCER_DELAY);
    if lock.keys.len() > 1 {
        let probe = Command::Extend { lock, token, ttl: lock.ttl.min(PROBE_TTL), within: None };
        if session.request(probe, TIMEOUT, deadline).await? == Value::Nil {
            return Err(Error::Lost(NOT_HELD.to_owned()));
        }
    }

    let sent_at = Moment::now();
    // The remaining validity is unknown, and `WITHIN` could revive a lock that has ended.
    let command = Command::Extend { lock, token, ttl: lock.ttl, within: None };
    let validity = match session.request(command, TIMEOUT, deadline).await? {
        Value::Int(millis @ 0..) => Duration::from_millis(millis.unsigned_abs()),
        Value::Nil => return Err(Error::Lost(NOT_HELD.to_owned())),
        _ => return Err(Error::Unavailable("unexpected reply to REXTEND".to_owned())),
    };

    let grant = Grant { token: token.to_owned(), sent_at, validity, fence };
    let mut held = HeldLock::new(&mut session, lock.clone(), lock.times(), grant);
    held.confirm().await.map_err(|error| Error::Unavailable(error.to_string()))?;
    Ok(held)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;
    use std::sync::mpsc;
    use std::thread;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::Client;

    /// Returns a client of a mock proxy that answers each lock command with `reply`, and those commands.
    fn mock(reply: &'static str) -> (Client, mpsc::Receiver<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let url = format!("redis://{}", listener.local_addr().expect("it is bound"));
        let (record, commands) = mpsc::channel();
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let record = record.clone();
                thread::spawn(move || {
                    let mut parser = redis::Parser::new();
                    while let Ok(request) = parser.parse_value(&stream) {
                        let words: Vec<String> = redis::from_redis_value(request).expect("it is a command");
                        let is_lock_command = words[0].starts_with('R');
                        if is_lock_command {
                            let _ = record.send(words);
                        }
                        let _ = write!(stream, "{}\r\n", if is_lock_command { reply } else { "+OK" });
                    }
                });
            }
        });
        (Client::new([url]).expect("it is valid"), commands)
    }

    #[test]
    fn any_whitespace_may_precede_the_fence() {
        for space in ["\n", " ", "\t", " \r\n "] {
            assert_eq!(parse(&format!("step 1:ab{space}7\n")), ("step 1:ab", Some(7)));
        }
        assert_eq!(parse("step 1:23\n"), ("step 1:23", None));
    }

    #[tokio::test]
    async fn a_refused_resume_does_not_give_its_ttl_to_some_keys() {
        let (client, commands) = mock("$-1");
        let resumed = client.resume(Lock::all(["a", "b"]).ttl(Duration::from_hours(1)), "token").await;
        assert!(matches!(resumed, Err(Error::Lost(_))), "{resumed:?}");
        assert_eq!(commands.try_iter().collect::<Vec<_>>(), [["RMEXTEND", "2", "a", "b", "token", "5000"]]);
    }

    #[tokio::test]
    async fn a_resume_that_is_cancelled_after_its_confirmation_releases_nothing() {
        let (client, commands) = mock(":1000");
        let mut resuming = Box::pin(client.resume(Lock::new("job").ttl(Duration::from_secs(1)), "token"));
        assert!((&mut resuming).now_or_never().is_none());

        // A renewal shows that the task has reported the grant.
        assert!(commands.iter().any(|words| words.contains(&"WITHIN".to_owned())));
        drop(resuming);
        client.flush().await;
        assert!(commands.try_iter().all(|words| words[0] == "REXTEND"));
    }
}
