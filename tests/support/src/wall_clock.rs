//! A fake wall clock for one program: a server or the proxy.
//!
//! Debian's libfaketime intercepts the program's calls to the C library's time functions. Redis hangs under it.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::proxy::ProxyOptions;
use crate::servers::ServerOptions;

/// A fake wall clock, which a test can shift, for a child process that runs under libfaketime. The process's monotonic
/// clock is not affected.
#[derive(Debug)]
pub struct WallClock {
    folder: TempDir,
}

impl Default for WallClock {
    fn default() -> Self {
        Self::new()
    }
}

impl WallClock {
    /// A clock that shows the machine's time.
    pub fn new() -> Self {
        let clock = Self { folder: TempDir::new().expect("a temporary folder") };
        clock.shift("+0");
        clock
    }

    /// Sets the offset from the real time: `+10y`, `-10y`, `+90` (seconds).
    pub fn shift(&self, offset: &str) {
        // Replace the file atomically, because it may be read at any moment.
        let new = self.folder.path().join("new");
        fs::write(&new, offset).and_then(|()| fs::rename(&new, self.file())).expect("the folder is ours");
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join("offset")
    }

    /// Returns the environment variables that make a program use this clock.
    fn environment(&self) -> [(&'static str, String); 4] {
        [
            ("LD_PRELOAD", libfaketime().display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", self.file().display().to_string()),
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("DONT_FAKE_MONOTONIC", "1".to_owned()),
        ]
    }
}

impl ProxyOptions {
    /// Makes the proxy read its wall-clock time from the fake `clock`.
    #[must_use]
    pub fn shown(self, clock: &WallClock) -> Self {
        clock.environment().into_iter().fold(self, |options, (name, value)| options.environment(name, value))
    }
}

impl ServerOptions {
    /// Makes the server read its wall-clock time from the fake `clock`.
    #[must_use]
    pub fn shown(mut self, clock: &WallClock) -> Self {
        self.environment.extend(clock.environment().map(|(name, value)| (name.to_owned(), value)));
        self
    }
}

fn libfaketime() -> PathBuf {
    let folders = ["/usr/lib", "/usr/lib64", "/usr/local/lib"].map(Path::new);
    let architectures = folders.iter().filter_map(|folder| fs::read_dir(folder).ok()).flatten().flatten();
    let mut candidates = folders.iter().map(PathBuf::from).chain(architectures.map(|entry| entry.path()));
    candidates
        .find_map(|folder| Some(folder.join("faketime/libfaketimeMT.so.1")).filter(|file| file.is_file()))
        .expect("libfaketime is installed: run `make setup-linux`")
}

/// Removes libfaketime's shared memory files for the killed process with this id.
pub(crate) fn clean_up_after(process: u32) {
    for file in left_by(process) {
        // Most processes do not use a fake clock, so the file may not exist.
        fs::remove_file(file).ok();
    }
}

/// Returns the paths of the files that libfaketime creates for this process, if it uses a fake clock.
pub(crate) fn left_by(process: u32) -> [PathBuf; 2] {
    [format!("faketime_shm_{process}"), format!("sem.faketime_sem_{process}")]
        .map(|name| Path::new("/dev/shm").join(name))
}
