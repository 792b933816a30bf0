//! The example shop of `deploy/shop`, while its workers scale and its brokers fail.
//!
//! Its ledger judges all steps together: no order is lost, no job is interrupted, and none runs twice.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::shop::write_image;
use warren_testkit::installation::earlier_release::EarlierRelease;
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT, state_of};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::release::{Release, workspace};
use warren_testkit::wait_until;

use crate::orders::NAMESPACE;
use crate::step;
use crate::upgrade::upgrade_operator;

const NAME: &str = "shop";
const REPLICAS: u32 = 3;
const MAX_WORKERS: usize = 10;
const KILLED_LEADERS: u32 = 10;

/// Bound for a step that waits for several long jobs, one after the other.
pub(crate) const JOBS_HANG: Duration = Duration::from_secs(600);

/// Stores 2 MB in the queue `archive`, which no part of the shop consumes.
pub(crate) const FILL: &str = "
import pika
channel = pika.BlockingConnection().channel()
channel.confirm_delivery()
channel.queue_declare('archive', durable=True)
for _ in range(20):
    channel.basic_publish('', 'archive', bytes(100_000))
";

/// Publishes enough long jobs for all workers. The steady orders need about half of them, and fewer on a slow machine.
const BATCH: &str = "
import checkout, pika
channel = pika.BlockingConnection().channel()
for number in range(80):
    checkout.send(channel, 'invoices', {'id': 1_000_000 + number})
";

/// Runs the shop with the current release.
pub(crate) fn check(kubernetes: &Kubernetes) -> Result<()> {
    run(kubernetes, |shop| shop.restart_brokers())
}

/// Starts the shop with the earlier release, and upgrades the operator and the brokers while all workers are busy.
pub(crate) fn check_upgrade(
    kubernetes: &Kubernetes,
    earlier: &EarlierRelease,
    release: &Release,
) -> Result<()> {
    run(kubernetes, |shop| {
        shop.check_brokers_have(&earlier.broker_image())?;
        upgrade_operator(shop.0, release)?;
        shop.restart_brokers()?;
        shop.check_brokers_have(&release.broker.name)
    })
}

fn run(kubernetes: &Kubernetes, restart: impl FnOnce(Shop<'_>) -> Result<()>) -> Result<()> {
    let shop = Shop(Replicas {
        kubernetes,
        namespace: NAMESPACE,
        queue: NAME,
    });
    disturb(shop, restart).with_context(|| shop.state())
}

fn disturb(shop: Shop<'_>, restart: impl FnOnce(Shop<'_>) -> Result<()>) -> Result<()> {
    step("the shop is deployed", || shop.deploy())?;
    step("no worker runs", || shop.wait_for_workers(0))?;
    shop.scale_storefront(1)?;
    shop.python("deployment/fulfilment", &["-c", BATCH])?;
    step("all workers run", || shop.wait_for_workers(MAX_WORKERS))?;
    step("the brokers restart", || restart(shop))?;
    for _ in 0..KILLED_LEADERS {
        step("the leader is killed", || shop.kill_leader())?;
    }
    step("the virtual host is full", || shop.fill_virtual_host())?;
    shop.scale_storefront(0)?;
    step("the workers finish and stop", || shop.wait_for_workers(0))?;
    // The verdict needs new orders, to see that events and replies still flow.
    shop.scale_storefront(1)?;
    let timeout = format!("--timeout={}", JOBS_HANG.as_secs());
    let verdict = shop.python("deployment/ledger", &["-m", "verdict", &timeout])?;
    eprintln!("{verdict}");
    Ok(())
}

#[derive(Clone, Copy)]
struct Shop<'a>(Replicas<'a>);

impl Shop<'_> {
    fn deploy(self) -> Result<()> {
        let directory = tempfile::tempdir()?;
        let archive = directory.path().join("shop.tar");
        write_image(&archive)?;
        self.0.kubernetes.load_image(&archive)?;
        let manifests = workspace().join("deploy/shop/kubernetes.yaml");
        self.kubectl(&["apply", "-f", &manifests.display().to_string()])?;
        self.0.wait_for(REPLICAS)?;
        let parts = ["deployment/ledger", "deployment/fulfilment"];
        self.kubectl(&[&["wait", "--for=condition=Available", TIMEOUT], &parts[..]].concat())
            .map(drop)
    }

    fn scale_storefront(self, replicas: u32) -> Result<()> {
        let replicas = format!("--replicas={replicas}");
        self.kubectl(&["scale", "deployment/storefront", &replicas])
            .map(drop)
    }

    /// Waits until this number of workers' pods exists, and all of them run.
    fn wait_for_workers(self, count: usize) -> Result<()> {
        wait_until(JOBS_HANG, || {
            let phases = self.pods("app=worker", ".status.phase")?;
            Ok(phases == vec!["Running"; count])
        })
    }

    fn kill_leader(self) -> Result<()> {
        let before = self.broker_pods()?;
        self.0.kill(&self.0.leader()?)?;
        self.wait_for_new_brokers(&before, 1)
    }

    /// Restarts the brokers one after the other, as after an upgrade of the operator.
    fn restart_brokers(self) -> Result<()> {
        let before = self.broker_pods()?;
        self.kubectl(&["annotate", "mq", NAME, "warrenmq.dev/restart=1"])?;
        self.wait_for_new_brokers(&before, before.len())
    }

    fn check_brokers_have(self, image: &str) -> Result<()> {
        let images = self.0.images()?;
        ensure!(
            images == [image; REPLICAS as usize],
            "the brokers have {images:?}"
        );
        Ok(())
    }

    /// Waits until `count` ready pods have replaced some of `before`, and the shop works with them.
    fn wait_for_new_brokers(self, before: &[String], count: usize) -> Result<()> {
        wait_until(JOBS_HANG, || {
            let pods = self.broker_pods()?;
            let new = pods.iter().filter(|pod| !before.contains(pod));
            Ok(pods.len() == before.len() && new.count() >= count)
        })?;
        let brokers = format!("--selector=warrenmq.dev/messagequeue={NAME}");
        self.kubectl(&["wait", "pod", &brokers, "--for=condition=Ready", TIMEOUT])?;
        self.0.wait_for(REPLICAS)?;
        self.wait_for_shipments()
    }

    /// The shop must keep working, from the reserve for workers and short queues.
    fn fill_virtual_host(self) -> Result<()> {
        self.python("deployment/storefront", &["-c", FILL])?;
        let limit = |bytes: &str| {
            let vhost = json!({"name": "/", "limits": {"storedBytes": bytes}});
            self.0.patch(&json!({"topology": {"vhosts": [vhost]}}))
        };
        limit("1Mi")?;
        let leader = self.0.leader()?;
        let metrics = format!("/api/v1/namespaces/{NAMESPACE}/pods/{leader}:15692/proxy/metrics");
        wait_until(KUBERNETES_HANG, || {
            let metrics = self.kubectl(&["get", "--raw", &metrics])?;
            let is_full =
                |line: &str| line.starts_with("warren_vhost_blocked") && line.ends_with(" 1");
            Ok(metrics.lines().any(is_full))
        })
        .context("the virtual host does not become full")?;
        self.wait_for_shipments()?;
        limit("100Mi")
    }

    /// Waits until 20 more orders have passed checkout, warehouse and courier.
    fn wait_for_shipments(self) -> Result<()> {
        let report = format!("/api/v1/namespaces/{NAMESPACE}/services/ledger:8000/proxy/report");
        let shipped = || {
            let report: Value = serde_json::from_str(&self.kubectl(&["get", "--raw", &report])?)?;
            let finished = report["queues"]["shipments"]["finished"].as_u64();
            finished.context("the report has no shipments")
        };
        let before = shipped()?;
        wait_until(KUBERNETES_HANG, || Ok(shipped()? >= before + 20))
            .context("the shop ships no orders")
    }

    /// Returns the UIDs of the brokers' pods.
    fn broker_pods(self) -> Result<Vec<String>> {
        let selector = format!("warrenmq.dev/messagequeue={NAME}");
        self.pods(&selector, ".metadata.uid")
    }

    fn pods(self, selector: &str, field: &str) -> Result<Vec<String>> {
        let output = format!("jsonpath={{.items[*]{field}}}");
        let fields = self.kubectl(&["get", "pods", "-l", selector, "-o", &output])?;
        Ok(fields.split_whitespace().map(str::to_owned).collect())
    }

    fn python(self, workload: &str, arguments: &[&str]) -> Result<String> {
        self.kubectl(&[&["exec", workload, "--", "python3"], arguments].concat())
    }

    /// Describes brokers and parts, for the message of a failed test.
    fn state(self) -> String {
        let parts = "app in (worker, storefront, fulfilment)";
        let logs = self.kubectl(&["logs", "-l", parts, "--all-containers", "--prefix"]);
        let brokers = state_of(self.0.kubernetes, NAMESPACE, &format!("mq/{NAME}"));
        let logs = logs.unwrap_or_else(|error| error.to_string());
        format!("{brokers}\n{logs}")
    }

    fn kubectl(self, arguments: &[&str]) -> Result<String> {
        let kubernetes = self.0.kubernetes;
        kubernetes.kubectl_in(NAMESPACE, arguments)
    }
}
