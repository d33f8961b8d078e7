//! What a proxy takes from the machine on which it runs. The simulation replaces it.

use std::sync::Arc;

use redlock_locks::clock::Clock;
use redlock_locks::entropy::{Entropy, SystemEntropy};

#[derive(Debug)]
pub struct Machine {
    pub clock: Clock,
    pub entropy: Arc<dyn Entropy>,
    pub host_name: String,
}

impl Machine {
    pub fn real() -> Self {
        let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Self { clock: Clock::System, entropy: Arc::new(SystemEntropy), host_name }
    }
}
