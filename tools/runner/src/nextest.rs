//! Calls cargo-nextest once for each [`Group`] of tests, and cleans up in between.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::available_parallelism;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use warren_testkit::kubernetes::{Provider, Source};
use warren_testkit::release::{self, Release, target_directory, workspace};
use warren_testkit::{sample, test_logs};

use crate::interrupt::Interrupt;
use crate::temporary::TemporaryDirectory;
use crate::{control_groups, disk, kubernetes, temporary, tool};

/// A profile of `.config/nextest.toml`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Profile {
    /// The system and Kubernetes tests that gate each change.
    System,
    /// All tests, including those that take many minutes.
    Long,
    /// Measurements, one at a time, of an optimised broker or the one in `WARREN_BROKER`.
    Limits,
    /// The soak, with an optimised broker or the one in `WARREN_BROKER`.
    Soak,
}

impl Profile {
    fn name(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::Long => "long",
            Self::Limits => "limits",
            Self::Soak => "soak",
        }
    }
}

/// Tests that share one call of nextest, because they need the same environment.
struct Group {
    name: &'static str,
    filterset: &'static str,
    /// The number of nodes in the Kubernetes that these tests share, or `None` if they need none from the runner.
    kubernetes_nodes: Option<u8>,
}

/// Together these groups cover every test. The operator's tests create cluster-wide objects, so each group of them gets
/// a new Kubernetes. The end-to-end tests start their own.
const GROUPS: [Group; 4] = [
    Group {
        name: "main",
        filterset: "not (binary(=api_server) | binary(=process))",
        kubernetes_nodes: None,
    },
    Group {
        name: "api-server",
        filterset: "binary(=api_server) - test(/^long::/)",
        kubernetes_nodes: Some(0),
    },
    Group {
        name: "api-server-node",
        filterset: "binary(=api_server) & test(/^long::/)",
        kubernetes_nodes: Some(1),
    },
    Group {
        name: "process",
        filterset: "binary(=process)",
        kubernetes_nodes: Some(0),
    },
];

/// Most tests wait for processes and timers. `.config/nextest.toml` reserves several threads for the busy ones.
const THREADS_PER_CPU: usize = 6;

/// Runs the tests of `profile` that match the filterset `filter`. A failed group does not stop the others.
///
/// # Errors
/// A test fails, no test matches, a disk is nearly full, or the workspace does not compile.
pub(crate) fn run(profile: Profile, filter: &str) -> Result<()> {
    // The leftovers of a killed run may be what fills the disk.
    clean_up();
    disk::check()?;
    let nextest = Nextest::prepare(profile)?;
    let interrupt = Interrupt::catch()?;
    let mut has_tests = false;
    let mut failed = Vec::new();
    for group in &GROUPS {
        let filterset = format!("({filter}) & ({})", group.filterset);
        if !nextest.selects_any(&filterset)? {
            continue;
        }
        has_tests = true;
        println!("\n=== Test group: {}", group.name);
        if let Err(error) = nextest.run(group, &filterset) {
            eprintln!("{error:#}");
            failed.push(group.name);
        }
        clean_up();
        ensure!(!interrupt.has_arrived(), "interrupted by Ctrl-C");
    }
    ensure!(
        has_tests,
        "no test of the profile '{}' matches {filter}",
        profile.name()
    );
    ensure!(
        failed.is_empty(),
        "tests failed in these groups: {}. The logs of their brokers and pods are in {}",
        failed.join(", "),
        nextest.logs.display()
    );
    Ok(())
}

/// Removes the processes, files, control groups and Kubernetes clusters that tests have left behind.
fn clean_up() {
    // Processes go first, because a test of a killed run holds the lease on its cluster.
    if let Err(error) = temporary::parent().and_then(|it| temporary::remove_abandoned(&it)) {
        eprintln!("cannot remove the data of earlier tests: {error:#}");
    }
    control_groups::remove_abandoned();
    if let Err(error) = kubernetes::remove_abandoned() {
        eprintln!("cannot remove the clusters of earlier tests: {error:#}");
    }
}

/// cargo-nextest, with everything that its tests need.
struct Nextest {
    program: PathBuf,
    profile: Profile,
    /// The directory with the unoptimised binaries of the workspace.
    binaries: PathBuf,
    /// The broker under test.
    broker: PathBuf,
    /// The directory for JUnit reports and logs. It holds only those of the latest run.
    logs: PathBuf,
}

impl Nextest {
    fn prepare(profile: Profile) -> Result<Self> {
        let program = tool::nextest()?;
        let binaries = Release::programs(release::Profile::Dev)?;
        let broker = match (profile, std::env::var_os("WARREN_BROKER")) {
            (Profile::System | Profile::Long, _) => binaries.join(release::BROKER),
            (Profile::Limits | Profile::Soak, Some(program)) => std::path::absolute(program)?,
            (Profile::Limits, None) if sample::is_full() => {
                Release::broker_program(release::Profile::Dist)?
            }
            (Profile::Limits | Profile::Soak, None) => {
                Release::broker_program(release::Profile::Release)?
            }
        };
        let logs = std::path::absolute(target_directory().join("test-logs"))?;
        if logs.exists() {
            fs::remove_dir_all(&logs).with_context(|| format!("remove {}", logs.display()))?;
        }
        fs::create_dir_all(&logs).with_context(|| format!("create {}", logs.display()))?;
        Ok(Self {
            program,
            profile,
            binaries,
            broker,
            logs,
        })
    }

    /// Returns whether any test matches. The first call compiles the tests.
    fn selects_any(&self, filterset: &str) -> Result<bool> {
        let output = self
            .command("list", filterset)
            .args(["--message-format", "oneline"])
            .stderr(Stdio::inherit())
            .output()
            .context("start cargo-nextest")?;
        ensure!(output.status.success(), "cannot list the tests");
        Ok(!output.stdout.is_empty())
    }

    fn run(&self, group: &Group, filterset: &str) -> Result<()> {
        let directory = TemporaryDirectory::create(&temporary::parent()?)?;
        let mut nextest = self.command("run", filterset);
        nextest
            .arg("--cargo-quiet")
            .arg(self.junit_flag(group)?)
            .env(temporary::VARIABLE, &directory.path)
            .env(test_logs::VARIABLE, &self.logs)
            // With these two variables, tests don't call cargo to build the binaries.
            .env("WARREN_PROGRAMS", &self.binaries)
            .env("WARREN_BROKER", &self.broker);
        if self.profile == Profile::Soak {
            nextest.arg("--no-capture");
        } else if self.profile != Profile::Limits {
            let cpus = available_parallelism().map_or(1, usize::from);
            nextest.arg(format!("--test-threads={}", THREADS_PER_CPU * cpus));
        }
        // An end-to-end test would install Kubernetes too, but that can take longer than its timeout.
        let e2e = format!("({filterset}) & (binary(=e2e) | binary(=provider))");
        if self.selects_any(&e2e)? && Provider::preferred() == Provider::Local {
            Source::preferred().programs()?;
        }

        let Some(nodes) = group.kubernetes_nodes else {
            return succeeds(&mut nextest);
        };
        let name = format!("{}-{}", group.name, std::process::id());
        let logs = self.logs.join(format!("{}-kubernetes", group.name));
        kubernetes::with_cluster(&name, nodes, &logs, |kubeconfig| {
            succeeds(nextest.env("KUBECONFIG", kubeconfig))
        })
    }

    /// Returns the flag that gives `group` a JUnit report of its own. Only a configuration file can set that path.
    fn junit_flag(&self, group: &Group) -> Result<String> {
        let report = self.logs.join(format!("{}.junit.xml", group.name));
        let config = self.logs.join(".nextest.toml");
        let text = format!("[profile.default]\njunit.path = {report:?}\n");
        fs::write(&config, text).with_context(|| format!("write {}", config.display()))?;
        Ok(format!("--tool-config-file=runner:{}", config.display()))
    }

    fn command(&self, action: &str, filterset: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(["nextest", action, "--workspace", "--filterset", filterset])
            .args(["--profile", self.profile.name()])
            .current_dir(workspace())
            .stdin(Stdio::null());
        if self.profile == Profile::Soak {
            // The other tests would take disk space from the message logs.
            command.args(["--test", "faults"]);
        }
        command
    }
}

fn succeeds(nextest: &mut Command) -> Result<()> {
    let status = nextest.status().context("start cargo-nextest")?;
    ensure!(status.success(), "cargo-nextest ended with {status}");
    Ok(())
}
