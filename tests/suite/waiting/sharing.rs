//! Shared and exclusive waiters (readers and writers), in one queue and across the queues of several proxies.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

use support::{ByteClient, Kind, Value, eventually, unique_key};
use tokio::task::JoinSet;

use super::{LONG, Pair, Watch, queued, release};
use crate::common::{LONGEST_TTL, granted, patient, start};

#[apply(simulated)]
async fn adjacent_readers_are_granted_together_without_overtaking() {
    for &kind in Kind::all() {
        let pair = Pair::start(kind).await;
        let mut held = pair.held("sharing").await;
        let (proxy, key) = (&pair.proxies[0], &held.key);
        // Two readers, a writer, a reader.
        let mut readers = Vec::new();
        for waiters_ahead in 0..2 {
            readers.push(queued(proxy, &mut held.watch, waiters_ahead, key, &["SHARED"]).await);
        }
        let mut writer = queued(proxy, &mut held.watch, 2, key, &[]).await;
        let mut last = queued(proxy, &mut held.watch, 3, key, &["SHARED"]).await;
        release(&mut held.holder, key, &held.lock).await;
        let locks = [granted(&readers[0].read_reply().await), granted(&readers[1].read_reply().await)];
        held.watch.until("waiters", 2).await;
        // A reader without WAIT does not overtake the queue either.
        assert!(held.holder.call(&["RLOCK", key, LONGEST_TTL, "SHARED"]).await.is_null());
        for (reader, lock) in readers.iter_mut().zip(&locks) {
            assert!(writer.is_quiet_for(Duration::from_millis(50)).await);
            release(reader, key, lock).await;
        }
        let lock = granted(&writer.read_reply().await);
        assert!(last.is_quiet_for(Duration::from_millis(50)).await);
        release(&mut writer, key, &lock).await;
        let lock = granted(&last.read_reply().await);
        // The queue is empty, so a new reader is granted immediately.
        let newcomer = granted(&held.holder.call(&["RLOCK", key, LONGEST_TTL, "SHARED"]).await);
        release(&mut held.holder, key, &newcomer).await;
        release(&mut last, key, &lock).await;
    }
}

#[apply(simulated)]
async fn a_hundred_readers_are_granted_before_the_first_releases() {
    let pair = Pair::start(Kind::any()).await;
    let mut held = pair.held("sharing").await;
    let mut readers = Vec::new();
    for waiters_ahead in 0..100 {
        readers.push(queued(&pair.proxies[0], &mut held.watch, waiters_ahead, &held.key, &["SHARED"]).await);
    }
    release(&mut held.holder, &held.key, &held.lock).await;
    let mut locks = Vec::new();
    for reader in &mut readers {
        locks.push(granted(&reader.read_reply().await));
    }
    for (reader, lock) in readers.iter_mut().zip(&locks) {
        release(reader, &held.key, lock).await;
    }
}

/// For each shared grant, when the request was sent and when the reply was received.
type Reads = Arc<Mutex<Vec<(Instant, Instant)>>>;

/// Spawns eight clients on two proxies that repeatedly take a shared lock, so that at least one always holds it. They
/// run until `is_over` is set. Returns the timings of their grants, and their tasks.
fn readers(pair: &Pair, key: &str, ttl: &'static str, is_over: &Arc<AtomicBool>) -> (Reads, JoinSet<()>) {
    let (reads, mut readers) = (Reads::default(), JoinSet::new());
    for number in 0..8 {
        let (proxy, key) = (pair.proxies[number % 2].address(), key.to_owned());
        let (reads, is_over) = (Arc::clone(&reads), Arc::clone(is_over));
        // Half of the readers use WAIT and the others poll. All of them let their locks expire.
        let options: &[&str] = if number < 4 { &["SHARED", "WAIT", LONG] } else { &["SHARED"] };
        readers.spawn(async move {
            let mut client = ByteClient::connect(&proxy).await;
            while !is_over.load(Ordering::SeqCst) {
                let asked = Instant::now();
                if !client.call(&[&["RLOCK", &key, ttl], options].concat()).await.is_null() {
                    reads.lock().expect("the mutex is not poisoned").push((asked, Instant::now()));
                }
                tokio::time::sleep(Duration::from_millis(100 + 10 * number as u64)).await;
            }
        });
    }
    (reads, readers)
}

/// Readers continuously hold the lock through two proxies, and a writer waits at a third. The writer waits only for the
/// readers that were granted before those two proxies learned of it.
#[apply(simulated)]
async fn continuous_readers_do_not_starve_a_writer() {
    const TTL: &str = "2000";
    for &kind in Kind::all() {
        let pair = Pair::start(kind).await;
        let third = start(patient(pair.fleet.addresses())).await;
        let (key, is_over) = (unique_key("sharing"), Arc::new(AtomicBool::new(false)));
        let (reads, mut readers) = readers(&pair, &key, TTL, &is_over);
        let count = || reads.lock().expect("the mutex is not poisoned").len();
        let mut writer = third.connect().await;
        for _ in 0..2 {
            let before = count();
            eventually(async || count() > before + 4, "readers to be let in").await;
            let began = Instant::now();
            writer.send(&["RLOCK", &key, LONGEST_TTL, "WAIT", LONG]).await;
            for proxy in &pair.proxies {
                let mut client = proxy.connect().await;
                let is_refused = async || match client.call(&["RLOCK", &key, TTL, "SHARED"]).await {
                    Value::Array(lock) => {
                        client.call(&["RUNLOCK", &key, &lock[0].text()]).await;
                        false
                    }
                    _ => true,
                };
                eventually(is_refused, "the proxy to get the writer's notice").await;
            }
            let notified_at = Instant::now();
            let lock = granted(&writer.read_reply().await);
            println!("{kind}: a writer waited {:?} at a ttl of {TTL} ms", began.elapsed());
            let released = Instant::now();
            release(&mut writer, &key, &lock).await;
            let overtook = |(asked, knew): &&(Instant, Instant)| *asked > notified_at && *knew < released;
            assert_eq!(
                reads.lock().expect("the mutex is not poisoned").iter().find(overtook),
                None,
                "{kind}: notified at {notified_at:?}"
            );
        }
        is_over.store(true, Ordering::SeqCst);
        while let Some(reader) = readers.join_next().await {
            reader.expect("every client finishes");
        }
    }
}

/// Exclusive holders follow each other continuously through one proxy, while a client of another proxy waits for a
/// shared lock. That client must still get its turn.
#[apply(simulated)]
async fn continuous_writers_do_not_starve_a_reader() {
    let pair = Pair::start(Kind::any()).await;
    let (key, is_over) = (unique_key("sharing"), Arc::new(AtomicBool::new(false)));
    let mut writers = JoinSet::new();
    for _ in 0..4 {
        let (mut client, key, is_over) = (pair.proxies[0].connect().await, key.clone(), Arc::clone(&is_over));
        writers.spawn(async move {
            while !is_over.load(Ordering::SeqCst) {
                let lock = granted(&client.call(&["RLOCK", &key, LONGEST_TTL, "WAIT", LONG]).await);
                release(&mut client, &key, &lock).await;
            }
        });
    }
    let mut reader = pair.proxies[1].connect().await;
    for _ in 0..3 {
        let lock = granted(&reader.call(&["RLOCK", &key, LONGEST_TTL, "SHARED", "WAIT", LONG]).await);
        release(&mut reader, &key, &lock).await;
    }
    is_over.store(true, Ordering::SeqCst);
    while let Some(writer) = writers.join_next().await {
        writer.expect("every client finishes");
    }
    assert_eq!(Watch::on(&pair.proxies[0]).await.counter("waiters").await, 0);
}
