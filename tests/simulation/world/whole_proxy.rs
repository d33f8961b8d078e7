//! Runs the whole program, from its command line to its exit code: sessions, relay, adoption, start and drain.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::{Arc, OnceLock};

use redlock_locks::clock::Clock;
use redlock_locks::entropy::Entropy;
use redlock_locks::net::Inherited;
use redlock_proxy::cli::{self, Exit};
use redlock_proxy::config::{Effective, Sources};
use redlock_proxy::server::{self, Server};
use redlock_proxy::telemetry::Format;
use support::simulated::{Program, Signal};
use tokio::sync::mpsc;

use super::{Machine, try_with, with};

#[derive(Debug, Clone)]
pub(super) struct WholeProxy {
    machine: &'static Machine,
    signals: mpsc::Sender<&'static str>,
    exit: Arc<OnceLock<ExitStatus>>,
}

impl WholeProxy {
    /// `process` is its number, if the oracles follow it.
    pub(super) fn start(
        machine: &'static Machine,
        entropy: Arc<dyn Entropy>,
        arguments: Vec<OsString>,
        environment: Vec<(OsString, OsString)>,
        process: Option<usize>,
    ) -> Self {
        let arguments = cli::parse(std::iter::once("redlock-proxy".into()).chain(arguments)).expect("valid arguments");
        let sources = arguments.settings.sources(environment);
        let host = server::Machine { clock: Clock::Simulated(machine), entropy, host_name: "host".to_owned() };

        let (signals, received) = mpsc::channel(8);
        let proxy = Self { machine, signals, exit: Arc::default() };
        let running = proxy.clone();
        tokio::task::spawn_local(machine.run(async move {
            let exit = main(&sources, host, received, process).await;
            running.end(ExitStatus::from_raw((exit as i32) << 8));
            if let Some(process) = process {
                with(|world| world.note_exit(process, exit));
            }
        }));
        proxy
    }

    fn end(&self, status: ExitStatus) {
        self.exit.get_or_init(|| status);
        self.machine.kill();
        try_with(|world| world.close_sockets_of(self.machine));
    }
}

/// Does what the program's `main` does, without the reloads.
async fn main(
    sources: &Sources,
    machine: server::Machine,
    mut signals: mpsc::Receiver<&'static str>,
    process: Option<usize>,
) -> Exit {
    let effective = Effective::load(sources).unwrap_or_else(|problems| panic!("{problems}"));
    let log = &effective.config.log;
    assert!(log.level == "info" && log.format == Format::Text, "a simulated proxy has only the default log");
    for warning in &effective.warnings {
        tracing::warn!("{warning}");
    }

    let server = Server::bind(effective.config, Inherited::default()).await.expect("its addresses are free");
    let started = server.as_service(mpsc::channel(1).1).start(machine);
    if let Some(process) = process {
        with(|world| world.attach(process, &started));
    }

    let ended = started.serve_until_signalled(async || signals.recv().await.expect("its task has a sender")).await;
    if ended.is_ok() { Exit::Done } else { Exit::Configuration }
}

impl Program for WholeProxy {
    fn signal(&self, signal: Signal) {
        if self.exit.get().is_some() || std::thread::panicking() {
            return;
        }

        match signal {
            Signal::STOP => self.machine.freeze(),
            Signal::CONT => self.machine.thaw(),
            Signal::KILL => self.end(ExitStatus::from_raw(signal.as_raw())),
            Signal::TERM => self.signals.try_send("SIGTERM").expect("few signals are pending"),
            Signal::INT => self.signals.try_send("SIGINT").expect("few signals are pending"),
            _ => panic!("{signal:?} is not simulated"),
        }
    }

    fn exit_status(&self) -> Option<ExitStatus> {
        self.exit.get().copied()
    }

    fn follow_log(&self, reader: Box<dyn Fn(String) + Send + Sync>) {
        assert!(self.machine.log.set(reader).is_ok(), "a log has one reader");
    }
}
