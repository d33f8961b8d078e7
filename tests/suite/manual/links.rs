//! Checks that the links and file names in the Markdown pages point to existing targets.

use std::fs;
use std::path::{Path, PathBuf};

use super::page::{Page, ROOT};

/// Returns the targets of the `[text](target)` links in a line.
fn targets(line: &str) -> impl Iterator<Item = &str> {
    line.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target)
}

/// Returns the code spans that name a file of the repository, recognized by their top-level folder.
fn named_files(line: &str) -> impl Iterator<Item = &str> {
    let folders = ["bench/", "config/", "docs/", "examples/", "fuzz/", "scripts/", "src/", "tests/", "deploy/"];
    let quoted = line.split('`').skip(1).step_by(2);
    quoted.filter(move |words| {
        folders.iter().any(|folder| words.starts_with(folder)) && !words.contains(['<', '*', '{', ' '])
    })
}

#[test]
fn links_lead_to_pages_and_headings() {
    let mut broken = Vec::new();
    let mut seen = 0;
    for page in Page::all() {
        let folder = Path::new(&page.path).parent().map_or_default(Path::to_owned);
        for (number, line) in page.prose() {
            for target in targets(line).filter(|target| !target.contains("://")) {
                seen += 1;
                if let Err(why) = resolve(&page, &folder, target) {
                    broken.push(format!("{}:{number}: {target}: {why}", page.path));
                }
            }
        }
    }
    assert!(seen > 50, "only {seen} links were found");
    assert!(broken.is_empty(), "{broken:#?}");
}

fn resolve(page: &Page, folder: &Path, target: &str) -> Result<(), String> {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { PathBuf::from(&page.path) } else { folder.join(file) };
    if !Path::new(ROOT).join(&path).exists() {
        return Err("is not there".into());
    }
    if anchor.is_empty() || Page::read(&path.display().to_string()).anchors().iter().any(|known| known == anchor) {
        Ok(())
    } else {
        Err("has no such heading".into())
    }
}

#[test]
fn files_that_pages_name_exist() {
    let mut missing = Vec::new();
    for page in Page::all().iter().filter(|page| page.path != "CHANGELOG.md") {
        let folder = Path::new(&page.path).parent().map_or_default(Path::to_owned);
        for (number, line) in page.prose() {
            // A path is relative to the repository root or to the page's own folder.
            let exists = |name: &&str| {
                [Path::new(""), &folder].iter().any(|from| Path::new(ROOT).join(from).join(name).exists())
            };
            missing.extend(
                named_files(line).filter(|name| !exists(name)).map(|name| format!("{}:{number}: {name}", page.path)),
            );
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

/// `tests/suite/README.md` must link to every file with tests. A link to a module also covers the files of its child
/// modules.
#[test]
fn index_of_tests_names_every_file() {
    let index = Page::read("tests/suite/README.md");
    let linked: Vec<PathBuf> = index.text.lines().flat_map(targets).map(PathBuf::from).collect();
    let suite = Path::new(ROOT).join("tests/suite");
    for target in &linked {
        assert!(suite.join(target).is_file(), "{} is not there", target.display());
    }
    let covers =
        |file: &Path| linked.iter().any(|target| target == file || file.parent() == Some(&target.with_extension("")));
    let mut missing = Vec::new();
    let mut folders = vec![suite.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a folder") {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("UTF-8");
                let file = path.strip_prefix(&suite).expect("in the suite");
                if text.contains("\n#[test]") || text.contains("\n#[tokio::test") {
                    missing.extend((!covers(file)).then(|| file.to_owned()));
                }
            }
        }
    }
    assert!(missing.is_empty(), "tests/suite/README.md does not name {missing:#?}");
}
