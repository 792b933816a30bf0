//! The compared brokers.

use serde::Serialize;

/// A compared broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Product {
    /// Warren.
    Warren,
    /// RabbitMQ.
    RabbitMq,
    /// LavinMQ, if it is installed.
    LavinMq,
    /// NATS JetStream.
    Nats,
}

impl Product {
    /// Brokers with which Warren is compared.
    pub(crate) const PEERS: [Self; 3] = [Self::RabbitMq, Self::LavinMq, Self::Nats];

    /// Name for scripts.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Warren => "warren",
            Self::RabbitMq => "rabbitmq",
            Self::LavinMq => "lavinmq",
            Self::Nats => "nats",
        }
    }

    /// Name for readers.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Warren => "Warren",
            Self::RabbitMq => "RabbitMQ",
            Self::LavinMq => "LavinMQ",
            Self::Nats => "NATS",
        }
    }
}
