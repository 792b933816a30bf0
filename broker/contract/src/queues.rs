//! Requests and responses below `/api/warren/queues`, and the paginated lists that the UI uses.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::declared::DeclaredObject;

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "{T}Page"))]
pub struct Page<T> {
    /// The items on this page.
    pub items: Vec<T>,
    /// The length of `items`.
    pub item_count: usize,
    /// Items that match the `name` filter, on all pages.
    pub filtered_count: usize,
    /// Items before the `name` filter.
    pub total_count: usize,
    /// This page's number, from 1.
    pub page: usize,
    /// The number of pages.
    pub page_count: usize,
    /// The maximum length of `items`.
    pub page_size: usize,
}

/// A page of queues with their diagnoses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueuePage {
    /// The queues.
    #[serde(flatten)]
    pub page: Page<DiagnosedQueue>,
    /// Covers the matching queues on all pages.
    pub severities: SeverityCounts,
}

/// The number of queues with each severity.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[expect(
    missing_docs,
    reason = "each field counts the severity it is named after"
)]
pub struct SeverityCounts {
    pub fine: u64,
    pub notice: u64,
    pub warning: u64,
    pub critical: u64,
}

/// A queue with its diagnosis. It also has all the fields of RabbitMQ's `/api/queues`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DiagnosedQueue {
    /// The queue's virtual host.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
    /// How the queue is doing.
    pub diagnosis: Diagnosis,
    /// Present if the operator declared the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared: Option<DeclaredObject>,
    /// RabbitMQ's fields.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// How a queue is doing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Diagnosis {
    /// The most important finding.
    pub condition: Verdict,
    /// How urgent it is.
    pub severity: Severity,
    /// The finding in words.
    pub explanation: String,
    /// What to do about it, or empty.
    pub remedy: String,
}

/// The urgency of a verdict. Lists show the highest first, and `warren doctor` fails from `Warning` on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Nothing to report.
    Fine,
    /// Messages are waiting, but nothing has failed.
    Notice,
    /// Messages were dropped, or an administrator has stopped deliveries.
    Warning,
    /// Work has stopped until somebody acts.
    Critical,
    /// A value that only a newer broker knows.
    #[serde(other)]
    #[cfg_attr(feature = "schema", schemars(skip))]
    Unknown,
}

impl fmt::Display for Severity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// The finding about a queue. If several apply, the first one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Dead letters are waiting for a queue that accepts them.
    UndeliverableDeadLetters,
    /// The queue is left over from an unfinished change of arguments.
    Replaced,
    /// The queue is full and rejects publishes.
    RejectsPublishes,
    /// An administrator has paused deliveries.
    Paused,
    /// A message keeps being redelivered.
    RedeliveryLoop,
    /// Messages are waiting, and the consumers are gone.
    NoConsumers,
    /// The queue has recently lost messages.
    DropsMessages,
    /// The queue holds dead letters.
    DeadLetters,
    /// The queue holds messages, but nobody seems to be using it.
    Parked,
    /// Messages are waiting for busy consumers.
    Backlog,
    /// Nothing to report.
    Healthy,
    /// A value that only a newer broker knows.
    #[serde(other)]
    #[cfg_attr(feature = "schema", schemars(skip))]
    Unknown,
}

impl Verdict {
    /// Returns how urgent the verdict is.
    pub fn severity(self) -> Severity {
        match self {
            Self::Healthy => Severity::Fine,
            Self::Backlog | Self::Parked | Self::DeadLetters => Severity::Notice,
            Self::DropsMessages | Self::Paused | Self::Replaced => Severity::Warning,
            Self::NoConsumers
            | Self::RedeliveryLoop
            | Self::RejectsPublishes
            | Self::UndeliverableDeadLetters => Severity::Critical,
            Self::Unknown => Severity::Unknown,
        }
    }
}

/// Why a queue could drop a message right after confirming it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DropRules {
    /// One clause for each such setting, such as "it uses deduplication". Empty if the queue keeps what it confirms.
    pub reasons: Vec<String>,
}

/// Declares a queue with other arguments in place of an existing one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplaceRequest {
    /// All arguments of the new queue.
    pub arguments: BTreeMap<String, Value>,
    /// Confirms that no new messages can overtake or push out the old ones.
    #[serde(default)]
    pub publishers_are_stopped: bool,
}

/// The result of a replacement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Replaced {
    /// The name under which the old queue keeps its messages and consumers.
    pub replaced: String,
}

/// A binding, as in RabbitMQ's `/api/bindings`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Binding {
    /// The virtual host.
    pub vhost: String,
    /// The exchange that messages come from.
    pub source: String,
    /// The queue or exchange that they go to.
    pub destination: String,
    /// `queue` or `exchange`.
    pub destination_type: String,
    /// The binding key.
    pub routing_key: String,
    /// The binding's arguments.
    pub arguments: Value,
    /// Identifies the binding in the paths of `/api/bindings`.
    pub properties_key: String,
}
