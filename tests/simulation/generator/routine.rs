//! Restricts a world to the conditions under which no client may be harmed, and loads it with races for long locks.

use support::Random;

use super::troubles::Troubles;
use super::{habits, weighted};
use crate::clients::{Client, Code, Ending, Kind};
use crate::hosts::NONE;
use crate::schedule::{Event, Ms, Schedule, Setup};
use crate::server::Eviction;
use crate::world::Settings;

pub(super) const SHORTEST_TTL: Ms = 10_000;
/// A failure does most harm just after a race, and during the winner's repair.
const TRIGGERS: [Option<&str>; 5] = [None, None, Some("SET"), Some("repair_read"), Some("repair")];

pub(super) fn schedule(setup: &Setup, random: &mut Random) -> Schedule {
    let mut setup = restrict(setup, random);
    let begin = random.between(300, 1_500);

    let mut troubles = Troubles::new(&setup, Random::new(random.bits()));
    for _ in 0..random.pick(&[1, 2, 2, 3]) {
        let trouble = troubles.draw();
        troubles.add(begin, trouble);
    }
    if random.percent(2) {
        troubles.add(begin, Troubles::change_members);
        // The default only makes `apply` wait for longer.
        setup.members_memory = 10_000;
    }

    let mut events = clients(&setup, random);
    events.extend(super::bank::clients(&setup));
    let alone = |(at, event)| (at, Event::Alone(random.pick(&TRIGGERS), Box::new(event)));
    events.extend(troubles.events.into_iter().map(alone));
    Schedule { setup, events, length: begin }
}

fn restrict(setup: &Setup, random: &mut Random) -> Setup {
    let settings = Settings { trust_disk: setup.proxies[0].trust_disk, ..Settings::default() };
    Setup {
        is_routine: true,
        members: if setup.members > 3 { 5 } else { 3 },
        proxies: vec![settings; random.pick(&[2, 2, 3])],
        late: NONE,
        max_ttl: random.pick(&[60_000, 60_000, 120_000]),
        members_memory: Setup::default().members_memory,
        eviction: Eviction::Never,
        round_trip: random.pick(&[(1, 4), (2, 20), (2, 20), (2, 60)]),
        ..*setup
    }
}

/// Each lock has rivals at different proxies, which ask at the same moments.
fn clients(setup: &Setup, random: &mut Random) -> Vec<(Ms, Event)> {
    let proxies: Vec<usize> = (0..setup.proxies.len()).collect();
    let kinds = [(3, Kind::Plain), (1, Kind::Fenced), (1, Kind::Shared), (1, Kind::Permit), (4, Kind::Adopted)];
    let mut events = Vec::new();

    for group in 0..3 {
        let kind = weighted(random, &kinds);
        let pace = random.pick(&[400, 400, 2_000, 2_000, 20_000]);
        for number in 0..random.pick(&[2, 3]) + usize::from(kind == Kind::Permit) {
            let kind = if kind == Kind::Shared && number == 0 { Kind::Plain } else { kind };
            let client = Client { seed: events.len() as u64, lock: 10 * group, kind, ..Client::default() };
            let client = Client {
                proxy: number % proxies.len(),
                ttl: random.pick(&[SHORTEST_TTL, setup.max_ttl / 2, 0]),
                patience: None,
                is_erratic: false,
                ending: weighted(
                    random,
                    &[(30, Ending::Release), (3, Ending::Quit), (1, Ending::Close), (1, Ending::Undelivered)],
                ),
                pause: (0, 100),
                beat: if pace > 2_000 { 500 } else { 250 },
                reuses_value: random.percent(50),
                ..habits(client, setup.max_ttl, pace, &proxies, random)
            };
            // With a reused value, that script would renew the client's abandoned lock.
            let client = Client { code: if client.reuses_value { Code::Set } else { Code::Script }, ..client };
            events.push((0, Event::Run(client)));
        }
    }
    events
}
