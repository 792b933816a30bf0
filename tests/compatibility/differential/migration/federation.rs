//! A site moves to Warren while another RabbitMQ federates an exchange from it.

use anyhow::{Context, Result};
use serde_json::json;
use warren_testkit::services::Switch;
use warren_testkit::services::rabbitmq::{Chroot, Server};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, wait_until};

use super::addresses;
use super::steps::{Addresses, step};

#[test]
fn downstream_gets_each_event_of_a_migrated_upstream() -> Result<()> {
    let chroots = [Chroot::of_rabbitmq()?, Chroot::of_rabbitmq_3()?];
    for [upstream, downstream] in [[0, 1], [1, 0]] {
        let servers = [
            Server::start_with_federation(&chroots[upstream])?,
            Server::start_with_federation(&chroots[downstream])?,
        ];
        federate(addresses(&servers[0])?, addresses(&servers[1])?)
            .context(chroots[downstream].version.clone())?;
    }
    Ok(())
}

fn federate(old: Addresses, downstream: Addresses) -> Result<()> {
    let site = Switch::new(old.amqp)?;
    let upstream = json!({"uri": format!("amqp://{}", site.address), "reconnect-delay": 1});
    downstream.put(
        "parameters/federation-upstream/%2F/site",
        json!({"value": upstream}),
    )?;
    downstream.put(
        "exchanges/%2F/events",
        json!({"type": "topic", "durable": true}),
    )?;
    downstream.put("queues/%2F/audit", json!({"durable": true}))?;
    downstream.put(
        "policies/%2F/site",
        json!({"pattern": "^events$", "definition": {"federation-upstream": "site"}}),
    )?;
    subscribe(downstream, old, "early")?;
    site.lead_to(&[]);
    old.publish("events", "early", json!({}))?;

    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let new = Addresses::of(&broker);
    old.prepare(&broker)?;
    step(&broker, "switch")?;
    new.publish("events", "early", json!({}))?;
    site.lead_to(&[new.amqp]);
    subscribe(downstream, new, "late")?;
    new.publish(
        "events",
        "early",
        json!({"headers": {"x-received-from": [{"cluster-name": "other"}]}}),
    )?;
    new.publish("events", "late", json!({}))?;
    let mut consumer = Connection::with_channel(downstream.amqp)?;
    consumer.consume("audit", true, 0)?;
    for expected in ["early", "early", "late"] {
        assert_eq!(consumer.receive_message()?.routing_key, expected);
    }

    step(&broker, "undo")?;
    old.publish("events", "late", json!({}))?;
    site.lead_to(&[old.amqp]);
    assert_eq!(consumer.receive_message()?.routing_key, "late");
    Ok(())
}

/// Binds a key at the downstream, and waits until its link has bound it at the upstream.
fn subscribe(downstream: Addresses, upstream: Addresses, key: &str) -> Result<()> {
    downstream.call(
        "POST",
        "bindings/%2F/e/events/q/audit",
        json!({"routing_key": key}),
    )?;
    wait_until(HANG, || {
        Ok(upstream.get("bindings")?.to_string().contains(key))
    })
    .with_context(|| {
        downstream
            .get("federation-links")
            .unwrap_or_default()
            .to_string()
    })
}
