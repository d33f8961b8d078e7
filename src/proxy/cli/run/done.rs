//! `--once-per` and `--hold`: skips a job that has run already.
//!
//! A job that has ended leaves the [record] `KEY#done`, which expires when the job may run again. It is
//! checked and written under the job's lock, so the next holder sees it. A host that dies leaves none.
//!
//! The job's lock cannot serve as the record: its ttl cannot be shortened, and a waiter could not tell a job that has
//! succeeded from one that may still fail.

use std::time::Duration;

use jiff::Timestamp;
use redlock_proxy_client::Lock;
use redlock_proxy_client::protocol::Moment;
use redlock_resp::Answer;
use tokio::time::sleep;

use super::client::{Failure, LockClient, now};
use super::last::Last;
use super::long_ttl::YOUNG_SET;
use super::options::RunArgs;
use super::period::Period;
use super::{LOST, RunEnd, holder, record};
use crate::cli::args::shown_time;
use crate::cli::proxy::Fields;
use crate::command::reason;
use crate::limits::{DONE_SUFFIX, RUN_RECORD_TIMEOUT, RUN_STEP_TIMEOUT};

/// The owner of every check. So the next one takes over what an interrupted check has left.
const CHECKER: &str = "checking";
/// How often a job with `--hold` and `--wait` checks whether an earlier hold has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The part of a label that fits into a record.
const LABEL_BYTES: usize = 100;

/// When `run` was started. A job belongs to that moment's period, however long it waits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Start {
    time: Timestamp,
    /// The end of `--wait`.
    deadline: Moment,
}

impl Start {
    pub(super) fn now(run: &RunArgs) -> Self {
        Self { time: Timestamp::now(), deadline: now().after(run.request.wait.unwrap_or_default()) }
    }
}

/// A job that is due, and what its record needs.
pub(super) struct DueJob<'a> {
    run: &'a RunArgs,
    lock: Lock,
    /// The longest time that its record can last.
    longest: Duration,
    label: String,
    began: Moment,
    /// The period of `--once-per`.
    period: Option<Period>,
    /// With several permits, the owner of the record that the job takes before it starts, since other jobs check theirs meanwhile.
    reservation: Option<String>,
}

impl<'a> DueJob<'a> {
    /// Checks that the job is due. Returns `None` for one that always is. The caller holds the job's lock.
    pub(super) async fn check(
        client: &mut LockClient,
        run: &'a RunArgs,
        start: Start,
        names_holder: bool,
        warn: impl Fn(String),
    ) -> Result<Option<Self>, Failure> {
        let longest = run.once_per.map(Period::without_margin).or(run.hold);
        let Some(longest) = longest.filter(|longest| !longest.is_zero()) else { return Ok(None) };
        let mut label = run.request.label();
        label.truncate(label.floor_char_boundary(LABEL_BYTES));
        let lock = run.request.lock(&name(&run.key));
        let reserved = |_| reason::owner_with(&label, &format!("started at {}", Timestamp::now()));
        let reservation = run.request.permits.filter(|permits| *permits > 1).map(reserved);
        let mut job = Self { run, lock, longest, label, began: now(), period: None, reservation };

        let waits = run.hold.is_some() && run.request.waits();
        while !job.is_due(client, start.deadline.max(now().after(RUN_STEP_TIMEOUT))).await? {
            if !waits || start.deadline.has_passed() {
                let text = refusal(client, &run.key, names_holder || waits).await;
                return Err(if waits { Failure::Refused(text) } else { Failure::Done(text) });
            }
            sleep(CHECK_INTERVAL).await;
        }

        if let Some(length) = run.once_per {
            job.period = Some(job.enter_period(client, start.time, length, warn).await?);
        }
        job.began = now();
        Ok(Some(job))
    }

    async fn is_due(&self, client: &mut LockClient, deadline: Moment) -> Result<bool, Failure> {
        let is_due = match &self.reservation {
            Some(owner) => {
                let token = record::write(client, &self.lock, owner, now().after(self.longest), deadline).await;
                token.map(|token| token.is_some())
            }
            None => record::clear(client, &self.lock, CHECKER, self.longest, deadline).await,
        };
        is_due.map_err(|failure| match failure {
            Failure::Unavailable(text) if text.starts_with(YOUNG_SET) => {
                Failure::Unavailable(format!("the job is not started, since it may have run already: {text}"))
            }
            other => other,
        })
    }

    /// Returns the period of `start`. A new one is stored before the job, which may fail.
    async fn enter_period(
        &self,
        client: &mut LockClient,
        start: Timestamp,
        length: Duration,
        warn: impl Fn(String),
    ) -> Result<Period, Failure> {
        let key = &self.run.key;
        let warn = |failure: Failure| warn(format!("the job's periods may shift: {}", failure.into_text()));

        let last = match Last::read(client, key).await {
            Err(Failure::Unavailable(text)) if text.starts_with("NOPERM") => {
                return Err(Failure::Unavailable(format!("--once-per needs the right to inspect the lock: {text}")));
            }
            last => last.inspect_err(|failure| warn(failure.clone())),
        };
        let earlier = last.as_ref().ok().and_then(|last| Some(last.as_ref()?.period));
        let period = Period::of(start, length, earlier);
        if period.time_left(length).is_zero() {
            return Err(Failure::Refused("the job's period has ended while it waited for the lock".to_owned()));
        }

        if let Ok(last) = last
            && earlier.is_none_or(|earlier| earlier.begins < period.begins)
        {
            let last = Last { period, success: last.and_then(|last| last.success) };
            last.write(client, key, self.longest).await.unwrap_or_else(warn);
        }
        Ok(period)
    }

    /// Records that the job has ended with `end`. The error is the message for the user.
    pub(super) async fn record(&self, client: &mut LockClient, end: RunEnd) -> Result<(), String> {
        let has_succeeded = end == RunEnd::Status(0);
        if let Some(owner) = &self.reservation {
            let until = self.began.after(self.run.hold_for(end));
            let shortened = if has_succeeded { Ok(()) } else { self.shorten(client, owner, until).await };
            return shortened.map_err(|failure| format!("the whole --hold remains: {}", failure.into_text()));
        }

        let until = match self.period.zip(self.run.once_per) {
            _ if end == LOST => return Ok(()),
            Some((period, length)) if has_succeeded => now().after(period.time_left(length)),
            Some(_) => return Ok(()),
            None => self.began.after(self.run.hold_for(end)),
        };

        let ended = Timestamp::now();
        let outcome = if has_succeeded { "succeeded" } else { "failed" };
        let owner = reason::owner_with(&self.label, &format!("{outcome} at {}", shown_time(ended)));
        self.write(client, &owner, until).await.map_err(|failure| unrecorded(&failure.into_text()))?;

        let Some(period) = self.period else { return Ok(()) };
        let last = Last { period, success: Some((ended, self.label.clone())) };
        let written = last.write(client, &self.run.key, self.longest).await;
        written.map_err(|failure| format!("`inspect` may not show this success: {}", failure.into_text()))
    }

    /// Replaces the record of `owner` by one that ends at `until`.
    async fn shorten(&self, client: &mut LockClient, owner: &str, until: Moment) -> Result<(), Failure> {
        record::clear(client, &self.lock, owner, self.longest, now().after(RUN_RECORD_TIMEOUT)).await?;
        self.write(client, owner, until).await
    }

    async fn write(&self, client: &mut LockClient, owner: &str, until: Moment) -> Result<(), Failure> {
        let deadline = until.min(now().after(RUN_RECORD_TIMEOUT));
        while !until.has_passed() && record::write(client, &self.lock, owner, until, deadline).await?.is_none() {
            // The obstacle is a check's leftover, or else the record of a nested or parallel job, which serves as well.
            if !record::clear(client, &self.lock, CHECKER, self.longest, deadline).await? {
                break;
            }
        }
        Ok(())
    }
}

/// Returns the name of the record of the job `key`.
pub(super) fn name(key: &str) -> String {
    format!("{key}{DONE_SUFFIX}")
}

/// Whether a reply to `RINSPECT` shows the record of a job, and not a check.
pub(super) fn is_record(reply: &Answer) -> bool {
    Fields::of(reply).is_ok_and(|fields| fields.text("owner") != CHECKER)
}

/// Returns the message for a job whose end could not be recorded.
pub(super) fn unrecorded(cause: &str) -> String {
    format!("cannot record that the job has run, so another host may repeat it: {cause}")
}

/// Returns the message for a job that is skipped. `holder` describes its record.
pub(super) fn skipped(key: &str, holder: Option<String>) -> String {
    let holder = holder.map_or_default(|holder| format!(": {holder}"));
    format!("the job has run already{holder}; to allow a rerun, break the lock {}", name(key))
}

async fn refusal(client: &mut LockClient, key: &str, names_holder: bool) -> String {
    skipped(key, if names_holder { holder::find(client, &name(key)).await } else { None })
}
