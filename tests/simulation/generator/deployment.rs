//! Draws the servers, the network and the proxies' settings.

use redlock_locks::settings::{EvictionCheck, NewSet, Quarantine, Refill};
use support::Random;

use super::weighted;
use crate::hosts::{Hosts, MEMBERS, NONE};
use crate::schedule::{Discovery, Setup};
use crate::server::{Disk, Eviction, Product};
use crate::world::Settings;

pub(super) fn setup(seed: u64, random: &mut Random) -> Setup {
    let products = [
        (1, Product::Redis6),
        (3, Product::Redis7),
        (3, Product::Valkey9),
        (2, Product::Dragonfly(1)),
        (1, Product::Dragonfly(4)),
    ];
    let discovery = [(6, Discovery::Address), (3, Discovery::Name), (2, Discovery::OneShard), (3, Discovery::Sentinel)];
    let (count, sets) = (random.pick(&[1, 1, 2, 2, 2, 2, 2, 3, 3, 5]), if random.percent(25) { 2 } else { 1 });
    let (common, differ) = (settings(common(random), random), random.percent(30));
    // Those who turn `trust_disk` on have usually set their servers up for it.
    let is_prepared = common.trust_disk && random.percent(80);
    let disks = [(3, Disk::Shutdown), (2, Disk::Log), (3, Disk::Unused), (2, Disk::Periodic)];
    let choices = if is_prepared { 2 } else { 4 };
    let proxy = |number| Settings { set: number % sets, ..if differ { settings(common, random) } else { common } };
    Setup {
        seed,
        canary: None,
        is_routine: false,
        proxies: (0..count).map(proxy).collect(),
        late: if count > sets && random.percent(20) { Hosts::proxy(count - 1) } else { NONE },
        members: weighted(random, &[(1, 1), (1, 2), (24, 3), (3, 4), (4, 5)]),
        max_ttl: random.pick(&[3_000, 10_000, 20_000, 20_000, 30_000, 60_000]),
        members_memory: random.pick(&[10_000, 600_000, 600_000]),
        products: for_members(random, &products),
        discovery: if random.percent(3) {
            [Discovery::Cluster; MEMBERS]
        } else {
            for_members(random, &discovery[..choices])
        },
        disks: for_members(random, &disks[..choices]),
        eviction: if is_prepared || random.percent(70) {
            Eviction::Never
        } else {
            random.pick(&[Eviction::Volatile, Eviction::AllKeys])
        },
        upstream_disk: None,
        hides_limits: !is_prepared && random.percent(25),
        hides_replicas: random.percent(40),
        round_trip: random.pick(&[(1, 1), (1, 4), (1, 4), (2, 20), (2, 60)]),
        jitter: random.pick(&[0, 1, 4]),
        barrier_time: 0,
        clock_offset: random.pick(&[0, 1_000, 3_600_000]),
        clock_rate: random.pick(&[(1_000, 1_000), (991, 1_009), (1_009, 1_009)]),
    }
}

/// Usually all members are alike.
fn for_members<T: Copy>(random: &mut Random, choices: &[(usize, T)]) -> [T; MEMBERS] {
    let (common, differ) = (weighted(random, choices), random.percent(15));
    std::array::from_fn(|_| if differ { weighted(random, choices) } else { common })
}

/// The settings that operators choose for a whole set.
fn common(random: &mut Random) -> Settings {
    Settings {
        quarantine: if random.percent(3) { Quarantine::Off } else { Quarantine::Auto },
        trust_disk: random.percent(45),
        ..Settings::default()
    }
}

fn settings(mut settings: Settings, random: &mut Random) -> Settings {
    for _ in 0..random.pick(&[0, 0, 1, 2, 4]) {
        match random.below(19) {
            0 => settings.rotation = random.below(MEMBERS),
            1 => settings.extra_votes = 1,
            2 => settings.sentinels = 2,
            3 | 4 => {
                settings.node_timeout = random.pick(&[200, 3_000]);
                settings.silence_timeout = settings.node_timeout * random.pick(&[2, 5]);
            }
            5 => settings.connect_timeout = random.pick(&[500, 2_000]),
            6 => settings.probe_interval = random.pick(&[300, 2_000]),
            7 => settings.drift_ppm = random.pick(&[20_000, 50_000]),
            8 => settings.links = random.pick(&[1, 2, 4]),
            9 => (settings.attempts, settings.retry_delay) = (random.pick(&[1, 3, 5]), random.pick(&[5, 200])),
            10 => settings.refill = random.pick(&[Refill::On, Refill::Off]),
            11 => settings.refill_wait = 1_500,
            12 => settings.new_set = NewSet::AtOnce,
            13 => settings.evictions = EvictionCheck::Ignore,
            14 => settings.reclaim = false,
            15 => settings.trust_disk = !settings.trust_disk,
            16 => settings.release_on_close = true,
            17 => settings.max_lifetime = Some(40_000),
            _ => settings.client_silence = Some(30_000),
        }
    }
    settings
}
