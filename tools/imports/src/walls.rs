//! Crates that must build without most others.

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

/// All walls of the workspace.
pub(crate) const WALLS: &[Wall] = &[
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
        package: "warren-operator",
        allowed: &[],
        reason: "operator and broker share only the management API and the configuration file",
    },
    Wall {
        package: "warren-testkit",
        allowed: &["warren-amqp", "warren-host", "warren-images"],
        reason: "`make demo` compiles the test kit before it can start Kubernetes",
    },
    Wall {
        package: "warren-runner",
        allowed: &["warren-host", "warren-images"],
        reason: "`make test` compiles the runner before it can print its plan",
    },
];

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
    fn wall_of_a_missing_package_fails() {
        let found = violations(&[("config", &[])]);
        assert!(
            matches!(&found[..], [only] if only.contains("no package `cli`")),
            "{found:?}"
        );
    }
}
