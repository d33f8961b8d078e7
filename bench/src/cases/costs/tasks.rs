//! The rows of the table of costs, and the locks that are held while they are measured.

use crate::packages::{DRIVERS, Order};

pub(super) const PLAIN: &str = "`RLOCK` and `RUNLOCK`";
pub(super) const USUAL: Size = Size { held: 5_000, permits: 100, keys: 6 };
pub(super) const LARGE: Size = Size { held: 50_000, permits: 1_000, keys: 60 };

/// The proxy's `max_ttl_ms`, so that locks outlast any plan without being long.
pub(super) const MAX_TTL_MS: u64 = 3_600_000;
const LONG_TTL_MS: u64 = 3 * 24 * MAX_TTL_MS;

#[derive(Clone, Copy)]
pub(super) struct Size {
    /// The locks that others hold meanwhile.
    held: usize,
    /// The permits of a semaphore, and the readers of a lock.
    permits: usize,
    /// The keys of an `RMLOCK`.
    keys: usize,
}

/// What a row repeats.
pub(super) enum Task {
    /// All clients send these [`Steps`](crate::steps::Steps).
    Crowd(String),
    /// One client sends them.
    Alone(String),
    /// The command line, with these arguments. A `%` stands for a new number in each run.
    Cli(&'static str),
    /// The command of a package's driver, and what it is told.
    Package(&'static str, Order),
}

impl Size {
    /// Returns the requests for the locks that others hold. Every other one is long.
    pub(super) fn held_locks(self) -> Vec<String> {
        let ttl = |number: usize| if number.is_multiple_of(2) { LONG_TTL_MS } else { MAX_TTL_MS };
        (0..self.held).map(|number| format!("RLOCK held:{number} {} OWNER host-{number}", ttl(number))).collect()
    }

    /// Returns the requests for the readers of `catalog`, and for half of the permits of `pool`.
    pub(super) fn held_shares(self) -> Vec<String> {
        let permits = self.permits;
        let reader = |number| format!("RLOCK catalog {MAX_TTL_MS} OWNER reader-{number} SHARED");
        let worker = |number| format!("RLOCK pool {MAX_TTL_MS} OWNER worker-{number} PERMITS {permits}");
        (0..permits).map(reader).chain((0..permits / 2).map(worker)).collect()
    }

    /// Returns each row's name and task.
    pub(super) fn tasks(self) -> Vec<(String, Task)> {
        let own = [self.locks(), self.long_locks(), self.takeovers(), reads(), subcommands()];
        let own = own.into_iter().flatten().map(|(name, task)| (name.to_owned(), task));
        own.chain(self.packages()).collect()
    }

    fn locks(self) -> Vec<(&'static str, Task)> {
        let permits = self.permits;
        vec![
            (PLAIN, crowd("RLOCK job:% 30000; RUNLOCK job:% TOKEN")),
            ("with `REXTEND` between", crowd("RLOCK job:% 30000; REXTEND job:% TOKEN 30000; RUNLOCK job:% TOKEN")),
            ("`OWNER WAIT`", owned("30000", "WAIT 1000")),
            ("`OWNER WAIT FENCE`", owned("30000", "WAIT 1000 FENCE")),
            ("`OWNER WAIT SHARED`", owned("30000", "WAIT 1000 SHARED")),
            ("`OWNER WAIT SESSION`", owned("30000", "WAIT 1000 SESSION")),
            ("`OWNER WAIT PERMITS n`", owned("30000", &format!("WAIT 1000 PERMITS {permits}"))),
            ("`RMLOCK` and `RMUNLOCK`", self.several("30000", "WAIT 1000")),
            ("`RLOCK` and `RUNLOCK`, one client", alone("RLOCK job:% 30000; RUNLOCK job:% TOKEN")),
            ("`SHARED` beside n readers, one client", alone("RLOCK catalog 30000 SHARED; RUNLOCK catalog TOKEN")),
            (
                "`PERMITS n`, half held, one client",
                alone(&format!("RLOCK pool 30000 PERMITS {permits}; RUNLOCK pool TOKEN")),
            ),
        ]
    }

    fn long_locks(self) -> Vec<(&'static str, Task)> {
        let ttl = &LONG_TTL_MS.to_string();
        vec![
            ("long: `OWNER WAIT`", owned(ttl, "WAIT 1000")),
            (
                "long: with `REXTEND` between",
                crowd(&format!("RLOCK job:% {ttl}; REXTEND job:% TOKEN {ttl}; RUNLOCK job:% TOKEN")),
            ),
            ("long: `OWNER WAIT SHARED`", owned(ttl, "WAIT 1000 SHARED")),
            ("long: `OWNER WAIT PERMITS n`", owned(ttl, &format!("WAIT 1000 PERMITS {}", self.permits))),
            ("long: `RMLOCK` and `RMUNLOCK`", self.several(ttl, "WAIT 1000")),
        ]
    }

    fn takeovers(self) -> Vec<(&'static str, Task)> {
        let take = "RLOCK job:% 30000 OWNER host#% TAKEOVER";
        vec![
            ("`OWNER TAKEOVER WAIT`", owned("30000", "TAKEOVER WAIT 1000")),
            ("`OWNER TAKEOVER` twice, and a release", crowd(&format!("{take}; {take}; RUNLOCK job:% TOKEN"))),
            (
                "`OWNER TAKEOVER WAIT PERMITS n`",
                owned("30000", &format!("TAKEOVER WAIT 1000 PERMITS {}", self.permits)),
            ),
            ("`RMLOCK TAKEOVER` and `RMUNLOCK`", self.several("30000", "TAKEOVER WAIT 1000")),
        ]
    }

    fn several(self, ttl: &str, options: &str) -> Task {
        let keys = format!("{} {}", self.keys, self.key_list(" "));
        crowd(&format!("RMLOCK {keys} {ttl} OWNER host#% {options}; RMUNLOCK {keys} TOKEN"))
    }

    fn key_list(self, separator: &str) -> String {
        let keys: Vec<_> = (0..self.keys).map(|number| format!("job:%:{number}")).collect();
        keys.join(separator)
    }

    fn packages(self) -> Vec<(String, Task)> {
        let take = |keys: &str, ttl: u64| format!("take JOB {keys} {ttl} exclusive 10000");
        let orders = [
            ("a lock", Order::Plain(take("job:%", 30_000))),
            ("a long lock", Order::Plain(take("job:%", LONG_TTL_MS))),
            ("a limit on the hold", Order::Plain(take("job:%", 30_000) + " 600000")),
            ("detach and resume", Order::Resumed(take("job:%", 30_000))),
            ("detach and resume an `RMLOCK`", Order::Resumed(take(&self.key_list(","), 30_000))),
            ("a permit", Order::Plain("take JOB job:% 30000 permits 10000".to_owned())),
            ("`leader`, vacant", Order::Plain("leader JOB job:%".to_owned())),
        ];

        let mut tasks = Vec::new();
        for (package, driver) in DRIVERS {
            for (name, order) in &orders {
                tasks.push((format!("{package}: {name}"), Task::Package(driver, order.clone())));
            }
        }
        tasks
    }
}

fn reads() -> Vec<(&'static str, Task)> {
    vec![
        ("`RINSPECT`, held", crowd("RINSPECT held:%")),
        ("`RINSPECT`, free", crowd("RINSPECT job:%")),
        ("`RLOCKS`, one client", alone("RLOCKS")),
        ("`RLOCKS MATCH`, one client", alone("RLOCKS MATCH held:7")),
        ("`RLOCKS OWNER`, one client", alone("RLOCKS OWNER host-7")),
        ("`RPRIMARIES`", crowd("RPRIMARIES")),
    ]
}

fn subcommands() -> Vec<(&'static str, Task)> {
    vec![
        ("`redlock-proxy run`", Task::Cli("run job -- true")),
        ("`redlock-proxy run --once-per`", Task::Cli("run --once-per 1d report:% -- true")),
        ("`redlock-proxy run --once-per`, skipped", Task::Cli("run --once-per 1d --conflict-exit-code 0 done -- true")),
        (
            "`redlock-proxy lock --take-over`, long",
            Task::Cli("lock --ttl 3d --owner ops --reason release --take-over freeze"),
        ),
        ("`redlock-proxy inspect`", Task::Cli("inspect done")),
        ("`redlock-proxy locks KEY`", Task::Cli("locks held:7")),
        ("`redlock-proxy primaries`", Task::Cli("primaries")),
    ]
}

fn crowd(commands: &str) -> Task {
    Task::Crowd(commands.to_owned())
}

fn alone(commands: &str) -> Task {
    Task::Alone(commands.to_owned())
}

fn owned(ttl: &str, options: &str) -> Task {
    crowd(&format!("RLOCK job:% {ttl} OWNER host#% {options}; RUNLOCK job:% TOKEN"))
}
