//! Many clients that behave alike.

use std::sync::Arc;

use redlock_locks::coordinator::ClientPresence;
use support::Random;

use super::{Client, is_over, spawn};
use crate::schedule::Ms;
use crate::world::{World, sleep, with};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Crowd {
    /// Each copy gets its own seed, and its own owner if this has one.
    pub(crate) client: Client,
    pub(crate) size: usize,
    pub(crate) arrivals: Arrivals,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Arrivals {
    /// At one proxy after another, with pauses in this range, whatever the replies are.
    Every(Ms, Ms),
    /// Together on one connection, each for the next lock.
    Pipeline,
}

impl Crowd {
    pub(crate) fn start(self, world: &mut World) {
        let mut random = Random::stream(world.setup.seed, self.client.seed);
        let proxies = world.setup.proxies.len();
        let connection = Arc::<ClientPresence>::default();

        spawn(world, async move {
            for number in (0..self.size).take_while(|_| !is_over()) {
                let client = self.member(number);
                match self.arrivals {
                    Arrivals::Every(shortest, longest) => {
                        with(|world| Client { proxy: (client.proxy + number) % proxies, ..client }.start(world));
                        sleep(random.between(shortest, longest)).await;
                    }
                    Arrivals::Pipeline => {
                        let client = Client { lock: client.lock + number, ..client };
                        with(|world| client.start_on(Arc::clone(&connection), world));
                    }
                }
            }
        });
    }

    fn member(self, number: usize) -> Client {
        let Client { seed, owner, .. } = self.client;
        Client {
            seed: seed + number as u64,
            owner: owner.map(|owner| owner + number),
            is_in_crowd: true,
            ..self.client
        }
    }
}
