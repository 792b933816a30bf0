//! Shovels, direct replies and the management API copy and convert messages. A tenant cannot end a small broker with them.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_amqp::{BasicProperties, Table, TableBuilder, ToServer, content};
use warren_testkit::{
    Broker, Connection, DataDirectory, MemoryGroup, Settings, request_as, to_queue,
};

use crate::shared_state::wait_until;

const LIMIT: u64 = 256 << 20;

const LARGE_BYTES: usize = 15 << 20;

fn start(directory: &DataDirectory, group: &MemoryGroup) -> Result<Broker> {
    let settings = Settings {
        memory: Some(group),
        ..Settings::default()
    };
    Broker::start_with(directory, settings)
}

fn publish(connection: &mut Connection, queue: &str, body: &[u8]) -> Result<()> {
    connection.confirm_select()?;
    connection.publish(to_queue(queue), true, body)?;
    connection.wait_for_confirms(1).map(drop)
}

/// Waits until a shovel is blocked, because others of its virtual host hold the memory.
fn wait_for_blocked_shovel(broker: &Broker) -> Result<()> {
    let is_it = |shovel: &Value| {
        let reason = shovel["reason"].as_str().unwrap_or_default();
        shovel["state"] == "blocked" && reason.starts_with("other shovels in this virtual host")
    };
    wait_until("a shovel waits for memory", || {
        let shovels = broker.api("/api/shovels")?;
        Ok(shovels.as_array().context("a list")?.iter().any(is_it))
    })?;
    broker
        .wait_for_line(|line| line["message"] == "the shovel is blocked")
        .map(drop)
}

#[test]
fn waiting_shovels_stop_neither_the_broker_nor_another_virtual_host() -> Result<()> {
    let group = MemoryGroup::new(LIMIT)?;
    let directory = DataDirectory::new()?;
    let broker = start(&directory, &group)?;
    let mut tenant = Connection::with_channel(broker.address)?;
    tenant.declare_queue_with("stream", |arguments| {
        arguments.put("x-queue-type", "stream");
    })?;
    publish(&mut tenant, "stream", &vec![0; LARGE_BYTES])?;
    let rate = "/api/vhost-limits/%2F/max-published-bytes-per-second";
    broker.put(rate, &json!({"value": 65_536}))?;
    for number in 0..50 {
        let shovel = json!({"value": {
            "src-uri": "amqp://", "src-queue": "stream", "src-consumer-args": {"x-stream-offset": "first"},
            "dest-uri": "amqp://", "dest-exchange": "amq.fanout", "ack-mode": "on-publish", "reconnect-delay": 1,
        }});
        broker.put(&format!("/api/parameters/shovel/%2F/{number}"), &shovel)?;
    }
    wait_for_blocked_shovel(&broker)?;

    broker.put("/api/vhosts/other", &json!({}))?;
    let shovel = json!({"value": {
        "src-uri": "amqp:///other", "src-queue": "from", "dest-uri": "amqp:///other", "dest-queue": "to",
    }});
    let mut neighbour = Connection::open_as(broker.address, "guest", "guest", "other")?;
    neighbour.declare_queue("from", true, false)?;
    neighbour.declare_queue("to", true, false)?;
    publish(&mut neighbour, "from", &vec![0; 1 << 20])?;
    broker.put("/api/parameters/shovel/other/neighbour", &shovel)?;
    wait_until("the neighbour's message has moved", || {
        Ok(broker.api("/api/queues/other/to")?["messages"] == 1)
    })?;

    broker.kill()?;
    wait_for_blocked_shovel(&start(&directory, &group)?)?;
    ensure!(group.kills()? == 0);
    Ok(())
}

fn request(
    broker: &Broker,
    method: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<(u16, Value)> {
    request_as("guest:guest", broker.management, method, path, body)
}

#[test]
fn message_whose_json_does_not_fit_stays_in_its_queue() -> Result<()> {
    let group = MemoryGroup::new(LIMIT)?;
    let directory = DataDirectory::new()?;
    let broker = start(&directory, &group)?;
    let mut tenant = Connection::with_channel(broker.address)?;
    tenant.declare_queue("large", true, false)?;
    // JSON needs six bytes for each of these.
    publish(&mut tenant, "large", &vec![1; LARGE_BYTES])?;
    let peek = "/api/warren/queues/%2F/large/messages";
    ensure!(request(&broker, "GET", peek, None)?.0 == 503);
    let (_, shown) = request(&broker, "GET", &format!("{peek}?truncate=10"), None)?;
    ensure!(shown[0]["payload_bytes"] == LARGE_BYTES, "{shown}");

    let get = "/api/queues/%2F/large/get";
    let mut options = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
    ensure!(request(&broker, "POST", get, Some(&options))?.0 == 503);
    options["truncate"] = 10.into();
    wait_until("the message has returned", || {
        let (_, got) = request(&broker, "POST", get, Some(&options))?;
        Ok(got[0]["payload_bytes"] == LARGE_BYTES)
    })?;
    ensure!(group.kills()? == 0);
    Ok(())
}

/// Returns `count` objects of depth 4. Each needs about 20 bytes as text, and 2,500 in a tree.
fn nested(count: usize) -> Value {
    vec![json!({"": {"": {"": {"": 0}}}}); count].into()
}

#[test]
fn nested_values_in_bodies_and_lists_are_charged_as_trees() -> Result<()> {
    let group = MemoryGroup::new(LIMIT / 2)?;
    let directory = DataDirectory::new()?;
    let broker = start(&directory, &group)?;
    let body = json!({"type": "direct", "ignored": nested(45_000)});
    ensure!(request(&broker, "PUT", "/api/exchanges/%2F/large", Some(&body))?.0 == 503);

    let body = json!({"type": "direct", "arguments": {"nested": nested(200)}});
    for number in 0..300 {
        broker.put(&format!("/api/exchanges/%2F/{number}"), &body)?;
    }
    ensure!(request(&broker, "GET", "/api/exchanges/%2F/0", None)?.0 == 200);
    for list in ["/api/exchanges", "/api/definitions"] {
        ensure!(request(&broker, "GET", list, None)?.0 == 503, "{list}");
    }
    ensure!(group.kills()? == 0);
    Ok(())
}

/// Publishes a message with these properties on channel 1.
fn publish_with(
    connection: &mut Connection,
    queue: &str,
    properties: &BasicProperties<'_>,
    body: &[u8],
) -> Result<()> {
    let mut frames = Vec::new();
    ToServer::BasicPublish(to_queue(queue)).encode(1, &mut frames);
    content::encode_header(1, body.len() as u64, properties, &mut frames);
    content::encode_body_frames(1, body, 4_096, &mut frames);
    Ok(connection.send_bytes(&frames)?)
}

/// Returns a client that has published to the queue `requests`, and waits for direct replies.
fn request_direct_reply(broker: &Broker) -> Result<Connection> {
    const REPLY_TO: &str = "amq.rabbitmq.reply-to";
    let mut client = Connection::with_channel(broker.address)?;
    client.consume(REPLY_TO, true, 0)?;
    let properties = BasicProperties {
        reply_to: Some(REPLY_TO),
        ..BasicProperties::default()
    };
    client.confirm_select()?;
    publish_with(&mut client, "requests", &properties, b"")?;
    client.wait_for_confirms(1)?;
    Ok(client)
}

#[test]
fn large_reply_to_many_connections_is_not_copied_for_all() -> Result<()> {
    let group = MemoryGroup::new(LIMIT)?;
    let directory = DataDirectory::new()?;
    let broker = start(&directory, &group)?;
    let mut server = Connection::with_channel(broker.address)?;
    server.declare_queue("requests", true, false)?;
    let mut clients = Vec::new();
    for _ in 0..40 {
        clients.push(request_direct_reply(&broker)?);
    }
    let (_, requests) = request(
        &broker,
        "GET",
        "/api/warren/queues/%2F/requests/messages?count=40",
        None,
    )?;
    let requests = requests.as_array().context("a list")?;
    let addresses: Vec<&str> = requests
        .iter()
        .filter_map(|request| request["properties"]["reply_to"].as_str())
        .collect();
    ensure!(addresses.len() == clients.len());
    let headers = TableBuilder::build(|table| {
        table.array("CC", |keys| {
            for address in &addresses {
                keys.push(*address);
            }
        });
    });
    let properties = BasicProperties {
        headers: Some(Table::new(&headers)),
        ..BasicProperties::default()
    };
    server.confirm_select()?;
    publish_with(
        &mut server,
        addresses[0],
        &properties,
        &vec![0; LARGE_BYTES],
    )?;
    server.wait_for_confirms(1)?;
    ensure!(clients[0].receive_message()?.body.len() == LARGE_BYTES);
    ensure!(broker.resident_bytes()? < LIMIT * 3 / 4);
    ensure!(group.kills()? == 0);
    Ok(())
}

#[test]
fn burst_of_direct_replies_waits_for_a_busy_client() -> Result<()> {
    const REPLIES: u8 = 24;
    let group = MemoryGroup::new(2 * LIMIT)?;
    let directory = DataDirectory::new()?;
    let broker = start(&directory, &group)?;
    let mut server = Connection::with_channel(broker.address)?;
    server.declare_queue("requests", true, false)?;
    let mut client = request_direct_reply(&broker)?;
    let requests = broker.api("/api/warren/queues/%2F/requests/messages")?;
    let address = requests[0]["properties"]["reply_to"]
        .as_str()
        .context("an address")?;
    server.confirm_select()?;
    for number in 0..REPLIES {
        server.publish(to_queue(address), false, &vec![number; 1 << 20])?;
    }
    server.wait_for_confirms(REPLIES.into())?;
    broker.wait_for_metric("warren_paged_bytes", |bytes| bytes > 0.0)?;
    for number in 0..REPLIES {
        ensure!(client.receive_message()?.body == vec![number; 1 << 20]);
    }
    Ok(())
}
