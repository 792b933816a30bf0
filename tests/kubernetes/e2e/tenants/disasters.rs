//! The example shop, as a tenant on a shared broker with a backup. Its ledger must find no lost order.
//!
//! Namespaces stand for Kubernetes clusters. If the namespaces of broker and tenant are deleted and applied again, all volumes are
//! empty and all UIDs are new, as in another cluster. Only the ledger has a namespace that stays.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::S3Proxy;
use warren_testkit::applications::shop::write_image;
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT, state_of, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::retry;
use warren_testkit::release::workspace;
use warren_testkit::services::seaweedfs::{BUCKET, SeaweedFs};

use super::shops::wait_for_shipments;
use super::{Tenant, namespace, object};
use crate::backup::{SECRET, create_credentials};
use crate::shop::JOBS_HANG;
use crate::step;

const SHOP: &str = "store";
const LEDGER: &str = "books";

/// The MessageQueue `shared` in one namespace.
#[derive(Clone, Copy)]
struct Region<'a> {
    kubernetes: &'a Kubernetes,
    store: &'a S3Proxy,
    namespace: &'a str,
    /// The path of its backup.
    path: &'a str,
}

pub(crate) fn check_disasters(kubernetes: &Kubernetes) -> Result<()> {
    let server = SeaweedFs::start()?;
    let store = &S3Proxy::start(&server, kubernetes.host_address()?)?;
    let [east, west, east_again] =
        [("east", "east"), ("west", "west"), ("east", "east-2")].map(|(namespace, path)| Region {
            kubernetes,
            store,
            namespace,
            path,
        });
    let [shop, ledger] = [SHOP, LEDGER].map(|name| Tenant { kubernetes, name });
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("shop.tar");
    write_image(&archive)?;
    kubernetes.load_image(&archive)?;

    step("the shop is deployed", || {
        ledger.create()?;
        apply_shop(ledger, east, |document| document.contains("{name: ledger}"))?;
        ledger.kubectl(&[
            "wait",
            "--for=condition=Available",
            TIMEOUT,
            "deployment/ledger",
        ])?;
        east.apply(None)?;
        open(shop, east)
    })?;
    step("a queue is purged", || {
        let time = build_backlog(shop, east)?;
        east.exec(&["rabbitmqctl", "purge_queue", "-p", SHOP, "orders"])?;
        east.backup(&["restore-queue", "orders", "--vhost", SHOP, "--time", &time])?;
        scale(shop, "fulfilment", 1)?;
        scale(shop, "storefront", 1)?;
        wait_for_shipments(ledger)
    })?;
    step("the cluster is lost", || {
        build_backlog(shop, east)?;
        kubernetes.kubectl(&["delete", "namespace", east.namespace, SHOP, TIMEOUT])?;
        east.apply(None)?;
        open(shop, east)?;
        east.wait_for("{.status.restore.takeover}").map(drop)
    })?;
    step("the regions swap", || swap(shop, east, west))?;
    step("the regions swap back", || swap(shop, west, east_again))?;
    // Jobs end with their pods, and acknowledgements that did not reach the lost broker are missing.
    let timeout = format!("--timeout={}", JOBS_HANG.as_secs());
    let allowed = ["--allow=started_twice", "--allow=interrupted"];
    let command = [
        "exec",
        "deployment/ledger",
        "--",
        "python3",
        "-m",
        "verdict",
        &timeout,
    ];
    let verdict = ledger.kubectl(&[&command[..], &allowed].concat());
    let report = format!("/api/v1/namespaces/{LEDGER}/services/ledger:8000/proxy/report");
    let report = || {
        kubernetes
            .kubectl(&["get", "--raw", &report])
            .unwrap_or_default()
    };
    eprintln!("{}", verdict.with_context(report)?);
    Ok(())
}

/// Applies the manifests of the tenant, and waits until it ships orders.
fn open(shop: Tenant<'_>, region: Region<'_>) -> Result<()> {
    shop.create()?;
    let mut access = object(
        "QueueAccess",
        "shop",
        json!({"serviceAccount": "shop", "declare": ["*"]}),
    );
    access["spec"]["messageQueue"]["namespace"] = region.namespace.into();
    shop.apply(&access)?;
    apply_shop(shop, region, |document| {
        !document.contains("{name: ledger}") && !document.contains("kind: MessageQueue")
    })?;
    wait_until_ready(shop.kubernetes, region.namespace, "mq/shared")?;
    wait_until_ready(shop.kubernetes, SHOP, "queueaccess/shop")?;
    scale(shop, "storefront", 1)?;
    wait_for_shipments(Tenant {
        name: LEDGER,
        ..shop
    })
}

fn apply_shop(
    tenant: Tenant<'_>,
    region: Region<'_>,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<()> {
    let manifests = std::fs::read_to_string(workspace().join("deploy/shop/kubernetes.yaml"))?
        .replace(
            "connect: shop",
            &format!("connect: shared.{}", region.namespace),
        )
        .replace("http://ledger:", &format!("http://ledger.{LEDGER}:"))
        .replace(r#"JOB_SECONDS, value: "20""#, r#"JOB_SECONDS, value: "1""#)
        .replace(
            "terminationGracePeriodSeconds: 120",
            "terminationGracePeriodSeconds: 5",
        );
    let documents: Vec<&str> = manifests
        .split("\n---\n")
        .filter(|it| is_wanted(it))
        .collect();
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, documents.join("\n---\n"))?;
    tenant
        .kubectl(&["apply", "-f", &file.path().to_string_lossy()])
        .map(drop)
}

fn scale(shop: Tenant<'_>, part: &str, replicas: u32) -> Result<()> {
    shop.kubectl(&[
        "scale",
        "deployment",
        part,
        &format!("--replicas={replicas}"),
    ])?;
    if replicas == 0 {
        shop.kubectl(&[
            "wait",
            "--for=delete",
            "pods",
            &format!("--selector=app={part}"),
            TIMEOUT,
        ])?;
    }
    Ok(())
}

/// Leaves orders that only the broker has, and returns a time at which the backup has them.
fn build_backlog(shop: Tenant<'_>, region: Region<'_>) -> Result<String> {
    scale(shop, "fulfilment", 0)?;
    retry(KUBERNETES_HANG, || {
        let table = region.exec(&["rabbitmqctl", "list_queues", "-p", SHOP, "name", "messages"])?;
        let orders = table.lines().find_map(|row| row.strip_prefix("orders\t"));
        ensure!(
            orders.context("no queue")?.trim().parse::<u64>()? >= 20,
            "{table}"
        );
        Ok(())
    })?;
    scale(shop, "storefront", 0)?;
    retry(KUBERNETES_HANG, || {
        let status: Value = serde_json::from_str(&region.backup(&["status", "--json"])?)?;
        ensure!(status["complete"] == true, "{status}");
        Ok(status["latest"].as_str().context("a time")?.to_owned())
    })
}

/// Demotes one broker while the shop is open, and moves the shop to its standby.
fn swap(shop: Tenant<'_>, old: Region<'_>, new: Region<'_>) -> Result<()> {
    new.apply(Some(old))?;
    new.wait_for("{.status.restore.time}")?;
    old.patch(&json!({"backup": {"demoted": true}}))?;
    let token = old.wait_for("{.status.backup.demotionToken}")?;
    new.patch(&json!({"standbyOf": {"promotionToken": token}}))?;
    shop.kubernetes
        .kubectl(&["delete", "namespace", old.namespace, SHOP, TIMEOUT])?;
    open(shop, new)
}

impl Region<'_> {
    /// `source`: the region whose standby this one is.
    fn apply(self, source: Option<Self>) -> Result<()> {
        self.kubernetes
            .apply(&namespace(self.namespace, "no").to_string())?;
        let url = |region: Self| format!("s3://{BUCKET}/{}", region.path);
        let secret = json!({"name": SECRET});
        let mut spec = json!({
            "replicas": 3,
            "storage": {"size": "1Gi", "deletionPolicy": "Delete"},
            "allowedNamespaces": {"matchLabels": {"messaging": "yes"}},
            "backup": {"destination": url(self), "credentialsSecretRef": secret, "interval": "2s", "ifExists": "Restore"},
        });
        if let Some(source) = source {
            spec["standbyOf"] = json!({"source": url(source), "credentialsSecretRef": secret});
        }
        let metadata = json!({"name": "shared", "namespace": self.namespace});
        let queue = json!({"apiVersion": "warrenmq.dev/v1beta1", "kind": "MessageQueue", "metadata": metadata, "spec": spec});
        create_credentials(self.kubernetes, self.namespace, self.store)?;
        self.kubernetes.apply(&queue.to_string()).map(drop)
    }

    fn patch(self, spec: &Value) -> Result<String> {
        let patch = json!({"spec": spec}).to_string();
        self.kubectl(&["patch", "mq", "shared", "--type=merge", "-p", &patch])
    }

    /// Waits until the MessageQueue has a field, and returns it.
    fn wait_for(self, path: &str) -> Result<String> {
        let found = retry(KUBERNETES_HANG, || {
            let value = self.kubectl(&["get", "mq/shared", "-o", &format!("jsonpath={path}")])?;
            ensure!(!value.is_empty(), "{path} is missing");
            Ok(value)
        });
        found.with_context(|| state_of(self.kubernetes, self.namespace, "mq/shared"))
    }

    fn backup(self, arguments: &[&str]) -> Result<String> {
        self.exec(&[&["warren", "backup"], arguments].concat())
    }

    fn exec(self, command: &[&str]) -> Result<String> {
        self.kubectl(&[&["exec", "shared-0", "--"], command].concat())
    }

    fn kubectl(self, arguments: &[&str]) -> Result<String> {
        self.kubernetes.kubectl_in(self.namespace, arguments)
    }
}
