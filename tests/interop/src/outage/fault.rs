//! The faults to inject.

use std::time::Duration;

use crate::route::Route;

/// How long the applications work undisturbed before and after each fault.
pub(crate) const CALM: Duration = Duration::from_secs(1);

const RESTARTS: u32 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Killed,
    Asleep,
    Restarted,
    FailedOver,
}

impl Fault {
    /// All faults, in the order of injection. The failover comes last, because it changes the servers' roles.
    pub(crate) const ALL: [Self; 4] = [Self::Killed, Self::Asleep, Self::Restarted, Self::FailedOver];

    /// Returns this fault's name. It selects the fault on the command line, and prefixes the names of the jobs enqueued
    /// during the fault.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::Asleep => "asleep",
            Self::Restarted => "restarted",
            Self::FailedOver => "failed-over",
        }
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Killed => "the server is killed, and back after 2 s with its data",
            Self::Asleep => "the server does not answer for 3 s",
            Self::Restarted => "the proxy is replaced 10 times; directly nothing happens",
            Self::FailedOver => "the server's replica takes its place",
        }
    }

    /// Returns whether the fault is injected between two jobs. Killing a server during a job leaves commands with an
    /// unknown outcome. Frameworks handle that inconsistently even without the proxy (Celery and RQ workers exit, and
    /// jobs are lost), so the comparison would be meaningless.
    pub(crate) fn spares_running_jobs(self) -> bool {
        match self {
            Self::Killed | Self::FailedOver => true,
            Self::Asleep | Self::Restarted => false,
        }
    }

    pub(crate) async fn begin(self, route: &mut Route) {
        match self {
            Self::Killed => route.server.kill(),
            Self::Asleep => route.server.pause(),
            Self::Restarted => route.replace_the_proxy().await,
            Self::FailedOver => route.fail_over().await,
        }
    }

    /// Keeps the fault in effect between `begin` and `end`: sleeps for its duration, or performs the remaining proxy
    /// restarts.
    pub(crate) async fn last(self, route: &mut Route) {
        match self {
            Self::Killed | Self::FailedOver => tokio::time::sleep(Duration::from_secs(2)).await,
            Self::Asleep => tokio::time::sleep(Duration::from_secs(3)).await,
            Self::Restarted => {
                for _ in 1..RESTARTS {
                    tokio::time::sleep(CALM).await;
                    route.replace_the_proxy().await;
                }
            }
        }
    }

    pub(crate) async fn end(self, route: &mut Route) {
        match self {
            Self::Killed => route.server.restart().await,
            Self::Asleep => route.server.resume(),
            Self::Restarted => {}
            Self::FailedOver => route.finish_failing_over().await,
        }
    }
}
