//! A subscriber in another virtual host gets copies, pays for them, and never stops their publisher.

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use warren_amqp::{ToClient, ToServer, tx};
use warren_testkit::{
    Broker, Connection, DataDirectory, Event, HANG, request_as, to_exchange, wait_until,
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
        subscribe(&broker, team, "orders", true)?;
    }
    Ok(broker)
}

/// Binds the queue `copies` of a team to an exchange of `shop`, as an application with all permissions in its virtual host can.
fn subscribe(broker: &Broker, team: &str, source: &str, internal: bool) -> Result<()> {
    let exchange = json!({"type": "topic", "durable": true, "internal": internal, "arguments": {"x-source-vhost": "shop"}});
    broker.put(&format!("/api/exchanges/{team}/shop%2F{source}"), &exchange)?;
    bind_copies(broker, team, &format!("shop%2F{source}"))
}

fn bind_copies(broker: &Broker, team: &str, exchange: &str) -> Result<()> {
    broker.put(
        &format!("/api/queues/{team}/copies"),
        &json!({"durable": true}),
    )?;
    let path = format!("/api/bindings/{team}/e/{exchange}/q/copies");
    let binding = json!({"routing_key": "order.*"});
    let (status, answer) = request_as(
        "guest:guest",
        broker.management,
        "POST",
        &path,
        Some(&binding),
    )?;
    ensure!(status == 201, "{answer}");
    Ok(())
}

fn connect_with_confirms(broker: &Broker, team: &str) -> Result<Connection> {
    let mut connection = Connection::open_as(broker.address, "guest", "guest", team)?;
    connection.confirm_select()?;
    Ok(connection)
}

fn set_subscribers(broker: &Broker, subscribers: &[&str]) -> Result<()> {
    let policy = json!({"pattern": "^orders$", "apply-to": "exchanges", "definition": {"subscribers": subscribers}});
    broker.put("/api/policies/shop/subscribers", &policy)
}

/// Publishes messages in `shop`. Fails unless the broker confirms all, and neither returns one nor blocks the connection.
fn publish(broker: &Broker, count: u64) -> Result<()> {
    let mut connection = connect_with_confirms(broker, "shop")?;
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

fn shorten_queue_of_billing(broker: &Broker) -> Result<()> {
    let policy =
        json!({"pattern": "copies", "definition": {"max-length": 3, "overflow": "reject-publish"}});
    broker.put("/api/policies/billing/short", &policy)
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
    shorten_queue_of_billing(&broker)?;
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
    // The alert reads both metrics.
    for name in ["last_dropped_copy_timestamp_seconds", "predeclared"] {
        let series = format!("warren_vhost_{name}{{vhost=\"billing\"}}");
        broker.wait_for_metric(&series, |value| value > 0.0)?;
    }
    broker.kill()?;
    assert_eq!(copies(&Broker::start(&directory)?, "billing")?.0, 3);
    Ok(())
}

#[test]
fn open_connection_follows_each_change_of_the_permission() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with_subscribers(&directory)?;
    let mut publisher = connect_with_confirms(&broker, "shop")?;
    for (confirmed, subscriber, expected) in [(0, "billing", 1), (1, "audit", 1), (2, "billing", 2)]
    {
        set_subscribers(&broker, &[subscriber])?;
        publisher.publish(to_exchange("orders", "order.paid"), true, b"")?;
        publisher.wait_for_confirms_after(confirmed, confirmed + 1)?;
        assert_eq!(copies(&broker, "billing")?, (expected, 0));
    }
    Ok(())
}

#[test]
fn subscriber_cannot_forge_a_subscription_to_another_exchange() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with_subscribers(&directory)?;
    broker.put("/api/exchanges/shop/private", &json!({"type": "topic"}))?;
    subscribe(&broker, "billing", "private", true)?;
    let own_permission =
        json!({"pattern": "", "apply-to": "exchanges", "definition": {"subscribers": ["billing"]}});
    broker.put("/api/policies/billing/forged", &own_permission)?;
    let mut publisher = connect_with_confirms(&broker, "shop")?;
    for exchange in ["private", "orders"] {
        publisher.publish(to_exchange(exchange, "order.paid"), true, b"")?;
    }
    publisher.wait_for_confirms(2)?;
    assert_eq!(copies(&broker, "billing")?, (1, 0));
    Ok(())
}

#[test]
fn message_of_a_subscriber_reaches_neither_the_owner_nor_other_subscribers() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with_subscribers(&directory)?;
    bind_copies(&broker, "shop", "orders")?;
    let path = "/api/exchanges/billing/shop%2Forders";
    request_as("guest:guest", broker.management, "DELETE", path, None)?;
    subscribe(&broker, "billing", "orders", false)?;
    let detour = json!({"arguments": {"alternate-exchange": "shop/orders"}});
    broker.put("/api/exchanges/billing/detour", &detour)?;
    let expiring = json!({"durable": true, "arguments": {"x-message-ttl": 0, "x-dead-letter-exchange": "shop/orders"}});
    broker.put("/api/queues/billing/order.paid", &expiring)?;
    let mut intruder = connect_with_confirms(&broker, "billing")?;
    for exchange in ["shop/orders", "detour", ""] {
        intruder.publish(to_exchange(exchange, "order.paid"), true, b"")?;
    }
    intruder.wait_for_confirms(3)?;
    wait_until(HANG, || Ok(copies(&broker, "billing")? == (3, 0)))?;
    assert_eq!(
        [copies(&broker, "shop")?, copies(&broker, "audit")?],
        [(0, 0); 2]
    );
    Ok(())
}

#[test]
fn transaction_commits_although_a_subscriber_rejects_or_deletes_its_queue() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with_subscribers(&directory)?;
    bind_copies(&broker, "shop", "orders")?;
    shorten_queue_of_billing(&broker)?;
    let mut publisher = Connection::open_as(broker.address, "guest", "guest", "shop")?;
    publisher.send(1, ToServer::TxSelect(tx::Select))?;
    publisher.receive()?;
    for _ in 0..10 {
        publisher.publish(to_exchange("orders", "order.paid"), true, b"")?;
    }
    // The answer proves that the broker has read the publishes.
    publisher.declare_queue("copies", true, true)?;
    connect_with_confirms(&broker, "audit")?.delete_queue("copies")?;
    publisher.send(1, ToServer::TxCommit(tx::Commit))?;
    let Event::Method { payload, .. } = publisher.receive()? else {
        bail!("the commit has no answer");
    };
    let answer = ToClient::decode(&payload)?;
    ensure!(matches!(answer, ToClient::TxCommitOk(_)), "{answer:?}");
    assert_eq!(
        [copies(&broker, "shop")?, copies(&broker, "billing")?],
        [(10, 0), (3, 7)]
    );
    Ok(())
}

#[test]
fn drops_are_still_reported_after_a_kill() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with_subscribers(&directory)?;
    shorten_queue_of_billing(&broker)?;
    let unroutable = json!({"pattern": "copies", "definition": {"max-length": 3, "dead-letter-exchange": "absent"}});
    broker.put("/api/policies/audit/short", &unroutable)?;
    publish(&broker, 4)?;
    wait_until(HANG, || {
        let stored = broker.api("/api/global-parameters")?.to_string();
        Ok(stored.contains("billing") && stored.contains("audit"))
    })?;
    broker.kill()?;
    let broker = Broker::start(&directory)?;
    for (team, kind, metric) in [
        ("billing", "copies_dropped", "copy"),
        ("audit", "dead_letters_dropped", "dead_letter"),
    ] {
        assert_eq!(
            broker.api(&format!("/api/vhosts/{team}"))?["warnings"][0]["kind"],
            kind
        );
        let series =
            format!("warren_vhost_last_dropped_{metric}_timestamp_seconds{{vhost=\"{team}\"}}");
        ensure!(broker.metric(&series)? > 0.0);
    }
    assert_eq!(broker.api("/api/vhosts/shop")?["warnings"], json!([]));
    Ok(())
}

#[test]
fn queue_of_a_subscriber_is_replaced_only_if_publishers_are_stopped() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with_subscribers(&directory)?;
    let replace = |are_stopped| {
        let body =
            json!({"arguments": {"x-queue-type": "quorum"}, "publishers_are_stopped": are_stopped});
        let path = "/api/warren/queues/billing/copies/replace";
        request_as("guest:guest", broker.management, "POST", path, Some(&body))
    };
    let (status, answer) = replace(false)?;
    ensure!(
        status == 400 && answer.to_string().contains("--publishers-are-stopped"),
        "{answer}"
    );
    assert_eq!(replace(true)?.0, 200);
    Ok(())
}
