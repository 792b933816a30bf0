//! The crates of the workspace that each crate may import.

use std::collections::BTreeSet;

use crate::workspace::Package;

/// A limit on the members of the workspace that a package needs, directly or through others.
#[derive(Debug)]
pub(crate) struct Wall {
    package: &'static str,
    /// The list names the allowed packages, so that a new package is outside the wall.
    allowed: &'static [&'static str],
    reason: &'static str,
}

/// The wall of each package, from the lowest to the highest.
pub(crate) const WALLS: &[Wall] = &[
    Wall {
        package: "warren-amqp",
        allowed: &[],
        reason: "the codec is the same for broker, sidecar and tests",
    },
    Wall {
        package: "warren-budget",
        allowed: &[],
        reason: "the memory budget does no IO",
    },
    Wall {
        package: "warren-contract",
        allowed: &[],
        reason: "the broker, the CLI and the operator all import these types",
    },
    Wall {
        package: "warren-platform",
        allowed: &[],
        reason: "threads, time and sockets know nothing of a broker",
    },
    Wall {
        package: "warren-config",
        allowed: &["warren-platform"],
        reason: "the command line reads the settings without the server",
    },
    Wall {
        package: "warren-core",
        allowed: &["warren-amqp"],
        reason: "the rules of the broker do no IO",
    },
    Wall {
        package: "warren-consensus",
        allowed: &[],
        reason: "elections and commits do no IO, and do not know the log",
    },
    Wall {
        package: "warren-storage",
        allowed: &["warren-consensus"],
        reason: "the log stores bytes, and knows neither AMQP nor queues",
    },
    Wall {
        package: "warren-replication",
        allowed: &["warren-consensus", "warren-storage"],
        reason: "a member copies records, and knows neither queues nor sockets",
    },
    Wall {
        package: "warren-node",
        allowed: &[
            "warren-amqp",
            "warren-budget",
            "warren-config",
            "warren-consensus",
            "warren-contract",
            "warren-core",
            "warren-platform",
            "warren-replication",
            "warren-storage",
        ],
        reason: "a node knows neither the management API nor backups",
    },
    Wall {
        package: "warren-backup",
        allowed: &[
            "warren-amqp",
            "warren-budget",
            "warren-config",
            "warren-consensus",
            "warren-contract",
            "warren-core",
            "warren-node",
            "warren-platform",
            "warren-replication",
            "warren-storage",
        ],
        reason: "a backup does not know the management API",
    },
    Wall {
        package: "warren-json",
        allowed: &["warren-amqp"],
        reason: "it only converts between JSON and field tables",
    },
    Wall {
        package: "warren-transfer",
        allowed: &[
            "warren-amqp",
            "warren-backup",
            "warren-budget",
            "warren-config",
            "warren-consensus",
            "warren-contract",
            "warren-core",
            "warren-json",
            "warren-node",
            "warren-platform",
            "warren-replication",
            "warren-storage",
        ],
        reason: "shovels are ordinary AMQP clients of a node",
    },
    Wall {
        package: "warren-definitions",
        allowed: &[
            "warren-amqp",
            "warren-backup",
            "warren-budget",
            "warren-config",
            "warren-consensus",
            "warren-contract",
            "warren-core",
            "warren-json",
            "warren-node",
            "warren-platform",
            "warren-replication",
            "warren-storage",
            "warren-transfer",
        ],
        reason: "startup, migrations and the management API all import definitions",
    },
    Wall {
        package: "warren-migration",
        allowed: &[
            "warren-amqp",
            "warren-backup",
            "warren-budget",
            "warren-config",
            "warren-consensus",
            "warren-contract",
            "warren-core",
            "warren-definitions",
            "warren-json",
            "warren-node",
            "warren-platform",
            "warren-replication",
            "warren-storage",
            "warren-transfer",
        ],
        reason: "a migration does not know the management API that controls it",
    },
    Wall {
        package: "warren-management",
        allowed: &[
            "warren-amqp",
            "warren-backup",
            "warren-budget",
            "warren-config",
            "warren-consensus",
            "warren-contract",
            "warren-core",
            "warren-definitions",
            "warren-json",
            "warren-migration",
            "warren-node",
            "warren-platform",
            "warren-replication",
            "warren-storage",
            "warren-transfer",
        ],
        reason: "the management API does not know its clients",
    },
    Wall {
        package: "warren-sidecar-protocol",
        allowed: &["warren-amqp"],
        reason: "the rules of the sidecar do no IO",
    },
    Wall {
        package: "warren-sidecar",
        allowed: &["warren-amqp", "warren-platform", "warren-sidecar-protocol"],
        reason: "the sidecar runs in the pods of applications, and contains no code of the server",
    },
    Wall {
        package: "warren-cli",
        allowed: &["warren-config", "warren-contract", "warren-platform"],
        reason: "the command line uses the management API, and contains no code of the server",
    },
    Wall {
        package: "warren-broker",
        allowed: &[
            "warren-amqp",
            "warren-backup",
            "warren-budget",
            "warren-cli",
            "warren-config",
            "warren-consensus",
            "warren-contract",
            "warren-core",
            "warren-definitions",
            "warren-json",
            "warren-management",
            "warren-migration",
            "warren-node",
            "warren-platform",
            "warren-replication",
            "warren-sidecar",
            "warren-sidecar-protocol",
            "warren-storage",
            "warren-transfer",
        ],
        reason: "the broker runs without Kubernetes, and contains no code of tests",
    },
    Wall {
        package: "warren-crds",
        allowed: &[],
        reason: "other controllers can use the types without the operator",
    },
    Wall {
        package: "warren-autoscaler",
        allowed: &["warren-contract", "warren-crds"],
        reason: "its rules are pure, so recorded loads can be replayed",
    },
    Wall {
        package: "warren-client",
        allowed: &["warren-autoscaler", "warren-contract", "warren-crds"],
        reason: "it knows the broker only through the management API",
    },
    Wall {
        package: "warren-operator",
        allowed: &[
            "warren-autoscaler",
            "warren-client",
            "warren-contract",
            "warren-crds",
        ],
        reason: "operator and broker share only the management API and the configuration file",
    },
    Wall {
        package: "warren-host",
        allowed: &[],
        reason: "it installs tools, and knows nothing of Warren",
    },
    Wall {
        package: "warren-images",
        allowed: &[],
        reason: "it packs binaries, and knows nothing of their code",
    },
    Wall {
        package: "warren-imports",
        allowed: &[],
        reason: "it checks the product without compiling it",
    },
    Wall {
        package: "warren-testkit",
        allowed: &["warren-amqp", "warren-host", "warren-images"],
        reason: "it starts the product as a process",
    },
    Wall {
        package: "warren-runner",
        allowed: &[
            "warren-amqp",
            "warren-budget",
            "warren-host",
            "warren-images",
            "warren-testkit",
        ],
        reason: "it starts the tests as processes",
    },
    Wall {
        package: "warren-tests",
        allowed: &[],
        reason: "it has only tests, which use `[dev-dependencies]`",
    },
    Wall {
        package: "warren-system-tests",
        allowed: &[],
        reason: "it has only tests, which use `[dev-dependencies]`",
    },
    Wall {
        package: "warren-kubernetes-tests",
        allowed: &[],
        reason: "it has only tests, which use `[dev-dependencies]`",
    },
    Wall {
        package: "warren-compatibility-tests",
        allowed: &[
            "warren-amqp",
            "warren-budget",
            "warren-host",
            "warren-images",
            "warren-testkit",
        ],
        reason: "its binaries run suites against a broker process",
    },
    Wall {
        package: "warren-tools",
        allowed: &[
            "warren-amqp",
            "warren-budget",
            "warren-host",
            "warren-images",
            "warren-testkit",
        ],
        reason: "the tools start the product as a process",
    },
];

/// Returns a message for each package without a wall.
pub(crate) fn check_completeness(walls: &[Wall], packages: &[Package]) -> Vec<String> {
    let mut violations = Vec::new();
    for package in packages {
        if !walls.iter().any(|wall| wall.package == package.name) {
            violations.push(format!(
                "{}: `{}` has no wall. Add one with the packages that it may import.",
                file!(),
                package.name
            ));
        }
    }
    violations
}

/// Returns a message for each dependency that crosses a wall, and for each name that is no package.
pub(crate) fn check(walls: &[Wall], packages: &[Package]) -> Vec<String> {
    let find = |name: &str| packages.iter().find(|package| package.name == name);
    let mut violations = Vec::new();
    for wall in walls {
        // A renamed package would otherwise lose its wall unnoticed.
        for name in wall.allowed.iter().chain([&wall.package]) {
            if find(name).is_none() {
                violations.push(format!(
                    "{}: the workspace has no package `{name}`. Correct the wall of `{}`.",
                    file!(),
                    wall.package
                ));
            }
        }

        let mut seen = BTreeSet::new();
        let mut pending = Vec::from_iter(find(wall.package));
        while let Some(package) = pending.pop() {
            for dependency in &package.dependencies {
                if !wall.allowed.contains(&dependency.as_str()) {
                    violations.push(format!(
                        "`{}` must build without `{dependency}`: {}. Remove it from the dependencies of `{}`.",
                        wall.package, wall.reason, package.name
                    ));
                } else if seen.insert(dependency) {
                    pending.extend(find(dependency));
                }
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(packages: &[(&str, &[&str])]) -> Vec<String> {
        let wall = Wall {
            package: "cli",
            allowed: &["config"],
            reason: "it is small",
        };
        let mut members = Vec::new();
        for (name, dependencies) in packages {
            members.push(Package {
                name: (*name).to_owned(),
                crate_roots: Vec::new(),
                dependencies: dependencies.iter().map(|name| (*name).to_owned()).collect(),
            });
        }
        check(&[wall], &members)
    }

    #[test]
    fn allowed_dependency_passes() {
        let found = violations(&[("cli", &["config"]), ("config", &[]), ("node", &["cli"])]);
        assert_eq!(found, [""; 0]);
    }

    #[test]
    fn direct_dependency_on_another_package_fails() {
        assert_eq!(
            violations(&[("cli", &["node"]), ("config", &[]), ("node", &[])]),
            [
                "`cli` must build without `node`: it is small. Remove it from the dependencies of `cli`."
            ]
        );
    }

    #[test]
    fn dependency_through_an_allowed_package_fails() {
        assert_eq!(
            violations(&[("cli", &["config"]), ("config", &["node"]), ("node", &[])]),
            [
                "`cli` must build without `node`: it is small. Remove it from the dependencies of `config`."
            ]
        );
    }

    #[test]
    fn package_without_a_wall_fails() {
        let packages = ["warren-core", "warren-new"].map(|name| Package {
            name: name.to_owned(),
            crate_roots: Vec::new(),
            dependencies: Vec::new(),
        });
        let found = check_completeness(WALLS, &packages);
        assert!(
            matches!(&found[..], [only] if only.contains("`warren-new` has no wall")),
            "{found:?}"
        );
    }

    #[test]
    fn wall_of_a_missing_package_fails() {
        let found = violations(&[("config", &[])]);
        assert!(
            matches!(&found[..], [only] if only.contains("no package `cli`")),
            "{found:?}"
        );
    }
}
