//! Why each address has failed. The last error alone may hide the one that needs a remedy, such as a missing password.

use std::collections::BTreeMap;

use super::transport::RequestError;

/// The latest failure of each proxy, by index.
#[derive(Default)]
pub(crate) struct Causes(BTreeMap<usize, String>);

impl Causes {
    /// Records `error`, and returns its text. If several addresses have failed, that names the cause of each.
    pub(crate) fn explain(&mut self, proxy: usize, address: &str, error: &RequestError) -> String {
        let text = error.to_string();
        let cause = if text.starts_with(address) { text.clone() } else { format!("{address}: {text}") };
        self.0.insert(proxy, cause);
        if self.0.len() < 2 {
            return text;
        }

        let causes: Vec<&str> = self.0.values().map(String::as_str).collect();
        format!("{text} ({})", causes.join("; "))
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
