//! Queue types that clients can declare.

use super::arguments::lookup;

/// A queue type that clients can declare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueType {
    /// `classic`
    Classic,
    /// `quorum`
    Quorum,
    /// `stream`
    Stream,
}

impl QueueType {
    /// The argument that selects the type.
    pub(super) const ARGUMENT: &'static str = "x-queue-type";

    const ALL: [Self; 3] = [Self::Classic, Self::Quorum, Self::Stream];

    /// The value of `x-queue-type`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }

    /// The type with this `x-queue-type` value; `None` if there is no such type.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|queue_type| queue_type.name() == name)
    }

    /// RabbitMQ's module name, which appears in its error texts.
    pub(super) const fn module(self) -> &'static str {
        match self {
            Self::Classic => "rabbit_classic_queue",
            Self::Quorum => "rabbit_quorum_queue",
            Self::Stream => "rabbit_stream_queue",
        }
    }

    /// Returns the type of a queue with these arguments. An invalid value means classic;
    /// declarations reject it earlier.
    pub(super) fn of(arguments: &[u8]) -> Self {
        lookup(arguments, Self::ARGUMENT)
            .and_then(|value| value.as_str())
            .and_then(Self::from_name)
            .unwrap_or(Self::Classic)
    }
}

/// A set of queue types.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QueueTypes(u8);

impl QueueTypes {
    pub(super) const CLASSIC: Self = Self(1 << QueueType::Classic as u8);
    pub(super) const QUORUM: Self = Self(1 << QueueType::Quorum as u8);
    pub(super) const STREAM: Self = Self(1 << QueueType::Stream as u8);
    pub(super) const CLASSIC_AND_QUORUM: Self = Self(Self::CLASSIC.0 | Self::QUORUM.0);
    pub(super) const ALL: Self = Self(Self::CLASSIC_AND_QUORUM.0 | Self::STREAM.0);

    /// True if the set has this type.
    pub(super) const fn contains(self, queue_type: QueueType) -> bool {
        self.0 & 1 << queue_type as u8 != 0
    }

    /// The types in the set.
    pub(super) fn iter(self) -> impl Iterator<Item = QueueType> {
        QueueType::ALL
            .into_iter()
            .filter(move |queue_type| self.contains(*queue_type))
    }
}
