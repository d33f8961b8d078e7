//! Why each address has failed. The last error alone may hide the one that needs a remedy, such as a missing password.

use std::collections::BTreeMap;

use super::transport::RequestError;

/// The address and the latest failure of each proxy, by index.
#[derive(Default)]
pub(crate) struct Causes(BTreeMap<usize, (String, String)>);

impl Causes {
    /// Records `error`, and returns its text. If several addresses have failed, that names the cause of each.
    pub(crate) fn explain(&mut self, proxy: usize, address: &str, error: &RequestError) -> String {
        let text = error.to_string();
        self.0.insert(proxy, (address.to_owned(), text.clone()));
        if self.0.len() < 2 {
            return text;
        }

        // The proxies' replies to one failure differ in their countdowns.
        let words = |text: &str| text.replace(|character: char| character.is_ascii_digit(), "");
        let mut same = Vec::new();
        let mut causes = Vec::new();
        for (address, cause) in self.0.values() {
            if cause.starts_with(address) {
                causes.extend((*cause != text).then(|| cause.clone()));
            } else if words(cause) == words(&text) {
                same.push(address.as_str());
            } else {
                causes.push(format!("{address}: {cause}"));
            }
        }

        let source = (!same.is_empty()).then(|| format!("from {}", same.join(" and ")));
        format!("{text} ({})", source.into_iter().chain(causes).collect::<Vec<_>>().join("; "))
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
