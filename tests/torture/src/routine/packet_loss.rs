//! Drops the packets for some sockets, as a silent host does: no handshake completes, and no byte is acknowledged.
//!
//! A socket filter does that without root. The sockets of a child process are copied with `pidfd_getfd`, of Linux 5.6.

use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use socket2::{SockFilter, Socket};
use support::Proxy;
use tokio::time::sleep;

/// The BPF program `ret #0`.
const DROP_ALL: [SockFilter; 1] = [SockFilter::new(0x06, 0, 0, 0)];

/// Drops the packets for these ports of this process. Afterwards, TCP retransmits them.
pub(super) async fn at_ports(ports: &[u16], span: Duration) {
    let affected = || sockets(std::process::id(), |port| ports.contains(&port));
    let silent = silence(affected());
    sleep(span).await;

    // A connection can inherit its listener's filter. Detaching fails only where there is none.
    for socket in silent.into_iter().chain(affected()) {
        let _ = socket.detach_filter();
    }
}

/// Kills the proxy. Its peers see no end of their connections until `span` has passed, since copies keep those open.
pub(super) async fn power_cut(proxy: &Proxy, span: Duration) {
    proxy.pause();
    let silent = silence(sockets(proxy.id(), |_| true));
    proxy.kill();
    sleep(span).await;

    // A host that has booted again resets its previous connections.
    for socket in silent {
        let _ = socket.set_linger(Some(Duration::ZERO));
    }
}

fn silence(sockets: Vec<Socket>) -> Vec<Socket> {
    assert!(!sockets.is_empty(), "no socket could be copied: `pidfd_getfd` needs the right to trace a child process");
    for socket in &sockets {
        socket.attach_filter(&DROP_ALL).expect("any user may filter a socket");
    }
    sockets
}

/// Returns copies of a process's sockets, selected by their local port.
fn sockets(process: u32, is_selected: impl Fn(u16) -> bool) -> Vec<Socket> {
    let pid = Pid::from_raw(process.cast_signed()).expect("a process ID");
    let pidfd = pidfd_open(pid, PidfdFlags::empty()).expect("the process runs");
    let entries = std::fs::read_dir(format!("/proc/{process}/fd")).expect("the process runs");
    // Listed first, or this process would also find its copies.
    let descriptors: Vec<i32> = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect();

    let copy = |descriptor| {
        let socket = Socket::from(pidfd_getfd(&pidfd, descriptor, PidfdGetfdFlags::empty()).ok()?);
        is_selected(socket.local_addr().ok()?.as_socket()?.port()).then_some(socket)
    };
    descriptors.into_iter().filter_map(copy).collect()
}
