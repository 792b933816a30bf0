//! The request and the progress report for restoring queues from the backup while the broker stays online.

use serde::{Deserialize, Serialize};

/// `POST` takes a [`Selection`]. Both `POST` and `GET` return the [`Report`].
pub const PATH: &str = "/api/warren/backup/queue-restore";

/// What to restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", schemars(rename = "RestoreSelection"))]
pub struct Selection {
    /// The virtual host.
    pub vhost: String,
    /// The queue. By default, all queues of the virtual host.
    pub queue: Option<String>,
    /// The point in time, in RFC 3339.
    pub time: String,
    /// Also restores into queues that aren't empty.
    #[serde(default)]
    pub append: bool,
    /// To resume an interrupted restore: the `handled` of its report.
    #[serde(default)]
    pub skip: u64,
    /// Fails unless the recovery point has this many messages. Use it with `skip`.
    pub total: Option<u64>,
    /// Resets each message's TTL, instead of keeping the time it had left.
    #[serde(default)]
    pub renew_ttl: bool,
    /// Carries on where messages would be lost, for example because of corrupt backup objects.
    #[serde(default)]
    pub accept_loss: bool,
}

/// The progress of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "RestoreReport"))]
pub struct Report {
    /// Unique to this restore.
    pub id: String,
    /// The virtual host.
    pub vhost: String,
    /// To resume a failed restore, repeat this with `handled` as `skip`, and with `total`.
    #[cfg_attr(feature = "schema", schemars(with = "Selection"))]
    // Not a `Selection`, which would reject the fields that a newer broker adds.
    pub request: serde_json::Value,
    /// Whether the restore has ended.
    pub state: State,
    /// Why it failed.
    pub reason: Option<String>,
    /// The restored recovery point, in RFC 3339.
    pub time: Option<String>,
    /// Messages that a repeated restore can skip.
    pub handled: u64,
    /// Messages in the selected queues at the recovery point.
    pub total: Option<u64>,
    /// The queues that had messages.
    pub queues: Vec<RestoredQueue>,
    /// The corrupt objects that were skipped.
    pub lost: Vec<String>,
    /// The first of the deleted bindings that weren't restored because both of their ends still exist.
    pub omitted_bindings: Vec<serde_json::Value>,
}

/// Whether a restore has ended. There is no catch-all variant: a client must not guess whether the messages are back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "schema", schemars(rename = "RestoreState"))]
pub enum State {
    /// Messages are being published.
    Running,
    /// All messages were handled.
    Done,
    /// The restore stopped early.
    Failed,
}

/// The message counts of one queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RestoredQueue {
    /// The queue's name.
    pub name: String,
    /// Messages that the queue has confirmed.
    pub restored: u64,
    /// Messages lost to corruption.
    pub corrupt: u64,
}

impl Report {
    /// Returns the report of a restore that has just started.
    pub fn new(id: String, request: &Selection) -> Self {
        Self {
            id,
            vhost: request.vhost.clone(),
            request: serde_json::json!(request),
            state: State::Running,
            reason: None,
            time: None,
            handled: request.skip,
            total: request.total,
            queues: Vec::new(),
            lost: Vec::new(),
            omitted_bindings: Vec::new(),
        }
    }

    /// Counts messages of the queue that is being restored.
    pub fn count(&mut self, restored: u64, corrupt: u64) {
        self.handled += restored + corrupt;
        if let Some(queue) = self.queues.last_mut() {
            queue.restored += restored;
            queue.corrupt += corrupt;
        }
    }
}

impl RestoredQueue {
    /// Returns the counts before the first message.
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            restored: 0,
            corrupt: 0,
        }
    }
}
