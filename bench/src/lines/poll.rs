//! Waits for connections with `poll`, on systems without epoll. Its cost grows with the number of connections.

use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::{Event, Line};

pub(super) struct Poller {
    interval: Duration,
}

impl Poller {
    pub(super) fn new(_: &[Line]) -> Self {
        Self { interval: Duration::MAX }
    }

    pub(super) fn tick(&mut self, interval: Duration) {
        self.interval = interval;
    }

    pub(super) fn wait(&self, lines: &[Line], max_wait: Duration, ready: &mut Vec<Event>) -> Result<(), Errno> {
        let wanted = |line: &Line| if line.is_blocked { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
        let mut sockets: Vec<_> = lines.iter().map(|line| PollFd::new(&line.stream, wanted(line))).collect();
        let max_wait = Timespec::try_from(max_wait.min(self.interval)).expect("the duration fits in a timespec");
        poll(&mut sockets, Some(&max_wait))?;

        for (line, flags) in sockets.iter().map(PollFd::revents).enumerate().filter(|(_, flags)| !flags.is_empty()) {
            let is_readable = flags.intersects(PollFlags::IN | PollFlags::HUP | PollFlags::ERR);
            ready.push(Event { line, is_readable, is_writable: flags.contains(PollFlags::OUT) });
        }
        Ok(())
    }
}
