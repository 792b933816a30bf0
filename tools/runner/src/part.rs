//! The table of all parts.

use warren_host::conda::{CondaPackage, HELM, SEAWEEDFS};

use crate::need::Need;
use crate::result::TestResult;
use crate::tool::{BIOME, DENY, LYCHEE, MDBOOK};

/// Tests or checks that have the same needs, and that a contributor can run by one name.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) purpose: &'static str,
    /// The smallest group that contains the part.
    pub(crate) group: Group,
    pub(crate) needs: &'static [Need],
    pub(crate) work: Work,
}

/// A set of parts. Each group contains the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Group {
    /// `make check`, the inner loop.
    Check,
    /// `make test`, which runs for each change and always gives the same answer.
    Test,
    /// `make test-all`.
    All,
}

impl Group {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Check => "check",
            Self::Test => "test",
            Self::All => "all",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        [Self::Check, Self::Test, Self::All]
            .into_iter()
            .find(|group| group.name() == name)
    }
}

/// The work of a part.
#[derive(Debug)]
pub(crate) enum Work {
    /// Runs commands that check the sources, before the tests are compiled. A failure ends the run.
    Lint(&'static [Call]),
    /// Runs tests, side by side with those of the other parts of this kind.
    Tests(Tests),
    /// Runs tests one at a time with an optimised broker.
    Measurements(Tests),
    /// Runs tests of the operator with a Kubernetes of their own.
    Operator(Tests, KubernetesSetup),
    /// Runs commands in the root of the checkout. Each counts as one test.
    Commands(&'static [Call]),
    /// Runs the binary of `tests/compatibility` with this name, which runs the suites of other projects.
    OtherProjects(&'static str),
    /// Runs the smoke test of the benchmark.
    Bench,
    /// Runs all fuzz targets side by side.
    Fuzz,
    /// Runs the simulation of clusters with each planted bug.
    Mistakes,
}

/// A selection of tests.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Tests {
    /// The tests that `cargo test` runs without a name.
    Unit,
    /// The tests of this integration test that no other part selects.
    Of(&'static str),
    /// The tests of this integration test whose names contain one of these texts.
    Named(&'static str, &'static [&'static str]),
}

/// The parts of Kubernetes that tests of the operator need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KubernetesSetup {
    /// The control plane alone. It creates pods but never runs them.
    ApiServer,
    /// The control plane, and the binary of cert-manager, which the test starts.
    CertManager,
    /// The control plane and one node.
    Node,
}

/// A binary with its arguments, which spaces separate.
#[derive(Debug)]
pub(crate) enum Call {
    Cargo(&'static str),
    Tool(&'static CondaPackage, &'static str),
}

/// All parts. The lints run first, the fastest at the top. The tests of [`Work::Tests`] follow, then the other parts.
pub(crate) const ALL: &[Part] = &[
    Part {
        name: "fmt",
        purpose: "the code is formatted",
        group: Group::Check,
        needs: &[],
        work: Work::Lint(&[Call::Cargo("fmt --all --check -- --color never")]),
    },
    Part {
        name: "biome",
        purpose: "the files of the management UI are formatted, and pass the lints",
        group: Group::Test,
        needs: &[Need::Tool(&BIOME)],
        work: Work::Lint(&[Call::Tool(
            &BIOME,
            "check --error-on-warnings --config-path .config/biome-ui.json broker/admin/src/management/ui",
        )]),
    },
    Part {
        name: "links",
        purpose: "the Markdown files have no broken link",
        group: Group::Check,
        needs: &[Need::Tool(&LYCHEE)],
        work: Work::Lint(&[Call::Tool(
            &LYCHEE,
            "--config docs/lychee.toml --extensions md .",
        )]),
    },
    Part {
        name: "site",
        purpose: "the documentation site builds, and has no broken link",
        group: Group::Test,
        needs: &[Need::Tool(&MDBOOK), Need::Tool(&LYCHEE)],
        work: Work::Lint(&[
            Call::Tool(&MDBOOK, "build docs"),
            // Git ignores target/site, and lychee would do the same.
            Call::Tool(&LYCHEE, "--config docs/lychee.toml --no-ignore target/site"),
        ]),
    },
    Part {
        name: "deny",
        purpose: "licences, sources and bans of dependencies",
        group: Group::Test,
        needs: &[Need::Tool(&DENY)],
        work: Work::Lint(&[Call::Tool(
            &DENY,
            "--log-level error check bans licenses sources",
        )]),
    },
    Part {
        name: "imports",
        purpose: "imports between modules and between crates run in one direction",
        group: Group::Check,
        needs: &[],
        work: Work::Lint(&[Call::Cargo(
            "run --quiet --profile quick --package warren-imports",
        )]),
    },
    Part {
        name: "clippy",
        purpose: "no lint complains",
        group: Group::Check,
        needs: &[],
        work: Work::Lint(&[
            Call::Cargo("clippy --workspace --all-targets -- -D warnings"),
            // `--all-targets` excludes tests that run only by name.
            Call::Cargo("clippy --workspace --test * -- -D warnings"),
        ]),
    },
    Part {
        name: "rustdoc",
        purpose: "the documentation of the crates has no broken link",
        group: Group::Test,
        needs: &[],
        work: Work::Lint(&[Call::Cargo("doc --workspace --no-deps")]),
    },
    Part {
        name: "unit",
        purpose: "unit and property tests, crashes of the storage, fuzz targets with fixed inputs",
        group: Group::Check,
        needs: &[],
        work: Work::Tests(Tests::Unit),
    },
    Part {
        name: "simulation",
        purpose: "simulated nodes and clusters that lose power and messages",
        group: Group::Test,
        needs: &[],
        work: Work::Tests(Tests::Of("simulation")),
    },
    Part {
        name: "broker",
        purpose: "a real broker process",
        group: Group::Test,
        needs: &[],
        work: Work::Tests(Tests::Of("broker")),
    },
    Part {
        name: "clients",
        purpose: "a broker with pika, curl and openssl",
        group: Group::Test,
        needs: &[Need::Clients],
        work: Work::Tests(Tests::Named(
            "broker",
            &[
                "pika::",
                "traces::collector_gets_spans_of_publish_and_delivery",
                "traces::failing_collector_loses_spans_and_no_messages",
                "traces::stopping_node_exports_its_last_spans",
                "traces::tracing_needs_its_section_and_https",
                "openssl_",
                "metrics::counters_match_the_operations",
                "metrics::detailed_page_has_only_the_requested",
                "metrics::queries_of_rules_and_dashboards",
                "metrics::table_of_metrics_matches_the_broker",
            ],
        )),
    },
    Part {
        name: "system",
        purpose: "a broker in a container, and scraped by Prometheus",
        group: Group::Test,
        needs: &[Need::Root, Need::Clients],
        work: Work::Tests(Tests::Named(
            "broker",
            &[
                "container::",
                "promtool",
                "metrics::prometheus_scrapes_the_broker",
                "share_the_memory_of_the_sidecar",
            ],
        )),
    },
    Part {
        name: "cluster",
        purpose: "clusters of three broker processes",
        group: Group::Test,
        needs: &[],
        work: Work::Tests(Tests::Of("cluster")),
    },
    Part {
        name: "shop",
        purpose: "the example shop with Celery, Spring Boot and pika, through killed leaders and a rolling restart",
        group: Group::Test,
        needs: &[Need::Root, Need::Clients],
        work: Work::Tests(Tests::Named("cluster", &["shop::"])),
    },
    Part {
        name: "frameworks",
        purpose: "Celery and Spring Boot behave as their pages in the documentation describe",
        group: Group::All,
        needs: &[Need::Root, Need::Clients],
        work: Work::Tests(Tests::Named("broker", &["frameworks::"])),
    },
    Part {
        name: "backup",
        purpose: "backup to a directory, restore and standby",
        group: Group::Test,
        needs: &[],
        work: Work::Tests(Tests::Of("backup")),
    },
    Part {
        name: "s3",
        purpose: "backup to a real S3 server",
        group: Group::Test,
        needs: &[Need::Root, Need::Tool(&SEAWEEDFS)],
        work: Work::Tests(Tests::Named("backup", &["s3::"])),
    },
    Part {
        name: "declarations",
        purpose: "the operator's declarations in a real broker",
        group: Group::Test,
        needs: &[],
        work: Work::Tests(Tests::Of("declarations")),
    },
    Part {
        name: "faults",
        purpose: "kill -9 under load, partitions, full and failing disks",
        group: Group::Test,
        needs: &[Need::Root, Need::Go],
        work: Work::Tests(Tests::Of("faults")),
    },
    Part {
        name: "overload",
        purpose: "clients that use all memory of a broker",
        group: Group::Test,
        needs: &[Need::Root],
        work: Work::Tests(Tests::Of("overload")),
    },
    Part {
        name: "overload-each",
        purpose: "the same with each kind of load alone",
        group: Group::All,
        needs: &[Need::Root],
        work: Work::Tests(Tests::Named(
            "overload",
            &["broker_survives_each_kind_of_load"],
        )),
    },
    Part {
        name: "ui",
        purpose: "the management UI in Chromium",
        group: Group::Test,
        needs: &[Need::Root],
        work: Work::Tests(Tests::Of("ui")),
    },
    Part {
        name: "chart",
        purpose: "the Helm chart is valid and renders correct manifests",
        group: Group::Test,
        needs: &[Need::Tool(&HELM)],
        work: Work::Tests(Tests::Of("chart")),
    },
    Part {
        name: "e2e",
        purpose: "chart, operator, brokers and clients on Kubernetes",
        group: Group::Test,
        needs: &[Need::Kubernetes, Need::Go],
        work: Work::Tests(Tests::Of("e2e")),
    },
    Part {
        name: "e2e-backup",
        purpose: "backup, restore and standby on Kubernetes",
        group: Group::All,
        needs: &[Need::Kubernetes, Need::Tool(&SEAWEEDFS)],
        work: Work::Tests(Tests::Named("e2e", &["backup_and_standby"])),
    },
    Part {
        name: "e2e-disasters",
        purpose: "the example shop as a team, through a purge, the loss of its cluster and swaps of regions",
        group: Group::All,
        needs: &[Need::Root, Need::Kubernetes, Need::Tool(&SEAWEEDFS)],
        work: Work::Tests(Tests::Named(
            "e2e",
            &["shop_survives_a_purge_a_lost_cluster_and_two_swaps"],
        )),
    },
    Part {
        name: "e2e-recovery",
        purpose: "recovery after the loss of a zone or of all volumes, on Kubernetes",
        group: Group::All,
        needs: &[Need::Kubernetes],
        work: Work::Tests(Tests::Named(
            "e2e",
            &["recovery_after_lost_pods_and_volumes"],
        )),
    },
    Part {
        name: "e2e-shop",
        purpose: "the example shop on Kubernetes, while workers scale and brokers fail, as two teams, and during a move",
        group: Group::All,
        needs: &[Need::Root, Need::Kubernetes],
        work: Work::Tests(Tests::Named(
            "e2e",
            &[
                "shop_runs_each_job_once",
                "shops_of_two_teams_subscribe_to_each_other",
                "working_shop_moves_to_another_message_queue",
            ],
        )),
    },
    Part {
        name: "differential",
        purpose: "random scripts get RabbitMQ's answers; migrations from RabbitMQ",
        group: Group::All,
        needs: &[Need::Root, Need::Go],
        work: Work::Tests(Tests::Of("differential")),
    },
    Part {
        name: "kubernetes-provider",
        purpose: "the Kubernetes of the tests starts and stops; its tokens and older versions",
        group: Group::All,
        needs: &[Need::Root, Need::Go, Need::Tool(&HELM)],
        work: Work::Tests(Tests::Of("kubernetes_provider")),
    },
    Part {
        name: "api",
        purpose: "the operator's reconciles on a real API server",
        group: Group::Test,
        needs: &[Need::Kubernetes],
        work: Work::Operator(Tests::Of("api_server"), KubernetesSetup::ApiServer),
    },
    Part {
        name: "process",
        purpose: "the operator's process: drift, elections, a failing API server",
        group: Group::Test,
        needs: &[Need::Kubernetes],
        work: Work::Operator(Tests::Of("process"), KubernetesSetup::ApiServer),
    },
    Part {
        name: "nodes",
        purpose: "the operator with pods and volumes",
        group: Group::All,
        needs: &[Need::Kubernetes],
        work: Work::Operator(
            Tests::Named(
                "api_server",
                &[
                    "a_failed_image_pull_is_reported",
                    "a_volume_grows_under_the_same_pod",
                    "a_rejected_volume_expansion_is_reported",
                    "a_stopped_broker_starts_again",
                    "a_deletion_policy_applies_to_the_volume_of_a_stopped_broker",
                    "an_operator_killed_while_a_volume_grows",
                ],
            ),
            KubernetesSetup::Node,
        ),
    },
    Part {
        name: "cert-manager",
        purpose: "the operator beside cert-manager's own controller",
        group: Group::All,
        needs: &[Need::Kubernetes, Need::Go],
        work: Work::Operator(
            Tests::Named("api_server", &["cert_manager::"]),
            KubernetesSetup::CertManager,
        ),
    },
    Part {
        name: "doctests",
        purpose: "the examples in the documentation of the crates run",
        group: Group::Test,
        needs: &[],
        // nextest cannot run doctests, so `timeout` ends one that hangs.
        work: Work::Commands(&[Call::Cargo(
            "test --workspace --doc --quiet --config target.'cfg(unix)'.runner=['timeout','--verbose','300']",
        )]),
    },
    // The answer changes with each new advisory, so this part is not in `make test`.
    Part {
        name: "advisories",
        purpose: "no dependency is in RustSec's database of vulnerabilities",
        group: Group::All,
        needs: &[Need::Tool(&DENY)],
        work: Work::Commands(&[Call::Tool(&DENY, "check advisories")]),
    },
    Part {
        name: "spec",
        purpose: "the model checker finds no fault in the specification of the consensus",
        group: Group::All,
        needs: &[],
        work: Work::Commands(&[Call::Cargo(
            "test --locked --manifest-path broker/consensus/spec/Cargo.toml",
        )]),
    },
    Part {
        name: "mistakes",
        purpose: "the simulation of clusters finds each planted bug",
        group: Group::All,
        needs: &[],
        work: Work::Mistakes,
    },
    Part {
        name: "conformance",
        purpose: "clients of other projects, with their own tests",
        group: Group::All,
        needs: &[Need::Root],
        work: Work::OtherProjects("conformance"),
    },
    Part {
        name: "management",
        purpose: "tools of other projects against the management API",
        group: Group::All,
        needs: &[Need::Root],
        work: Work::OtherProjects("management"),
    },
    Part {
        name: "bench",
        purpose: "the benchmark runs, with small numbers",
        group: Group::All,
        needs: &[Need::Root],
        work: Work::Bench,
    },
    Part {
        name: "limits",
        purpose: "memory and waiting times of an optimised broker",
        group: Group::All,
        needs: &[Need::Root, Need::Clients],
        work: Work::Measurements(Tests::Named(
            "broker",
            &[
                "limits::",
                "half_open::",
                "idle_broker_uses",
                "metrics::pages_of_100_000_queues",
            ],
        )),
    },
    Part {
        name: "neighbour",
        purpose: "confirm times beside a tenant at its limits, with an optimised broker",
        group: Group::All,
        needs: &[Need::Root],
        work: Work::Measurements(Tests::Named("overload", &["neighbour_waits_at_most"])),
    },
    Part {
        name: "ui-limits",
        purpose: "time to the first view of the management UI, with an optimised broker",
        group: Group::All,
        needs: &[Need::Root],
        work: Work::Measurements(Tests::Named("ui", &["limits::"])),
    },
    Part {
        name: "fuzz",
        purpose: "frame decoder, sessions, snapshots and log recovery, a minute each",
        group: Group::All,
        needs: &[],
        work: Work::Fuzz,
    },
];

impl Part {
    /// Returns the tests that nextest runs for this part, if there are any.
    pub(crate) fn tests(&self) -> Option<Tests> {
        match self.work {
            Work::Tests(tests) | Work::Measurements(tests) | Work::Operator(tests, _) => {
                Some(tests)
            }
            _ => None,
        }
    }
}

/// Returns the name of the part that contains a test. `binary_id` and `test` are the names that nextest prints.
pub(crate) fn of_test(binary_id: &str, test: &str) -> &'static str {
    let is_in = |binary: &str| binary_id.ends_with(&format!("::{binary}"));
    let mut found = "unit";
    for part in ALL {
        match part.tests() {
            Some(Tests::Named(binary, names))
                if is_in(binary) && names.iter().any(|name| test.contains(name)) =>
            {
                return part.name;
            }
            Some(Tests::Of(binary)) if is_in(binary) => found = part.name,
            _ => {}
        }
    }
    found
}

impl Tests {
    /// Returns the selection as a [filterset](https://nexte.st/docs/filtersets) of nextest.
    ///
    /// [`Self::Unit`] and [`Self::Of`] are defined by exclusion, so every test belongs to a part.
    pub(crate) fn filterset(self) -> String {
        let mut excluded = Vec::new();
        let included = match self {
            Self::Unit => {
                for tests in selections() {
                    if let Self::Of(binary) = tests {
                        excluded.push(integration_test(binary));
                    }
                }
                "all()".to_owned()
            }
            Self::Of(binary) => {
                for tests in selections() {
                    if matches!(tests, Self::Named(other, _) if other == binary) {
                        excluded.push(tests.filterset());
                    }
                }
                integration_test(binary)
            }
            Self::Named(binary, names) => {
                let names: Vec<_> = names.iter().map(|name| format!("test({name})")).collect();
                format!("{} & ({})", integration_test(binary), names.join(" | "))
            }
        };
        if excluded.is_empty() {
            return included;
        }
        format!("{included} - ({})", excluded.join(" | "))
    }

    /// Returns the selectors that match none of the tests that `ran`. Such tests were renamed, deleted or ignored.
    pub(crate) fn unmatched(self, ran: &[TestResult]) -> Vec<String> {
        let (binary, names) = match self {
            Self::Unit => return Vec::new(),
            Self::Of(binary) => (binary, [""].as_slice()),
            Self::Named(binary, names) => (binary, names),
        };
        // The name of a result has the form `package::binary module::test`.
        let prefix = format!("::{binary} ");
        let mut unmatched = Vec::new();
        for name in names {
            let is_match = |test: &TestResult| {
                test.name
                    .split_once(&prefix)
                    .is_some_and(|(_, test)| test.contains(name))
            };
            if !ran.iter().any(is_match) {
                unmatched.push(format!("{binary} {name}"));
            }
        }
        unmatched
    }
}

/// Returns the filterset of an integration test. A binary of `tools` may have the same name.
fn integration_test(name: &str) -> String {
    format!("kind(test) & binary(={name})")
}

/// Returns the tests of all parts.
fn selections() -> impl Iterator<Item = Tests> {
    ALL.iter().filter_map(Part::tests)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// An integration test without a part would run with the unit tests, on machines that lack its needs.
    #[test]
    fn every_integration_test_that_runs_only_by_name_has_a_part() {
        let manifests = [
            include_str!("../../../tests/Cargo.toml"),
            include_str!("../../../operator/Cargo.toml"),
        ];
        let declared: BTreeSet<_> = manifests
            .iter()
            .flat_map(|manifest| manifest.split("[[test]]\nname = \"").skip(1))
            .filter(|section| section.contains("\ntest = false"))
            .filter_map(|section| section.split('"').next())
            .collect();
        let mut in_parts = BTreeSet::new();
        for tests in selections() {
            if let Tests::Of(binary) = tests {
                in_parts.insert(binary);
            }
        }
        assert_eq!(declared, in_parts);
    }

    #[test]
    fn part_of_a_binary_excludes_the_tests_that_other_parts_name() {
        assert_eq!(
            Tests::Of("ui").filterset(),
            "kind(test) & binary(=ui) - (kind(test) & binary(=ui) & (test(limits::)))"
        );
    }

    #[test]
    fn selector_without_a_test_is_reported() {
        let ran = [TestResult {
            name: "warren-tests::broker pika::sends".to_owned(),
            failure: None,
            seconds: 0.0,
        }];
        let selection = Tests::Named("broker", &["pika::", "renamed"]);
        assert_eq!(selection.unmatched(&ran), ["broker renamed"]);
        assert!(Tests::Of("broker").unmatched(&ran).is_empty());
        assert_eq!(Tests::Of("e2e").unmatched(&ran).len(), 1);
    }

    #[test]
    fn test_belongs_to_the_part_that_names_it_or_else_its_binary() {
        assert_eq!(of_test("warren-tests::broker", "pika::sends"), "clients");
        assert_eq!(of_test("warren-tests::broker", "tls::reloads"), "broker");
        assert_eq!(of_test("warren-operator::api_server", "creates"), "api");
        assert_eq!(of_test("warren-broker", "pika::sends"), "unit");
        assert_eq!(of_test("warren-tools::bin/cluster", "starts"), "unit");
    }

    #[test]
    fn names_of_parts_and_groups_are_unique() {
        let names: BTreeSet<_> = ALL.iter().map(|part| part.name).collect();
        assert_eq!(names.len(), ALL.len());
        assert!(names.iter().all(|name| Group::named(name).is_none()));
    }
}
