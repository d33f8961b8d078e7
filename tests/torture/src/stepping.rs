//! Clocks of servers and proxies that the test can step or hold back, by the library in `preload/`.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use support::{Kind, ProxyOptions, Server, ServerOptions};
use tempfile::{NamedTempFile, TempDir};

static LIBRARY: LazyLock<PathBuf> = LazyLock::new(|| {
    let library = std::env::current_exe().expect("this program has a path").with_file_name("torture-clock.so");
    let folder = TempDir::new_in(library.parent().expect("it has a folder")).expect("a temporary folder");
    let built = folder.path().join("clock.so");

    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("preload/clock.rs");
    let mut rustc = Command::new("rustc");
    rustc.args(["--edition=2024", "--crate-type=cdylib", "-O", "-o"]).arg(&built).arg(source);
    assert!(rustc.status().expect("rustc runs").success(), "the library does not compile");

    // Another run may be loading it, so it is replaced atomically.
    std::fs::rename(built, &library).expect("the library can be moved");
    library
});

/// One process's clock.
pub(crate) struct SteppingClock {
    file: NamedTempFile,
    stepped: Duration,
    held_back: Duration,
}

impl SteppingClock {
    pub(crate) fn new() -> Self {
        let file = NamedTempFile::new().expect("a temporary file");
        let clock = Self { file, stepped: Duration::ZERO, held_back: Duration::ZERO };
        clock.store();
        clock
    }

    /// Starts a server that has such a clock.
    pub(crate) async fn start(kind: Kind, mut options: ServerOptions) -> (Server, Self) {
        let clock = Self::new();
        options.environment.extend(clock.environment());
        (Server::start(kind, options).await, clock)
    }

    /// Makes a proxy use this clock.
    pub(crate) fn drive(&self, options: ProxyOptions) -> ProxyOptions {
        let options = options.environment("CLOCK_REDIRECT_VDSO", "1");
        self.environment().into_iter().fold(options, |options, (name, value)| options.environment(&name, value))
    }

    /// Steps the time of day forward.
    pub(crate) fn step(&mut self, by: Duration) {
        self.stepped += by;
        self.store();
    }

    /// Sets the monotonic clock back too. The process must have been suspended for at least that long.
    pub(crate) fn hold_back(&mut self, by: Duration) {
        self.held_back += by;
        self.store();
    }

    fn environment(&self) -> [(String, String); 2] {
        let variables = [("LD_PRELOAD", LIBRARY.as_path()), ("CLOCK_OFFSET_FILE", self.file.path())];
        variables.map(|(name, path)| (name.to_owned(), path.display().to_string()))
    }

    fn store(&self) {
        let micros = |time: Duration| i64::try_from(time.as_micros()).expect("a short time");
        let offsets = [micros(self.stepped) - micros(self.held_back), -micros(self.held_back)];
        self.file.as_file().write_all_at(&offsets.map(i64::to_ne_bytes).concat(), 0).expect("the file can be written");
    }
}
