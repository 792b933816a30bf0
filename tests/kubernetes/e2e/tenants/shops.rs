//! The example shop, unchanged, as two tenants on a shared broker. Each subscribes to the events of the other.
//!
//! Besides the ledgers of both shops, each tenant counts its own events in the queue `audit`. The queue `copies` of the other
//! tenant must have the same number, less the copies that the broker has counted as dropped.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::shop::write_image;
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::retry;
use warren_testkit::release::workspace;
use warren_testkit::wait_until;

use super::{PLATFORM, Tenant, apply_broker, object, rabbitmqadmin};
use crate::shop::{FILL, JOBS_HANG};
use crate::step;

pub(crate) fn check_shops(kubernetes: &Kubernetes) -> Result<()> {
    let [east, west] = ["east", "west"].map(|name| Tenant { kubernetes, name });
    let broker = Replicas {
        kubernetes,
        namespace: PLATFORM,
        queue: "shared",
    };
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("shop.tar");
    write_image(&archive)?;
    kubernetes.load_image(&archive)?;
    apply_broker(kubernetes, &json!({"queues": 50}))?;
    broker.request(3)?;
    broker.wait_for(3)?;
    step("both shops are deployed", || {
        deploy(east, west)?;
        deploy(west, east)?;
        for tenant in [east, west] {
            tenant.wait_for("queue/copies", "Declared")?;
        }
        start_storefronts([east, west], 1)
    })?;
    let both_ship = || [east, west].into_iter().try_for_each(wait_for_shipments);
    step("both shops ship orders", both_ship)?;
    step("the leader is killed", || {
        let leader = broker.leader()?;
        broker.kill(&leader)?;
        both_ship()?;
        broker.wait_for(3)
    })?;
    step("one tenant is full", || {
        west.kubectl(&["exec", "deployment/storefront", "--", "python3", "-c", FILL])?;
        broker.patch(&json!({"namespaceLimits": {"storedBytes": "2000k"}}))?;
        wait_until(KUBERNETES_HANG, || Ok(dropped(west)? > 0))?;
        both_ship()?;
        broker.patch(&json!({"namespaceLimits": {"storedBytes": "100Mi"}}))?;
        west.wait_for("queue/copies", "MessagesDropped")?;
        east.wait_for("queue/copies", "Declared").map(drop)
    })?;
    step("the ledgers are right", || {
        std::thread::scope(|scope| {
            let verdicts = [east, west].map(|tenant| scope.spawn(move || verdict(tenant)));
            verdicts
                .into_iter()
                .try_for_each(|verdict| verdict.join().expect("it returns errors"))
        })
    })?;
    start_storefronts([east, west], 0)?;
    retry(KUBERNETES_HANG, || {
        for (publisher, subscriber) in [(east, west), (west, east)] {
            let events = length(publisher, "audit")?;
            let copies = length(subscriber, "copies")?;
            let dropped = dropped(subscriber)?;
            eprintln!(
                "{} has {copies} of {events} events, and {dropped} were dropped",
                subscriber.name
            );
            ensure!(events > 0 && events == copies + dropped);
        }
        Ok(())
    })?;
    ensure!(dropped(east)? == 0, "the other tenant has lost copies");
    Ok(())
}

fn deploy(tenant: Tenant<'_>, other: Tenant<'_>) -> Result<()> {
    tenant.create()?;
    let consumers = json!([{"name": "worker", "target": {"kind": "Deployment", "name": "worker"}, "maxReplicas": 3, "drainWithin": "30s"}]);
    let audit = json!({
        "exchanges": [{"name": "events", "subscribers": [other.name]}],
        "bindings": [{"exchange": "events", "routingKey": "#"}],
    });
    let items = [
        object(
            "QueueAccess",
            "shop",
            json!({"serviceAccount": "shop", "declare": ["*"], "management": true}),
        ),
        object("Queue", "receipts", json!({ "consumers": consumers })),
        object("Queue", "invoices", json!({ "consumers": consumers })),
        object("Queue", "audit", audit),
        object(
            "Queue",
            "copies",
            json!({"bindings": [{"namespace": other.name, "exchange": "events", "routingKey": "#"}]}),
        ),
    ];
    tenant.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}))?;
    apply_shop(tenant, "shared.platform")
}

/// Applies the manifests of the shop without its MessageQueue, with the rights of the tenant. `label`: the broker of its pods.
pub(super) fn apply_shop(tenant: Tenant<'_>, label: &str) -> Result<()> {
    let manifests = std::fs::read_to_string(workspace().join("deploy/shop/kubernetes.yaml"))?;
    let manifests = manifests.replace(
        "warrenmq.dev/connect: shop",
        &format!("warrenmq.dev/connect: {label}"),
    );
    let documents: Vec<&str> = manifests
        .split("\n---\n")
        .filter(|it| !it.contains("kind: MessageQueue"))
        .collect();
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, documents.join("\n---\n"))?;
    tenant.kubectl(&["apply", "-f", &file.path().to_string_lossy()])?;
    tenant
        .kubectl(&[
            "wait",
            "--for=condition=Available",
            TIMEOUT,
            "deployment/ledger",
            "deployment/fulfilment",
        ])
        .map(drop)
}

fn start_storefronts(tenants: [Tenant<'_>; 2], replicas: u32) -> Result<()> {
    for tenant in tenants {
        tenant.kubectl(&[
            "scale",
            "deployment/storefront",
            &format!("--replicas={replicas}"),
        ])?;
    }
    Ok(())
}

/// Waits until 20 more orders have passed checkout, warehouse and courier.
pub(super) fn wait_for_shipments(tenant: Tenant<'_>) -> Result<()> {
    let report = format!(
        "/api/v1/namespaces/{}/services/ledger:8000/proxy/report",
        tenant.name
    );
    let shipped = || {
        let report: Value = serde_json::from_str(&tenant.kubectl(&["get", "--raw", &report])?)?;
        anyhow::Ok(
            report["queues"]["shipments"]["finished"]
                .as_u64()
                .unwrap_or(0),
        )
    };
    let before = shipped()?;
    wait_until(KUBERNETES_HANG, || Ok(shipped()? >= before + 20))
        .with_context(|| format!("{} ships no orders", tenant.name))
}

pub(super) fn verdict(tenant: Tenant<'_>) -> Result<()> {
    let timeout = format!("--timeout={}", JOBS_HANG.as_secs());
    let verdict = tenant.kubectl(&[
        "exec",
        "deployment/ledger",
        "--",
        "python3",
        "-m",
        "verdict",
        &timeout,
    ])?;
    eprintln!("{}: {verdict}", tenant.name);
    Ok(())
}

/// Returns the number of messages in a queue, as the tenant reads it.
fn length(tenant: Tenant<'_>, queue: &str) -> Result<u64> {
    let table = tenant.warren("queues", &["name", "messages"], "")?;
    let row = table.lines().find_map(|row| row.strip_prefix(queue));
    Ok(row
        .with_context(|| format!("no queue {queue} in {table}"))?
        .trim()
        .parse()?)
}

fn dropped(tenant: Tenant<'_>) -> Result<u64> {
    let vhosts: Value = serde_json::from_str(&rabbitmqadmin(
        tenant.kubernetes,
        &["--format", "raw_json", "list", "vhosts"],
    )?)?;
    let mut vhosts = vhosts.as_array().into_iter().flatten();
    let vhost = vhosts.find(|vhost| vhost["name"] == tenant.name);
    vhost
        .and_then(|vhost| vhost["dropped_copies"].as_u64())
        .context("no count of dropped copies")
}
