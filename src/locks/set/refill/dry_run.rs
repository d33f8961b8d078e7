//! The checks of a refill, before any primary has lost its data.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{TryStreamExt, stream};
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

use super::{
    Census, RefillError, Refilled, Refiller, Scan, ScannedNames, Stored, is_lock_name, is_proxy_token,
    refuse_inner_sets,
};
use crate::limits::{EVENING_PAUSE_FACTOR, LASTING_RECORD, RECORD_MS, REFILL_CONNECTIONS, REFILL_PAGE};
use crate::lock::NodeId;

/// The `PTTL` of a key that does not exist.
const ABSENT: i64 = -2;
/// The `PTTL` of a key without an expiry.
const NO_EXPIRY: i64 = -1;

/// A record on one voter, and the index of its key in the page.
type Record = (usize, Bytes);

/// The scans of all voters.
struct Scans {
    scans: Vec<Scan>,
    seen: ScannedNames,
}

impl Refiller {
    /// Returns the error at which a refill of any of these voters would stop. Enters their records in `census`.
    pub(crate) async fn rehearse(
        &self,
        voters: &[NodeId],
        quarantine: Duration,
        census: Option<&Census>,
    ) -> Refilled<()> {
        self.set.check_vetoes(voters).await?;

        // In a hurry, one connection to each voter scans while the others read the pages before.
        let pages_at_once = if self.set.is_hurried() { REFILL_CONNECTIONS - 1 } else { 1 };
        let scans = Scans { scans: voters.iter().copied().map(Scan::new).collect(), seen: ScannedNames::new() };
        let pages = stream::try_unfold(scans, |scans| self.next_page(scans));
        let check = |names| self.check_page(voters, names, quarantine, census);
        pages.try_for_each_concurrent(pages_at_once, check).await?;

        let Some(census) = census else { return Ok(()) };
        try_join_all(voters.iter().map(|node| self.check_expiries(*node, quarantine, census))).await.map(drop)
    }

    /// Whether any of these voters has a key that may be a long lock. This is far cheaper than a rehearsal, and is paced, so
    /// that a set with only short locks hardly notices it.
    pub(crate) async fn finds_long_record(&self, voters: &[NodeId], quarantine: Duration) -> Refilled<bool> {
        let is_long = |ttl_ms: i64| {
            u64::try_from(ttl_ms).is_ok_and(|ttl_ms| Duration::from_millis(ttl_ms) > quarantine.min(LASTING_RECORD))
        };

        for node in voters {
            let mut scan = Scan::new(*node);
            while !scan.is_done() {
                let began = self.clock.now();
                let mut names = self.set.scan(&mut scan).await?;
                names.retain(|name| is_lock_name(name));
                if self.set.ttls(*node, &names).await?.into_iter().any(is_long) {
                    return Ok(true);
                }
                if !scan.is_done() {
                    sleep(self.clock.now().since(began) * EVENING_PAUSE_FACTOR).await;
                }
            }
        }
        Ok(false)
    }

    /// Finds the uneven keys that are long locks, or last longer than any record.
    async fn check_expiries(&self, node: NodeId, quarantine: Duration, census: &Census) -> Refilled<()> {
        for names in census.incomplete_on(node).chunks(*REFILL_PAGE.end()) {
            for (name, ttl_ms) in names.iter().zip(self.set.ttls(node, names).await?) {
                match u64::try_from(ttl_ms) {
                    _ if ttl_ms == NO_EXPIRY => census.note_lasting(node, name),
                    Ok(ttl_ms) if ttl_ms > RECORD_MS => census.note_data(node),
                    Ok(ttl_ms) if Duration::from_millis(ttl_ms) > quarantine.min(LASTING_RECORD) => {
                        census.note_long(name);
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Returns the names of further locks, of which any voter has a key.
    async fn next_page(&self, mut state: Scans) -> Refilled<Option<(Vec<Bytes>, Scans)>> {
        if state.scans.iter().all(Scan::is_done) {
            return Ok(None);
        }

        let mut names = try_join_all(state.scans.iter_mut().map(|scan| self.set.scan(scan))).await?.concat();
        refuse_inner_sets(&names)?;
        names.retain(|name| is_lock_name(name));
        Ok(Some((state.seen.retain_new(names).collect(), state)))
    }

    /// Reads each key from all voters at once, so that a renewal is unlikely to come in between, and the census has to remember
    /// only the records that some voter lacks.
    async fn check_page(
        &self,
        voters: &[NodeId],
        names: Vec<Bytes>,
        quarantine: Duration,
        census: Option<&Census>,
    ) -> Refilled<()> {
        let ttls = try_join_all(voters.iter().map(|node| self.set.ttls(*node, &names))).await?;
        let reads = voters.iter().zip(&ttls).map(|(node, ttls)| self.read_records(*node, &names, ttls, quarantine));
        let records = try_join_all(reads).await?;
        let Some(census) = census else { return Ok(()) };

        for (node, ttls) in voters.iter().zip(&ttls) {
            if names.iter().zip(ttls).any(|(name, ttl_ms)| *ttl_ms == NO_EXPIRY && !self.scope.trusts(name)) {
                census.note_data(*node);
            }
        }

        for (node, records) in voters.iter().zip(&records) {
            for (index, record) in records {
                census.enter(*node, &names[*index], record);
                // One key may have any number of readers.
                consume_budget().await;
            }
        }

        for (index, record) in records.iter().take(1).flatten() {
            census.compare_expiries(&names[*index], record, ttls.iter().map(|ttls| ttls[*index]), quarantine);
        }
        Ok(())
    }

    /// Returns the records that `node` has under these `names`, whose `PTTL`s are `ttls`. Fails if a key is no lock.
    async fn read_records(
        &self,
        node: NodeId,
        names: &[Bytes],
        ttls: &[i64],
        quarantine: Duration,
    ) -> Refilled<Vec<Record>> {
        let select = |indexes: &[usize]| indexes.iter().map(|index| names[*index].clone()).collect::<Vec<_>>();
        let present: Vec<usize> = (0..names.len()).filter(|index| ttls[*index] != ABSENT).collect();
        let values = self.set.strings(node, &select(&present)).await?;

        let mut records = Vec::new();
        let mut suspects = Vec::new();
        for (index, value) in present.into_iter().zip(values) {
            match value {
                Some(token) if is_proxy_token(&token) => records.push((index, token)),
                Some(_) if self.scope.trusts(&names[index]) => {}
                // A refill leaves such a key alone.
                _ if ttls[index] == NO_EXPIRY => {}
                _ => suspects.push(index),
            }
        }

        let found = self.set.read_all(node, &select(&suspects)).await?;
        for (index, stored) in suspects.into_iter().zip(found) {
            match &stored {
                Stored::Text(token, _) if is_proxy_token(token) => records.push((index, token.clone())),
                Stored::Set(readers, _) => records.extend(readers.iter().map(|(token, _)| (index, token.clone()))),
                _ => {}
            }
            if self.scope.first_foreign(&names[index], &[stored], quarantine).is_some() {
                return Err(self.set.unproven(node, &names[index]));
            }
        }
        Ok(records)
    }
}

impl RefillError {
    /// The clause to append to the error's text, unless that has a remedy already.
    pub(crate) const fn remedy(&self) -> &'static str {
        match self {
            Self::Off | Self::Vetoed(_) | Self::UnprovenKey(..) => "",
            Self::Upstream => "; give the locks servers of their own, or set a key_prefix and refill: on",
            Self::InnerSet => {
                "; give the sets different databases or prefixes or, if the other is abandoned, delete its keys that contain redlock-proxy:"
            }
            Self::Failed(..) => "; check that server and its ACL",
            Self::FewSources(..) | Self::Disputes | Self::GraceNeeded | Self::Changed | Self::Claimed(_) => {
                "; try again"
            }
        }
    }
}
