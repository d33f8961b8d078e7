//! The previous release's subcommands, which have its Rust package's protocol, work with this build.

use std::process::Stdio;

use support::unique_key;
use tokio::process::Command;

use super::{ended, rig};
use crate::common::former;

#[tokio::test]
async fn the_previous_run_takes_every_kind_of_lock() {
    let address = rig().await.proxy.address();
    for options in [&[][..], &["--fence"], &["--shared"], &["--permits", "2"]] {
        let key = unique_key("previous");
        // The second job is skipped unless the first has released the lock.
        for _ in 0..2 {
            let mut run = Command::new(former());
            run.args(["run", "--via", &address, "--ttl", "60s"]).args(options).args([&key, "--", "echo", "done"]);
            run.stdout(Stdio::piped()).stderr(Stdio::piped());
            let ended = ended(run).await;
            assert_eq!((ended.status, ended.output.as_str()), (Some(0), "done\n"), "{options:?}: {ended:?}");
        }
    }
}
