//! The request and the progress of a restore of queues.

use serde::{Deserialize, Serialize};

/// The body of the request for a restore.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    pub(super) vhost: String,
    pub(super) queue: Option<String>,
    /// In RFC 3339.
    pub(super) time: String,
    /// True to add the messages to queues that are not empty.
    #[serde(default)]
    pub(super) append: bool,
    /// Number of messages that an interrupted restore has handled.
    #[serde(default)]
    pub(super) skip: u64,
    /// Number of messages that the moment had for that restore.
    pub(super) total: Option<u64>,
    /// True to give messages their whole time to live instead of the rest.
    #[serde(default)]
    pub(super) renew_ttl: bool,
    #[serde(default)]
    pub(super) accept_loss: bool,
}

/// The progress, as the API returns it.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// Differs between any two restores.
    id: String,
    vhost: String,
    /// With `handled` as `skip` and with `total`, this request continues a failed restore.
    request: Selection,
    pub(super) state: State,
    /// The reason of a failure.
    pub(super) reason: Option<String>,
    /// The restored moment, in RFC 3339.
    pub(super) time: Option<String>,
    /// Number of messages that a repeated restore can skip.
    pub(super) handled: u64,
    /// Number of messages that the selected queues had at the moment.
    pub(super) total: Option<u64>,
    /// The queues that had messages.
    pub(super) queues: Vec<RestoredQueue>,
    /// The damaged objects that are omitted.
    pub(super) lost: Vec<String>,
    /// The first bindings of the moment that stay missing, because both of their ends exist.
    pub(super) omitted_bindings: Vec<serde_json::Value>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Running,
    Done,
    Failed,
}

/// The numbers of messages of one queue.
#[derive(Debug, Serialize)]
pub(super) struct RestoredQueue {
    name: String,
    /// The queue has confirmed them.
    restored: u64,
    /// They were in damaged objects.
    damaged: u64,
}

impl Report {
    pub(super) fn new(id: String, request: &Selection) -> Self {
        Self {
            id,
            vhost: request.vhost.clone(),
            request: request.clone(),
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

    /// Adds messages of the last queue.
    pub(super) fn count(&mut self, restored: u64, damaged: u64) {
        self.handled += restored + damaged;
        if let Some(queue) = self.queues.last_mut() {
            queue.restored += restored;
            queue.damaged += damaged;
        }
    }
}

impl RestoredQueue {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            restored: 0,
            damaged: 0,
        }
    }
}
