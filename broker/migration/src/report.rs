//! The status of a migration in the management API.

use std::collections::BTreeSet;
use std::fmt::Display;

use serde::Serialize;

use crate::state::{Phase, State, Step};

/// Names in one warning.
const LISTED_NAMES: usize = 10;

/// The results of the last pass. A restart forgets them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Report {
    /// The step that the pass has found complete.
    pub(crate) completed: Option<Step>,
    /// The reason why the step does not advance.
    pub(crate) problem: Option<String>,
    /// See [`Status::lockout_ended`].
    pub(crate) lockout_ended: bool,
    /// See [`Status::undo_blocker`].
    pub(crate) undo_blocker: Option<String>,
    pub(crate) queues: Vec<QueueStatus>,
}

/// The progress of one queue.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct QueueStatus {
    pub(crate) vhost: String,
    pub(crate) name: String,
    pub(crate) state: QueueState,
    /// Messages that have not moved. `None`: the queue does not answer.
    pub(crate) messages: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum QueueState {
    /// The switch has not begun, or the messages are unacknowledged or delayed.
    Waiting,
    Moving,
    Moved,
    /// The migration tries again.
    Failed,
    /// The queue has messages that the other broker refuses. The migration tries again.
    SetAside,
}

impl QueueStatus {
    /// Returns the status of a delayed exchange. Its messages move when they are due.
    pub(crate) fn of_delayed_exchange(vhost: &str, name: &str, messages: u64) -> Self {
        Self {
            vhost: vhost.to_owned(),
            name: name.to_owned(),
            state: QueueState::Waiting,
            messages: Some(messages),
            reason: Some(
                "this exchange delays the messages; they move when they are due".to_owned(),
            ),
        }
    }

    pub(crate) fn label(&self) -> String {
        format!("{} in {}", self.name, self.vhost)
    }
}

impl Report {
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.iter().all(|it| it.state == QueueState::Moved)
    }

    /// Returns the problem, or the reason of the first queue that does not move.
    pub(crate) fn failure(&self) -> Option<String> {
        if self.problem.is_some() {
            return self.problem.clone();
        }
        let queue = self
            .queues
            .iter()
            .find(|it| matches!(it.state, QueueState::Failed | QueueState::SetAside))?;
        Some(format!(
            "the messages of queue {} do not move: {}",
            queue.label(),
            queue.reason.as_ref()?
        ))
    }
}

/// The broker that admits the clients of the virtual hosts.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Serving {
    Source,
    Neither,
    Destination,
}

/// A migration in the management API.
#[derive(Debug, Serialize)]
pub struct Status {
    /// See [`State::revision`].
    revision: String,
    source: String,
    message_queue: Option<String>,
    vhosts: BTreeSet<String>,
    /// Only selected virtual hosts move.
    partial: bool,
    /// The source no longer admits the movers, so it may serve again.
    lockout_ended: bool,
    /// A reason against an undo, such as a connection between virtual hosts that it would cut.
    undo_blocker: Option<String>,
    managed_by: Option<String>,
    step: Step,
    phase: Phase,
    serving: Serving,
    /// See [`State::max_pause_seconds`].
    max_pause_seconds: u32,
    /// The step has reached its goal.
    complete: bool,
    problem: Option<String>,
    warnings: Vec<String>,
    /// Messages that have disappeared with their queue, or after a failure.
    losses: Vec<String>,
    queues: Vec<QueueStatus>,
}

impl Status {
    pub(crate) fn new(state: State, report: Report) -> Self {
        let step = state.phase.step();
        Self {
            revision: state.revision(),
            serving: match state.phase {
                Phase::Draining | Phase::Switched | Phase::Finished => Serving::Destination,
                _ if state.does_source_serve() => Serving::Source,
                _ => Serving::Neither,
            },
            source: state.settings.management_uri,
            message_queue: state.settings.message_queue,
            vhosts: state.vhosts,
            partial: !state.settings.vhosts.is_empty(),
            lockout_ended: report.lockout_ended,
            undo_blocker: report.undo_blocker,
            managed_by: state.managed_by,
            step,
            phase: state.phase,
            max_pause_seconds: state.max_pause_seconds,
            complete: report.completed == Some(step)
                || matches!(state.phase, Phase::Undone | Phase::Finished),
            problem: report.problem,
            warnings: [state.earlier_losses, state.warnings].concat(),
            losses: state.switch.losses,
            queues: report.queues,
        }
    }
}

/// Lists the first names in quotes, and counts the others.
pub(crate) fn names(all: impl IntoIterator<Item = impl Display>) -> String {
    let mut all = all.into_iter();
    let first: Vec<_> = all
        .by_ref()
        .take(LISTED_NAMES)
        .map(|name| format!("'{name}'"))
        .collect();
    match all.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
