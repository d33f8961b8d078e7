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

use std::iter::from_fn;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use programs::{Kind, Program};
use stage::Stage;
use tokio::runtime::Handle;

const CONCURRENT_PROGRAMS: usize = 2;

/// Timeout for one test program, which only guards against hangs. It is long because a program's first run fetches and
/// compiles its dependencies.
const TIMEOUT: Duration = Duration::from_mins(9);

#[tokio::main]
async fn main() -> ExitCode {
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let programs = programs::find(&root.canonicalize().expect("the repository is where it was built"), &wanted);
    if programs.is_empty() {
        eprintln!("no program is called {}", wanted.join(" or "));
        return ExitCode::from(64);
    }

    let stage = Stage::set().await;
    let runtime = Handle::current();
    let queue = Mutex::new(programs.iter());
    let next = || queue.lock().expect("no program runs under the lock").next();
    let check = |program: &&Program| {
        let began = Instant::now();
        let outcome = runtime.block_on(run(program, &stage));
        report(program, began.elapsed(), &outcome);
        outcome.is_ok()
    };

    // The kernel kills a program when the thread that started it exits. So each has a thread that waits for it.
    let passed: usize = thread::scope(|scope| {
        let workers = [(); CONCURRENT_PROGRAMS].map(|()| scope.spawn(|| from_fn(next).filter(check).count()));
        workers.into_iter().map(|worker| worker.join().expect("no check panics")).sum()
    });

    println!("{passed} passed, {} failed", programs.len() - passed);
    if passed == programs.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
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
        Kind::OwnLocks => states::check(program, &own.environment, TIMEOUT).await,
        Kind::Moving => moving::check(program, TIMEOUT).await,
        Kind::Sharing => sharing::check(program, stage, &own.environment, TIMEOUT).await,
        Kind::Example => hosts::check(program, stage, &own.environment, TIMEOUT).await,
        Kind::Library => {
            exclusion::check(program, stage, &own.environment, TIMEOUT).await?;
            adoption::check(program, &own.environment, TIMEOUT).await
        }
        Kind::Redisson => redisson::check(program, TIMEOUT).await,
        Kind::SpringBoot => redisson::spring_boot::check(program, TIMEOUT).await,
        Kind::Stalls => stalls::check(program, TIMEOUT).await,
        Kind::OneServer => adoption::check(program, &own.environment, TIMEOUT).await,
    }
}

fn report(program: &Program, took: Duration, outcome: &Result<String, Failure>) {
    // Keeps the output of a failed program contiguous.
    let _stdout = std::io::stdout().lock();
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
