//! Diagnosis of a queue: the condition that an operator has to know first, in one sentence.

use serde::Serialize;
use warren_core::queue::{Contents, KeyStatistics, Overflow, QueueKind, QueueSettings};
use warren_node::overload::dropped_messages::RECENT_DROP_MINUTES;
use warren_node::statistics::QueueReport;

use super::queue_activity::QueueActivity;

/// Time without settlements after which consumers are stuck while messages wait, in milliseconds.
const STUCK_MS: u64 = 30_000;

/// Time without settlements after which consumers are stuck while no message waits, in milliseconds. Some applications
/// work for minutes on a message.
const STUCK_ALONE_MS: u64 = 300_000;

/// Age of the oldest message from which a backlog needs attention, in milliseconds.
const OLD_BACKLOG_MS: u64 = 300_000;

/// Waiting time that irregular arrivals cause in a healthy queue, in milliseconds.
const SHORT_WAIT_MS: u64 = 5_000;

/// Rejections in a minute that need no attention.
const FEW_REJECTIONS: f64 = 5.0;

/// Time for which the diagnosis names an overflow or an expiry, in milliseconds. The rates of one interval would miss
/// most bursts.
const RECENT_LOSS_MS: u64 = 60_000;

/// Unacknowledged messages for each consumer beyond which they are a backlog in the clients rather than running jobs.
const HELD_BACKLOG: u64 = 100;

/// Urgency of a diagnosis. Lists show the highest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Severity {
    /// The queue works.
    Fine,
    /// The queue works, and has a backlog.
    Notice,
    /// Messages wait longer than they should, or are dropped.
    Warning,
    /// Messages wait until an operator or a client acts.
    Critical,
}

/// A diagnosis in the management API.
#[derive(Debug, Serialize)]
pub(super) struct ExplainedDiagnosis {
    #[serde(flatten)]
    diagnosis: Diagnosis,
    severity: Severity,
    /// A sentence with the numbers.
    explanation: String,
    /// The next step for an operator, or an empty text.
    remedy: &'static str,
}

/// The statistics of a queue that its diagnosis depends on.
#[derive(Debug, Clone, Default)]
pub(super) struct QueueCondition {
    pub(super) settings: QueueSettings,
    pub(super) messages: Contents,
    /// Number of messages that count towards the length limits.
    pub(super) length: u64,
    /// True if a length limit leaves no room for a message of the average size.
    pub(super) is_full: bool,
    /// True if no other queue accepts the dead letters of this one.
    pub(super) has_undeliverable_dead_letters: bool,
    /// True if a length limit has dropped or rejected a message within [`RECENT_LOSS_MS`].
    pub(super) has_overflowed: bool,
    /// True if a message has expired within [`RECENT_LOSS_MS`].
    pub(super) has_expired_messages: bool,
    pub(super) consumers: u64,
    pub(super) has_only_drained_consumers: bool,
    /// Consumers behind sidecars for whose return the queue waits.
    pub(super) absent_claimants: u64,
    /// Time for which clients have held messages without settling one, in milliseconds.
    pub(super) unsettled_ms: u64,
    /// Age of the oldest ready or unacknowledged message, in milliseconds.
    pub(super) oldest_age_ms: u64,
    /// Time since the last redelivery, in milliseconds.
    pub(super) since_redelivery_ms: Option<u64>,
    pub(super) activity: QueueActivity,
    /// The keys that hold up messages. `None`: the queue has no ordering key.
    pub(super) keys: Option<KeyStatistics>,
    /// True if the dead letters of other queues are routed to this queue.
    pub(super) collects_dead_letters: bool,
    /// True if the node has recently dropped dead letters of this queue.
    pub(super) has_dropped_dead_letters: bool,
    /// True if `warren move` has given the name of this queue to a new one.
    pub(super) is_replaced: bool,
}

/// The condition of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(tag = "condition", rename_all = "snake_case")]
pub(super) enum Diagnosis {
    Stream,
    Delayed,
    Idle,
    KeepsUp,
    Paused,
    ConsumersDrained,
    Replaced,
    AwaitsClaims,
    Retries,
    UndeliverableDeadLetters,
    DropsDeadLetters,
    ConsumersReject,
    RejectsPublishes,
    DropsOldest,
    Overflows,
    MessagesExpire,
    DeadLetters,
    NoConsumers,
    NoAcknowledgements,
    Requeues,
    BusyKeys,
    BacklogExpires,
    OldBacklog,
    Grows,
    UnacknowledgedBacklog,
    Drains { seconds: f64 },
    Backlog,
}

impl QueueCondition {
    /// Returns the condition of a queue. `now_ms`: the time of the report, in milliseconds since the Unix epoch.
    pub(super) fn new(
        report: &QueueReport,
        settings: QueueSettings,
        activity: QueueActivity,
        now_ms: u64,
    ) -> Self {
        let of = &report.statistics;
        let is_recent =
            |at_ms: Option<u64>| at_ms.is_some_and(|at| now_ms.saturating_sub(at) < RECENT_LOSS_MS);
        Self {
            settings,
            messages: of.messages,
            length: of.length.messages,
            is_full: of.is_full,
            has_undeliverable_dead_letters: of.has_undeliverable_dead_letters,
            has_overflowed: is_recent(of.overflowed_at_ms),
            has_expired_messages: is_recent(of.expired_at_ms),
            consumers: of.consumer_count,
            has_only_drained_consumers: of.has_only_drained_consumers,
            absent_claimants: of.absent_claimants,
            unsettled_ms: of
                .unsettled_since_ms
                .map_or(0, |since| now_ms.saturating_sub(since)),
            oldest_age_ms: of.oldest.map_or(0, |oldest| oldest.age_ms),
            since_redelivery_ms: of.redelivered_at_ms.map(|at| now_ms.saturating_sub(at)),
            activity,
            keys: of.keys.clone(),
            collects_dead_letters: false,
            has_dropped_dead_letters: false,
            is_replaced: report.record.is_replaced(),
        }
    }

    /// Returns the most urgent condition.
    pub(super) fn diagnosis(&self) -> Diagnosis {
        if self.settings.kind == QueueKind::Stream {
            Diagnosis::Stream
        } else if self.settings.kind == QueueKind::Delayed {
            Diagnosis::Delayed
        } else if self.has_undeliverable_dead_letters {
            Diagnosis::UndeliverableDeadLetters
        } else if self.is_replaced {
            Diagnosis::Replaced
        } else if self.is_full && self.settings.overflow != Overflow::DropHead {
            Diagnosis::RejectsPublishes
        } else if self.settings.paused && (self.messages.ready > 0 || self.has_lost_messages()) {
            Diagnosis::Paused
        } else if self.absent_claimants > 0 && self.messages.ready + self.messages.unacked > 0 {
            Diagnosis::AwaitsClaims
        } else if self.consumers == 0 && self.messages.ready > 0 && self.collects_dead_letters {
            Diagnosis::DeadLetters
        } else if self.consumers == 0 && self.messages.ready > 0 {
            Diagnosis::NoConsumers
        } else if self.activity.keeps_redelivering || self.requeues_slowly() {
            Diagnosis::Requeues
        } else if self.is_stuck() {
            Diagnosis::NoAcknowledgements
        } else if self.is_full {
            Diagnosis::DropsOldest
        } else if self.has_only_drained_consumers && self.messages.ready > 0 {
            Diagnosis::ConsumersDrained
        } else if self.has_dropped_dead_letters {
            Diagnosis::DropsDeadLetters
        } else if self.consumers_reject_most() {
            Diagnosis::ConsumersReject
        } else if self.consumers > 0 && self.has_overflowed {
            Diagnosis::Overflows
        } else if self.messages.ready > 0 {
            self.backlog()
        } else if self.has_backlog_in_clients() {
            Diagnosis::UnacknowledgedBacklog
        } else if self.messages.delayed + self.messages.dead_letters > 0 {
            Diagnosis::Retries
        } else if self.consumers > 0 && self.has_expired_messages {
            Diagnosis::MessagesExpire
        } else if self.consumers > 0 {
            Diagnosis::KeepsUp
        } else {
            Diagnosis::Idle
        }
    }

    fn has_lost_messages(&self) -> bool {
        self.has_overflowed || self.has_expired_messages
    }

    /// Returns whether clients hold messages and settle none.
    fn is_stuck(&self) -> bool {
        self.messages.unacked > 0 && self.unsettled_ms >= self.stuck_after_ms()
    }

    fn stuck_after_ms(&self) -> u64 {
        if self.messages.ready > 0 {
            STUCK_MS
        } else {
            STUCK_ALONE_MS
        }
    }

    fn consumers_reject_most(&self) -> bool {
        let minute = &self.activity.minute;
        let rejections = (minute.rejected * minute.seconds).round();
        self.consumers > 0 && rejections > FEW_REJECTIONS && minute.rejected > minute.settled / 2.0
    }

    /// Returns whether consumers hold a backlog, which happens without a prefetch limit.
    fn has_backlog_in_clients(&self) -> bool {
        let held = self.messages.unacked;
        // Fast consumers hold many messages, too, but only for a moment.
        self.consumers > 0
            && held > HELD_BACKLOG * self.active_consumers()
            && self.takes_longer(held, STUCK_MS)
    }

    /// Returns whether consumers need more than `limit_ms` for `count` messages, at their rate of the last minute.
    fn takes_longer(&self, count: u64, limit_ms: u64) -> bool {
        count as f64 > self.activity.minute.settled * limit_ms as f64 / 1_000.0
    }

    /// Returns whether clients settle no message, but still return some. The rates can miss such a loop.
    fn requeues_slowly(&self) -> bool {
        let period = if self.is_stuck() {
            self.stuck_after_ms()
        } else {
            STUCK_MS
        };
        self.unsettled_ms >= period && self.since_redelivery_ms.is_some_and(|since| since < period)
    }

    /// Returns the condition of a queue that has consumers and ready messages.
    fn backlog(&self) -> Diagnosis {
        let ready = self.messages.ready;
        // The age alone can be that of one long job, and the rate alone is 0 after a pause of the publishers.
        let is_long = self.oldest_age_ms > SHORT_WAIT_MS && self.takes_longer(ready, SHORT_WAIT_MS);
        let keys = self.keys.as_ref();
        if is_long && keys.is_some_and(|keys| keys.behind * 2 > ready) {
            Diagnosis::BusyKeys
        } else if self.has_expired_messages {
            Diagnosis::BacklogExpires
        } else if is_long && self.oldest_age_ms >= OLD_BACKLOG_MS {
            Diagnosis::OldBacklog
        } else if is_long && self.activity.grows() {
            Diagnosis::Grows
        } else if let Some(seconds) = self.seconds_until_empty() {
            Diagnosis::Drains { seconds }
        } else {
            Diagnosis::Backlog
        }
    }

    /// Returns the time in which the ready messages are gone at the recent rates. `None` if their number does not shrink.
    fn seconds_until_empty(&self) -> Option<f64> {
        let activity = &self.activity;
        if self.messages.ready == 0 || !activity.shrinks() {
            return None;
        }
        Some(self.messages.ready as f64 / -activity.minute.growth())
    }

    /// Returns the number of consumers that can get messages.
    fn active_consumers(&self) -> u64 {
        if self.settings.single_active_consumer {
            self.consumers.min(1)
        } else {
            self.consumers
        }
    }

    /// Returns the sentence for people, which names the numbers.
    pub(super) fn explanation(&self) -> String {
        let ready = messages(self.messages.ready);
        let unacked = messages(self.messages.unacked);
        let wait = verb(self.messages.ready, "wait");
        let active = self.active_consumers();
        let consumers = if active < self.consumers {
            String::from("1 active consumer")
        } else {
            counted(active, "consumer")
        };
        // A client can hold messages of `basic.get`, or those of a cancelled consumer.
        let hold = match active {
            0 => format!("Clients without a consumer hold {unacked}"),
            count => format!("{consumers} {} {unacked}", verb(count, "hold")),
        };
        let QueueActivity { latest, minute, .. } = &self.activity;
        match self.diagnosis() {
            Diagnosis::Stream => format!("The stream keeps {ready}."),
            Diagnosis::Delayed => {
                format!("The delayed exchange keeps {ready} until the delay ends.")
            }
            Diagnosis::Idle | Diagnosis::KeepsUp if self.settings.paused => {
                String::from("Deliveries are paused, and no message waits.")
            }
            Diagnosis::KeepsUp if self.unsettled_ms >= STUCK_MS => format!(
                "No message waits. {hold} and acknowledged none for {}.",
                duration(self.unsettled_ms as f64 / 1_000.0)
            ),
            Diagnosis::Idle | Diagnosis::KeepsUp if self.messages.unacked > 0 => {
                format!("No message waits. {hold}.")
            }
            Diagnosis::Idle => String::from("The queue is empty and has no consumers."),
            Diagnosis::KeepsUp => {
                format!("{consumers} {} up with the messages.", verb(active, "keep"))
            }
            Diagnosis::Paused if self.has_lost_messages() => format!(
                "Deliveries are paused, and {ready} {wait}. Others have expired or exceeded the length limit in the last minute."
            ),
            Diagnosis::Paused => format!("Deliveries are paused, and {ready} {wait}."),
            Diagnosis::ConsumersDrained => {
                format!("All consumers are drained, and {ready} {wait}.")
            }
            Diagnosis::Replaced => format!(
                "Another queue has replaced this one, and gets all new messages. This one still has {} and {consumers}.",
                messages(self.messages.total())
            ),
            Diagnosis::AwaitsClaims => format!(
                "The queue keeps the messages of {} until their sidecars have connected again.",
                counted(self.absent_claimants, "consumer")
            ),
            Diagnosis::Retries => {
                let count = self.messages.delayed + self.messages.dead_letters;
                format!(
                    "{} {} for the end of a retry delay, or as dead letters for their next queue.",
                    messages(count),
                    verb(count, "wait")
                )
            }
            Diagnosis::UndeliverableDeadLetters => self.explain_undeliverable_dead_letters(),
            Diagnosis::DropsDeadLetters => format!(
                "The broker has dropped dead letters of this queue in the last {RECENT_DROP_MINUTES} minutes."
            ),
            Diagnosis::ConsumersReject => format!(
                "In the last {}, consumers rejected {} messages a second, which is more than they acknowledged.",
                duration(minute.seconds),
                rate(minute.rejected)
            ),
            Diagnosis::RejectsPublishes => format!(
                "The queue is at its length limit with {} and rejects new ones.",
                messages(self.length)
            ),
            Diagnosis::DropsOldest => format!(
                "The queue is at its length limit with {ready}: each new message removes the oldest one."
            ),
            Diagnosis::Overflows => String::from(
                "The length limit has dropped or rejected messages in the last minute.",
            ),
            Diagnosis::MessagesExpire => {
                String::from("No message waits, but some have expired in the last minute.")
            }
            Diagnosis::UnacknowledgedBacklog => {
                format!(
                    "No message waits in the queue, but {hold}.{}",
                    self.explain_rates(&consumers)
                )
            }
            Diagnosis::DeadLetters | Diagnosis::NoConsumers if self.is_full => format!(
                "No consumer is connected, and {ready} {wait}. The queue is at its length limit: each new message removes the oldest one."
            ),
            Diagnosis::DeadLetters => {
                format!(
                    "No consumer is connected, and {ready} {wait}. The queue can receive dead letters."
                )
            }
            Diagnosis::NoConsumers if latest.published > 0.0 => format!(
                "No consumer is connected. {ready} {wait}, and {} arrive each second.",
                rate(latest.published)
            ),
            Diagnosis::NoConsumers => format!("No consumer is connected, and {ready} {wait}."),
            Diagnosis::NoAcknowledgements => format!(
                "{hold} and acknowledged none for {}.",
                duration(self.unsettled_ms as f64 / 1_000.0)
            ),
            Diagnosis::Requeues if !self.activity.keeps_redelivering => format!(
                "Consumers have acknowledged no message for {}, and messages are delivered again.",
                duration(self.unsettled_ms as f64 / 1_000.0)
            ),
            Diagnosis::Requeues => format!(
                "{} messages a second are delivered again, which is more than consumers acknowledge.",
                rate(latest.redelivered)
            ),
            Diagnosis::BusyKeys => {
                let behind = self.keys.as_ref().map_or(0, |keys| keys.behind);
                let keys = self.keys.iter().flat_map(|keys| &keys.busiest);
                let named = keys.map(|(key, count)| format!("{key} ({})", number(*count)));
                format!(
                    "{} {} for earlier ones with the same key: {}.",
                    messages(behind),
                    verb(behind, "wait"),
                    named.collect::<Vec<_>>().join(", ")
                )
            }
            Diagnosis::BacklogExpires => {
                format!("{ready} {wait}, and others have expired in the last minute.")
            }
            Diagnosis::OldBacklog => format!(
                "{ready} {wait}, and the oldest message in the queue arrived {} ago.{}",
                duration(self.oldest_age_ms as f64 / 1_000.0),
                self.explain_rates(&consumers)
            ),
            Diagnosis::Grows => format!(
                "{ready} {wait}, and the backlog grows.{}",
                self.explain_rates(&consumers)
            ),
            Diagnosis::Drains { .. } | Diagnosis::Backlog => {
                format!(
                    "{ready} {wait}, and {hold}.{}",
                    self.explain_rates(&consumers)
                )
            }
        }
    }

    /// Returns further sentences with the rates of the last minute, each after a space.
    fn explain_rates(&self, consumers: &str) -> String {
        let minute = &self.activity.minute;
        // The first interval of a burst may not have ended yet.
        if minute.published == 0.0 && minute.settled == 0.0 {
            return String::new();
        }
        let mut text = format!(
            " In the last {}, {} arrived each second, and {consumers} finished {}.",
            duration(minute.seconds),
            rate(minute.published),
            rate(minute.settled)
        );
        if let Some(seconds) = self.seconds_until_empty() {
            text += &format!(
                " At these rates, the backlog ends in {}.",
                duration(seconds)
            );
        }
        text
    }

    fn explain_undeliverable_dead_letters(&self) -> String {
        let count = self.messages.dead_letters;
        let mut text = format!(
            "{} {}, because no queue accepts dead letters from this one.",
            counted(count, "dead letter"),
            verb(count, "wait")
        );
        if self.is_full && self.settings.overflow != Overflow::DropHead {
            text.push_str(" The queue is at its length limit and rejects new messages.");
        }
        text
    }

    /// Returns the diagnosis for the management API.
    pub(super) fn explained(&self) -> ExplainedDiagnosis {
        let diagnosis = self.diagnosis();
        ExplainedDiagnosis {
            diagnosis,
            severity: diagnosis.severity(),
            explanation: self.explanation(),
            remedy: diagnosis.remedy(&self.settings),
        }
    }
}

impl Diagnosis {
    pub(super) fn severity(self) -> Severity {
        match self {
            Self::Stream | Self::Delayed | Self::Idle | Self::KeepsUp => Severity::Fine,
            Self::Backlog | Self::Drains { .. } => Severity::Notice,
            // Applications can intend an expiry, and Celery's workers hold their tasks with a countdown.
            Self::MessagesExpire | Self::UnacknowledgedBacklog => Severity::Notice,
            Self::AwaitsClaims | Self::Retries => Severity::Notice,
            Self::OldBacklog
            | Self::Grows
            | Self::BacklogExpires
            | Self::Overflows
            | Self::BusyKeys
            | Self::DropsOldest
            | Self::DropsDeadLetters
            | Self::ConsumersReject
            | Self::DeadLetters
            | Self::Replaced
            | Self::ConsumersDrained
            | Self::Paused => Severity::Warning,
            Self::NoConsumers
            | Self::NoAcknowledgements
            | Self::Requeues
            | Self::UndeliverableDeadLetters
            | Self::RejectsPublishes => Severity::Critical,
        }
    }

    /// Returns the next step for an operator, or an empty text.
    const fn remedy(self, settings: &QueueSettings) -> &'static str {
        match self {
            Self::OldBacklog | Self::Grows | Self::Backlog if settings.single_active_consumer => {
                "Make the single active consumer faster, or raise its prefetch limit if it is idle. More consumers do not help."
            }
            Self::Stream | Self::Delayed | Self::Idle | Self::KeepsUp | Self::Drains { .. } => "",
            Self::AwaitsClaims => "Other consumers get the messages after the claim timeout.",
            Self::Retries => {
                "If the number grows, check why consumers return messages, and that the dead-letter queues accept them."
            }
            Self::UndeliverableDeadLetters => {
                "Bind a queue to the dead-letter exchange, or make room in its queues. A purge deletes the dead letters, and all ready messages."
            }
            Self::DropsDeadLetters => {
                "Check that the dead-letter exchange routes them to a queue with room. Without that exchange, a quorum queue drops messages at its delivery limit."
            }
            Self::ConsumersReject => {
                "Check the log of the application. Without a dead-letter exchange, rejected messages are lost."
            }
            Self::ConsumersDrained => {
                "Start another consumer, or end the drain with `warren drain ADDRESS --end`."
            }
            Self::Paused => "Resume the queue.",
            Self::Replaced => {
                "If `warren move` was interrupted, repeat it. If consumers return the same messages again and again, close their connections."
            }
            Self::RejectsPublishes | Self::DropsOldest | Self::Overflows => {
                "Consume faster, or raise the limit. If both an argument and a policy set it, the smaller limit applies. `warren move --argument` changes an argument."
            }
            Self::DeadLetters => {
                "Start a consumer if the queue needs one. If it has failed messages that wait for no retry, read and replay them."
            }
            Self::BusyKeys => {
                "Make the work on these keys faster, or use a finer key. More consumers do not help."
            }
            Self::NoConsumers => {
                "Start a consumer, or check why its application has disconnected. A queue that only delays retries by a TTL needs none."
            }
            Self::NoAcknowledgements => {
                "This is normal for long jobs and for Celery's tasks with a countdown. Otherwise the application may hang: check its log. \
                 Closing its connection returns the messages to the queue, where its length limit applies. That also deletes an \
                 exclusive queue, or an auto-delete queue without other consumers."
            }
            Self::Requeues => {
                "After a lost connection, this ends by itself. Otherwise check the log of the application. To see the message, stop the \
                 consumers: while they hold it, the first ready message is another one. \
                 A delivery limit ends a loop of basic.reject, but not of basic.nack."
            }
            Self::MessagesExpire | Self::BacklogExpires => {
                "If that is not intended, consume faster or raise the TTL. Without a dead-letter exchange, expired messages are lost."
            }
            Self::OldBacklog => {
                "If the backlog does not end soon enough, add consumers, and check that none of them hangs."
            }
            Self::UnacknowledgedBacklog => {
                "This is normal for Celery's tasks with a countdown. Otherwise consume faster, and give the consumers a prefetch limit."
            }
            Self::Grows | Self::Backlog => {
                "If that lasts, add consumers, or raise their prefetch limit if they are idle."
            }
        }
    }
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

fn verb(count: u64, verb: &str) -> String {
    let ending = if count == 1 { "s" } else { "" };
    format!("{verb}{ending}")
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
    use warren_node::statistics::queue_history::QueuePoint;

    use super::*;

    /// Returns an interval with these rates.
    fn point(published: f32, settled: f32) -> QueuePoint {
        QueuePoint {
            published,
            settled,
            ..QueuePoint::default()
        }
    }

    /// Returns a minute of equal intervals.
    fn steady(point: QueuePoint) -> QueueActivity {
        QueueActivity::new(&[point; 12])
    }

    /// Returns a minute whose last interval differs from the others.
    fn changed(before: QueuePoint, latest: QueuePoint) -> QueueActivity {
        QueueActivity::new(&[&[before; 11][..], &[latest]].concat())
    }

    fn redeliveries(redelivered: f32, settled: f32) -> QueuePoint {
        QueuePoint {
            redelivered,
            ..point(0.0, settled)
        }
    }

    fn condition(ready: u64, unacked: u64, consumers: u64) -> QueueCondition {
        QueueCondition {
            messages: Contents {
                ready,
                unacked,
                ..Contents::default()
            },
            consumers,
            oldest_age_ms: 60_000,
            ..QueueCondition::default()
        }
    }

    #[test]
    fn backlog_without_consumers_is_critical() {
        let mut queue = condition(12_340, 0, 0);
        assert_eq!(queue.diagnosis().severity(), Severity::Critical);
        assert_eq!(
            queue.explanation(),
            "No consumer is connected, and 12,340 messages wait."
        );
        queue.activity = steady(point(2.4, 0.0));
        assert_eq!(
            queue.explanation(),
            "No consumer is connected. 12,340 messages wait, and 2.4 arrive each second."
        );
        queue.collects_dead_letters = true;
        assert_eq!(queue.diagnosis(), Diagnosis::DeadLetters);
        assert!(
            queue
                .explanation()
                .starts_with("No consumer is connected, and 12,340 messages wait.")
        );
        assert_eq!(condition(0, 0, 0).diagnosis(), Diagnosis::Idle);
    }

    #[test]
    fn messages_that_wait_for_a_retry_or_a_claim_are_named() {
        let mut queue = condition(0, 0, 1);
        queue.messages.delayed = 6_380;
        assert_eq!(queue.diagnosis(), Diagnosis::Retries);
        queue.messages.ready = 3;
        queue.absent_claimants = 2;
        assert_eq!(
            queue.explanation(),
            "The queue keeps the messages of 2 consumers until their sidecars have connected again."
        );
    }

    #[test]
    fn consumers_that_acknowledge_nothing_are_stuck_after_half_a_minute() {
        let mut queue = condition(5, 1, 1);
        queue.unsettled_ms = STUCK_MS - 1;
        assert_eq!(queue.diagnosis(), Diagnosis::Backlog);
        queue.unsettled_ms = 240_000;
        assert_eq!(
            queue.explanation(),
            "1 consumer holds 1 message and acknowledged none for 4 min."
        );
        queue.messages.ready = 0;
        assert_eq!(
            queue.diagnosis(),
            Diagnosis::KeepsUp,
            "a message may need minutes"
        );
        assert!(
            queue
                .explanation()
                .ends_with("acknowledged none for 4 min.")
        );
        queue.unsettled_ms = STUCK_ALONE_MS;
        assert_eq!(queue.diagnosis(), Diagnosis::NoAcknowledgements);
    }

    #[test]
    fn requeue_loop_is_no_hang() {
        let mut queue = condition(2, 1, 1);
        queue.unsettled_ms = 45_000;
        for (redelivered, since_ms, expected) in [
            (5.0, 200, Diagnosis::Requeues),
            (0.0, 20_000, Diagnosis::Requeues),
            (0.0, STUCK_MS, Diagnosis::NoAcknowledgements),
        ] {
            queue.activity = steady(redeliveries(redelivered, 0.0));
            queue.since_redelivery_ms = Some(since_ms);
            assert_eq!(queue.diagnosis(), expected, "{since_ms}");
        }
    }

    #[test]
    fn loop_of_the_only_message_is_found_as_early_as_with_a_backlog() {
        let mut queue = condition(0, 1, 1);
        queue.unsettled_ms = STUCK_MS;
        queue.since_redelivery_ms = Some(2_000);
        assert_eq!(queue.diagnosis(), Diagnosis::Requeues);
        queue.since_redelivery_ms = Some(STUCK_MS);
        assert_eq!(queue.diagnosis(), Diagnosis::KeepsUp, "one long job");
    }

    #[test]
    fn queue_with_a_fetched_message_is_not_called_empty() {
        assert_eq!(
            condition(0, 1, 0).explanation(),
            "No message waits. Clients without a consumer hold 1 message."
        );
    }

    #[test]
    fn busy_keys_are_named() {
        let queue = QueueCondition {
            keys: Some(KeyStatistics {
                busy: 2,
                behind: 1_200,
                busiest: vec![("c42".into(), 1_100), ("c7".into(), 100)],
            }),
            ..condition(1_201, 2, 5)
        };
        assert_eq!(queue.diagnosis(), Diagnosis::BusyKeys);
        assert_eq!(
            queue.explanation(),
            "1,200 messages wait for earlier ones with the same key: c42 (1,100), c7 (100)."
        );
    }

    #[test]
    fn backlog_is_compared_with_its_rates() {
        let mut queue = condition(6_000, 30, 3);
        assert_eq!(
            queue.explanation(),
            "6,000 messages wait, and 3 consumers hold 30 messages."
        );
        queue.activity = steady(point(120.0, 80.0));
        assert_eq!(queue.diagnosis(), Diagnosis::Grows);
        queue.activity = steady(point(80.0, 120.0));
        assert_eq!(queue.diagnosis().severity(), Severity::Notice);
        assert_eq!(
            queue.explanation(),
            "6,000 messages wait, and 3 consumers hold 30 messages. In the last 60 s, 80 arrived each second, and 3 consumers \
             finished 120. At these rates, the backlog ends in 2 min."
        );
    }

    #[test]
    fn old_backlog_is_a_warning_at_any_rates() {
        let mut queue = condition(6_000, 0, 1);
        queue.oldest_age_ms = OLD_BACKLOG_MS;
        for (published, settled) in [(0.5, 0.1), (100.0, 100.0), (0.0, 10.0), (0.0, 0.0)] {
            queue.activity = steady(point(published, settled));
            assert_eq!(queue.diagnosis(), Diagnosis::OldBacklog, "{queue:?}");
        }
        assert_eq!(
            queue.explanation(),
            "6,000 messages wait, and the oldest message in the queue arrived 5 min ago."
        );
    }

    #[test]
    fn one_long_job_is_no_old_backlog() {
        let mut queue = condition(2, 5, 5);
        queue.oldest_age_ms = OLD_BACKLOG_MS;
        queue.activity = steady(point(10.0, 10.0));
        assert_eq!(queue.diagnosis(), Diagnosis::Backlog);
    }

    #[test]
    fn short_wait_for_a_key_is_no_warning() {
        let queue = QueueCondition {
            keys: Some(KeyStatistics {
                busy: 1,
                behind: 1,
                busiest: vec![("c42".into(), 1)],
            }),
            oldest_age_ms: 50,
            ..condition(1, 1, 2)
        };
        assert_eq!(queue.diagnosis(), Diagnosis::Backlog);
    }

    #[test]
    fn one_interval_and_an_earlier_minute_are_no_trend() {
        let mut queue = condition(1_000, 1, 1);
        for (before, latest) in [
            (point(2.0, 2.0), point(4.0, 2.0)),
            (point(2.0, 2.0), point(0.0, 2.0)),
            (point(4.0, 2.0), point(0.0, 2.0)),
            (point(0.0, 2.0), point(4.0, 2.0)),
        ] {
            queue.activity = changed(before, latest);
            assert_eq!(queue.diagnosis(), Diagnosis::Backlog, "{queue:?}");
        }
    }

    #[test]
    fn backlog_of_a_few_seconds_does_not_grow() {
        let mut queue = condition(120, 10, 1);
        queue.activity = steady(point(1_002.0, 1_000.0));
        assert_eq!(queue.diagnosis(), Diagnosis::Backlog);
        queue.messages.ready = 6_000;
        assert_eq!(queue.diagnosis(), Diagnosis::Grows);
    }

    #[test]
    fn slow_consumer_has_a_rate_between_its_acknowledgements() {
        let mut queue = condition(60, 1, 1);
        let mut points = [point(1.0, 0.0); 12];
        points[9].settled = 0.2;
        queue.activity = QueueActivity::new(&points);
        assert_eq!(
            queue.explanation(),
            "60 messages wait, and the backlog grows. In the last 60 s, 1.0 arrived each second, and 1 consumer finished 0.02."
        );
    }

    #[test]
    fn consumers_behind_a_single_active_one_do_not_count() {
        let mut queue = condition(6_000, 10, 3);
        queue.settings.single_active_consumer = true;
        let explained = queue.explained();
        assert_eq!(
            explained.explanation,
            "6,000 messages wait, and 1 active consumer holds 10 messages."
        );
        assert!(explained.remedy.ends_with("More consumers do not help."));
    }

    #[test]
    fn consumers_do_not_keep_up_while_messages_overflow_or_expire() {
        let mut queue = condition(0, 0, 1);
        queue.has_expired_messages = true;
        assert_eq!(queue.diagnosis(), Diagnosis::MessagesExpire);
        queue.has_overflowed = true;
        assert_eq!(queue.diagnosis(), Diagnosis::Overflows);
        queue.consumers = 0;
        assert_eq!(queue.diagnosis(), Diagnosis::Idle, "a retry queue");
    }

    #[test]
    fn pause_does_not_hide_a_loss() {
        for (ready, has_overflowed) in [(5, true), (0, false)] {
            let mut queue = condition(ready, 0, 1);
            queue.settings.paused = true;
            queue.has_overflowed = has_overflowed;
            queue.has_expired_messages = !has_overflowed;
            assert_eq!(queue.diagnosis(), Diagnosis::Paused);
            assert!(queue.explanation().contains("Others have expired or"));
        }
    }

    #[test]
    fn missing_consumers_do_not_hide_a_length_limit() {
        let mut queue = condition(5, 0, 0);
        queue.is_full = true;
        assert!(queue.explanation().ends_with("removes the oldest one."));
    }

    #[test]
    fn backlog_that_expiry_keeps_stable_is_a_warning() {
        let mut queue = condition(18, 1, 1);
        queue.has_expired_messages = true;
        assert_eq!(queue.diagnosis().severity(), Severity::Warning);
        assert!(queue.explanation().contains("others have expired"));
    }

    #[test]
    fn backlog_in_consumers_without_a_prefetch_limit_is_found() {
        for (unacked, consumers, published, settled, expected) in [
            (6_685, 1, 6.0, 1.0, Diagnosis::UnacknowledgedBacklog),
            (6_685, 1, 0.0, 1.0, Diagnosis::UnacknowledgedBacklog),
            // Fast consumers, and many with long jobs.
            (1_000, 1, 20_100.0, 20_000.0, Diagnosis::KeepsUp),
            (1_000, 1_000, 6.0, 1.0, Diagnosis::KeepsUp),
        ] {
            let queue = QueueCondition {
                activity: steady(point(published, settled)),
                ..condition(0, unacked, consumers)
            };
            assert_eq!(queue.diagnosis(), expected, "{queue:?}");
        }
    }

    #[test]
    fn returned_messages_are_not_progress() {
        let mut queue = condition(0, 10, 1);
        queue.activity = steady(redeliveries(40.0, 0.0));
        assert_eq!(queue.diagnosis(), Diagnosis::Requeues);
        queue.activity = steady(redeliveries(40.0, 50.0));
        assert_eq!(queue.diagnosis(), Diagnosis::KeepsUp);
    }

    #[test]
    fn redeliveries_after_a_reconnect_are_no_loop() {
        let mut queue = condition(0, 1_000, 10);
        let reconnect = redeliveries(100.0, 2.0);
        let working = point(2.0, 2.0);
        for points in [&[reconnect][..], &[working, reconnect, reconnect]] {
            queue.activity = QueueActivity::new(points);
            assert_eq!(queue.diagnosis(), Diagnosis::KeepsUp);
        }
    }

    #[test]
    fn consumers_that_reject_most_messages_do_not_keep_up() {
        let mut queue = condition(0, 0, 1);
        for (rejected, settled, expected) in [
            (5.0, 100.0, Diagnosis::KeepsUp),
            (5.0, 5.0, Diagnosis::ConsumersReject),
            (0.2, 0.2, Diagnosis::ConsumersReject),
            (0.05, 0.05, Diagnosis::KeepsUp),
        ] {
            queue.activity = steady(QueuePoint {
                rejected,
                ..point(settled, settled)
            });
            assert_eq!(queue.diagnosis(), expected, "{queue:?}");
        }
    }

    #[test]
    fn full_queue_rejects_publishes_or_drops_the_oldest_message() {
        let mut queue = condition(10, 0, 1);
        queue.is_full = true;
        assert_eq!(queue.diagnosis(), Diagnosis::DropsOldest);
        queue.settings.overflow = Overflow::RejectPublish;
        assert_eq!(queue.diagnosis().severity(), Severity::Critical);
        queue.is_full = false;
        assert_eq!(queue.diagnosis(), Diagnosis::Backlog);
    }

    #[test]
    fn undeliverable_dead_letters_are_named_as_the_cause_of_a_full_queue() {
        let mut queue = condition(0, 0, 1);
        queue.messages.dead_letters = 50;
        assert_eq!(queue.diagnosis(), Diagnosis::Retries);
        queue.has_undeliverable_dead_letters = true;
        assert_eq!(queue.diagnosis().severity(), Severity::Critical);
        queue.is_full = true;
        queue.settings.overflow = Overflow::RejectPublish;
        assert_eq!(
            queue.explanation(),
            "50 dead letters wait, because no queue accepts dead letters from this one. \
             The queue is at its length limit and rejects new messages."
        );
    }
}
