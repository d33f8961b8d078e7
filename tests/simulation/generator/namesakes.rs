//! Clients that disagree about one name: they share an owner as a label, or ask for different kinds of holder.

use support::Random;

use super::habits;
use super::routine::SHORTEST_TTL;
use crate::clients::{Client, Ending, Kind};
use crate::schedule::{Event, Schedule};

const LABELLED: usize = 800;
const MIXED: usize = 810;
const OWNER: usize = 800;

/// Adds them to some of the worlds.
pub(super) fn add(schedule: &mut Schedule) {
    let Schedule { setup, events, .. } = schedule;
    let random = &mut Random::stream(setup.seed, 22);
    let proxies: Vec<usize> = (0..setup.proxies.len()).filter(|it| setup.proxies[*it].set == 0).collect();
    if proxies.is_empty() || !random.percent(25) {
        return;
    }

    let labelled = random.pick(&[Kind::Plain, Kind::Plain, Kind::Fenced, Kind::Permit]);
    for number in 0..7 {
        let is_labelled = number < 3;
        let client =
            if is_labelled { Client { lock: LABELLED, kind: labelled, ..Client::default() } } else { mixed(random) };
        let client = habits(Client { seed: 800 + number, ..client }, setup.max_ttl, 600, &proxies, random);

        let client = Client { more_locks: 0, ..client };
        let client = if is_labelled { Client { owner: Some(OWNER), is_label: true, ..client } } else { client };
        let client = if setup.is_routine { well_behaved(client) } else { client };
        events.insert(0, (0, Event::Run(client)));
    }
}

fn mixed(random: &mut Random) -> Client {
    let kind = random.pick(&[Kind::Plain, Kind::Shared, Kind::Permit, Kind::Permit, Kind::Permit]);
    Client { lock: MIXED, kind, more_permits: random.pick(&[0, 0, 1]), ..Client::default() }
}

fn well_behaved(client: Client) -> Client {
    Client { ttl: SHORTEST_TTL, patience: None, is_erratic: false, ending: Ending::Release, ..client }
}
