use super::*;

#[tokio::test]
#[should_panic(expected = "the proxy has reported a panic: thread 'worker' panicked")]
async fn a_panic_fails_the_test_even_after_its_line_was_dropped() {
    let mut command = process::command(Path::new("/bin/sh"));
    command.args(["-c", "echo \"thread 'worker' panicked\" >&2; yes '' | head -n 30000 >&2"]).stderr(Stdio::piped());
    let process = Process::spawn("a shell", command);
    let log = Log::of(&process, None);
    let proxy = Proxy { binary: PathBuf::new(), options: ProxyOptions::default(), port: 0, process, log };
    proxy.wait_exit().await;
}
