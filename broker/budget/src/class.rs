//! What memory is charged for, and how much each purpose may have.
//!
//! A class always gets its *guaranteed* share, so that consumers and administrators can dig a full
//! node out. Beyond that it competes with the others for free memory, up to its *ceiling*. The
//! ceilings may overlap because free memory is counted only once, but the guarantees have to add up.

use crate::level::FULL;

/// A purpose for which memory is charged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Connections, channels and consumers, including their TLS buffers and arguments. When it runs
    /// out, new ones are refused.
    Connections,
    /// Partly received messages, open transactions and lists of unacknowledged deliveries. Only the
    /// client can release these, so the largest holders are disconnected.
    IncompleteInput,
    /// Bytes read from a client that then had to wait. Socket reads get smaller.
    UnprocessedInput,
    /// Publishes on their way to busy queues. Publishers wait.
    Publishes,
    /// Deliveries and replies that clients haven't read. Messages stay in their queues, and unread
    /// output moves to disk. If that is impossible, the largest holders are disconnected.
    Output,
    /// Large dead letters on their way to the next queue. They wait in their source queues.
    DeadLetters,
    /// Messages held by shovels. They wait at the source.
    Shovels,
    /// API requests, migrations, restores and compaction. They wait, or fail with status 503.
    Tasks,
    /// Password hashes and small compactions, without which nobody could free memory or disk space.
    /// They wait.
    Essential,
}

/// The limits of a class. Shares are in thousandths of the memory limit.
pub(crate) struct Limits {
    pub(crate) guaranteed: u64,
    pub(crate) ceiling: u64,
    pub(crate) priority: Priority,
}

/// How full the node may be for a class to grow beyond its guaranteed share.
#[derive(Clone, Copy)]
pub(crate) enum Priority {
    /// Up to the hard stop, counting the backlog reserve. For memory that stays in use. Socket buffers
    /// don't count, because the node resets sockets to make way.
    Low,
    /// Up to the hard stop.
    Normal,
    /// Until the node is full. For work that frees memory.
    High,
}

impl Class {
    /// All classes, in the order of their declaration.
    pub const ALL: [Self; 9] = [
        Self::Connections,
        Self::IncompleteInput,
        Self::UnprocessedInput,
        Self::Publishes,
        Self::Output,
        Self::DeadLetters,
        Self::Shovels,
        Self::Tasks,
        Self::Essential,
    ];

    pub(crate) const fn limits(self) -> Limits {
        let (guaranteed, ceiling, priority) = match self {
            Self::Connections => (0, 300, Priority::Low),
            Self::IncompleteInput => (22, 167, Priority::Normal),
            Self::UnprocessedInput => (0, 100, Priority::Normal),
            Self::Publishes => (2, 60, Priority::Normal),
            Self::Output => (12, 250, Priority::High),
            Self::DeadLetters => (0, 60, Priority::High),
            Self::Shovels => (0, 125, Priority::Low),
            Self::Tasks => (6, 500, Priority::Normal),
            // The guarantee covers one password hash on the smallest supported broker.
            Self::Essential => (38, 500, Priority::High),
        };
        Limits {
            guaranteed,
            ceiling,
            priority,
        }
    }

    /// Returns whether the class is charged ahead of its allocations, so that the last measurement
    /// may be missing any of it.
    pub(crate) const fn is_charged_in_advance(self) -> bool {
        matches!(
            self,
            Self::DeadLetters | Self::Shovels | Self::Tasks | Self::Essential
        )
    }

    /// Returns the name used in metrics and in the management API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::IncompleteInput => "incomplete_input",
            Self::UnprocessedInput => "unprocessed_input",
            Self::Publishes => "publishes",
            Self::Output => "output",
            Self::DeadLetters => "dead_letters",
            Self::Shovels => "shovels",
            Self::Tasks => "tasks",
            Self::Essential => "essential",
        }
    }
}

const _: () = {
    let mut total = FULL;
    let mut index = 0;
    while index < Class::ALL.len() {
        assert!(Class::ALL[index] as usize == index);
        total += Class::ALL[index].limits().guaranteed;
        index += 1;
    }
    assert!(total <= 1_000, "the guarantees must fit into a full node");
};
