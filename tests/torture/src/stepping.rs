//! Servers of any kind whose clocks can be stepped forward, by the library in `preload/`.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use support::{Kind, Server, ServerOptions};
use tempfile::TempDir;

/// One server's clock.
pub(crate) struct SteppingClock {
    file: File,
    offset: Duration,
    _folder: TempDir,
}

impl SteppingClock {
    /// Starts a server that has such a clock.
    pub(crate) async fn start(kind: Kind, mut options: ServerOptions) -> (Server, Self) {
        let folder = TempDir::new().expect("a temporary folder");
        let (library, path) = (folder.path().join("clock.so"), folder.path().join("offset"));
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("preload/clock.rs");
        let mut rustc = Command::new("rustc");
        rustc.args(["--edition=2024", "--crate-type=cdylib", "-O", "-o"]).arg(&library).arg(source);
        assert!(rustc.status().expect("rustc runs").success(), "the library does not compile");
        let mut clock =
            Self { file: File::create(&path).expect("a new file"), offset: Duration::ZERO, _folder: folder };
        clock.step(Duration::ZERO);
        let variables = [("LD_PRELOAD", library), ("CLOCK_OFFSET_FILE", path)];
        options.environment.extend(variables.map(|(name, path)| (name.to_owned(), path.display().to_string())));
        (Server::start(kind, options).await, clock)
    }

    pub(crate) fn step(&mut self, by: Duration) {
        self.offset += by;
        let micros = i64::try_from(self.offset.as_micros()).expect("a short time");
        self.file.write_all_at(&micros.to_ne_bytes(), 0).expect("the file can be written");
    }
}
