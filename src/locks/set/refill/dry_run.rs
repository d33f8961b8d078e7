//! The checks of a refill, before any primary has lost its data.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::{Census, RefillError, Refilled, Refiller, Scan, Stored, is_proxy_token, read_chunks, refuse_inner_sets};
use crate::limits::{EVENING_PAUSE_FACTOR, LASTING_RECORD, RECORD_MS, REFILL_SCAN_BATCH, REHEARSAL_COUNTERS_TIME};
use crate::lock::{NodeId, PERMIT_PREFIX, RESERVED_PREFIX};

/// The `PTTL` of a key without an expiry.
const NO_EXPIRY: i64 = -1;

impl Refiller {
    /// Returns the error at which a refill of any of these voters would stop. Enters their records in `census`.
    pub(crate) async fn rehearse(
        &self,
        voters: &[NodeId],
        quarantine: Duration,
        census: Option<&Census>,
    ) -> Refilled<()> {
        self.set.check_vetoes(voters).await?;
        try_join_all(voters.iter().map(|node| self.check_keys(*node, quarantine, census))).await?;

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
            let mut scan = Scan::new(*node, REFILL_SCAN_BATCH);
            while !scan.is_done() {
                let began = self.clock.now();
                let mut names = self.set.scan(&mut scan).await?;
                names.retain(|name| !name.starts_with(RESERVED_PREFIX) || name.starts_with(PERMIT_PREFIX));
                if !names.is_empty() && self.set.ttls(*node, &names).await?.into_iter().any(is_long) {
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
        for names in census.incomplete_on(node).chunks(REFILL_SCAN_BATCH) {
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

    async fn check_keys(&self, node: NodeId, quarantine: Duration, census: Option<&Census>) -> Refilled<()> {
        let enough = self.clock.now().after(REHEARSAL_COUNTERS_TIME);
        let mut scan = Scan::new(node, REFILL_SCAN_BATCH);
        while !scan.is_done() {
            let mut names = self.set.scan(&mut scan).await?;
            refuse_inner_sets(&names)?;
            let has_counters = scan.skim_counters(&names);

            names.retain(|name| !name.starts_with(RESERVED_PREFIX) || name.starts_with(PERMIT_PREFIX));
            self.check_page(node, names, quarantine, census).await?;

            // No number of counters is an obstacle, and the operator could do nothing about them.
            if has_counters && self.clock.now() > enough {
                break;
            }
        }
        Ok(())
    }

    async fn check_page(
        &self,
        node: NodeId,
        names: Vec<Bytes>,
        quarantine: Duration,
        census: Option<&Census>,
    ) -> Refilled<()> {
        let mut records = Vec::new();
        let values = self.set.strings(node, &names).await?;
        let mut suspects = Vec::new();
        for (name, value) in names.into_iter().zip(values) {
            match value {
                Some(token) if is_proxy_token(&token) => records.push((name, token)),
                Some(_) if self.scope.trusts(&name) => {}
                _ => suspects.push(name),
            }
        }

        let mut absent_or_lasting = Vec::new();
        while let Some(chunk) = read_chunks(&suspects).next() {
            let found = self.set.read(node, chunk).await?;
            for (name, stored) in suspects.drain(..found.len()).zip(found) {
                match &stored {
                    Stored::Text(token, _) if is_proxy_token(token) => records.push((name.clone(), token.clone())),
                    Stored::Set(readers, _) => records.extend(readers.iter().map(|it| (name.clone(), it.0.clone()))),
                    Stored::Nothing if !self.scope.trusts(&name) => absent_or_lasting.push(name.clone()),
                    _ => {}
                }
                if self.scope.first_foreign(&name, &[stored], quarantine).is_some() {
                    return Err(self.set.unproven(node, &name));
                }
            }
        }

        let Some(census) = census else { return Ok(()) };
        if !absent_or_lasting.is_empty()
            && !census.has_data(node)
            && self.set.ttls(node, &absent_or_lasting).await?.contains(&NO_EXPIRY)
        {
            census.note_data(node);
        }
        self.enter_records(node, &records, quarantine, census).await
    }

    /// Each record is a key and a token.
    async fn enter_records(
        &self,
        node: NodeId,
        records: &[(Bytes, Bytes)],
        quarantine: Duration,
        census: &Census,
    ) -> Refilled<()> {
        for (name, token) in records {
            census.enter(node, name, token);
        }

        // A renewal may come between two scans, so the first voter's scan reads every voter's expiries at once.
        if records.is_empty() || census.voters().iter().next() != Some(node) {
            return Ok(());
        }
        let keys = || records.chunk_by(|(one, _), (other, _)| one == other);
        let names: Vec<Bytes> = keys().map(|records| records[0].0.clone()).collect();
        let ttls = try_join_all(census.voters().iter().map(|voter| self.set.ttls(voter, &names))).await?;

        for (index, records) in keys().enumerate() {
            for (name, token) in records {
                let ttls_ms = ttls.iter().filter_map(|of_voter| of_voter.get(index).copied());
                census.compare_expiries(name, token, ttls_ms, quarantine);
            }
        }
        Ok(())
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
