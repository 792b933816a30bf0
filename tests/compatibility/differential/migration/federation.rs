//! A site moves to Warren while it has federation links to other sites.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::machine::reserved_port::ReservedPort;
use warren_testkit::services::Switch;
use warren_testkit::services::rabbitmq::{Chroot, Server};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, wait_until};

use super::addresses;
use super::steps::{
    Addresses, CLASSIC, fill_queue, hold_cutover, refusal, release_cutover, step, wait_for,
};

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
    step(&broker, "cutover")?;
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
        step(broker, "cutover")?;
        let mut client = Connection::with_channel(upstream.amqp)?;
        assert_eq!(client.declare_queue("jobs", true, true)?.0, 500);
        Ok(())
    })
}

#[test]
fn federated_exchange_blocks_until_a_shovel_follows_the_applications() -> Result<()> {
    with_upstream("amq.fanout", |upstream, old, broker| {
        let prepare = old.request("prepare");
        let reason = refusal(broker, &prepare)?;
        ensure!(
            reason.contains("links of the exchanges 'amq.fanout' in '/'"),
            "{reason}"
        );

        fill_queue(upstream.amqp, "export", CLASSIC, (0, 0))?;
        upstream.call("POST", "bindings/%2F/e/amq.fanout/q/export", json!({}))?;
        let shovel_to = |uri: &str| {
            let shovel = json!({
                "src-uri": format!("amqp://{}", upstream.amqp), "src-queue": "export",
                "dest-uri": uri, "dest-exchange": "amq.fanout", "reconnect-delay": 1,
            });
            old.put("parameters/shovel/%2F/site", json!({"value": shovel}))
        };
        shovel_to("amqp://")?;
        old.call("DELETE", "policies/%2F/site", Value::Null)?;
        let reason = refusal(broker, &prepare)?;
        ensure!(reason.contains("the shovels 'site' in '/'"), "{reason}");

        let applications = Switch::new(old.amqp)?;
        shovel_to(&format!("amqp://{}", applications.address))?;
        old.prepare(broker)?;
        step(broker, "cutover")?;
        let new = Addresses::of(broker);
        applications.lead_to(&[new.amqp]);
        fill_queue(new.amqp, "events", CLASSIC, (0, 0))?;
        new.call("POST", "bindings/%2F/e/amq.fanout/q/events", json!({}))?;
        upstream.publish("amq.fanout", "late", json!({}))?;
        let mut subscriber = Connection::with_channel(new.amqp)?;
        subscriber.consume("events", true, 0)?;
        assert_eq!(subscriber.receive_message()?.routing_key, "late");
        Ok(())
    })
}

#[test]
fn shovel_with_the_protocol_local_blocks_whatever_its_host_is() -> Result<()> {
    let server = Server::start_with_management(&Chroot::of_rabbitmq()?)?;
    let old = addresses(&server)?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let closed = ReservedPort::new()?;
    fill_queue(old.amqp, "out", CLASSIC, (0, 0))?;
    let mut consumer = Connection::with_channel(old.amqp)?;
    consumer.consume("out", true, 0)?;
    for end in ["src", "dest"] {
        fill_queue(old.amqp, end, CLASSIC, (1, 10))?;
        let uri = format!("amqp://{}", old.amqp);
        let mut shovel =
            json!({"src-uri": uri, "src-queue": end, "dest-uri": uri, "dest-queue": "out"});
        shovel[format!("{end}-protocol")] = "local".into();
        shovel[format!("{end}-uri")] = format!("amqp://guest:guest@{}", closed.address).into();
        old.put(
            &format!("parameters/shovel/%2F/{end}"),
            json!({"value": shovel}),
        )?;
        // This proves that RabbitMQ ignores the address.
        consumer.receive_message()?;
        let reason = refusal(&broker, &old.request("prepare"))?;
        ensure!(reason.contains(&format!("'{end}' in '/'")), "{reason}");
    }
    Ok(())
}

#[test]
fn consumer_without_a_connection_is_the_problem_of_a_cutover() -> Result<()> {
    let server = Server::start_with_management(&Chroot::of_rabbitmq()?)?;
    let old = addresses(&server)?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    fill_queue(old.amqp, "jobs", CLASSIC, (1, 10))?;
    old.prepare(&broker)?;
    hold_cutover(&broker)?;
    let path = "parameters/shovel/%2F/late";
    let shovel = json!({
        "src-protocol": "local", "src-uri": "amqp://", "src-queue": "unused",
        "dest-protocol": "local", "dest-uri": "amqp://", "dest-exchange": "amq.topic",
    });
    old.put(path, json!({"value": shovel}))?;
    wait_until(HANG, || Ok(old.get("shovels")?[0]["state"] == "running"))?;
    release_cutover(&broker)?;
    wait_for(&broker, |status| {
        status["problem"]
            .to_string()
            .contains("'unused' in '/' still have consumers")
    })?;
    old.call("DELETE", path, Value::Null)?;
    step(&broker, "cutover")
}

#[test]
fn static_shovel_blocks_until_its_risk_is_accepted() -> Result<()> {
    let ends = r#"{source, [{protocol, amqp091}, {uris, ["amqp://"]}, {declarations, [{'queue.declare', [{queue, <<"in">>}, durable]}]}, {queue, <<"in">>}]},
        {destination, [{protocol, amqp091}, {uris, ["amqp://"]}]}"#;
    let server = Server::start_with_static_shovel(&Chroot::of_rabbitmq()?, ends)?;
    let old = addresses(&server)?;
    wait_until(HANG, || Ok(old.get("shovels")?[0]["type"] == "static"))?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let reason = refusal(
        &broker,
        &json!({"step": "prepare", "source": old.as_source()}),
    )?;
    ensure!(
        reason.contains("'static-shovels' is not accepted"),
        "{reason}"
    );
    old.prepare(&broker)
}
