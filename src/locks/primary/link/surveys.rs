//! Shares a [`Survey`] among the links to one primary.
//!
//! They connect at about the same time, and would each open a second connection and load the scripts. With many
//! proxies, that work alone can stall a Dragonfly that has several threads.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

use super::Settings;
use super::control::Survey;
use crate::primary::NoVoteReason;

/// The latest survey of one primary.
#[derive(Debug, Default)]
pub(crate) struct Surveys {
    /// It is locked while a link takes a survey, so that the others wait for the result.
    latest: Mutex<Option<Survey>>,
    count: AtomicU64,
}

/// The position of a survey among those of its primary. The default precedes the first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SurveyNumber(u64);

impl Surveys {
    pub(crate) fn latest_number(&self) -> SurveyNumber {
        SurveyNumber(self.count.load(Ordering::Relaxed))
    }

    /// Returns a survey that is later than the `outdated` one, and takes it unless another link has.
    pub(crate) async fn after(&self, outdated: SurveyNumber, settings: &Settings) -> Result<Survey, NoVoteReason> {
        let mut latest = self.latest.lock().await;
        if let Some(survey) = latest.as_ref().filter(|_| self.latest_number() > outdated) {
            return Ok(survey.clone());
        }

        let survey = Survey::take(settings).await?;
        *latest = Some(survey.clone());
        self.count.fetch_add(1, Ordering::Relaxed);
        Ok(survey)
    }
}
