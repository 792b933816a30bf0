//! The soak: three nodes serve all features at once, and the example shop, while a nemesis injects faults.
//!
//! 1. The [`clients`] start, and fill a standing backlog. From then on they rotate it, so that the message log keeps its size.
//! 2. For two thirds of the time, the [`nemesis`] injects every kind of fault.
//! 3. In the last third, no node restarts, so that a leak can show. The [`samples`] of this period must level off.
//! 4. The nodes stop, and their logs and the backup are verified. They start again, and the clients drain all queues.
//!
//! The [`ledger`] checks the messages of all [`flows`] throughout. `make soak` sets `SOAK_MINUTES` and `SOAK_LOG_GB`. Without
//! them, the run is short and small.

mod clients;
mod flows;
mod ledger;
mod nemesis;
mod plot;
mod samples;

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, mpsc};
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;
use warren_testkit::applications::shop::Shop;
use warren_testkit::command::output_of;
use warren_testkit::machine::reserved_port::ReservedPort;
use warren_testkit::release::target_directory;
use warren_testkit::{
    Broker, Cluster, DataDirectory, HANG, PodFiles, PodSidecar, Service, request_as, test_logs,
};

use self::clients::{Addresses, Clients};
use self::flows::Flow;
use self::nemesis::{ALL_FAULTS, MILD_FAULTS, Nemesis};
use self::samples::Recorder;
use crate::shared_state::start_seed;

const NODES: usize = 3;

/// The memory limit of each node. It includes the page cache, so a larger backlog is read from the disk.
const MEMORY_BYTES: u64 = 1 << 30;

/// The length and the size of a run.
#[derive(Debug, Clone, Copy)]
struct Plan {
    duration: Duration,
    backlog_bytes: u64,
}

impl Plan {
    fn from_environment() -> Result<Self> {
        let number = |name: &str, default: f64, least: f64| {
            let Ok(text) = env::var(name) else {
                return Ok(default);
            };
            let number = text.parse().ok().filter(|number| *number >= least);
            number.with_context(|| format!("{name} is {text:?}; set it to at least {least}"))
        };
        Ok(Self {
            duration: Duration::try_from_secs_f64(number("SOAK_MINUTES", 6.0, 1.0)? * 60.0)?,
            backlog_bytes: (number("SOAK_LOG_GB", 0.05, 0.01)? * 1e9) as u64,
        })
    }

    /// The time in which the backlog is replaced once. Disk use can't level off before that.
    fn rotation(self) -> Duration {
        self.duration / 4
    }

    fn check_free_space(self) -> Result<()> {
        // Compaction lets a log grow to almost twice its backlog. A backlog of 10 GB peaked at 17.7 GB.
        let backlog = self.backlog_bytes as f64;
        let log = 1.8 * backlog + 0.5e9;
        let compressed_backup = 0.25 * backlog;
        let needed = (NODES as f64 * log + compressed_backup) / 1e9;
        let directory = env::temp_dir();
        let disk = rustix::fs::statvfs(&directory)?;
        let free = disk.f_bavail as f64 * disk.f_frsize as f64 / 1e9;
        ensure!(
            free >= needed,
            "this soak needs {needed:.1} GB in {}, but only {free:.1} GB are free. Lower LOG_GB, or set TMPDIR to a \
             directory on a larger disk.",
            directory.display()
        );
        Ok(())
    }

    /// Returns the configuration of all nodes. Its sizes and periods scale with the run, so that a short one sees them pass too.
    fn config(self, backup_url: &str) -> String {
        // A busy machine must not make a sidecar too late to resume its deliveries.
        let claim_timeout = (HANG / 3).as_millis();
        let segment = (self.backlog_bytes >> 26).clamp(4, 64) << 20;
        let seconds = self.duration.as_secs();
        let (retention, full_backup) = (seconds / 12, seconds / 6);
        format!(
            "claim_timeout_ms = {claim_timeout}
            [log]
            segment_bytes = {segment}
            checkpoint_bytes = {segment}
            [backup]
            destination = {backup_url:?}
            retention_seconds = {retention}
            full_backup_seconds = {full_backup}"
        )
    }
}

/// The cluster, with its backup and the Services in front of it.
struct Site {
    plan: Plan,
    /// The sampler reads the cluster while the nemesis stops and starts its nodes.
    cluster: RwLock<Cluster>,
    backup: DataDirectory,
    files: PodFiles,
    plain: Service,
    tls: Service,
    /// Leads to the current process of the sidecar that the nemesis kills.
    killed_sidecar: Service,
    _tls_ports: Vec<ReservedPort>,
}

impl Site {
    fn start(plan: Plan) -> Result<Self> {
        let backup = DataDirectory::new()?;
        let files = PodFiles::new()?;
        let mut cluster = Cluster::start_with_network(NODES, &plan.config(&url_of(&backup)), "")?;
        // Each node needs its own control group, and a port for TLS that it keeps when it restarts.
        let mut tls_ports = Vec::new();
        for node in 0..NODES {
            let port = ReservedPort::new()?;
            let tls = files.broker_config(port.address);
            cluster.add_sections(node, &tls.replace("listeners.", "[listeners]\n"));
            tls_ports.push(port);
            cluster.take(node)?.stop()?;
            cluster.limit_memory(node, MEMORY_BYTES)?;
            cluster.start_node(node)?;
            cluster.wait_until_ready(node)?;
        }
        cluster.wait_until_complete()?;

        let definitions: Value = serde_json::from_str(include_str!("definitions.json"))?;
        let api = cluster.node(cluster.leader()?)?.management;
        let (status, answer) = request_as(
            "guest:guest",
            api,
            "POST",
            "/api/definitions",
            Some(&definitions),
        )?;
        ensure!(status < 300, "the definitions were refused: {answer}");

        let (plain, tls) = (Service::start()?, Service::start()?);
        plain.set_endpoints(cluster.addresses());
        tls.set_endpoints(cluster.tls_addresses());
        Ok(Self {
            plan,
            cluster: RwLock::new(cluster),
            backup,
            files,
            plain,
            tls,
            killed_sidecar: Service::start()?,
            _tls_ports: tls_ports,
        })
    }

    fn cluster(&self) -> RwLockReadGuard<'_, Cluster> {
        self.cluster.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn cluster_mut(&self) -> RwLockWriteGuard<'_, Cluster> {
        self.cluster.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn start_sidecar(&self) -> Result<PodSidecar> {
        self.files.start_sidecar(self.tls.address.port())
    }

    fn start_killed_sidecar(&self) -> Result<PodSidecar> {
        let sidecar = self.start_sidecar()?;
        self.killed_sidecar.set_endpoints(vec![sidecar.address]);
        Ok(sidecar)
    }

    fn addresses(&self, sidecar: &PodSidecar) -> Result<Addresses> {
        let cluster = self.cluster();
        let http = |node| cluster.node(node).map(|it| (it.management, it.metrics));
        Ok(Addresses {
            plain: self.plain.address,
            tls: self.tls.address,
            authority: fs::read_to_string(self.files.path("ca.crt"))?,
            sidecar: sidecar.address,
            killed_sidecar: self.killed_sidecar.address,
            http: (0..NODES).map(http).collect::<Result<_>>()?,
        })
    }

    /// Stops the nodes, checks their logs and the backup, and starts them again. The backup must hold at least `messages`.
    fn verify_storage(&self, messages: u64) -> Result<()> {
        // The leader goes first, because it needs a majority to finish the backup.
        let leader = self.cluster().leader()?;
        for node in (0..NODES).map(|it| (leader + it) % NODES) {
            let broker = self.cluster_mut().take(node)?;
            broker.stop()?;
        }
        for node in 0..NODES {
            let mut inspect = Broker::command(&["log", "inspect", "--data-dir"])?;
            inspect.arg(self.cluster().directory(node).path());
            let output = inspect.output()?;
            let report = String::from_utf8_lossy(&output.stdout);
            ensure!(
                output.status.success(),
                "the log of node {node} is corrupt: {report}"
            );
        }
        let verify = ["backup", "verify", "--json", &url_of(&self.backup)];
        let backup: Value = serde_json::from_str(&output_of(&mut Broker::command(&verify)?)?)?;
        ensure!(
            backup["messages"].as_u64() >= Some(messages),
            "the backup lacks some of {messages} messages: {backup}"
        );
        (0..NODES).try_for_each(|node| self.cluster_mut().start_node(node))
    }
}

fn url_of(backup: &DataDirectory) -> String {
    format!("file://{}", backup.path().display())
}

#[test]
fn all_features_survive_all_faults_and_resource_use_levels_off() -> Result<()> {
    let plan = Plan::from_environment()?;
    plan.check_free_space()?;
    let results =
        test_logs::current_directory().unwrap_or_else(|| target_directory().join("test-logs/soak"));
    fs::create_dir_all(&results)?;
    println!(
        "seed {}, {plan:?}, results in {}",
        start_seed(),
        results.display()
    );

    let site = Site::start(plan)?;
    let sidecar = site.start_sidecar()?;
    let clients = Clients::new(flows::all(plan), site.addresses(&sidecar)?);
    let shop = Shop::open(sidecar.address)?;
    let recorder = Recorder::new();
    let mut judged = 0.0..0.0;
    let (outcome, samples) = thread::scope(|scope| {
        let (running, end) = mpsc::channel();
        let sampler =
            scope.spawn(|| recorder.sample(&site, &clients.ledger, &results.join("soak.csv"), end));
        let outcome = run(&site, &clients, shop, &recorder, &mut judged);
        drop(running);
        (outcome, sampler.join())
    });
    for flag in [
        &clients.publishers_stop,
        &clients.backlogs_drain,
        &clients.consumers_stop,
    ] {
        flag.store(true, Ordering::Relaxed);
    }
    println!("{}", clients.ledger.report());
    let samples = samples.map_err(|_| anyhow!("the sampler panicked"))??;
    plot::draw(
        &results.join("soak.svg"),
        &samples,
        &recorder.faults(),
        &judged,
    )?;
    outcome?;
    ensure!(
        clients.has_compacted.load(Ordering::Relaxed),
        "compaction never ran"
    );
    samples::check_level(&samples, &judged)
}

/// Runs the steps of the module comment. Sets `judged` to the period in which no node restarts.
fn run(
    site: &Site,
    clients: &Arc<Clients>,
    shop: Shop,
    recorder: &Recorder,
    judged: &mut Range<f64>,
) -> Result<()> {
    let ledger = &clients.ledger;
    let total = |count: &dyn Fn(&Flow, u64) -> u64| {
        let of_flow = |flow: &Flow| {
            flow.queues
                .iter()
                .map(|queue| count(flow, ledger.due(queue)))
                .sum::<u64>()
        };
        clients.flows.iter().map(of_flow).sum::<u64>()
    };
    let mut nemesis = Nemesis::new(site, clients, recorder, start_seed())?;
    recorder.say("filling the backlog");
    let publishers = clients.start();
    let filled = ledger.wait_for_zero(HANG, || {
        total(&|flow, due| flow.standing.saturating_sub(due))
    });
    filled.context("fill the backlog")?;

    nemesis.run(ALL_FAULTS, site.plan.duration * 2 / 3)?;
    recorder.say("no node restarts from now on");
    let start = recorder.seconds();
    nemesis.run(MILD_FAULTS, site.plan.duration / 3)?;
    *judged = start..recorder.seconds();

    recorder.say("closing the shop");
    println!("{}", shop.close()?);
    clients.publishers_stop.store(true, Ordering::Relaxed);
    let running = || publishers.iter().filter(|it| !it.is_finished()).count() as u64;
    ledger
        .wait_for_zero(HANG, running)
        .context("stop the publishers")?;
    let delivered = ledger.wait_for_zero(HANG, || {
        total(&|flow, due| due.saturating_sub(flow.standing))
    });
    delivered.context("confirmed messages are lost")?;

    recorder.say("verifying the logs and the backup");
    site.verify_storage(total(&|_, due| due))?;

    recorder.say("draining the backlog");
    clients.backlogs_drain.store(true, Ordering::Relaxed);
    let drained = ledger.wait_for_zero(HANG, || total(&|_, due| due));
    drained.context("confirmed messages are lost")?;
    ledger.check_deliveries()
}
