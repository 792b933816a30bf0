//! Tenants move from the MessageQueue `old` to `new`.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::client::{Program, Sidecar, sidecar_template};
use warren_testkit::applications::shop::write_image;
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT, state_of, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::retry;

use super::shops::{apply_shop, verdict, wait_for_shipments};
use super::{Tenant, namespace, object};
use crate::step;

/// Namespace of both MessageQueues.
const GROWTH: &str = "growth";

const MIGRATION: &str = "migration/move";

/// Prints the messages of the queue `bread`.
const CONSUMER: &str = "
import pika
channel = pika.BlockingConnection(pika.ConnectionParameters('localhost', stack_timeout=180)).channel()
while (message := channel.basic_get('bread'))[0]:
    print(message[2].decode())
    channel.basic_ack(message[0].delivery_tag)
channel.connection.close()
";

/// One of the two MessageQueues.
#[derive(Clone, Copy)]
struct Broker<'a> {
    kubernetes: &'a Kubernetes,
    name: &'a str,
}

/// `cafe` subscribes to the exchange `ovens` of `bakery`. Their Queues have the policy Delete, so a mistake of the operator
/// costs their messages.
pub(crate) fn check_migration(kubernetes: &Kubernetes) -> Result<()> {
    let [old, new] = ["old", "new"].map(|name| Broker { kubernetes, name });
    let [bakery, cafe] = ["bakery", "cafe"].map(|name| Tenant { kubernetes, name });
    start([old, new], 1)?;
    declare(bakery, cafe, old)?;
    old.bake("1")?;
    step("an edit alone moves no queue", || {
        new.be_named_by(bakery)?;
        bakery.wait_for("queue/bread", "AwaitingMigration")?;
        old.wait_for_messages(1)
    })?;
    step("the plan keeps limits, and subscribers together", || {
        new.replicas()
            .patch(&json!({"namespaceLimits": {"queues": 1}}))?;
        new.start_migration(old, bakery)?;
        new.wait_for_reason("Blocked", "sets max-queues to 1")?;
        new.replicas().patch(&json!({"namespaceLimits": null}))?;
        new.wait_for_reason("Blocked", "'cafe' subscribes to 'bakery'")
    })?;
    step("a tenant learns of a refused pod and of a blocker", || {
        cafe.apply(&waiting_pod(new))?;
        new.migrate(&json!({"vhosts": [bakery.name, cafe.name], "step": "Cutover"}))?;
        cafe.wait_for("queue/copies", "AwaitingMigration")?;
        cafe.kubectl(&["delete", "pod/consumer"])?;
        cafe.patch("queue/copies", &json!({"paused": true}))?;
        cafe.wait_for("queue/copies", "MigrationBlocked")?;
        cafe.patch("queue/copies", &json!({"paused": false}))
    })?;
    step("the cutover waits for objects and pods", || {
        new.wait_for_reason("AwaitingTenants", "Queue cafe/copies")?;
        bakery.apply(&waiting_pod(old))?;
        new.be_named_by(cafe)?;
        new.wait_for_reason("AwaitingTenants", "pod bakery/consumer")?;
        old.bake("2")?;
        bakery.kubectl(&["delete", "pod/consumer"])?;
        new.wait_for_reason("StepComplete", "")?;
        bakery.wait_for("queue/bread", "Declared")?;
        new.bake("3")?;
        new.wait_for_messages(3)
    })?;
    step("the tenants move for good", || {
        new.finish([bakery, cafe])?;
        old.wait_for_rows(&["list_vhosts"], "bakery", &[])?;
        old.wait_for_rows(&["list_users"], "system:", &[])?;
        new.wait_for_messages(3)?;
        bakery.apply(&consumer_pod(new))?;
        let ended = "--for=jsonpath={.status.containerStatuses[0].state.terminated.exitCode}";
        bakery.kubectl(&["wait", ended, "pod/consumer", TIMEOUT])?;
        let output = bakery.kubectl(&["logs", "consumer", "-c", "python"])?;
        ensure!(output.lines().eq(["1", "2", "3"]), "{output}");
        Ok(())
    })?;
    step("the new broker deletes what a Queue no longer has", || {
        bakery.patch("queue/bread", &json!({"bindings": null}))?;
        let bindings = ["list_bindings", "-p", bakery.name, "source_name"];
        new.wait_for_rows(&bindings, "ovens", &[])?;
        cafe.kubectl(&["delete", "queue/copies"])?;
        new.wait_for_rows(&["list_vhosts"], "cafe", &[])
    })?;
    let namespaces = [GROWTH, bakery.name, cafe.name];
    kubernetes
        .kubectl(&[&["delete", "namespace", "--wait=false"], &namespaces[..]].concat())
        .map(drop)
}

/// The example shop moves between two clusters while it works. No order is lost, and no job runs twice.
pub(crate) fn check_moving_shop(kubernetes: &Kubernetes) -> Result<()> {
    let [old, new] = ["old", "new"].map(|name| Broker { kubernetes, name });
    let shop = Tenant {
        kubernetes,
        name: "store",
    };
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("shop.tar");
    write_image(&archive)?;
    kubernetes.load_image(&archive)?;
    start([old, new], 3)?;
    step("the shop is deployed", || {
        shop.create()?;
        let consumers = json!([{"name": "worker", "target": {"kind": "Deployment", "name": "worker"}, "maxReplicas": 3, "drainWithin": "30s"}]);
        let access = json!({"serviceAccount": "shop", "declare": ["*"]});
        shop.apply(&old.object("QueueAccess", "shop", access))?;
        for name in ["receipts", "invoices"] {
            shop.apply(&old.object("Queue", name, json!({ "consumers": consumers })))?;
        }
        apply_shop(shop, &old.label())?;
        shop.kubectl(&["scale", "deployment/storefront", "--replicas=1"])?;
        wait_for_shipments(shop)
    })?;
    new.start_migration(old, shop)?;
    // Celery's reply queue is auto-delete, and expires.
    let accept = ["message-ttl", "auto-delete-queues", "expiring-queues"];
    new.migrate(&json!({"step": "Prepare", "accept": accept}))?;
    new.wait_for_phase("Prepared")?;
    let kill_leader = |broker: Broker<'_>| {
        let replicas = broker.replicas();
        replicas.kill(&replicas.leader()?)?;
        replicas.wait_for(3)
    };
    kill_leader(new)?;
    step("the shop cuts over", || {
        new.migrate(&json!({"step": "Cutover"}))?;
        new.be_named_by(shop)?;
        let labels = json!({"warrenmq.dev/connect": new.label()});
        for part in ["worker", "storefront", "fulfilment"] {
            let template = json!({"template": {"metadata": {"labels": labels}}});
            shop.patch(&format!("deployment/{part}"), &template)?;
        }
        kill_leader(old)?;
        new.wait_for_phase("Drained")?;
        wait_for_shipments(shop)?;
        kill_leader(old)?;
        kill_leader(new)
    })?;
    step("the migration is finished", || {
        new.finish([shop])?;
        old.kubectl(&["delete", "mq", old.name, TIMEOUT])?;
        wait_for_shipments(shop)
    })?;
    step("the ledger is right", || verdict(shop))
}

fn start(brokers: [Broker<'_>; 2], replicas: u32) -> Result<()> {
    let kubernetes = brokers[0].kubernetes;
    kubernetes.apply(&namespace(GROWTH, "no").to_string())?;
    for Broker { name, .. } in brokers {
        let queue = json!({
            "apiVersion": "warrenmq.dev/v1beta1",
            "kind": "MessageQueue",
            "metadata": {"name": name, "namespace": GROWTH},
            "spec": {
                "replicas": replicas,
                "storage": {"size": "1Gi", "deletionPolicy": "Delete"},
                "allowedNamespaces": {"matchLabels": {"messaging": "yes"}},
            },
        });
        kubernetes.apply(&queue.to_string())?;
    }
    for Broker { name, .. } in brokers {
        wait_until_ready(kubernetes, GROWTH, &format!("mq/{name}"))?;
    }
    Ok(())
}

fn declare(bakery: Tenant<'_>, cafe: Tenant<'_>, broker: Broker<'_>) -> Result<()> {
    let bread = json!({
        "exchanges": [{"name": "ovens", "type": "fanout", "subscribers": [cafe.name]}],
        "bindings": [{"exchange": "ovens"}],
        "deletionPolicy": "Delete",
    });
    let access = json!({"serviceAccount": "default", "consume": ["bread"]});
    let copies = json!({"bindings": [{"namespace": bakery.name, "exchange": "ovens"}], "deletionPolicy": "Delete"});
    bakery.create()?;
    cafe.create()?;
    bakery.apply(&broker.object("Queue", "bread", bread))?;
    bakery.apply(&broker.object("QueueAccess", "bread", access))?;
    cafe.apply(&broker.object("Queue", "copies", copies))?;
    bakery.wait_for("queueaccess/bread", "Declared")?;
    cafe.wait_for("queue/copies", "Declared").map(drop)
}

fn consumer_pod(broker: Broker<'_>) -> Value {
    let sidecar = Sidecar {
        queue: &broker.label(),
        account: "default",
    };
    let program = Program {
        name: "consumer",
        source: CONSUMER,
        arguments: &[],
    };
    let mut pod = sidecar_template(sidecar, program);
    pod["apiVersion"] = "v1".into();
    pod["kind"] = "Pod".into();
    pod["metadata"]["name"] = "consumer".into();
    pod["spec"]["restartPolicy"] = "Never".into();
    pod
}

/// A pod with a sidecar that fits on no node, and so consumes nothing.
fn waiting_pod(broker: Broker<'_>) -> Value {
    let mut pod = consumer_pod(broker);
    pod["spec"]["nodeSelector"] = json!({"no": "node"});
    pod
}

impl<'a> Broker<'a> {
    fn label(self) -> String {
        format!("{}.{GROWTH}", self.name)
    }

    fn replicas(self) -> Replicas<'a> {
        Replicas {
            kubernetes: self.kubernetes,
            namespace: GROWTH,
            queue: self.name,
        }
    }

    fn reference(self) -> Value {
        json!({"name": self.name, "namespace": GROWTH})
    }

    fn object(self, kind: &str, name: &str, spec: Value) -> Value {
        let mut object = object(kind, name, spec);
        object["spec"]["messageQueue"] = self.reference();
        object
    }

    /// Changes `spec.messageQueue` of all objects of a tenant.
    fn be_named_by(self, tenant: Tenant<'_>) -> Result<()> {
        let objects = tenant.kubectl(&["get", "queues,queueaccesses", "-o", "name"])?;
        for object in objects.lines() {
            tenant.patch(object, &json!({"messageQueue": self.reference()}))?;
        }
        Ok(())
    }

    /// Creates the Migration into this MessageQueue, with the step Plan.
    fn start_migration(self, source: Self, tenant: Tenant<'_>) -> Result<()> {
        let migration = json!({
            "apiVersion": "warrenmq.dev/v1beta1",
            "kind": "Migration",
            "metadata": {"name": "move", "namespace": GROWTH},
            "spec": {"messageQueue": {"name": self.name}, "source": {"messageQueue": {"name": source.name}}, "vhosts": [tenant.name]},
        });
        self.kubernetes.apply(&migration.to_string()).map(drop)
    }

    /// Changes the Migration's spec.
    fn migrate(self, spec: &Value) -> Result<()> {
        let patch = json!({ "spec": spec }).to_string();
        self.kubectl(&["patch", MIGRATION, "--type=merge", "-p", &patch])
            .map(drop)
    }

    /// Finishes the migration, and waits until all objects of the tenants have their new home.
    fn finish<const N: usize>(self, tenants: [Tenant<'_>; N]) -> Result<()> {
        self.migrate(&json!({"step": "Finish"}))?;
        self.wait_for_phase("Finished")?;
        let is_home = format!("--for=jsonpath={{.status.messageQueue.name}}={}", self.name);
        for tenant in tenants {
            tenant.kubectl(&["wait", &is_home, "queues,queueaccesses", "--all", TIMEOUT])?;
        }
        Ok(())
    }

    fn wait_for_phase(self, phase: &str) -> Result<()> {
        self.wait_for_status(|status| status["phase"] == phase)
    }

    fn wait_for_reason(self, reason: &str, words: &str) -> Result<()> {
        self.wait_for_status(|status| {
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            conditions.any(|it| {
                it["type"] == "Ready"
                    && it["reason"] == reason
                    && it["message"].to_string().contains(words)
            })
        })
    }

    fn wait_for_status(self, is_it: impl Fn(&Value) -> bool) -> Result<()> {
        retry(KUBERNETES_HANG, || {
            let found: Value =
                serde_json::from_str(&self.kubectl(&["get", MIGRATION, "-o", "json"])?)?;
            ensure!(is_it(&found["status"]), "{}", found["status"]);
            Ok(())
        })
        .with_context(|| state_of(self.kubernetes, GROWTH, MIGRATION))
    }

    /// Publishes a message for both tenants.
    fn bake(self, body: &str) -> Result<()> {
        let payload = format!("payload={body}");
        let publish = ["publish", "exchange=ovens", "routing_key=", &payload];
        self.exec(&[&["rabbitmqadmin", "-V", "bakery"], &publish[..]].concat())
            .map(drop)
    }

    /// Waits until the queues of both tenants have this number of messages.
    fn wait_for_messages(self, count: u32) -> Result<()> {
        for (tenant, queue) in [("bakery", "bread"), ("cafe", "copies")] {
            let command = ["list_queues", "-p", tenant, "name", "messages"];
            self.wait_for_rows(&command, "", &[&format!("{queue} {count}")])?;
        }
        Ok(())
    }

    fn wait_for_rows(self, command: &[&str], prefix: &str, expected: &[&str]) -> Result<()> {
        let command = [&["rabbitmqctl", "--silent"], command].concat();
        retry(KUBERNETES_HANG, || {
            super::check_rows(&self.exec(&command)?, prefix, expected)
        })
        .with_context(|| format!("{command:?} in {}", self.name))
    }

    fn exec(self, command: &[&str]) -> Result<String> {
        let pod = format!("{}-0", self.name);
        self.kubectl(&[&["exec", &pod, "--"], command].concat())
    }

    fn kubectl(self, arguments: &[&str]) -> Result<String> {
        self.kubernetes.kubectl_in(GROWTH, arguments)
    }
}
