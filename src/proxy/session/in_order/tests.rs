//! Tests of wake-up order on a single tokio worker, which by itself runs the last woken task first.

use parking_lot::Mutex;
use tokio::runtime::Builder;
use tokio::sync::{Barrier, Notify};
use tokio::task::{JoinSet, yield_now};

use super::*;

const TASKS: usize = 8;

fn on_one_worker(work: impl Future<Output = ()> + Send + 'static) {
    let runtime =
        Builder::new_multi_thread().worker_threads(1).event_interval(1_024).build().expect("a runtime can be made");
    runtime.block_on(runtime.spawn(work)).expect("no panic");
}

#[test]
fn tasks_run_in_wake_up_order() {
    on_one_worker(async {
        let ran = Arc::new(Mutex::new(Vec::new()));
        let sleeping = Arc::new(Barrier::new(TASKS + 1));
        let wake_ups: Vec<Arc<Notify>> = (0..TASKS).map(|_| Arc::default()).collect();
        let mut tasks = JoinSet::new();
        for (number, wake_up) in wake_ups.iter().cloned().enumerate() {
            let (ran, sleeping) = (Arc::clone(&ran), Arc::clone(&sleeping));
            tasks.spawn(InOrder::new(Arc::default(), async move {
                for _ in 0..100 {
                    sleeping.wait().await;
                    wake_up.notified().await;
                    ran.lock().push(number);
                }
            }));
        }
        for _ in 0..100 {
            sleeping.wait().await;
            // Yield until all tasks are asleep.
            for _ in 0..TASKS {
                yield_now().await;
            }
            for wake_up in &wake_ups {
                wake_up.notify_one();
            }
        }
        while let Some(ended) = tasks.join_next().await {
            ended.expect("no panic");
        }
        let ran = ran.lock();
        assert!(ran.chunks(TASKS).all(<[usize]>::is_sorted), "{ran:?}");
    });
}

#[test]
fn dropped_task_does_not_delay_others() {
    let dropped = InOrder::new(Arc::default(), std::future::pending::<()>());
    dropped.waker.wake_by_ref();
    dropped.waker.wake_by_ref();
    let later = take_number();
    assert!(has_others_before(later));
    drop(dropped);
    assert!(!has_others_before(later));
    mark_served(later);
}

/// Tasks are polled in the order of the sequence numbers of their wake-ups, so a number that is never marked as served
/// would delay all later ones. None may be lost, even if another thread wakes a task continuously, including while it
/// is being polled.
#[test]
fn no_number_is_lost_between_threads() {
    let runtime = Builder::new_multi_thread().worker_threads(1).build().expect("a runtime can be made");
    let task = InOrder::new(Arc::default(), std::future::pending::<()>());
    let waker = task.waker.clone();
    let running = runtime.spawn(task);
    for _ in 0..1_000_000 {
        waker.wake_by_ref();
    }
    running.abort();
    assert!(runtime.block_on(running).is_err_and(|error| error.is_cancelled()));
    drop(waker);
    let later = take_number();
    assert!(!has_others_before(later));
    mark_served(later);
}

#[test]
fn a_crowd_of_runnable_tasks_does_not_delay_other_work() {
    const CROWD: usize = 5_000;
    on_one_worker(async {
        let (lobby, start, ran) = (Arc::<Lobby>::default(), Arc::new(Notify::new()), Arc::new(AtomicUsize::new(0)));
        for _ in 0..CROWD {
            let (start, ran) = (Arc::clone(&start).notified_owned(), Arc::clone(&ran));
            tokio::spawn(InOrder::new(Arc::clone(&lobby), async move {
                start.await;
                ran.fetch_add(1, Ordering::Relaxed);
            }));
            yield_now().await;
        }
        start.notify_waiters();
        let mut before = 0;
        while before < CROWD {
            yield_now().await;
            let now = ran.load(Ordering::Relaxed);
            assert!(now - before <= 2 * LOBBY_BATCH, "{} tasks ran in a row", now - before);
            before = now;
        }
    });
}
