//! The binary's entry point: arguments, configuration, logging, runtime, signals and exit code.

// The printing macros panic if the write fails.
#![warn(clippy::print_stdout, clippy::print_stderr)]

use std::env;
use std::process::ExitCode;
use std::sync::Arc;

use redlock_net::Inherited;
use redlock_proxy::cli::args::{Arguments, SettingsArgs};
use redlock_proxy::cli::{
    Exit, log, {self},
};
use redlock_proxy::config::{Config, Effective};
use redlock_proxy::server::{
    Machine, Reloader, Reloads, Server, {self},
};
use redlock_proxy::{runtime, telemetry};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;

/// The allocator of the static binary. The one in musl makes all threads share a lock.
#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match cli::parse(env::args_os()) {
        Ok(Arguments { command: Some(command), .. }) => cli::run(command),
        Ok(Arguments { command: None, settings }) => serve(settings).into(),
        Err(exit) => exit.into(),
    }
}

/// Runs the proxy until a signal stops it.
fn serve(settings: SettingsArgs) -> Exit {
    // This must come first: it modifies the environment, which other threads may read.
    let inherited = match Inherited::from_environment() {
        Ok(inherited) => inherited,
        Err(error) => {
            log(error);
            return Exit::Unavailable;
        }
    };
    let sources = settings.sources(env::vars_os());
    let effective = match Effective::load(&sources) {
        Ok(effective) => effective,
        Err(problems) => {
            log(problems);
            return Exit::Configuration;
        }
    };
    // Keep the guard until the end: dropping it flushes the log.
    let logging = &effective.config.log;
    let (_log, level) = match telemetry::start(&logging.level, logging.format) {
        Ok(started) => started,
        Err(error) => {
            log(format_args!("cannot log: {error}"));
            return Exit::Unavailable;
        }
    };
    for warning in &effective.warnings {
        tracing::warn!("{warning}");
    }
    let runtime = match runtime::start(effective.config.worker_threads) {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "cannot start threads");
            return Exit::Unavailable;
        }
    };
    let config = effective.config.clone();
    let (reloader, reloads) = Reloader::new(sources, effective, level);
    let exit = runtime.block_on(bind_and_run(config, inherited, reloader, reloads));
    // Do not wait for remaining tasks: `shutdown_grace_ms` has elapsed, or a second signal has cut it short.
    runtime.shutdown_background();
    exit
}

/// Binds the listeners and runs the server until it has shut down, or until a second stop signal cuts the shutdown
/// short.
async fn bind_and_run(config: Config, inherited: Inherited, reloader: Reloader, reloads: Reloads) -> Exit {
    let mut stop = match Signals::new(reloader) {
        Ok(signals) => signals,
        Err(error) => {
            tracing::error!(%error, "cannot receive signals");
            return Exit::Unavailable;
        }
    };
    let server = match Server::bind(config, inherited).await {
        Ok(server) => server.as_service(reloads),
        Err(error) => {
            tracing::error!("{error}");
            let is_configuration = matches!(error, server::BindError::OwnUpstream(_));
            return if is_configuration { Exit::Configuration } else { Exit::Unavailable };
        }
    };
    stop.renewal = server.renewal();
    let ended = Box::pin(server.start(Machine::real()).serve_until_signalled(async || stop.next().await)).await;
    if ended.is_ok() { Exit::Done } else { Exit::Configuration }
}

/// Signal handlers. SIGTERM and SIGINT stop the proxy; SIGHUP reloads its configuration.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    reloader: Reloader,
    /// Wakes the task that reloads certificates.
    renewal: Arc<Notify>,
}

impl Signals {
    fn new(reloader: Reloader) -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            reloader,
            renewal: Arc::default(),
        })
    }

    /// Waits for the next stop signal and returns its name. Handles SIGHUP in the meantime.
    async fn next(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.hangup.recv() => {
                    self.reloader.reload().await;
                    self.renewal.notify_one();
                }
            }
        }
    }
}
