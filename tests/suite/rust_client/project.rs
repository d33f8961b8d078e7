//! The Rust package as a dependency of a new project: its features, and the project's own use of rustls.

use std::path::Path;
use std::{env, fs};

use support::{Authority, free_port, run_program};
use tempfile::TempDir;
use tokio::process::Command;

use super::rig;
use crate::common::{HEAVY, PROXY, patient, start};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const MANIFEST: &str = r#"
[package]
name = "guest-application"
edition = "2024"

[workspace]

[features]
own-tls = []

[profile.dev]
debug = false

[dependencies]
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
"#;

struct Project(TempDir);

impl Project {
    /// Creates a project that has added the package with these options of `cargo add`.
    async fn new(options: &str) -> Self {
        let project = Self(TempDir::new().expect("a folder"));
        let folder = project.0.path();
        fs::create_dir(folder.join("src")).expect("a folder");
        fs::write(folder.join("src/main.rs"), include_str!("project/main.rs")).expect("a file");
        fs::write(folder.join("Cargo.toml"), MANIFEST).expect("a file");
        // The workspace's versions are downloaded already.
        fs::copy(format!("{ROOT}/Cargo.lock"), folder.join("Cargo.lock")).expect("a file");

        let package = format!("{ROOT}/clients/rust");
        project.cargo_with(["add", "--path", &package].into_iter().chain(options.split_whitespace()).collect()).await;
        project
    }

    async fn cargo(&self, arguments: &str) -> String {
        self.cargo_with(arguments.split(' ').collect()).await
    }

    async fn cargo_with(&self, arguments: Vec<&str>) -> String {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.arg("--offline").args(&arguments).current_dir(&self.0).kill_on_drop(true);
        cargo.env("CARGO_TARGET_DIR", target_folder());
        // These variables of `cargo test` would make cargo rebuild ring.
        for (name, _) in env::vars().filter(|(name, _)| name.starts_with("CARGO_PKG") || name.contains("MANIFEST")) {
            cargo.env_remove(name);
        }

        let output = cargo.output().await.expect("cargo runs");
        assert!(output.status.success(), "cargo {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("it is text")
    }

    /// Returns the features of rustls, or `None` if the project does not compile that.
    async fn rustls_features(&self) -> Option<String> {
        let tree = self.cargo("tree --prefix none --edges normal --format {p}:{f}").await;
        let line = tree.lines().find(|line| line.starts_with("rustls v"))?;
        Some(line.split_once(':')?.1.to_owned())
    }
}

/// Returns the workspace's target directory, which keeps the compiled dependencies.
fn target_folder() -> &'static Path {
    Path::new(PROXY).ancestors().nth(2).expect("it is in a profile's folder")
}

/// With two providers, rustls has no default. This test builds nothing, since aws-lc-rs takes minutes.
#[tokio::test]
async fn tls_is_optional_and_adds_no_provider() {
    assert_eq!(Project::new("").await.rustls_features().await, None);

    let features = Project::new("--features tls").await.rustls_features().await.expect("it has TLS");
    assert!(!features.contains("ring") && !features.contains("aws"), "{features}");
}

#[tokio::test]
async fn a_project_locks_with_each_choice_of_tls() {
    let _alone = HEAVY.lock().await;
    let (authority, port) = (Authority::new(), free_port());
    let own = authority.issue("proxy", &["127.0.0.1"]);
    let listen = format!("--listen=rediss://127.0.0.1:{port}/?cert_file={}&key_file={}", own.cert_file, own.key_file);
    let proxy = start(patient(rig().await.fleet.addresses()).argument(listen)).await;
    let urls = [format!("redis://{}", proxy.address()), format!("rediss://127.0.0.1:{port}")];
    let program = target_folder().join("debug/guest-application").display().to_string();
    let run = async || run_program(&program, &urls, &[("SSL_CERT_FILE", &authority.ca_file())]).await;

    let project = Project::new("").await;
    project.cargo("build").await;
    let output = run().await;
    assert_eq!(output.stdout, b"locked\n");
    assert!(String::from_utf8_lossy(&output.stderr).contains("redlock-proxy-client --features ring"), "{output:?}");

    project.cargo("add redlock-proxy-client --features ring").await;
    project.cargo("build").await;
    assert_eq!(run().await.stdout, b"locked\nlocked\n");

    let project = Project::new("--features tls").await;
    project.cargo("add redis@1 --no-default-features --features tokio-rustls-comp").await;
    project.cargo("add rustls@0.23 --no-default-features --features ring").await;
    project.cargo("build --features own-tls").await;
    assert_eq!(run().await.stdout, b"locked\nlocked\n");
}
