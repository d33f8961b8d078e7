//! The machines of a world, and sets of them.

use std::fmt;
use std::ops::{BitAnd, BitOr, Not, Range};

/// An index: two servers for each member, three sentinels, the proxies, other servers, and the applications.
pub(crate) type Host = usize;

/// The most members that a set can have here.
pub(crate) const MEMBERS: usize = 5;
pub(crate) const FIRST_SENTINEL: Host = 2 * MEMBERS;
pub(crate) const FIRST_PROXY: Host = FIRST_SENTINEL + 3;
pub(crate) const FIRST_OTHER: Host = FIRST_PROXY + 24;
/// Where the clients that speak RESP run, and all of a scenario except its servers.
pub(crate) const APPLICATIONS: Host = FIRST_OTHER + 25;
pub(crate) const HOSTS: usize = APPLICATIONS + 1;

/// In an event, `A` is whichever server is the first member's master then, and `A.standbys()` is its other server.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Hosts(u64);

pub(crate) const NONE: Hosts = Hosts(0);
pub(crate) const A: Hosts = Hosts::one(0);
pub(crate) const B: Hosts = Hosts::one(1);
pub(crate) const C: Hosts = Hosts::one(2);
pub(crate) const D: Hosts = Hosts::one(3);
pub(crate) const ABC: Hosts = Hosts::range(0..3);
pub(crate) const MASTERS: Hosts = Hosts::range(0..MEMBERS);
pub(crate) const SERVERS: Hosts = Hosts::range(0..FIRST_SENTINEL);
pub(crate) const SENTINELS: Hosts = Hosts::range(FIRST_SENTINEL..FIRST_PROXY);
pub(crate) const P0: Hosts = Hosts::proxy(0);
pub(crate) const P1: Hosts = Hosts::proxy(1);
pub(crate) const P2: Hosts = Hosts::proxy(2);
pub(crate) const PROXIES: Hosts = Hosts::range(FIRST_PROXY..FIRST_OTHER);
/// The upstreams, or a scenario's servers. No oracle follows their keys.
pub(crate) const OTHER_SERVERS: Hosts = Hosts::range(FIRST_OTHER..APPLICATIONS);
/// In an event, this is whichever of the first upstream's two servers is the master then.
pub(crate) const U: Hosts = Hosts::one(FIRST_OTHER);
/// The second upstream.
pub(crate) const V: Hosts = Hosts::one(FIRST_OTHER + 2);

pub(crate) const MEMBER_NAMES: [&str; MEMBERS] = ["a", "b", "c", "d", "e"];

/// Returns the other server of the same member or upstream.
pub(crate) fn twin(server: Host) -> Host {
    match server.checked_sub(FIRST_OTHER) {
        Some(other) => FIRST_OTHER + (other ^ 1),
        None => (server + MEMBERS) % FIRST_SENTINEL,
    }
}

impl Hosts {
    pub(crate) const fn one(host: Host) -> Self {
        Self(1 << host)
    }

    pub(crate) const fn range(hosts: Range<Host>) -> Self {
        Self((1 << hosts.end) - (1 << hosts.start))
    }

    pub(crate) const fn proxy(number: usize) -> Self {
        Self::one(FIRST_PROXY + number)
    }

    pub(crate) fn standbys(self) -> Self {
        self.iter().map(twin).collect()
    }

    pub(crate) fn has(self, host: Host) -> bool {
        self.0 & (1 << host) != 0
    }

    pub(crate) fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    pub(crate) fn iter(mut self) -> impl Iterator<Item = Host> + Clone {
        std::iter::from_fn(move || {
            let host = self.0.trailing_zeros() as usize;
            self.0 &= self.0.checked_sub(1)?;
            Some(host)
        })
    }

    pub(crate) fn filter(self, mut keeps: impl FnMut(Host) -> bool) -> Self {
        self.iter().filter(|host| keeps(*host)).collect()
    }
}

impl FromIterator<Host> for Hosts {
    fn from_iter<I: IntoIterator<Item = Host>>(hosts: I) -> Self {
        hosts.into_iter().map(Self::one).fold(NONE, BitOr::bitor)
    }
}

impl BitOr for Hosts {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Hosts {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Not for Hosts {
    type Output = Self;

    fn not(self) -> Self {
        Self(!self.0) & Self::range(0..HOSTS)
    }
}

impl fmt::Debug for Hosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |host: Host| match host {
            0..MEMBERS => MEMBER_NAMES[host].to_uppercase(),
            MEMBERS..FIRST_SENTINEL => MEMBER_NAMES[twin(host)].to_uppercase() + "'",
            FIRST_SENTINEL..FIRST_PROXY => format!("S{}", host - FIRST_SENTINEL),
            FIRST_PROXY..FIRST_OTHER => format!("P{}", host - FIRST_PROXY),
            APPLICATIONS => "APPLICATIONS".to_owned(),
            _ => ["U", "U'", "V"].get(host - FIRST_OTHER).unwrap_or(&"a server").to_string(),
        };
        match *self {
            NONE => f.write_str("NONE"),
            PROXIES => f.write_str("PROXIES"),
            hosts if hosts & PROXIES == PROXIES => write!(f, "{:?} | PROXIES", hosts & !PROXIES),
            hosts => f.write_str(&hosts.iter().map(name).collect::<Vec<_>>().join(" | ")),
        }
    }
}
