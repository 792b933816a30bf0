//! `bench`: compares Warren with other brokers under equal loads.
//!
//! `bench run` goes through the scenarios (`scenario`) in rounds. For each run, `measure` starts a new broker (`broker`) and
//! drives it with a load generator (`load`, `failover`, `nats` or `perf_test`). The run is appended to the raw results
//! (`results`) at once. `bench report` turns that file, and nothing else, into the page (`report`) and its chart (`plot`).

mod broker;
mod cores;
mod failover;
mod installation;
mod load;
mod measure;
mod nats;
mod perf_test;
mod plot;
mod product;
mod report;
mod results;
mod scenario;
mod usage;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand, ValueEnum};
use installation::{Installation, line_of};
use load::{Endpoint, Load};
use product::Product;
use results::{Metric, Run};
use scenario::Scenario;
use usage::MachineTime;
use warren_testkit::command::is_installed;
use warren_testkit::machine::process::raise_file_limit;
use warren_testkit::machine::sandbox;
use warren_testkit::pki::certificates;
use warren_testkit::release::{Profile, Release, target_directory, workspace};

/// Name of the raw results. The page links to it.
const RESULTS: &str = "benchmarks.jsonl";

/// Measure brokers.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Compare Warren with LavinMQ, RabbitMQ and NATS, and write the report. Needs root. Installs missing tools, except LavinMQ.
    Run(RunArguments),
    /// Write benchmarks.md and benchmarks.svg from the raw results beside them, without measuring.
    Report {
        /// Directory of benchmarks.jsonl.
        #[arg(default_value_os_t = workspace().join("docs"))]
        directory: PathBuf,
    },
    /// Run a load on a broker that is already running on this machine, and print the results as JSON.
    Load {
        /// The broker's AMQP port.
        #[arg(long, default_value_t = broker::PORT)]
        port: u16,
        #[command(flatten)]
        load: Load,
    },
}

#[derive(Args)]
struct RunArguments {
    /// Test the benchmark itself: run each scenario once for a few seconds, on Warren unless --products says otherwise.
    #[arg(long)]
    smoke_test: bool,
    /// Run only these scenarios.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Scenario>,
    /// Measure only these brokers. The default is all, but LavinMQ only if it is in PATH or with --publish.
    #[arg(long, value_delimiter = ',')]
    products: Vec<Product>,
    /// Number of runs of each scenario on each broker. The default is 3.
    #[arg(long)]
    rounds: Option<u32>,
    /// Keep the runs that the raw results already contain, and add the missing ones. To repeat a run, delete its line.
    #[arg(long)]
    resume: bool,
    /// Path of Warren's binary. The default is a build of this checkout with the profile `release`, or `dist` with --publish.
    #[arg(long)]
    warren: Option<PathBuf>,
    /// Directory for the brokers' data, and for the results unless --publish is given.
    #[arg(long, default_value_os_t = target_directory().join("bench"))]
    directory: PathBuf,
    /// Write the raw results, the page and the chart to docs/.
    #[arg(long, conflicts_with_all = ["smoke_test", "warren"])]
    publish: bool,
}

/// A run that is still to be done.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Planned {
    round: u32,
    scenario: Scenario,
    product: Product,
}

fn main() -> Result<()> {
    match Arguments::parse().action {
        Action::Run(arguments) => run(&arguments),
        Action::Report { directory } => write_report(&directory),
        Action::Load { port, load } => {
            let outcome = load::run(&Endpoint::plain(port), &load)?;
            Ok(writeln!(
                std::io::stdout(),
                "{}",
                serde_json::to_string(&outcome)?
            )?)
        }
    }
}

fn run(arguments: &RunArguments) -> Result<()> {
    let directory = if arguments.publish {
        workspace().join("docs")
    } else {
        arguments.directory.clone()
    };
    let path = directory.join(RESULTS);
    let mut runs = arguments.earlier_runs(&path)?;
    let plan = arguments.plan(&runs);
    let installation = arguments.install(&plan)?;
    // Downloads had to finish first, because the sandbox has no network.
    if !sandbox::is_inside() {
        return Err(sandbox::enter());
    }
    sandbox::enable_loopback()?;
    raise_file_limit()?;
    std::fs::create_dir_all(installation.certificates()).context("create the data directory")?;
    certificates::write(&installation.certificates())?;
    installation.cores.pin_load()?;

    let versions = installation.versions()?;
    let machine = installation.machine()?;
    for (position, planned) in plan.iter().enumerate() {
        let Planned {
            round,
            scenario,
            product,
        } = *planned;
        eprintln!(
            "Round {round}, {scenario}, {product} ({} runs and about {:.0} minutes left)",
            plan.len() - position,
            arguments.estimate(&plan[position..], &runs) / 60.0
        );
        let parameters = scenario.parameters(arguments.smoke_test);
        let started = line_of(Command::new("date").args(["--utc", "+%FT%TZ"]))?;
        let begin = Instant::now();
        let times = MachineTime::now()?;
        let (values, failure) =
            match measure::measure(&installation, scenario, product, &parameters) {
                Ok(values) => (values, None),
                Err(error) => (results::Values::new(), Some(format!("{error:#}"))),
            };
        match &failure {
            None => eprintln!("  {values:.2?}"),
            Some(failure) => eprintln!("  failed: {failure}"),
        }
        let perf_test = installation.perf_test.as_ref();
        let run = Run {
            scenario,
            product,
            round,
            values,
            failure,
            parameters,
            started,
            duration: begin.elapsed().as_secs_f64(),
            steal_percent: MachineTime::now()?.steal_percent_since(times),
            version: versions[&product].clone(),
            generator: perf_test
                .filter(|_| scenario == Scenario::PerfTest)
                .map(|perf_test| format!("PerfTest {}", perf_test.version)),
            machine: machine.clone(),
            is_smoke_test: arguments.smoke_test,
        };
        results::append(&path, &run).with_context(|| format!("write {}", path.display()))?;
        runs.push(run);
    }
    write_report(&directory)?;
    // The failure of another broker is a result.
    for run in runs.iter().filter(|run| run.product == Product::Warren) {
        let has_lost = run.values.get(&Metric::LostMessages) > Some(&0.0);
        ensure!(
            run.failure.is_none() && !has_lost,
            "Warren failed the scenario '{}'.",
            run.scenario
        );
    }
    Ok(())
}

impl RunArguments {
    /// Returns the runs to resume from, or removes them. Published results are too expensive to remove implicitly.
    fn earlier_runs(&self, path: &Path) -> Result<Vec<Run>> {
        if !path.exists() {
            return Ok(Vec::new());
        }
        if self.resume {
            let runs = results::read(path)?;
            ensure!(
                runs.iter().all(|run| run.is_smoke_test == self.smoke_test),
                "A smoke test and a measurement can't share {}.",
                path.display()
            );
            return Ok(runs);
        }
        ensure!(
            !self.publish,
            "{} exists. Add --resume to complete it, or delete it to measure again.",
            path.display()
        );
        std::fs::remove_file(path).with_context(|| format!("remove {}", path.display()))?;
        Ok(Vec::new())
    }

    /// Returns the runs that `done` lacks. The brokers take turns in each scenario, and a different one goes first in each
    /// round, so that changes in the machine's speed affect them all.
    fn plan(&self, done: &[Run]) -> Vec<Planned> {
        let mut products = self.products.clone();
        if products.is_empty() {
            products = Product::ALL.to_vec();
            products.retain(|product| match product {
                Product::Warren => true,
                _ if self.smoke_test => false,
                Product::LavinMq => self.publish || is_installed("lavinmq"),
                _ => true,
            });
        }
        let scenarios = match &self.only[..] {
            [] => Scenario::value_variants(),
            only => only,
        };
        let mut plan = Vec::new();
        for round in 1..=self.rounds.unwrap_or(if self.smoke_test { 1 } else { 3 }) {
            for &scenario in scenarios {
                for &product in &products {
                    let is_done = done.iter().any(|run| {
                        (run.round, run.scenario, run.product) == (round, scenario, product)
                    });
                    if scenario.includes(product) && !is_done {
                        plan.push(Planned {
                            round,
                            scenario,
                            product,
                        });
                    }
                }
            }
            products.rotate_left(1);
        }
        plan
    }

    /// Estimates the seconds that `plan` takes, from earlier rounds if there are any.
    fn estimate(&self, plan: &[Planned], done: &[Run]) -> f64 {
        let seconds = |&Planned {
                           scenario, product, ..
                       }: &Planned| {
            let is_same = |run: &&Run| (run.scenario, run.product) == (scenario, product);
            match done.iter().rfind(is_same) {
                Some(run) => run.duration,
                None => scenario.estimate(product, &scenario.parameters(self.smoke_test)),
            }
        };
        plan.iter().map(seconds).sum()
    }

    fn install(&self, plan: &[Planned]) -> Result<Installation> {
        let warren = match &self.warren {
            Some(warren) => warren.clone(),
            None if self.publish => Release::broker_program(Profile::Dist)?,
            None => Release::broker_program(Profile::Release)?,
        };
        let products: Vec<_> = plan.iter().map(|planned| planned.product).collect();
        let needs_perf_test = plan
            .iter()
            .any(|planned| planned.scenario == Scenario::PerfTest);
        Installation::prepare(
            warren,
            &products,
            needs_perf_test,
            self.directory.join("data"),
        )
    }
}

fn write_report(directory: &Path) -> Result<()> {
    let runs = results::read(&directory.join(RESULTS))?;
    for (name, text) in [
        ("benchmarks.svg", plot::chart(&runs)?),
        ("benchmarks.md", report::page(&runs)?),
    ] {
        let path = directory.join(name);
        std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
        eprintln!("Wrote {}", path.display());
    }
    Ok(())
}
