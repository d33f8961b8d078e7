use super::*;

const REDIS: &str = "Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0 bits=64 build=ae4d7c971a948f0\n";
const VALKEY: &str = "Valkey server v=9.1.2 sha=00000000:1 malloc=libc bits=64 build=1536df31c0395150\n";
const DRAGONFLY: &str = "dragonfly v1.40.1-0db36d3c10aa85b2\nbuild time: 2026-08-03 07:01:22\n";

#[test]
fn kind_and_version_are_parsed_from_version_output() {
    for (output, kind, version) in [
        (REDIS, ServerKind::Redis, "7.0.15"),
        (VALKEY, ServerKind::Valkey, "9.1.2"),
        (DRAGONFLY, ServerKind::Dragonfly, "1.40.1"),
    ] {
        assert_eq!(ServerKind::of(output), Some(kind), "{output}");
        assert_eq!(version_number(output), Some(version), "{output}");
    }
}

#[test]
fn coloured_version_output_is_parsed() {
    let output = "\u{1b}[1;32mdragonfly\u{1b}[0m \u{1b}[1mv1.40.1\u{1b}[0m-0db36d3";
    assert_eq!((ServerKind::of(output), version_number(output)), (Some(ServerKind::Dragonfly), Some("1.40.1")));
}

#[test]
fn other_programs_are_not_recognised_as_servers() {
    assert_eq!(ServerKind::of("nginx version: nginx/1.22.1"), None);
    assert_eq!(ServerKind::of("true 1.0: free software, free to redistribute"), None);
    assert_eq!(ServerKind::of("cat 9.1\nredis and dragonfly are mentioned below"), None);
    assert_eq!(ServerKind::of(""), None);
}

fn folder_with(programs: &[(&str, u32)]) -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for (name, mode) in programs {
        let path = folder.path().join(name);
        std::fs::write(&path, "#!/bin/sh\n").expect("a file in it");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(*mode)).expect("its mode");
    }
    folder
}

#[test]
fn dragonfly_is_preferred_regardless_of_path_order() {
    let early = folder_with(&[("redis-server", 0o755), ("valkey-server", 0o755)]);
    let late = folder_with(&[("dragonfly", 0o755)]);
    let both = std::env::join_paths([early.path(), late.path()]).expect("paths without a colon");
    assert_eq!(first_on_path(&both), Some(late.path().join("dragonfly")));
    assert_eq!(first_on_path(early.path().as_os_str()), Some(early.path().join("valkey-server")));
}

#[test]
fn non_executable_files_are_skipped() {
    let folder = folder_with(&[("dragonfly", 0o644), ("redis-server", 0o755)]);
    std::fs::create_dir(folder.path().join("valkey-server")).expect("a directory of that name");
    assert_eq!(first_on_path(folder.path().as_os_str()), Some(folder.path().join("redis-server")));
}

#[tokio::test]
async fn not_found_error_lists_the_supported_servers() {
    let empty = folder_with(&[]);
    let error = Program::find(None, empty.path().as_os_str()).await.expect_err("nothing is there");
    let text = error.to_string();
    assert!(NAMES.iter().all(|name| text.contains(name)) && text.contains("--server"), "{text}");
}

#[tokio::test]
async fn unrecognised_program_is_rejected() {
    let error = Program::find(Some(Path::new("/bin/echo")), OsStr::new("")).await.expect_err("echo is no server");
    let text = error.to_string();
    assert!(text.starts_with("/bin/echo is not a Dragonfly, Valkey or Redis server"), "{text}");
}

#[tokio::test]
async fn error_names_a_missing_program() {
    let error = Program::find(Some(Path::new("/nowhere/redis-server")), OsStr::new("")).await.expect_err("no file");
    assert!(error.to_string().starts_with("cannot run /nowhere/redis-server --version: "), "{error}");
}

fn arguments_of(kind: ServerKind) -> Vec<OsString> {
    Program { path: "server".into(), kind, version: "1.0".into() }.arguments(7001, Path::new("/folder"))
}

#[test]
fn dragonfly_version_check_is_disabled() {
    assert!(arguments_of(ServerKind::Dragonfly).contains(&"--version_check=false".into()));
}

#[test]
fn dev_servers_listen_on_loopback_and_write_nothing() {
    for kind in [ServerKind::Valkey, ServerKind::Redis] {
        let expected =
            ["--port", "7001", "--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--dir", "/folder"];
        assert_eq!(arguments_of(kind), expected, "{kind}");
    }
    let dragonfly = arguments_of(ServerKind::Dragonfly);
    for expected in ["--port=7001", "--bind=127.0.0.1", "--dbfilename=", "--dir=/folder", "--logtostderr"] {
        assert!(dragonfly.contains(&expected.into()), "{expected} in {dragonfly:?}");
    }
}
