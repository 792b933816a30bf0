//! The table of all scenarios.

use crate::load::{Load, QueueType};
use crate::product::Product;

/// A measurement that runs on every broker of its group.
#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    /// Short name for commands and files.
    pub(crate) name: &'static str,
    /// Title for readers.
    pub(crate) title: &'static str,
    /// Scenarios of a group share a broker, which starts with an empty directory.
    pub(crate) group: Group,
    /// Work of the scenario.
    pub(crate) work: Work,
}

/// Scenarios of a smoke test: one for each kind of work.
const SMOKE_TEST: [&str; 15] = [
    "start",
    "transient-16",
    "persistent-1024",
    "perftest-persistent-1024",
    "latency-10000-same-cpus",
    "backlog",
    "fan-out-1m",
    "cold-backlog",
    "connections",
    "queues",
    "cluster-persistent-1024",
    "without-sidecar-latency-2000",
    "with-sidecar-16",
    "with-sidecar-latency-2000",
    "with-sidecar-connections",
];

/// Number of messages, connections or queues in a smoke test.
const SMOKE_TEST_COUNT: u64 = 100;

/// Length of the largest body in a smoke test.
const SMOKE_TEST_SIZE: usize = 1024;

/// Memory limit of the brokers in [`Group::Limited`].
pub(crate) const MEMORY_LIMIT: u64 = 512 << 20;

/// Scenarios that run in order on the same broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Group {
    /// The start, and loads on one queue with one producer and one consumer. A quick run measures
    /// only this group.
    OneQueue,
    /// The same loads with PerfTest.
    PerfTest,
    /// Loads with more queues, producers or consumers.
    Wide,
    /// Loads on a broker that may use all CPUs.
    AllCpus,
    /// Large messages and backlogs on a broker with a memory limit. Each scenario gets a new broker.
    Limited,
    /// A long queue.
    Backlog,
    /// Many idle connections.
    Connections,
    /// Many idle queues.
    Queues,
    /// Loads on three servers with the same messages.
    Cluster,
    /// Loads through Warren's sidecar, and the same loads without it.
    Sidecar,
}

/// The work of a scenario.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Work {
    /// Measures the duration of the start and the memory of the idle broker.
    Start,
    /// Measures the maximum rate.
    Throughput(Load),
    /// Measures the latency of confirms and deliveries.
    Latency(Load),
    /// Measures the latency while the load runs on the CPUs of the broker, and the other CPUs are idle.
    LatencyOnSameCpus(Load),
    /// Publishes to queues without consumers, and then consumes.
    Stored(Load),
    /// Publishes two loads at the same time, empties the page cache, and consumes one of them from a network volume.
    Cold {
        /// The messages that are consumed.
        backlog: Load,
        /// The traffic between them.
        other: Load,
    },
    /// Publishes to a queue without consumers, restarts the broker, and consumes.
    Backlog(Load),
    /// Opens idle connections.
    Connections {
        /// Number of connections to Warren.
        warren: u64,
        /// Number of connections to other brokers.
        peer: u64,
    },
    /// Declares idle durable queues.
    Queues {
        /// Number of queues in Warren.
        warren: u64,
        /// Number of queues in other brokers.
        peer: u64,
    },
    /// Measures the maximum rate through a sidecar.
    SidecarThroughput(Load),
    /// Measures the latency through a sidecar, and compares it with another scenario.
    SidecarLatency(Load, &'static str),
    /// Opens this number of idle connections through a sidecar.
    SidecarConnections(u64),
}

impl Scenario {
    /// Returns whether the broker's data is on a volume with the latency of a network volume.
    pub(crate) fn needs_network_volume(&self) -> bool {
        matches!(self.work, Work::Cold { .. })
    }

    /// Returns whether the scenario runs on `product`.
    pub(crate) fn includes(&self, product: Product) -> bool {
        match product {
            Product::Warren => true,
            Product::RabbitMq => self.group != Group::Sidecar,
            // A cluster of LavinMQ needs etcd.
            Product::LavinMq => !matches!(self.group, Group::Sidecar | Group::Cluster),
            Product::Nats => self.group != Group::PerfTest && self.work.is_comparable_with_nats(),
        }
    }
}

impl Work {
    /// Returns whether a stream of NATS does the same work: it stores, confirms and delivers the messages of one queue.
    fn is_comparable_with_nats(&self) -> bool {
        match self {
            Self::Start => true,
            Self::Throughput(load) | Self::Latency(load) | Self::LatencyOnSameCpus(load) => {
                load.persistent && load.queues == 1
            }
            _ => false,
        }
    }

    /// Messages per second. 0: as many as possible.
    pub(crate) fn rate(&self) -> u64 {
        match self {
            Self::Latency(load) | Self::LatencyOnSameCpus(load) | Self::SidecarLatency(load, _) => {
                load.rate
            }
            _ => 0,
        }
    }
}

impl Group {
    /// All groups in the order of a run.
    pub(crate) const ALL: [Self; 10] = [
        Self::OneQueue,
        Self::PerfTest,
        Self::Wide,
        Self::AllCpus,
        Self::Limited,
        Self::Backlog,
        Self::Connections,
        Self::Queues,
        Self::Cluster,
        Self::Sidecar,
    ];

    /// Number of servers that form the broker.
    pub(crate) fn servers(self) -> u16 {
        if self == Self::Cluster { 3 } else { 1 }
    }

    /// Returns whether the broker needs a TLS listener. The other groups measure it without one.
    pub(crate) fn needs_tls(self) -> bool {
        self == Self::Sidecar
    }
}

/// Scenarios that show within seconds whether this program works. Their results have no meaning.
pub(crate) fn smoke_test() -> Vec<Scenario> {
    let mut scenarios = all();
    scenarios.retain(|scenario| SMOKE_TEST.contains(&scenario.name));
    for scenario in &mut scenarios {
        match &mut scenario.work {
            Work::Start => {}
            Work::Throughput(load)
            | Work::Latency(load)
            | Work::LatencyOnSameCpus(load)
            | Work::SidecarThroughput(load)
            | Work::SidecarLatency(load, _) => {
                load.warm_up = 0.25;
                load.seconds = 1.0;
            }
            Work::Backlog(load) | Work::Stored(load) => {
                load.count = SMOKE_TEST_COUNT;
                load.size = SMOKE_TEST_SIZE;
            }
            Work::Cold { backlog, other } => {
                backlog.count = SMOKE_TEST_COUNT;
                other.count = SMOKE_TEST_COUNT;
            }
            Work::Connections { warren, peer } | Work::Queues { warren, peer } => {
                *warren = SMOKE_TEST_COUNT;
                *peer = SMOKE_TEST_COUNT;
            }
            Work::SidecarConnections(count) => *count = SMOKE_TEST_COUNT,
        }
    }
    scenarios
}

/// Transient messages without confirms and acknowledgements.
fn transient(size: usize) -> Load {
    Load {
        size,
        queue_type: Some(QueueType::Classic),
        warm_up: 1.0,
        seconds: 3.0,
        ..Load::default()
    }
}

/// Persistent messages in a quorum queue, because RabbitMQ's classic queues confirm before a sync.
fn persistent(size: usize, window: u64) -> Load {
    let persistent = true;
    let queue_type = Some(QueueType::Quorum);
    let ack = (window / 2).clamp(1, 100);
    Load {
        persistent,
        queue_type,
        window,
        ack,
        prefetch: 400,
        ..transient(size)
    }
}

/// Persistent messages for all `queues`. RabbitMQ stores a body once for classic queues, and once for each quorum queue.
fn large_fan_out(size: usize, queues: u64, count: u64) -> Load {
    Load {
        queue_type: Some(QueueType::Classic),
        fanout: true,
        queues,
        consumers: queues,
        prefetch: 1,
        count,
        ..persistent(size, 1)
    }
}

/// One of two loads with the same rate, so that their messages alternate on their way to the broker.
fn interleaved(size: usize, queue_prefix: &str) -> Load {
    Load {
        queue_type: Some(QueueType::Classic),
        queue_prefix: queue_prefix.to_owned(),
        rate: 2_000,
        count: 20_000,
        prefetch: 1_000,
        ..persistent(size, 1_000)
    }
}

/// All scenarios in the order of the report.
pub(crate) fn all() -> Vec<Scenario> {
    let scenario = |name, title, group, work| Scenario {
        name,
        title,
        group,
        work,
    };
    let one = |name, title, work| scenario(name, title, Group::OneQueue, work);
    let by_perf_test = |name, title, load| scenario(name, title, Group::PerfTest, load);
    let wide = |name, title, work| scenario(name, title, Group::Wide, work);
    let all_cpus =
        |name, title, load| scenario(name, title, Group::AllCpus, Work::Throughput(load));
    let limited = |name, title, work| scenario(name, title, Group::Limited, work);
    let cluster = |name, title, work| scenario(name, title, Group::Cluster, work);
    let sidecar = |name, title, work| scenario(name, title, Group::Sidecar, work);
    let at_rate = |rate| Load {
        rate,
        ..persistent(16, 200)
    };
    let at_10_000 = Load {
        rate: 10_000,
        ..persistent(1024, 1_000)
    };
    let transient_at_rate = Load {
        rate: 2000,
        ..transient(16)
    };
    // Without a limit, many producers fill queues that take minutes to drain.
    let spread = |producers, consumers, queues| Load {
        producers,
        consumers,
        queues,
        in_flight: 50_000,
        warm_up: 2.0,
        ..transient(16)
    };
    let longer = |load| Load {
        seconds: 4.0,
        ..load
    };
    vec![
        one(
            "start",
            "From the start to the open port, and idle",
            Work::Start,
        ),
        one(
            "transient-16",
            "Transient, 16 B",
            Work::Throughput(transient(16)),
        ),
        one(
            "transient-1024",
            "Transient, 1 KiB",
            Work::Throughput(transient(1024)),
        ),
        one(
            "persistent-16",
            "Persistent, 16 B, window 200",
            Work::Throughput(persistent(16, 200)),
        ),
        one(
            "persistent-1024",
            "Persistent, 1 KiB, window 200",
            Work::Throughput(persistent(1024, 200)),
        ),
        one(
            "window-1",
            "Persistent, 16 B, window 1",
            Work::Throughput(persistent(16, 1)),
        ),
        one(
            "latency-2000",
            "Persistent, 16 B, 2,000/s",
            Work::Latency(at_rate(2000)),
        ),
        by_perf_test(
            "perftest-transient-16",
            "Transient, 16 B",
            Work::Throughput(longer(transient(16))),
        ),
        by_perf_test(
            "perftest-transient-1024",
            "Transient, 1 KiB",
            Work::Throughput(longer(transient(1024))),
        ),
        by_perf_test(
            "perftest-persistent-16",
            "Persistent, 16 B, window 200",
            Work::Throughput(longer(persistent(16, 200))),
        ),
        by_perf_test(
            "perftest-persistent-1024",
            "Persistent, 1 KiB, window 200",
            Work::Throughput(longer(persistent(1024, 200))),
        ),
        by_perf_test(
            "perftest-window-1",
            "Persistent, 16 B, window 1",
            Work::Throughput(longer(persistent(16, 1))),
        ),
        by_perf_test(
            "perftest-latency-2000",
            "Persistent, 16 B, 2,000/s",
            Work::Latency(longer(at_rate(2000))),
        ),
        wide(
            "persistent-1024-window-1000",
            "Persistent, 1 KiB, window 1,000",
            Work::Throughput(persistent(1024, 1_000)),
        ),
        wide(
            "latency-10000",
            "Persistent, 1 KiB, 10,000/s, window 1,000",
            Work::Latency(at_10_000.clone()),
        ),
        wide(
            "latency-10000-same-cpus",
            "Persistent, 1 KiB, 10,000/s, load on the broker's CPUs",
            Work::LatencyOnSameCpus(at_10_000),
        ),
        wide(
            "fan-out",
            "Fan-out 1 → 10 queues, transient, 256 B",
            Work::Throughput(Load {
                fanout: true,
                size: 256,
                ..spread(1, 10, 10)
            }),
        ),
        wide(
            "ten-by-ten",
            "10 producers, 10 consumers, one queue",
            Work::Throughput(spread(10, 10, 1)),
        ),
        wide(
            "queues-100",
            "100 queues, a producer and a consumer each",
            Work::Throughput(spread(100, 100, 100)),
        ),
        wide(
            "connections-1000",
            "1,000 connections on 100 queues",
            Work::Throughput(spread(500, 500, 100)),
        ),
        wide(
            "bodies-64k",
            "Transient, 64 KiB",
            Work::Throughput(transient(64 << 10)),
        ),
        all_cpus(
            "all-cpus-transient-1024",
            "Transient, 1 KiB",
            transient(1024),
        ),
        all_cpus(
            "all-cpus-persistent-1024",
            "Persistent, 1 KiB, window 1,000",
            persistent(1024, 1_000),
        ),
        all_cpus(
            "all-cpus-queues-100",
            "100 queues, a producer and a consumer each",
            spread(100, 100, 100),
        ),
        limited(
            "fan-out-1m",
            "Fan-out of 40 × 1 MiB to 32 queues, persistent",
            Work::Stored(large_fan_out(1 << 20, 32, 40)),
        ),
        limited(
            "fan-out-15m",
            "Fan-out of 5 × 15 MiB to 32 queues, persistent",
            Work::Stored(large_fan_out(15 << 20, 32, 5)),
        ),
        limited(
            "transient-backlog",
            "250,000 × 4 KiB queued, transient, then drained",
            Work::Stored(Load {
                count: 250_000,
                ack: 100,
                prefetch: 400,
                ..transient(4096)
            }),
        ),
        limited(
            "cold-backlog",
            "Cold backlog: 20,000 × 1 KiB between messages of 32 KiB",
            Work::Cold {
                backlog: interleaved(1024, "backlog"),
                other: interleaved(32 << 10, "other"),
            },
        ),
        scenario(
            "backlog",
            "1,000,000 × 1 KiB queued, then drained",
            Group::Backlog,
            Work::Backlog(Load {
                count: 1_000_000,
                ..persistent(1024, 1000)
            }),
        ),
        scenario(
            "connections",
            "Idle connections",
            Group::Connections,
            Work::Connections {
                warren: 10_000,
                peer: 2_000,
            },
        ),
        scenario(
            "queues",
            "Idle durable queues",
            Group::Queues,
            Work::Queues {
                warren: 50_000,
                peer: 2_000,
            },
        ),
        cluster(
            "cluster-persistent-16",
            "Three servers: persistent, 16 B, window 200",
            Work::Throughput(persistent(16, 200)),
        ),
        cluster(
            "cluster-persistent-1024",
            "Three servers: persistent, 1 KiB, window 200",
            Work::Throughput(persistent(1024, 200)),
        ),
        cluster(
            "cluster-window-1",
            "Three servers: persistent, 16 B, window 1",
            Work::Throughput(persistent(16, 1)),
        ),
        cluster(
            "cluster-latency-2000",
            "Three servers: persistent, 16 B, 2,000/s",
            Work::Latency(at_rate(2000)),
        ),
        cluster(
            "cluster-latency-2000-same-cpus",
            "Three servers: persistent, 16 B, 2,000/s, load on the same CPUs",
            Work::LatencyOnSameCpus(at_rate(2000)),
        ),
        sidecar(
            "without-sidecar-16",
            "Without sidecar: transient, 16 B",
            Work::Throughput(transient(16)),
        ),
        sidecar(
            "with-sidecar-16",
            "With sidecar: transient, 16 B",
            Work::SidecarThroughput(transient(16)),
        ),
        sidecar(
            "without-sidecar-latency-2000",
            "Without sidecar: transient, 16 B, 2,000/s",
            Work::Latency(transient_at_rate.clone()),
        ),
        sidecar(
            "with-sidecar-latency-2000",
            "With sidecar: transient, 16 B, 2,000/s",
            Work::SidecarLatency(transient_at_rate, "without-sidecar-latency-2000"),
        ),
        sidecar(
            "with-sidecar-connections",
            "Sidecar with 100 idle connections",
            Work::SidecarConnections(100),
        ),
    ]
}

/// Returns whether `texts` select the scenario `name`. A complete name selects only its own scenario. Any other text
/// selects all scenarios whose names contain it. An empty list selects all scenarios.
pub(crate) fn is_chosen(name: &str, texts: &[String]) -> bool {
    let is_name = |text: &String| all().iter().any(|scenario| scenario.name == text);
    let chooses = |text: &String| name == text || (name.contains(text.as_str()) && !is_name(text));
    texts.is_empty() || texts.iter().any(chooses)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn smoke_test_has_each_kind_of_work() {
        let kinds = |scenarios: Vec<Scenario>| {
            let kinds = scenarios
                .iter()
                .map(|scenario| std::mem::discriminant(&scenario.work));
            kinds.collect::<HashSet<_>>()
        };
        assert_eq!(kinds(smoke_test()), kinds(all()));
        assert_eq!(smoke_test().len(), SMOKE_TEST.len());
    }

    #[test]
    fn nats_runs_only_confirmed_loads_on_one_queue() {
        let mut scenarios = all();
        scenarios.retain(|scenario| scenario.includes(Product::Nats));
        let has = |name| scenarios.iter().any(|scenario| scenario.name == name);
        assert!(has("persistent-1024") && has("cluster-latency-2000"));
        assert!(!has("transient-16") && !has("perftest-window-1") && !has("fan-out-1m"));
    }

    #[test]
    fn whole_name_chooses_one_scenario() {
        let chosen = |text: &str| {
            let mut names: Vec<_> = all().iter().map(|scenario| scenario.name).collect();
            names.retain(|name| is_chosen(name, &[text.to_owned()]));
            names
        };
        assert_eq!(chosen("persistent-1024"), ["persistent-1024"]);
        assert!(chosen("1024").contains(&"persistent-1024-window-1000"));
        assert_eq!(chosen("unknown"), [""; 0]);
        assert!(is_chosen("start", &[]));
    }

    #[test]
    fn names_are_unique_and_references_precede() {
        let scenarios = all();
        for (at, scenario) in scenarios.iter().enumerate() {
            let earlier = |name| scenarios[..at].iter().any(|earlier| earlier.name == name);
            assert!(!earlier(scenario.name), "{}", scenario.name);
            if let Work::SidecarLatency(_, of) = scenario.work {
                assert!(earlier(of), "{of}");
            }
        }
    }
}
