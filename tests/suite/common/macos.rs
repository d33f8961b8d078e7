//! An emulation of macOS on Linux, for `LD_PRELOAD`.

use std::process::Command;
use std::sync::Once;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suite/common/macos.c");
const LIBRARY: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/macos.so");

/// Compiles the library on first use, and returns its path.
pub(crate) fn emulation() -> &'static str {
    static COMPILED: Once = Once::new();

    COMPILED.call_once(|| {
        let flags = ["-shared", "-fPIC", "-Wall", "-Wextra", "-Werror"];
        let output = Command::new("cc").args(flags).args([SOURCE, "-o", LIBRARY]).output().expect("cc runs");
        assert!(output.status.success(), "{output:?}");
    });
    LIBRARY
}
