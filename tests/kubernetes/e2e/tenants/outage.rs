//! What tenants notice while neither their broker nor the operator runs.

use anyhow::{Result, ensure};
use serde_json::json;
use warren_testkit::installation::{self, KUBERNETES_HANG, TIMEOUT};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::retry;

use super::{PLATFORM, Tenant, apply_broker, object, rabbitmqadmin};

/// Stops the operator that all MessageQueues share, so no other step may run beside it.
pub(crate) fn check_outage(kubernetes: &Kubernetes) -> Result<()> {
    let tenant = Tenant {
        kubernetes,
        name: "outage",
    };
    let platform = format!("namespace/{PLATFORM}");
    kubernetes.kubectl(&["wait", "--for=delete", &platform, TIMEOUT])?;
    tenant.create()?;
    apply_broker(kubernetes, &json!({}))?;
    tenant.apply(&object(
        "QueueAccess",
        "app",
        json!({"serviceAccount": "default"}),
    ))?;
    for name in ["kept", "deleted", "orphaned"] {
        tenant.apply(&object("Queue", name, json!({"deletionPolicy": "Delete"})))?;
        tenant.wait_for(&format!("queue/{name}"), "Declared")?;
        let key = format!("routing_key={name}");
        rabbitmqadmin(
            kubernetes,
            &["-V", tenant.name, "publish", &key, "payload=job"],
        )?;
    }

    let scale_broker =
        |replicas| kubernetes.kubectl_in(PLATFORM, &["scale", "mq/shared", replicas]);
    let operator = |arguments: &[&str]| kubernetes.kubectl_in(installation::NAMESPACE, arguments);
    scale_broker("--replicas=0")?;
    kubernetes.kubectl_in(PLATFORM, &["wait", "--for=delete", "pod/shared-0", TIMEOUT])?;
    operator(&["scale", "deployment/warren", "--replicas=0"])?;
    operator(&["wait", "--for=delete", "pod", "--all", TIMEOUT])?;
    only_labelled_pods_need_the_operator(kubernetes)?;
    tenant.patch("queue/kept", &json!({"deletionPolicy": "Retain"}))?;
    tenant.kubectl(&["delete", "queue/kept", "queue/deleted", "--wait=false"])?;
    operator(&["scale", "deployment/warren", "--replicas=2"])?;

    tenant.kubectl(&["wait", "--for=delete", "queue/kept", TIMEOUT])?;
    let message = tenant.wait_for("queue/deleted", "BrokerUnavailable")?;
    ensure!(
        message.contains("set deletionPolicy to Retain"),
        "{message}"
    );
    scale_broker("--replicas=1")?;
    tenant.kubectl(&["wait", "--for=delete", "queue/deleted", TIMEOUT])?;
    tenant.wait_for_queues(&["kept 1", "orphaned 1"])?;
    let retained = "--for=jsonpath={.status.retainedQueues[0]}=kept";
    tenant.kubectl(&["wait", retained, "queueaccess/app", TIMEOUT])?;
    let depth = "--for=jsonpath={.status.messages}=1";
    tenant.kubectl(&["wait", depth, "queue/orphaned", TIMEOUT])?;

    kubernetes.kubectl_in(PLATFORM, &["delete", "mq/shared", TIMEOUT])?;
    tenant.kubectl(&["delete", "queue/orphaned", TIMEOUT])?;
    kubernetes.kubectl(&["delete", "namespace", "--wait=false", PLATFORM, tenant.name])?;
    // The next steps create labelled pods.
    retry(KUBERNETES_HANG, || {
        try_pod(kubernetes, "warrenmq.dev/connect=orders")
    })
    .map(drop)
}

/// A cluster with mutating admission policies has no webhook, and doesn't need the operator for any pod.
fn only_labelled_pods_need_the_operator(kubernetes: &Kubernetes) -> Result<()> {
    try_pod(kubernetes, "app=other")?;
    let labelled = try_pod(kubernetes, "warrenmq.dev/connect=orders");
    let webhooks = kubernetes.kubectl(&["get", "mutatingwebhookconfigurations", "-o", "name"])?;
    if !webhooks.contains("warren-sidecar") {
        return labelled.map(drop);
    }
    crate::check_rejected(labelled, "failed calling webhook", "sidecar.warrenmq.dev")?;

    // The operator may publish its certificate, but not point the webhook at other objects or servers.
    let patch = |operation: &str| {
        let patch = format!("--patch=[{operation}]");
        let user = "--as=system:serviceaccount:warren:warren";
        let object = "mutatingwebhookconfiguration/warren-sidecar";
        kubernetes.kubectl(&[
            "patch",
            object,
            "--type=json",
            &patch,
            "--dry-run=server",
            user,
        ])
    };
    patch(r#"{"op": "add", "path": "/webhooks/0/clientConfig/caBundle", "value": "AAAA"}"#)?;
    for operation in [
        r#"{"op": "add", "path": "/webhooks/0/objectSelector", "value": {}}"#,
        r#"{"op": "remove", "path": "/webhooks/0/matchConditions"}"#,
        r#"{"op": "add", "path": "/webhooks/0/clientConfig", "value": {"url": "https://example.com"}}"#,
    ] {
        crate::check_rejected(patch(operation), "denied request", "only the caBundle")?;
    }
    Ok(())
}

fn try_pod(kubernetes: &Kubernetes, label: &str) -> Result<String> {
    kubernetes.kubectl(&[
        "run",
        "probe",
        "--image=none",
        "--labels",
        label,
        "--dry-run=server",
    ])
}
