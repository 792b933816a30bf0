//! Publishers that repeat their publishes after a reconnect or a kill of the broker.

use anyhow::{Result, ensure};
use warren_amqp::{ToClient, ToServer, channel};
use warren_testkit::{Broker, Connection, DataDirectory, to_queue};

/// Connects as a publisher whose first publish has the number `next`.
pub(super) fn publisher(broker: &Broker, next: u64) -> Result<Connection> {
    let mut connection = Connection::open(broker.address)?;
    let settings = format!("warren-publisher={:032x};next={next}", 0xabc);
    let open = channel::Open {
        out_of_band: &settings,
    };
    connection.send(1, ToServer::ChannelOpen(open))?;
    connection.expect(1, |method| matches!(method, ToClient::ChannelOpenOk(_)))?;
    connection.confirm_select()?;
    Ok(connection)
}

/// Publishes the numbers in `range` to an exchange with one write.
fn publish_numbers(
    connection: &mut Connection,
    exchange: &str,
    range: std::ops::RangeInclusive<u64>,
    persistent: bool,
) -> Result<()> {
    let publish = warren_amqp::basic::Publish {
        exchange,
        ..to_queue("")
    };
    let messages = range.map(|number| (publish, persistent, number.to_be_bytes().to_vec()));
    Ok(connection.publish_all(messages)?)
}

/// Takes all messages of a queue and checks that they are 1 to `last` in order.
fn ensure_each_once(connection: &mut Connection, queue: &str, last: u64) -> Result<()> {
    for number in 1..=last {
        let message = connection.get(queue)?;
        let body = message.map(|message| message.body);
        ensure!(
            body.as_deref() == Some(&number.to_be_bytes()),
            "{queue}: expected {number}, got {body:?}"
        );
    }
    let extra = connection.get(queue)?;
    ensure!(extra.is_none(), "{queue} has another message: {extra:?}");
    Ok(())
}

#[test]
fn repeated_publishes_after_a_kill_arrive_once() -> Result<()> {
    const MESSAGES: u64 = 3_000;
    const QUEUES: [&str; 3] = ["a", "b", "c"];
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = publisher(&broker, 1)?;
    connection.declare_queues(QUEUES)?;
    connection.declare_fanout("all", &QUEUES)?;
    publish_numbers(&mut connection, "all", 1..=MESSAGES, true)?;
    let confirmed = connection.wait_for_confirms(MESSAGES / 3)?;
    broker.kill()?;

    let broker = Broker::start(&directory)?;
    // The client has lost some confirms, so it repeats confirmed publishes too.
    let first = confirmed / 2;
    let mut connection = publisher(&broker, first)?;
    publish_numbers(&mut connection, "all", first..=MESSAGES, true)?;
    connection.wait_for_confirms(MESSAGES + 1 - first)?;
    for queue in QUEUES {
        ensure_each_once(&mut connection, queue, MESSAGES)?;
    }
    Ok(())
}

#[test]
fn repeated_transient_publishes_arrive_once() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut first = publisher(&broker, 1)?;
    first.declare_queue("durable", true, false)?;
    first.declare_queue("transient", false, false)?;
    first.declare_fanout("all", &["durable", "transient"])?;
    publish_numbers(&mut first, "all", 1..=100, false)?;
    let mut second = publisher(&broker, 1)?;
    publish_numbers(&mut second, "all", 1..=200, false)?;
    second.wait_for_confirms(200)?;
    first.wait_for_confirms(100)?;
    ensure_each_once(&mut second, "durable", 200)?;
    ensure_each_once(&mut second, "transient", 200)
}

#[test]
fn rejected_publish_is_rejected_again_after_a_kill() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = publisher(&broker, 1)?;
    connection.declare_queue_with("full", |table| {
        table
            .put("x-max-length", 1)
            .put("x-overflow", "reject-publish");
    })?;
    let publish_both = |connection: &mut Connection| -> Result<()> {
        for number in 1..=2_u64 {
            connection.publish(to_queue("full"), true, &number.to_be_bytes())?;
        }
        connection.expect(1, |method| matches!(method, ToClient::BasicAck(_)))?;
        connection.expect(1, |method| matches!(method, ToClient::BasicNack(_)))
    };
    publish_both(&mut connection)?;
    broker.kill()?;

    let broker = Broker::start(&directory)?;
    let mut connection = publisher(&broker, 1)?;
    ensure_each_once(&mut connection, "full", 1)?;
    publish_both(&mut connection)?;
    ensure!(
        connection.get("full")?.is_none(),
        "a repeated publish arrived"
    );
    Ok(())
}
