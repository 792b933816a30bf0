//! Judges the health of a queue, and explains the verdict in a sentence.
//!
//! A fault needs a fact: a reached limit, a dropped message, a message that keeps coming back, or consumers that are missing.
//! Age and rates only help to explain a backlog, because parked queues, streams and long jobs are normal.

use serde_json::Value as Json;
use warren_contract::queues::{Diagnosis, Verdict};
use warren_engine::statistics::QueueReport;
use warren_engine::statistics::queue_history::QueuePoint;
use warren_queue::{
    Contents, DeadLetterReason, DeadLettering, KeyStatistics, LimitedBy, Overflow, QueueKind,
    QueueSettings, Redeliveries,
};

use crate::statistics_json::limit_value;

/// How long a fact counts after it happened, in milliseconds. Kubernetes waits up to five minutes before it restarts a
/// crashing consumer.
const RECENT_MS: u64 = 600_000;

/// One message is in a loop once it has been redelivered this often, over at least [`LOOP_MS`].
const LOOP_REDELIVERIES: u32 = 3;

/// Quick retries that end sooner than this are no loop, in milliseconds.
const LOOP_MS: u64 = 10_000;

/// The explanation mentions consumers that have acknowledged nothing for this long, in milliseconds.
const SLOW_ACK_MS: u64 = 30_000;

/// Number of statistics intervals that [`MeanRates`] cover: one minute.
pub(crate) const MEAN_INTERVALS: usize = 12;

/// Why a queue has lost messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The length limit has dropped or rejected them.
    Overflow,
    /// They became dead letters, and the queue has no dead-letter exchange.
    NoExchange(DeadLetterReason),
    /// The dead-letter exchange had no queue that accepted them.
    NotRouted,
}

/// Messages per second, over the last minute.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MeanRates {
    published: f64,
    settled: f64,
}

/// The facts about a queue that its verdict depends on. Durations are in milliseconds.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueueFacts {
    pub(crate) settings: QueueSettings,
    pub(crate) messages: Contents,
    /// Number of messages that count towards the length limits.
    pub(crate) length: u64,
    /// True if a length limit leaves no room for a message of the average size.
    pub(crate) is_full: bool,
    pub(crate) has_undeliverable_dead_letters: bool,
    /// A loss within [`RECENT_MS`].
    pub(crate) loss: Option<Loss>,
    /// The redeliveries of the oldest redelivered message, if the last one was within [`RECENT_MS`].
    pub(crate) redeliveries: Option<Redeliveries>,
    pub(crate) consumers: u64,
    pub(crate) has_only_drained_consumers: bool,
    /// Consumers behind sidecars that are reconnecting.
    pub(crate) resuming_consumers: u64,
    /// True if a consumer has received a message since this node began to lead.
    pub(crate) had_consumers: bool,
    /// True if a message has expired since then.
    pub(crate) has_expired_messages: bool,
    /// True if a client has used the queue within [`RECENT_MS`].
    pub(crate) is_active: bool,
    /// How long clients have held messages without settling one.
    pub(crate) unsettled_ms: u64,
    /// Age of the oldest ready or unacknowledged message.
    pub(crate) oldest_age_ms: u64,
    pub(crate) rates: MeanRates,
    /// Present if the queue has an ordering key or a fairness key.
    pub(crate) keys: Option<KeyStatistics>,
    /// What keeps all ready messages from being delivered right now.
    pub(crate) limited_by: Option<LimitedBy>,
    /// True if the dead letters of other queues are routed to this one.
    pub(crate) collects_dead_letters: bool,
    /// True if `warren move` has given the name of this queue to a new one.
    pub(crate) is_replaced: bool,
}

impl MeanRates {
    pub(crate) fn new(points: &[QueuePoint]) -> Self {
        let mean = |rate: fn(&QueuePoint) -> f32| {
            let sum: f64 = points.iter().map(|point| f64::from(rate(point))).sum();
            sum / points.len().max(1) as f64
        };
        Self {
            published: mean(|point| point.published),
            settled: mean(|point| point.settled),
        }
    }
}

impl QueueFacts {
    /// Collects the facts in a report from the time `now_ms`, in milliseconds since the Unix epoch.
    pub(crate) fn new(
        report: &QueueReport,
        settings: QueueSettings,
        rates: MeanRates,
        now_ms: u64,
    ) -> Self {
        let queue = &report.statistics;
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < RECENT_MS;
        let loss = match queue.last_drop {
            _ if queue.overflowed_at_ms.is_some_and(is_recent) => Some(Loss::Overflow),
            Some((reason, at_ms)) if is_recent(at_ms) => Some(Loss::NoExchange(reason)),
            _ => None,
        };
        Self {
            settings,
            messages: queue.messages,
            length: queue.length.messages,
            is_full: queue.is_full,
            has_undeliverable_dead_letters: queue.has_undeliverable_dead_letters,
            loss,
            redeliveries: queue.redeliveries.filter(|it| is_recent(it.last_ms)),
            consumers: queue.consumer_count,
            has_only_drained_consumers: queue.has_only_drained_consumers,
            resuming_consumers: queue.absent_claimants,
            had_consumers: queue.counters.delivered + queue.counters.delivered_no_ack > 0,
            has_expired_messages: queue.expired_at_ms.is_some(),
            is_active: queue.last_active_ms.is_some_and(is_recent),
            unsettled_ms: now_ms.saturating_sub(queue.unsettled_since_ms.unwrap_or(now_ms)),
            oldest_age_ms: queue.oldest.map_or(0, |oldest| oldest.age_ms),
            rates,
            keys: queue.keys.clone(),
            limited_by: queue.limited_by,
            collects_dead_letters: false,
            is_replaced: report.record.is_replaced(),
        }
    }

    pub(crate) fn verdict(&self) -> Verdict {
        let has_ready = self.messages.ready > 0 && !self.needs_no_consumers();
        let is_unattended = has_ready && self.consumers + self.resuming_consumers == 0;
        let is_stopped = self.settings.paused || self.has_only_drained_consumers;
        if self.settings.kind == QueueKind::Stream {
            Verdict::Healthy
        } else if self.has_undeliverable_dead_letters {
            Verdict::UndeliverableDeadLetters
        } else if self.is_replaced {
            Verdict::Replaced
        } else if self.is_full && self.settings.overflow != Overflow::DropHead {
            Verdict::RejectsPublishes
        } else if is_stopped && self.messages.ready > 0 {
            Verdict::Paused
        } else if self.has_redelivery_loop() {
            Verdict::RedeliveryLoop
        } else if is_unattended && self.expects_consumers() {
            Verdict::NoConsumers
        } else if self.loss.is_some() {
            Verdict::DropsMessages
        } else if is_unattended && self.collects_dead_letters {
            Verdict::DeadLetters
        } else if is_unattended {
            Verdict::Parked
        } else if has_ready || self.messages.delayed + self.messages.dead_letters > 0 {
            Verdict::Backlog
        } else {
            Verdict::Healthy
        }
    }

    /// Returns whether this looks like a work queue, rather than a place where messages are parked.
    fn expects_consumers(&self) -> bool {
        // A work queue also collects dead letters if a retry queue feeds it, but it passes its own failures on.
        let is_dead_end =
            self.collects_dead_letters && self.settings.dead_lettering == DeadLettering::None;
        // A restart forgets the activity, but it also resets the age.
        let is_in_use = self.is_active || self.oldest_age_ms < RECENT_MS;
        self.had_consumers || (is_in_use && !is_dead_end)
    }

    /// Returns whether the queue only delays messages: for a delayed exchange, or as a retry queue with a TTL.
    fn needs_no_consumers(&self) -> bool {
        let has_had_consumers = self.consumers > 0 || self.had_consumers;
        let is_retry_queue = self
            .settings
            .is_retry_queue(self.has_expired_messages, has_had_consumers);
        is_retry_queue || self.settings.kind == QueueKind::Delayed
    }

    fn has_redelivery_loop(&self) -> bool {
        self.redeliveries.is_some_and(|it| {
            it.count >= LOOP_REDELIVERIES
                && it.count > self.planned_retries()
                && it.last_ms.saturating_sub(it.first_ms) >= LOOP_MS
        })
    }

    /// Returns how many redeliveries the queue's own retry schedule accounts for. They are slow by design, and end in the
    /// dead-letter queue.
    fn planned_retries(&self) -> u32 {
        let settings = &self.settings;
        if settings.retry_delay.is_none() || settings.dead_lettering == DeadLettering::None {
            return 0;
        }
        settings.delivery_limit.unwrap_or(0)
    }

    pub(crate) fn diagnosis(&self) -> Diagnosis {
        let verdict = self.verdict();
        let mut sentences = vec![self.explain(verdict)];
        // A more urgent verdict must not hide a loss.
        if verdict != Verdict::DropsMessages {
            sentences.extend(self.loss.map(|loss| loss.explain().to_owned()));
        }
        if matches!(verdict, Verdict::Backlog | Verdict::Healthy) {
            sentences.extend(self.explain_limit());
            sentences.extend(self.explain_index());
            sentences.extend(self.explain_progress());
        }
        Diagnosis {
            condition: verdict,
            severity: verdict.severity(),
            explanation: sentences.join(" "),
            remedy: self.remedy(verdict).to_owned(),
        }
    }

    fn explain(&self, verdict: Verdict) -> String {
        let Contents {
            ready,
            delayed,
            dead_letters,
            ..
        } = self.messages;
        let waiting = are_waiting(ready, "message");
        match verdict {
            Verdict::UndeliverableDeadLetters => format!(
                "{} because no queue accepts them.",
                are_waiting(dead_letters, "dead letter")
            ),
            Verdict::Replaced => format!(
                "Another queue has replaced this one, which still has {} and {}.",
                messages(self.messages.total()),
                counted(self.consumers, "consumer")
            ),
            Verdict::RejectsPublishes => format!(
                "The queue is at its length limit with {} and rejects new ones.",
                messages(self.length)
            ),
            Verdict::Paused if self.settings.paused => {
                format!("Deliveries are paused, and {waiting}.")
            }
            Verdict::Paused => format!("All consumers are drained, and {waiting}."),
            Verdict::RedeliveryLoop => {
                let count = self.redeliveries.map_or(0, |it| it.count);
                format!(
                    "One message has been redelivered {} times and still hasn't been acknowledged.",
                    number(count.into())
                )
            }
            Verdict::NoConsumers => format!("No consumer is connected, and {waiting}."),
            Verdict::DropsMessages => self.loss.map_or("", Loss::explain).to_owned(),
            Verdict::DeadLetters => format!("{waiting} in this dead-letter queue."),
            Verdict::Parked => format!("{waiting}, and no client has used the queue recently."),
            Verdict::Backlog if ready + dead_letters == 0 => {
                format!("{} for a retry.", are_waiting(delayed, "message"))
            }
            Verdict::Backlog if ready == 0 => format!(
                "{} for a retry or for a dead-letter queue.",
                are_waiting(delayed + dead_letters, "message")
            ),
            Verdict::Backlog => format!(
                "{waiting}, the oldest for {}.",
                duration(self.oldest_age_ms as f64 / 1_000.0)
            ),
            Verdict::Healthy if self.settings.kind == QueueKind::Stream => {
                format!("The stream keeps {}.", messages(ready))
            }
            Verdict::Healthy if ready > 0 => format!("{waiting} for a delay or TTL to end."),
            Verdict::Healthy if self.settings.paused => {
                "Deliveries are paused, and no messages are waiting.".to_owned()
            }
            Verdict::Healthy if self.consumers + self.messages.unacked == 0 => {
                "The queue is empty and has no consumers.".to_owned()
            }
            Verdict::Healthy | Verdict::Unknown => "No messages are waiting.".to_owned(),
        }
    }

    /// Returns the most useful sentence about what the consumers are doing, if there is one.
    fn explain_progress(&self) -> Option<String> {
        let Contents { ready, unacked, .. } = self.messages;
        let MeanRates { published, settled } = self.rates;
        let rates = format!("{}/s in, {}/s out", rate(published), rate(settled));
        if self.resuming_consumers > 0 {
            Some(format!(
                "The sidecars of {} are reconnecting.",
                counted(self.resuming_consumers, "consumer")
            ))
        } else if unacked > 0 && self.unsettled_ms >= SLOW_ACK_MS {
            let time = duration(self.unsettled_ms as f64 / 1_000.0);
            Some(format!(
                "Clients hold {} and have acknowledged none for {time}.",
                messages(unacked)
            ))
        } else if ready == 0
            || self.consumers == 0
            || self.settings.kind == QueueKind::Stream
            // The rates would blame the consumers for what a limit or the order imposes.
            || self.bottleneck().is_some()
        {
            None
        } else if published > settled {
            Some(format!("Consumers are falling behind: {rates}."))
        } else if published < settled {
            let time = duration(ready as f64 / (settled - published));
            Some(format!("At {rates}, the backlog clears in {time}."))
        } else {
            None
        }
    }

    /// Returns the limit that holds up most of the backlog.
    fn bottleneck(&self) -> Option<LimitedBy> {
        if self.limited_by.is_some() {
            return self.limited_by;
        }
        let keys = self.keys.as_ref()?;
        if keys.blocked * 2 <= self.messages.ready {
            return None;
        }
        keys.busiest.iter().find_map(|key| key.limited_by)
    }

    fn explain_limit(&self) -> Option<String> {
        let limit = self.bottleneck()?;
        let setting = match limit_value(limit, &self.settings) {
            Some(Json::String(rate)) => format!("{} limit of {rate}", limit.name()),
            Some(count) => format!("{} limit of {count}", limit.name()),
            None => format!("{} limit", limit.name()),
        };
        let cause = match limit {
            LimitedBy::MaxUnacked | LimitedBy::MaxDeliveryRate => {
                return Some(format!("The queue is at its {setting}."));
            }
            LimitedBy::MaxUnackedPerKey | LimitedBy::MaxDeliveryRatePerKey => {
                format!("Most belong to keys that are at the {setting}")
            }
            LimitedBy::OrderingKey => {
                "Most are behind an earlier message with the same key".to_owned()
            }
        };
        let busiest = self.keys.iter().flat_map(|keys| &keys.busiest);
        let held_up: Vec<String> = busiest
            .filter(|key| key.limited_by.is_some() && key.ready > 0)
            .map(|key| {
                format!(
                    "{} ({})",
                    key.name.as_deref().unwrap_or("no key"),
                    number(key.ready)
                )
            })
            .collect();
        if held_up.is_empty() {
            return Some(format!("{cause}."));
        }
        Some(format!("{cause}: {}.", held_up.join(", ")))
    }

    fn explain_index(&self) -> Option<String> {
        let keys = self.keys.as_ref().filter(|keys| keys.unindexed > 0)?;
        Some(if keys.is_full {
            format!(
                "The key index is full with {}, so {} for a key to finish.",
                counted(keys.count, "key"),
                are_waiting(keys.unindexed, "later message")
            )
        } else {
            format!(
                "The backlog is being indexed by key, with {} to go.",
                messages(keys.unindexed)
            )
        })
    }

    fn remedy(&self, verdict: Verdict) -> &'static str {
        const RAISE_LIMIT: &str = "Consume faster, or raise the length limit. If an argument and a policy both set it, the smaller one applies.";
        match verdict {
            Verdict::UndeliverableDeadLetters => {
                "If the virtual host is full or an alarm is on, fix that first. Otherwise bind a queue to the dead-letter exchange, or make room in its queues."
            }
            Verdict::Replaced => {
                "If `warren move` was interrupted, run it again. If consumers keep requeueing the same messages, close their connections."
            }
            Verdict::RejectsPublishes => RAISE_LIMIT,
            Verdict::Paused if self.settings.paused => "Resume the queue.",
            Verdict::Paused => {
                "Start another consumer, or end the drain with `warren drain ADDRESS --end`."
            }
            Verdict::RedeliveryLoop => {
                "Check the consumer's logs. A quorum queue with a delivery limit and a dead-letter exchange sets such messages aside."
            }
            Verdict::NoConsumers => {
                "Start a consumer, or check why its application has disconnected."
            }
            Verdict::DropsMessages => match self.loss {
                Some(Loss::Overflow) => RAISE_LIMIT,
                Some(Loss::NoExchange(_)) => {
                    "Check the consumers, and set a dead-letter exchange to keep such messages."
                }
                Some(Loss::NotRouted) | None => {
                    "Check that the queue has a dead-letter exchange that routes to a queue with room."
                }
            },
            Verdict::DeadLetters => {
                "Inspect the messages, and replay them once you have fixed the cause."
            }
            Verdict::Backlog if self.messages.ready == 0 => "",
            Verdict::Backlog => self.backlog_remedy(),
            Verdict::Parked | Verdict::Healthy | Verdict::Unknown => "",
        }
    }

    fn backlog_remedy(&self) -> &'static str {
        const KEEP_ORDER: &str = "If this lasts, make the consumers faster. Adding more won't help, because they have to keep the order.";
        match self.bottleneck() {
            Some(LimitedBy::MaxUnacked | LimitedBy::MaxUnackedPerKey)
                if self.unsettled_ms >= SLOW_ACK_MS =>
            {
                "Deliveries resume when a message is acknowledged. If jobs shouldn't take this long, check that no consumer hangs."
            }
            Some(LimitedBy::MaxUnacked | LimitedBy::MaxDeliveryRate) => {
                "More consumers won't help. To deliver faster, raise the limit."
            }
            Some(LimitedBy::MaxUnackedPerKey | LimitedBy::MaxDeliveryRatePerKey) => {
                "More consumers won't help those keys. To deliver their messages faster, raise the limit."
            }
            Some(LimitedBy::OrderingKey) => KEEP_ORDER,
            None if self.settings.single_active_consumer => KEEP_ORDER,
            None => "If this lasts, check that no consumer hangs, and add more.",
        }
    }
}

impl Loss {
    fn explain(self) -> &'static str {
        match self {
            Self::Overflow => "The length limit has recently dropped or rejected messages.",
            Self::NoExchange(DeadLetterReason::Expired) => {
                "Messages have recently expired and were dropped."
            }
            Self::NoExchange(DeadLetterReason::DeliveryLimit) => {
                "Messages have recently reached the delivery limit and were dropped."
            }
            Self::NoExchange(_) => "Consumers have recently rejected messages, which were dropped.",
            Self::NotRouted => "Dead letters from this queue have recently been dropped.",
        }
    }
}

fn are_waiting(count: u64, noun: &str) -> String {
    let verb = if count == 1 { "is" } else { "are" };
    format!("{} {verb} waiting", counted(count, noun))
}

/// Formats a number with commas between the thousands.
fn number(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

fn counted(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", number(count))
}

fn messages(count: u64) -> String {
    counted(count, "message")
}

fn rate(per_second: f64) -> String {
    if per_second > 0.0 && per_second < 0.1 {
        format!("{per_second:.2}")
    } else if per_second < 10.0 {
        format!("{per_second:.1}")
    } else {
        number(per_second.round() as u64)
    }
}

fn duration(seconds: f64) -> String {
    match seconds {
        ..90.0 => format!("{seconds:.0} s"),
        ..5_400.0 => format!("{:.0} min", seconds / 60.0),
        ..172_800.0 => format!("{:.0} h", seconds / 3_600.0),
        _ => format!("{:.0} days", seconds / 86_400.0),
    }
}

#[cfg(test)]
mod tests {
    use warren_contract::queues::Severity;
    use warren_model::queue_settings::Rate;
    use warren_queue::KeyLoad;

    use super::*;

    fn queue(ready: u64, unacked: u64, consumers: u64) -> QueueFacts {
        QueueFacts {
            messages: Contents {
                ready,
                unacked,
                ..Contents::default()
            },
            consumers,
            had_consumers: consumers > 0,
            is_active: true,
            oldest_age_ms: 60_000,
            ..QueueFacts::default()
        }
    }

    fn redelivered(count: u32, millis: u64) -> Option<Redeliveries> {
        Some(Redeliveries {
            count,
            first_ms: 1,
            last_ms: 1 + millis,
        })
    }

    #[test]
    fn missing_consumers_are_critical_unless_the_queue_is_parked() {
        let mut queue = queue(12_340, 0, 0);
        let diagnosis = queue.diagnosis();
        assert_eq!(diagnosis.severity, Severity::Critical);
        assert_eq!(
            diagnosis.explanation,
            "No consumer is connected, and 12,340 messages are waiting."
        );
        queue.is_active = false;
        assert_eq!(queue.verdict(), Verdict::NoConsumers, "after a restart");
        queue.oldest_age_ms = RECENT_MS;
        assert_eq!(queue.verdict(), Verdict::Parked);
        queue.had_consumers = true;
        assert_eq!(queue.verdict(), Verdict::NoConsumers);
    }

    #[test]
    fn work_queue_behind_a_retry_queue_is_no_dead_letter_queue() {
        let mut queue = queue(5, 0, 0);
        queue.collects_dead_letters = true;
        assert_eq!(queue.verdict(), Verdict::DeadLetters);
        queue.had_consumers = true;
        assert_eq!(queue.verdict(), Verdict::NoConsumers);
        queue.had_consumers = false;
        queue.settings.dead_lettering = DeadLettering::AtMostOnce;
        assert_eq!(queue.verdict(), Verdict::NoConsumers);
    }

    #[test]
    fn consumers_whose_sidecars_reconnect_are_not_missing() {
        let mut queue = queue(3, 0, 0);
        queue.resuming_consumers = 2;
        assert_eq!(queue.verdict(), Verdict::Backlog);
    }

    #[test]
    fn retry_queue_is_healthy_but_a_work_queue_with_a_ttl_needs_its_consumers() {
        let mut queue = queue(5, 0, 0);
        queue.collects_dead_letters = true;
        queue.settings.message_ttl = Some(30_000);
        queue.settings.dead_lettering = DeadLettering::AtMostOnce;
        assert_eq!(queue.verdict(), Verdict::Healthy);
        queue.collects_dead_letters = false;
        queue.had_consumers = true;
        assert_eq!(queue.verdict(), Verdict::NoConsumers);
    }

    #[test]
    fn long_job_is_explained_but_is_no_fault() {
        let mut queue = queue(5, 1, 1);
        queue.oldest_age_ms = 7_200_000;
        queue.unsettled_ms = 240_000;
        let diagnosis = queue.diagnosis();
        assert_eq!(diagnosis.severity, Severity::Notice);
        assert_eq!(
            diagnosis.explanation,
            "5 messages are waiting, the oldest for 2 h. Clients hold 1 message and have acknowledged none for 4 min."
        );
    }

    #[test]
    fn message_that_keeps_coming_back_is_a_loop_whatever_else_succeeds() {
        for consumers in [0, 1] {
            let mut queue = queue(1, 0, consumers);
            queue.rates = MeanRates {
                published: 100.0,
                settled: 100.0,
            };
            queue.redeliveries = redelivered(3, LOOP_MS);
            assert_eq!(queue.verdict(), Verdict::RedeliveryLoop);
        }
    }

    #[test]
    fn delayed_retries_are_no_loop_until_they_exceed_the_delivery_limit() {
        let mut queue = queue(0, 0, 0);
        queue.messages.delayed = 1;
        queue.settings.dead_lettering = DeadLettering::AtLeastOnce;
        queue.settings.delivery_limit = Some(9);
        queue.settings.retry_delay = Some(warren_queue::RetryDelay {
            retry_type: warren_queue::RetryType::Failed,
            backoff: warren_queue::Backoff::Exponential,
            min_millis: 1_000,
            max_millis: 300_000,
        });
        queue.redeliveries = redelivered(9, 600_000);
        let diagnosis = queue.diagnosis();
        assert_eq!(diagnosis.severity, Severity::Notice);
        assert_eq!(diagnosis.explanation, "1 message is waiting for a retry.");
        // Requeues that don't count as failures never reach the limit.
        queue.redeliveries = redelivered(10, 600_000);
        assert_eq!(queue.verdict(), Verdict::RedeliveryLoop);
    }

    #[test]
    fn restart_of_a_consumer_and_quick_retries_are_no_loop() {
        let mut queue = queue(0, 1, 1);
        for redeliveries in [redelivered(2, 3_600_000), redelivered(20, 500)] {
            queue.redeliveries = redeliveries;
            assert_eq!(queue.verdict(), Verdict::Healthy);
        }
    }

    #[test]
    fn loss_is_a_warning_and_no_other_verdict_hides_it() {
        let mut queue = queue(0, 0, 0);
        queue.loss = Some(Loss::NoExchange(DeadLetterReason::Expired));
        assert_eq!(queue.verdict().severity(), Severity::Warning);
        queue.messages.ready = 1;
        queue.settings.paused = true;
        assert_eq!(
            queue.diagnosis().explanation,
            "Deliveries are paused, and 1 message is waiting. Messages have recently expired and were dropped."
        );
    }

    #[test]
    fn rates_and_keys_explain_a_backlog() {
        let mut queue = queue(6_000, 30, 3);
        for (published, settled, expected) in [
            (
                29.0,
                10.0,
                "Consumers are falling behind: 29/s in, 10/s out.",
            ),
            (
                80.0,
                120.0,
                "At 80/s in, 120/s out, the backlog clears in 2 min.",
            ),
        ] {
            queue.rates = MeanRates { published, settled };
            assert_eq!(queue.verdict(), Verdict::Backlog);
            assert_eq!(queue.explain_progress().as_deref(), Some(expected));
        }
        queue.keys = Some(two_keys(LimitedBy::OrderingKey));
        assert!(
            queue
                .diagnosis()
                .explanation
                .ends_with("the same key: c42 (4,900), no key (100).")
        );
    }

    fn two_keys(limit: LimitedBy) -> KeyStatistics {
        let key = |name: Option<&str>, ready| KeyLoad {
            name: name.map(Box::from),
            ready,
            unacked: 1,
            limited_by: Some(limit),
        };
        KeyStatistics {
            count: 2,
            blocked: 5_000,
            unindexed: 0,
            is_full: false,
            busiest: vec![key(Some("c42"), 4_900), key(None, 100)],
        }
    }

    #[test]
    fn limit_explains_a_backlog_instead_of_the_consumers() {
        let mut queue = queue(6_000, 2, 3);
        queue.rates = MeanRates {
            published: 29.0,
            settled: 0.5,
        };
        queue.settings.limits.max_rate = Rate::parse("30/m");
        queue.limited_by = Some(LimitedBy::MaxDeliveryRate);
        let diagnosis = queue.diagnosis();
        assert_eq!(diagnosis.severity, Severity::Notice);
        assert_eq!(
            diagnosis.explanation,
            "6,000 messages are waiting, the oldest for 60 s. The queue is at its max-delivery-rate limit of 30/m."
        );
        assert!(diagnosis.remedy.starts_with("More consumers won't help."));

        queue.limited_by = None;
        queue.settings.key_limits.max_unacked = Some(1);
        queue.keys = Some(two_keys(LimitedBy::MaxUnackedPerKey));
        assert!(queue.diagnosis().explanation.ends_with(
            "Most belong to keys that are at the max-unacked-per-key limit of 1: c42 (4,900), no key (100)."
        ));

        queue.consumers = 0;
        assert_eq!(queue.verdict(), Verdict::NoConsumers);
    }

    #[test]
    fn unindexed_messages_are_explained() {
        let mut queue = queue(300_000, 0, 1);
        for (is_full, expected) in [
            (
                false,
                "The backlog is being indexed by key, with 50,000 messages to go.",
            ),
            (
                true,
                "The key index is full with 250,000 keys, so 50,000 later messages are waiting for a key to finish.",
            ),
        ] {
            queue.keys = Some(KeyStatistics {
                count: 250_000,
                blocked: 0,
                unindexed: 50_000,
                is_full,
                busiest: Vec::new(),
            });
            assert!(queue.diagnosis().explanation.ends_with(expected));
        }
    }

    #[test]
    fn full_queue_is_critical_if_it_rejects_publishes() {
        let mut queue = queue(10, 0, 1);
        queue.is_full = true;
        assert_eq!(queue.verdict(), Verdict::Backlog);
        queue.settings.overflow = Overflow::RejectPublish;
        assert_eq!(queue.verdict(), Verdict::RejectsPublishes);
        queue.has_undeliverable_dead_letters = true;
        assert_eq!(queue.verdict(), Verdict::UndeliverableDeadLetters);
    }
}
