//! A MessageQueue with three replicas loses two volumes, and `kubectl warren recover` continues with the third one.

use std::io::Write;
use std::process::{Output, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_testkit::command::output_of;
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT, state_of, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::{retry, wait_until};

use crate::orders::{NAMESPACE, manifest};
use crate::plugin::warren;

const NAME: &str = "survivor";

/// Checks the status, the command and the messages.
pub(crate) fn check(kubernetes: &Kubernetes) -> Result<()> {
    create(kubernetes, 3)?;
    replicas(kubernetes).wait_for(3)?;
    let publish = ["publish", "notes", "-m", NAME];
    // The operator may not have declared the queue yet.
    retry(KUBERNETES_HANG, || {
        let published = run(kubernetes, &publish, "kept")?;
        ensure!(published.status.success(), "{published:?}");
        Ok(())
    })?;
    check_refused(
        &run(kubernetes, &["recover", "-m", NAME, "--yes"], "")?,
        "already has a leader",
    )?;

    // Only the leader is sure to have the message by now.
    let survivor = replicas(kubernetes).leader()?;
    let mut lost = vec![0, 1, 2];
    lost.retain(|ordinal| format!("{NAME}-{ordinal}") != survivor);
    lose_volumes(kubernetes, &lost)?;
    let message = wait_until_degraded(kubernetes, "QuorumLost")?;
    let remedy = format!(
        "`kubectl warren recover -m {NAME} -n {NAMESPACE}` to continue from the volume of {survivor}"
    );
    ensure!(message.contains(&remedy), "{message}");
    let event = [
        "get",
        "events",
        "--field-selector=reason=QuorumLost",
        "-o",
        "name",
    ];
    wait_until(KUBERNETES_HANG, || {
        Ok(!kubectl(kubernetes, &event)?.trim().is_empty())
    })?;

    check_refused(
        &run(kubernetes, &["recover", "-m", NAME], "")?,
        "not confirmed",
    )?;
    let recovered = run(kubernetes, &["recover", "-m", NAME], "yes\n")?;
    let text = String::from_utf8_lossy(&recovered.stdout);
    eprintln!("{text}");
    ensure!(
        recovered.status.success()
            && text.contains(&format!("{survivor} is serving clients again")),
        "{recovered:?}"
    );
    check_refused(
        &run(kubernetes, &["recover", "-m", NAME, "--yes"], "")?,
        "already has a leader",
    )?;
    wait_until_ready(kubernetes, NAMESPACE, &format!("mq/{NAME}"))?;
    check_message(kubernetes)
}

/// Recovers while two pods cannot be scheduled. They then return with their old volumes. Call this after [`check`].
pub(crate) fn check_lost_zone(kubernetes: &Kubernetes) -> Result<()> {
    let nodes = "--selector=kubernetes.io/hostname";
    kubernetes.kubectl(&["cordon", nodes])?;
    kubectl(
        kubernetes,
        &["delete", "pod", "survivor-0", "survivor-2", TIMEOUT],
    )?;
    let remedy = format!("`kubectl warren recover -m {NAME} -n {NAMESPACE} --force`");
    wait_until(KUBERNETES_HANG, || {
        Ok(wait_until_degraded(kubernetes, "Unschedulable")?.contains(&remedy))
    })?;
    check_refused(
        &run(kubernetes, &["recover", "-m", NAME, "--yes"], "")?,
        "may still elect a leader",
    )?;
    let text = output_of(&mut warren(
        kubernetes,
        &["recover", "-m", NAME, "--yes", "--force"],
    )?)?;
    eprintln!("{text}");
    ensure!(
        text.contains("kubectl delete pvc data-survivor-2"),
        "{text}"
    );

    kubernetes.kubectl(&["uncordon", nodes])?;
    for pod in ["survivor-0", "survivor-2"] {
        wait_until(KUBERNETES_HANG, || {
            // The pod has no log until it runs.
            Ok(kubectl(kubernetes, &["logs", pod]).is_ok_and(|log| log.contains("node_stopped")))
        })?;
    }
    lose_volumes(kubernetes, &[0, 2])?;
    wait_until_ready(kubernetes, NAMESPACE, &format!("mq/{NAME}"))?;
    check_message(kubernetes)
}

/// Checks the remedies for a MessageQueue that is created again with too few replicas, and for the loss of all volumes. Call
/// this after [`check`].
pub(crate) fn check_other_remedies(kubernetes: &Kubernetes) -> Result<()> {
    kubectl(
        kubernetes,
        &["delete", "mq", NAME, "--cascade=foreground", TIMEOUT],
    )?;
    create(kubernetes, 1)?;
    let message = wait_until_degraded(kubernetes, "ReplicasMissing")?;
    ensure!(message.contains("spec.replicas"), "{message}");
    replicas(kubernetes).request(3)?;
    replicas(kubernetes).wait_for(3)?;
    check_message(kubernetes)?;

    lose_volumes(kubernetes, &[0, 1, 2])?;
    let message = wait_until_degraded(kubernetes, "AllVolumesLost")?;
    ensure!(message.contains("spec.restore"), "{message}");
    check_refused(
        &run(kubernetes, &["recover", "-m", NAME, "--yes"], "")?,
        "restore a backup",
    )
}

fn create(kubernetes: &Kubernetes, replicas: u32) -> Result<()> {
    let topology = json!({"queues": [{"name": "notes"}]});
    let spec = json!({"replicas": replicas, "storage": {"size": "1Gi"}, "topology": topology});
    kubernetes.apply(&manifest(NAME, spec)).map(drop)
}

fn check_message(kubernetes: &Kubernetes) -> Result<()> {
    let messages = output_of(&mut warren(kubernetes, &["peek", "notes", "-m", NAME])?)?;
    ensure!(messages.contains("kept"), "{messages}");
    Ok(())
}

/// Deletes the volumes and the pods with these ordinals.
fn lose_volumes(kubernetes: &Kubernetes, ordinals: &[u32]) -> Result<()> {
    for prefix in ["pvc/data-", "pod/"] {
        let names: Vec<_> = ordinals
            .iter()
            .map(|ordinal| format!("{prefix}{NAME}-{ordinal}"))
            .collect();
        let mut arguments = vec!["delete", "--wait=false"];
        arguments.extend(names.iter().map(String::as_str));
        kubectl(kubernetes, &arguments)?;
    }
    Ok(())
}

/// Waits until the condition Degraded has this reason, and returns its message.
fn wait_until_degraded(kubernetes: &Kubernetes, reason: &str) -> Result<String> {
    let queue = format!("mq/{NAME}");
    let field =
        |name: &str| format!("jsonpath={{.status.conditions[?(@.type==\"Degraded\")].{name}}}");
    let condition = format!("--for={}={reason}", field("reason"));
    kubectl(kubernetes, &["wait", TIMEOUT, &condition, &queue])
        .with_context(|| state_of(kubernetes, NAMESPACE, &queue))?;
    kubectl(kubernetes, &["get", &queue, "-o", &field("message")])
}

/// Runs the plugin with this standard input.
fn run(kubernetes: &Kubernetes, arguments: &[&str], input: &str) -> Result<Output> {
    let mut plugin = warren(kubernetes, arguments)?
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut stdin = plugin.stdin.take().context("an input")?;
    stdin.write_all(input.as_bytes())?;
    drop(stdin);
    Ok(plugin.wait_with_output()?)
}

fn check_refused(output: &Output, reason: &str) -> Result<()> {
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        !output.status.success() && error.contains(reason),
        "{output:?}"
    );
    Ok(())
}

fn replicas(kubernetes: &Kubernetes) -> Replicas<'_> {
    Replicas {
        kubernetes,
        namespace: NAMESPACE,
        queue: NAME,
    }
}

fn kubectl(kubernetes: &Kubernetes, arguments: &[&str]) -> Result<String> {
    kubernetes.kubectl_in(NAMESPACE, arguments)
}
