//! `bench`: compares Warren with other brokers under equal loads, and with the machine's limits.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `run`, `plot` | the runs of the scenarios; the chart of a report |
//! | `report` | tables, JSON and the page for the documentation |
//! | `machine` | the description of the machine and of the versions |
//! | `broker` | start and stop of the compared brokers |
//! | `scenario`, `nats`, `perf_test`, `machine_limits` | the table of scenarios; other load generators; the limits of disk and network |
//! | `load`, `sample` | the load generator; measured values |
//! | `product`, `cores`, `control_group`, `network_volume`, `usage` | the names of the brokers; CPUs, memory limits, a slow volume and resource usage of processes |

mod broker;
mod control_group;
mod cores;
mod load;
mod machine;
mod machine_limits;
mod nats;
mod network_volume;
mod perf_test;
mod plot;
mod product;
mod report;
mod run;
mod sample;
mod scenario;
mod usage;

use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use broker::Installation;
use clap::{Args, Parser, Subcommand};
use cores::{Cores, Sharing};
use load::{Edge, Latency, Load, Outcome};
use machine::Machine;
use nats::Nats;
use network_volume::NetworkVolume;
use perf_test::PerfTest;
use product::Product;
use report::Report;
use run::Bench;
use scenario::{Group, Scenario};
use usage::{Disk, processor_time};
use warren_testkit::command::find_installed;
use warren_testkit::machine::packages::install_missing;
use warren_testkit::machine::sandbox;
use warren_testkit::release::{Profile, Release, target_directory, workspace};
use warren_testkit::services::rabbitmq::Chroot;

/// Measure brokers.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Compare Warren with RabbitMQ, NATS and LavinMQ. Needs root. Installs and builds missing tools the first
    /// time.
    Run(RunArguments),
    /// Run a load on a running broker and print its rate. A lost, duplicate or disordered message
    /// is an error.
    #[command(after_help = EXAMPLES)]
    Load(LoadArguments),
}

const EXAMPLES: &str = "Examples:
  bench load --port 5672
        transient 16-byte messages, one producer, one consumer, as fast as it goes
  bench load --port 5672 --size 1024 --persistent --window 200 --ack 100 --prefetch 400
        each message logged and confirmed; at most 200 wait for their confirm
  bench load --port 5672 --size 1024 --persistent --window 200 --rate 2000 --ack 100 --prefetch 400
        latency at a rate
  bench load --port 5672 --persistent --window 1000 --count 1000000 --consumers 0 --keep
  bench load --port 5672 --producers 0 --count 1000000 --ack 100 --prefetch 400
        a backlog, and its drain

Pin the broker and the load generator to cores of their own (`taskset -c 0`, `taskset -c 1`), and use a release build of both.";

#[derive(Args)]
struct RunArguments {
    /// Run only the loads on one queue, three times, in about ten minutes.
    #[arg(long)]
    quick: bool,
    /// Test the benchmark itself: run each kind of load on Warren for a second.
    #[arg(long, conflicts_with_all = ["quick", "only", "repeats", "publish"])]
    smoke_test: bool,
    /// Run only scenarios with these names, or whose names contain these texts.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Number of runs of each scenario, instead of the default for its group.
    #[arg(long)]
    repeats: Option<u32>,
    /// Omit the repeats that would end after this number of minutes. Each scenario still runs once.
    #[arg(long)]
    minutes: Option<u32>,
    /// Measure only Warren.
    #[arg(long)]
    alone: bool,
    /// Distribution of the CPUs.
    #[arg(long, value_enum, default_value = "split")]
    cores: Sharing,
    /// Path of Warren's binary. The default is a build of this checkout with the profile `release`, or `dist` with --publish.
    #[arg(long, conflicts_with = "publish")]
    warren: Option<PathBuf>,
    /// Directory for results, and for the brokers' data during the run.
    #[arg(long, default_value_os_t = target_directory().join("bench"))]
    results: PathBuf,
    /// Write docs/benchmarks.md and its chart.
    #[arg(long)]
    publish: bool,
}

#[derive(Args)]
struct LoadArguments {
    /// Port of the broker on this machine.
    #[arg(long, default_value_t = 5672)]
    port: u16,
    /// Process number of the broker, to print its CPU time for each message.
    #[arg(long)]
    pid: Option<u32>,
    /// Data directory of the broker, to print the bytes that its disk wrote for each message.
    #[arg(long)]
    data: Option<PathBuf>,
    /// Print the results as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    load: Load,
}

fn main() -> Result<ExitCode> {
    match Arguments::parse().command {
        Command::Load(arguments) => load(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Run(arguments) => run(&arguments),
    }
}

fn run(arguments: &RunArguments) -> Result<ExitCode> {
    let scenarios = choose(arguments)?;
    if !sandbox::is_inside() {
        // Downloads must finish before this process enters its network namespace.
        prepare(arguments, &scenarios)?;
        return Err(sandbox::enter());
    }
    sandbox::enable_loopback()?;
    let begin = Instant::now();
    let (installation, perf_test) = prepare(arguments, &scenarios)?;
    let version = perf_test
        .as_ref()
        .map(|perf_test| perf_test.version.clone());
    std::fs::create_dir_all(&installation.data).context("create the data directory")?;
    let machine = Machine::describe(&installation, version)?;
    let mut products = vec![Product::Warren];
    if arguments.has_peers() {
        products.push(Product::RabbitMq);
        products.extend(installation.lavinmq.as_ref().map(|_| Product::LavinMq));
        products.extend(installation.nats.as_ref().map(|_| Product::Nats));
    }
    let mut bench = Bench::new(
        installation,
        perf_test,
        scenarios,
        products,
        arguments.plan(),
    )?;
    bench.run()?;
    let Bench {
        scenarios,
        samples,
        limits,
        failures,
        ..
    } = bench;
    let report = Report::new(machine, scenarios, samples, limits, failures);
    write(&report, arguments)?;
    eprintln!(
        "measured in {:.0} s; results are in {}",
        begin.elapsed().as_secs_f64(),
        arguments.results.display()
    );
    // The failure of another broker is a result.
    let has_failed = report
        .failures
        .iter()
        .any(|failure| failure.product == Product::Warren);
    Ok(if has_failed {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

impl RunArguments {
    /// Returns whether the run measures other brokers than Warren.
    fn has_peers(&self) -> bool {
        !self.alone && !self.smoke_test
    }

    /// Number of runs of each group.
    fn plan(&self) -> run::Repeats {
        run::Repeats {
            all: self.repeats,
            quick: self.quick,
            smoke_test: self.smoke_test,
            time_limit: self
                .minutes
                .map(|minutes| Duration::from_mins(minutes.into())),
        }
    }
}

fn choose(arguments: &RunArguments) -> Result<Vec<Scenario>> {
    if arguments.smoke_test {
        return Ok(scenario::smoke_test());
    }
    let is_quick = |scenario: &Scenario| match scenario.group {
        Group::OneQueue => true,
        Group::PerfTest => scenario.name.contains("-16") || scenario.name.contains("-1024"),
        _ => false,
    };
    let mut scenarios = scenario::all();
    scenarios.retain(|scenario| !arguments.quick || is_quick(scenario));
    let names = scenarios
        .iter()
        .map(|scenario| scenario.name)
        .collect::<Vec<_>>()
        .join(", ");
    scenarios.retain(|scenario| scenario::is_chosen(scenario.name, &arguments.only));
    let run = if arguments.quick {
        "a quick run"
    } else {
        "a run"
    };
    ensure!(
        !scenarios.is_empty(),
        "unknown scenario in {run}; choose from: {names}"
    );
    Ok(scenarios)
}

fn prepare(
    arguments: &RunArguments,
    scenarios: &[Scenario],
) -> Result<(Installation, Option<PerfTest>)> {
    install_missing(&[
        ("ip", "iproute2"),
        ("unshare", "util-linux"),
        ("taskset", "util-linux"),
    ])?;
    if scenarios.iter().any(Scenario::needs_network_volume) {
        NetworkVolume::prepare()?;
    }
    let is_judged = scenarios
        .iter()
        .any(|scenario| scenario.group == Group::PerfTest);
    let perf_test = is_judged.then(PerfTest::prepare).transpose()?;
    let has_nats = arguments.has_peers()
        && scenarios
            .iter()
            .any(|scenario| scenario.includes(Product::Nats));
    let profile = if arguments.publish {
        Profile::Dist
    } else {
        Profile::Release
    };
    let installation = Installation {
        warren: arguments
            .warren
            .clone()
            .map_or_else(|| Release::broker_program(profile), Ok)?,
        rabbitmq: Chroot::of_rabbitmq()?,
        lavinmq: find_installed("lavinmq"),
        nats: has_nats.then(Nats::prepare).transpose()?,
        data: arguments.results.join("data"),
        cores: Cores::shared_out(arguments.cores)?,
    };
    Ok((installation, perf_test))
}

fn write(report: &Report, arguments: &RunArguments) -> Result<()> {
    let keep = |path: &Path, text: &str| {
        std::fs::write(path, text).with_context(|| format!("write {}", path.display()))
    };
    let lines = report.lines();
    let chart = plot::chart(report);
    let page = report.page();
    keep(
        &arguments.results.join("results.json"),
        &serde_json::to_string_pretty(report)?,
    )?;
    keep(&arguments.results.join("benchmarks.svg"), &chart)?;
    keep(&arguments.results.join("benchmarks.md"), &page)?;
    if arguments.publish {
        keep(&workspace().join("docs/benchmarks.svg"), &chart)?;
        keep(&workspace().join("docs/benchmarks.md"), &page)?;
    }
    let mut out = std::io::stdout().lock();
    if !arguments.quick {
        writeln!(out, "{}", report.tables())?;
    }
    write!(out, "{lines}")?;
    for failure in &report.failures {
        let product = failure.product.name();
        writeln!(
            out,
            "failed: {product} {}: {}",
            failure.scenario, failure.reason
        )?;
    }
    Ok(())
}

fn load(arguments: &LoadArguments) -> Result<()> {
    let LoadArguments {
        port,
        pid,
        data,
        json,
        load,
    } = arguments;
    let address = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), *port);
    let disk = data.as_deref().map(Disk::under).transpose()?.flatten();
    let written = || disk.as_ref().map(Disk::written).transpose();
    let mut edges = Vec::new();
    let before = written()?;
    let outcome = load::run(address, load, |_: Edge| {
        edges.extend(pid.map(processor_time).transpose()?);
        Ok(())
    })?;
    let mut out = std::io::stdout().lock();
    if *json {
        writeln!(out, "{}", serde_json::to_string(&outcome)?)?;
        return Ok(());
    }
    write!(out, "{}", describe(&outcome))?;
    if let [begin, end] = edges[..] {
        let used = (end - begin) * 1e6 / (outcome.rate() * outcome.seconds);
        writeln!(out, "broker     {used:.2} µs of CPU time per message")?;
    }
    if let Some((before, after)) = before.zip(written()?) {
        let each = after.saturating_sub(before) as f64 / outcome.verified as f64;
        writeln!(
            out,
            "disk       {each:.0} bytes written per message, by all processes"
        )?;
    }
    Ok(())
}

fn describe(outcome: &Outcome) -> String {
    let Outcome {
        seconds,
        published,
        consumed,
        verified,
        confirm_latency,
        delivery_latency,
    } = outcome;
    let rate = |count: &u64| *count as f64 / seconds;
    let latency = |what: &str, latency: &Option<Latency>| {
        latency.map_or(String::new(), |Latency { p50, p95, p99, p999, max }| {
            format!("{what:<10} p50 {p50:.0}  p95 {p95:.0}  p99 {p99:.0}  p99.9 {p999:.0}  max {max:.0} µs\n")
        })
    };
    format!(
        "published  {:.0}/s\nconsumed   {:.0}/s\n{}{}measured   {seconds:.2} s; {verified} messages in all, all received\n",
        rate(published),
        rate(consumed),
        latency("confirm", confirm_latency),
        latency("delivery", delivery_latency),
    )
}
