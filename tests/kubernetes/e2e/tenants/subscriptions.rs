//! A tenant subscribes to the exchange of another, and handles its queues with `kubectl warren`.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use warren_testkit::installation::KUBERNETES_HANG;
use warren_testkit::machine::process::retry;

use super::{Tenant, object, rabbitmqadmin, wait_for_rows};
use crate::check_rejected;

/// `owner` lets `subscriber` publish to its exchange `orders`. Its own queues get no message.
pub(super) fn check(
    subscriber: Tenant<'_>,
    owner: Tenant<'_>,
    bystander: Tenant<'_>,
) -> Result<()> {
    let binding =
        |exchange| json!({"namespace": owner.name, "exchange": exchange, "routingKey": "news.#"});
    let spec = json!({
        "bindings": [binding("press"), binding("internal")],
        "policy": {"message-ttl": 0},
        "deadLetters": {},
        "deletionPolicy": "Delete",
    });
    subscriber.apply(&object("Queue", "news", spec))?;
    let closed = subscriber.wait_for("queue/news", "ExchangeNotShared")?;
    ensure!(
        closed.contains("exchange press that lists rival in subscribers"),
        "{closed}"
    );
    set_subscribers(owner, &json!([subscriber.name, bystander.name]))?;
    retry(KUBERNETES_HANG, || {
        let closed = subscriber.wait_for("queue/news", "ExchangeNotShared")?;
        ensure!(closed.contains("exchange internal"), "{closed}");
        Ok(())
    })?;
    publish(owner, "press", "public")?;
    publish(owner, "internal", "secret")?;
    subscriber.patch("queue/news", &json!({"bindings": [binding("press")]}))?;
    subscriber.wait_for("queue/news", "Declared")?;
    wait_for_news(subscriber, &["news 0", "news.dead-letters 1"])?;
    tenant_handles_its_dead_letters(subscriber, owner)?;

    set_subscribers(owner, &json!([]))?;
    publish(owner, "press", "withdrawn")?;
    subscriber.wait_for("queue/news", "ExchangeNotShared")?;
    wait_for_news(subscriber, &["news 1", "news.dead-letters 0"])?;
    subscriber.warren("move", &["news", "news.dead-letters", "--all"], "")?;
    wait_for_news(subscriber, &["news 0", "news.dead-letters 1"])?;
    subscriber.warren("purge", &["news.dead-letters", "--yes"], "")?;
    wait_for_news(subscriber, &["news 0", "news.dead-letters 0"])?;
    subscriber
        .kubectl(&["delete", "queue/news", "queueaccess/operator"])
        .map(drop)
}

/// The tenant also has a permission in the virtual host of `owner`, and must not see that.
fn tenant_handles_its_dead_letters(tenant: Tenant<'_>, owner: Tenant<'_>) -> Result<()> {
    check_rejected(
        tenant.warren("queues", &[], ""),
        "queues",
        "management: true",
    )?;
    let publish_to = json!([{"namespace": owner.name, "exchange": "orders"}]);
    let access = json!({"serviceAccount": "default", "management": true, "declare": ["*"], "publishTo": publish_to});
    tenant.apply(&object("QueueAccess", "operator", access))?;
    tenant.patch("queue/news", &json!({"policy": null}))?;
    tenant.wait_for("queue/news", "Declared")?;
    // The tenant has all three queues of its limit.
    tenant.wait_for("queueaccess/operator", "LimitReached")?;
    let queues = tenant.warren("queues", &["vhost", "name", "messages"], "")?;
    ensure!(
        queues.contains("news.dead-letters") && !queues.contains(owner.name),
        "{queues}"
    );
    let letter = tenant.warren("peek", &["news.dead-letters"], "")?;
    ensure!(letter.contains("public"), "{letter}");
    tenant.warren("replay", &["news.dead-letters"], "")?;
    // The replayed message has no consumer.
    check_rejected(
        tenant.warren("doctor", &[], ""),
        "doctor",
        "the check failed: found",
    )?;
    check_rejected(tenant.warren("members", &[], ""), "members", "whole broker")
}

fn set_subscribers(owner: Tenant<'_>, subscribers: &Value) -> Result<()> {
    let mut exchanges = super::invoices()["spec"]["exchanges"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    exchanges.extend([
        json!({"name": "press", "subscribers": subscribers}),
        json!({"name": "internal"}),
    ]);
    owner.patch("queue/invoices", &json!({ "exchanges": exchanges }))?;
    owner.wait_for("queue/invoices", "Declared").map(drop)
}

fn publish(owner: Tenant<'_>, exchange: &str, body: &str) -> Result<()> {
    let exchange = format!("exchange={exchange}");
    let payload = format!("payload={body}");
    rabbitmqadmin(
        owner.kubernetes,
        &[
            "-V",
            owner.name,
            "publish",
            &exchange,
            "routing_key=news.today",
            &payload,
        ],
    )
    .map(drop)
}

fn wait_for_news(tenant: Tenant<'_>, expected: &[&str]) -> Result<()> {
    wait_for_rows(
        tenant.kubernetes,
        &["list_queues", "-p", tenant.name, "name", "messages"],
        "news",
        expected,
    )
}
