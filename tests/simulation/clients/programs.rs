//! Random programs on one adopted key. They, their specification and its checker are in [`support::linearizable`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use redlock_locks::adopt::{LockCode, LockWatch, ScriptTexts};
use redlock_locks::adopted::{Served, Unserved};
use redlock_locks::coordinator::ClientPresence;
use redlock_locks::lock::Ttl;
use redlock_locks::protocol::Reply;
use support::linearizable::{Connection, Dialect, Framing, Profile, Request, Response, Spec, Workload, shows_holder};
use support::{Random, Value};
use tokio::time::timeout;

use super::request::adopt;
use super::{is_over, spawn};
use crate::canaries::{self, Canary};
use crate::oracles::Key;
use crate::schedule::Ms;
use crate::world::{Proxy, World, now, sleep, with};

const MAX_TTL: Ms = 1_000;
/// The steps of all clients together.
const STEPS: usize = 120;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Programs {
    pub(crate) seed: u64,
    pub(crate) set: usize,
    pub(crate) lock: usize,
    pub(crate) profile: Profile,
    pub(crate) clients: usize,
    /// The longest pause between two commands of a client.
    pub(crate) pause: Ms,
    /// The percentage of commands whose client leaves, and of those whose reply is late.
    pub(crate) impatience: u64,
    /// The longest time for which the schedule delays a request.
    pub(crate) max_delay: Ms,
}

impl Programs {
    fn spec(self) -> Spec {
        Spec { dialect: Dialect::Adopted, max_ttl_ms: MAX_TTL, max_delay: Duration::from_millis(self.max_delay) }
    }

    pub(crate) fn start(self, world: &mut World) {
        let workload = Workload::new(self.spec(), self.profile, self.seed, world.setup.proxies.len());
        for number in 0..self.clients {
            let random = Random::stream(self.seed, 900 + number as u64);
            let session = Session { programs: self, random, texts: ScriptTexts::default(), watch: None };
            let mut client = workload.client(number, Duration::from_millis(self.pause), session);
            spawn(world, async move {
                for _ in 0..STEPS / self.clients {
                    if !is_over() {
                        client.step().await;
                    }
                }
            });
        }
        world.ledger.programs.push((self.set, self.lock, workload));
    }
}

struct Session {
    programs: Programs,
    random: Random,
    texts: ScriptTexts,
    /// The active `WATCH`, and the process that has it.
    watch: Option<(Arc<LockWatch>, usize)>,
}

impl Session {
    fn proxy(&self, number: usize) -> Option<Proxy> {
        with(|world| world.proxies(self.programs.set).into_iter().cycle().nth(number))
    }

    fn lock_code(&self, request: &Request, watch: Option<Arc<LockWatch>>) -> LockCode {
        let resource = Key::of(self.programs.lock).resource();
        let codes = request.words(&resource.as_bytes().escape_ascii().to_string()).into_iter().flat_map(|mut words| {
            if words[0].starts_with("EVALSHA") {
                words[1] = self.texts.load(words[1].as_bytes()).to_string();
            }
            let words: Vec<Bytes> = words.into_iter().map(Bytes::from).collect();
            adopt().read_all(&words, 64, &self.texts).unwrap_or_else(|error| panic!("{request}: {error:?}"))
        });
        // A session runs each lock's part separately. The other lock of a `DEL` is always free, and adds nothing to the
        // reply.
        let mut codes = codes.filter(|code| code.resource == resource);
        let mut code = if request.framing == Framing::Watched {
            LockCode::guarded(resource.clone(), watch.expect("WATCH came first"))
        } else {
            let mut first = codes.next().expect("a command");
            first.watch = watch;
            first
        };
        codes.for_each(|next| code.append(next));
        code
    }

    /// Returns `None` if the connection ends before the reply.
    async fn serve(&mut self, proxy: Proxy, code: LockCode) -> Option<Result<Served, Unserved>> {
        let caller = Arc::<ClientPresence>::default();
        let presence = Arc::clone(&caller);
        let serving =
            async move { proxy.run(Box::pin(proxy.adopted.serve(&code, Ttl::clamped(MAX_TTL), &presence))).await };
        let leaves = self.random.percent(self.programs.impatience);
        let patience = if leaves { Duration::from_millis(self.random.between(0, 8)) } else { Duration::MAX };
        timeout(patience, tokio::spawn(canaries::in_command(0, 0, serving)))
            .await
            .inspect_err(|_| caller.leave())
            .ok()?
            .ok()?
    }
}

impl Connection for Session {
    async fn call(&mut self, proxy: usize, request: &Request) -> Response {
        let (canary, watch) = (with(|world| world.setup.canary), self.watch.take());
        let Some(proxy) = self.proxy(proxy) else { return Response::NotSent };
        let watch = match watch {
            Some((_, process)) if process != proxy.process => return Response::NotSent,
            Some((watch, _)) => Some(watch),
            None => (request.framing == Framing::Watch).then(Arc::default),
        };
        let minority_decisions = || with(|world| world.processes[proxy.process].counters.minority_decisions.value());
        let before = minority_decisions();
        let asked = now();
        let mut served = self.serve(proxy.clone(), self.lock_code(request, watch.clone())).await;
        if canary == Some(Canary::RepeatedAfterAnEffect) && matches!(served, Some(Err(Unserved::NoQuorum(_)))) {
            served = self.serve(proxy.clone(), self.lock_code(request, watch.clone())).await;
        }
        if matches!(served, Some(Err(Unserved::Later(reason))) if reason.contains("a new holder")) {
            with(|world| world.verdict.count("outdated commands"));
        }
        let is_staggered = || with(|world| world.had_staggered_quorum(Key::of(self.programs.lock), asked));
        let is_on_minority = (minority_decisions() > before || is_staggered())
            && matches!(served, Some(Ok(Served { lock: None, .. })))
            && with(|world| world.may_lack_member(proxy.process, asked));
        if self.random.percent(self.programs.impatience) {
            sleep(self.random.between(1, 80)).await;
        }
        let reply = match served.filter(|_| !proxy.has_ended()) {
            Some(Ok(Served { evaluated, lock, .. })) => {
                match lock {
                    Some(lock) if lock.is_whole(proxy.coordinator.clock().now()) => lock.into_grant().hand_over(),
                    Some(lock) => {
                        drop(lock.too_late());
                        return Response::Failed;
                    }
                    None => {}
                }
                match request.framing {
                    Framing::Watch => Value::ok(),
                    Framing::Single => value_of(&evaluated.replies[0]),
                    _ => Value::Array(evaluated.replies.iter().map(value_of).collect()),
                }
            }
            Some(Err(Unserved::Needs(_))) => unreachable!("the programs' code may take a lock"),
            Some(Err(Unserved::Aborted)) => Value::NullArray,
            Some(Err(Unserved::Refused(error))) => match value_of(&error.into()) {
                // A proxy that has just started may not know the time yet.
                error if error.is_error_with("TRYAGAIN") => return Response::Failed,
                error => error,
            },
            // These errors invite the client to resend a count change, so they must have had no effect.
            Some(Err(Unserved::NotRun(_) | Unserved::Later(_) | Unserved::NoQuorum(_))) if request.changes_count() => {
                return Response::NotSent;
            }
            Some(Err(Unserved::NoQuorum(_) | Unserved::Unrepeatable(_)))
                if canary == Some(Canary::ErrorMeansNoEffect) =>
            {
                return Response::NotSent;
            }
            Some(Err(_)) | None => return Response::Failed,
        };
        // See "What no proxy can know" in docs/guarantees.md.
        let during = Duration::from_millis(asked)..Duration::from_millis(now());
        if is_on_minority && shows_holder(&self.programs.spec(), request, &reply, &during) {
            return Response::Failed;
        }
        if request.framing != Framing::Watched {
            self.watch = watch.map(|watch| (watch, proxy.process));
        }
        Response::Reply(reply)
    }

    /// The proxy's estimate jumps with faults, unless the primaries' clocks agree.
    fn unix_ms(&self, proxy: usize) -> Option<u64> {
        self.proxy(proxy)?.coordinator.wall_clock_ms().filter(|_| self.programs.max_delay < MAX_TTL)
    }
}

fn value_of(reply: &Reply) -> Value {
    match reply {
        Reply::Status(text) => Value::simple(text.as_ref()),
        Reply::Error(text) => Value::error(text.as_ref()),
        Reply::Integer(number) => Value::Integer(*number),
        Reply::Bulk(bytes) => Value::bulk(bytes),
        Reply::Null => Value::NullBulk,
        Reply::Array(replies) => Value::Array(replies.iter().map(value_of).collect()),
        other => panic!("no program expects {other:?}"),
    }
}
