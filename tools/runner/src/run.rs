//! Runs the parts of a plan in steps. The output of each step goes to the terminal as it appears.

use std::ffi::OsStr;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::available_parallelism;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use warren_host::conda::HELM;
use warren_host::sample;
use warren_images::release::{Profile, Release, programs_folder, target_folder, workspace};

use crate::kubernetes::TestKubernetes;
use crate::need::{Need, has_kind};
use crate::part::{Call, Part, Tests, Work};
use crate::result::{StepResult, TestResult};
use crate::{fuzz, junit, mistakes, tool};

/// Selects all tests for cargo. With fewer packages, dependencies would have other features and be compiled again.
const ALL_TESTS: [&str; 5] = ["--workspace", "--lib", "--bins", "--test", "*"];

/// nextest's threads for each CPU. Most tests wait for processes and timers; `.config/nextest.toml` gives the busy ones
/// several threads.
const THREADS_PER_CPU: usize = 6;

/// Runs all parts. The failure of a part does not stop the others.
///
/// # Errors
/// A tool cannot be installed, or the workspace does not compile.
pub(crate) fn run(parts: &[&Part], full: bool) -> Result<Vec<StepResult>> {
    let mut runner = Runner {
        full,
        binaries: programs_folder(&target_folder(), "debug"),
        variables: variables(full),
        start: Instant::now(),
        steps: Vec::new(),
    };
    runner.prepare("install missing tools", |runner| runner.install(parts))?;
    if parts.iter().any(|part| uses_binaries(part)) {
        runner.prepare("compile the tests", |runner| runner.compile())?;
    }
    // The first test with Kubernetes would do this, too, but nextest hides its output.
    let mut needs = parts.iter().flat_map(|part| part.needs);
    if needs.any(|need| matches!(need, Need::Kubernetes)) && !has_kind() {
        runner.prepare("install Kubernetes", |runner| runner.install_kubernetes())?;
    }

    let mut names = Vec::new();
    let mut selections = Vec::new();
    for part in parts {
        if let Work::Tests(tests) = part.work {
            names.push(part.name);
            selections.push(tests);
        }
    }
    if !names.is_empty() {
        runner.step(&names.join(", "), |runner| {
            runner.run_tests(&selections, threads(), &[])
        });
    }
    for part in parts {
        if !matches!(part.work, Work::Tests(_)) {
            runner.step(part.name, |runner| runner.run_part(part));
        }
    }
    Ok(runner.steps)
}

fn uses_binaries(part: &Part) -> bool {
    !matches!(part.work, Work::Commands(_) | Work::Fuzz | Work::Mistakes)
}

fn threads() -> usize {
    THREADS_PER_CPU * available_parallelism().map_or(1, usize::from)
}

/// Returns the environment variables that select samples and seeds.
fn variables(full: bool) -> Vec<(&'static str, String)> {
    let mut variables = vec![("RUSTDOCFLAGS", "-D warnings".to_owned())];
    if full {
        variables.push((sample::VARIABLE, "1".to_owned()));
    }
    if let Ok(seed) = std::env::var(sample::SEED_VARIABLE) {
        println!("\nThe seed is {}={seed}.", sample::SEED_VARIABLE);
        variables.push(("PROPTEST_RNG_SEED", seed));
    }
    variables
}

struct Runner {
    full: bool,
    /// The directory with the unoptimised binaries of the workspace.
    binaries: PathBuf,
    /// Environment variables of all commands.
    variables: Vec<(&'static str, String)>,
    start: Instant,
    steps: Vec<StepResult>,
}

impl Runner {
    /// Runs a step that the later ones depend on.
    fn prepare(&mut self, name: &str, work: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let start = self.announce(name);
        work(self).with_context(|| format!("cannot {name}"))?;
        self.steps.push(StepResult {
            name: name.to_owned(),
            duration: start.elapsed(),
            tests: Vec::new(),
        });
        Ok(())
    }

    /// Runs a step with tests. An error counts as a failed test.
    fn step(&mut self, name: &str, work: impl FnOnce(&Self) -> Result<Vec<TestResult>>) {
        let start = self.announce(name);
        let tests = work(self).unwrap_or_else(|error| {
            eprintln!("{error:#}");
            vec![TestResult::failed(name.to_owned(), format!("{error:#}"))]
        });
        self.steps.push(StepResult {
            name: name.to_owned(),
            duration: start.elapsed(),
            tests,
        });
    }

    fn announce(&self, name: &str) -> Instant {
        let seconds = self.start.elapsed().as_secs();
        println!("\n=== [{}:{:02}] {name}", seconds / 60, seconds % 60);
        Instant::now()
    }

    /// Installs tools before the long compilation, so that a failed download is reported at once.
    fn install(&mut self, parts: &[&Part]) -> Result<()> {
        for need in parts.iter().flat_map(|part| part.needs) {
            if let Need::Tool(package) = need {
                let binary = package.install()?;
                if package.name == HELM.name {
                    self.variables.push(("HELM", binary.display().to_string()));
                }
            }
        }
        if parts.iter().any(|part| uses_binaries(part)) {
            tool::nextest()?;
        }
        Ok(())
    }

    fn compile(&self) -> Result<()> {
        // The second call builds the binaries of packages that have no integration test.
        let mut tests = self.command("cargo");
        tests.args(["test", "--no-run"]).args(ALL_TESTS);
        let mut binaries = self.command("cargo");
        binaries.args(["build", "--workspace", "--bins"]);
        for mut cargo in [tests, binaries] {
            let status = cargo.status().context("start cargo")?;
            ensure!(status.success(), "cargo ended with {status}");
        }
        Ok(())
    }

    fn install_kubernetes(&self) -> Result<()> {
        let mut kubernetes = self.command(self.binaries.join("kubernetes"));
        let status = kubernetes
            .arg("programs")
            .status()
            .context("start kubernetes")?;
        ensure!(
            status.success(),
            "`kubernetes programs` ended with {status}"
        );
        Ok(())
    }

    fn run_part(&self, part: &Part) -> Result<Vec<TestResult>> {
        match &part.work {
            Work::Tests(tests) => self.run_tests(&[*tests], threads(), &[]),
            Work::Measurements(tests) => {
                let profile = if self.full {
                    Profile::Dist
                } else {
                    Profile::Release
                };
                let broker = Release::broker_program(profile)?;
                let variables = [("WARREN_BROKER", broker.display().to_string())];
                self.run_tests(&[*tests], 1, &variables)
            }
            Work::Operator(tests, setup) => {
                let binary = self.binaries.join("kubernetes");
                let kubernetes = TestKubernetes::start(&binary, &self.variables, *setup)?;
                self.run_tests(&[*tests], threads(), &kubernetes.variables)
            }
            Work::Commands(calls) => calls.iter().map(|call| self.run_call(call)).collect(),
            Work::OtherProjects(name) => {
                let mut suites = self.command(self.binaries.join(name));
                suites.args(["--jobs", "2"]);
                if !self.full {
                    suites.arg("--quick");
                }
                Ok(vec![run_command(name, &mut suites)?])
            }
            Work::Bench => {
                let mut bench = self.command(self.binaries.join("bench"));
                bench
                    .args(["run", "--smoke-test", "--warren"])
                    .arg(self.binaries.join("warren-broker"))
                    .arg("--results")
                    .arg(target_folder().join("bench-smoke-test"));
                Ok(vec![run_command("bench run --smoke-test", &mut bench)?])
            }
            Work::Fuzz => fuzz::run(),
            Work::Mistakes => mistakes::run(),
        }
    }

    fn run_call(&self, call: &Call) -> Result<TestResult> {
        let (name, binary, arguments) = match call {
            Call::Cargo(arguments) => ("cargo", PathBuf::from("cargo"), arguments),
            Call::Tool(package, arguments) => (package.program, package.install()?, arguments),
        };
        let mut command = self.command(binary);
        command.args(arguments.split(' '));
        run_command(&format!("{name} {arguments}"), &mut command)
    }

    /// Runs the selected tests with nextest and further environment variables. Returns the results in its report.
    fn run_tests(
        &self,
        selections: &[Tests],
        threads: usize,
        variables: &[(&str, String)],
    ) -> Result<Vec<TestResult>> {
        let profile = if self.full { "full" } else { "default" };
        let mut nextest = self.command(tool::nextest()?);
        nextest
            .args(["nextest", "run", "--profile", profile, "--cargo-quiet"])
            .args(["--test-threads", &threads.to_string()])
            .args(ALL_TESTS)
            .envs(variables.iter().cloned());
        for tests in selections {
            nextest.args(["--filterset", &tests.filterset()]);
        }

        let report = workspace().join(format!("target/nextest/{profile}/junit.xml"));
        // The report of an earlier run must not count if nextest fails before it writes one.
        if report.exists() {
            fs::remove_file(&report).with_context(|| format!("remove {}", report.display()))?;
        }
        let status = nextest.status().context("start cargo-nextest")?;
        let report = fs::read_to_string(&report)
            .with_context(|| format!("cargo-nextest ended with {status}, and wrote no report"))?;
        let mut results = junit::parse(&report)?;
        ensure!(
            status.success() || results.iter().any(|test| test.failure.is_some()),
            "cargo-nextest ended with {status}"
        );
        for tests in selections {
            for name in tests.unmatched(&results) {
                let reason = "No such test has run. Correct tools/runner/src/part.rs.";
                results.push(TestResult::failed(name, reason.to_owned()));
            }
        }
        Ok(results)
    }

    /// A command in the root of the checkout. The tests that it starts use the compiled binaries, and do not call cargo.
    fn command(&self, binary: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(binary);
        command
            .current_dir(workspace())
            .envs(self.variables.clone())
            .env("WARREN_BROKER", self.binaries.join("warren-broker"))
            .env("WARREN_PROGRAMS", &self.binaries)
            .stdin(Stdio::null());
        command
    }
}

fn run_command(name: &str, command: &mut Command) -> Result<TestResult> {
    let start = Instant::now();
    let status = command.status().with_context(|| format!("start {name}"))?;
    let seconds = start.elapsed().as_secs_f64();
    Ok(TestResult::of_command(name.to_owned(), status, seconds))
}
