//! A MessageQueue with a backup in a real S3 server, a point-in-time restore, and a switchover to a standby.
//! A tenant shares the first broker, and its queues must survive both.

use anyhow::{Result, ensure};
use serde_json::{Map, Value, json};
use warren_testkit::S3Proxy;
use warren_testkit::applications::client::{Client, Program};
use warren_testkit::applications::workers::{found, reader};
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT, state_of, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::retry;
use warren_testkit::services::seaweedfs::{BUCKET, SeaweedFs};

use crate::check_rejected;
use crate::orders::{NAMESPACE, manifest};

pub(crate) const SECRET: &str = "backup-credentials";

/// Namespace and virtual host of a tenant.
const TENANT: &str = "tenant";

/// Publishes each of its arguments to the queue `orders`, with confirms.
const PUBLISH: &str = r#"
import os, sys, pika
parameters = pika.URLParameters(os.environ["AMQP_URI"] + "?connection_attempts=1000&retry_delay=0.1")
channel = pika.BlockingConnection(parameters).channel()
channel.queue_declare(queue="orders", durable=True)
channel.confirm_delivery()
for body in sys.argv[1:]:
    channel.basic_publish("", "orders", body, pika.BasicProperties(delivery_mode=2))
"#;

/// A MessageQueue of this test.
#[derive(Clone, Copy)]
struct Queue<'a> {
    kubernetes: &'a Kubernetes,
    name: &'a str,
}

pub(crate) fn check(kubernetes: &Kubernetes) -> Result<()> {
    let server = SeaweedFs::start()?;
    let proxy = S3Proxy::start(&server, kubernetes.host_address()?)?;
    create_credentials(kubernetes, NAMESPACE, &proxy)?;
    let [east, past, west] = ["east", "past", "west"].map(|name| Queue { kubernetes, name });
    let source = json!({"source": east.url(), "credentialsSecretRef": {"name": SECRET}});
    west.apply(json!({"replicas": 3, "standbyOf": source, "backup": west.backup()}))?;
    // The first broker has not written its backup yet.
    west.wait_for_reason("Degraded", "RestoreFailed")?;
    east.apply(json!({"backup": east.backup()}))?;
    east.wait_until_ready()?;
    east.wait_for_reason("BackupReady", "Archiving")?;
    let in_place = east.patch(json!({"restore": {"source": west.url()}}));
    check_rejected(in_place, "spec.restore", "create a new MessageQueue")?;
    east.publish(&["first", "second"])?;
    add_tenant(east)?;
    let mut restore = source;
    restore["time"] = east.archived_moment()?;
    east.publish(&["third"])?;

    past.apply(json!({"restore": restore}))?;
    west.wait_for_reason("Ready", "Standby")?;
    west.wait_for_reason("Degraded", "AsExpected")?;
    east.patch(json!({"backup": {"demoted": true}}))?;
    let token = east.wait_for("{.status.backup.demotionToken}", |it| !it.is_empty())?;
    east.wait_for_reason("Ready", "Demoted")?;
    let removed = east.patch(json!({"backup": null}));
    check_rejected(removed, "spec.backup", "while the broker is demoted")?;
    west.patch(json!({"standbyOf": {"promotionToken": token}}))?;

    past.wait_for_reason("Restored", "Restored")?;
    ensure!(past.messages()? == ["first", "second"]);
    west.wait_for_reason("Restored", "Promoted")?;
    west.wait_until_ready()?;
    west.wait_for_reason("BackupReady", "Archiving")?;
    ensure!(west.messages()? == ["first", "second", "third"]);
    tenant_keeps_its_objects(past)?;
    tenant_keeps_its_objects(west)?;
    tenant_moves_one_queue(west)?;
    refused_tenant_loses_only_its_user(west)?;
    let withdrawn = west.patch(json!({"standbyOf": {"promotionToken": null}}));
    check_rejected(withdrawn, "standby", "cannot become a standby again")?;
    new_volume_waits_for_a_restore(past)?;
    // The store ends with this function.
    east.kubectl(&["delete", "mq", "east", "past", "west", "--wait=false"])?;
    kubernetes.kubectl(&["delete", "namespace", TENANT, "--wait=false"])?;
    Ok(())
}

fn new_volume_waits_for_a_restore(broker: Queue<'_>) -> Result<()> {
    broker.patch(json!({"restore": null, "backup": broker.backup()}))?;
    broker.archived_moment()?;
    broker.kubectl(&["delete", "mq", broker.name, TIMEOUT])?;
    let volume = format!("pvc/data-{}-0", broker.name);
    broker.kubectl(&["wait", "--for=delete", &volume, TIMEOUT])?;
    // With several replicas, only the operator can restart the pods for the next change.
    broker.apply(json!({"replicas": 3, "backup": broker.backup()}))?;
    broker.wait_for_reason("Ready", "WaitingForRestore")?;
    broker.patch(json!({"backup": {"ifExists": "Restore"}}))?;
    broker.wait_for_reason("Restored", "Restored")?;
    broker.wait_for_reason("BackupReady", "Archiving")?;
    ensure!(broker.messages()? == ["first", "second"]);
    Ok(())
}

/// Gives the tenant a user and two queues with a message each.
fn add_tenant(broker: Queue<'_>) -> Result<()> {
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": TENANT, "labels": {"backup": "yes"}}});
    broker.kubernetes.apply(&namespace.to_string())?;
    for name in ["invoices", "refunds"] {
        broker.declare_tenant_queue(name)?;
        let key = format!("routing_key={name}");
        let persistent = r#"properties={"delivery_mode":2}"#;
        broker.exec(&[
            "rabbitmqadmin",
            "-V",
            TENANT,
            "publish",
            "exchange=orders",
            &key,
            "payload=x",
            persistent,
        ])?;
    }
    let access = json!({"serviceAccount": "default", "consume": ["invoices"]});
    broker.declare_for_tenant("QueueAccess", "app", access)
}

/// No object of the tenant names `broker`.
fn tenant_keeps_its_objects(broker: Queue<'_>) -> Result<()> {
    // The Event follows the synchronization of the tenant.
    let selector = format!(
        "--field-selector=reason=Inherited,involvedObject.name={}",
        broker.name
    );
    retry(KUBERNETES_HANG, || {
        let events = broker.kubectl(&["get", "events", &selector])?;
        ensure!(events.contains("queue invoices in tenant"), "{events}");
        Ok(())
    })?;
    broker.wait_for_tenant_queues(&["invoices\t1", "refunds\t1"])?;
    let bindings = broker.exec(&[
        "rabbitmqctl",
        "list_bindings",
        "-p",
        TENANT,
        "source_name",
        "routing_key",
    ])?;
    ensure!(bindings.contains("orders\trefunds"), "{bindings}");
    ensure!(broker.has_tenant_user()?);
    Ok(())
}

fn tenant_moves_one_queue(broker: Queue<'_>) -> Result<()> {
    // A Queue only becomes ready in a broker that its namespace has access to. Another ServiceAccount provides that access,
    // so that the user of the first one remains inherited.
    let kubernetes = broker.kubernetes;
    kubernetes.kubectl_in(TENANT, &["create", "serviceaccount", "moved"])?;
    let access = json!({"serviceAccount": "moved", "consume": ["invoices"]});
    broker.apply_for_tenant("QueueAccess", "app", access)?;
    broker.declare_tenant_queue("invoices")?;
    broker.wait_for_tenant_queues(&["invoices\t1", "refunds\t1"])?;
    let object = format!("queue/{}-invoices", broker.name);
    kubernetes.kubectl_in(TENANT, &["delete", &object])?;
    broker.wait_for_tenant_queues(&["refunds\t1"])
}

fn refused_tenant_loses_only_its_user(broker: Queue<'_>) -> Result<()> {
    broker
        .kubernetes
        .kubectl(&["label", "namespace", TENANT, "backup-"])?;
    retry(KUBERNETES_HANG, || {
        ensure!(!broker.has_tenant_user()?, "the tenant still has its user");
        Ok(())
    })?;
    broker.wait_for_tenant_queues(&["refunds\t1"])
}

/// Creates the Secret with which pods reach the store.
pub(crate) fn create_credentials(
    kubernetes: &Kubernetes,
    namespace: &str,
    proxy: &S3Proxy,
) -> Result<()> {
    let entries = proxy.credentials();
    let entries = entries.map(|(name, value)| (name.to_owned(), value.into()));
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": SECRET, "namespace": namespace},
        "stringData": Map::from_iter(entries),
    });
    kubernetes.apply(&secret.to_string()).map(drop)
}

impl Queue<'_> {
    fn url(self) -> String {
        format!("s3://{BUCKET}/{}", self.name)
    }

    fn backup(self) -> Value {
        json!({"destination": self.url(), "credentialsSecretRef": {"name": SECRET}, "interval": "2s"})
    }

    fn apply(self, mut spec: Value) -> Result<String> {
        spec["storage"] = json!({"size": "1Gi", "deletionPolicy": "Delete"});
        spec["allowedNamespaces"] = json!({"matchLabels": {"backup": "yes"}});
        self.kubernetes.apply(&manifest(self.name, spec))
    }

    /// Applies a Queue or QueueAccess of the tenant for this broker, and waits until it is ready.
    fn declare_for_tenant(self, kind: &str, name: &str, spec: Value) -> Result<()> {
        let object = self.apply_for_tenant(kind, name, spec)?;
        wait_until_ready(self.kubernetes, TENANT, &object)
    }

    /// Returns the applied object as `kind/name`.
    fn apply_for_tenant(self, kind: &str, name: &str, mut spec: Value) -> Result<String> {
        let name = format!("{}-{name}", self.name);
        spec["messageQueue"] = json!({"name": self.name, "namespace": NAMESPACE});
        let metadata = json!({"name": name, "namespace": TENANT});
        let object = json!({"apiVersion": "warrenmq.dev/v1beta1", "kind": kind, "metadata": metadata, "spec": spec});
        self.kubernetes.apply(&object.to_string())?;
        Ok(format!("{kind}/{name}"))
    }

    fn declare_tenant_queue(self, name: &str) -> Result<()> {
        let spec = json!({
            "name": name,
            "deletionPolicy": "Delete",
            "exchanges": [{"name": "orders"}],
            "bindings": [{"exchange": "orders", "routingKey": name}],
        });
        self.declare_for_tenant("Queue", name, spec)
    }

    /// Waits until the tenant has exactly these queues, each with its number of messages.
    fn wait_for_tenant_queues(self, expected: &[&str]) -> Result<()> {
        retry(KUBERNETES_HANG, || {
            let table = self.exec(&[
                "rabbitmqctl",
                "--silent",
                "list_queues",
                "-p",
                TENANT,
                "name",
                "messages",
            ])?;
            let mut rows: Vec<&str> = table.lines().map(str::trim_end).collect();
            rows.sort_unstable();
            ensure!(rows == expected, "{rows:?} instead of {expected:?}");
            Ok(())
        })
    }

    fn has_tenant_user(self) -> Result<bool> {
        let users = self.exec(&["rabbitmqctl", "list_users"])?;
        Ok(users.contains(&format!("system:serviceaccount:{TENANT}:default")))
    }

    /// Runs a command in the first broker pod.
    fn exec(self, command: &[&str]) -> Result<String> {
        let pod = format!("{}-0", self.name);
        self.kubectl(&[&["exec", &pod, "--"], command].concat())
    }

    fn patch(self, spec: Value) -> Result<String> {
        let patch = json!({"spec": spec}).to_string();
        self.kubectl(&["patch", "mq", self.name, "--type=merge", "-p", &patch])
    }

    fn kubectl(self, arguments: &[&str]) -> Result<String> {
        self.kubernetes.kubectl_in(NAMESPACE, arguments)
    }

    fn wait_until_ready(self) -> Result<()> {
        wait_until_ready(self.kubernetes, NAMESPACE, &format!("mq/{}", self.name))
    }

    fn wait_for_reason(self, condition: &str, reason: &str) -> Result<String> {
        let path = format!("{{.status.conditions[?(@.type==\"{condition}\")].reason}}");
        self.wait_for(&path, |found| found == reason)
    }

    /// Waits until a field has an expected value, and returns it.
    fn wait_for(self, path: &str, is_so: impl Fn(&str) -> bool) -> Result<String> {
        let object = format!("mq/{}", self.name);
        let output = format!("jsonpath={path}");
        let found = retry(KUBERNETES_HANG, || {
            let value = self.kubectl(&["get", &object, "-o", &output])?;
            ensure!(is_so(&value), "{path} is {value:?}");
            Ok(value)
        });
        found.map_err(|error| error.context(state_of(self.kubernetes, NAMESPACE, &object)))
    }

    /// Waits until the backup has all messages, and returns its last moment.
    fn archived_moment(self) -> Result<Value> {
        retry(KUBERNETES_HANG, || {
            let arguments = ["backup", "status", "--json", "-m", self.name];
            let output = crate::plugin::warren(self.kubernetes, &arguments)?.output()?;
            let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            ensure!(status["complete"] == true, "{output:?}");
            Ok(status["latest"].clone())
        })
    }

    fn publish(self, bodies: &[&str]) -> Result<Vec<String>> {
        let program = Program {
            name: &format!("{}-{}", self.name, bodies[0]),
            source: PUBLISH,
            arguments: bodies,
        };
        Client::in_pod(self.kubernetes, NAMESPACE, &self.binding(), program)?.finish()
    }

    fn messages(self) -> Result<Vec<String>> {
        let program = Program {
            name: &format!("{}-reader", self.name),
            ..reader(&["orders", "keep"])
        };
        let binding = self.binding();
        found(Client::in_pod(
            self.kubernetes,
            NAMESPACE,
            &binding,
            program,
        )?)
    }

    fn binding(self) -> String {
        format!("{}-default-user", self.name)
    }
}
