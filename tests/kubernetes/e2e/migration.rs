//! `spec.migrateFrom`, from the first message at the old broker to a program that still uses its name.
//!
//! The old broker is a pod with Warren's image, which has RabbitMQ's API. `tests/compatibility/differential` migrates from RabbitMQ itself.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::client::{Client, Program};
use warren_testkit::command::output_of;
use warren_testkit::installation::{TIMEOUT, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::release::Release;

use crate::orders::{NAMESPACE, Orders, manifest};
use crate::plugin::warren;

/// Name of the old broker's pod and Service, and of the Secret for its management API.
const OLD: &str = "old-rabbitmq";

/// The Secret with the address that programs use, before and after the migration.
const BINDING: &str = "old-rabbitmq-user";

const NEW: &str = "migrated";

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

    let from = json!({"managementSecretRef": {"name": OLD}});
    let spec = json!({"storage": {"size": "1Gi"}, "tls": {"plainPort": true}, "migrateFrom": from});
    kubernetes.apply(&manifest(NEW, spec))?;
    let queue = format!("mq/{NEW}");
    shop.wait_for("condition=CutOver", &queue)?;
    let progress = shop.field(&queue, "{.status.migration.queues[*]['name','state']}")?;
    ensure!(progress == "invoices Drained", "{progress}");

    let take = ["take-service", NEW, OLD];
    let early = warren(kubernetes, &take)?.output()?;
    ensure!(early.status.code() == Some(1), "{early:?}");
    let end = json!({"spec": {"migrateFrom": null}}).to_string();
    shop.kubectl(&["patch", &queue, "--type=merge", "-p", &end])?;
    shop.kubectl(&["delete", "pod", OLD, TIMEOUT])?;
    output_of(&mut warren(kubernetes, &take)?)?;
    let output = run(kubernetes, "consume")?;
    ensure!(output == ["got 100 messages in order"], "{output:?}");
    shop.kubectl(&["delete", &queue, TIMEOUT]).map(drop)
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

fn old_broker(release: &Release) -> [Value; 4] {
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
    let api =
        json!({"uri": format!("http://{OLD}:15672"), "username": "admin", "password": "secret"});
    let binding = json!({"uri": format!("amqp://app:secret@{OLD}/%2f"), "ca.crt": ""});
    [
        object("Pod", OLD, "spec", pod),
        object(
            "Service",
            OLD,
            "spec",
            json!({"selector": {"app": OLD}, "ports": ports}),
        ),
        object("Secret", OLD, "stringData", api),
        object("Secret", BINDING, "stringData", binding),
    ]
}
