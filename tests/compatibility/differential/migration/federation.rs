//! A site moves to Warren while it has federation links to other sites.

use std::thread;

use anyhow::{Context, Result};
use serde_json::json;
use warren_amqp::basic;
use warren_testkit::services::Switch;
use warren_testkit::services::rabbitmq::{Chroot, Server};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, to_queue, wait_until};

use super::addresses;
use super::steps::{Addresses, CLASSIC, MIGRATION, fill_queue, step, wait_for};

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

/// Runs a test with an upstream, a RabbitMQ that federates the objects with this name from it, and an empty broker.
fn with_upstream(
    name: &str,
    test: impl Fn(Addresses, Addresses, &Broker) -> Result<()>,
) -> Result<()> {
    for chroot in [Chroot::of_rabbitmq()?, Chroot::of_rabbitmq_3()?] {
        let servers = [
            Server::start_with_federation(&chroot)?,
            Server::start_with_federation(&chroot)?,
        ];
        let (upstream, old) = (addresses(&servers[0])?, addresses(&servers[1])?);
        // Without a name, RabbitMQ's link can be as slow as ten messages a second.
        old.put("cluster-name", json!({"name": "old"}))?;
        old.put(
            "parameters/federation-upstream/%2F/site",
            json!({"value": {"uri": format!("amqp://{}", upstream.amqp)}}),
        )?;
        old.put(
            "policies/%2F/site",
            json!({"pattern": format!("^{name}$"), "definition": {"federation-upstream": "site"}}),
        )?;
        let directory = DataDirectory::new()?;
        test(upstream, old, &Broker::start(&directory)?).context(chroot.version.clone())?;
    }
    Ok(())
}

#[test]
fn movers_take_no_message_from_the_upstream_of_a_federated_queue() -> Result<()> {
    with_upstream("jobs", |upstream, old, broker| {
        fill_queue(upstream.amqp, "jobs", CLASSIC, (500, 10))?;
        fill_queue(old.amqp, "jobs", CLASSIC, (1, 10))?;
        wait_until(HANG, || {
            Ok(old.get("federation-links")?[0]["status"] == "running")
        })?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        let mut client = Connection::with_channel(upstream.amqp)?;
        assert_eq!(client.declare_queue("jobs", true, true)?.0, 500);
        Ok(())
    })
}

#[test]
fn switch_completes_while_a_federation_link_brings_messages() -> Result<()> {
    with_upstream("events", |upstream, old, broker| {
        old.put(
            "exchanges/%2F/events",
            json!({"type": "topic", "durable": true}),
        )?;
        old.put("queues/%2F/audit", json!({"durable": true}))?;
        subscribe(old, upstream, "early")?;
        old.prepare(broker)?;
        let mut publisher = Connection::with_channel(upstream.amqp)?;
        publisher.confirm_select()?;
        let mut published = 0;
        thread::scope(|scope| {
            let switch = scope.spawn(|| {
                broker.put(
                    MIGRATION,
                    &json!({"step": "switch", "max_pause_seconds": 3_600}),
                )?;
                wait_for(broker, |status| status["complete"] == true)
            });
            while !switch.is_finished() {
                let event = basic::Publish {
                    exchange: "events",
                    ..to_queue("early")
                };
                publisher.publish_all([(event, true, Vec::new())])?;
                publisher.wait_for_confirms_after(published, published + 1)?;
                published += 1;
            }
            switch.join().expect("the switch does not panic")
        })?;
        let mut client = Connection::with_channel(broker.address)?;
        let mut arrived = 0;
        wait_until(HANG, || {
            arrived = client.declare_queue("audit", true, true)?.0.into();
            Ok(arrived == published)
        })
        .with_context(|| {
            let queues =
                upstream.get("queues?columns=name,messages,messages_unacknowledged,consumers");
            format!("{arrived} of {published} messages; the upstream has {queues:?}")
        })
    })
}
