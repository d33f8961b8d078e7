//! A balancer that cuts off the first `RLOCK` for each key, and delivers it later.

use std::collections::HashMap;
use std::sync::Arc;

use support::Proxy;
use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

type Requests = Arc<Mutex<HashMap<String, Vec<String>>>>;

pub(crate) struct Dawdler {
    pub(crate) address: String,
    /// The words of each key's first request.
    held: Requests,
}

impl Dawdler {
    pub(crate) async fn start(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let this = Self { address: listener.local_addr().expect("an address").to_string(), held: Arc::default() };
        let held = Arc::clone(&this.held);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, target.clone(), Arc::clone(&held)));
            }
        });
        this
    }

    /// Returns the number of requests.
    pub(crate) async fn deliver(&self, proxy: &Proxy) -> usize {
        let held = self.held.lock().await;
        for words in held.values() {
            // With `WAIT`, a request that is refused would not return.
            let wait = words.iter().position(|word| word == "WAIT").map_or(0..0, |at| at..at + 2);
            proxy.command(&[&words[..wait.start], &words[wait.end..]].concat()).await;
        }
        held.len()
    }
}

async fn relay(mut client: TcpStream, target: String, held: Requests) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
    let requests = async {
        let mut buffer = [0; 4_096];
        while let count @ 1.. = from_client.read(&mut buffer).await? {
            let text = String::from_utf8_lossy(&buffer[..count]);
            let lines = text.lines().skip_while(|line| *line != "RLOCK");
            let words: Vec<String> = lines.step_by(2).map(str::to_owned).collect();
            let mut held = held.lock().await;
            if let Some(key) = words.get(1).filter(|key| !held.contains_key(*key)) {
                held.insert(key.clone(), words);
                break;
            }
            drop(held);
            to_server.write_all(&buffer[..count]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = requests => ended,
        ended = io::copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}
