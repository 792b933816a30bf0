//! The timer after which an unused queue is deleted (`x-expires`).

use super::QueueSettings;

/// When a queue was last used, and whether it has expired since.
#[derive(Debug, Default)]
pub(super) struct IdleTimer {
    /// In milliseconds since the Unix epoch.
    used_at: u64,
    /// Set when the queue has reported its expiry. Any use resets it.
    expired: bool,
}

impl IdleTimer {
    /// Records a consume, get or declare.
    pub(super) fn record_use(&mut self, now_ms: u64) {
        self.used_at = now_ms;
        self.expired = false;
    }

    /// Lets the unused queue expire `millis` milliseconds later.
    pub(super) fn postpone(&mut self, millis: u64) {
        self.used_at = self.used_at.saturating_add(millis);
    }

    /// Returns true if the queue has reported its expiry and has not been used since.
    pub(super) fn has_expired(&self) -> bool {
        self.expired
    }

    /// Returns the time at which an unused queue expires.
    pub(super) fn expires_at(&self, settings: &QueueSettings) -> Option<u64> {
        if self.expired {
            return None;
        }
        let expires = settings.expires?;
        Some(self.used_at.saturating_add(expires))
    }

    /// Records that the queue has reported its expiry.
    pub(super) fn expire(&mut self) {
        self.expired = true;
    }
}
