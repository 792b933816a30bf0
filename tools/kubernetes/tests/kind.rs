//! Clusters of kind, with scripts in place of `kind` and `docker` that record their arguments.
//!
//! The scripts answer like kind 0.30 and Docker 28. The test `kubernetes_provider` uses the real programs.

#![expect(clippy::unwrap_used, reason = "a failed call fails the test")]

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use tempfile::TempDir;

/// A machine: a directory with the only programs on the search path, and a cache.
struct Machine(TempDir);

impl Machine {
    /// `programs` are names and bodies of shell scripts. Each call is recorded with its arguments.
    fn with(programs: &[(&str, &str)]) -> Self {
        let machine = Self(TempDir::new().unwrap());
        for (name, body) in programs {
            let path = machine.0.path().join(name);
            let calls = machine.0.path().join("calls").display().to_string();
            let script = format!("#!/bin/sh\necho \"{name} $*\" >> {calls}\n{body}\n");
            std::fs::write(&path, script).unwrap();
            std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
        }
        machine
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn up(&self) -> Output {
        Command::new(env!("CARGO_BIN_EXE_kubernetes"))
            .arg("up")
            .env_clear()
            .env("PATH", self.path())
            .env("WARREN_CACHE", self.path().join("cache"))
            .output()
            .unwrap()
    }

    /// The recorded calls, with `CACHE` in place of the cache directory.
    fn calls(&self) -> Vec<String> {
        let cache = self.path().join("cache").display().to_string();
        let calls = std::fs::read_to_string(self.path().join("calls")).unwrap();
        calls
            .lines()
            .map(|call| call.replace(&cache, "CACHE"))
            .collect()
    }
}

/// kubectl reports one node, which is ready.
const CLIENTS: [(&str, &str); 2] = [("kubectl", "echo True"), ("helm", "")];

#[test]
fn new_cluster_needs_only_kind_and_clients() {
    let machine = Machine::with(&[CLIENTS[0], CLIENTS[1], ("docker", ""), ("kind", "")]);
    let output = machine.up();
    assert!(output.status.success(), "{output:?}");
    let config = "CACHE/cluster/warren/kind.yaml";
    let kubeconfig = "CACHE/cluster/warren/kind.kubeconfig";
    let calls = machine.calls();
    assert_eq!(
        calls[..4],
        [
            "docker version".to_owned(),
            "kind get clusters".to_owned(),
            format!(
                "kind create cluster --wait 120s --name warren --config {config} --kubeconfig {kubeconfig}"
            ),
            format!("kind export kubeconfig --name warren --kubeconfig {kubeconfig}"),
        ]
    );
}

#[test]
fn cluster_is_ready_when_all_nodes_are() {
    // The API server of a restarted node refuses connections at first. Workers are ready last.
    let kubectl = r#"if [ ! -e "$0.starts" ]; then : > "$0.starts"; echo "connection refused" >&2; exit 1; fi
        if [ ! -e "$0.joins" ]; then : > "$0.joins"; echo True False; else echo True True; fi"#;
    let machine = Machine::with(&[
        ("kubectl", kubectl),
        CLIENTS[1],
        ("docker", ""),
        ("kind", ""),
    ]);
    let output = machine.up();
    assert!(output.status.success(), "{output:?}");
    let calls = machine.calls();
    let requests = calls
        .iter()
        .filter(|call| call.starts_with("kubectl get nodes"));
    assert_eq!(requests.count(), 3, "{calls:?}");
}

#[test]
fn stopped_node_is_started() {
    let kind = r#"case "$*" in "get clusters") echo warren;; "get nodes"*) echo warren-control-plane;; esac"#;
    let docker = r#"case "$*" in inspect*) echo false;; esac"#;
    let machine = Machine::with(&[CLIENTS[0], CLIENTS[1], ("docker", docker), ("kind", kind)]);
    assert!(machine.up().status.success());
    let calls = machine.calls();
    assert!(
        calls.contains(&"docker start warren-control-plane".to_owned()),
        "{calls:?}"
    );
    assert!(
        !calls.iter().any(|call| call.contains("create cluster")),
        "{calls:?}"
    );
}

#[test]
fn failure_of_kind_is_reported_without_a_second_provider() {
    let kind =
        r#"case "$*" in "create cluster"*) echo "ERROR: failed to pull image" >&2; exit 1;; esac"#;
    let machine = Machine::with(&[CLIENTS[0], CLIENTS[1], ("docker", ""), ("kind", kind)]);
    let output = machine.up();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success());
    assert!(
        errors.contains("failed to pull image") && errors.contains("kind create cluster failed"),
        "{errors}"
    );
    assert!(!errors.contains("Go is needed"), "{errors}");
}

#[test]
fn error_links_to_the_installation_of_a_missing_client() {
    let machine = Machine::with(&[CLIENTS[0], ("docker", ""), ("kind", "")]);
    let output = machine.up();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(
        errors.contains("helm is not installed") && errors.contains("https://helm.sh"),
        "{errors}"
    );
}

#[test]
fn error_of_docker_is_reported_before_any_build() {
    let docker = "echo 'permission denied' >&2; exit 1";
    let machine = Machine::with(&[("docker", docker), ("kind", "")]);
    let output = machine.up();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success());
    assert!(
        errors.contains("kind cannot be used") && errors.contains("permission denied"),
        "{errors}"
    );
    assert!(!errors.contains("Go is needed"), "{errors}");
}
