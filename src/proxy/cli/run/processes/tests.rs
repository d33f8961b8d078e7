use std::process::{Command, Stdio};

use rustix::process::{WaitId, WaitIdOptions, getpgrp, getpid, waitid};

use super::*;

fn pid(id: i32) -> Pid {
    Pid::from_raw(id).expect("not 0")
}

#[test]
fn a_child_is_listed_as_running_and_then_as_ended() {
    let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().expect("cat runs");
    let id = Pid::from_child(&child);
    let listed = || processes().into_iter().find(|process| process.id == id);

    let running = listed().expect("it is listed");
    assert_eq!((running.parent, running.group), (getpid().as_raw_pid(), getpgrp().as_raw_pid()));
    assert!(!running.has_ended);

    drop(child.stdin.take());
    waitid(WaitId::Pid(id), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).expect("it exits");
    assert!(listed().is_none_or(|zombie| zombie.has_ended));
    child.wait().expect("it is reaped");
}

#[test]
fn descendants_are_found_over_generations() {
    let process = |(id, parent)| Process { id: pid(id), parent, group: 1, has_ended: false, name: String::new() };
    // 8 and 9 are each other's parents, which can appear in a list that was read while IDs were reused.
    let all: Vec<Process> = [(2, 1), (3, 2), (4, 3), (5, 1), (6, 3), (9, 8), (8, 9), (9, 6)].map(process).into();
    let ids = |root, without: i32| {
        let found = descendants(&all, pid(root), |process| process.id == pid(without));
        let mut ids: Vec<i32> = found.iter().map(|process| process.id.as_raw_nonzero().get()).collect();
        ids.sort_unstable();
        ids
    };
    assert_eq!(ids(2, 7), [3, 4, 6, 8, 9]);
    assert_eq!(ids(2, 6), [3, 4]);
    assert_eq!(ids(5, 7), [0; 0]);
}
