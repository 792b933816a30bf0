//! One pod that receives a message in both ways: through `/warren/work`, and over HTTP.

use anyhow::{Result, ensure};
use serde_json::json;
use warren_testkit::applications::client::{Client, Program, Sidecar, sidecar_template};
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT};
use warren_testkit::kubernetes::Kubernetes;

use crate::orders::NAMESPACE;

const POD: &str = "injected-workers";

/// `sidecar` must be allowed to publish to and consume from both queues, which need dead-letter queues.
pub(crate) fn check_injection(
    kubernetes: &Kubernetes,
    sidecar: Sidecar<'_>,
    [command_queue, http_queue]: [&str; 2],
) -> Result<()> {
    let handler = Program {
        name: POD,
        source: include_str!("handler.py"),
        arguments: &[command_queue, http_queue],
    };
    let mut template = sidecar_template(sidecar, handler);
    let patience = KUBERNETES_HANG.as_secs();
    template["metadata"]["annotations"] = json!({
        "warrenmq.dev/accept-timeout": patience.to_string(),
        "warrenmq.dev/queue": http_queue,
        "warrenmq.dev/port": "9000",
        "warrenmq.dev/path": "/events",
    });
    let mut worker = template["spec"]["containers"][0].clone();
    worker["name"] = json!("worker");
    let idle_timeout = format!("--idle-timeout={patience}s");
    worker["command"] = json!(["/warren/work", command_queue, "--once", idle_timeout, "--"]);
    worker["args"] = json!(["python3", "-c", "print('received', input())"]);
    // The sidecar installs the program as another user.
    worker["securityContext"]["runAsUser"] = json!(1234);
    template["spec"]["containers"] = json!([template["spec"]["containers"][0], worker]);

    let client = Client::in_pod_of_template(kubernetes, NAMESPACE, POD, template)?;
    let event = client.next_line()?;
    let expected = format!("/events /queues/{http_queue} hello");
    ensure!(event == Some(expected), "the handler printed {event:?}");
    let succeeded = "--for=jsonpath={.status.phase}=Succeeded";
    let ended = kubernetes.kubectl_in(NAMESPACE, &["wait", succeeded, "pod", POD, TIMEOUT]);
    let log = kubernetes.kubectl_in(NAMESPACE, &["logs", POD, "--all-containers"])?;
    ensure!(ended.is_ok() && log.contains("received hello"), "{log}");
    Ok(())
}
