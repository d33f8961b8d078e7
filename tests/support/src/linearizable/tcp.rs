//! Sends the requests of a program to real proxies or servers.

use std::io;

use super::{Connection, Framing, Request, Response};
use crate::resp::encode_command;
use crate::{ByteClient, Value};

/// One test client's TCP connections, one to each proxy or server. They are opened on demand and closed after any
/// failure.
#[derive(Debug)]
pub struct TcpConnection {
    key: String,
    addresses: Vec<String>,
    open: Vec<Option<ByteClient>>,
    shares_clock: bool,
}

impl TcpConnection {
    /// Creates a client that sends requests for `key` to the proxies or servers at `addresses`. It connects on first
    /// use.
    pub fn new(key: &str, addresses: &[String]) -> Self {
        let open = addresses.iter().map(|_| None).collect();
        Self { key: key.to_owned(), addresses: addresses.to_vec(), open, shares_clock: false }
    }

    /// Declares that the servers use this machine's clock, which allows requests with absolute expiry times.
    #[must_use]
    pub fn sharing_the_clock(self) -> Self {
        Self { shares_clock: true, ..self }
    }
}

impl Connection for TcpConnection {
    async fn call(&mut self, proxy: usize, request: &Request) -> Response {
        let client = match self.open[proxy].take() {
            Some(client) => Ok(client),
            None => ByteClient::try_connect(&self.addresses[proxy]).await,
        };
        let Ok(mut client) = client else { return Response::NotSent };
        let mut commands = request.words(&self.key);
        for words in commands.iter_mut().filter(|words| words[0].starts_with("EVALSHA")) {
            let load = ["SCRIPT", "LOAD", &words[1]].map(str::to_owned).into();
            let Ok(digest @ Value::Bulk(_)) = exchange(&mut client, &[load]).await else { return Response::NotSent };
            words[1] = digest.text();
        }
        if matches!(request.framing, Framing::Transaction | Framing::Watched) {
            // Not pipelined: after a MULTI that failed, the commands would run one by one.
            if exchange(&mut client, &[vec!["MULTI".to_owned()]]).await.ok() != Some(Value::ok()) {
                return Response::NotSent;
            }
            commands.push(vec!["EXEC".to_owned()]);
        }
        match exchange(&mut client, &commands).await {
            Ok(reply)
                if !reply.is_error_with("TRYAGAIN")
                    && !reply.is_error_with("NOQUORUM")
                    && !is_partly_failed(&reply)
                    && !reply.is_error_with("UPSTREAMDOWN") =>
            {
                self.open[proxy] = Some(client);
                Response::Reply(reply)
            }
            _ => Response::Failed,
        }
    }

    fn unix_ms(&self, _proxy: usize) -> Option<u64> {
        let now = self.shares_clock.then(crate::simulated::unix_time)?;
        now.as_millis().try_into().ok()
    }
}

/// Whether `reply` is an `EXEC` result that contains a `TRYAGAIN` error, because the transaction failed on one of its
/// keys.
fn is_partly_failed(reply: &Value) -> bool {
    matches!(reply, Value::Array(replies) if replies.iter().any(|reply| reply.is_error_with("TRYAGAIN")))
}

/// Sends a pipeline and returns its last reply.
async fn exchange(client: &mut ByteClient, commands: &[Vec<String>]) -> io::Result<Value> {
    client.try_send_raw(commands.iter().flat_map(|command| encode_command(command)).collect::<Vec<u8>>()).await?;
    for _ in 1..commands.len() {
        client.try_read_reply().await?;
    }
    client.try_read_reply().await
}
