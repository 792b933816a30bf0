//! The table of all parts.

use warren_tools::release::Profile;

/// A part of the tests. Each part runs one or more processes beside those of other parts.
#[derive(Debug, Clone)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) purpose: &'static str,
    /// Groups that contain the part: `check` is the inner loop, `test` runs after each change.
    pub(crate) groups: &'static [&'static str],
    /// Processors that the part keeps busy on average.
    pub(crate) processors: f32,
    pub(crate) work: Work,
}

/// The work of a part.
#[derive(Debug, Clone)]
pub(crate) enum Work {
    /// Runs `cargo` with each of these arguments.
    Cargo(&'static [&'static [&'static str]]),
    /// Runs `cargo deny`, which is installed if missing.
    Deny,
    /// Runs all unit tests, and the integration tests that need only Rust.
    UnitTests,
    /// Runs an integration test.
    Test(Test),
    /// Runs an integration test with the API server of a cluster without nodes.
    ApiServer(Test),
    /// Runs an integration test with a new cluster.
    Cluster(Test),
    /// Runs a program of this package with test suites of other projects. The fields are its name
    /// and the number of suites at a time.
    OtherProjects(&'static str, usize),
    /// Runs the smoke test of the benchmark.
    Bench,
    /// Runs all fuzz targets side by side.
    Fuzz,
}

/// An integration test that `cargo test` runs only by name.
#[derive(Debug, Clone)]
pub(crate) struct Test {
    /// Name in Cargo.toml.
    pub(crate) name: &'static str,
    /// Parts of the names of the tests to run. An empty list selects all.
    pub(crate) only: &'static [&'static str],
    /// Parts of the names of the tests to skip.
    pub(crate) skip: &'static [&'static str],
    /// Number of tests that run at the same time.
    pub(crate) threads: usize,
    /// Compiler settings of the broker under test.
    pub(crate) profile: Profile,
}

impl Test {
    const fn all(name: &'static str) -> Self {
        Self {
            name,
            only: &[],
            skip: &[],
            threads: 6,
            profile: Profile::Dev,
        }
    }

    const fn only(self, only: &'static [&'static str]) -> Self {
        Self { only, ..self }
    }

    const fn without(self, skip: &'static [&'static str]) -> Self {
        Self { skip, ..self }
    }

    /// Tests the program as released, one test at a time.
    const fn optimised(self) -> Self {
        Self {
            profile: Profile::Release,
            threads: 1,
            ..self
        }
    }

    const fn threads(self, threads: usize) -> Self {
        Self { threads, ..self }
    }
}

/// Tests of a real broker that measure memory or time of the optimised program.
const MEASUREMENTS: &[&str] = &[
    "limits::",
    "half_open::",
    "idle_broker_uses",
    "metrics::pages_of_100_000_queues",
];

/// Tests of the operator that need running pods or volumes.
const WITH_NODES: &[&str] = &[
    "a_failed_image_pull_is_reported",
    "a_volume_grows_under_the_same_pod",
    "a_rejected_volume_expansion_is_reported",
    "a_stopped_broker_starts_again",
    "a_deletion_policy_applies_to_the_volume_of_a_stopped_broker",
    "an_operator_killed_while_a_volume_grows",
];

/// [`WITH_NODES`] and the test with cert-manager's controller.
const NOT_IN_API: &[&str] = &{
    let mut names = ["cert_manager"; WITH_NODES.len() + 1];
    let mut at = 0;
    while at < WITH_NODES.len() {
        names[at] = WITH_NODES[at];
        at += 1;
    }
    names
};

/// All parts. The longest parts of `make test` come first, so that short ones fill the gaps.
pub(crate) fn all() -> Vec<Part> {
    const CHECK: &[&str] = &["check", "test", "all"];
    const TEST: &[&str] = &["test", "all"];
    const ALL: &[&str] = &["all"];
    let part = |name, purpose, groups, processors, work| Part {
        name,
        purpose,
        groups,
        processors,
        work,
    };
    vec![
        part(
            "fmt",
            "the code is formatted",
            CHECK,
            1.0,
            Work::Cargo(&[&["fmt", "--all", "--check"]]),
        ),
        part(
            "e2e",
            "chart, operator, broker and stock clients on a real cluster",
            TEST,
            0.9,
            Work::Test(Test::all("e2e")),
        ),
        part(
            "api",
            "the operator on a real API server",
            TEST,
            0.8,
            Work::ApiServer(Test::all("api_server").without(NOT_IN_API).threads(8)),
        ),
        part(
            "unit",
            "unit and property tests, storage crash tests",
            CHECK,
            1.1,
            Work::UnitTests,
        ),
        part(
            "clippy",
            "no lint complains",
            CHECK,
            // After a change in `core`, it checks most crates again, with all processors.
            2.0,
            Work::Cargo(&[
                &[
                    "clippy",
                    "--workspace",
                    "--quiet",
                    "--all-targets",
                    "--",
                    "-D",
                    "warnings",
                ],
                // `--all-targets` excludes tests that run only by name.
                &[
                    "clippy",
                    "--workspace",
                    "--quiet",
                    "--test",
                    "*",
                    "--",
                    "-D",
                    "warnings",
                ],
            ]),
        ),
        part(
            "overload",
            "clients that use all memory of a broker",
            TEST,
            1.1,
            Work::Test(Test::all("overload").threads(1)),
        ),
        part(
            "process",
            "the operator's process: drift, elections, a failing API server",
            TEST,
            0.8,
            Work::ApiServer(Test::all("process")),
        ),
        part(
            "broker",
            "a real broker process and stock clients",
            TEST,
            0.7,
            Work::Test(Test::all("broker").without(MEASUREMENTS).threads(12)),
        ),
        part(
            "conformance",
            "clients of other projects, with their own tests",
            TEST,
            0.7,
            Work::OtherProjects("conformance", 2),
        ),
        part(
            "faults",
            "kill -9 under load, full and failing disks",
            TEST,
            1.0,
            Work::Test(Test::all("faults")),
        ),
        part(
            "differential",
            "random scripts answered as RabbitMQ answers them",
            TEST,
            0.6,
            Work::Test(Test::all("differential")),
        ),
        part(
            "management",
            "tools of other projects against the management API",
            TEST,
            0.5,
            Work::OtherProjects("management", 2),
        ),
        part(
            "page",
            "the management page in a browser",
            TEST,
            0.5,
            Work::Test(Test::all("page").without(&["limits::"]).threads(2)),
        ),
        part(
            "declarations",
            "declarations of a MessageQueue in a real broker",
            TEST,
            0.2,
            Work::Test(Test::all("declarations")),
        ),
        part(
            "bench",
            "the benchmark runs, with small numbers",
            TEST,
            1.0,
            Work::Bench,
        ),
        part(
            "replication",
            "three brokers with one log",
            TEST,
            0.7,
            Work::Test(Test::all("replication")),
        ),
        part(
            "backup",
            "backup, restore and standby, with a real S3 server",
            TEST,
            1.0,
            Work::Test(Test::all("backup").threads(4)),
        ),
        part(
            "simulation",
            "nodes and clusters that lose power",
            TEST,
            1.0,
            Work::Test(Test::all("simulation")),
        ),
        part(
            "chart",
            "the Helm chart is valid and renders correct manifests",
            TEST,
            0.5,
            Work::Test(Test::all("chart")),
        ),
        part(
            "doc",
            "the documentation has no broken link, and its examples run",
            TEST,
            1.0,
            Work::Cargo(&[
                &["doc", "--workspace", "--no-deps", "--quiet"],
                &["test", "--workspace", "--doc", "--quiet"],
            ]),
        ),
        part(
            "deny",
            "licences, sources, bans and known vulnerabilities of dependencies",
            TEST,
            1.0,
            Work::Deny,
        ),
        part(
            "limits",
            "memory and waiting times of an optimised broker",
            ALL,
            2.0,
            Work::Test(Test::all("broker").only(MEASUREMENTS).optimised()),
        ),
        part(
            "page-limits",
            "time to the first view of the management page, with an optimised broker",
            ALL,
            2.0,
            Work::Test(Test::all("page").only(&["limits::"]).optimised()),
        ),
        part(
            "nodes",
            "the operator with pods and volumes",
            ALL,
            1.0,
            Work::Cluster(Test::all("api_server").only(WITH_NODES)),
        ),
        part(
            "cert-manager",
            "the operator beside cert-manager's own controller",
            ALL,
            1.0,
            Work::ApiServer(Test::all("api_server").only(&["cert_manager"])),
        ),
        part(
            "cluster",
            "a test cluster starts and stops",
            ALL,
            1.0,
            Work::Test(Test::all("cluster")),
        ),
        part(
            "fuzz",
            "frame decoder, sessions, snapshots and log recovery, a minute each",
            ALL,
            2.0,
            Work::Fuzz,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn test(part: &Part) -> Option<&Test> {
        match &part.work {
            Work::Test(test) | Work::ApiServer(test) | Work::Cluster(test) => Some(test),
            _ => None,
        }
    }

    #[test]
    fn every_integration_test_belongs_to_a_part() {
        let manifests = [
            include_str!("../../tests/Cargo.toml"),
            include_str!("../../operator/Cargo.toml"),
        ];
        let declared = manifests
            .iter()
            .flat_map(|manifest| manifest.split("[[test]]\nname = \"").skip(1))
            .filter(|test| {
                test.split("\n[[")
                    .next()
                    .is_some_and(|test| test.contains("\ntest = false"))
            })
            .filter_map(|rest| rest.split('"').next());
        let parts = all();
        let run: BTreeSet<_> = parts
            .iter()
            .filter_map(test)
            .map(|test| test.name)
            .collect();
        assert_eq!(declared.collect::<BTreeSet<_>>(), run);
    }

    /// Tests that one part skips must run in another part.
    #[test]
    fn skipped_tests_run_in_another_part() {
        let parts = all();
        let tests: Vec<_> = parts.iter().filter_map(test).collect();
        for skipped in tests
            .iter()
            .flat_map(|test| test.skip.iter().map(|name| (test.name, *name)))
        {
            let runs = |test: &&Test| test.name == skipped.0 && test.only.contains(&skipped.1);
            assert!(tests.iter().any(runs), "{skipped:?}");
        }
    }

    #[test]
    fn parts_have_unique_names_and_belong_to_all() {
        let parts = all();
        let names: BTreeSet<_> = parts.iter().map(|part| part.name).collect();
        assert_eq!(names.len(), parts.len());
        assert!(parts.iter().all(|part| part.groups.contains(&"all")));
    }
}
