//! Selects the queues of the source that move now.
//!
//! Applications work on both brokers while the migration runs. Messages stay while consumers of the source need them. Consumers
//! switch first, and publishers later.

use super::source::SourceQueue;
use crate::limits::MIGRATION_MOVES;
use crate::shovel::{Blockage, State};

/// Progress of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Applications still consume from the source.
    Waiting,
    Moving,
    /// The source has no messages. New ones move at once.
    Drained,
    /// Contains the reason. The broker tries again.
    Failed(String),
}

impl Progress {
    /// Returns the name in the management API.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Moving => "moving",
            Self::Drained => "drained",
            Self::Failed(_) => "failed",
        }
    }
}

/// Polls of the source for which a queue must have been without consumers, after it has had some. They are five seconds apart.
///
/// Consumers that restart or reconnect would otherwise lose messages to this broker, where no application consumes them yet.
const POLLS_WITHOUT_CONSUMERS: u32 = 12;

/// Decides whether the messages of one queue move.
#[derive(Debug, Default)]
pub(super) struct QueuePlan {
    /// Polls after which the consumers of the source count as gone.
    polls_left: u32,
}

impl QueuePlan {
    /// Records a poll of the source, and returns whether the messages should move. `is_consumed_here`: an application consumes the
    /// queue with the same name in this broker.
    pub(super) fn should_move(&mut self, source: &SourceQueue, is_consumed_here: bool) -> bool {
        self.polls_left = match source.is_consumed {
            true => POLLS_WITHOUT_CONSUMERS,
            false => self.polls_left.saturating_sub(1),
        };
        // Consumers of a stream do not take messages away from each other.
        source.is_stream() || self.polls_left == 0 || is_consumed_here
    }
}

/// Returns whether a queue gets or keeps a move while `others` have one. Beyond half of the limit, empty queues have none.
pub(super) fn has_slot(source: &SourceQueue, others: usize) -> bool {
    let limit = match source.messages {
        Some(0) => MIGRATION_MOVES / 2,
        _ => MIGRATION_MOVES,
    };
    others < limit && !source.auto_delete
}

/// Returns the progress of a queue whose messages should move. `state`: what its move is doing; `None` if it has no slot.
pub(super) fn progress(source: &SourceQueue, state: Option<&State>) -> Progress {
    let is_drained = match state {
        Some(State::Terminated(reason)) => return Progress::Failed(reason.clone()),
        Some(State::Running(running)) if running.blockage == Some(Blockage::Refused) => {
            let reason =
                "the queue in this broker is full; consume its messages, or raise its length limit";
            return Progress::Failed(reason.to_owned());
        }
        None if source.auto_delete && source.messages > Some(0) => {
            let reason = "the old broker would delete this auto-delete queue if a move is interrupted; consume its messages there";
            return Progress::Failed(reason.to_owned());
        }
        Some(State::Starting) => false,
        Some(State::Running(running)) if source.is_stream() => {
            running.pending == 0 && source.messages.is_some_and(|all| running.forwarded >= all)
        }
        Some(State::Running(running)) => running.pending == 0 && source.messages == Some(0),
        None => source.messages == Some(0),
    };
    if is_drained {
        Progress::Drained
    } else {
        Progress::Moving
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(kind: &str, is_consumed: bool) -> SourceQueue {
        SourceQueue {
            kind: kind.to_owned(),
            is_consumed,
            messages: Some(5),
            ..SourceQueue::default()
        }
    }

    #[test]
    fn messages_stay_while_applications_consume_them_at_the_source() {
        for (kind, is_consumed, is_consumed_here, expected) in [
            ("classic", false, false, true),
            ("classic", true, false, false),
            ("quorum", true, true, true),
            ("stream", true, false, true),
        ] {
            let source = queue(kind, is_consumed);
            let moves = QueuePlan::default().should_move(&source, is_consumed_here);
            assert_eq!(moves, expected, "{source:?}, {is_consumed_here}");
        }
    }

    #[test]
    fn consumers_of_the_source_have_a_minute_to_return() {
        let mut plan = QueuePlan::default();
        assert!(!plan.should_move(&queue("classic", true), false));
        let first = (1..).find(|_| plan.should_move(&queue("classic", false), false));
        assert_eq!(first, Some(12));
        assert!(!plan.should_move(&queue("classic", true), false));
        assert!(plan.should_move(&queue("classic", false), true));
    }

    #[test]
    fn auto_delete_queue_gets_no_consumer() {
        let source = SourceQueue {
            auto_delete: true,
            ..queue("classic", false)
        };
        assert!(!has_slot(&source, 0));
        assert_eq!(progress(&source, None).name(), "failed");
    }

    #[test]
    fn queue_without_a_count_is_not_drained() {
        let with = |messages| SourceQueue {
            messages,
            ..queue("classic", false)
        };
        assert_eq!(progress(&with(None), None), Progress::Moving);
        assert_eq!(progress(&with(Some(0)), None), Progress::Drained);
    }

    #[test]
    fn empty_queues_leave_slots_for_those_with_messages() {
        let empty = SourceQueue {
            messages: Some(0),
            ..queue("classic", false)
        };
        assert!(has_slot(&empty, 249) && !has_slot(&empty, 250));
        let full = queue("classic", false);
        assert!(has_slot(&full, 499) && !has_slot(&full, 500));
    }
}
