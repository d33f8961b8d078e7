//! Checks the statements of ARCHITECTURE.md against the source code.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// A source file, with its path relative to the project root.
struct Source {
    path: String,
    text: String,
}

impl Source {
    /// Returns the lines that are not comments, with their line numbers.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = self.text.lines().enumerate().map(|(index, line)| (index + 1, line));
        lines.filter(|(_, line)| !line.trim_start().starts_with("//"))
    }

    /// Returns the lines of production code, excluding tests.
    fn program(&self) -> impl Iterator<Item = (usize, &str)> {
        let tests = if self.is_test() { 0 } else { self.tests_begin() };
        self.code().take_while(move |(number, _)| *number < tests)
    }

    /// Whether the whole file is test code.
    fn is_test(&self) -> bool {
        !self.path.starts_with("src/") || self.path.contains("tests") || self.path.ends_with("/model.rs")
    }

    /// Whether the file is, or is part of, the `tests` child of another module.
    fn is_unit_test(&self) -> bool {
        self.path.ends_with("/tests.rs")
            || self.path.split_once("src/").is_some_and(|(_, path)| path.contains("/tests"))
    }

    /// Returns the line at which the file's unit tests begin. Unit tests always come last in a file.
    fn tests_begin(&self) -> usize {
        let mut lines = self.text.lines().enumerate();
        let begin = lines.find(|(_, line)| *line == "#[cfg(test)]").map(|(index, _)| index + 1);
        begin.unwrap_or(usize::MAX)
    }

    /// Returns the top-level module of the crate in `src/{folder}` that the file belongs to.
    fn module_in(&self, folder: &str) -> Option<&str> {
        let module = self.path.strip_prefix(&format!("src/{folder}/"))?.split('/').next()?;
        Some(module.strip_suffix(".rs").unwrap_or(module)).filter(|module| !["lib", "main"].contains(module))
    }
}

/// Every Rust source file below these folders.
fn sources(folders: &[&str]) -> Vec<Source> {
    let mut sources = Vec::new();
    let mut folders: Vec<PathBuf> = folders.iter().map(|folder| Path::new(ROOT).join(folder)).collect();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display())) {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                // Skip the build output of other workspaces.
                if path.file_name().is_some_and(|name| name != "target") {
                    folders.push(path);
                }
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("UTF-8");
                let path = path.strip_prefix(ROOT).expect("below the root").display().to_string();
                sources.push(Source { path, text });
            }
        }
    }
    assert!(sources.len() > 10, "these are not the sources");
    sources
}

/// Returns the modules of the crate in `src/{folder}` in the dependency order that ARCHITECTURE.md gives.
fn order(folder: &str) -> Vec<String> {
    let text = fs::read_to_string(Path::new(ROOT).join("ARCHITECTURE.md")).expect("it exists");
    let (_, list) = text.split_once(&format!("- in `{folder}`:")).expect("the list exists");
    let (list, _) = list.split_once('.').expect("a sentence ends");
    list.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Returns the modules that a line of code refers to through `crate::`.
fn named(line: &str) -> Vec<String> {
    let paths = line.split("crate::").skip(1);
    let names = paths.flat_map(|rest| match rest.strip_prefix('{') {
        Some(list) => list.split(',').map(str::trim).collect::<Vec<_>>(),
        None => vec![rest],
    });
    let word = |name: &str| name.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    names.map(word).filter(|name| !name.is_empty()).collect()
}

/// The compiler enforces the order of the crates, but not that of the modules in one.
#[test]
fn a_module_names_only_modules_before_it() {
    let sources = sources(&["src"]);
    for folder in ["locks", "proxy"] {
        let order = order(folder);
        let modules: BTreeSet<&str> = sources.iter().filter_map(|source| source.module_in(folder)).collect();
        assert_eq!(modules, order.iter().map(String::as_str).collect());
        // The modules of other crates have no position, which compares as the lowest.
        let position = |module: &str| order.iter().position(|listed| listed == module);
        let mut seen = 0;
        for source in &sources {
            let Some(own) = source.module_in(folder) else { continue };
            for (number, line) in source.program() {
                for other in named(line) {
                    seen += 1;
                    assert!(position(&other) <= position(own), "{}:{number}: {other}", source.path);
                }
            }
        }
        assert!(seen > 100, "only {seen} names were found");
    }
}

/// The imports from one module of a folder to a later one.
const UPWARD_IMPORTS: [(&str, &str, &str); 7] = [
    // A lock's age is known from this proxy's last write.
    ("locks/adopted", "age", "last_write"),
    // A proposal returns what these modules go on with, and they propose in turn.
    ("locks/adopted", "proposal", "doubt"),
    ("locks/adopted", "proposal", "ending"),
    ("locks/adopted", "proposal", "expiry"),
    ("locks/adopted", "proposal", "last_write"),
    // A shared connection finds that the upstream has restarted, and retires the others.
    ("proxy/relay", "sharing", "selection"),
    // The estimate of a client's locks reads the replies of its commands.
    ("proxy/session", "session_locks", "lock_commands"),
];

#[test]
fn a_module_of_a_folder_imports_only_modules_before_it() {
    let sources = sources(&["src"]);
    let mut found = BTreeSet::new();
    for folder in ["locks/adopted", "proxy/relay", "proxy/adoption", "proxy/session"] {
        let order = order(folder);
        let position = |module: &str| order.iter().position(|listed| listed == module);
        let absolute = format!("crate::{}::", folder.rsplit('/').next().expect("a name"));

        for source in sources.iter().filter(|source| !source.is_test()) {
            let Some(own) = source.module_in(folder) else { continue };
            let later = &order[position(own).unwrap_or_else(|| panic!("{folder}/{own} is not listed")) + 1..];
            let is_child = source.path == format!("src/{folder}/{own}.rs");
            let is_imported = |module: &&String| {
                source.program().any(|(_, line)| {
                    line.contains(&format!("{absolute}{module}::"))
                        || is_child && line.contains(&format!("super::{module}::"))
                })
            };
            found.extend(later.iter().filter(is_imported).map(|module| (folder, own, module.clone())));
        }
    }

    assert_eq!(found, UPWARD_IMPORTS.iter().map(|(folder, from, to)| (*folder, *from, (*to).to_owned())).collect());
}

/// Otherwise another module could touch all of its fields.
#[test]
fn the_methods_of_a_type_are_in_its_own_folder() {
    let sources = sources(&["src"]);
    for (name, home) in [
        ("Session", "src/proxy/session.rs"),
        ("Service", "src/proxy/session/service.rs"),
        ("UpstreamRelay", "src/proxy/relay/client"),
        ("Adoption", "src/proxy/adoption"),
        ("Interceptor", "src/proxy/adoption/interceptor"),
        ("Coordinator", "src/locks/coordinator"),
        ("AdoptedLocks", "src/locks/adopted"),
    ] {
        let has_methods = |source: &&Source| !source.is_test() && source.text.contains(&format!("\nimpl {name} {{"));
        let paths: Vec<&str> = sources.iter().filter(has_methods).map(|source| source.path.as_str()).collect();
        assert!(!paths.is_empty() && paths.iter().all(|path| path.starts_with(home)), "{name}: {paths:?}");
    }
}

/// The calls from one of the coordinator's modules to a later one.
const CALLBACKS: [(&str, &[&str]); 2] = [
    // No repair or reclaim may follow a delete.
    ("deletes", &["cancel_repair", "grace_of", "submit_reclaim"]),
    // A request must not overtake the waiters.
    ("acquire", &["acquire_in_queue", "may_have_to_yield", "sample_signs", "yield_to_others"]),
];

/// Returns the methods of `Coordinator` that a file defines.
fn methods(source: &Source) -> impl Iterator<Item = &str> {
    let blocks = source.text.split("\nimpl Coordinator {").skip(1).filter_map(|rest| rest.split("\n}").next());
    let signatures = blocks.flat_map(str::lines).filter(|line| line.starts_with("    pub"));
    signatures.filter_map(|line| line.split_once("fn ")?.1.split(['(', '<']).next())
}

/// They all add methods to one type, so their imports do not show what they depend on.
#[test]
fn a_module_of_the_coordinator_calls_only_modules_before_it() {
    let order = order("locks/coordinator");
    let mut sources = sources(&["src/locks/coordinator"]);
    sources.retain(|source| !source.is_test());
    let position = |source: &Source| {
        let module = source.module_in("locks/coordinator");
        order.iter().position(|it| Some(it.as_str()) == module).unwrap_or_else(|| panic!("{module:?} is not listed"))
    };

    let mut found = BTreeSet::new();
    for caller in &sources {
        let code: String = caller.program().map(|(_, line)| line.trim()).collect();
        let is_called = |method: &&str| {
            let is_own = code.contains(&format!("fn {method}("));
            code.contains(&format!("coordinator.{method}(")) || !is_own && code.contains(&format!("self.{method}("))
        };
        let later = sources.iter().filter(|callee| position(callee) > position(caller));
        found
            .extend(later.flat_map(methods).filter(is_called).map(|method| (order[position(caller)].as_str(), method)));
    }

    let allowed = CALLBACKS.iter().flat_map(|(module, methods)| methods.iter().map(|method| (*module, *method)));
    assert_eq!(found, allowed.collect());
}

/// An event's default target is its module's path, which `redlock_proxy=debug` would not select in another crate.
#[test]
fn events_of_the_lower_crates_name_their_target() {
    let mut seen = 0;
    for source in sources(&["src"]).iter().filter(|source| !source.path.starts_with("src/proxy/")) {
        assert!(!source.text.contains("use tracing"), "{} hides its events from this test", source.path);
        for call in source.text.split("tracing::").skip(1).filter(|call| call.starts_with(char::is_lowercase)) {
            let arguments = call.split_once('(').expect("a macro call").1.trim_start();
            let has_own = source.text.contains("const LOG_TARGET: &str = \"redlock_proxy::");
            let is_named = arguments.starts_with("target: NOTICE") || has_own && arguments.starts_with("target: LOG_");
            assert!(is_named, "{}: tracing::{}", source.path, call.lines().next().unwrap_or_default());
            seen += 1;
        }
    }
    assert!(seen > 40, "only {seen} events were found");
}

#[test]
fn dependencies_are_named_only_in_their_places() {
    let allowed_paths = [
        ("redis::", &["src/locks/primary/", "src/locks/set/"][..]),
        ("serde_yaml::", &["src/proxy/config/raw.rs"]),
        ("tracing_subscriber::", &["src/proxy/telemetry.rs"]),
    ];
    for (name, allowed_paths) in allowed_paths {
        let mut found = 0;
        for source in sources(&["src"]) {
            for (number, line) in source.code() {
                let is_word =
                    |(at, _): (usize, _)| !line[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':');
                if line.match_indices(name).any(is_word) {
                    found += 1;
                    assert!(
                        allowed_paths.iter().any(|path| source.path.starts_with(path)),
                        "{}:{number} names {name}",
                        source.path
                    );
                }
            }
        }
        assert!(found > 0, "{name} is not mentioned");
    }
}

#[test]
fn nothing_unwraps_outside_of_tests() {
    for source in sources(&["src"]) {
        for (number, line) in source.program() {
            let is_call = [".unwrap()", "todo!(", "unimplemented!(", "dbg!("].iter().any(|call| line.contains(call));
            assert!(!is_call, "{}:{number}: {line}", source.path);
        }
    }
}

#[test]
fn no_test_is_ignored() {
    for source in sources(&["src", "tests", "bench", "fuzz"]) {
        for (number, line) in source.code() {
            assert!(!line.trim_start().starts_with("#[ignore"), "{}:{number}", source.path);
        }
    }
}

#[test]
fn every_file_begins_with_its_documentation() {
    for source in sources(&["src", "tests", "bench", "fuzz"]).into_iter().filter(|source| !source.is_unit_test()) {
        assert!(source.text.starts_with("//! "), "{} has no module documentation", source.path);
    }
}
