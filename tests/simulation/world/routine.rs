//! Plays failures one at a time: the next begins when the last has ended, and `primaries --wait` has returned.

use std::time::Duration;

use redlock_locks::set::health::{Obstacle, RestartWait};

use super::{World, millis, now, operator, sleep, with};
use crate::history::note;
use crate::hosts::{Hosts, NONE, PROXIES};
use crate::schedule::{Event, How, Ms};

/// "`primaries --wait` returns within 30 s of the event's end."
const LONGEST_WAIT: Ms = 30_000;
/// How long a failure waits for the request that is to trigger it.
const TRIGGER_TIMEOUT: Ms = 1_500;

pub(super) async fn play(trigger: Option<&'static str>, event: &Event) {
    if let Event::ChangeMembers(members, _) = event {
        return change_members(*members).await;
    }

    if let Some(command) = trigger {
        let struck = with(|world| {
            world.apply(Event::Before(command, world.configured, 0, Vec::new()));
            world.struck.clone()
        });
        let _ = tokio::time::timeout(Duration::from_millis(TRIGGER_TIMEOUT), struck.notified()).await;
    }
    fail(event.clone()).await;
}

async fn fail(mut event: Event) {
    let lasts = event.outage_mut().map_or(0, |lasts| *lasts);
    let hosts = match event {
        Event::Stop(hosts, ..) | Event::Isolate(hosts, _) | Event::Freeze(hosts, _) | Event::Pause(hosts, _) => hosts,
        _ => NONE,
    };

    with(|world| {
        world.begin_failure(hosts);
        world.apply(event);
    });
    sleep(lasts + 1).await;
    wait_for_primaries().await;
    with(World::end_failure);
}

/// Restarts each proxy with both the present and the new members, and then applies the change.
async fn change_members(members: Hosts) {
    with(|world| world.configured = world.configured | members);
    for proxy in with(|world| world.up & PROXIES).iter() {
        fail(Event::Stop(Hosts::one(proxy), How::Clean, 0)).await;
    }

    with(|world| world.truth.sets[0].is_changing = true);
    operator::apply(0, members).await;
    // Of two members, none may restart.
    if members.iter().count() >= 3 {
        wait_for_primaries().await;
    }
}

/// `primaries --wait`, through any one proxy.
async fn wait_for_primaries() {
    let host = with(|world| world.random.pick(&(world.up & PROXIES).iter().collect::<Vec<_>>()));
    let began = now();
    let since = |at: Ms| Duration::from_millis(now() - at);
    let mut wait = RestartWait::default();
    let mut deadline = began + LONGEST_WAIT;

    loop {
        let asked = now();
        let obstacles = check(host).await;
        if wait.handle_check(obstacles.as_ref().is_some_and(Vec::is_empty), since(began)) {
            note(None, || "* `primaries --wait` returns".to_owned());
            return with(|world| world.restart_allowed(began, asked));
        }
        if with(|world| world.has_outlasting_record()) {
            // The procedure states that wait.
            deadline = now() + LONGEST_WAIT;
        }
        if now() > deadline {
            return with(|world| world.restart_refused(began, &obstacles.unwrap_or_default()));
        }
        sleep(millis(RestartWait::pause(since(asked)))).await;
    }
}

/// Returns the obstacles that forbid a restart, or `None` if the proxy does not answer.
async fn check(host: usize) -> Option<Vec<Obstacle>> {
    let (proxy, primaries) = with(|world| operator::all(world, |process| process.host == host)).pop()?;
    let mut obstacles = proxy.run(Box::pin(proxy.coordinator.check_restart(&primaries))).await?;
    obstacles.retain(|obstacle| obstacle.cause.forbids_restart());
    Some(obstacles)
}
