//! The scenarios, their loads, and the brokers that take part in them.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::load::Load;
use crate::product::Product;

/// A question that the benchmark answers. Each run of a scenario gets a new broker with an empty directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scenario {
    /// The highest rate through one queue.
    Throughput,
    /// The same, measured by RabbitMQ's load generator.
    PerfTest,
    /// The same over TLS.
    Tls,
    /// The same with many workers that take one message at a time.
    Workers,
    /// Latency at a rate that every broker sustains.
    Latency,
    /// The same through Warren's sidecar.
    Sidecar,
    /// Restart with a backlog, and drain it from disk.
    ColdBacklog,
    /// The highest rate with three replicas.
    ClusterThroughput,
    /// Latency with three replicas.
    ClusterLatency,
    /// Kill the leader of three nodes that hold a backlog.
    Failover,
}

/// The parameters of a run of a scenario.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Parameters {
    #[serde(flatten)]
    pub(crate) load: Load,
    /// Number of messages that the queue is filled with, or 0.
    pub(crate) backlog: u64,
}

impl Scenario {
    /// Returns the parameters. Those of a smoke test only show within seconds that the scenario works.
    pub(crate) fn parameters(self, is_smoke_test: bool) -> Parameters {
        let mut load = Load::USUAL;
        let mut backlog = 0;
        match self {
            Self::Throughput | Self::Tls | Self::ClusterThroughput => {}
            // The Java virtual machine first has to compile its code.
            Self::PerfTest => load.warm_up = 15,
            Self::Workers => {
                load.consumers = 200;
                load.prefetch = 1;
                load.ack = 1;
            }
            // 30,000 samples leave 30 beyond the 99.9th percentile.
            Self::Latency | Self::Sidecar | Self::ClusterLatency => {
                load.rate = Some(1_000);
                load.seconds = 30;
            }
            Self::ColdBacklog => backlog = 1_000_000,
            // A million would take a RabbitMQ cluster on two CPUs about ten minutes to fill and drain.
            Self::Failover => backlog = 500_000,
        }
        if is_smoke_test {
            load.warm_up = 1;
            load.seconds = 3;
            load.rate = load.rate.map(|rate| rate / 10);
            backlog /= 100;
        }
        Parameters { load, backlog }
    }

    /// Number of nodes that form the broker.
    pub(crate) fn nodes(self) -> u16 {
        match self {
            Self::ClusterThroughput | Self::ClusterLatency | Self::Failover => 3,
            _ => 1,
        }
    }

    /// Returns whether the broker needs a TLS listener.
    pub(crate) fn needs_tls(self) -> bool {
        matches!(self, Self::Tls | Self::Sidecar)
    }

    /// Returns whether `product` takes part.
    pub(crate) fn includes(self, product: Product) -> bool {
        match product {
            Product::Warren => true,
            Product::RabbitMq => self != Self::Sidecar,
            // A LavinMQ cluster needs etcd.
            Product::LavinMq => self != Self::Sidecar && self.nodes() == 1,
            // NATS has its own protocol, and its load generator implements only the steady loads.
            Product::Nats => matches!(
                self,
                Self::Throughput | Self::Latency | Self::ClusterThroughput | Self::ClusterLatency
            ),
        }
    }

    /// Estimates the seconds that a run takes on a slow machine with two CPUs.
    pub(crate) fn estimate(self, product: Product, parameters: &Parameters) -> f64 {
        // Seconds to start and stop a node, and messages per second to fill, recover and drain a queue.
        let (start, rate) = match (product, self.nodes()) {
            (Product::RabbitMq, 1) => (8.0, 4_000.0),
            (Product::RabbitMq, _) => (8.0, 2_000.0),
            _ => (2.0, 20_000.0),
        };
        let work = match parameters.backlog {
            0 => (parameters.load.warm_up + parameters.load.seconds) as f64,
            backlog => backlog as f64 / rate,
        };
        start * f64::from(self.nodes()) + work
    }
}

/// The name on the command line and in the raw results.
impl fmt::Display for Scenario {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().ok_or(fmt::Error)?;
        formatter.write_str(value.get_name())
    }
}
