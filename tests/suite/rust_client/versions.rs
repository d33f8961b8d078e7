//! All five packages have the proxy's version, since they need "a proxy of the same release or newer".

use std::fs;
use std::path::Path;

/// Each file that states a package's version, and the text before that, at its first occurrence.
const PLACES: [(&str, &str); 8] = [
    ("go/client.go", "const Version = \""),
    ("java/pom.xml", "<version>"),
    ("java/README.md", "<version>"),
    ("java/README.md", "-Dfile=redlock-proxy-client-"),
    ("node/package.json", "\"version\": \""),
    ("node/package-lock.json", "\"version\": \""),
    ("python/pyproject.toml", "\nversion = \""),
    ("rust/Cargo.toml", "\nversion = \""),
];

#[test]
fn every_package_has_the_version_of_the_proxy() {
    let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients");
    for (file, before) in PLACES {
        let text = fs::read_to_string(clients.join(file)).expect("the file exists");
        let (_, rest) = text.split_once(before).expect("it states a version");
        let word = rest.split(['"', '<', '\n']).next().expect("a split is never empty");
        assert_eq!(word.trim_end_matches(".jar"), env!("CARGO_PKG_VERSION"), "in clients/{file}");
    }
}
