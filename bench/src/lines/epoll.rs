//! Waits for connections with Linux's epoll.

use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

use super::{Event, Line};

/// Maximum number of ready connections that are handled per iteration of the event loop. Requests are written only
/// between iterations, so a larger batch would delay the first connection's next request.
const BATCH_SIZE: usize = 64;

/// The epoll key of the timer.
const TICK: u64 = u64::MAX;

pub(super) struct Poller {
    epoll: OwnedFd,
    clock: Option<OwnedFd>,
    events: Vec<epoll::Event>,
}

impl Poller {
    pub(super) fn new(lines: &[Line]) -> Self {
        let epoll = epoll::create(CreateFlags::CLOEXEC).expect("the system has epoll");
        for (number, line) in (0..).zip(lines) {
            epoll::add(&epoll, &line.stream, EventData::new_u64(number), EventFlags::IN).expect("a new socket");
        }
        Self { epoll, clock: None, events: Vec::with_capacity(BATCH_SIZE) }
    }

    /// Uses a timerfd, since epoll timeouts have only millisecond resolution.
    pub(super) fn tick(&mut self, interval: Duration) {
        let clock = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC).expect("the system has timers");
        let interval = Timespec::try_from(interval).expect("the duration fits in a timespec");
        let timer = Itimerspec { it_interval: interval, it_value: interval };
        timerfd_settime(&clock, TimerfdTimerFlags::empty(), &timer).expect("a new timer");
        epoll::add(&self.epoll, &clock, EventData::new_u64(TICK), EventFlags::IN).expect("a new timer");
        self.clock = Some(clock);
    }

    /// Must be called when `line.is_blocked` has changed.
    pub(super) fn update(&self, number: usize, line: &Line) {
        let events = if line.is_blocked { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
        let data = EventData::new_u64(number as u64);
        epoll::modify(&self.epoll, &line.stream, data, events).expect("the socket is registered with epoll");
    }

    pub(super) fn wait(&mut self, _: &[Line], max_wait: Duration, ready: &mut Vec<Event>) -> Result<(), Errno> {
        let max_wait = Timespec::try_from(max_wait).expect("the duration fits in a timespec");
        epoll::wait(&self.epoll, spare_capacity(&mut self.events), Some(&max_wait))?;
        for epoll::Event { flags, data, .. } in self.events.drain(..) {
            if let (TICK, Some(clock)) = (data.u64(), &self.clock) {
                // The timer fires again only once it has been read.
                rustix::io::read(clock, &mut [0; 8]).expect("the timer has fired");
                continue;
            }
            ready.push(Event {
                line: usize::try_from(data.u64()).expect("a connection index"),
                is_readable: flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR),
                is_writable: flags.contains(EventFlags::OUT),
            });
        }
        Ok(())
    }
}
