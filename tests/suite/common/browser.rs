//! The status page in a real browser.

use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::{Value as Json, json};
use support::{TIMEOUT, on_path};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout, Command};

/// An open page. The browser exits when this is dropped.
pub(crate) struct Browser {
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Browser {
    pub(crate) async fn open(admin_address: &str) -> Self {
        let chromium = on_path("chromium").expect("chromium is not on PATH: run `make setup-linux`");
        let mut node = Command::new("node");
        node.args(["tests/suite/common/browser.js", &format!("http://{admin_address}/")]).arg(chromium);
        let mut child = node.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("node starts");

        let output = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let mut browser = Self { input: child.stdin.take().expect("it is piped"), output };
        browser.evaluate("true").await;
        browser
    }

    pub(crate) async fn evaluate(&mut self, expression: &str) -> Json {
        self.input.write_all(format!("{expression}\n").as_bytes()).await.expect("the browser runs");
        let line = self.output.next_line().await.expect("UTF-8").expect("the page has thrown no error");
        serde_json::from_str(&line).expect("JSON")
    }

    /// Waits until the visible text of the element `id` is as wanted, and returns it. Lines and cells are separated by `|`.
    pub(crate) async fn until(&mut self, id: &str, is_wanted: impl Fn(&str) -> bool) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let text = self.evaluate(&format!("document.getElementById('{id}').innerText")).await;
            let parts: Vec<&str> =
                text.as_str().expect("text").split(['\n', '\t']).filter(|it| !it.is_empty()).collect();
            let text = parts.join("|");
            if is_wanted(&text) {
                return text;
            }
            assert!(Instant::now() < deadline, "{id} shows {text:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits until the element `id` shows all of `parts`, and returns its text.
    pub(crate) async fn shows(&mut self, id: &str, parts: &[&str]) -> String {
        self.until(id, |text| parts.iter().all(|part| text.contains(part))).await
    }

    pub(crate) async fn reload(&mut self) {
        self.evaluate("reload").await;
    }

    pub(crate) async fn level(&mut self) -> Json {
        self.evaluate("document.getElementById('status').dataset.level").await
    }

    pub(crate) async fn filter(&mut self, text: &str) {
        self.evaluate("(it => (it.focus(), it.select()))(document.getElementById('filter'))").await;
        self.evaluate(&format!("document.execCommand('insertText', false, {})", json!(text))).await;
    }
}
