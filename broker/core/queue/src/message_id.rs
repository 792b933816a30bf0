//! Identifies queued messages outside the shard, so that an administrator can select them.

use core::fmt;
use core::str::FromStr;

use warren_model::QueueId;

use super::Queue;

/// Identifies a message for as long as it is in its queue. Only a restore from a backup can give the ID to another one.
///
/// The text form is the variant's numbers, joined by hyphens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MessageId {
    /// A logged message. Its ID is the same on every node, so it survives restarts and failovers.
    Logged {
        /// The queue.
        queue: QueueId,
        /// The message's sequence number, or its offset in a stream.
        sequence: u64,
    },
    /// A transient message, which lasts no longer than its position does.
    Transient(Cursor),
}

/// A position in a queue. A restart renumbers the positions, so it is only valid in the shard that issued it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cursor {
    pub(super) queue: QueueId,
    /// Start time of the shard.
    pub(super) started_ms: u64,
    pub(super) position: u64,
}

/// The error for text that is not a [`MessageId`] or a [`Cursor`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MalformedId;

impl Queue {
    /// Returns the ID of the message at `position`.
    pub(super) fn message_id(&self, position: u64, started_ms: u64) -> MessageId {
        let sequence = match self.stream {
            Some(_) => Some(position),
            None => self.store.sequence_of(position),
        };
        let queue = self.id;
        match sequence {
            Some(sequence) => MessageId::Logged { queue, sequence },
            None => MessageId::Transient(self.cursor(position, started_ms)),
        }
    }

    pub(super) fn cursor(&self, position: u64, started_ms: u64) -> Cursor {
        Cursor {
            queue: self.id,
            started_ms,
            position,
        }
    }

    /// Returns whether this queue issued `cursor` since the shard started.
    pub(super) fn has_issued(&self, cursor: Cursor, started_ms: u64) -> bool {
        cursor == self.cursor(cursor.position, started_ms)
    }

    /// Returns the position that an ID refers to. The message there may have been delivered or removed.
    pub(super) fn position_of_id(&self, id: MessageId, started_ms: u64) -> Option<u64> {
        let position = match id {
            MessageId::Logged { sequence, .. } if self.stream.is_some() => sequence,
            MessageId::Logged { sequence, .. } => self.store.position_of(sequence)?,
            MessageId::Transient(cursor) => cursor.position,
        };
        // This rules out IDs from other queues, and those of transient messages from before a restart.
        (self.message_id(position, started_ms) == id).then_some(position)
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Logged { queue, sequence } => write!(formatter, "{}-{sequence}", queue.0),
            Self::Transient(cursor) => cursor.fmt(formatter),
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            queue,
            started_ms,
            position,
        } = self;
        write!(formatter, "{}-{started_ms}-{position}", queue.0)
    }
}

impl FromStr for MessageId {
    type Err = MalformedId;

    fn from_str(text: &str) -> Result<Self, MalformedId> {
        let (queue, rest) = text.split_once('-').ok_or(MalformedId)?;
        let queue = QueueId(number(queue)?);
        Ok(match rest.split_once('-') {
            None => Self::Logged {
                queue,
                sequence: number(rest)?,
            },
            Some((started_ms, position)) => Self::Transient(Cursor {
                queue,
                started_ms: number(started_ms)?,
                position: number(position)?,
            }),
        })
    }
}

impl FromStr for Cursor {
    type Err = MalformedId;

    fn from_str(text: &str) -> Result<Self, MalformedId> {
        match text.parse()? {
            MessageId::Transient(cursor) => Ok(cursor),
            MessageId::Logged { .. } => Err(MalformedId),
        }
    }
}

fn number<T: FromStr>(text: &str) -> Result<T, MalformedId> {
    text.parse().map_err(|_| MalformedId)
}
