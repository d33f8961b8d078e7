//! Keeps the process's last file descriptors for the shared connections, which renewals need.
//!
//! A new descriptor has the lowest free number. So its number shows whether only the reserve is left, whichever client
//! or other code has the rest.

/// Holds the place of a connection that a request can do without. Drop it just before opening the socket.
pub(crate) struct Placeholder {
    #[cfg(unix)]
    _placeholder: Option<std::os::unix::net::UnixDatagram>,
}

impl Placeholder {
    /// Returns `None` if only the reserve is left.
    #[cfg(unix)]
    pub(crate) fn take() -> Option<Self> {
        use std::os::fd::AsRawFd as _;
        use std::os::unix::net::UnixDatagram;

        use rustix::io::Errno;
        use rustix::process::{Resource, getrlimit};

        const MAX_RESERVE: u64 = 64;

        let placeholder = match UnixDatagram::unbound() {
            Ok(placeholder) => placeholder,
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => return None,
            // A sandbox may forbid this kind of socket.
            Err(_) => return Some(Self { _placeholder: None }),
        };

        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let first_reserved = limit - MAX_RESERVE.min(limit / 4);
        let number = u64::from(placeholder.as_raw_fd().unsigned_abs());
        (number < first_reserved).then_some(Self { _placeholder: Some(placeholder) })
    }

    /// Other systems have no such limit.
    #[cfg(not(unix))]
    pub(crate) fn take() -> Option<Self> {
        Some(Self {})
    }
}
