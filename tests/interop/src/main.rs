//! `make interop`: real clients, Redlock libraries and the examples, each in its own language, against the real proxy.
//!
//! This crate's README.md lists the checks. A *program* is a directory with an executable `run`, which finds the
//! servers through environment variables, and passes by exiting with 0. Two programs run at a time.
//!
//! Arguments are names (or parts of them): only the programs that match are run.

mod adoption;
mod exclusion;
mod hosts;
mod moving;
mod programs;
mod redisson;
mod sharing;
mod stage;
mod stalls;
mod states;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use programs::{Kind, Program};
use stage::Stage;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;

const CONCURRENT_PROGRAMS: usize = 2;

/// Timeout for one test program, which only guards against hangs. It is long because a program's first run fetches and
/// compiles its dependencies.
const TIMEOUT: Duration = Duration::from_secs(9 * 60);

#[tokio::main]
async fn main() -> ExitCode {
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let programs = programs::find(&root.canonicalize().expect("the repository is where it was built"), &wanted);
    if programs.is_empty() {
        eprintln!("no program is called {}", wanted.join(" or "));
        return ExitCode::from(64);
    }

    let stage = Arc::new(Stage::set().await);
    let slots = Arc::new(Semaphore::new(CONCURRENT_PROGRAMS));
    // Keeps the output of a failed program contiguous.
    let printing = Arc::new(Mutex::new(()));
    let mut running = JoinSet::new();
    for program in programs {
        let (stage, slots, printing) = (Arc::clone(&stage), Arc::clone(&slots), Arc::clone(&printing));
        running.spawn(async move {
            let _slot = slots.acquire_owned().await.expect("the semaphore is never closed");
            let began = Instant::now();
            let outcome = run(&program, &stage).await;
            let _printing = printing.lock().await;
            report(&program, began.elapsed(), &outcome);
            outcome.is_ok()
        });
    }

    let outcomes = running.join_all().await;
    let passed = outcomes.iter().filter(|passed| **passed).count();
    println!("{passed} passed, {} failed", outcomes.len() - passed);
    if passed == outcomes.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// A failed check: its description, and the output of the program under test.
struct Failure {
    what: String,
    output: String,
}

async fn run(program: &Program, stage: &Stage) -> Result<String, Failure> {
    let own = stage.of_one_program(&program.name).await;
    match program.kind {
        Kind::Program => programs::run(program, &own.environment, TIMEOUT).await,
        Kind::OwnLocks => on_this_thread(|| states::check(program, &own.environment, TIMEOUT)),
        Kind::Moving => on_this_thread(|| moving::check(program, TIMEOUT)),
        Kind::Sharing => sharing::check(program, stage, &own.environment, TIMEOUT).await,
        Kind::Example => hosts::check(program, stage, &own.environment, TIMEOUT).await,
        Kind::Library => {
            exclusion::check(program, stage, &own.environment, TIMEOUT).await?;
            adoption::check(program, &own.environment, TIMEOUT).await
        }
        Kind::Redisson => on_this_thread(|| redisson::check(program, TIMEOUT)),
        Kind::SpringBoot => on_this_thread(|| redisson::spring_boot::check(program, TIMEOUT)),
        Kind::Stalls => on_this_thread(|| stalls::check(program, TIMEOUT)),
        Kind::OneServer => adoption::check(program, &own.environment, TIMEOUT).await,
    }
}

/// Runs a future that the compiler cannot prove to be `Send`.
fn on_this_thread<F: Future>(future: impl FnOnce() -> F) -> F::Output {
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(future()))
}

fn report(program: &Program, took: Duration, outcome: &Result<String, Failure>) {
    match outcome {
        Ok(last_line) => println!("{:<28} ok      {:>4} s  {last_line}", program.name, took.as_secs()),
        Err(failure) => {
            println!("{:<28} FAILED  {:>4} s  {}", program.name, took.as_secs(), failure.what);
            for line in failure.output.lines() {
                println!("    {line}");
            }
        }
    }
}
