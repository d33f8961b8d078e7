//! Locks move to the primaries and back, proxy by proxy, while clients use them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use support::{Fleet, Kind, Proxy, ProxyOptions, Value, eventually};

use super::{RELEASE, adopted, pending};
use crate::common::{ended, start};

/// Two proxies behind a balancer, which sends each command to the next one.
struct Balancer {
    proxies: [RefCell<Rc<Proxy>>; 2],
    commands: Cell<usize>,
}

impl Balancer {
    async fn command(&self, words: &[&str]) -> Value {
        let number = self.commands.replace(self.commands.get() + 1);
        let proxy = Rc::clone(&self.proxies[number % 2].borrow());
        proxy.command(words).await
    }

    async fn replace(&self, index: usize, options: ProxyOptions) {
        let old = self.proxies[index].replace(Rc::new(start(options).await));
        eventually(async || Rc::strong_count(&old) == 1, "the old proxy's last reply").await;
        old.terminate();
        ended(&old).await;
    }
}

/// What the clients know about the lock for which they contend.
#[derive(Default)]
struct Job {
    is_running: Cell<bool>,
    runs: Cell<u32>,
}

async fn work(job: &Job, name: &str, command: impl AsyncFn(&[&str]) -> Value) {
    loop {
        let taken = command(&["SET", "lock:job", name, "NX", "PX", "50000"]).await;
        if taken.is_null() {
            continue;
        }
        assert_eq!(taken, Value::ok(), "{name}");
        assert!(!job.is_running.replace(true), "{name} is a second holder");
        assert_eq!(command(&["PEXPIRE", "lock:job", "50000"]).await, Value::Integer(1), "{name}");
        assert_eq!(command(&["GET", "lock:job"]).await, Value::bulk(name));

        job.is_running.set(false);
        assert_eq!(command(&["EVAL", RELEASE, "1", "lock:job", name]).await, Value::Integer(1), "{name}");
        job.runs.set(job.runs.get() + 1);
    }
}

/// Takes a leader's lock before each step, and keeps them all to the end.
async fn move_and_roll_back(fleet: &Fleet, balancer: &Balancer, job: &Job) {
    let mut leaders = Vec::new();
    for (index, options) in [(0, adopted(fleet)), (1, adopted(fleet)), (0, pending(fleet)), (1, pending(fleet))] {
        let key = format!("lock:leader:{}", leaders.len());
        assert_eq!(balancer.command(&["SET", &key, "me", "NX", "PX", "50000"]).await, Value::ok());
        leaders.push(key);

        balancer.replace(index, options).await;
        let wanted = job.runs.get() + 20;
        eventually(async || job.runs.get() >= wanted, "the job to go on").await;
        for key in &leaders {
            assert!(balancer.command(&["SET", key, "you", "NX", "PX", "50000"]).await.is_null(), "{key}");
            assert_eq!(balancer.command(&["PEXPIRE", key, "50000"]).await, Value::Integer(1), "{key}");
        }
    }

    assert!(fleet.holding(&leaders[2]).await >= 3, "it began on the primaries");
    for key in &leaders {
        assert_eq!(balancer.command(&["EVAL", RELEASE, "1", key, "me"]).await, Value::Integer(1), "{key}");
    }
}

#[tokio::test]
async fn a_move_and_its_rollback_cause_no_overlap_and_no_error() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxies = [start(pending(&fleet)).await, start(pending(&fleet)).await];
    let balancer = Balancer { proxies: proxies.map(|proxy| RefCell::new(Rc::new(proxy))), commands: Cell::new(0) };
    let job = Job::default();

    let clients = ["a", "b", "c"].map(|name| work(&job, name, async |words| balancer.command(words).await));
    let direct = async |words: &[&str]| {
        // It would otherwise starve the proxies' clients.
        tokio::time::sleep(Duration::from_millis(10)).await;
        fleet[3].command(words).await
    };
    tokio::select! {
        () = move_and_roll_back(&fleet, &balancer, &job) => {}
        _ = join_all(clients) => {}
        () = work(&job, "direct", direct) => {}
    }
}
