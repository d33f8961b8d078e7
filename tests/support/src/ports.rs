//! Allocates free loopback ports.
//!
//! The ports are **below** the kernel's ephemeral port range, for two reasons. First, a server that is killed and
//! restarted needs its port back, so no outgoing connection may take it in between. Second, a client that keeps
//! connecting to a closed port in the ephemeral range eventually gets that port as its source port and connects to
//! itself, so a primary that is down would appear to be up.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpListener};
use std::ops::Deref;
use std::os::fd::AsFd;
use std::process;
use std::sync::atomic::{AtomicU16, Ordering};

use crate::simulated;

const LOWEST: u16 = 12_000;

/// Returns a loopback port that was free a moment ago and that this process has not returned recently.
///
/// Another process may take the port before the caller binds it. The caller should then retry with a new port.
pub fn free_port() -> u16 {
    static NEXT_OFFSET: AtomicU16 = AtomicU16::new(0);
    if let Some(number) = simulated::draw() {
        return LOWEST + number;
    }

    let range = highest() - LOWEST;
    // Concurrent test processes start at different offsets, so they rarely try the same port.
    let start = u16::try_from(process::id() * 97 % u32::from(range)).unwrap_or_default();
    for _ in 0..range {
        let step = NEXT_OFFSET.fetch_add(1, Ordering::Relaxed) % range;
        let port = LOWEST + u16::try_from((u32::from(start) + u32::from(step)) % u32::from(range)).unwrap_or_default();
        if Listener::bind(port).is_ok() {
            return port;
        }
    }
    panic!("none of the loopback ports {LOWEST} to {} is free", highest());
}

/// A listening socket whose port is closed as soon as it is dropped.
///
/// Closing the descriptor is not enough: while another test starts a process, the child has a copy until its `exec`.
#[derive(Debug)]
pub(crate) struct Listener<T: AsFd = TcpListener>(T);

impl Listener {
    fn bind(port: u16) -> io::Result<Self> {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map(Self)
    }
}

impl Listener<tokio::net::TcpListener> {
    /// Listens on a loopback port. Must be called within a runtime.
    pub(crate) fn bind_async(port: u16) -> io::Result<Self> {
        // The standard library sets SO_REUSEADDR, so the port can be rebound while previous connections linger.
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        listener.set_nonblocking(true)?;
        tokio::net::TcpListener::from_std(listener).map(Self)
    }
}

impl<T: AsFd> Deref for Listener<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: AsFd> Drop for Listener<T> {
    fn drop(&mut self) {
        // Only Linux can shut a listening socket down.
        let _ = socket2::SockRef::from(&self.0).shutdown(Shutdown::Both);
    }
}

/// Returns the first port of the kernel's ephemeral range, 32768 by default.
fn highest() -> u16 {
    fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|range| range.split_whitespace().next()?.parse().ok())
        .filter(|&first| first > LOWEST + 1000)
        .unwrap_or(32_768)
}
