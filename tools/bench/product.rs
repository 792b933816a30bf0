//! The compared brokers.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// A compared broker, in the order of the page's columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
pub(crate) enum Product {
    Warren,
    LavinMq,
    RabbitMq,
    Nats,
}

impl Product {
    /// All brokers.
    pub(crate) const ALL: [Self; 4] = [Self::Warren, Self::LavinMq, Self::RabbitMq, Self::Nats];
}

impl fmt::Display for Product {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Warren => "Warren",
            Self::LavinMq => "LavinMQ",
            Self::RabbitMq => "RabbitMQ",
            Self::Nats => "NATS",
        })
    }
}
