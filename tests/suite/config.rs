//! The sample file, `check`, the error messages and the proxy agree on the configuration keys.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use redlock_proxy::config::{Config, KEYS, Kind, Sources};
use tempfile::TempDir;

use crate::common::texts::printed;

fn repository(path: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path).display().to_string()
}

/// Runs the binary with only the given environment variables.
fn run(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock-proxy"));
    command.args(arguments).env_clear().envs(environment.iter().copied());
    command.output().expect("the program starts")
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("UTF-8")
}

/// Writes `yaml` to a file in a temporary directory. Returns the directory and the file's path.
fn folder_with(yaml: &str) -> (TempDir, String) {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("redlock.yaml");
    fs::write(&file, yaml).expect("the write succeeds");
    (folder, file.display().to_string())
}

#[test]
fn sample_config_lists_every_key_default_and_range() {
    let sample = fs::read_to_string(repository("config/redlock-proxy.yaml")).expect("it exists");
    // The file's header ends at the first empty line.
    let (_, keys) = sample.split_once("\n\n").expect("a head and keys");
    let mut rest = keys.lines().filter(|line| !line.is_empty()).peekable();
    let mut open = "";
    for key in KEYS {
        let (section, name) = key.section_and_name();
        if section != open {
            assert_eq!(rest.next(), Some(format!("{section}:").as_str()));
            open = section;
        }
        let indent = if section.is_empty() { "" } else { "  " };
        let prefix = format!("{indent}# ");
        let is_comment = |line: &&str| line.starts_with(&prefix);
        let comment = std::iter::from_fn(|| rest.next_if(is_comment)?.strip_prefix(&prefix));
        assert_eq!(comment.collect::<Vec<_>>().join(" "), key.doc, "the comment of {}", key.path);
        let value = key.default().map_or_default(|default| format!(" {default}"));
        let hash = if matches!(key.kind, Kind::Primaries(_)) { "" } else { "#" };
        assert_eq!(rest.next(), Some(format!("{indent}{hash}{name}:{value} # {}", key.range()).as_str()));
        if matches!(key.kind, Kind::Primaries(_)) {
            for host in 1..=3 {
                assert_eq!(rest.next(), Some(format!("  - 10.0.0.{host}:6379").as_str()));
            }
        }
    }
    assert_eq!(rest.next(), None, "a line that belongs to no key");
}

#[test]
fn the_sample_file_changes_nothing_but_the_primaries() {
    let load = |sources: Sources| Config::load(&sources).expect("valid");
    let (sample, warnings) =
        load(Sources { file: Some(repository("config/redlock-proxy.yaml").into()), ..Sources::default() });
    assert_eq!(warnings, []);
    let primaries = ("REDLOCK_PROXY_PRIMARIES".into(), "10.0.0.1:6379,10.0.0.2:6379,10.0.0.3:6379".into());
    let (defaults, _) = load(Sources { environment: vec![primaries], ..Sources::default() });
    assert_eq!(format!("{sample:?}"), format!("{defaults:?}"));
}

#[test]
fn compose_passes_the_variables_that_its_config_reads() {
    let read = |path| fs::read_to_string(repository(path)).expect("it exists");
    let (configuration, compose) = (read("config/compose.yaml"), read("docker-compose.yml"));
    let (_, proxy) = compose.split_once("\n  proxy:\n").expect("the service");
    let names: Vec<&str> = configuration.split("${").skip(1).filter_map(|rest| rest.split([':', '}']).next()).collect();
    assert_eq!(names, ["REDLOCK_PASSWORD"]);
    for name in names {
        assert!(proxy.contains(&format!("\n    environment:\n      {name}: ${{{name}:-}}\n")), "{proxy}");
    }
}

#[test]
fn compose_file_takes_password_from_environment() {
    let file = repository("config/compose.yaml");
    let without = run(&["check", "--config", &file], &[]);
    assert_eq!(without.status.code(), Some(0));
    assert!(text(&without.stdout).contains("  password: null # "), "{}", text(&without.stdout));
    assert!(text(&without.stderr).starts_with("warning: "), "{}", text(&without.stderr));
    assert_eq!(text(&without.stderr).lines().count(), 1, "one warning, of the open door");
    let with = run(&["check", "--config", &file], &[("REDLOCK_PASSWORD", "hidden")]);
    assert_eq!((with.status.code(), text(&with.stderr)), (Some(0), ""));
    assert!(text(&with.stdout).contains("  password: \"<redacted>\" # "));
    // A published port's clients come from the bridge's address, not from loopback.
    assert!(text(&without.stdout).contains("  allow_anonymous: true # "), "{}", text(&without.stdout));
    for address in ["0.0.0.0:6379", "primary-1:6379", "primary-2:6379", "primary-3:6379"] {
        assert!(text(&with.stdout).contains(&format!("  - \"{address}\"\n")), "{address}");
    }
}

#[test]
fn only_the_dev_image_allows_anonymous_clients() {
    let file = fs::read_to_string(repository("Dockerfile")).expect("it exists");
    for stage in file.split("\nFROM ") {
        let variables: Vec<_> = stage.lines().filter_map(|line| line.strip_prefix("ENV ")?.split_once('=')).collect();
        let shown = run(&["check", "--primary", "a:1"], &variables);
        let is_dev = stage.starts_with("runtime AS dev");
        assert!(text(&shown.stdout).contains(&format!("  allow_anonymous: {is_dev} # ")), "{stage}");
    }
    assert!(file.contains("\nFROM runtime AS dev"));
}

#[test]
fn compose_disables_the_dragonfly_version_check() {
    let file = std::fs::read_to_string(repository("docker-compose.yml")).expect("it exists");
    let started = file.lines().filter(|line| line.trim() == "- dragonfly").count();
    let silent = file.lines().filter(|line| line.trim() == "- --version_check=false").count();
    assert_eq!((started, silent), (1, 1), "{file}");
}

#[test]
fn compose_needs_no_root_and_builds_the_current_source() {
    let read = |name| fs::read_to_string(repository(name)).expect("it exists");
    let file = read("docker-compose.yml");
    assert!(!file.contains("ulimits:") && file.contains("\n    - --force_epoll\n"));
    assert!(file.contains("\n    pull_policy: build\n"));
    assert!(file.contains("`docker compose kill`") && read("README.md").contains("`docker compose up`"));
}

#[test]
fn compose_trusts_disks_and_gives_each_primary_its_own() {
    let shown = run(&["check", "--config", &repository("config/compose.yaml")], &[]);
    assert!(text(&shown.stdout).contains("trust_disk: true"), "{}", text(&shown.stdout));
    let file = fs::read_to_string(repository("docker-compose.yml")).expect("it exists");
    for needed in ["--dir=/data", "--dbfilename=dump", "primary-1:/data", "primary-2:/data", "primary-3:/data"] {
        assert_eq!(file.matches(needed).count(), 1, "{needed}");
    }
}

#[test]
fn check_shows_the_winning_source_of_each_value() {
    let (_folder, file) = folder_with("attempts: 4\nretry_delay_ms: 30\nmax_ttl_ms: 5000\nprimaries: [a:1]\n");
    let environment = [("REDLOCK_PROXY_ATTEMPTS", "5"), ("REDLOCK_PROXY_RETRY_DELAY_MS", "31"), ("HOME", "/")];
    let flags =
        ["check", "--config", &file, "--set", "attempts=6", "--primary", "x:1", "--primary", "y:2", "--primary"];
    let output =
        run(&[flags.as_slice(), &["z:3", "--log-level", "debug", "--log-format", "json"]].concat(), &environment);
    assert_eq!((output.status.code(), text(&output.stderr)), (Some(0), ""));
    let shown = text(&output.stdout);
    for line in [
        "listen: # default".to_owned(),
        "primaries: # --primary\n  - \"x:1\"\n  - \"y:2\"\n  - \"z:3\"".to_owned(),
        "attempts: 6 # --set attempts".to_owned(),
        "retry_delay_ms: 31 # REDLOCK_PROXY_RETRY_DELAY_MS".to_owned(),
        format!("max_ttl_ms: 5000 # {file}:3"),
        "node_timeout_ms: 500 # default".to_owned(),
        "  level: \"debug\" # --log-level".to_owned(),
        "  format: json # --log-format".to_owned(),
    ] {
        assert!(shown.contains(&format!("{line}\n")), "{line}\n\n{shown}");
    }
    for key in KEYS {
        assert!(shown.contains(&format!("{}: ", key.section_and_name().1)), "{}", key.path);
    }
}

#[test]
fn check_output_round_trips() {
    let sample = repository("config/redlock-proxy.yaml");
    let first = run(&["check", "--config", &sample, "--set", "key_prefix=locks: $x#", "--set", "quorum=3"], &[]);
    assert_eq!(first.status.code(), Some(0), "{}", text(&first.stderr));
    let (_folder, file) = folder_with(text(&first.stdout));
    let second = run(&["check", "--config", &file], &[]);
    assert_eq!((second.status.code(), text(&second.stderr)), (Some(0), ""));
    let values = |output: &Output| {
        let values = text(&output.stdout).lines().map(|line| line.rsplit_once(" # ").map_or(line, |(value, _)| value));
        values.map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(values(&second), values(&first));
}

#[test]
fn invalid_config_exits_with_78_and_lists_every_error() {
    let (_folder, file) = folder_with("attempts: 0\nprimaries:\n  - a:1\n  - b\nlimits:\n  key_byte: 1\n");
    for subcommand in [&["check"][..], &[]] {
        let arguments = [subcommand, &["--config", &file, "--log-level", "inof", "--listen", "nowhere"]].concat();
        let output = run(&arguments, &[("REDLOCK_PROXY_QUORUM", "two"), ("REDLOCK_PROXY_NONE_SUCH", "1")]);
        assert_eq!(output.status.code(), Some(78), "{arguments:?}");
        assert_eq!(text(&output.stdout), "");
        let errors: Vec<&str> = text(&output.stderr).lines().collect();
        let expected = [
            format!("{file}:1: attempts: 0 is out of range; expected: attempts, 1 to 100"),
            format!("{file}:4: primaries[1]: {}; write `host:port`, as in `127.0.0.1:6379`", printed::NO_PORT),
            format!("{file}:6: limits.key_byte: is not a key; did you mean `limits.key_bytes`?"),
            "REDLOCK_PROXY_NONE_SUCH: is not a key's variable; `redlock-proxy check --primary localhost:6379` lists all keys"
                .to_owned(),
            "REDLOCK_PROXY_QUORUM: quorum: `two` is not an integer; expected: primaries, the majority to all"
                .to_owned(),
            format!("--listen: listen[0]: {}; write `host:port`, as in `127.0.0.1:6379`", printed::NO_PORT),
        ];
        assert_eq!(errors[..6], expected);
        assert!(errors[6].starts_with("--log-level: log.level: `inof` is not a filter; expected: "), "{}", errors[6]);
        assert_eq!(errors.len(), 7);
    }
}

#[test]
fn no_primary_exits_with_78_and_suggests_two_fixes() {
    for arguments in [&[][..], &["check"]] {
        let output = run(arguments, &[]);
        assert_eq!((output.status.code(), text(&output.stdout)), (Some(78), ""));
        let expected = "primaries: none is named; name them with --primary or --cluster, or try `redlock-proxy dev`\n";
        assert_eq!(text(&output.stderr), expected);
    }
}

#[test]
fn check_never_prints_secrets() {
    let yaml = "\
auth: {password: '${SECRET}'}
primaries:
  - redis://user:hidden-2@a:1
  - address: b:1
    password: hidden-3
  - c:1
";
    let (_folder, file) = folder_with(yaml);
    let environment = [("SECRET", "hidden-1")];
    let right = run(&["check", "--config", &file], &environment);
    assert_eq!(right.status.code(), Some(0), "{}", text(&right.stderr));
    assert_eq!(text(&right.stdout).matches("<redacted>").count(), 3);
    for wrong in [
        &["--primary", "redis://u:hidden-4@a:x"][..],
        &["--primary", "u:hidden-4@a:1"],
        &["--primary", "redis://u:hidden-4"],
        &["--listen", "redis://u:hidden-4@a:1"],
        &["--set", "auth.pasword=hidden-4"],
        &["--set", "auth.password=hidden-4", "--set", "auth.password=hidden-5"],
        &["--set", "auth.password=hidden-4", "--set", "auth.password_file=/nowhere"],
        &["--set", "attempts=0"],
    ] {
        let output = run(&[&["check", "--config", &file], wrong].concat(), &environment);
        assert_eq!(output.status.code(), Some(78), "{wrong:?}");
        assert!(!text(&output.stderr).contains("hidden"), "{wrong:?}: {}", text(&output.stderr));
        assert_eq!(text(&output.stdout), "");
    }
    assert!(!text(&right.stdout).contains("hidden") && !text(&right.stderr).contains("hidden"));
}
