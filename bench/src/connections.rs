//! How a number of virtual clients is spread over connections.

use std::fmt;
use std::str::FromStr;

/// The number of connections to the proxy, and of requests in flight on each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connections {
    /// The number of connections that the load generator opens.
    pub count: usize,
    /// The number of simulated clients that share each connection, and thus the number of requests in flight on it.
    pub depth: usize,
}

impl Connections {
    /// Returns a layout in which each of `clients` simulated clients has its own connection.
    pub fn of(clients: usize) -> Self {
        Self { count: clients, depth: 1 }
    }

    /// Returns a layout in which `clients` simulated clients share one pipelined connection.
    pub fn shared_by(clients: usize) -> Self {
        Self { count: 1, depth: clients }
    }

    /// Returns the number of simulated clients over all connections.
    pub fn clients(self) -> usize {
        self.count * self.depth
    }
}

/// Parses `64`, or `1x64` for one connection with 64 requests in flight.
impl FromStr for Connections {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (count, depth) = text.split_once('x').unwrap_or((text, "1"));
        let number = |digits: &str| digits.parse().ok().filter(|&number| number > 0);
        let (count, depth) = number(count).zip(number(depth)).ok_or("not like 64, or 1x64")?;
        Ok(Self { count, depth })
    }
}

impl fmt::Display for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.depth {
            1 => write!(f, "{}", self.count),
            depth => write!(f, "{}x{depth}", self.count),
        }
    }
}
