//! Sends the requests of a program to real proxies or servers.

use std::io;

use super::{Connection, Framing, Request, Response};
use crate::resp::encode_command;
use crate::{ByteClient, Value};

/// One client's connections, one for each address. They are opened on demand and closed after any failure.
#[derive(Debug)]
pub struct TcpConnection {
    key: String,
    addresses: Vec<String>,
    open: Vec<Option<ByteClient>>,
}

impl TcpConnection {
    /// For programs on this key.
    pub fn new(key: &str, addresses: &[String]) -> Self {
        Self { key: key.to_owned(), addresses: addresses.to_vec(), open: addresses.iter().map(|_| None).collect() }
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
        if matches!(request.framing, Framing::Transaction | Framing::Watched { .. }) {
            // Not pipelined: after a MULTI that failed, the commands would run one by one.
            if exchange(&mut client, &[vec!["MULTI".to_owned()]]).await.ok() != Some(Value::ok()) {
                return Response::NotSent;
            }
            commands.push(vec!["EXEC".to_owned()]);
        }
        match exchange(&mut client, &commands).await {
            Ok(reply) if !reply.is_error_with("TRYAGAIN") && !reply.is_error_with("UPSTREAMDOWN") => {
                self.open[proxy] = Some(client);
                Response::Reply(reply)
            }
            _ => Response::Failed,
        }
    }
}

/// Sends a pipeline and returns its last reply.
async fn exchange(client: &mut ByteClient, commands: &[Vec<String>]) -> io::Result<Value> {
    client.try_send_raw(commands.iter().flat_map(|command| encode_command(command)).collect::<Vec<u8>>()).await?;
    for _ in 1..commands.len() {
        client.try_read_reply().await?;
    }
    client.try_read_reply().await
}
