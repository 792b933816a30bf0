//! State of optional queue features. Queues without such features do not allocate it.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;

use super::dead_letter_fifo::DeadLetterFifo;
use super::dead_letter_flush::Flushes;
use super::deduplication::DeduplicationCache;
use super::idle_timer::IdleTimer;
use super::keys::Backfill;
use super::retry_delays::{LoggedDelays, RetryDelays};
use super::store::{Amount, FoundMessage};
use super::throttle::Pacer;
use super::{DeadLettering, Limits, QueueKind, QueueSettings};

/// State of expiry, delays, retries, deduplication, dead-lettering and limits.
#[derive(Debug, Default)]
pub(super) struct FeatureState {
    pub(super) idle: IdleTimer,
    /// The time at which a message expires that the queue could [assign](super::assignment).
    pub(super) assign_at: Option<u64>,
    pub(super) dead_letters: DeadLetterFifo,
    pub(super) flushes: Flushes,
    pub(super) retry_delays: RetryDelays,
    /// Size of the bodies of the messages in `retry_delays`, in bytes.
    pub(super) retry_bytes: u64,
    /// Ends of retry delays by sequence number, until the replay ends.
    pub(super) replayed_delays: LoggedDelays,
    /// Messages with smaller sequence numbers are from earlier epochs.
    pub(super) replayed_below: u64,
    /// Messages of a delayed queue: the due time and the position.
    pub(super) delayed: BTreeSet<(u64, u64)>,
    /// Rejected messages that stay until the commit of their rejection.
    pub(super) refused: Amount,
    /// Set while the queue has messages whose keys aren't indexed.
    pub(super) backfill: Option<Box<Backfill>>,
    /// Applies the rate limit of the whole queue.
    pub(super) pacer: Pacer,
    /// Set if the queue drops duplicates.
    pub(super) deduplication_cache: Option<Box<DeduplicationCache>>,
}

impl FeatureState {
    /// Returns true if queues with these settings need this state.
    pub(super) fn is_needed(settings: &QueueSettings) -> bool {
        let QueueSettings {
            kind,
            message_ttl,
            expires,
            max_length,
            max_length_bytes,
            delivery_limit,
            ..
        } = settings;
        let numbers = [message_ttl, expires, max_length, max_length_bytes];
        matches!(kind, QueueKind::Quorum | QueueKind::Delayed)
            || numbers.into_iter().any(Option::is_some)
            || delivery_limit.is_some()
            || settings.dead_lettering != DeadLettering::None
            || settings.retry_delay.is_some()
            || settings.deduplication.is_some()
            || settings.key_source().is_some()
            || settings.limits != Limits::NONE
    }

    /// Returns true if the delay of a message has elapsed.
    pub(super) fn has_due(&self, now_ms: u64) -> bool {
        self.delayed
            .first()
            .is_some_and(|(due_ms, _)| *due_ms <= now_ms)
    }

    /// Records that a message waits for the `end` of its retry delay.
    pub(super) fn start_retry_delay(&mut self, end: u64, message: &FoundMessage) {
        self.retry_delays.insert(end, message.position);
        self.retry_bytes += u64::from(message.bytes);
    }
}
