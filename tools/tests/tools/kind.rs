//! Clusters of kind, with scripts in place of `kind` and `docker`.
//!
//! The scripts answer like kind 0.30 and Docker 28. `tests/kubernetes/provider` uses the real programs.

use crate::machine::Machine;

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
