//! A MessageQueue with a backup in a real S3 server, a restore to an earlier moment, and a planned swap with a standby.

use anyhow::{Result, ensure};
use serde_json::{Map, Value, json};
use warren_tests::harness::S3Proxy;
use warren_tools::client::{Client, Program};
use warren_tools::cluster::Cluster;
use warren_tools::installation::{CLUSTER_HANG, state_of, wait_until_ready};
use warren_tools::process::retry;
use warren_tools::seaweedfs::{BUCKET, SeaweedFs};
use warren_tools::workers::{found, reader};

use crate::check_rejected;
use crate::orders::{NAMESPACE, manifest};

const SECRET: &str = "backup-credentials";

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
    cluster: &'a Cluster,
    name: &'a str,
}

pub(crate) fn check(cluster: &Cluster) -> Result<()> {
    let server = SeaweedFs::start()?;
    let _proxy = offer_store(cluster, &server)?;
    let [east, past, west] = ["east", "past", "west"].map(|name| Queue { cluster, name });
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
    let withdrawn = west.patch(json!({"standbyOf": {"promotionToken": null}}));
    check_rejected(withdrawn, "standby", "cannot become a standby again")?;
    // The store ends with this function.
    east.kubectl(&["delete", "mq", "east", "past", "west", "--wait=false"])?;
    Ok(())
}

/// Lets pods reach the store, and creates the Secret with its credentials.
fn offer_store(cluster: &Cluster, server: &SeaweedFs) -> Result<S3Proxy> {
    let proxy = S3Proxy::start(server, cluster.host_address()?)?;
    let entries = proxy.credentials();
    let entries = entries.map(|(name, value)| (name.to_owned(), value.into()));
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": SECRET, "namespace": NAMESPACE},
        "stringData": Map::from_iter(entries),
    });
    cluster.apply(&secret.to_string())?;
    Ok(proxy)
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
        self.cluster.apply(&manifest(self.name, spec))
    }

    fn patch(self, spec: Value) -> Result<String> {
        let patch = json!({"spec": spec}).to_string();
        self.kubectl(&["patch", "mq", self.name, "--type=merge", "-p", &patch])
    }

    fn kubectl(self, arguments: &[&str]) -> Result<String> {
        let arguments = [&["-n", NAMESPACE], arguments].concat();
        self.cluster.kubectl(&arguments)
    }

    fn wait_until_ready(self) -> Result<()> {
        wait_until_ready(self.cluster, NAMESPACE, &format!("mq/{}", self.name))
    }

    fn wait_for_reason(self, condition: &str, reason: &str) -> Result<String> {
        let path = format!("{{.status.conditions[?(@.type==\"{condition}\")].reason}}");
        self.wait_for(&path, |found| found == reason)
    }

    /// Waits until a field has an expected value, and returns it.
    fn wait_for(self, path: &str, is_so: impl Fn(&str) -> bool) -> Result<String> {
        let (object, output) = (format!("mq/{}", self.name), format!("jsonpath={path}"));
        let found = retry(CLUSTER_HANG, || {
            let value = self.kubectl(&["get", &object, "-o", &output])?;
            ensure!(is_so(&value), "{path} is {value:?}");
            Ok(value)
        });
        found.map_err(|error| error.context(state_of(self.cluster, NAMESPACE, &object)))
    }

    /// Waits until the backup has all messages, and returns its last moment.
    fn archived_moment(self) -> Result<Value> {
        retry(CLUSTER_HANG, || {
            let arguments = ["backup", self.name, "status", "--json"];
            let output = crate::plugin::warren(self.cluster, &arguments)?.output()?;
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
        Client::in_pod(self.cluster, NAMESPACE, &self.binding(), program)?.finish()
    }

    fn messages(self) -> Result<Vec<String>> {
        let program = Program {
            name: &format!("{}-reader", self.name),
            ..reader(&["orders", "keep"])
        };
        let binding = self.binding();
        found(Client::in_pod(self.cluster, NAMESPACE, &binding, program)?)
    }

    fn binding(self) -> String {
        format!("{}-default-user", self.name)
    }
}
