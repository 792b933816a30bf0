//! Runs the scenarios repeatedly and alternates the brokers. Each broker starts with an empty
//! directory.

mod sidecar;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use warren_amqp::{Table, ToClient, ToServer, queue};
use warren_tools::connection::Connection;
use warren_tools::process::raise_file_limit;
use warren_tools::trial::certificates;

use crate::broker::{Broker, Installation, Product};
use crate::cores::stay_on;
use crate::load::{self, Edge, Load, Outcome};
use crate::machine_limits::{Limits, SyncFile};
use crate::perf_test::PerfTest;
use crate::sample::{Metric, Sample};
use crate::scenario::{Group, Scenario, Work};
use crate::usage::{Disk, load_average, processor_times};

/// Pause between two loads, in which brokers complete background work.
const PAUSE: Duration = Duration::from_millis(300);
/// Number of connections that declare queues at the same time.
const DECLARERS: u64 = 16;
const PIPELINED: u64 = 100;
/// Bytes of frames, method and header for each message, for a publish and for a delivery.
const PUBLISH_OVERHEAD: f64 = 58.0;
const DELIVER_OVERHEAD: f64 = 74.0;
/// Minimum overhead of a message in a log, to estimate the bytes of each sync.
const LOG_OVERHEAD: usize = 60;

/// A run of all or some scenarios.
#[derive(Debug)]
pub(crate) struct Bench {
    pub(crate) installation: Installation,
    /// `None` if no scenario uses PerfTest.
    pub(crate) perf_test: Option<PerfTest>,
    pub(crate) scenarios: Vec<Scenario>,
    /// Brokers to measure.
    pub(crate) products: Vec<Product>,
    /// Number of runs of each group.
    pub(crate) repeats: Repeats,
    sync_file: SyncFile,
    /// `None` if the disk has no counters.
    disk: Option<Disk>,
    /// All measured values.
    pub(crate) samples: Vec<Sample>,
    /// The machine's limits before each scenario.
    pub(crate) limits: Vec<Limits>,
    /// Errors of failed scenarios.
    pub(crate) failures: Vec<String>,
}

/// Number of runs of each group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Repeats {
    /// Number for all groups, if given.
    pub(crate) all: Option<u32>,
    /// Whether this is a quick run.
    pub(crate) quick: bool,
    /// True for a smoke test. It runs each scenario once.
    pub(crate) smoke_test: bool,
}

impl Repeats {
    /// Number of runs of a group. Long queues take a minute, and memory does not vary.
    fn of(self, group: Group) -> u32 {
        let usual = match group {
            _ if self.smoke_test => 1,
            Group::PerfTest if self.quick => 1,
            Group::OneQueue | Group::PerfTest | Group::Wide | Group::Cluster | Group::Sidecar => 3,
            Group::Backlog | Group::Connections | Group::Queues => 1,
        };
        self.all.unwrap_or(usual)
    }
}

/// A scenario on one broker.
struct ScenarioRun {
    scenario: Scenario,
    product: Product,
    repeat: u32,
    load_average: f64,
    limits: Limits,
}

impl Bench {
    /// Prepares a run, and pins this process to the CPUs of the load.
    ///
    /// # Errors
    /// The data directory cannot be created, or the CPUs do not exist.
    pub(crate) fn new(
        installation: Installation,
        perf_test: Option<PerfTest>,
        scenarios: Vec<Scenario>,
        products: Vec<Product>,
        repeats: Repeats,
    ) -> Result<Self> {
        std::fs::create_dir_all(installation.certificates())
            .context("create the data directory")?;
        certificates::write(&installation.certificates())?;
        let sync_file = SyncFile::new(&installation.data)?;
        let disk = Disk::under(&installation.data)?;
        stay_on(&installation.cores.load)?;
        raise_file_limit()?;
        let (samples, limits, failures) = Default::default();
        Ok(Self {
            installation,
            perf_test,
            scenarios,
            products,
            repeats,
            sync_file,
            disk,
            samples,
            limits,
            failures,
        })
    }

    /// Runs all scenarios. Records a failed scenario and continues with the next.
    ///
    /// # Errors
    /// A broker cannot be started.
    pub(crate) fn run(&mut self) -> Result<()> {
        let repeats = self.repeats;
        let most = Group::ALL
            .into_iter()
            .map(|group| repeats.of(group))
            .max()
            .unwrap_or_default();
        for repeat in 0..most {
            for group in Group::ALL
                .into_iter()
                .filter(|group| repeat < repeats.of(*group))
            {
                let scenarios: Vec<_> = self
                    .scenarios
                    .iter()
                    .filter(|scenario| scenario.group == group)
                    .cloned()
                    .collect();
                let mut products = self.products.clone();
                products.retain(|product| group.includes(*product));
                // Alternates the order, so that changes of the machine's speed affect both brokers.
                if repeat % 2 == 1 {
                    products.reverse();
                }
                for product in products {
                    self.run_group(&scenarios, product, repeat)?;
                }
            }
        }
        Ok(())
    }

    fn run_group(&mut self, scenarios: &[Scenario], product: Product, repeat: u32) -> Result<()> {
        let mut broker = None;
        for scenario in scenarios {
            let running = match broker.take() {
                Some(running) => running,
                None => Broker::start(product, scenario.group, &self.installation)?,
            };
            std::thread::sleep(PAUSE);
            let limits = self.measure_limits(scenario.work.rate())?;
            self.limits.push(limits);
            let scenario_run = ScenarioRun {
                scenario: scenario.clone(),
                product,
                repeat,
                load_average: load_average(),
                limits,
            };
            match self.measure(&scenario_run, running) {
                Ok(running) => broker = Some(running),
                // The next broker starts with an empty directory, so a failure has no later effect.
                Err(error) => {
                    let failure = format!(
                        "{} {} (repeat {repeat}): {error:#}",
                        product.name(),
                        scenario.name
                    );
                    eprintln!("failed: {failure}");
                    self.failures.push(failure);
                }
            }
        }
        Ok(())
    }

    /// Measures the limits of the machine, in a smoke test only once.
    fn measure_limits(&self, rate: u64) -> Result<Limits> {
        match self.limits.last() {
            Some(limits) if self.repeats.smoke_test => Ok(*limits),
            _ => Limits::measure(&self.sync_file, &self.installation.cores, rate),
        }
    }

    fn measure(&mut self, scenario_run: &ScenarioRun, broker: Broker) -> Result<Broker> {
        match &scenario_run.scenario.work {
            Work::Start => self.start(scenario_run, &broker)?,
            Work::Throughput(load) if scenario_run.scenario.group == Group::PerfTest => {
                let outcome = self.run_perf_test(scenario_run, load)?;
                self.put(
                    scenario_run,
                    Metric::Rate,
                    outcome.rate(),
                    Some(scenario_run.rate_limit(load)),
                );
            }
            Work::Latency(load) if scenario_run.scenario.group == Group::PerfTest => {
                let outcome = self.run_perf_test(scenario_run, load)?;
                self.put_latency(scenario_run, load, &outcome);
            }
            Work::Throughput(load) => {
                let outcome = self.load(scenario_run, &broker, load)?;
                self.put(
                    scenario_run,
                    Metric::Rate,
                    outcome.rate(),
                    Some(scenario_run.rate_limit(load)),
                );
            }
            Work::Latency(load) => {
                let outcome = self.load(scenario_run, &broker, load)?;
                self.put_latency(scenario_run, load, &outcome);
            }
            Work::Backlog(load) => return self.backlog(scenario_run, broker, load),
            Work::Connections { warren, peer } => {
                self.connections(scenario_run, &broker, scenario_run.either(*warren, *peer))?
            }
            Work::Queues { warren, peer } => {
                self.queues(scenario_run, &broker, scenario_run.either(*warren, *peer))?
            }
            Work::SidecarThroughput(load) => self.sidecar_throughput(scenario_run, load)?,
            Work::SidecarLatency(load, direct) => {
                self.sidecar_latency(scenario_run, load, direct)?
            }
            Work::SidecarConnections(count) => self.sidecar_connections(scenario_run, *count)?,
        }
        Ok(broker)
    }

    fn start(&mut self, scenario_run: &ScenarioRun, broker: &Broker) -> Result<()> {
        self.put(
            scenario_run,
            Metric::Start,
            broker.start_duration.as_secs_f64() * 1e3,
            None,
        );
        self.put(
            scenario_run,
            Metric::Resident,
            broker.resident()? as f64 / 1e6,
            None,
        );
        Ok(())
    }

    fn run_perf_test(&self, scenario_run: &ScenarioRun, load: &Load) -> Result<Outcome> {
        let perf_test = self
            .perf_test
            .as_ref()
            .context("PerfTest is not prepared")?;
        perf_test.run(Broker::ADDRESS, scenario_run.scenario.name, load)
    }

    /// Runs a load and measures the broker's resource usage.
    fn load(
        &mut self,
        scenario_run: &ScenarioRun,
        broker: &Broker,
        load: &Load,
    ) -> Result<Outcome> {
        let written = || self.disk.as_ref().map(Disk::written).transpose();
        let before = written()?;
        let (outcome, each) = load_with_processor_time(Broker::ADDRESS, load, broker.pids())?;
        let after = written()?;
        self.put(scenario_run, Metric::Processor, each, None);
        if let Some((before, after)) = before.zip(after).filter(|_| load.persistent) {
            let written = after.saturating_sub(before) as f64 / outcome.verified as f64;
            self.put(
                scenario_run,
                Metric::Written,
                written,
                Some(load.size as f64),
            );
        }
        Ok(outcome)
    }

    fn put_latency(&mut self, scenario_run: &ScenarioRun, load: &Load, outcome: &Outcome) {
        // Transient messages do not wait for the disk.
        let sync = load.persistent.then_some(scenario_run.limits.sync_at_rate);
        let (p50, p99) = (sync.map(|sync| sync.p50), sync.map(|sync| sync.p99));
        if let Some(latency) = outcome.confirm_latency {
            self.put(scenario_run, Metric::ConfirmP50, latency.p50, p50);
            self.put(scenario_run, Metric::ConfirmP99, latency.p99, p99);
        }
        if let Some(latency) = outcome.delivery_latency {
            self.put(scenario_run, Metric::DeliveryP50, latency.p50, p50);
            self.put(scenario_run, Metric::DeliveryP99, latency.p99, p99);
        }
    }

    /// The newest value of `metric` for this broker in the scenario `name`.
    fn value_of(&self, scenario_run: &ScenarioRun, name: &str, metric: Metric) -> Result<f64> {
        let is_it = |sample: &&Sample| {
            (sample.scenario, sample.product, sample.metric) == (name, scenario_run.product, metric)
        };
        let newest = self.samples.iter().rev().find(is_it);
        let newest = newest.with_context(|| format!("{name} was not measured"))?;
        Ok(newest.value)
    }

    fn backlog(
        &mut self,
        scenario_run: &ScenarioRun,
        broker: Broker,
        load: &Load,
    ) -> Result<Broker> {
        let idle = broker.resident()?;
        let publish = Load {
            consumers: 0,
            keep: true,
            ..load.clone()
        };
        let outcome = self.load(scenario_run, &broker, &publish)?;
        self.put(
            scenario_run,
            Metric::PublishRate,
            outcome.rate(),
            Some(scenario_run.rate_limit(&publish)),
        );
        let resident = broker.resident()?;
        self.put(scenario_run, Metric::Resident, resident as f64 / 1e6, None);
        self.put(
            scenario_run,
            Metric::PerThing,
            resident.saturating_sub(idle) as f64 / load.count as f64,
            None,
        );
        let broker = broker.restart(&self.installation)?;
        load.wait_until_ready(&mut Connection::with_channel(Broker::ADDRESS)?, load.count)?;
        self.put(
            scenario_run,
            Metric::Restart,
            broker.started.elapsed().as_secs_f64() * 1e3,
            None,
        );
        let drain = Load {
            producers: 0,
            window: 0,
            ..load.clone()
        };
        let outcome = load::run(Broker::ADDRESS, &drain, |_| Ok(()))?;
        let limit = scenario_run.limits.loopback / (load.size as f64 + DELIVER_OVERHEAD);
        self.put(scenario_run, Metric::DrainRate, outcome.rate(), Some(limit));
        Ok(broker)
    }

    fn connections(
        &mut self,
        scenario_run: &ScenarioRun,
        broker: &Broker,
        count: u64,
    ) -> Result<()> {
        let idle = broker.resident()?;
        let connections: Vec<_> = (0..count)
            .map(|_| Connection::with_channel(Broker::ADDRESS))
            .collect::<Result<_>>()?;
        std::thread::sleep(PAUSE);
        self.put_memory(
            scenario_run,
            idle,
            broker.resident()?,
            connections.len() as u64,
        );
        Ok(())
    }

    fn queues(&mut self, scenario_run: &ScenarioRun, broker: &Broker, count: u64) -> Result<()> {
        let idle = broker.resident()?;
        std::thread::scope(|scope| {
            let threads = (0..DECLARERS).map(|first| {
                scope.spawn(move || declare_queues((first..count).step_by(DECLARERS as usize)))
            });
            // Starts all threads before it waits for the first.
            for thread in threads.collect::<Vec<_>>() {
                let Ok(declared) = thread.join() else {
                    bail!("a thread that declares queues panicked")
                };
                declared?;
            }
            Ok(())
        })?;
        self.put_memory(scenario_run, idle, broker.resident()?, count);
        Ok(())
    }

    fn put_memory(&mut self, scenario_run: &ScenarioRun, idle: u64, resident: u64, count: u64) {
        self.put(scenario_run, Metric::Resident, resident as f64 / 1e6, None);
        self.put(
            scenario_run,
            Metric::PerThing,
            resident.saturating_sub(idle) as f64 / count as f64,
            None,
        );
    }

    fn put(&mut self, scenario_run: &ScenarioRun, metric: Metric, value: f64, limit: Option<f64>) {
        let ScenarioRun {
            scenario,
            product,
            repeat,
            load_average,
            ..
        } = scenario_run;
        let limit_text = limit.map_or(String::new(), |limit| format!(", limit {limit:.0}"));
        eprintln!(
            "{}{} {}: {value:.1}{limit_text} (repeat {repeat}, load average {load_average})",
            scenario.name,
            metric.suffix(),
            product.name()
        );
        self.samples.push(Sample {
            scenario: scenario.name,
            metric,
            product: *product,
            repeat: *repeat,
            value,
            limit,
            load_average: *load_average,
        });
    }
}

impl ScenarioRun {
    fn either(&self, warren: u64, peer: u64) -> u64 {
        if self.product == Product::Warren {
            warren
        } else {
            peer
        }
    }

    /// The machine's limit of deliveries per second, or of publishes without consumers.
    ///
    /// Each byte passes loopback on its way in and out. All unconfirmed messages can share a sync.
    fn rate_limit(&self, load: &Load) -> f64 {
        let deliveries = match (load.consumers, load.fanout) {
            (0, _) => 0.0,
            (_, true) => load.queues as f64,
            (_, false) => 1.0,
        };
        let size = load.size as f64;
        let bytes = size + PUBLISH_OVERHEAD + deliveries * (size + DELIVER_OVERHEAD);
        let mut messages = self.limits.loopback / bytes;
        if load.persistent && load.window > 0 {
            let window = load.producers as f64 * load.window as f64;
            let sync = self
                .limits
                .sync_of(load.window as usize * (load.size + LOG_OVERHEAD));
            messages = messages.min(window * 1e6 / sync.mean);
        }
        messages * deliveries.max(1.0)
    }
}

/// Runs a load on the broker or sidecar at `address`. Also returns the CPU time of these processes
/// for each message, in microseconds.
fn load_with_processor_time(
    address: SocketAddr,
    load: &Load,
    pids: &[u32],
) -> Result<(Outcome, f64)> {
    let mut edges = Vec::new();
    let outcome = load::run(address, load, |_: Edge| {
        edges.push(processor_times(pids)?);
        Ok(())
    })?;
    ensure!(
        outcome.rate() > 0.0,
        "no message was delivered during the measurement"
    );
    let [begin, end] = edges[..] else {
        bail!("a measurement has a beginning and an end")
    };
    let each = (end - begin) * 1e6 / (outcome.rate() * outcome.seconds);
    Ok((outcome, each))
}

/// Declares idle durable queues with these numbers. Waits for every [`PIPELINED`]th answer.
fn declare_queues(numbers: impl Iterator<Item = u64>) -> Result<()> {
    let mut connection = Connection::with_channel(Broker::ADDRESS)?;
    let mut numbers = numbers.zip(1_u64..).peekable();
    let mut bytes = Vec::new();
    while let Some((number, position)) = numbers.next() {
        let is_awaited = position.is_multiple_of(PIPELINED) || numbers.peek().is_none();
        let declare = queue::Declare {
            queue: &format!("idle-{number}"),
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            no_wait: !is_awaited,
            arguments: Table::new(&[]),
        };
        ToServer::QueueDeclare(declare).encode(1, &mut bytes);
        if is_awaited {
            connection.send_bytes(&bytes).context("declare queues")?;
            connection
                .expect(1, |method| matches!(method, ToClient::QueueDeclareOk(_)))
                .context("declare queues")?;
            bytes.clear();
        }
    }
    Ok(())
}
