//! Listening sockets, socket activation, and closing a listener without losing connections.
//!
//! The kernel completes handshakes and queues connections before they are accepted, and closing the listener resets the
//! queued ones. So a listener first blocks new handshakes ([`Listener::stop_new_connections`]), and is closed only
//! after every connection that was in progress has been accepted. A TCP client that connects in the meantime is not
//! refused: its SYN is dropped and retransmitted a second later, when another proxy may be listening on the address.
//!
//! A killed process leaves its Unix socket file behind. The file is replaced if no process is listening on it. A file
//! that is in use is replaced only if the address is configured as shared. On close, the file is removed unless another
//! socket has replaced it.
//!
//! With `reuse_port` on recent kernels, a proxy that stops needs `CAP_NET_ADMIN` to hold new connections off. Without
//! it, one that arrives just then may be reset.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::{env, fmt, fs, io};

use futures_util::FutureExt;
use listenfd::ListenFd;
use socket2::{Domain, Protocol, SockAddr, SockRef, Type};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::limits::ACCEPT_BACKLOG;
use crate::{Address, Peer, Socket, simulated};

#[cfg(any(target_os = "linux", target_os = "android"))]
const LOG_TARGET: &str = "redlock_proxy::net::listener";

/// A TCP or Unix listening socket.
#[derive(Debug)]
pub struct Listener {
    socket: ListeningSocket,
    /// Whether the socket came from a service manager, which keeps it open after this process exits.
    is_inherited: bool,
}

#[derive(Debug)]
enum ListeningSocket {
    Tcp(TcpListener),
    Unix(UnixListener, SocketFile),
    Simulated(Box<dyn simulated::Port>),
}

/// The file of a Unix socket. Removed on drop, unless another socket has replaced it.
#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    /// The socket file's device and inode numbers, which show whether another socket has replaced it. `None` if this
    /// process does not own the file and must not remove it.
    identity: Option<(u64, u64)>,
}

impl SocketFile {
    fn of(path: &Path) -> io::Result<Self> {
        let file = fs::metadata(path)?;
        Ok(Self { path: path.to_owned(), identity: Some((file.dev(), file.ino())) })
    }

    fn remove(&self) {
        let found = fs::metadata(&self.path).map(|file| (file.dev(), file.ino()));
        if self.identity.is_some() && found.ok() == self.identity {
            // Failure is harmless: the next listener on this path replaces a stale file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        self.remove();
    }
}

/// An address to listen on.
#[derive(Debug, Clone)]
pub struct ListenAddress {
    pub address: Address,
    /// The permissions of a Unix socket's file; `None`: determined by the umask.
    pub mode: Option<u32>,
    /// The group id of a Unix socket's file; `None`: the process's own group.
    pub group: Option<u32>,
}

impl From<&Address> for ListenAddress {
    fn from(address: &Address) -> Self {
        Self { address: address.clone(), mode: None, group: None }
    }
}

/// Socket options for [`Listener::bind_with`].
#[derive(Debug, Clone, Copy, Default)]
pub struct BindOptions {
    /// Whether several listeners may share the address: sets `SO_REUSEPORT` for TCP, and replaces a Unix socket file
    /// that is still in use.
    pub reuse_port: bool,
    /// Whether a socket on `[::]` is IPv6-only instead of dual-stack, because IPv4 has a listener of its own.
    pub only_v6: bool,
}

impl Listener {
    /// Listens on `address`, with default options. If a host name has several addresses, uses the first that can be
    /// bound.
    pub async fn bind(address: &Address) -> io::Result<Self> {
        Self::bind_with(address, BindOptions::default()).await
    }

    /// Like [`bind`](Self::bind), with options.
    pub async fn bind_with(listen: impl Into<ListenAddress>, options: BindOptions) -> io::Result<Self> {
        let listen = &listen.into();
        let socket = match &listen.address {
            Address::Tcp { host, port } => {
                let mut bound = Err(io::Error::new(ErrorKind::NotFound, "the host name has no address"));
                for address in tokio::net::lookup_host((host.as_str(), *port)).await? {
                    bound = bind_tcp(address, options);
                    if bound.is_ok() {
                        break;
                    }
                }
                bound?
            }
            Address::Unix(path) => bind_unix(path, listen, options)?,
        };
        Ok(Self { socket, is_inherited: false })
    }

    /// Wraps a TCP listener that another process has bound and keeps open.
    pub fn inherit_tcp(socket: std::net::TcpListener) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self { socket: ListeningSocket::Tcp(TcpListener::from_std(socket)?), is_inherited: true })
    }

    /// Wraps a Unix listener that another process has bound and keeps open.
    pub fn inherit_unix(socket: std::os::unix::net::UnixListener) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let path = socket.local_addr()?.as_pathname().map_or_default(Path::to_owned);
        let socket = UnixListener::from_std(socket)?;
        Ok(Self { socket: ListeningSocket::Unix(socket, SocketFile { path, identity: None }), is_inherited: true })
    }

    /// Returns the bound address, with the port that the kernel chose if port 0 was requested.
    pub fn local_address(&self) -> io::Result<Address> {
        let address = match &self.socket {
            ListeningSocket::Tcp(listener) => listener.local_addr()?,
            ListeningSocket::Simulated(port) => port.local_address(),
            ListeningSocket::Unix(_, file) => return Ok(Address::Unix(file.path.clone())),
        };
        Ok(Address::Tcp { host: address.ip().to_string(), port: address.port() })
    }

    /// Accepts the next connection. Cancel safe.
    pub async fn accept(&self) -> io::Result<(Socket, Peer)> {
        match &self.socket {
            ListeningSocket::Tcp(listener) => {
                let (stream, address) = listener.accept().await?;
                Ok((Socket::Tcp(stream), Peer::Tcp(address)))
            }
            ListeningSocket::Unix(listener, file) => {
                let (stream, _) = listener.accept().await?;
                Ok((Socket::Unix(stream), Peer::Unix(file.path.clone())))
            }
            ListeningSocket::Simulated(port) => {
                let stream = poll_fn(|context| port.poll_accept(context)).await;
                let peer = Peer::Tcp(stream.peer_address());
                Ok((Socket::Simulated(stream), peer))
            }
        }
    }

    /// Accepts a connection that is already queued, or fails with `WouldBlock`. Calls the kernel directly, because
    /// tokio's readiness may not reflect the most recent connections yet.
    pub fn accept_waiting(&self) -> io::Result<(Socket, Peer)> {
        match &self.socket {
            ListeningSocket::Tcp(listener) => {
                let (stream, address) = SockRef::from(listener).accept()?;
                stream.set_nonblocking(true)?;
                let address = address.as_socket().ok_or(ErrorKind::InvalidData)?;
                Ok((Socket::Tcp(TcpStream::from_std(stream.into())?), Peer::Tcp(address)))
            }
            ListeningSocket::Unix(listener, file) => {
                let (stream, _) = SockRef::from(listener).accept()?;
                stream.set_nonblocking(true)?;
                Ok((Socket::Unix(UnixStream::from_std(stream.into())?), Peer::Unix(file.path.clone())))
            }
            ListeningSocket::Simulated(_) => self.accept().now_or_never().ok_or(ErrorKind::WouldBlock)?,
        }
    }

    /// Makes the listener ignore new connection attempts, and returns `true`. Attempts already in progress still
    /// complete.
    ///
    /// Does nothing and returns `false` for a socket inherited from a service manager: it stays open, and the next
    /// process to accept from it gets the queued connections.
    pub fn stop_new_connections(&self) -> bool {
        if self.is_inherited {
            return false;
        }
        match &self.socket {
            ListeningSocket::Tcp(listener) => drop_syn_packets(listener),
            ListeningSocket::Unix(_, file) => file.remove(),
            ListeningSocket::Simulated(port) => port.stop_new_connections(),
        }
        true
    }
}

/// Attaches a BPF filter that drops SYN packets. The packets that complete a handshake still pass.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn drop_syn_packets(listener: &TcpListener) {
    use socket2::SockFilter;
    const LOAD_BYTE: u16 = 0x30;
    const AND: u16 = 0x54;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    const FLAGS_OFFSET: u32 = 13;
    const SYN: u32 = 0x02;
    const ACK: u32 = 0x10;
    let program = [
        SockFilter::new(LOAD_BYTE, 0, 0, FLAGS_OFFSET),
        SockFilter::new(AND, 0, 0, SYN | ACK),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, SYN),
        SockFilter::new(RETURN, 0, 0, 0),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
    ];
    if let Err(error) = SockRef::from(listener).attach_filter(&program) {
        tracing::debug!(target: LOG_TARGET, %error, "cannot block new connections; a client that connects during the shutdown may be reset");
    }
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn drop_syn_packets(_: &TcpListener) {}

fn bind_tcp(address: SocketAddr, options: BindOptions) -> io::Result<ListeningSocket> {
    if let Some(network) = simulated::network() {
        return network.listen(address, options.reuse_port).map(ListeningSocket::Simulated);
    }

    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Lets a restarted proxy bind while connections of the previous process are still in TIME_WAIT.
    socket.set_reuse_address(true)?;
    if options.reuse_port {
        socket.set_reuse_port(true)?;
    }
    if options.only_v6 && address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(ACCEPT_BACKLOG)?;
    TcpListener::from_std(socket.into()).map(ListeningSocket::Tcp)
}

fn bind_unix(path: &Path, listen: &ListenAddress, options: BindOptions) -> io::Result<ListeningSocket> {
    let (listener, file) = match listen_unix(path, listen) {
        Err(error) if error.kind() == ErrorKind::AddrInUse && is_socket(path) && options.reuse_port => {
            replace_socket_file(path, listen)?
        }
        Err(error) if error.kind() == ErrorKind::AddrInUse && is_abandoned(path) => {
            fs::remove_file(path)?;
            (listen_unix(path, listen)?, SocketFile::of(path)?)
        }
        other => (other?, SocketFile::of(path)?),
    };
    Ok(ListeningSocket::Unix(listener, file))
}

/// Binds a Unix socket, and sets the file's group and mode before listening so that no client can connect earlier.
fn listen_unix(path: &Path, listen: &ListenAddress) -> io::Result<UnixListener> {
    let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SockAddr::unix(path)?)?;
    if let Some(group) = listen.group {
        let why =
            |error| format!("it cannot get the group {group}, of which the proxy's user must be a member: {error}");
        chown(path, None, Some(group)).map_err(|error| io::Error::other(why(error)))?;
    }
    if let Some(mode) = listen.mode {
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    }
    // Use the largest backlog that the kernel allows. If the queue is full, a Unix client is refused and does not
    // retry.
    socket.listen(i32::MAX)?;
    UnixListener::from_std(socket.into())
}

/// Listens on a temporary path and atomically renames it over the existing socket file, so the path always exists.
/// Clients that connected to the previous socket are still accepted by its owner.
fn replace_socket_file(path: &Path, listen: &ListenAddress) -> io::Result<(UnixListener, SocketFile)> {
    let mut beside = path.as_os_str().to_owned();
    beside.push(format!(".{}", std::process::id()));
    let listener = listen_unix(beside.as_ref(), listen)?;
    let SocketFile { identity, .. } = &SocketFile::of(Path::new(&beside))?;
    fs::rename(&beside, path)?;
    Ok((listener, SocketFile { path: path.to_owned(), identity: *identity }))
}

fn is_socket(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket())
}

/// Whether `path` is a stale socket file, on which no process is listening.
fn is_abandoned(path: &Path) -> bool {
    // A Unix connect involves no network wait: it is refused, is queued, or finds the queue full.
    is_socket(path)
        && std::os::unix::net::UnixStream::connect(path)
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

/// Listening sockets passed in by systemd-style socket activation that have not been claimed yet.
///
/// The service manager keeps the sockets open while the proxy restarts. Clients that connect in the meantime wait in
/// the accept queue instead of being refused.
#[derive(Debug, Default)]
pub struct Inherited(Vec<InheritedSocket>);

/// A listening socket passed in by socket activation.
#[derive(Debug)]
pub struct InheritedSocket {
    name: String,
    socket: StandardListener,
}

#[derive(Debug)]
enum StandardListener {
    Tcp(std::net::TcpListener),
    Unix(std::os::unix::net::UnixListener),
}

/// An inherited file descriptor is not a listening stream socket.
#[derive(Debug, thiserror::Error)]
#[error(
    "{name}, handed over by LISTEN_FDS, is no listening TCP or Unix stream socket; with systemd: Accept=no, ListenStream="
)]
pub struct InheritError {
    name: String,
}

impl Inherited {
    /// Takes the sockets described by `LISTEN_FDS`, `LISTEN_PID` and `LISTEN_FDNAMES`. Call this once, before any
    /// thread is spawned: it unsets the first two variables so that child processes do not claim the sockets.
    pub fn from_environment() -> Result<Self, InheritError> {
        let names = env::var("LISTEN_FDNAMES").unwrap_or_default();
        let mut descriptors = ListenFd::from_env();
        let mut sockets = Vec::new();
        for (index, name) in (0..descriptors.len()).zip(names.split(':').chain(std::iter::repeat(""))) {
            // This is systemd's name for an unnamed socket.
            let name = if name.is_empty() { "unknown" } else { name };
            let name = format!("socket {} ({name})", index + 1);
            let socket = match descriptors.take_tcp_listener(index) {
                Ok(Some(socket)) if is_listening(&socket) => StandardListener::Tcp(socket),
                Ok(_) => return Err(InheritError { name }),
                Err(_) => match descriptors.take_unix_listener(index) {
                    Ok(Some(socket)) if is_listening(&socket) => StandardListener::Unix(socket),
                    _ => return Err(InheritError { name }),
                },
            };
            sockets.push(InheritedSocket { name, socket });
        }
        Ok(Self(sockets))
    }

    /// Takes the socket that is bound to `address`, if there is one.
    pub async fn take(&mut self, address: &Address) -> io::Result<Option<Listener>> {
        let mut found = None;
        for (index, inherited) in self.0.iter().enumerate() {
            if found.is_none() && inherited.is_bound_to(address).await? {
                found = Some(index);
            }
        }
        found.map(|index| self.0.remove(index).listen()).transpose()
    }

    /// Whether every socket passed in by socket activation has been taken.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes the next unclaimed socket from socket activation, regardless of its address. Returns `None` if none is
    /// left.
    pub fn take_any(&mut self) -> Option<InheritedSocket> {
        if self.0.is_empty() { None } else { Some(self.0.remove(0)) }
    }
}

impl InheritedSocket {
    /// Converts the socket into a listener. Must be called within a tokio runtime.
    pub fn listen(self) -> io::Result<Listener> {
        match self.socket {
            StandardListener::Tcp(socket) => Listener::inherit_tcp(socket),
            StandardListener::Unix(socket) => Listener::inherit_unix(socket),
        }
    }

    async fn is_bound_to(&self, wanted: &Address) -> io::Result<bool> {
        match (&self.socket, wanted) {
            (StandardListener::Tcp(socket), Address::Tcp { host, port }) => {
                let bound = socket.local_addr()?;
                if bound.port() != *port {
                    return Ok(false);
                }
                let mut wanted = tokio::net::lookup_host((host.as_str(), *port)).await?;
                // `ListenStream=6379` binds `[::]` in dual-stack mode, so it also matches `0.0.0.0`.
                Ok(wanted.any(|wanted| {
                    wanted.ip() == bound.ip().to_canonical()
                        || (bound.is_ipv6() && bound.ip().is_unspecified() && wanted.ip().is_unspecified())
                }))
            }
            (StandardListener::Unix(socket), Address::Unix(path)) => {
                Ok(socket.local_addr()?.as_pathname() == Some(path.as_path()))
            }
            _ => Ok(false),
        }
    }
}

impl fmt::Display for InheritedSocket {
    /// Formats as `socket 1 (redlock-proxy.socket)`, for error messages.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn is_listening<S: std::os::fd::AsFd>(socket: &S) -> bool {
    SockRef::from(socket).is_listener().unwrap_or(false)
}

/// macOS cannot read `SO_ACCEPTCONN`. This still rejects the usual mistake, an accepted connection.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn is_listening<S: std::os::fd::AsFd>(socket: &S) -> bool {
    SockRef::from(socket).peer_addr().is_err()
}

#[cfg(test)]
mod tests;
