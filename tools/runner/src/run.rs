//! Runs the parts of a plan in steps. The output of each step goes to the terminal as it appears.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::available_parallelism;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use warren_host::conda::HELM;
use warren_host::{sample, test_logs};
use warren_images::release::{Profile, Release, programs_directory, target_directory, workspace};

use crate::artifacts::RunDirectory;
use crate::interrupt::Interrupt;
use crate::junit::TestCase;
use crate::kubernetes::TestKubernetes;
use crate::need::{Need, has_kind};
use crate::options::Options;
use crate::part::{Call, Group, KubernetesSetup, Part, Work};
use crate::result::{Failure, StepResult, TestResult};
use crate::temporary::TemporaryDirectory;
use crate::{
    command, control_groups, disk, fuzz, junit, kubernetes, mistakes, part, temporary, tool,
};

/// Selects all tests for cargo. With fewer packages, dependencies would have other features and be compiled again.
const ALL_TESTS: [&str; 5] = ["--workspace", "--lib", "--bins", "--test", "*"];

/// nextest's threads for each CPU. Most tests wait for processes and timers; `.config/nextest.toml` gives the busy ones
/// several threads.
const THREADS_PER_CPU: usize = 6;

/// nextest's exit code if no test matches the selection.
const NO_TESTS_RUN: i32 = 4;

const INTERRUPTED: &str = "Ctrl-C has ended the run. The remaining tests did not run.";

/// Runs the lints, and then the other parts. A failed lint or Ctrl-C ends the run; the failure of another part does not.
///
/// # Errors
/// A disk is nearly full, a tool cannot be installed, or the workspace does not compile.
pub(crate) fn run(parts: &[&Part], options: Options) -> Result<Vec<StepResult>> {
    let binaries = programs_directory(&target_directory(), "debug");
    // The data of a killed run may be the reason for a full disk.
    clean_up(&binaries);
    if parts.iter().any(|part| uses_binaries(part)) {
        disk::check()?;
    }
    let directory = RunDirectory::create(&target_directory().join("test-runs"))?;
    let mut runner = Runner {
        variables: variables(&options),
        options,
        artifacts: directory.path.clone(),
        binaries,
        interrupt: Interrupt::catch()?,
        start: Instant::now(),
        steps: Vec::new(),
    };
    println!(
        "\nJUnit reports and logs go to {}",
        runner.artifacts.display()
    );

    let (lints, others): (Vec<&Part>, _) = parts
        .iter()
        .partition(|part| matches!(part.work, Work::Lint(_)));
    for lint in lints {
        runner.step(&[lint], |runner| runner.run_part(lint));
        if runner.steps.iter().any(StepResult::has_failed) {
            println!(
                "\nThe run ends here, because the part {} has failed.",
                lint.name
            );
            return Ok(runner.steps);
        }
    }
    if !others.is_empty() {
        runner.compile_and_run(&others)?;
    }
    Ok(runner.steps)
}

/// Removes the processes, data, control groups and Kubernetes clusters of finished steps, killed tests and killed runs.
fn clean_up(binaries: &Path) {
    // A test of a killed run holds the lease on its cluster until this ends the test.
    if let Err(error) = temporary::parent().and_then(|it| temporary::remove_abandoned(&it)) {
        eprintln!("cannot remove the data of earlier tests: {error:#}");
    }
    control_groups::remove_abandoned();
    // A new checkout has this binary only after the compilation.
    let binary = binaries.join("kubernetes");
    if binary.exists()
        && let Err(error) = kubernetes::remove_abandoned(&binary)
    {
        eprintln!("cannot remove the clusters of earlier tests: {error:#}");
    }
}

fn uses_binaries(part: &Part) -> bool {
    !matches!(
        part.work,
        Work::Lint(_) | Work::Commands(_) | Work::Fuzz | Work::Mistakes
    )
}

fn threads() -> usize {
    THREADS_PER_CPU * available_parallelism().map_or(1, usize::from)
}

/// Returns the environment variables that select samples and seeds.
fn variables(options: &Options) -> Vec<(&'static str, String)> {
    let mut variables = vec![("RUSTDOCFLAGS", "-D warnings".to_owned())];
    if options.full {
        variables.push((sample::VARIABLE, "1".to_owned()));
    }
    if let Ok(seed) = std::env::var(sample::SEED_VARIABLE) {
        println!("\nThe seed is {}={seed}.", sample::SEED_VARIABLE);
        variables.push(("PROPTEST_RNG_SEED", seed));
    }
    variables
}

struct Runner {
    options: Options,
    /// The directory for the JUnit reports and logs of this run.
    artifacts: PathBuf,
    /// The directory with the unoptimised binaries of the workspace.
    binaries: PathBuf,
    /// Environment variables of all commands.
    variables: Vec<(&'static str, String)>,
    interrupt: Interrupt,
    start: Instant,
    steps: Vec<StepResult>,
}

impl Runner {
    fn compile_and_run(&mut self, parts: &[&Part]) -> Result<()> {
        self.prepare("install missing tools", |runner| runner.install(parts))?;
        if parts.iter().any(|part| uses_binaries(part)) {
            self.prepare("compile the tests", |runner| runner.compile())?;
            clean_up(&self.binaries);
            // The compilation may have filled the disk.
            disk::check()?;
        }
        // The first test with Kubernetes would do this, too, but nextest hides its output.
        let mut needs = parts.iter().flat_map(|part| part.needs);
        if needs.any(|need| matches!(need, Need::Kubernetes)) && !has_kind() {
            self.prepare("install Kubernetes", |runner| runner.install_kubernetes())?;
        }

        let (together, others): (Vec<&Part>, _) = parts
            .iter()
            .partition(|part| matches!(part.work, Work::Tests(_)));
        if !together.is_empty() {
            self.step(&together, |runner| {
                runner.run_tests(&together, threads(), &[])
            });
        }
        for part in others {
            if self.interrupt.has_arrived() {
                break;
            }
            self.step(&[part], |runner| runner.run_part(part));
        }
        Ok(())
    }

    /// Runs a step that the later ones depend on.
    fn prepare(&mut self, name: &str, work: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let start = self.announce(name);
        let result = work(self);
        ensure!(!self.interrupt.has_arrived(), INTERRUPTED);
        result.with_context(|| format!("cannot {name}"))?;
        self.steps.push(StepResult {
            name: name.to_owned(),
            duration: start.elapsed(),
            tests: Vec::new(),
        });
        Ok(())
    }

    /// Runs a step with tests. An error counts as a failed test.
    fn step(&mut self, parts: &[&Part], work: impl FnOnce(&Self) -> Result<Vec<TestResult>>) {
        let names: Vec<_> = parts.iter().map(|part| part.name).collect();
        let name = names.join(", ");
        let start = self.announce(&name);
        let mut tests = work(self).unwrap_or_else(|error| failed_step(&name, &error));
        // A disk that has filled during the step shows only as timeouts. The clean-up would hide it.
        if tests.iter().any(|test| test.failure.is_some())
            && let Err(error) = disk::check()
        {
            tests.push(TestResult::failed(
                "free disk space".to_owned(),
                format!("{error:#}"),
            ));
        }
        clean_up(&self.binaries);
        if self.interrupt.has_arrived() {
            tests.push(TestResult::failed(name.clone(), INTERRUPTED.to_owned()));
        }
        for failure in tests.iter_mut().filter_map(|test| test.failure.as_mut()) {
            failure
                .command
                .get_or_insert_with(|| self.options.command(&names, None));
        }
        self.steps.push(StepResult {
            name,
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
        let log = self.artifacts.join(format!("{}.log", part.name));
        match &part.work {
            Work::Tests(_) => self.run_tests(&[part], threads(), &[]),
            Work::Measurements(_) => {
                let profile = if self.options.full {
                    Profile::Dist
                } else {
                    Profile::Release
                };
                let broker = Release::broker_program(profile)?;
                let variables = [("WARREN_BROKER", broker.display().to_string())];
                self.run_tests(&[part], 1, &variables)
            }
            Work::Operator(_, setup) => self.run_with_kubernetes(part, *setup),
            Work::Lint(calls) | Work::Commands(calls) => self.run_calls(calls, part.group, &log),
            Work::OtherProjects(name) => self.run_other_projects(name, &log),
            Work::Bench => {
                let mut bench = self.command(self.binaries.join("bench"));
                bench
                    .args(["run", "--smoke-test", "--warren"])
                    .arg(self.binaries.join("warren"))
                    .arg("--results")
                    .arg(target_directory().join("bench-smoke-test"));
                Ok(vec![command::run("bench run --smoke-test", bench, &log)?])
            }
            Work::Fuzz => fuzz::run(),
            Work::Mistakes => mistakes::run(&self.options.command(&[part.name], None)),
        }
    }

    fn run_other_projects(&self, name: &str, log: &Path) -> Result<Vec<TestResult>> {
        let directory = TemporaryDirectory::create(&temporary::parent()?)?;
        let mut suites = self.command(self.binaries.join(name));
        suites
            .args(["--jobs", "2"])
            .env(temporary::VARIABLE, &directory.path);
        if !self.options.full {
            suites.arg("--quick");
        }
        let mut result = command::run(name, suites, log)?;
        if let Some(failure) = &mut result.failure {
            // The binary keeps the logs of each suite and of its broker there.
            failure.logs.push(target_directory().join(name));
        }
        Ok(vec![result])
    }

    /// Runs the calls until one fails.
    fn run_calls(&self, calls: &[Call], group: Group, log: &Path) -> Result<Vec<TestResult>> {
        let mut results = Vec::new();
        for call in calls {
            let (name, binary, arguments) = match call {
                Call::Cargo(arguments) => ("cargo", PathBuf::from("cargo"), arguments),
                Call::Tool(package, arguments) => {
                    let binary = match package.find() {
                        // The inner loop must work without a network, so it accepts any version.
                        Some(binary) if group == Group::Check => binary,
                        _ => package.install()?,
                    };
                    (package.program, binary, arguments)
                }
            };
            let mut command = self.command(binary);
            command.args(arguments.split(' '));
            let result = command::run(&format!("{name} {arguments}"), command, log)?;
            let has_failed = result.failure.is_some();
            results.push(result);
            if has_failed {
                break;
            }
        }
        Ok(results)
    }

    /// Runs the tests of a part on a new Kubernetes. Keeps the logs of Kubernetes if its start or a test fails.
    fn run_with_kubernetes(&self, part: &Part, setup: KubernetesSetup) -> Result<Vec<TestResult>> {
        let binary = self.binaries.join("kubernetes");
        let kubernetes = TestKubernetes::new(&binary, &self.variables, part.name)?;
        let mut results = kubernetes
            .start(setup)
            .and_then(|variables| self.run_tests(&[part], threads(), &variables))
            .unwrap_or_else(|error| failed_step(part.name, &error));
        let failures: Vec<_> = results
            .iter_mut()
            .filter_map(|test| test.failure.as_mut())
            .collect();
        let logs = self.artifacts.join(format!("{}-kubernetes", part.name));
        if !failures.is_empty() && kubernetes.export_logs(&logs).is_ok() {
            for failure in failures {
                failure.logs.push(logs.clone());
            }
        }
        Ok(results)
    }

    /// Runs the tests of these parts side by side, with further environment variables.
    fn run_tests(
        &self,
        parts: &[&Part],
        threads: usize,
        variables: &[(&str, String)],
    ) -> Result<Vec<TestResult>> {
        let directory = TemporaryDirectory::create(&temporary::parent()?)?;
        let mut nextest = self.command(tool::nextest()?);
        nextest
            .args(["nextest", "run", "--cargo-quiet"])
            .args(["--test-threads", &threads.to_string()])
            .args(ALL_TESTS)
            .env(temporary::VARIABLE, &directory.path)
            .env(test_logs::VARIABLE, &self.artifacts)
            .envs(variables.iter().cloned());
        let selections: Vec<_> = parts.iter().filter_map(|part| part.tests()).collect();
        for tests in &selections {
            nextest.arg("--filterset").arg(match &self.options.only {
                Some(test) => format!("({}) & test(#{test})", tests.filterset()),
                None => tests.filterset(),
            });
        }
        let name = match parts {
            [part] => part.name,
            _ => "tests",
        };
        let cases = self.run_nextest(nextest, name)?;
        let mut results: Vec<_> = cases.into_iter().map(|case| self.record(case)).collect();
        if self.options.only.is_none() && !self.interrupt.has_arrived() {
            for tests in selections {
                for name in tests.unmatched(&results) {
                    let reason = "No such test has run. Correct tools/runner/src/part.rs.";
                    results.push(TestResult::failed(name, reason.to_owned()));
                }
            }
        }
        Ok(results)
    }

    /// Runs nextest, and keeps its report as `<name>.junit.xml`. Returns the tests in the report.
    fn run_nextest(&self, mut nextest: Command, name: &str) -> Result<Vec<TestCase>> {
        let profile = if self.options.full { "full" } else { "default" };
        // Only a configuration file can set the path of the report.
        let report = self.artifacts.join(format!("{name}.junit.xml"));
        let config = self.artifacts.join(".nextest.toml");
        fs::write(
            &config,
            format!("[profile.{profile}]\njunit.path = {report:?}\n"),
        )
        .with_context(|| format!("write {}", config.display()))?;
        let status = nextest
            .args(["--profile", profile])
            .arg(format!("--tool-config-file=runner:{}", config.display()))
            .status()
            .context("start cargo-nextest")?;
        if let Some(test) = &self.options.only {
            ensure!(
                status.code() != Some(NO_TESTS_RUN),
                "the part {name} has no test {test:?}: write the whole name, or `*` for any text"
            );
        }
        let report = fs::read_to_string(&report)
            .with_context(|| format!("cargo-nextest ended with {status}, and wrote no report"))?;
        let cases = junit::parse(&report)?;
        ensure!(
            status.success() || cases.iter().any(|case| case.failure.is_some()),
            "cargo-nextest ended with {status}"
        );
        Ok(cases)
    }

    /// Adds the output of a failed test to its logs, or removes the logs of a passed test. Returns the test's result.
    fn record(&self, case: TestCase) -> TestResult {
        let logs = test_logs::directory(&self.artifacts, &case.binary_id, &case.name);
        let mut result = TestResult {
            name: format!("{} {}", case.binary_id, case.name),
            failure: None,
            seconds: case.seconds,
        };
        let Some(message) = case.failure else {
            // Most tests have no logs.
            fs::remove_dir_all(&logs).ok();
            return result;
        };
        let output = logs.join("output.log");
        if let Err(error) = fs::create_dir_all(&logs).and_then(|()| fs::write(&output, case.output))
        {
            eprintln!("cannot write {}: {error}", output.display());
        }
        let part = part::of_test(&case.binary_id, &case.name);
        result.failure = Some(Failure {
            message,
            command: Some(self.options.command(&[part], Some(&case.name))),
            logs: vec![logs],
        });
        result
    }

    /// A command in the root of the checkout. The tests that it starts use the compiled binaries, and do not call cargo.
    fn command(&self, binary: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(binary);
        command
            .current_dir(workspace())
            .envs(self.variables.clone())
            .env("WARREN_BROKER", self.binaries.join("warren"))
            .env("WARREN_PROGRAMS", &self.binaries)
            .stdin(Stdio::null());
        command
    }
}

/// Prints the error of a step, and returns it as the step's only result.
fn failed_step(name: &str, error: &anyhow::Error) -> Vec<TestResult> {
    eprintln!("{error:#}");
    vec![TestResult::failed(name.to_owned(), format!("{error:#}"))]
}
