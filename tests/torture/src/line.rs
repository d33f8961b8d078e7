//! A client's connection to a proxy. It may break at any time, and reconnects on demand.

use std::time::Duration;

use support::resp::encode_command;
use support::{ByteClient, Value};
use tokio::time::timeout;

use crate::record::{NoQuorum, Record};

/// Timeout after which a reply is considered lost: no injected pause or machine load lasts as long. Shorter than the
/// timeout of [`ByteClient`], which panics.
const REPLY_TIMEOUT: Duration = Duration::from_secs(25);

/// The error that [`Line::call`] returns for a broken connection.
pub(crate) const DISCONNECTED: &str = "DISCONNECTED";

/// A connection to one proxy.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) proxy: usize,
    address: String,
    client: Option<ByteClient>,
    /// Tokens of the session locks that the proxy has reported as lost.
    pub(crate) lost: Vec<String>,
}

impl Line {
    pub(crate) fn new(proxy: usize, address: &str) -> Self {
        Self { proxy, address: address.to_owned(), client: None, lost: Vec::new() }
    }

    /// Returns the connection, connecting first if necessary. Returns `None` if that fails.
    pub(crate) async fn opened(&mut self) -> Option<&mut ByteClient> {
        if self.client.is_none() {
            self.client = ByteClient::try_connect(&self.address).await.ok();
        }
        self.client.as_mut()
    }

    /// Whether it has a connection that the peer has not closed.
    pub(crate) fn is_open(&self) -> bool {
        self.client.as_ref().is_some_and(|client| !client.has_ended())
    }

    /// Sends these commands in one write, and returns whether that succeeded.
    pub(crate) async fn send(&mut self, commands: &[Vec<String>]) -> bool {
        let bytes: Vec<u8> = commands.iter().flat_map(|command| encode_command(command)).collect();
        let Some(client) = self.opened().await else { return false };
        let is_sent = client.try_send_raw(bytes).await.is_ok();
        if !is_sent {
            self.client = None;
        }
        is_sent
    }

    /// Reads the reply to a command that may block for `wait`. Returns `None` if the connection has closed.
    pub(crate) async fn read(&mut self, record: &Record, wait: Duration) -> Option<Value> {
        let client = self.client.as_mut()?;
        let reply = async {
            loop {
                match client.try_read_reply().await {
                    Ok(Value::Push(items)) if items.first() == Some(&Value::bulk("rlock-lost")) => {
                        self.lost.push(items[2].text());
                    }
                    // These clients do not resume their locks when a proxy shuts down.
                    Ok(Value::Push(items)) if items.first() == Some(&Value::bulk("rlock-resume")) => {}
                    other => return other.ok(),
                }
            }
        };
        let reply = timeout(wait + REPLY_TIMEOUT, reply).await.unwrap_or_else(|_| {
            record.report_violation(format!(
                "proxy {} has not replied {REPLY_TIMEOUT:?} after the reply was due",
                self.proxy
            ));
            None
        });
        match &reply {
            None => self.client = None,
            Some(error) if error.is_error_with("NOQUORUM ") || error.is_error_with("TRYAGAIN ") => {
                let reply = NoQuorum { at: record.now(), proxy: self.proxy, text: error.text() };
                record.round().no_quorum.push(reply);
            }
            Some(_) => {}
        }
        reply
    }

    /// Sends a command and reads its reply; `None` when the connection is gone.
    pub(crate) async fn ask(&mut self, record: &Record, command: Vec<String>, wait: Duration) -> Option<Value> {
        if self.send(&[command]).await { self.read(record, wait).await } else { None }
    }

    /// Sends a command and returns the next message, which may be a push. It records nothing.
    pub(crate) async fn call(&mut self, command: &[&str]) -> Value {
        if self.send(&[words(command)]).await
            && let Some(client) = &mut self.client
            && let Ok(reply) = client.try_read_reply().await
        {
            return reply;
        }
        self.leave();
        Value::error(DISCONNECTED)
    }

    /// Disconnects without reading pending replies.
    pub(crate) fn leave(&mut self) {
        self.client = None;
    }

    /// Disconnects with a TCP reset.
    pub(crate) fn reset(&mut self) {
        if let Some(client) = self.client.take() {
            client.reset();
        }
    }
}

/// Whether the reply is an error that a fault can cause.
pub(crate) fn is_failure(reply: &Value) -> bool {
    let failures = ["NOQUORUM", "TRYAGAIN", "UPSTREAMDOWN", "ERR the proxy is shutting down", DISCONNECTED];
    failures.iter().any(|failure| reply.is_error_with(failure))
}

/// Converts a command's name and arguments to owned strings.
pub(crate) fn words(command: &[&str]) -> Vec<String> {
    command.iter().map(|word| (*word).to_owned()).collect()
}
