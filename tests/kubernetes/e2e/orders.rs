//! The MessageQueue `orders` in the namespace `shop`, and operations on it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::client::{Access, Client, access_at};
use warren_testkit::applications::workers::{found, publisher, reader};
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::installation::{TIMEOUT, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;

use crate::ledger::Ledger;

pub(crate) const NAMESPACE: &str = "shop";
pub(crate) const BINDING: &str = "orders-default-user";

/// Messages of each publisher before, and again after, the kill of the broker.
const COUNT: &str = "300";

#[derive(Debug, Clone, Copy)]
pub(crate) struct Orders<'a>(pub(crate) &'a Kubernetes);

impl<'a> Orders<'a> {
    /// Applies the MessageQueue, waits until it is Ready, and returns the duration.
    pub(crate) fn apply(self) -> Result<Duration> {
        let start = Instant::now();
        let tls = json!({"ipAddresses": [self.0.node_address()?]});
        let spec = json!({"storage": {"size": "1Gi"}, "service": {"type": "NodePort"}, "tls": tls});
        self.0.apply(&manifest("orders", spec))?;
        self.wait_until_ready()?;
        Ok(start.elapsed())
    }

    pub(crate) fn wait_until_ready(self) -> Result<()> {
        wait_until_ready(self.0, NAMESPACE, "mq/orders")
    }

    pub(crate) fn kubectl(self, arguments: &[&str]) -> Result<String> {
        self.0.kubectl_in(NAMESPACE, arguments)
    }

    pub(crate) fn patch(self, spec: &Value) -> Result<String> {
        self.kubectl(&[
            "patch",
            "mq",
            "orders",
            "--type=merge",
            "-p",
            &json!({"spec": spec}).to_string(),
        ])
    }

    pub(crate) fn wait_for(self, what: &str, object: &str) -> Result<()> {
        self.kubectl(&["wait", &format!("--for={what}"), object, TIMEOUT])
            .map(drop)
    }

    pub(crate) fn field(self, object: &str, path: &str) -> Result<String> {
        self.kubectl(&["get", object, "-o", &format!("jsonpath={path}")])
    }

    /// Publishes from a pod and from outside while the broker is killed. Returns the records of
    /// both publishers.
    pub(crate) fn publish_while_the_broker_is_killed(self) -> Result<Ledger> {
        let [inside, outside] = [["inside", COUNT], ["outside", COUNT]];
        let publishers = [
            Client::in_pod(self.0, NAMESPACE, BINDING, publisher("publisher", &inside))?,
            Client::here(&self.access()?, publisher("publisher", &outside))?,
        ];
        let mut ledger = Ledger::default();
        for publisher in &publishers {
            record_first_half(&mut ledger, publisher)?;
        }
        self.kill()?;
        for publisher in publishers {
            publisher
                .finish()?
                .iter()
                .for_each(|line| ledger.record(line));
        }
        Ok(ledger)
    }

    /// Deletes the pod that serves clients without a grace period, and waits for the next one.
    fn kill(self) -> Result<()> {
        let pod = format!("pod/{}", serving_pod(self.0, "orders")?);
        let killed = self.field(&pod, "{.metadata.uid}")?;
        self.kubectl(&["delete", &pod, "--grace-period=0", "--force"])?;
        wait_until_ready(self.0, NAMESPACE, &pod)?;
        ensure!(
            self.field(&pod, "{.metadata.uid}")? != killed,
            "the pod was not replaced"
        );
        Ok(())
    }

    /// Reads the messages of the queue from outside, and leaves them there.
    pub(crate) fn messages(self) -> Result<Vec<String>> {
        found(Client::here(&self.access()?, reader(&["orders", "keep"]))?)
    }

    /// Consumes the messages of the queue in a pod.
    pub(crate) fn take_messages(self) -> Result<Vec<String>> {
        found(Client::in_pod(
            self.0,
            NAMESPACE,
            BINDING,
            reader(&["orders", "take"]),
        )?)
    }

    /// URI for clients outside Kubernetes, with the NodePort of the Service.
    fn access(self) -> Result<Access> {
        let port = self.field("service/orders", "{.spec.ports[0].nodePort}")?;
        access_at(
            self.0,
            NAMESPACE,
            BINDING,
            &format!("{}:{port}", self.0.node_address()?),
        )
    }
}

/// Number of replicas of each MessageQueue: 1, or `WARREN_REPLICAS`.
pub(crate) fn replicas() -> u32 {
    let text = std::env::var("WARREN_REPLICAS");
    text.map_or(1, |text| text.parse().expect("WARREN_REPLICAS is a number"))
}

/// Returns the pod that serves the clients of a MessageQueue.
pub(crate) fn serving_pod(kubernetes: &Kubernetes, queue: &str) -> Result<String> {
    let queue = Replicas {
        kubernetes,
        namespace: NAMESPACE,
        queue,
    };
    match replicas() {
        1 => Ok(format!("{}-0", queue.queue)),
        _ => queue.leader(),
    }
}

/// A MessageQueue, as JSON. It has [`replicas`] unless `spec` has another number.
pub(crate) fn manifest(name: &str, mut spec: Value) -> String {
    if spec.get("replicas").is_none() {
        spec["replicas"] = replicas().into();
    }
    json!({
        "apiVersion": "warrenmq.dev/v1beta1",
        "kind": "MessageQueue",
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": spec,
    })
    .to_string()
}

fn record_first_half(ledger: &mut Ledger, publisher: &Client<'_>) -> Result<()> {
    let mut said = Vec::new();
    loop {
        let line = publisher
            .next_line()?
            .with_context(|| format!("a publisher ended: {said:#?}"))?;
        if line == "halfway" {
            return Ok(());
        }
        ledger.record(&line);
        said.push(line);
    }
}
