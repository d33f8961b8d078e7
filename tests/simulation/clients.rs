//! Clients, which enter every reply in the ledger. A [`Worker`] speaks RESP, and the others call a proxy's engine as its
//! sessions do.

mod code;
mod commands;
mod crowd;
mod holder;
mod programs;
mod request;
mod worker;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use redlock_locks::coordinator::{ClientPresence, LockSession};
use support::Random;
use tokio::time::timeout;

pub(crate) use self::code::Code;
pub(crate) use self::crowd::{Arrivals, Crowd};
pub(crate) use self::programs::Programs;
use self::request::{Attempt, Held, serve};
pub(crate) use self::worker::{Library, Route, Worker};
use crate::hosts::FIRST_PROXY;
use crate::oracles::{Call, Key, Reply};
use crate::schedule::Ms;
use crate::world::{Proxy, World, now, sleep, with};

/// A client's behaviour. By default it takes a lock once, and releases it immediately. A pair of times is a range.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "its habits are independent")]
pub(crate) struct Client {
    pub(crate) seed: u64,
    /// While that proxy is down, it uses another one of the same set.
    pub(crate) proxy: usize,
    /// Whether each command goes to a random proxy.
    pub(crate) is_balanced: bool,
    pub(crate) lock: usize,
    /// `RMLOCK` of so many following locks too.
    pub(crate) more_locks: usize,
    pub(crate) kind: Kind,
    /// A semaphore has two permits, and so many more.
    pub(crate) more_permits: u16,
    pub(crate) owner: Option<usize>,
    /// Whether its owner is only a label, without `TAKEOVER`.
    pub(crate) is_label: bool,
    /// 0 for `max_ttl_ms`.
    pub(crate) ttl: Ms,
    /// Whether its ttl may exceed `max_ttl_ms`.
    pub(crate) is_long: bool,
    pub(crate) wait: Ms,
    /// Whether it repeats a `WAIT` that has timed out, as the packages do.
    pub(crate) waits_again: bool,
    /// While it holds its lock, it also takes the one that is so many after its last.
    pub(crate) nested: usize,
    /// When it gives up on a reply. It then retries if it has an owner, and reads an adopted lock with `GET`.
    pub(crate) patience: Option<Ms>,
    /// Whether it then disconnects for good, even if it has an owner.
    pub(crate) gives_up: bool,
    /// The time between a grant and the writing of its reply.
    pub(crate) reply_delay: Ms,
    pub(crate) renewal: Renewal,
    pub(crate) hold: (Ms, Ms),
    /// Whether it also extends, resumes, takes over and releases at odd moments, above all while a request is held up.
    pub(crate) is_erratic: bool,
    pub(crate) ending: Ending,
    /// How often it takes the lock again, unless the schedule ends first.
    pub(crate) repeats: usize,
    pub(crate) pause: (Ms, Ms),
    /// What it adds to `lock` for each repetition.
    pub(crate) stride: usize,
    /// Each repetition adds a random number up to this to its first `lock`.
    pub(crate) spread: usize,
    /// Each pause ends at a multiple of this, so that rivals race.
    pub(crate) beat: Ms,
    /// Whether all its adopted locks have one value, such as its host's name.
    pub(crate) reuses_value: bool,
    /// Whether it takes its adopted lock a second time while it holds it.
    pub(crate) reenters: bool,
    /// Whether it is a bystander, which reads an adopted lock instead of taking it.
    pub(crate) only_reads: bool,
    /// Whether its connection stays open when it gives up on a holder's command, as a multiplexed one does.
    pub(crate) stays_connected: bool,
    pub(crate) code: Code,
    pub(crate) is_in_crowd: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    #[default]
    Plain,
    Fenced,
    Shared,
    Permit,
    /// Its [`Code`] takes, renews and releases it.
    Adopted,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Renewal {
    #[default]
    Never,
    Plain,
    Within,
    Session,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Ending {
    #[default]
    Release,
    /// Through this proxy. A session stays open meanwhile.
    ReleaseAt(usize),
    Quit,
    /// A balancer closes its connection, and the lock is left to expire.
    Close,
    /// The connection is found broken when the grant is to be written.
    Undelivered,
    /// It never reads the grant, and the proxy then reads `QUIT`.
    Unread,
    /// It renews for the longest ttl through the next proxy, just in time for one member.
    LateRenewal,
    /// It renews this long after its validity has ended, and relies on the reply.
    RenewalAfter(Ms),
}

struct Actor {
    client: Client,
    random: Random,
    presence: Arc<ClientPresence>,
    /// Its open connections that have had a session lock.
    sessions: Vec<(Proxy, Arc<LockSession>)>,
    /// The process that has last failed one of its commands.
    avoided: Option<usize>,
}

impl Kind {
    /// Returns a kind that can wait, and that excludes this one.
    pub(crate) fn exclusive(self) -> Self {
        if matches!(self, Self::Shared | Self::Adopted) { Self::Plain } else { self }
    }
}

impl Client {
    pub(crate) fn locks(&self) -> Range<usize> {
        self.lock..self.lock + 1 + self.more_locks
    }

    /// Returns for how long it relies on an adopted lock. A long one ends by the servers' clocks, as on one Redis.
    fn adopted_validity(&self, ttl: Ms) -> Ms {
        if self.is_long { ttl - ttl / 100 - 2_000 } else { ttl }
    }

    pub(crate) fn permits(&self) -> u16 {
        2 + self.more_permits
    }

    pub(crate) fn takes_over(&self) -> bool {
        self.owner.is_some() && !self.is_label && !matches!(self.kind, Kind::Shared | Kind::Adopted)
    }

    /// Whether one asks for a permit, and the other for anything but a permit of the same semaphore.
    pub(crate) fn disagrees_with(&self, other: &Self) -> bool {
        let size = |it: &Self| (it.kind == Kind::Permit).then(|| it.permits());
        self.lock == other.lock && size(self) != size(other)
    }

    /// Returns the keys that it may get.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> {
        let (permits, locks) = if self.kind == Kind::Permit { (0..self.permits(), 0..0) } else { (0..0, self.locks()) };
        permits.map(|permit| Key { lock: self.lock, permit: Some(permit) }).chain(locks.map(Key::of))
    }

    pub(crate) fn start(self, world: &mut World) {
        self.start_on(Arc::default(), world);
    }

    fn start_on(self, presence: Arc<ClientPresence>, world: &mut World) {
        let random = Random::stream(world.setup.seed, self.seed << 32 | self.lock as u64);
        spawn(world, Actor { client: self, random, presence, sessions: Vec::new(), avoided: None }.live());
    }
}

fn spawn(world: &mut World, client: impl Future<Output = ()> + Send + 'static) {
    world.ledger.clients += 1;
    tokio::spawn(async {
        client.await;
        with(|world| world.ledger.finished_clients += 1);
    });
}

fn is_over() -> bool {
    with(|world| world.healed_at <= world.now)
}

/// Connects to this proxy or, if it is down, to the next one of its set.
fn connect(number: usize) -> Option<Proxy> {
    with(|world| {
        let distance = |proxy: &Proxy| world.processes[proxy.process].host.wrapping_sub(FIRST_PROXY + number);
        world.proxies(world.setup.proxies[number].set).into_iter().min_by_key(distance)
    })
}

impl Actor {
    /// Whether it stops holding its lock, because the schedule has ended.
    fn must_let_go(&self) -> bool {
        if self.client.is_long { with(|world| world.has_recovered) } else { is_over() }
    }

    async fn live(mut self) {
        let first = self.client.lock;
        for left in (0..=self.client.repeats).rev() {
            if self.client.spread > 0 {
                self.client.lock = first + self.random.below(self.client.spread + 1);
                // As in the packages, each acquisition has an owner of its own.
                self.client.owner = self.client.owner.map(|owner| owner + 1_000);
            }
            if self.client.only_reads {
                self.read().await;
            } else if let Some(held) = self.take().await {
                if self.client.nested > 0 {
                    self.use_inner_lock().await;
                }
                self.hold(held).await;
            } else if left > 0 {
                // A refusal may take no time.
                sleep(1).await;
            }
            for (proxy, session) in self.sessions.drain(..) {
                proxy.coordinator.abandon_all(&session);
            }
            if self.client.reenters && !self.has_left_nothing() {
                // A new value, since the next take would re-enter a lock that this client has abandoned.
                self.client.seed += 1_000;
            }
            self.client.lock += self.client.stride;
            if left > 0 && !is_over() {
                sleep(self.random.between(self.client.pause.0, self.client.pause.1)).await;
                sleep(now().next_multiple_of(self.client.beat.max(1)) - now()).await;
            }
            if is_over() {
                return;
            }
        }
    }

    /// Whether its last request was refused, or its lock released.
    fn has_left_nothing(&self) -> bool {
        with(|world| {
            let last = world.ledger.requests.iter().rfind(|it| it.client.seed == self.client.seed);
            last.is_none_or(|request| match request.reply {
                Reply::Granted(grant) => world.ledger.grants[grant].released.is_some(),
                ref reply => *reply == Reply::Null,
            })
        })
    }

    async fn read(&mut self) {
        let Some(proxy) = self.proxy() else { return };
        let call = Call { name: "a read", lock: self.client.lock, process: proxy.process, asked: now(), wait: 0 };
        let command: &[u8] = if self.client.code.counts() { b"EXISTS" } else { b"GET" };
        let key = Key::of(self.client.lock).resource();

        let read = |proxy, client| async move { serve(&proxy, &client, &[command, key.as_bytes()]).await.err() };
        let Some(error) = proxy.call(false, read).await else { return };
        with(|world| world.check_reply(call, error.map(|error| format!("{error:?}")).as_ref()));
    }

    async fn use_inner_lock(&mut self) {
        let outer = self.client;
        self.client = Client { lock: outer.locks().end - 1 + outer.nested, more_locks: 0, waits_again: false, ..outer };
        if let Some(held) = self.take().await {
            self.hold(held).await;
        }
        self.client = outer;
    }

    fn proxy(&mut self) -> Option<Proxy> {
        let own = connect(self.client.proxy).filter(|proxy| !self.client.is_balanced && !self.avoids(proxy));
        own.or_else(|| self.any_proxy())
    }

    fn avoids(&self, proxy: &Proxy) -> bool {
        self.avoided == Some(proxy.process) && proxy.is_failing()
    }

    /// Takes note of a command that has failed. Returns whether the proxy has, so that the client turns to another.
    fn fails_over(&mut self, proxy: &Proxy) -> bool {
        if proxy.is_failing() {
            self.avoided = Some(proxy.process);
        }
        self.avoids(proxy)
    }

    fn any_proxy(&mut self) -> Option<Proxy> {
        let mut all = with(|world| world.proxies(world.setup.proxies[self.client.proxy].set));
        all.retain(|proxy| !self.avoids(proxy));
        (!all.is_empty()).then(|| all.swap_remove(self.random.below(all.len())))
    }

    /// A client with an owner retries whenever its connection ends.
    async fn take(&mut self) -> Option<Held> {
        let (mut proxy, mut patience, command) = (self.proxy()?, self.client.patience, self.random.bits());
        loop {
            let attempt = Attempt::new(self.client, proxy.clone(), Arc::clone(&self.presence), command);
            let mut reply = tokio::spawn(attempt.clone().run());
            let limit = patience.take().map_or(Duration::MAX, Duration::from_millis);
            let outcome = tokio::select! {
                            biased;
                            outcome = timeout(limit, &mut reply) => Some(outcome),
                            () = proxy.times_out() => None,
            };
            let held = match outcome {
                Some(Ok(held)) => held.ok()?,
                Some(Err(_)) if self.client.kind == Kind::Adopted => match attempt.read_back(self.any_proxy()?).await {
                    None => reply.await.ok()?,
                    held => held,
                },
                Some(Err(_)) | None => {
                    self.fails_over(&proxy);
                    std::mem::take(&mut self.presence).leave();
                    with(|world| world.ledger.requests[attempt.request].has_left = true);
                    None
                }
            };
            self.sessions.extend(held.as_ref().and_then(|held| held.session.clone()));
            let reply = with(|world| world.ledger.requests[attempt.request].reply.clone());
            if reply == Reply::Null && self.client.waits_again && !is_over() {
                sleep(1).await;
                continue;
            }
            let is_answered = matches!(reply, Reply::Granted(_) | Reply::Null | Reply::Error(_));
            if held.is_some() || is_answered || self.client.owner.is_none() || self.client.gives_up {
                return held;
            }
            sleep(1).await;
            proxy = self.any_proxy()?;
        }
    }
}
