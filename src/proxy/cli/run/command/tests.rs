use rustix::process::getpid;

use super::*;

fn pid(id: i32) -> Pid {
    Pid::from_raw(id).expect("not 0")
}

#[test]
fn process_lines_are_parsed_with_any_name() {
    let odd = Process { id: pid(7), parent: 1, group: 5, has_ended: false, name: "a) S (b".to_owned() };
    let stat = |state, threads| format!("7 (a) S (b) {state} 1 5 5 0 -1 4194560 0 0 0 0 0 0 0 0 20 0 {threads} 0 9");
    assert_eq!(parse_proc_stat(&stat('S', 1)), Some(odd.clone()));
    assert_eq!(parse_ps_line("    7     1   5 Ss   a) S (b"), Some(odd.clone()));
    assert_eq!(parse_proc_stat(&stat('Z', 2)), Some(odd.clone()), "only its main thread has exited");
    assert_eq!(parse_proc_stat(&stat('Z', 1)), Some(Process { has_ended: true, ..odd }));
    assert_eq!((parse_proc_stat("7 (a"), parse_proc_stat("0 (a) S 1 1 "), parse_ps_line("  PID")), (None, None, None));
}

#[test]
fn proc_and_ps_agree() {
    let own = |all: Vec<Process>| all.into_iter().find(|process| process.id == getpid());
    let (proc, ps) =
        (own(processes()).expect("this process is listed"), own(processes_from_ps()).expect("this process is listed"));
    assert_eq!((proc.parent, proc.group, proc.has_ended), (ps.parent, ps.group, ps.has_ended));
    assert_eq!(ps.group, rustix::process::getpgrp().as_raw_nonzero().get());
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
