//! The system's process list.

use nix::unistd::getpgid;
use rustix::process::Pid;
use sysinfo::{ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, System};

/// An entry of the system's process list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) id: Pid,
    /// The process ID of this process's current parent, or 0 if it has none.
    pub(super) parent: i32,
    /// 0 if the group is outside this PID namespace.
    pub(super) group: i32,
    /// Whether the process is a zombie: all of its threads have exited.
    pub(super) has_ended: bool,
    pub(super) name: String,
}

/// Lists all visible processes.
pub(super) fn processes() -> Vec<Process> {
    let Ok(mut system) = System::new() else { return Vec::new() };
    let refresh = ProcessRefreshKind::nothing();
    system.refresh_processes_specifics(ProcessesToUpdate::All, true, refresh.without_tasks());

    // A process is listed as a zombie once its main thread has exited, although other threads may still run.
    let zombies: Vec<_> = system.processes().values().filter(|it| is_zombie(it)).map(sysinfo::Process::pid).collect();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&zombies), true, refresh.with_tasks());

    system.processes().values().filter(|it| it.thread_kind().is_none()).filter_map(describe).collect()
}

fn is_zombie(process: &sysinfo::Process) -> bool {
    matches!(process.status(), ProcessStatus::Zombie | ProcessStatus::Dead)
}

/// Returns `None` if the process is gone.
fn describe(process: &sysinfo::Process) -> Option<Process> {
    let id = Pid::from_raw(process.pid().as_u32().cast_signed())?;
    let has_other_threads = process.tasks().is_some_and(|threads| threads.iter().any(|it| *it != process.pid()));
    Some(Process {
        id,
        parent: process.parent().map_or(0, |parent| parent.as_u32().cast_signed()),
        group: getpgid(Some(nix::unistd::Pid::from_raw(id.as_raw_pid()))).ok()?.as_raw(),
        has_ended: is_zombie(process) && !has_other_threads,
        name: process.name().to_string_lossy().into_owned(),
    })
}

/// Returns the descendants of `root`, omitting each process that matches `is_excluded` together with its subtree.
pub(super) fn descendants(all: &[Process], root: Pid, is_excluded: impl Fn(&Process) -> bool) -> Vec<Process> {
    let mut found: Vec<Process> = Vec::new();
    let mut parents = vec![root];
    while let Some(parent) = parents.pop() {
        let parent = parent.as_raw_nonzero().get();
        let children = all.iter().filter(|process| process.parent == parent && !is_excluded(process));
        for child in children {
            // A process ID that was reused while the list was read could create a cycle.
            if child.id != root && !found.iter().any(|known| known.id == child.id) {
                parents.push(child.id);
                found.push(child.clone());
            }
        }
    }
    found
}

#[cfg(test)]
mod tests;
