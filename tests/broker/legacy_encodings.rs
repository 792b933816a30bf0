//! Routing keys, header names and properties that are not UTF-8: text in ISO 8859-1, and binary identifiers.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_amqp::{
    BasicProperties, Header, Table, TableBuilder, ToClient, ToServer, Value, basic, content, queue,
};
use warren_testkit::{Broker, Connection, HANG, Message, http_request, to_exchange, wait_until};

use super::broker;
use super::dead_letters::{confirmed, publish};
use super::identity::{administer, basic as basic_login};

const KEY: &[u8] = b"menu.caf\xe9";

/// One header with the name `é` and no value.
const HEADERS: &[u8] = b"\x01\xe9V";

fn publish_to(connection: &mut Connection, exchange: &str) -> Result<()> {
    let to = basic::Publish {
        routing_key: KEY,
        mandatory: true,
        ..to_exchange(exchange, "")
    };
    let properties = BasicProperties {
        delivery_mode: Some(2),
        headers: Some(Table::new(HEADERS)),
        ..BasicProperties::default()
    };
    publish(connection, to, &properties)
}

fn bind(connection: &mut Connection, queue: &str, exchange: &str, key: &str) -> Result<()> {
    let bind = queue::Bind {
        queue,
        exchange,
        routing_key: key,
        no_wait: false,
        arguments: Table::EMPTY,
    };
    connection.call(1, ToServer::QueueBind(bind)).map(drop)
}

fn check_unchanged(message: &Message) -> Result<()> {
    let key = match ToClient::decode(&message.method)? {
        ToClient::BasicDeliver(method) => method.routing_key,
        ToClient::BasicGetOk(method) => method.routing_key,
        ToClient::BasicReturn(method) => method.routing_key,
        other => anyhow::bail!("{other:?} is no message"),
    };
    ensure!(key == KEY, "{key:?}");
    let headers = Header::decode(&message.header)?.properties.headers()?;
    let headers = headers.context("the message has no headers")?;
    ensure!(headers.as_bytes().starts_with(HEADERS), "{headers:?}");
    Ok(())
}

#[test]
fn message_matches_wildcards_and_is_unchanged_after_a_restart() -> Result<()> {
    let (directory, broker) = broker()?;
    let mut connection = Connection::with_channel(broker.address)?;
    for key in ["#", "menu.*", "menu.café"] {
        connection.declare_queue_with(key, |_| ())?;
        bind(&mut connection, key, "amq.topic", key)?;
    }
    connection.confirm_select()?;
    publish_to(&mut connection, "amq.topic")?;
    confirmed(&mut connection)?;
    broker.kill()?;

    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    ensure!(connection.get("menu.café")?.is_none());
    check_unchanged(&connection.get("#")?.context("no message")?)?;
    connection.consume("menu.*", true, 0)?;
    check_unchanged(&connection.receive_message()?)
}

#[test]
fn unroutable_message_returns_unchanged() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut connection = Connection::with_channel(broker.address)?;
    publish_to(&mut connection, "amq.direct")?;
    check_unchanged(&connection.receive_message()?)
}

#[test]
fn dead_letter_keeps_its_routing_key_and_headers() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue_with("expiring", |arguments| {
        arguments
            .put("x-message-ttl", 0)
            .put("x-dead-letter-exchange", "amq.topic");
    })?;
    connection.declare_queue_with("dead", |_| ())?;
    bind(&mut connection, "expiring", "amq.fanout", "")?;
    bind(&mut connection, "dead", "amq.topic", "menu.*")?;
    publish_to(&mut connection, "amq.fanout")?;
    let mut letter = None;
    wait_until(HANG, || {
        letter = connection.get("dead")?;
        Ok(letter.is_some())
    })?;
    check_unchanged(&letter.context("no dead letter")?)
}

/// The flags of `headers` and `correlation-id`, [`HEADERS`], and a binary identifier.
const PROPERTIES: &[u8] = b"\x24\0\0\0\0\x03\x01\xe9V\x02\xff\xfe";

/// Publishes an empty message with these encoded properties, and waits for its confirm.
fn publish_raw(
    connection: &mut Connection,
    to: basic::Publish<'_>,
    properties: &[u8],
) -> Result<()> {
    let mut frames = Vec::new();
    ToServer::BasicPublish(to).encode(1, &mut frames);
    let payload = [&[0, 60], &[0; 10][..], properties].concat();
    content::encode_header_raw(1, &payload, &mut frames);
    connection.send_bytes(&frames)?;
    confirmed(connection)
}

/// Publishes a message with [`PROPERTIES`] to the queue `from`, and checks it when `start` has moved it to `to`.
fn check_move(start: impl FnOnce(&Broker) -> Result<()>) -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queues(["from", "to"])?;
    connection.confirm_select()?;
    publish_raw(&mut connection, to_exchange("", "from"), PROPERTIES)?;
    start(&broker)?;
    connection.consume("to", true, 0)?;
    let message = connection.receive_message()?;
    let headers = Header::decode(&message.header)?.properties.headers()?;
    let has_name = headers.is_some_and(|headers| headers.as_bytes().starts_with(HEADERS));
    let has_identifier = message.header.ends_with(b"\x02\xff\xfe");
    ensure!(has_name && has_identifier, "{message:?}");
    Ok(())
}

#[test]
fn shovel_that_adds_headers_keeps_binary_properties() -> Result<()> {
    let value = json!({
        "src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "to",
        "dest-add-forward-headers": true,
    });
    check_move(|broker| broker.put("/api/parameters/shovel/%2F/s", &json!({"value": value})))
}

#[test]
fn moved_message_keeps_binary_properties() -> Result<()> {
    check_move(|broker| {
        let body = r#"{"count": 1, "destination": "to"}"#;
        administer(broker, "POST /api/warren/queues/%2F/from/move", body)
    })
}

#[test]
fn moved_message_keeps_its_routing_key() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queues(["from", "to"])?;
    bind(&mut connection, "from", "amq.topic", "#")?;
    connection.confirm_select()?;
    publish_to(&mut connection, "amq.topic")?;
    confirmed(&mut connection)?;
    let body = r#"{"count": 1, "destination": "to"}"#;
    administer(&broker, "POST /api/warren/queues/%2F/from/move", body)?;
    check_unchanged(&connection.get("to")?.context("the moved message")?)
}

#[test]
fn hash_exchange_distributes_binary_identifiers() -> Result<()> {
    let (_directory, broker) = broker()?;
    let arguments = json!({"hash-property": "correlation_id"});
    let exchange = json!({"type": "x-consistent-hash", "arguments": arguments});
    broker.put("/api/exchanges/%2F/hash", &exchange)?;
    let mut connection = Connection::with_channel(broker.address)?;
    for queue in ["a", "b"] {
        connection.declare_queue_with(queue, |_| ())?;
        bind(&mut connection, queue, "hash", "1")?;
    }
    connection.confirm_select()?;
    for byte in 0x80..=0xff {
        publish_raw(&mut connection, to_exchange("hash", ""), &[4, 0, 1, byte])?;
    }
    ensure!(connection.get("a")?.is_some() && connection.get("b")?.is_some());
    Ok(())
}

#[test]
fn management_api_shows_binary_properties_with_replacement_characters() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queues(["q"])?;
    connection.confirm_select()?;
    publish_raw(&mut connection, to_exchange("", "q"), PROPERTIES)?;
    let body = r#"{"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}"#;
    let login = basic_login("guest", "guest");
    let shown = http_request(
        broker.management,
        "POST /api/queues/%2F/q/get",
        &login,
        body,
    )?;
    let expected = "\"correlation_id\":\"\u{FFFD}\u{FFFD}\"";
    ensure!(shown.contains(expected), "{shown}");
    Ok(())
}

#[test]
fn key_in_the_header_cc_matches_wildcards() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queues(["q"])?;
    bind(&mut connection, "q", "amq.topic", "menu.*")?;
    let headers = TableBuilder::build(|table| {
        table.array("CC", |keys| {
            keys.push(Value::LongString(KEY));
        });
    });
    let properties = BasicProperties {
        headers: Some(Table::new(&headers)),
        ..BasicProperties::default()
    };
    connection.confirm_select()?;
    publish(&mut connection, to_exchange("amq.topic", ""), &properties)?;
    confirmed(&mut connection)?;
    ensure!(connection.get("q")?.is_some());
    Ok(())
}
