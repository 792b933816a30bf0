//! Messages that the broker publishes itself: dead letters, delayed messages and direct replies.
//! Also queues that expire.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::{
    BasicProperties, Header, Table, TableBuilder, ToClient, ToServer, basic, exchange, queue,
};
use warren_testkit::{
    Broker, Connection, DataDirectory, HANG, Message, to_exchange, to_queue, wait_until,
};

const FRAME_MAX: u32 = 131_072;

/// Arguments of a queue whose dead letters go to `queue` through the default exchange.
fn dead_letters_to<'t>(queue: &'t str) -> impl FnOnce(&mut TableBuilder<'_>) + use<'t> {
    move |table| {
        table
            .put("x-dead-letter-exchange", "")
            .put("x-dead-letter-routing-key", queue);
    }
}

pub(crate) fn publish(
    connection: &mut Connection,
    to: basic::Publish<'_>,
    properties: &BasicProperties<'_>,
) -> Result<()> {
    let mut bytes = Vec::new();
    ToServer::BasicPublish(to).encode(1, &mut bytes);
    encode_header(1, 4, properties, &mut bytes);
    encode_body_frames(1, b"body", FRAME_MAX, &mut bytes);
    Ok(connection.send_bytes(&bytes)?)
}

fn persistent() -> BasicProperties<'static> {
    BasicProperties {
        delivery_mode: Some(2),
        ..BasicProperties::default()
    }
}

pub(crate) fn confirmed(connection: &mut Connection) -> Result<()> {
    connection.expect(1, |method| matches!(method, ToClient::BasicAck(_)))
}

fn headers(message: &Message) -> Result<Table<'_>> {
    Header::decode(&message.header)?
        .properties
        .headers()?
        .context("it has headers")
}

/// Queue and reason of each `x-death` entry, newest first.
fn deaths(message: &Message) -> Result<Vec<(String, String)>> {
    let deaths = headers(message)?
        .get("x-death")?
        .and_then(|value| value.as_array())
        .context("it has died")?;
    let text = |death: Table<'_>, field: &str| -> Result<String> {
        Ok(death
            .get(field)?
            .and_then(|value| value.as_str())
            .context("a text")?
            .to_owned())
    };
    let each = deaths.iter().map(|death| {
        let death = death?.as_table().context("a table")?;
        Ok((text(death, "queue")?, text(death, "reason")?))
    });
    each.collect()
}

#[test]
fn expired_message_goes_through_a_chain_of_dead_letter_queues() -> Result<()> {
    let (_directory, broker) = crate::broker()?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue_with("end", |_| ())?;
    connection.declare_queue_with("second", |table| {
        dead_letters_to("end")(table);
        table.put("x-message-ttl", 50);
    })?;
    connection.declare_queue_with("first", dead_letters_to("second"))?;
    publish(
        &mut connection,
        to_queue("first"),
        &BasicProperties {
            expiration: Some("20"),
            ..persistent()
        },
    )?;
    connection.consume("end", true, 0)?;
    let message = connection.receive_message()?;
    ensure!(message.body == b"body" && message.routing_key == "end");
    let expected = [("second", "expired"), ("first", "expired")]
        .map(|(queue, reason)| (queue.into(), reason.into()));
    ensure!(deaths(&message)? == expected, "{:?}", deaths(&message)?);
    Ok(())
}

#[test]
fn dead_letters_survive_a_kill() -> Result<()> {
    const MESSAGES: u64 = 2_000;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue_with("dead", |_| ())?;
    connection.declare_queue_with("work", dead_letters_to("dead"))?;
    connection.confirm_select()?;
    for _ in 0..MESSAGES {
        connection.publish(to_queue("work"), true, b"body")?;
    }
    connection.wait_for_confirms(MESSAGES)?;
    for _ in 0..MESSAGES {
        let message = connection
            .get_to_acknowledge("work")?
            .context("it is there")?;
        connection.send(
            1,
            ToServer::BasicReject(basic::Reject {
                delivery_tag: message.delivery_tag,
                requeue: false,
            }),
        )?;
    }
    broker.kill()?;
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    let (work, _) = connection.declare_queue("work", true, true)?;
    let (dead, _) = connection.declare_queue("dead", true, true)?;
    ensure!(
        u64::from(work + dead) >= MESSAGES,
        "{work} and {dead} remain of {MESSAGES}"
    );
    Ok(())
}

#[test]
fn dead_letters_that_a_kill_repeats_are_flagged_as_redelivered() -> Result<()> {
    const MESSAGES: u64 = 100;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue_with("work", |_| ())?;
    connection.declare_queue_with("retry", |table| {
        dead_letters_to("work")(table);
        table.put("x-message-ttl", 50);
    })?;
    connection.consume("work", false, 0)?;
    for number in 0..MESSAGES {
        connection.publish(to_queue("retry"), true, &number.to_be_bytes())?;
    }
    for _ in 0..MESSAGES {
        ensure!(!connection.receive_message()?.redelivered);
    }

    // The log gets the removals from `retry` up to 50 ms later.
    broker.kill()?;
    let broker = Broker::start(&directory)?;

    let mut connection = Connection::with_channel(broker.address)?;
    connection.consume("work", false, 0)?;
    connection.publish(to_queue("retry"), true, b"new")?;
    let mut repeated = BTreeSet::new();
    let mut message = connection.receive_message()?;
    while message.body != b"new" {
        ensure!(message.redelivered, "{:?} has no flag", message.body);
        repeated.insert(message.body);
        message = connection.receive_message()?;
    }
    ensure!(!message.redelivered, "a new message has the flag");
    assert_eq!(repeated.len() as u64, MESSAGES);
    Ok(())
}

#[test]
fn delayed_message_is_delivered_on_time_after_a_kill() -> Result<()> {
    const DELAY: Duration = Duration::from_millis(2_000);
    /// The broker waits by the system time, which may be adjusted meanwhile.
    const CLOCK_TOLERANCE: Duration = Duration::from_millis(10);
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    declare_delayed(&mut connection, "later")?;
    connection.declare_queue_with("target", |_| ())?;
    let bind = queue::Bind {
        queue: "target",
        exchange: "later",
        routing_key: "key",
        no_wait: false,
        arguments: Table::default(),
    };
    connection.call(1, ToServer::QueueBind(bind))?;
    connection.confirm_select()?;
    let headers_table = TableBuilder::build(|table| {
        table.put(
            "x-delay",
            i32::try_from(DELAY.as_millis()).expect("it is small"),
        );
    });
    let to = to_exchange("later", "key");
    // The broker's clock starts later, when it receives the message.
    let published = Instant::now();
    publish(
        &mut connection,
        to,
        &BasicProperties {
            headers: Some(Table::new(&headers_table)),
            ..persistent()
        },
    )?;
    confirmed(&mut connection)?;
    let (delivered, _) = connection.declare_queue("target", true, true)?;
    ensure!(
        delivered == 0 || published.elapsed() >= DELAY,
        "the message came too early"
    );
    broker.kill()?;
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.consume("target", true, 0)?;
    let message = connection.receive_message()?;
    let waited = published.elapsed();
    println!("the message came after {waited:?}");
    ensure!(
        waited + CLOCK_TOLERANCE >= DELAY,
        "the message came after {waited:?}"
    );
    let delay = headers(&message)?
        .get("x-delay")?
        .and_then(|value| value.as_integer());
    ensure!(delay == Some(-2_000), "{delay:?}");
    Ok(())
}

fn declare_delayed(connection: &mut Connection, name: &str) -> Result<()> {
    let arguments = TableBuilder::build(|table| {
        table.put("x-delayed-type", "direct");
    });
    let declare = exchange::Declare {
        exchange: name,
        kind: "x-delayed-message",
        passive: false,
        durable: true,
        auto_delete: false,
        internal: false,
        no_wait: false,
        arguments: Table::new(&arguments),
    };
    connection.send(1, ToServer::ExchangeDeclare(declare))?;
    connection.expect(1, |method| matches!(method, ToClient::ExchangeDeclareOk(_)))
}

#[test]
fn unused_queue_expires() -> Result<()> {
    let (_directory, broker) = crate::broker()?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue_with("kept", |_| ())?;
    connection.declare_queue_with("expires", |table| {
        table.put("x-expires", 200);
    })?;
    // A passive declare would use the queue and postpone its expiry.
    wait_until(HANG, || {
        Ok(broker.http("/metrics")?.1.contains("\nrabbitmq_queues 1\n"))
    })?;
    connection.declare_queue("kept", true, true)?;
    connection.send(
        1,
        ToServer::BasicGet(basic::Get {
            queue: "expires",
            no_ack: true,
        }),
    )?;
    connection.expect(
        1,
        |method| matches!(method, ToClient::ChannelClose(close) if close.reply_code == 404),
    )
}

#[test]
fn direct_reply_reaches_the_other_connection_without_a_queue() -> Result<()> {
    let (_directory, broker) = crate::broker()?;
    let [mut client, mut server] = [
        Connection::with_channel(broker.address)?,
        Connection::with_channel(broker.address)?,
    ];
    server.declare_queue("requests", true, false)?;
    server.consume("requests", true, 0)?;
    client.consume("amq.rabbitmq.reply-to", true, 0)?;
    let asks = BasicProperties {
        reply_to: Some("amq.rabbitmq.reply-to"),
        ..BasicProperties::default()
    };
    publish(&mut client, to_queue("requests"), &asks)?;
    let request = server.receive_message()?;
    let address = Header::decode(&request.header)?
        .properties
        .reply_to()?
        .context("the request has no reply-to")?;
    server.publish(to_queue(address), false, b"answer")?;
    let reply = client.receive_message()?;
    ensure!(reply.body == b"answer" && reply.routing_key == address);
    // The client has gone, so the broker drops the reply without an error.
    let address = address.to_owned();
    drop(client);
    server.publish(to_queue(&address), false, b"too late")?;
    server.declare_queue("requests", true, true).map(drop)
}
