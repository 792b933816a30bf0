//! A Migration, from the first message at the old broker to a program that still uses its name.
//!
//! The old broker is a pod with Warren's image, which has RabbitMQ's API. `tests/compatibility/differential` migrates from RabbitMQ itself.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::client::{Client, Program};
use warren_testkit::installation::{TIMEOUT, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::release::Release;
use warren_testkit::{HANG, wait_until};

use crate::orders::{NAMESPACE, Orders, manifest};

/// Name of the old broker's pod and Service, and of the Secret for its management API.
const OLD: &str = "old-rabbitmq";

/// The Secret with the address that programs use, before and after the migration.
const BINDING: &str = "old-rabbitmq-user";

/// A Service of the old broker that the cutover does not change.
const FOR_MOVERS: &str = "old-rabbitmq-nodes";

const NEW: &str = "migrated";

const MIGRATION: &str = "migration/first";

pub(crate) fn check(kubernetes: &Kubernetes, release: &Release) -> Result<()> {
    let shop = Orders(kubernetes);
    for object in old_broker(release) {
        kubernetes.apply(&object.to_string())?;
    }
    wait_until_ready(kubernetes, NAMESPACE, &format!("pod/{OLD}"))?;
    for command in ["add_user app secret", "set_permissions app .* .* .*"] {
        let exec = ["exec", OLD, "--", "rabbitmqctl"].into_iter();
        shop.kubectl(&exec.chain(command.split(' ')).collect::<Vec<_>>())?;
    }
    run(kubernetes, "publish")?;
    shop.kubectl(&[
        "exec",
        OLD,
        "--",
        "warren",
        "create",
        "queue",
        "events",
        "--type=stream",
    ])?;

    let spec = json!({
        "storage": {"size": "1Gi"},
        "tls": {"plainPort": true},
        "service": {"aliases": [OLD]},
    });
    let migration = |name: &str| {
        let spec = json!({"messageQueue": {"name": NEW}, "source": {"secretRef": {"name": OLD}}});
        let metadata = json!({"name": name, "namespace": NAMESPACE});
        json!({"apiVersion": "warrenmq.dev/v1beta1", "kind": "Migration", "metadata": metadata, "spec": spec}).to_string()
    };
    kubernetes.apply(&migration("first"))?;
    assert_eq!(shop.field(MIGRATION, "{.status.phase}")?, "Pending");
    kubernetes.apply(&manifest(NEW, spec))?;
    let queue = format!("mq/{NEW}");
    let service = format!("service/{OLD}");
    shop.kubectl(&[
        "annotate",
        &service,
        &format!("warrenmq.dev/redirect-to={NEW}"),
    ])?;
    let before = shop.field(&service, "{.spec}")?;
    kubernetes.apply(&migration("second"))?;
    shop.wait_for(
        "jsonpath={.status.conditions[0].reason}=Queued",
        "migration/second",
    )?;
    shop.kubectl(&["delete", "migration/second"])?;
    let patch = |spec: Value| {
        let patch = json!({ "spec": spec }).to_string();
        shop.kubectl(&["patch", MIGRATION, "--type=merge", "-p", &patch])
    };
    shop.wait_for("jsonpath={.status.risks[0].name}=stream-offsets", MIGRATION)?;
    assert_eq!(
        shop.field(MIGRATION, "{.status.conditions[0].reason}")?,
        "Blocked"
    );
    patch(json!({"accept": ["stream-offsets"]}))?;

    let exec = |command: &str| {
        let pod = format!("{NEW}-0");
        let exec = ["exec", &pod, "--", "rabbitmqctl"].into_iter();
        shop.kubectl(&exec.chain(command.split(' ')).collect::<Vec<_>>())
    };
    let reach = |step: &str, phase: &str, is_redirected: bool| {
        patch(json!({ "step": step }))?;
        shop.wait_for(&format!("jsonpath={{.status.phase}}={phase}"), MIGRATION)?;
        wait_until(HANG, || {
            Ok((shop.field(&service, "{.spec}")? != before) == is_redirected)
        })
        .with_context(|| format!("{step}: {:?}", shop.field(MIGRATION, "{.status}")))
    };
    shop.wait_for("condition=Ready", MIGRATION)?;
    reach("Prepare", "Prepared", false)?;
    // The rate limit stops the transfer, so that there is time to abort.
    exec(r#"set_vhost_limits {"max-published-bytes-per-second":0}"#)?;
    patch(json!({"maxPauseSeconds": 3_600}))?;
    reach("Cutover", "Moving", true)?;
    reach("Abort", "Aborted", false)?;
    exec("clear_vhost_limits")?;
    reach("Cutover", "Drained", true)?;
    shop.wait_for("condition=Ready", MIGRATION)?;
    reach("Finish", "Finished", true)?;

    // A GitOps tool applies the old manifest, and Helm then deletes it.
    let old_selector =
        json!([{"op": "replace", "path": "/spec/selector", "value": {"app": OLD}}]).to_string();
    let revert = ["patch", &service, "--type=json", "-p", &old_selector];
    for command in [&revert[..], &["delete", &service, "--wait=false"]] {
        shop.kubectl(command)?;
        wait_until(HANG, || {
            Ok(shop
                .field(&service, "{.spec.selector}")
                .is_ok_and(|it| it.contains(NEW)))
        })?;
    }
    shop.kubectl(&["delete", "pod", OLD, TIMEOUT])?;
    let output = run(kubernetes, "consume")?;
    ensure!(output == ["got 100 messages in order"], "{output:?}");
    shop.kubectl(&["delete", &queue, MIGRATION, TIMEOUT])
        .map(drop)
}

/// Runs a program that knows only the name, user and password of the old broker.
fn run(kubernetes: &Kubernetes, role: &str) -> Result<Vec<String>> {
    let program = Program {
        name: "old-program",
        source: include_str!("old_program.py"),
        arguments: &[role],
    };
    Client::in_pod(kubernetes, NAMESPACE, BINDING, program)?.finish()
}

fn old_broker(release: &Release) -> [Value; 5] {
    let object = |kind: &str, name: &str, field: &str, content: Value| {
        let metadata = json!({"name": name, "namespace": NAMESPACE, "labels": {"app": OLD}});
        json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, field: content})
    };
    let container = json!({
        "name": "broker",
        "image": release.broker.name,
        "env": [{"name": "WARREN_DEFAULT_USER", "value": "admin"}, {"name": "WARREN_DEFAULT_PASS", "value": "secret"}],
        "volumeMounts": [{"name": "data", "mountPath": "/var/lib/warren"}],
        "securityContext": {
            "runAsNonRoot": true,
            "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    });
    let pod = json!({"containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]});
    let ports = json!([{"name": "amqp", "port": 5672}, {"name": "management", "port": 15672}]);
    let service = json!({"selector": {"app": OLD}, "ports": ports});
    let api = json!({"uri": format!("http://{FOR_MOVERS}:15672"), "username": "admin", "password": "secret"});
    let binding = json!({"uri": format!("amqp://app:secret@{OLD}/%2f"), "ca.crt": ""});
    [
        object("Pod", OLD, "spec", pod),
        object("Service", OLD, "spec", service.clone()),
        object("Service", FOR_MOVERS, "spec", service),
        object("Secret", OLD, "stringData", api),
        object("Secret", BINDING, "stringData", binding),
    ]
}
