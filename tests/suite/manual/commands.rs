//! Runs the commands of each page in a fresh copy of the repository, and compares their output with the page.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::page::{Block, Page, ROOT, Run};
use super::shell::{Outcome, Shell};
use super::transcript::Tokens;

/// Copies all files of the repository at `root` that git does not ignore into a temporary directory.
pub(super) fn fresh_copy(root: &Path) -> TempDir {
    let copy = tempfile::tempdir().expect("a folder");
    let git = ["ls-files", "--cached", "--others", "--exclude-standard", "-z"];
    let list = Command::new("git").args(git).current_dir(root).output().expect("git is installed");
    assert!(list.status.success(), "{}", String::from_utf8_lossy(&list.stderr));
    let paths = list.stdout.split(|byte| *byte == 0).map(|path| String::from_utf8_lossy(path).into_owned());
    for path in paths.filter(|path| !path.is_empty() && root.join(path).is_file()) {
        let target = copy.path().join(&path);
        fs::create_dir_all(target.parent().expect("it is in a folder")).expect("a folder can be made");
        fs::copy(root.join(&path), &target).unwrap_or_else(|error| panic!("{path}: {error}"));
    }
    copy
}

/// A shell command from a `console` code block of the manual, and the output that the manual shows for it.
struct Step {
    command: String,
    shown: Vec<String>,
}

/// Splits a code block of the manual into commands with their expected output. A command starts with `$ `, and its
/// continuation lines start with `> `.
fn steps(block: &Block) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for line in &block.lines {
        if let Some(command) = line.strip_prefix("$ ") {
            steps.push(Step { command: command.to_owned(), shown: Vec::new() });
            continue;
        }
        let step = steps.last_mut().expect("a block of commands begins with `$ `");
        match line.strip_prefix("> ") {
            Some(more) if step.shown.is_empty() => step.command = format!("{}\n{more}", step.command),
            _ => step.shown.push(line.clone()),
        }
    }
    // Empty lines between commands are only for readability.
    for step in &mut steps {
        while step.shown.pop_if(|line| line.is_empty()).is_some() {}
    }
    steps
}

/// Runs a command of the manual. If its `shown` output has a prompt that is answered with `yes`, types that answer.
fn run_step(shell: &mut Shell, command: &str, shown: &[String]) -> Outcome {
    if !shown.iter().any(|line| line.ends_with("(yes/no) yes")) {
        return shell.run(command);
    }
    let Outcome { lines, succeeded } = shell.run(&format!("echo yes | {command}"));
    // A terminal would echo the answer.
    let echoed = lines.join("\n").replace("(yes/no) ", "(yes/no) yes\n");
    Outcome { lines: echoed.lines().map(str::to_owned).collect(), succeeded }
}

/// Runs the code blocks of a page of the manual. Returns a message for each command that fails, or prints something
/// other than the page shows.
pub(super) fn run_page(page: &Page, folder: &Path) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut tokens = Tokens::default();
    let mut shell = Shell::open(folder);
    for command in page.before() {
        shell.start(command, |_| true);
    }
    for block in page.blocks() {
        let mut complain = |what: String| wrong.push(format!("{}:{}: {what}", page.path, block.line));
        match (block.language.as_str(), &block.run) {
            (_, Run::No(_)) | ("", _) => {}
            ("console", run) => {
                let mut steps = steps(&block);
                let last = if *run == Run::InBackground { steps.pop() } else { None };
                for Step { command, shown } in steps {
                    let outcome = run_step(&mut shell, &tokens.put_into(&command), &shown);
                    if !outcome.succeeded {
                        complain(format!("`{command}` fails: {:#?}", outcome.lines));
                    } else if let Err(difference) = tokens.compare(&shown, &outcome.lines) {
                        complain(format!("`{command}`: {difference}"));
                    }
                }
                if let Some(Step { command, shown }) = last {
                    shell.start(&command, |printed| {
                        shown.is_empty() || Tokens::default().compare(&shown, printed).is_ok()
                    });
                }
            }
            (_, Run::PartOf(path)) => {
                let file = fs::read_to_string(folder.join(path)).unwrap_or_default();
                if !without_indent(file.lines()).contains(&without_indent(block.lines.iter().map(String::as_str))) {
                    complain(format!("{path} does not have this code"));
                }
            }
            ("yaml", _) => {
                fs::write(folder.join("page.yaml"), block.lines.join("\n")).expect("it can be written");
                let outcome = shell.run("redlock-proxy check --config page.yaml");
                if !outcome.succeeded {
                    complain(format!("this configuration is refused: {:#?}", outcome.lines));
                }
            }
            ("sh", _) => {
                let script = folder.join("script");
                fs::write(&script, block.lines.join("\n")).expect("it can be written");
                let outcome = shell.run("bash -eu ./script");
                if !outcome.succeeded {
                    complain(format!("the script fails: {:#?}", outcome.lines));
                }
            }
            (language, _) => complain(format!("this {language} block has no run directive")),
        }
    }
    shell.close();
    wrong
}

fn without_indent<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    lines.map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
}

/// Generates one test per manual page that runs the page's code blocks, and a test that no page is missing from the
/// list.
macro_rules! followed {
    ($($name:ident = $path:literal,)*) => {
        $(#[test]
        fn $name() {
            let wrong = run_page(&Page::read($path), fresh_copy(Path::new(ROOT)).path());
            assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
        })*

        #[test]
        fn every_page_of_the_manual_is_followed() {
            let pages: Vec<String> = Page::manual().into_iter().map(|page| page.path).collect();
            assert_eq!(pages, [$($path),*]);
        }
    };
}

followed! {
    the_readme_can_be_followed = "README.md",
    the_page_for_contributors_can_be_followed = "CONTRIBUTING.md",
    the_page_of_examples_can_be_followed = "examples/README.md",
    the_page_of_adopting_can_be_followed = "docs/adopting.md",
    the_page_of_clients_can_be_followed = "docs/clients.md",
    the_page_of_commands_can_be_followed = "docs/commands.md",
    the_page_of_configuration_can_be_followed = "docs/configuration.md",
    the_page_of_deploying_can_be_followed = "docs/deploying.md",
    the_page_of_design_can_be_followed = "docs/design.md",
    the_page_of_formats_can_be_followed = "docs/formats.md",
    the_page_of_guarantees_can_be_followed = "docs/guarantees.md",
    the_page_of_limits_can_be_followed = "docs/limits.md",
    the_page_of_monitoring_can_be_followed = "docs/monitoring.md",
    the_page_of_operating_can_be_followed = "docs/operating.md",
    the_page_of_overview_can_be_followed = "docs/overview.md",
    the_page_of_performance_can_be_followed = "docs/performance.md",
    the_page_of_recipes_can_be_followed = "docs/recipes.md",
    the_page_of_relaying_can_be_followed = "docs/relaying.md",
    the_page_of_run_can_be_followed = "docs/run.md",
    the_page_of_troubleshooting_can_be_followed = "docs/troubleshooting.md",
    the_page_of_upgrading_can_be_followed = "docs/upgrading.md",
}
