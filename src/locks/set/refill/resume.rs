//! Lets an intact member vote again with its own records. Nothing is copied, created or deleted.
//!
//! Its clock may have gained [`CLOCK_GAIN`] in the restart. So each record gets that much more time, and the member votes
//! only that long afterwards, when a lock whose record had already expired is over. A lock that it lacks is left to the
//! repair.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join;

use super::scope::may_be_lock;
use super::{Attempt, Edit, Refilled, Refiller, Scan, Stored, count_locks, is_record, refuse_inner_sets, take_read};
use crate::limits::CLOCK_GAIN;
use crate::lock::NodeId;

impl Attempt<'_> {
    pub(super) async fn resume(&mut self, members: &[NodeId]) -> Refilled<()> {
        let Refiller { set, clock, drift, .. } = self.refiller;
        self.begins = self.begins.max(clock.now().after(CLOCK_GAIN));
        self.report().await?;
        let mut scan = Scan::unrestrained(self.node);
        let mut names = set.scan(&mut scan).await?;
        while !scan.is_done() {
            self.progress.copied += count_locks(&names);
            self.progress.locks = self.progress.copied;
            (names, ()) = try_join(set.scan(&mut scan), self.prolong(names)).await?;
            self.report().await?;
        }
        self.prolong(names).await?;
        self.begins = self.begins.max(clock.now().after(CLOCK_GAIN + drift.during(CLOCK_GAIN)));
        set.check_vetoes(members).await?;
        self.wait().await
    }

    async fn prolong(&self, mut names: Vec<Bytes>) -> Refilled<()> {
        refuse_inner_sets(&names)?;
        names.retain(|name| is_record(name));
        while !names.is_empty() {
            let read = self.read(self.node, &names).await?;
            let mut edits = Vec::new();
            for (name, stored) in take_read(&mut names, read) {
                let is_foreign = self.first_foreign(&name, std::slice::from_ref(&stored)).is_some();
                let Some(more) = prolonged(stored, self.order.quarantine).filter(|_| !is_foreign) else {
                    return Err(self.refiller.set.unproven(self.node, &name));
                };
                edits.extend(more.into_iter().map(|edit| (name.clone(), edit)));
            }
            self.write(&edits).await?;
        }
        Ok(())
    }
}

/// Returns the edits that prolong a key, or `None` if it may be a lock that could not be read. No short lock lasts longer
/// than a `quarantine`, which bounds what repeated attempts add to it.
fn prolonged(stored: Stored, quarantine: Duration) -> Option<Vec<Edit>> {
    let life = |left_ms| {
        let left = Duration::from_millis(left_ms);
        let life = if left > quarantine { left + CLOCK_GAIN } else { (left + CLOCK_GAIN).min(quarantine) };
        u64::try_from(life.as_millis()).unwrap_or(left_ms)
    };
    match stored {
        _ if !may_be_lock(&stored, quarantine) => Some(Vec::new()),
        Stored::Text(_, left_ms) => Some(vec![Edit::Prolong(life(left_ms))]),
        Stored::Set(mut readers, _) => {
            readers.retain(|(_, left_ms)| *left_ms > 0);
            Some(readers.into_iter().map(|(token, left_ms)| Edit::ProlongReader(token, life(left_ms))).collect())
        }
        Stored::Nothing | Stored::Data | Stored::Other(_) => None,
    }
}
