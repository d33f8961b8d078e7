//! Bandwidth-limited links to servers. Each link's limit is shared by all of its connections.
//!
//! When clients, proxy and primaries share a few cores, the CPU limits every workload. These links make the primaries
//! the bottleneck instead, equally for all contestants. The tests' relay is not suitable, because it throttles each
//! connection separately.

use std::io;
use std::net::{Ipv4Addr, TcpListener as Listener};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep_until};

/// The number of bytes that a bandwidth-limited forwarder passes on at once, about one packet.
const CHUNK_BYTES: usize = 1500;
/// The maximum lateness of a timer for which the bandwidth limiter compensates, by sending the following bytes sooner.
const TIMER_SLACK: Duration = Duration::from_millis(5);

/// TCP forwarders with limited bandwidth, one in front of each server. They stop when this is dropped.
#[derive(Debug)]
pub struct ThrottledLinks {
    ports: Vec<u16>,
    _stop: oneshot::Sender<()>,
}

impl ThrottledLinks {
    /// Starts a TCP forwarder to each address in `servers`. Each passes on at most `bytes_per_second` of requests, over
    /// all its connections.
    pub fn to(servers: Vec<String>, bytes_per_second: u32) -> Self {
        let listen = |_: &String| Listener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
        let listeners: Vec<Listener> = servers.iter().map(listen).collect();
        let port = |listener: &Listener| listener.local_addr().expect("the listener is bound").port();
        let ports = listeners.iter().map(port).collect();
        let (stop, stopped) = oneshot::channel();
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime can be started");
        thread::spawn(move || {
            runtime.block_on(async {
                for (listener, server) in listeners.into_iter().zip(servers) {
                    tokio::spawn(serve(listener, server, Duration::from_secs(1) / bytes_per_second));
                }
                // Nothing is ever sent: this returns when the sender is dropped.
                let _ = stopped.await;
            });
        });
        Self { ports, _stop: stop }
    }

    /// Returns the addresses at which the bandwidth-limited forwarders listen.
    pub fn addresses(&self) -> Vec<String> {
        self.ports.iter().map(|port| format!("{}:{port}", Ipv4Addr::LOCALHOST)).collect()
    }

    /// Returns the local ports at which the bandwidth-limited forwarders listen.
    pub fn ports(&self) -> &[u16] {
        &self.ports
    }
}

async fn serve(listener: Listener, server: String, each_byte: Duration) {
    listener.set_nonblocking(true).expect("socket options can be set");
    let listener = TcpListener::from_std(listener).expect("a socket that listens");
    let free_at = Arc::new(Mutex::new(Instant::now()));
    while let Ok((client, _)) = listener.accept().await {
        let (server, free_at) = (server.clone(), Arc::clone(&free_at));
        tokio::spawn(async move {
            // The error is ignored, since both peers see the connection close.
            let _ = forward(client, &server, each_byte, &free_at).await;
        });
    }
}

/// Forwards the connection `client` to `server`, taking `each_byte` per byte of the requests. Replies are not
/// throttled. `free_at` is when the next bytes may be sent; all connections to that server share it, and thus the
/// bandwidth.
async fn forward(mut client: TcpStream, server: &str, each_byte: Duration, free_at: &Mutex<Instant>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
    let requests = async {
        let mut chunk = [0; CHUNK_BYTES];
        loop {
            let count = from_client.read(&mut chunk).await?;
            if count == 0 {
                return to_server.shutdown().await;
            }
            // The mutex is held during the wait, which serves connections in FIFO order.
            let mut free_at = free_at.lock().await;
            sleep_until(*free_at).await;
            let began = (*free_at).max(Instant::now() - TIMER_SLACK);
            *free_at = began + each_byte * u32::try_from(count).expect("a chunk length fits in u32");
            drop(free_at);
            to_server.write_all(&chunk[..count]).await?;
        }
    };
    let replies = async {
        copy(&mut from_server, &mut to_client).await?;
        to_client.shutdown().await
    };
    tokio::try_join!(requests, replies).map(drop)
}
