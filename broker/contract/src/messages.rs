//! Reading, searching, replaying, moving and discarding the messages of a queue.
//!
//! To act on particular messages, a client goes through these routes below `/api/warren/queues/{vhost}/{queue}`:
//!
//! 1. `GET search` returns the IDs of the matching messages, one [`SearchStep`] at a time.
//! 2. `GET messages?ids=…` returns a [`PeekedMessage`] for each ID that is still in the queue.
//! 3. `POST replay`, `move` or `discard` takes up to [`MAX_IDS`] IDs, and reports an [`Outcome`].
//!
//! Repeating the last step after an error or a failover is safe, because an ID never refers to another message. The
//! exception is a broker that was restored from a backup, so search again after a restore.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The maximum number of IDs in a request to replay, move or discard messages.
pub const MAX_IDS: usize = 1_000;

/// A ready message, read without consuming it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PeekedMessage {
    /// The position among the ready messages, from 0. Absent if the message was requested by its ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<u64>,
    /// Identifies the message for as long as it is in this queue, even across restarts and failovers.
    pub id: String,
    /// Present if the message has an `x-death` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub death: Option<Death>,
    /// The count that delivery limits apply to.
    pub delivery_count: u64,
    /// The offset, if the queue is a stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// On request: each header's name, type and exact text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub typed_headers: Option<Vec<Value>>,
    /// The message itself.
    #[serde(flatten)]
    pub content: MessageContent,
}

/// A message in the format of RabbitMQ's `POST /api/queues/{vhost}/{queue}/get`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MessageContent {
    /// The exchange it was published to.
    pub exchange: String,
    /// The routing key it was published with.
    pub routing_key: String,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// The AMQP properties, including the headers.
    pub properties: Value,
    /// The body, cut to `truncate` bytes.
    pub payload: String,
    /// The size of the whole body.
    pub payload_bytes: u64,
    /// `string` or `base64`.
    pub payload_encoding: String,
}

/// Why, where and when a message was dead-lettered, according to the newest entry of its `x-death` header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Death {
    /// Why the message left its source queue.
    pub reason: DeathReason,
    /// The source queue.
    pub source: String,
    /// When it first left that queue for this reason, in Unix seconds.
    pub time: u64,
    /// How often consumers rejected or failed the message before it got here.
    pub attempts: u64,
    /// Why the last attempt failed, such as `exit code 3` or `HTTP 500`, according to the `x-last-failure` header. Only
    /// Warren's own workers report this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// False if this broker didn't dead-letter the message itself, as after a migration. Such a message can be moved,
    /// but not replayed.
    pub replayable: bool,
}

/// Why a message was dead-lettered, with the names of the `x-death` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum DeathReason {
    /// A consumer rejected it without requeuing.
    Rejected,
    /// Its TTL ran out.
    Expired,
    /// The queue was over its length limit.
    Maxlen,
    /// It was redelivered more often than the delivery limit allows.
    DeliveryLimit,
    /// A value that only a newer broker knows.
    #[serde(other)]
    #[cfg_attr(feature = "schema", schemars(skip))]
    Unknown,
}

impl DeathReason {
    /// All known reasons.
    pub const ALL: [Self; 4] = [
        Self::Rejected,
        Self::Expired,
        Self::Maxlen,
        Self::DeliveryLimit,
    ];

    /// Returns the name in the `x-death` header.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Expired => "expired",
            Self::Maxlen => "maxlen",
            Self::DeliveryLimit => "delivery_limit",
            Self::Unknown => "unknown",
        }
    }

    /// Looks up a reason by its name in the `x-death` header.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.name() == name)
    }
}

impl fmt::Display for DeathReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

/// The matches in one part of a queue. A search is a series of short requests, so the client can show progress and stop
/// at any time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SearchStep {
    /// The IDs of the matching messages, in delivery order.
    pub ids: Vec<String>,
    /// The matching dead letters, counted by reason, source queue and last failure.
    pub groups: Vec<DeathGroup>,
    /// The number of messages that this step examined.
    pub scanned: u64,
    /// The number of ready messages in the whole queue.
    pub total: u64,
    /// Pass this as `cursor` to continue. Absent when the search is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The number of dead letters with the same reason, source queue and last failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeathGroup {
    /// Why they were dead-lettered.
    pub reason: DeathReason,
    /// The queue that they came from.
    pub source: String,
    /// Why their last attempt failed, if a worker reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The number of messages.
    pub count: u64,
}

/// Moves dead letters back to the queues that they came from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplayRequest {
    /// Up to 1,000 message IDs.
    pub ids: Vec<String>,
}

/// Moves messages to the end of another queue. Set either `ids` or `count`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MoveRequest {
    /// Up to 1,000 message IDs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ids: Option<Vec<String>>,
    /// The number of messages to take from the head of the queue, from 1 to 1,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<i64>,
    /// A queue in the same virtual host.
    pub destination: String,
}

/// Deletes messages without dead-lettering them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DiscardRequest {
    /// Up to 1,000 message IDs.
    pub ids: Vec<String>,
}

/// The result of a replay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Replayed {
    /// The number of messages replayed.
    pub replayed: u64,
    /// What happened to the other IDs.
    #[serde(flatten)]
    pub outcome: Outcome,
}

/// The result of a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Moved {
    /// The number of messages moved.
    pub moved: u64,
    /// What happened to the other IDs.
    #[serde(flatten)]
    pub outcome: Outcome,
}

/// The result of a discard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Discarded {
    /// The number of messages deleted.
    pub discarded: u64,
    /// What happened to the other IDs.
    #[serde(flatten)]
    pub outcome: Outcome,
}

/// The requested IDs that a replay, move or discard did not act on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Outcome {
    /// Messages that are gone or can't be replayed. Sending their IDs again won't help.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Skipped>,
    /// IDs to send again, because the request ran out of time or hit an error that the next request will report.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remaining: Vec<String>,
}

/// A requested message that was left alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Skipped {
    /// The message's ID.
    pub id: String,
    /// A sentence that says why. It doesn't mention the ID, so clients can group messages by it.
    pub reason: String,
}

/// One line of `GET tail`, which streams copies of the messages that are routed to a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TailLine {
    /// Absent in keepalive lines, which are sent right at the start and then every second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<MessageContent>,
    /// The number of messages left out since the previous line, because the reader was too slow.
    pub missed: u64,
}
