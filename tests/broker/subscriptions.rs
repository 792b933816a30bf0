//! A subscriber in another virtual host gets copies, pays for them, and never stops their publisher.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_testkit::{
    Broker, Connection, DataDirectory, HANG, request_as, to_exchange, wait_until,
};

const MESSAGE_BYTES: u64 = 10_000;

/// Starts a broker on which `billing` and `audit` subscribe to the exchange `orders` of `shop`, each with the queue `copies`.
fn broker_with_subscribers(directory: &DataDirectory) -> Result<Broker> {
    let broker = Broker::start(directory)?;
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    for team in ["shop", "billing", "audit"] {
        broker.put(
            &format!("/api/vhosts/{team}"),
            &json!({"tags": ["predeclared"]}),
        )?;
        broker.put(&format!("/api/permissions/{team}/guest"), &all)?;
    }
    broker.put(
        "/api/exchanges/shop/orders",
        &json!({"type": "topic", "durable": true}),
    )?;
    set_subscribers(&broker, &["billing", "audit"])?;
    for team in ["billing", "audit"] {
        let exchange = json!({"type": "topic", "durable": true, "internal": true, "arguments": {"x-source-vhost": "shop"}});
        broker.put(&format!("/api/exchanges/{team}/shop%2Forders"), &exchange)?;
        broker.put(
            &format!("/api/queues/{team}/copies"),
            &json!({"durable": true}),
        )?;
        let path = format!("/api/bindings/{team}/e/shop%2Forders/q/copies");
        let binding = json!({"routing_key": "order.*"});
        let (status, answer) = request_as(
            "guest:guest",
            broker.management,
            "POST",
            &path,
            Some(&binding),
        )?;
        ensure!(status == 201, "{answer}");
    }
    Ok(broker)
}

fn set_subscribers(broker: &Broker, subscribers: &[&str]) -> Result<()> {
    let policy = json!({"pattern": "^orders$", "apply-to": "exchanges", "definition": {"subscribers": subscribers}});
    broker.put("/api/policies/shop/subscribers", &policy)
}

/// Publishes messages in `shop`. Fails unless the broker confirms all, and neither returns one nor blocks the connection.
fn publish(broker: &Broker, count: u64) -> Result<()> {
    let mut connection = Connection::open_as(broker.address, "guest", "guest", "shop")?;
    connection.confirm_select()?;
    let mut publish = to_exchange("orders", "order.paid");
    publish.mandatory = true;
    connection.publish_all((0..count).map(|_| (publish, true, vec![0; MESSAGE_BYTES as usize])))?;
    connection.wait_for_confirms(count)?;
    connection.close()
}

/// Returns the copies that a subscriber has stored, and those that the broker has counted as dropped.
fn copies(broker: &Broker, team: &str) -> Result<(u64, u64)> {
    let mut connection = Connection::open_as(broker.address, "guest", "guest", team)?;
    let (stored, _) = connection.declare_queue("copies", true, true)?;
    let dropped = broker.api(&format!("/api/vhosts/{team}"))?["dropped_copies"].as_u64();
    Ok((
        stored.into(),
        dropped.context("no count of dropped copies")?,
    ))
}

fn limit(broker: &Broker, team: &str, bytes: u64) -> Result<()> {
    broker.put(
        &format!("/api/vhost-limits/{team}/max-stored-bytes"),
        &json!({ "value": bytes }),
    )
}

fn is_full(broker: &Broker, team: &str) -> Result<bool> {
    Ok(broker.api(&format!("/api/vhosts/{team}"))?["publishers_blocked"] == true)
}

#[test]
fn confirmed_copies_survive_a_kill_and_end_with_the_permission() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with_subscribers(&directory)?;
    publish(&broker, 100)?;
    broker.kill()?;
    let broker = Broker::start(&directory)?;
    publish(&broker, 10)?;
    set_subscribers(&broker, &["audit"])?;
    publish(&broker, 1)?;
    assert_eq!(
        [copies(&broker, "billing")?, copies(&broker, "audit")?],
        [(110, 0), (111, 0)]
    );
    Ok(())
}

#[test]
fn full_subscriber_loses_exactly_the_counted_copies_and_stops_nobody() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with_subscribers(&directory)?;
    limit(&broker, "shop", 10 * MESSAGE_BYTES)?;
    limit(&broker, "billing", 50 * MESSAGE_BYTES)?;
    publish(&broker, 100)?;
    wait_until(HANG, || is_full(&broker, "billing"))?;
    publish(&broker, 100)?;
    let (stored, dropped) = copies(&broker, "billing")?;
    ensure!(
        stored + dropped == 200 && dropped >= 100,
        "{stored} stored and {dropped} dropped"
    );
    assert_eq!(copies(&broker, "audit")?, (200, 0));
    ensure!(
        !is_full(&broker, "shop")?,
        "the publisher pays for no copies"
    );

    Connection::open_as(broker.address, "guest", "guest", "billing")?.purge_queue("copies")?;
    wait_until(HANG, || Ok(!is_full(&broker, "billing")?))?;
    publish(&broker, 5)?;
    assert_eq!(copies(&broker, "billing")?, (5, dropped));
    Ok(())
}

#[test]
fn full_queue_of_a_subscriber_rejects_no_publish() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with_subscribers(&directory)?;
    let policy =
        json!({"pattern": "copies", "definition": {"max-length": 3, "overflow": "reject-publish"}});
    broker.put("/api/policies/billing/short", &policy)?;
    publish(&broker, 10)?;
    assert_eq!(
        [copies(&broker, "billing")?, copies(&broker, "audit")?],
        [(3, 7), (10, 0)]
    );
    assert_eq!(
        broker.api("/api/vhosts/billing")?["warnings"][0]["kind"],
        "copies_dropped"
    );
    assert_eq!(broker.api("/api/vhosts/audit")?["warnings"], json!([]));
    broker.kill()?;
    assert_eq!(copies(&Broker::start(&directory)?, "billing")?.0, 3);
    Ok(())
}
