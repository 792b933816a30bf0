//! Runs the scenarios repeatedly and alternates the brokers. Each broker starts with an empty
//! directory.

mod limited;
mod sidecar;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use warren_amqp::{Table, ToClient, ToServer, queue};
use warren_testkit::connection::Connection;
use warren_testkit::machine::process::raise_file_limit;
use warren_testkit::pki::certificates;

use crate::broker::{Broker, Installation};
use crate::control_group::ControlGroup;
use crate::cores::stay_on;
use crate::load::{self, Edge, Load, Outcome};
use crate::machine_limits::{Limits, SyncFile};
use crate::perf_test::PerfTest;
use crate::product::Product;
use crate::sample::{Failure, Metric, Sample};
use crate::scenario::{Group, Scenario, Work};
use crate::usage::{Disk, MachineTime, load_average, processor_times};

/// Pause between two loads, in which brokers complete background work.
const PAUSE: Duration = Duration::from_millis(300);
/// Time after which a broker with a memory limit is killed. Such a broker can make slow progress for hours.
const LIMITED_TIMEOUT: Duration = Duration::from_secs(90);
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
    /// Scenarios that a broker did not complete.
    pub(crate) failures: Vec<Failure>,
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
    /// Time after which no repeat may end. Each group runs once regardless.
    pub(crate) time_limit: Option<Duration>,
}

impl Repeats {
    /// Number of runs of a group. Long queues take a minute, and memory does not vary.
    fn of(self, group: Group) -> u32 {
        let usual = match group {
            _ if self.smoke_test => 1,
            Group::PerfTest if self.quick => 1,
            Group::OneQueue
            | Group::PerfTest
            | Group::Wide
            | Group::AllCpus
            | Group::Cluster
            | Group::Sidecar => 3,
            Group::Limited | Group::Backlog | Group::Connections | Group::Queues => 1,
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
    /// The limits of the machine cannot be measured.
    pub(crate) fn run(&mut self) -> Result<()> {
        let repeats = self.repeats;
        let most = Group::ALL
            .into_iter()
            .map(|group| repeats.of(group))
            .max()
            .unwrap_or_default();
        let begin = Instant::now();
        let mut durations: HashMap<Group, Duration> = HashMap::new();
        for repeat in 0..most {
            for group in Group::ALL {
                let is_too_late = match (repeats.time_limit, durations.get(&group)) {
                    (Some(limit), Some(duration)) => begin.elapsed() + *duration > limit,
                    _ => false,
                };
                if repeat >= repeats.of(group) || is_too_late {
                    continue;
                }
                let group_begin = Instant::now();
                let mut products = self.products.clone();
                // Alternates the order, so that changes of the machine's speed affect both brokers.
                if repeat % 2 == 1 {
                    products.reverse();
                }
                for product in products {
                    self.run_group(group, product, repeat)?;
                }
                durations.insert(group, group_begin.elapsed());
            }
        }
        Ok(())
    }

    fn run_group(&mut self, group: Group, product: Product, repeat: u32) -> Result<()> {
        let mut scenarios = self.scenarios.clone();
        scenarios.retain(|scenario| scenario.group == group && scenario.includes(product));
        let mut running = None;
        for scenario in scenarios {
            let started = match running.take() {
                Some(broker) => Ok(broker),
                None => Broker::start(product, &scenario, &self.installation),
            };
            std::thread::sleep(PAUSE);
            let scenario_run = ScenarioRun {
                limits: self.measure_limits(product, scenario.work.rate())?,
                scenario,
                product,
                repeat,
                load_average: load_average(),
            };
            match started.and_then(|broker| self.measure_on(&scenario_run, broker)) {
                Ok(broker) => running = broker,
                // The next broker starts with an empty directory, so a failure has no later effect.
                Err(error) => self.put_failure(&scenario_run, &error),
            }
        }
        Ok(())
    }

    /// Returns the limits of the machine. Reports show them only for Warren's samples, so other brokers get the last ones.
    fn measure_limits(&mut self, product: Product, rate: u64) -> Result<Limits> {
        if let Some(limits) = self.limits.last()
            && (self.repeats.smoke_test || product != Product::Warren)
        {
            return Ok(*limits);
        }
        let limits = Limits::measure(&self.sync_file, &self.installation.cores, rate)?;
        self.limits.push(limits);
        Ok(limits)
    }

    /// Runs a scenario. Returns the broker if the next scenario can use it.
    fn measure_on(
        &mut self,
        scenario_run: &ScenarioRun,
        mut broker: Broker,
    ) -> Result<Option<Broker>> {
        if scenario_run.scenario.group != Group::Limited {
            self.measure(scenario_run, &mut broker)?;
            return Ok(Some(broker));
        }
        let measured = kill_after(LIMITED_TIMEOUT, broker.pids().to_vec(), || {
            self.measure(scenario_run, &mut broker)
        });
        ensure!(
            !broker.control_group().is_some_and(ControlGroup::has_killed),
            "the kernel killed the broker at its memory limit"
        );
        measured.map(|()| None)
    }

    fn put_failure(&mut self, scenario_run: &ScenarioRun, error: &anyhow::Error) {
        let scenario = scenario_run.scenario.name;
        let product = scenario_run.product;
        let error = format!("{error:#}");
        eprintln!("failed: {} {scenario}: {error}", product.name());
        self.failures.push(Failure {
            scenario,
            product,
            repeat: scenario_run.repeat,
            reason: error.lines().next().unwrap_or_default().to_owned(),
        });
    }

    fn measure(&mut self, scenario_run: &ScenarioRun, broker: &mut Broker) -> Result<()> {
        match &scenario_run.scenario.work {
            Work::Start => self.start(scenario_run, broker)?,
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
                let outcome = self.load(scenario_run, broker, load)?;
                self.put(
                    scenario_run,
                    Metric::Rate,
                    outcome.rate(),
                    Some(scenario_run.rate_limit(load)),
                );
            }
            Work::Latency(load) => {
                self.latency(scenario_run, broker, load)?;
            }
            Work::LatencyOnSameCpus(load) => {
                stay_on(&self.installation.cores.broker)?;
                let measured = self.latency(scenario_run, broker, load);
                stay_on(&self.installation.cores.load)?;
                measured?;
            }
            Work::Stored(load) => self.stored(scenario_run, broker, load)?,
            Work::Cold { backlog, other } => self.cold(scenario_run, broker, backlog, other)?,
            Work::Backlog(load) => self.backlog(scenario_run, broker, load)?,
            Work::Connections { warren, peer } => {
                self.connections(scenario_run, broker, scenario_run.either(*warren, *peer))?
            }
            Work::Queues { warren, peer } => {
                self.queues(scenario_run, broker, scenario_run.either(*warren, *peer))?
            }
            Work::SidecarThroughput(load) => self.sidecar_throughput(scenario_run, load)?,
            Work::SidecarLatency(load, direct) => {
                self.sidecar_latency(scenario_run, load, direct)?
            }
            Work::SidecarConnections(count) => self.sidecar_connections(scenario_run, *count)?,
        }
        Ok(())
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
        let (outcome, each) = if broker.product == Product::Nats {
            let nats = self.installation.nats()?;
            let replicas = scenario_run.scenario.group.servers();
            with_processor_time(broker.pids(), |probe| {
                nats.run(Broker::ADDRESS, replicas, load, probe)
            })?
        } else {
            load_with_processor_time(Broker::ADDRESS, load, broker.pids())?
        };
        let after = written()?;
        self.put(scenario_run, Metric::Processor, each, None);
        let uses_disk = load.persistent || load.consumers == 0;
        if uses_disk && let Some((before, after)) = before.zip(after) {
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

    /// Measures latency, and the pauses of a virtual machine that can dominate it.
    fn latency(&mut self, scenario_run: &ScenarioRun, broker: &Broker, load: &Load) -> Result<()> {
        let before = MachineTime::now()?;
        let outcome = self.load(scenario_run, broker, load)?;
        let steal = MachineTime::now()?.steal_percent_since(before);
        self.put_latency(scenario_run, load, &outcome);
        self.put(scenario_run, Metric::Steal, steal, None);
        Ok(())
    }

    fn put_latency(&mut self, scenario_run: &ScenarioRun, load: &Load, outcome: &Outcome) {
        // Transient messages do not wait for the disk.
        let sync = load.persistent.then_some(scenario_run.limits.sync_at_rate);
        let p50 = sync.map(|sync| sync.p50);
        let p99 = sync.map(|sync| sync.p99);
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
        broker: &mut Broker,
        load: &Load,
    ) -> Result<()> {
        let idle = broker.resident()?;
        let publish = load.without_consumers();
        let outcome = self.load(scenario_run, broker, &publish)?;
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
        broker.restart(&self.installation)?;
        load.wait_until_ready(&mut Connection::with_channel(Broker::ADDRESS)?, load.count)?;
        self.put(
            scenario_run,
            Metric::Restart,
            broker.started.elapsed().as_secs_f64() * 1e3,
            None,
        );
        let outcome = load::run(Broker::ADDRESS, &load.without_producers(), |_| Ok(()))?;
        let limit = scenario_run.limits.loopback / (load.size as f64 + DELIVER_OVERHEAD);
        self.put(scenario_run, Metric::DrainRate, outcome.rate(), Some(limit));
        Ok(())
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
    with_processor_time(pids, |probe| load::run(address, load, probe))
}

/// Like [`load_with_processor_time`], for a `generator` that calls its argument at the edges of the measurement.
fn with_processor_time(
    pids: &[u32],
    generator: impl FnOnce(&mut dyn FnMut(Edge) -> Result<()>) -> Result<Outcome>,
) -> Result<(Outcome, f64)> {
    let mut edges = Vec::new();
    let outcome = generator(&mut |_: Edge| {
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

/// Runs `work`. If it takes longer than `timeout`, kills these processes, which makes it fail.
fn kill_after(timeout: Duration, pids: Vec<u32>, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let (working, ended) = channel::<()>();
    let watchdog = std::thread::spawn(move || {
        let is_late = ended.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout);
        if is_late {
            for pid in pids
                .iter()
                .filter_map(|pid| Pid::from_raw(pid.cast_signed()))
            {
                // The process may have ended already.
                kill_process(pid, Signal::KILL).ok();
            }
        }
        is_late
    });
    let result = work();
    drop(working);
    let Ok(is_late) = watchdog.join() else {
        bail!("the watchdog panicked")
    };
    ensure!(!is_late, "not complete after {} s", timeout.as_secs());
    result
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
