//! The results of the last pass. They are kept in memory only.

use warren_contract::migration::{QueueState, QueueStatus, RiskFinding, Step};

use crate::names::{label, list};

/// The volatile part of the migration's status.
#[derive(Debug, Clone, Default)]
pub(crate) struct Report {
    /// The step that the pass found complete.
    pub(crate) completed: Option<Step>,
    /// Why the step is stuck.
    pub(crate) problem: Option<String>,
    /// The source rejected the migration's user.
    pub(crate) is_access_revoked: bool,
    pub(crate) risks: Vec<RiskFinding>,
    pub(crate) queues: Vec<QueueStatus>,
}

impl Report {
    /// Returns whether all messages have moved.
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.iter().all(|it| it.state == QueueState::Moved)
    }

    /// Returns the problem, or else why the first stuck queue doesn't move.
    pub(crate) fn failure(&self) -> Option<String> {
        match &self.problem {
            Some(problem) => Some(problem.clone()),
            None => self.queues.iter().find_map(QueueStatus::failure),
        }
    }

    /// Describes the messages that haven't moved, and why.
    pub(crate) fn remainder(&self) -> String {
        let mut remaining = Vec::new();
        for queue in &self.queues {
            let label = label(&queue.vhost, &queue.name);
            match queue.messages {
                Some(0) => {}
                Some(messages) => remaining.push(format!("{label} ({messages})")),
                None => remaining.push(format!("{label} (not counted)")),
            }
        }
        let mut parts = Vec::new();
        if !remaining.is_empty() {
            parts.push(format!("messages remain in {}", list(remaining)));
        }
        parts.extend(self.failure());
        if parts.is_empty() {
            return "no messages are known to remain".to_owned();
        }
        parts.join("; ")
    }
}

/// Returns the status of a delayed exchange that holds `messages`.
pub(crate) fn delayed_exchange(vhost: &str, name: &str, messages: u64) -> QueueStatus {
    QueueStatus {
        vhost: vhost.to_owned(),
        name: name.to_owned(),
        state: QueueState::Waiting,
        messages: Some(messages),
        reason: Some(
            "this exchange delays its messages, so they move when they are due".to_owned(),
        ),
    }
}
