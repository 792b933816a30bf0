//! Runs cargo and test programs for the parts.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use warren_tools::cluster::{Cluster, Options};
use warren_tools::command::output_of;
use warren_tools::programs::{Lock, Programs, cache_folder, cert_manager_definitions};
use warren_tools::release::{Profile, Release};
use warren_tools::sample;
use warren_tools::seaweedfs::SeaweedFs;

use crate::build::{self, Tests};
use crate::part::Test;
use crate::report::{Outcome, TestResult, line};
use crate::{libtest, tool};

/// Runs cargo with each list of arguments. Each call is one check.
pub(crate) fn cargo(calls: &[&[&str]]) -> Result<Vec<TestResult>> {
    let run = |arguments: &&[&str]| {
        let mut cargo = Command::new("cargo");
        cargo.args(*arguments).env("RUSTDOCFLAGS", "-D warnings");
        check(&format!("cargo {}", arguments.join(" ")), &mut cargo)
    };
    calls.iter().map(run).collect()
}

/// Checks licences, sources, bans and known vulnerabilities of dependencies.
pub(crate) fn deny() -> Result<Vec<TestResult>> {
    const CHECK: [&str; 6] = [
        "--all-features",
        "check",
        "--hide-inclusion-graph",
        "bans",
        "licenses",
        "sources",
    ];
    let deny = tool::cargo_tool("cargo-deny", "0.20.2")?;
    let rules = check("cargo deny", Command::new(&deny).args(CHECK))?;
    Ok(vec![rules, advisories(&deny)?])
}

/// Looks for the dependencies in the advisory database, which is at GitHub.
fn advisories(deny: &Path) -> Result<TestResult> {
    const CHECK: [&str; 4] = [
        "--all-features",
        "check",
        "--hide-inclusion-graph",
        "advisories",
    ];
    let mut result = check("cargo deny advisories", Command::new(deny).args(CHECK))?;
    if let Outcome::Failed(output) = &result.outcome
        && output.contains("failed to fetch advisory database")
    {
        line(
            "WARNING: known vulnerabilities of dependencies were not checked, because github.com/RustSec/advisory-db is \
             not reachable",
        )?;
        result.outcome = Outcome::Skipped;
    }
    Ok(result)
}

/// Runs the smoke test of the benchmark with a program that is not optimised.
pub(crate) fn bench(tests: &Tests) -> Result<Vec<TestResult>> {
    let results = tempfile::tempdir().context("make a folder for the benchmark")?;
    let mut bench = Command::new(tests.program("bench"));
    bench.args(["run", "--smoke-test", "--warren"]);
    bench.arg(tests.program("warren-broker"));
    bench.arg("--results").arg(results.path());
    Ok(vec![check("bench run --smoke-test", &mut bench)?])
}

fn check(name: &str, command: &mut Command) -> Result<TestResult> {
    let begin = Instant::now();
    let output = command.output().with_context(|| format!("start {name}"))?;
    let text = [output.stdout, output.stderr].concat();
    let outcome = match output.status.success() {
        true => Outcome::Passed,
        false => Outcome::Failed(String::from_utf8_lossy(&text).into_owned()),
    };
    Ok(TestResult {
        name: name.to_owned(),
        outcome,
        seconds: begin.elapsed().as_secs_f64(),
    })
}

/// Runs all tests that need only Rust.
///
/// Without `full`, property tests use the same cases each time, so that a failure points to a
/// change.
pub(crate) fn unit_tests(tests: &Tests, full: bool) -> Result<Vec<TestResult>> {
    let mut results = Vec::new();
    for program in tests.unit_tests() {
        let mut command = build::command(&program.executable, &program.package);
        if !full {
            command.env("PROPTEST_RNG_SEED", "1");
        }
        let of_program = libtest::run(&mut command, &[])?;
        results.extend(of_program.into_iter().map(|result| TestResult {
            name: format!("{}::{}", program.name, result.name),
            ..result
        }));
    }
    Ok(results)
}

/// Runs an integration test.
pub(crate) fn test(tests: &Tests, test: &Test, full: bool) -> Result<Vec<TestResult>> {
    check_names(tests, test)?;
    let mut arguments = arguments(test);
    if test.name == "backup" && !SeaweedFs::is_available() {
        arguments.extend(["--skip", "s3::"].map(String::from));
    }
    libtest::run(&mut command(tests, test, full)?, &arguments)
}

/// Runs a test of the operator with a new API server.
pub(crate) fn test_with_api_server(
    tests: &Tests,
    part: &str,
    test: &Test,
    full: bool,
) -> Result<Vec<TestResult>> {
    check_names(tests, test)?;
    with_cluster(part, 0, |kubeconfig| {
        let mut command = command(tests, test, full)?;
        command.env("KUBECONFIG", kubeconfig);
        add_cert_manager(&mut command, test)?;
        libtest::run(&mut command, &arguments(test))
    })
}

/// Runs a test of the operator with a node that runs pods.
pub(crate) fn test_with_cluster(
    tests: &Tests,
    part: &str,
    test: &Test,
    full: bool,
) -> Result<Vec<TestResult>> {
    check_names(tests, test)?;
    with_cluster(part, 1, |kubeconfig| {
        let mut command = command(tests, test, full)?;
        libtest::run(command.env("KUBECONFIG", kubeconfig), &arguments(test))
    })
}

/// Runs `run` with a new cluster, and removes the cluster.
fn with_cluster<T>(part: &str, nodes: u8, run: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let (name, _lock) = unused_name(part)?;
    // A killed test run may have left its cluster.
    Cluster::down(&name)?;
    let cluster = Cluster::up(&Options {
        name: name.clone(),
        nodes,
        ..Options::default()
    })?;
    let result = run(cluster.kubeconfig());
    Cluster::down(&name)?;
    result
}

/// Returns the name of a cluster that no other test run on this machine uses while this one has the lock.
fn unused_name(part: &str) -> Result<(String, Lock)> {
    let clusters = cache_folder()?.join("cluster");
    let mut number = 1;
    loop {
        let name = format!("tests-{part}-{number}");
        if let Some(lock) = Lock::if_free(&clusters.join(format!("{name}.used")))? {
            return Ok((name, lock));
        }
        number += 1;
    }
}

fn command(tests: &Tests, test: &Test, full: bool) -> Result<Command> {
    let program = tests.integration_test(test.name)?;
    let mut command = build::command(&program.executable, &program.package);
    let broker = match test.profile {
        Profile::Dev => tests.program("warren-broker"),
        profile => Release::broker_program(profile)?,
    };
    command
        .env("WARREN_BROKER", broker)
        .env("WARREN_PROGRAMS", &tests.programs_folder);
    if test.name == "chart" {
        command.env("HELM", Programs::clients()?.path("helm"));
    }
    if full {
        command.env(sample::VARIABLE, "1");
    }
    Ok(command)
}

/// Adds the paths of cert-manager's program and definitions for the tests that use them. Builds missing ones.
fn add_cert_manager(command: &mut Command, test: &Test) -> Result<()> {
    if test.only.contains(&"cert_manager") {
        command
            .env(
                "CERT_MANAGER",
                Programs::cert_manager()?.path("cert-manager"),
            )
            .env("CERT_MANAGER_CRDS", cert_manager_definitions()?);
    }
    Ok(())
}

/// Checks that each name that a part selects or leaves out is still the name of a test.
fn check_names(tests: &Tests, test: &Test) -> Result<()> {
    let list =
        output_of(Command::new(&tests.integration_test(test.name)?.executable).arg("--list"))?;
    for name in test.only.iter().chain(test.skip) {
        ensure!(
            list.contains(name),
            "{} has no test {name:?}: correct tools/suite/part.rs",
            test.name
        );
    }
    Ok(())
}

fn arguments(test: &Test) -> Vec<String> {
    let mut arguments = vec!["--test-threads".to_owned(), test.threads.to_string()];
    arguments.extend(test.only.iter().map(|name| (*name).to_owned()));
    arguments.extend(
        test.skip
            .iter()
            .flat_map(|name| ["--skip".to_owned(), (*name).to_owned()]),
    );
    arguments
}
