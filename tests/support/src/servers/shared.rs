//! Servers shared between tests.

use std::collections::HashMap;
use std::fs;
use std::sync::{Mutex, OnceLock, PoisonError};

use tokio::sync::OnceCell;

use super::{Fleet, Kind};
use crate::simulated;

/// Returns the servers shared by all tests in this process. There is one set per kind and count, started on first use.
///
/// Use it in tests that only need their own keys. Sets of different sizes have no server in common, because a primary
/// can belong to only one set of primaries.
pub async fn shared(kind: Kind, count: usize) -> &'static Fleet {
    type Sets = Mutex<HashMap<(Kind, usize, Option<u64>), &'static OnceCell<Fleet>>>;
    static SETS: OnceLock<Sets> = OnceLock::new();
    let set = {
        let mut sets = SETS.get_or_init(Mutex::default).lock().unwrap_or_else(PoisonError::into_inner);
        *sets.entry((kind, count, simulated::world())).or_insert_with(|| Box::leak(Box::default()))
    };
    set.get_or_init(async || {
        let fleet = Fleet::start(kind, count).await;
        // Destructors never run for shared servers, so remove the directories now. Only a restart would need them.
        for server in fleet.iter() {
            fs::remove_dir_all(server.folder.path()).expect("the folder is there");
        }
        fleet
    })
    .await
}
