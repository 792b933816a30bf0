//! Installs Warren in Kubernetes as users do, with helm and kubectl.

pub mod earlier_release;
pub mod replicas;

use std::time::Duration;

use anyhow::{Context, Result};

use crate::kubernetes::Kubernetes;
use crate::release::{Release, workspace};

/// Namespace of the operator.
pub const NAMESPACE: &str = "warren";

/// Time limit for each wait for Kubernetes. A wait that exceeds the limit has hung.
///
/// The limit is higher than [`crate::machine::process::HANG`] because Kubernetes has to start and stop pods.
pub const KUBERNETES_HANG: Duration = Duration::from_secs(180);

/// [`KUBERNETES_HANG`] as an argument of kubectl and helm.
pub const TIMEOUT: &str = "--timeout=180s";

/// Annotation of the operator's pod with the build of its images.
const BUILD_ANNOTATION: &str = "warrenmq.dev/build";

/// Loads the images, installs or upgrades the chart, and waits until the operator is ready.
///
/// The tag of the images does not change between builds. If the build has changed, `install`
/// restarts the brokers and returns true.
///
/// # Errors
/// helm or kubectl fails, or the operator is not ready in time. The error contains their output.
pub fn install(kubernetes: &Kubernetes, release: &Release) -> Result<bool> {
    kubernetes.load_image(&release.broker.archive)?;
    kubernetes.load_image(&release.operator.archive)?;
    let build = release.fingerprint();
    let installed = installed_build(kubernetes)?;
    let chart = workspace().join("charts/warren").display().to_string();
    let annotation = format!(
        "podAnnotations.{}={build}",
        BUILD_ANNOTATION.replace('.', "\\.")
    );
    kubernetes
        .helm(&[
            "upgrade", "--install", "warren", &chart, "--namespace", NAMESPACE, "--create-namespace", "--set-string",
            &annotation, "--wait", TIMEOUT,
        ])
        .with_context(|| format!("install the chart; see `kubectl -n {NAMESPACE} describe pod` and `kubectl -n {NAMESPACE} logs deploy/warren`"))?;
    let outdated = !installed.is_empty() && installed != build;
    if outdated {
        restart_brokers(kubernetes)?;
    }
    Ok(outdated)
}

/// Returns the build of the running operator, or an empty string if no operator is installed.
fn installed_build(kubernetes: &Kubernetes) -> Result<String> {
    let path = format!(
        "jsonpath={{.items[*].spec.template.metadata.annotations.{}}}",
        BUILD_ANNOTATION.replace('.', "\\.")
    );
    kubernetes.kubectl(&[
        "-n",
        NAMESPACE,
        "get",
        "deployment",
        "-l",
        "app.kubernetes.io/instance=warren",
        "-o",
        &path,
    ])
}

/// Deletes the brokers' pods and waits for their replacements.
fn restart_brokers(kubernetes: &Kubernetes) -> Result<()> {
    const BROKERS: &str = "app.kubernetes.io/name=warren-broker";
    const NAMES: &str =
        "jsonpath={range .items[*]}{.metadata.namespace} {.metadata.name}{\"\\n\"}{end}";
    let pods = kubernetes.kubectl(&[
        "get",
        "pods",
        "--all-namespaces",
        "-l",
        BROKERS,
        "-o",
        NAMES,
    ])?;
    for (namespace, pod) in pods.lines().filter_map(|line| line.split_once(' ')) {
        kubernetes.kubectl(&["-n", namespace, "delete", "pod", pod, TIMEOUT])?;
        wait_until_ready(kubernetes, namespace, &format!("pod/{pod}"))?;
    }
    Ok(())
}

/// Waits until `object`, such as `mq/hello`, exists and has the condition Ready.
///
/// # Errors
/// `object` is not ready in time. The error contains its conditions, and the pods of the namespace with the end of their
/// logs.
pub fn wait_until_ready(kubernetes: &Kubernetes, namespace: &str, object: &str) -> Result<()> {
    let wait = |what: &str| kubernetes.kubectl(&["-n", namespace, "wait", what, object, TIMEOUT]);
    wait("--for=create")
        .and_then(|_| wait("--for=condition=Ready"))
        .map(drop)
        .with_context(|| {
            format!(
                "{object} is not ready; {}",
                state_of(kubernetes, namespace, object)
            )
        })
}

/// Describes an object for the message of a failed test: its conditions, pods and Events, and the logs of its
/// brokers and of the operator.
pub fn state_of(kubernetes: &Kubernetes, namespace: &str, object: &str) -> String {
    let show = |namespace: &str, arguments: &[&str]| {
        let output = kubernetes.kubectl_in(namespace, arguments);
        output.unwrap_or_else(|error| error.to_string())
    };
    let name = object.rsplit('/').next().unwrap_or_default();
    let brokers = format!("warrenmq.dev/messagequeue={name}");
    let logs =
        |namespace, label: &str| show(namespace, &["logs", "-l", label, "--prefix", "--tail=20"]);
    format!(
        "its conditions: {}\n{}\n{}\n{}\n{}",
        show(
            namespace,
            &["get", object, "-o", "jsonpath={.status.conditions}"]
        ),
        show(namespace, &["get", "pods", "-o", "wide"]),
        show(
            namespace,
            &["get", "events", "--sort-by=.metadata.creationTimestamp"]
        ),
        logs(namespace, &brokers),
        logs(NAMESPACE, "app.kubernetes.io/name=warren-operator")
    )
}
