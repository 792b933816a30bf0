//! The request and the progress of a restore of queues.

use serde::{Deserialize, Serialize};

/// The body of the request for a restore.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Selection {
    pub(crate) vhost: String,
    pub(crate) queue: Option<String>,
    /// In RFC 3339.
    pub(crate) time: String,
    /// True to add the messages to queues that are not empty.
    #[serde(default)]
    pub(crate) append: bool,
    /// Number of messages that an interrupted restore has handled.
    #[serde(default)]
    pub(crate) skip: u64,
    /// Number of messages that the moment had for that restore.
    pub(crate) total: Option<u64>,
    /// True to give messages their whole time to live instead of the rest.
    #[serde(default)]
    pub(crate) renew_ttl: bool,
    #[serde(default)]
    pub(crate) accept_loss: bool,
}

/// The progress, as the API returns it.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// Differs between any two restores.
    id: String,
    vhost: String,
    /// With `handled` as `skip` and with `total`, this request continues a failed restore.
    request: Selection,
    pub(crate) state: State,
    /// The reason of a failure.
    pub(crate) reason: Option<String>,
    /// The restored moment, in RFC 3339.
    pub(crate) time: Option<String>,
    /// Number of messages that a repeated restore can skip.
    pub(crate) handled: u64,
    /// Number of messages that the selected queues had at the moment.
    pub(crate) total: Option<u64>,
    /// The queues that had messages.
    pub(crate) queues: Vec<RestoredQueue>,
    /// The damaged objects that are omitted.
    pub(crate) lost: Vec<String>,
    /// The first bindings of the moment that stay missing, because both of their ends exist.
    pub(crate) omitted_bindings: Vec<serde_json::Value>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum State {
    Running,
    Done,
    Failed,
}

/// The numbers of messages of one queue.
#[derive(Debug, Serialize)]
pub(crate) struct RestoredQueue {
    name: String,
    /// The queue has confirmed them.
    restored: u64,
    /// They were in damaged objects.
    damaged: u64,
}

impl Report {
    pub(crate) fn new(id: String, request: &Selection) -> Self {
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
    pub(crate) fn count(&mut self, restored: u64, damaged: u64) {
        self.handled += restored + damaged;
        if let Some(queue) = self.queues.last_mut() {
            queue.restored += restored;
            queue.damaged += damaged;
        }
    }
}

impl RestoredQueue {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            restored: 0,
            damaged: 0,
        }
    }
}
