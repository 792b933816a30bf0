//! Limits the fraction of time that a standby spends on an expensive check.

use std::time::Duration;

use anyhow::bail;
use tokio::time::Instant;

use crate::status::reason;

/// The minimum pause after a check, and the pause as a multiple of the check's duration.
const PAUSE_AFTER_SUCCESS: (Duration, u32) = (Duration::from_secs(60), 100);
const PAUSE_AFTER_FAILURE: (Duration, u32) = (Duration::from_secs(10), 4);

/// A check that runs on first use, and afterwards only when its pause has elapsed.
#[derive(Default)]
pub(crate) struct ScheduledCheck {
    next: Option<Instant>,
    failure: Option<String>,
}

impl ScheduledCheck {
    /// Runs `check` if it is due. Returns the result of the last run.
    pub(crate) async fn run(
        &mut self,
        check: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let start = Instant::now();
        if self.next.is_none_or(|next| next <= start) {
            self.failure = check.await.err().map(|error| reason(&error));
            let (minimum, ratio) = match self.failure {
                None => PAUSE_AFTER_SUCCESS,
                Some(_) => PAUSE_AFTER_FAILURE,
            };
            self.next = Some(Instant::now() + minimum.max(start.elapsed() * ratio));
        }
        match &self.failure {
            Some(failure) => bail!("{failure}"),
            None => Ok(()),
        }
    }
}
