//! A minimal Markdown parser for the pages of the manual.

use std::fs;
use std::path::Path;

pub(super) const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// One Markdown file.
pub(super) struct Page {
    /// The Markdown file's path, relative to the repository root.
    pub(super) path: String,
    pub(super) text: String,
}

/// How the documentation test treats a code block of the manual.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Run {
    /// The test runs every command in this code block of the manual to completion.
    ToCompletion,
    /// The test leaves the last command in this code block of the manual, such as a server, running in the background
    /// while it runs the page's later code blocks.
    InBackground,
    /// This code block of the manual is an excerpt: its code must appear in the named file, which another test runs.
    PartOf(String),
    /// The test does not run this code block of the manual, for the given reason.
    No(String),
}

/// A fenced code block in a Markdown page.
#[derive(Debug)]
pub(super) struct Block {
    /// Number of the Markdown line that opens the code block.
    pub(super) line: usize,
    /// The language tag of the Markdown code block, such as `console`.
    pub(super) language: String,
    pub(super) run: Run,
    pub(super) lines: Vec<String>,
}

impl Page {
    pub(super) fn read(path: &str) -> Self {
        Self::read_in(Path::new(ROOT), path)
    }

    pub(super) fn read_in(root: &Path, path: &str) -> Self {
        let text = fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
        Self { path: path.to_owned(), text }
    }

    /// Returns the pages of the user manual, whose code blocks are tested.
    pub(super) fn manual() -> Vec<Self> {
        let mut paths = vec!["README.md".to_owned(), "CONTRIBUTING.md".to_owned(), "examples/README.md".to_owned()];
        paths.extend(markdown_in("docs"));
        paths.iter().map(|path| Self::read(path)).collect()
    }

    /// Returns the manual and the repository's other documentation pages.
    pub(super) fn all() -> Vec<Self> {
        let mut pages = Self::manual();
        let others = ["ARCHITECTURE.md", "CHANGELOG.md", "bench/README.md", "tests/peers/README.md", "tests/README.md"];
        let tests =
            ["tests/interop/README.md", "tests/simulation/README.md", "tests/torture/README.md", "fuzz/README.md"];
        pages.extend(
            others.iter().chain(&tests).chain(&["SECURITY.md", "clients/README.md"]).map(|path| Self::read(path)),
        );
        pages
    }

    /// Returns the lines outside code blocks, with their line numbers.
    pub(super) fn prose(&self) -> impl Iterator<Item = (usize, &str)> {
        let mut in_block = false;
        let numbered = self.text.lines().enumerate().map(|(index, line)| (index + 1, line));
        numbered.filter(move |(_, line)| {
            let is_fence = line.trim_start().starts_with("```");
            in_block ^= is_fence;
            !in_block && !is_fence
        })
    }

    /// Returns the commands in the page's `<!-- run: before, COMMAND -->` comments, which are started before its code
    /// blocks run.
    pub(super) fn before(&self) -> Vec<&str> {
        self.prose().filter_map(|(_, line)| directive(line)?.strip_prefix("before, ")).collect()
    }

    /// Returns the page's code blocks in order. Panics on a `<!-- run: … -->` comment that is invalid or not followed
    /// by a code block.
    pub(super) fn blocks(&self) -> Vec<Block> {
        let mut blocks = Vec::new();
        let mut run = None;
        let mut lines = self.text.lines().enumerate();
        while let Some((index, line)) = lines.next() {
            let location = format!("{}:{}", self.path, index + 1);
            if let Some(language) = line.trim_start().strip_prefix("```") {
                // A block inside a list is indented.
                let indent = line.len() - line.trim_start().len();
                let body = lines.by_ref().map(|(_, line)| line.get(indent..).unwrap_or_default().to_owned());
                let body = body.take_while(|line| line.trim() != "```");
                let run = run.take().unwrap_or(Run::ToCompletion);
                blocks.push(Block { line: index + 1, language: language.to_owned(), run, lines: body.collect() });
                continue;
            }
            assert!(run.is_none(), "{location}: the comment above is followed by no block of code");
            if let Some(command) = directive(line).and_then(|words| words.strip_prefix("then, ")) {
                let (language, lines) = ("console".to_owned(), vec![format!("$ {command}")]);
                blocks.push(Block { line: index + 1, language, run: Run::InBackground, lines });
                continue;
            }
            run = directive(line).filter(|words| !words.starts_with("before, ")).map(|words| {
                Run::parse(words).unwrap_or_else(|| panic!("{location}: `{words}` is no way to run a block"))
            });
        }
        blocks
    }

    /// Returns the anchors that GitHub generates for the headings, and the explicit ones.
    pub(super) fn anchors(&self) -> Vec<String> {
        let headings = self.prose().filter(|(_, line)| line.starts_with('#'));
        let mut anchors: Vec<String> = Vec::new();
        for (_, heading) in headings {
            let words = heading.trim_start_matches('#').trim().to_lowercase();
            let kept = words.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
            let anchor: String = kept.map(|c| if c == ' ' { '-' } else { c }).collect();
            assert!(!anchors.contains(&anchor), "{}: two headings have the anchor #{anchor}", self.path);
            anchors.push(anchor);
        }

        let explicit = self.text.split("<a id=\"").skip(1).filter_map(|rest| rest.split('"').next());
        anchors.extend(explicit.map(str::to_owned));
        anchors
    }
}

impl Run {
    fn parse(words: &str) -> Option<Self> {
        match words.split_once(' ') {
            Some(("goes", "on")) => Some(Self::InBackground),
            Some(("part", rest)) => Some(Self::PartOf(rest.strip_prefix("of ")?.to_owned())),
            Some(("no,", reason)) => Some(Self::No(reason.to_owned())),
            _ => None,
        }
    }
}

/// Returns the text inside a `<!-- run: … -->` comment, which tells the test how to run a code block of the manual.
/// Returns `None` for any other line.
fn directive(line: &str) -> Option<&str> {
    line.trim().strip_prefix("<!-- run: ")?.strip_suffix(" -->")
}

fn markdown_in(folder: &str) -> Vec<String> {
    let entries = fs::read_dir(Path::new(ROOT).join(folder)).unwrap_or_else(|error| panic!("{folder}: {error}"));
    let names = entries.map(|entry| entry.expect("readable").file_name().into_string().expect("UTF-8"));
    let pages = names.filter(|name| Path::new(name).extension().is_some_and(|extension| extension == "md"));
    let mut paths: Vec<String> = pages.map(|name| format!("{folder}/{name}")).collect();
    paths.sort();
    paths
}

#[test]
fn page_is_parsed_into_anchors_and_blocks() {
    let text = "# One `page`, two\n<!-- run: before, a -->\n<!-- run: no, slow -->\n```sh\n# x\n```\n## [A](b.md)\n```console\n$ y\n```\n<!-- run: then, z -->\n";
    let page = Page { path: "page.md".into(), text: text.into() };
    assert_eq!(page.anchors(), ["one-page-two", "abmd"]);
    assert_eq!(page.before(), ["a"]);
    let blocks = page.blocks();
    let runs: Vec<_> = blocks.iter().map(|block| (block.line, block.language.as_str(), &block.run)).collect();
    assert_eq!(
        runs,
        [(4, "sh", &Run::No("slow".into())), (8, "console", &Run::ToCompletion), (11, "console", &Run::InBackground)]
    );
    assert_eq!(blocks[0].lines, ["# x"]);
}
