//! The cost of a fencing number: one more command in the same round trip, and a second round only if a counter is
//! ahead.

use std::time::{Duration, Instant};

use support::{ByteClient, Fleet, Kind, Server, Value, eventually, shared, unique_key};

use super::{Fenced, counter, hours_ahead, lock_and_release, release, second_rounds, set_counters, take};
use crate::common::{LONGEST_TTL, Rig, every_primary_holds, no_primary_holds, patient, settled, start};

/// A MONITOR connection to one server.
struct Monitor(ByteClient);

impl Monitor {
    async fn each(fleet: &Fleet) -> Vec<Self> {
        let mut monitors = Vec::new();
        for server in fleet.iter() {
            let mut client = server.connect().await;
            assert_eq!(client.call(&["MONITOR"]).await, Value::ok());
            // Dragonfly replies before it starts to monitor.
            let has_started = async || {
                server.command(&["ECHO", "started"]).await;
                !client.is_quiet_for(Duration::from_millis(10)).await
            };
            eventually(has_started, "MONITOR to show a command").await;
            monitors.push(Self(client));
        }
        monitors
    }

    /// Returns the commands mentioning `key` that `MONITOR` has shown on `server` since the previous call, excluding
    /// those run by scripts.
    async fn asked(&mut self, server: &Server, key: &str) -> Vec<Vec<String>> {
        let end = unique_key("end");
        server.command(&["ECHO", &end]).await;
        let mut asked = Vec::new();
        loop {
            // 1763765000.123456 [0 127.0.0.1:50000] "SET" "job" …
            let line = self.0.read_reply().await.text();
            if line.contains(&end) {
                return asked;
            }
            if line.contains(key) && !line.contains(" lua] ") {
                asked.push(line.split('"').skip(1).step_by(2).map(str::to_owned).collect());
            }
        }
    }
}

/// Asserts that `command` starts with `words`.
#[track_caller]
fn assert_is(command: &[String], words: &[&str]) {
    assert_eq!(command[0].to_uppercase(), words[0], "{command:?}");
    assert_eq!(&command[1..words.len()], &words[1..], "{command:?}");
}

/// Asserts that `command` raises the fence counter of `key` to `number`.
#[track_caller]
fn assert_raises(command: &[String], key: &str, number: u64) {
    // EVALSHA digest 1 counter number retention
    let (digest, expected) = (command[1].clone(), counter(key));
    assert_is(command, &["EVALSHA", &digest, "1", &expected, &number.to_string(), "604800000"]);
}

#[tokio::test]
async fn fenced_grant_is_two_commands_in_one_round_trip() {
    for &kind in Kind::all() {
        // The long probe interval keeps the fence clock from being adjusted during the test.
        let rig = Rig::direct(kind, 3, &[("probe_interval_ms", 60_000)]).await;
        let key = unique_key("one-round");
        lock_and_release(&rig.proxy, &key).await;
        settled(&rig.proxy).await;
        let mut monitors = Monitor::each(&rig.fleet).await;
        let mut client = rig.proxy.connect().await;
        let mut last = 0;
        for turn in 0..20 {
            let Fenced { lock, number } = take(&mut client, &key, &[]).await;
            assert!(number > last, "{number} after {last}");
            every_primary_holds(&rig.fleet, &key, &lock.token).await;
            settled(&rig.proxy).await;
            for (server, monitor) in rig.fleet.iter().zip(&mut monitors) {
                let asked = monitor.asked(server, &key).await;
                let what = format!("{kind}, turn {turn}: {asked:?}");
                // Ignore the GETs with which this test waits for the record.
                let asked: Vec<_> = asked.into_iter().filter(|words| words.len() > 2).collect();
                assert_eq!(asked.len(), 2, "{what}");
                assert_is(&asked[0], &["SET", &key, &lock.token, "NX", "PX", LONGEST_TTL]);
                assert_raises(&asked[1], &key, number);
            }
            release(&mut client, &key, &Fenced { lock, number }).await;
            no_primary_holds(&rig.fleet, &key).await;
            for (server, monitor) in rig.fleet.iter().zip(&mut monitors) {
                monitor.asked(server, &key).await;
            }
            last = number;
        }
        assert_eq!(second_rounds(&rig.proxy).await, 0, "{kind}");
        assert_eq!(rig.proxy.counter("fences_issued").await, 21, "{kind}");
    }
}

/// A lock without FENCE sends no command that updates a fencing counter.
#[tokio::test]
async fn lock_without_fence_costs_no_extra_command() {
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[]).await;
        let key = unique_key("unfenced");
        let mut monitors = Monitor::each(&rig.fleet).await;
        let mut client = rig.proxy.connect().await;
        crate::common::take(&mut client, &rig.fleet, &key, LONGEST_TTL).await;
        for (server, monitor) in rig.fleet.iter().zip(&mut monitors) {
            let asked = monitor.asked(server, &key).await;
            let sets: Vec<_> = asked.into_iter().filter(|words| words.len() > 2).collect();
            assert_eq!(sets.len(), 1, "{kind}: {sets:?}");
            assert!(!server.exists(counter(&key)).await, "{kind}");
        }
        assert_eq!(rig.proxy.counter("fences_issued").await, 0);
    }
}

/// Another proxy, whose clock is ahead, has issued a larger fencing number. The first round trip to the primaries
/// discovers this, and a second one sets a number above it.
#[tokio::test]
async fn fence_counter_ahead_of_the_clock_costs_a_second_round() {
    for &kind in Kind::all() {
        let started = Instant::now();
        let rig = Rig::direct(kind, 3, &[("probe_interval_ms", 60_000)]).await;
        let key = unique_key("ahead");
        lock_and_release(&rig.proxy, &key).await;
        settled(&rig.proxy).await;
        assert_eq!(second_rounds(&rig.proxy).await, 0);

        let ahead = hours_ahead(1);
        set_counters(&rig.fleet, &key, &ahead.to_string()).await;
        let mut monitors = Monitor::each(&rig.fleet).await;
        let mut client = rig.proxy.connect().await;
        let fenced = take(&mut client, &key, &[]).await;
        assert_eq!(fenced.number, ahead + 1, "{kind}");
        assert_eq!(second_rounds(&rig.proxy).await, 1, "{kind}");
        every_primary_holds(&rig.fleet, &key, &fenced.lock.token).await;
        settled(&rig.proxy).await;
        let mut raised_anew = 0;
        for (server, monitor) in rig.fleet.iter().zip(&mut monitors) {
            let asked = monitor.asked(server, &key).await;
            let asked: Vec<_> =
                asked.into_iter().filter(|words| words.len() > 2 || words[0].to_uppercase() != "GET").collect();
            assert_is(&asked[0], &["SET", &key, &fenced.lock.token]);
            // A primary that was too slow for the first round may be left out of the second.
            if let Some(second) = asked.get(2) {
                assert_raises(second, &key, fenced.number);
                raised_anew += 1;
            }
        }
        assert!(raised_anew >= 2, "{kind}: raised on {raised_anew}");
        release(&mut client, &key, &fenced).await;

        // This key keeps needing a second round until the clock catches up. Other keys are not affected.
        let next = lock_and_release(&rig.proxy, &key).await;
        assert!(next > fenced.number, "{kind}: {next} after {}", fenced.number);
        assert_eq!(second_rounds(&rig.proxy).await, 2, "{kind}");
        let other = lock_and_release(&rig.proxy, &unique_key("other")).await;
        // The proxy's estimate of the primaries' clocks can be ahead by half of the round trip that read them.
        tokio::time::sleep(started.elapsed() / 2).await;
        assert!(other < hours_ahead(0));
        assert_eq!(second_rounds(&rig.proxy).await, 2, "{kind}");
    }
}

/// Once the counters are lost, the next number comes from the clock, which must have passed the last by then.
#[tokio::test]
async fn a_busy_locks_numbers_do_not_gain_on_the_clock() {
    const GRANTS: u64 = 300;
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let (key, ahead) = (unique_key("busy"), hours_ahead(1));
    set_counters(&rig.fleet, &key, &ahead.to_string()).await;

    let mut client = rig.proxy.connect().await;
    for count in 1..=GRANTS {
        let fenced = take(&mut client, &key, &[]).await;
        assert_eq!(fenced.number, ahead + count);
        release(&mut client, &key, &fenced).await;
    }
}

/// A proxy that fails to reach a quorum can leave a lock's fencing counter at different values on different primaries.
/// The next fencing number must exceed the values on a quorum.
#[tokio::test]
async fn fence_number_exceeds_a_quorum_of_differing_counters() {
    for &kind in Kind::all() {
        let fleet = shared(kind, 5).await;
        let proxies = [start(patient(fleet.addresses())).await, start(patient(fleet.addresses())).await];
        let key = unique_key("disagree");
        let mut ahead: Vec<u64> = (1..=5).map(hours_ahead).collect();
        for (server, number) in fleet.iter().zip(&ahead) {
            assert_eq!(server.command(&["SET", &counter(&key), &number.to_string()]).await, Value::ok());
        }
        let first = lock_and_release(&proxies[0], &key).await;
        // A quorum accepted the number, so at most two counters were larger.
        ahead.sort_unstable();
        assert!(first > ahead[2], "{kind}: {first} is not larger than three of {ahead:?}");
        let mut last = first;
        for turn in 1..6 {
            let next = lock_and_release(&proxies[turn % 2], &key).await;
            assert!(next > last, "{kind}: {next} after {last}");
            last = next;
        }
        assert_eq!(proxies[0].counter("fences_issued").await + proxies[1].counter("fences_issued").await, 6);
    }
}
