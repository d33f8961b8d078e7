use super::*;

#[tokio::test]
async fn wait_exit_returns_the_exit_code() {
    let mut shell = command(Path::new("/bin/sh"));
    shell.args(["-c", "exit 7"]);
    let process = Process::spawn("a shell", shell);
    assert_eq!(process.wait_exit().await.code(), Some(7));
    // A signal must not reach another process that has reused the PID.
    process.signal(Signal::TERM);
}

#[test]
fn children_outlive_the_requesting_thread() {
    let ask = || {
        let mut sleep = command(Path::new("/bin/sleep"));
        sleep.arg("1000");
        Process::spawn("sleep", sleep)
    };
    let process = thread::spawn(ask).join().expect("the thread exits");
    // A parent-death signal would have been sent when that thread ended, and a sleeping process receives signals
    // immediately.
    thread::sleep(Duration::from_millis(50));
    assert!(process.exit_status().is_none());
}

#[tokio::test]
async fn children_die_with_the_process_that_started_them() {
    for wrap in [command, portable::command] {
        let mut child = wrap(Path::new("/bin/sh"));
        child.args(["-c", "echo $$; exec sleep 1000"]);
        // A shell plays the test process.
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", r#""$@" & wait"#, "sh"]).arg(child.get_program()).args(child.get_args());
        let mut shell = shell.stdout(std::process::Stdio::piped()).spawn().expect("a shell can be started");
        let mut id = String::new();
        BufReader::new(shell.stdout.take().expect("it is piped")).read_line(&mut id).expect("the child prints its id");
        assert!(lives(&id));

        shell.kill().expect("the shell exists");
        shell.wait().expect("the shell has exited");
        crate::eventually(async || !lives(&id), "the child to be killed").await;
    }
}

#[test]
fn ps_and_lsof_agree_with_proc() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    let mut sleep = command(Path::new("/bin/sleep"));
    sleep.arg("1000").stdin(std::os::fd::OwnedFd::from(listener));
    let process = Process::spawn("sleep", sleep);
    process.pause();

    assert_eq!(portable::state(process.id), Some('T'));
    assert!(process.listens_on(port) && portable::listens_on(process.id, port));
    assert!(!portable::listens_on(process.id, port - 1));
    let footprint = portable::footprint(process.id).expect("it exists");
    assert_eq!(footprint.descriptors, process.footprint().descriptors);
    // The kernel's counters of pages are approximate.
    assert!(footprint.resident_bytes.abs_diff(process.footprint().resident_bytes) < 1 << 20);

    process.kill();
    assert_eq!((portable::state(process.id), portable::footprint(process.id)), (None, None));
}
