//! A pod with only the broker's image and an empty volume, without operator and configuration.

use anyhow::{Result, ensure};
use serde_json::json;
use warren_testkit::applications::client::{Client, Program};
use warren_testkit::installation::TIMEOUT;
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::release::Release;

use crate::orders;

/// A namespace without Pod Security Standard, so that the pod needs no `securityContext`.
const NAMESPACE: &str = "default";

const POD: &str = "plain-broker";

/// The Secret with the URI of the pod.
const BINDING: &str = "plain-broker";

const EXIT_CODE: &str = "{.status.containerStatuses[0].state.terminated.exitCode}";

/// A client of another pod publishes and consumes as `guest`. Then the broker stops with exit code
/// 0.
pub(crate) fn image_runs_without_configuration(
    kubernetes: &Kubernetes,
    release: &Release,
) -> Result<()> {
    let volume = json!({"name": "data", "emptyDir": {}});
    let mount = json!({"name": "data", "mountPath": "/var/lib/warren"});
    let container =
        json!({"name": "broker", "image": release.broker.name, "volumeMounts": [mount]});
    // The finalizer keeps the deleted pod until the test has read the exit code.
    let metadata = json!({"name": POD, "finalizers": ["warrenmq.dev/exit-code"]});
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": metadata,
        "spec": {"containers": [container], "volumes": [volume]},
    });
    kubernetes.apply(&pod.to_string())?;
    kubectl(
        kubernetes,
        &["wait", "--for=condition=Ready", "pod", POD, TIMEOUT],
    )?;
    let address = field(kubernetes, "{.status.podIP}")?;
    let uri = format!("amqp://guest:guest@{address}:5672/%2f");
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": BINDING, "namespace": orders::NAMESPACE},
        "stringData": {"uri": uri, "ca.crt": ""},
    });
    kubernetes.apply(&secret.to_string())?;
    let program = Program {
        name: "plain-client",
        source: include_str!("plain.py"),
        arguments: &[],
    };
    let output = Client::in_pod(kubernetes, orders::NAMESPACE, BINDING, program)?.finish()?;
    ensure!(output == ["consumed hello"], "{output:?}");
    stop(kubernetes)
}

fn stop(kubernetes: &Kubernetes) -> Result<()> {
    kubectl(kubernetes, &["delete", "pod", POD, "--wait=false"])?;
    let ended = format!("--for=jsonpath={EXIT_CODE}");
    kubectl(kubernetes, &["wait", &ended, "pod", POD, TIMEOUT])?;
    let exit_code = field(kubernetes, EXIT_CODE)?;
    let no_finalizers = r#"{"metadata": {"finalizers": null}}"#;
    kubectl(kubernetes, &["patch", "pod", POD, "-p", no_finalizers])?;
    ensure!(exit_code == "0", "the broker ended with {exit_code}");
    Ok(())
}

fn field(kubernetes: &Kubernetes, path: &str) -> Result<String> {
    let output = format!("jsonpath={path}");
    kubectl(kubernetes, &["get", "pod", POD, "-o", &output])
}

fn kubectl(kubernetes: &Kubernetes, arguments: &[&str]) -> Result<String> {
    kubernetes.kubectl_in(NAMESPACE, arguments)
}
