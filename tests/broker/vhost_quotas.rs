//! Limits of stored and published bytes in a virtual host slow down its own publishers and no others.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use warren_amqp::content::encode_header;
use warren_amqp::frame::HEARTBEAT;
use warren_amqp::{BasicProperties, Frame, Table, TableBuilder, ToClient, ToServer, basic, tx};
use warren_testkit::{
    Broker, Connection, DataDirectory, Event, HANG, request_as, to_exchange, to_queue, wait_until,
};

const STORED: &str = "max-stored-bytes";
const RATE: &str = "max-published-bytes-per-second";
const QUEUE: &str = "orders";

/// Starts a broker with the virtual host `team`, which has one limit.
fn broker_with(directory: &DataDirectory, limit: &str, value: u64) -> Result<Broker> {
    let broker = Broker::start(directory)?;
    broker.put("/api/vhosts/team", &json!({}))?;
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    broker.put("/api/permissions/team/guest", &all)?;
    set_limit(&broker, limit, value)?;
    Ok(broker)
}

fn set_limit(broker: &Broker, limit: &str, value: u64) -> Result<()> {
    let path = format!("/api/vhost-limits/team/{limit}");
    broker.put(&path, &json!({ "value": value }))
}

/// Connects to a virtual host, declares the queue and requests confirms.
fn connect(broker: &Broker, vhost: &str) -> Result<Connection> {
    let mut connection = Connection::open_as(broker.address, "guest", "guest", vhost)?;
    connection.declare_queue(QUEUE, true, false)?;
    connection.confirm_select()?;
    Ok(connection)
}

/// Publishes a message of 10,000 bytes, and returns whether it is confirmed.
fn publish(connection: &mut Connection) -> Result<bool> {
    connection.publish(to_queue(QUEUE), true, &[0; 10_000])?;
    is_confirmed(connection)
}

/// Waits for the ack or nack of a publish. The broker may block the connection meanwhile, until it has measured the queues.
fn is_confirmed(connection: &mut Connection) -> Result<bool> {
    loop {
        let event = connection.receive()?;
        let Event::Method { payload, .. } = event else {
            bail!("expected a confirm, got {event:?}");
        };
        match ToClient::decode(&payload)? {
            ToClient::BasicAck(_) => return Ok(true),
            ToClient::BasicNack(_) => return Ok(false),
            ToClient::ConnectionBlocked(_) | ToClient::ConnectionUnblocked(_) => {}
            other => bail!("expected a confirm, got {other:?}"),
        }
    }
}

/// Connects to `team` without confirms, and publishes a message that the full virtual host blocks.
fn blocked_publisher(broker: &Broker) -> Result<Connection> {
    let mut publisher = Connection::open_as(broker.address, "guest", "guest", "team")?;
    publisher.declare_queue(QUEUE, true, false)?;
    publisher.publish(to_queue(QUEUE), true, &[0; 10_000])?;
    let event = publisher.receive()?;
    let Event::Method { payload, .. } = event else {
        bail!("expected connection.blocked, got {event:?}");
    };
    let method = ToClient::decode(&payload)?;
    ensure!(
        matches!(method, ToClient::ConnectionBlocked(it) if it.reason.contains(STORED)),
        "{method:?}"
    );
    Ok(publisher)
}

/// Stores `count` messages of 10,000 bytes in a virtual host without a limit, and then makes their size the limit.
fn full_broker(directory: &DataDirectory, count: u64) -> Result<Broker> {
    let broker = broker_with(directory, STORED, 1 << 30)?;
    let mut connection = connect(&broker, "team")?;
    connection.publish_all((0..count).map(|_| (to_queue(QUEUE), true, vec![0; 10_000])))?;
    connection.wait_for_confirms(count)?;
    set_limit(&broker, STORED, count * 10_000)?;
    wait_until_full(&broker, true)?;
    Ok(broker)
}

fn wait_until_full(broker: &Broker, is_full: bool) -> Result<()> {
    wait_until(HANG, || {
        Ok(broker.api("/api/vhosts/team")?["publishers_blocked"] == is_full)
    })
}

/// Returns the size of all messages now. The metric has the size at the last measurement.
fn stored_bytes(broker: &Broker) -> Result<u64> {
    let queues = broker.api("/api/queues/team")?;
    let queues = queues.as_array().context("a list")?;
    Ok(queues
        .iter()
        .filter_map(|queue| queue["message_bytes_stored"].as_u64())
        .sum())
}

fn length(connection: &mut Connection, queue: &str) -> Result<u32> {
    Ok(connection.declare_queue(queue, true, true)?.0)
}

fn reject_one(connection: &mut Connection, queue: &str) -> Result<()> {
    let message = connection.get_to_acknowledge(queue)?.context("a message")?;
    let reject = basic::Reject {
        delivery_tag: message.delivery_tag,
        requeue: false,
    };
    Ok(connection.send(1, ToServer::BasicReject(reject))?)
}

/// Publishes a message without a body, and waits for its confirm.
fn publish_headers(
    connection: &mut Connection,
    publish: basic::Publish<'_>,
    headers: &[u8],
) -> Result<()> {
    let properties = BasicProperties {
        headers: Some(Table::new(headers)),
        ..BasicProperties::default()
    };
    let mut bytes = Vec::new();
    ToServer::BasicPublish(publish).encode(1, &mut bytes);
    encode_header(1, 0, &properties, &mut bytes);
    connection.send_bytes(&bytes)?;
    expect_confirm(connection)
}

fn purge(broker: &Broker, queue: &str) -> Result<()> {
    let path = format!("/api/queues/team/{queue}/contents");
    let (status, answer) = request_as("guest:guest", broker.management, "DELETE", &path, None)?;
    ensure!(status == 204, "{status} {answer}");
    Ok(())
}

/// Publishes until a message is nacked, and returns the number of confirmed messages.
fn fill(connection: &mut Connection) -> Result<u64> {
    let begin = Instant::now();
    for confirmed in 0.. {
        if !publish(connection)? {
            return Ok(confirmed);
        }
        ensure!(
            begin.elapsed() < HANG,
            "{confirmed} messages were confirmed"
        );
    }
    bail!("the numbers are used up")
}

fn expect_confirm(connection: &mut Connection) -> Result<()> {
    connection.expect(1, |method| matches!(method, ToClient::BasicAck(_)))
}

#[test]
fn full_virtual_host_refuses_only_its_own_publishers() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1_000_000)?;
    let mut publisher = connect(&broker, "team")?;
    let confirmed = fill(&mut publisher)?;
    ensure!(confirmed >= 99, "nacked after {confirmed} messages");
    broker.wait_for_metric("warren_vhost_blocked{vhost=\"team\"}", |value| value > 0.0)?;
    broker.wait_for_metric("warren_vhost_stored_bytes{vhost=\"team\"}", |value| {
        value >= 1e6
    })?;
    ensure!(publish(&mut connect(&broker, "/")?)?);
    ensure!(broker.api("/api/vhosts/team")?["publishers_blocked"] == true);
    ensure!(broker.api("/api/vhosts/%2F")?["publishers_blocked"] == false);

    let message = json!({"properties": {}, "routing_key": QUEUE, "payload": "", "payload_encoding": "string"});
    let path = "/api/exchanges/team/amq.default/publish";
    let (status, answer) = request_as(
        "guest:guest",
        broker.management,
        "POST",
        path,
        Some(&message),
    )?;
    ensure!(
        status == 503 && answer.to_string().contains(STORED),
        "{answer}"
    );

    // A publisher without confirms can't be told, so its message waits.
    let _blocked = blocked_publisher(&broker)?;
    let mut consumer = connect(&broker, "team")?;
    assert_eq!(u64::from(length(&mut consumer, QUEUE)?), confirmed);
    consumer.consume(QUEUE, false, 10)?;
    for _ in 0..=confirmed {
        let tag = consumer.receive_message()?.delivery_tag;
        consumer.ack(tag, false)?;
    }
    wait_until_full(&broker, false)?;
    ensure!(publish(&mut publisher)?);
    Ok(())
}

#[test]
fn worker_that_publishes_on_a_second_connection_empties_a_full_virtual_host() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1_000_000)?;
    let mut producer = connect(&broker, "team")?;
    let tasks = fill(&mut producer)?;
    let mut worker = connect(&broker, "team")?;
    worker.consume(QUEUE, false, 1)?;
    let mut second = connect(&broker, "team")?;
    let mut follow_ups = 0;
    for _ in 0..2 * tasks {
        let task = worker.receive_message()?;
        if task.body.len() == 10_000 {
            second.publish(to_queue(QUEUE), true, &[0; 9_999])?;
            ensure!(is_confirmed(&mut second)?, "a follow-up task was nacked");
        } else {
            follow_ups += 1;
        }
        if task.delivery_tag == 1 {
            ensure!(
                !publish(&mut producer)?,
                "the producer got the worker's reserve"
            );
        }
        worker.ack(task.delivery_tag, false)?;
    }
    assert_eq!(follow_ups, tasks);
    wait_until_full(&broker, false)
}

#[test]
fn nacked_publish_is_stored_when_a_sidecar_repeats_it_later() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut first = super::publish_once::publisher(&broker, 1)?;
    first.confirm_select()?;
    first.declare_queue(QUEUE, true, false)?;
    let limit = format!("/api/vhost-limits/%2F/{STORED}");
    broker.put(&limit, &json!({"value": 0}))?;
    wait_until(HANG, || {
        Ok(broker.api("/api/vhosts/%2F")?["publishers_blocked"] == true)
    })?;
    ensure!(!publish(&mut first)?);
    delete(&broker, &limit)?;
    ensure!(publish(&mut first)?);

    // The nack was lost with the connection.
    let mut second = super::publish_once::publisher(&broker, 1)?;
    ensure!(publish(&mut second)?);
    assert_eq!(length(&mut second, QUEUE)?, 2);
    Ok(())
}

#[test]
fn virtual_host_is_still_full_after_a_restart_until_its_limit_is_raised() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 100_000)?;
    fill(&mut connect(&broker, "team")?)?;
    broker.kill()?;
    let broker = Broker::start(&directory)?;
    let mut publisher = connect(&broker, "team")?;
    assert_eq!(fill(&mut publisher)?, 0);
    set_limit(&broker, STORED, 10 << 30)?;
    ensure!(publish(&mut publisher)?);
    let limits = broker.api("/api/vhost-limits/team")?;
    ensure!(
        limits[0]["value"] == json!({ STORED: 10_u64 << 30 }),
        "{limits}"
    );

    // The limit also applies to connections that were open before.
    set_limit(&broker, STORED, 1)?;
    fill(&mut publisher)?;
    let path = format!("/api/vhost-limits/team/{STORED}");
    request_as("guest:guest", broker.management, "DELETE", &path, None)?;
    ensure!(publish(&mut publisher)?);
    Ok(())
}

#[test]
fn changed_limit_applies_to_the_next_publish_of_a_busy_connection() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1 << 30)?;
    let mut publisher = connect(&broker, "team")?;
    // While the connection works through these, the new limit and the publish both arrive.
    let heartbeats = HEARTBEAT.repeat(20_000);
    for round in 0..20 {
        publisher.send_bytes(&heartbeats)?;
        set_limit(&broker, STORED, 0)?;
        ensure!(!publish(&mut publisher)?, "confirmed in round {round}");

        publisher.send_bytes(&heartbeats)?;
        delete(&broker, &format!("/api/vhost-limits/team/{STORED}"))?;
        ensure!(publish(&mut publisher)?, "nacked in round {round}");
    }
    Ok(())
}

#[test]
fn producers_get_no_reserve_and_short_queues_get_a_quarter_of_the_limit() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = full_broker(&directory, 40)?;
    let before = stored_bytes(&broker)?;
    ensure!(!publish(&mut connect(&broker, "team")?)?);

    let mut worker = connect(&broker, "team")?;
    worker.declare_queue("results", false, false)?;
    for _ in 0..20 {
        worker.publish(to_queue("results"), false, &[0; 500])?;
        expect_confirm(&mut worker)?;
    }
    // Short queues have a limit, too.
    for number in 0.. {
        let queue = format!("short-{number}");
        worker.declare_queue(&queue, true, false)?;
        worker.publish(to_queue(&queue), true, &[0; 10_000])?;
        if !is_confirmed(&mut worker)? {
            break;
        }
        ensure!(number < 10, "the reserve has no end");
    }
    // The last message may exceed the reserve.
    ensure!(stored_bytes(&broker)? <= before + 110_100);
    Ok(())
}

#[test]
fn message_that_was_only_announced_before_the_limit_is_refused_too() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 100_000)?;
    let mut early = connect(&broker, "team")?;
    let mut bytes = Vec::new();
    ToServer::BasicPublish(to_queue(QUEUE)).encode(1, &mut bytes);
    encode_header(1, 50_000, &BasicProperties::default(), &mut bytes);
    early.send_bytes(&bytes)?;
    // The answer proves that the broker has read the header.
    early.open_channel(2)?;
    fill(&mut connect(&broker, "team")?)?;
    let mut bytes = Vec::new();
    let body = Frame::Body {
        channel: 1,
        payload: &[0; 50_000],
    };
    body.encode(&mut bytes);
    early.send_bytes(&bytes)?;
    ensure!(!is_confirmed(&mut early)?);
    Ok(())
}

#[test]
fn commit_without_space_fails_and_stores_nothing() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1_000_000)?;
    let begin = |count: u64| {
        let mut connection = Connection::open_as(broker.address, "guest", "guest", "team")?;
        connection.declare_queue(QUEUE, true, false)?;
        connection.call(1, ToServer::TxSelect(tx::Select))?;
        connection.publish_all((0..count).map(|_| (to_queue(QUEUE), true, vec![0; 100_000])))?;
        length(&mut connection, QUEUE)?;
        anyhow::Ok(connection)
    };
    let mut first = begin(7)?;
    let second = begin(7)?;
    let too_large = begin(11)?;
    first.send(1, ToServer::TxCommit(tx::Commit))?;
    first.expect(1, |method| matches!(method, ToClient::TxCommitOk(_)))?;
    for mut refused in [second, too_large] {
        refused.send(1, ToServer::TxCommit(tx::Commit))?;
        refused.expect(
            1,
            |method| matches!(method, ToClient::ChannelClose(close) if close.reply_code == 406),
        )?;
    }
    assert_eq!(length(&mut first, QUEUE)?, 7);
    Ok(())
}

#[test]
fn refused_commits_do_not_use_up_the_delivery_limit_of_their_input() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 100_000)?;
    let mut publisher = connect(&broker, "team")?;
    publisher.declare_queue_with("jobs", |arguments| {
        arguments
            .put("x-queue-type", "quorum")
            .put("x-delivery-limit", 0);
    })?;
    publisher.declare_queue_with("full", |arguments| {
        arguments
            .put("x-max-length", 0)
            .put("x-overflow", "reject-publish");
    })?;
    publisher.publish(to_queue("jobs"), true, b"job")?;
    expect_confirm(&mut publisher)?;
    for (results, bytes) in [(QUEUE, 200_000), ("full", 1)] {
        let mut worker = Connection::open_as(broker.address, "guest", "guest", "team")?;
        worker.call(1, ToServer::TxSelect(tx::Select))?;
        let job = worker.get_to_acknowledge("jobs")?.context("the job")?;
        worker.publish(to_queue(results), true, &vec![0; bytes])?;
        worker.ack(job.delivery_tag, false)?;
        worker.send(1, ToServer::TxCommit(tx::Commit))?;
        worker.expect(1, |method| matches!(method, ToClient::ChannelClose(_)))?;
        wait_until(HANG, || Ok(length(&mut publisher, "jobs")? == 1))?;
    }
    Ok(())
}

#[test]
fn commits_beside_an_open_transaction_keep_no_space() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1_000_000)?;
    let mut connection = Connection::open_as(broker.address, "guest", "guest", "team")?;
    connection.declare_queue(QUEUE, true, false)?;
    connection.open_channel(2)?;
    for channel in [1, 2] {
        connection.call(channel, ToServer::TxSelect(tx::Select))?;
    }
    // This transaction stays open.
    let mut open = Vec::new();
    ToServer::BasicPublish(to_queue(QUEUE)).encode(2, &mut open);
    encode_header(2, 0, &BasicProperties::default(), &mut open);
    connection.send_bytes(&open)?;
    for _ in 0..5 {
        connection.publish(to_queue(QUEUE), true, &vec![0; 400_000])?;
        connection.send(1, ToServer::TxCommit(tx::Commit))?;
        connection.expect(1, |method| matches!(method, ToClient::TxCommitOk(_)))?;
        ensure!(connection.purge_queue(QUEUE)? == 1);
    }
    Ok(())
}

#[test]
fn dead_letters_grow_only_into_the_reserve_and_continue_to_consumers() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1 << 30)?;
    let mut connection = connect(&broker, "team")?;
    for exchange in ["kept", "consumed"] {
        connection.declare_queue_with(&format!("to-{exchange}"), |arguments| {
            arguments
                .put("x-queue-type", "quorum")
                .put("x-overflow", "reject-publish")
                .put("x-dead-letter-strategy", "at-least-once")
                .put("x-dead-letter-exchange", exchange);
        })?;
        connection.declare_queue(exchange, true, false)?;
        connection.declare_fanout(exchange, &[exchange])?;
    }
    let mut consumer = connect(&broker, "team")?;
    consumer.consume("consumed", true, 0)?;
    // `x-death` makes each of these messages several times as large.
    connection.publish_all((0..200).map(|_| (to_queue("to-kept"), true, Vec::new())))?;
    connection.publish(to_queue("to-consumed"), true, &[0; 20_000])?;
    connection.wait_for_confirms(201)?;
    let limit = stored_bytes(&broker)?;
    set_limit(&broker, STORED, limit)?;
    wait_until_full(&broker, true)?;
    reject_one(&mut connection, "to-consumed")?;
    consumer.receive_message()?;
    for _ in 0..200 {
        reject_one(&mut connection, "to-kept")?;
    }
    // The consumer has freed 20,000 bytes, which 200 dead letters would exceed.
    ensure!(length(&mut connection, "kept")? < 100);
    // The last dead letter may exceed the reserve.
    ensure!(stored_bytes(&broker)? <= limit + limit / 4 + 1_000);
    set_limit(&broker, STORED, 1 << 30)?;
    wait_until(HANG, || Ok(length(&mut connection, "kept")? == 200))
}

/// Returns a full broker whose queue `mail` has 200 dead letters for the queue `dead`. Most of them have no room.
fn with_stalled_dead_letters(
    directory: &DataDirectory,
    auto_delete: bool,
) -> Result<(Broker, Connection)> {
    let broker = broker_with(directory, STORED, 1 << 30)?;
    let policy = json!({"pattern": "^mail$", "definition": {"dead-letter-exchange": "dead"}});
    broker.put("/api/policies/team/mail", &policy)?;
    broker.put(
        "/api/queues/team/mail",
        &json!({"durable": true, "auto_delete": auto_delete}),
    )?;
    let mut connection = connect(&broker, "team")?;
    connection.declare_queue("dead", true, false)?;
    connection.declare_fanout("dead", &["dead"])?;
    connection.publish_all((0..200).map(|_| (to_queue("mail"), true, Vec::new())))?;
    connection.wait_for_confirms(200)?;
    set_limit(&broker, STORED, stored_bytes(&broker)?)?;
    wait_until_full(&broker, true)?;
    for _ in 0..200 {
        reject_one(&mut connection, "mail")?;
    }
    // The answer shows that the queue has the rejections.
    length(&mut connection, "mail")?;
    Ok((broker, connection))
}

fn delete(broker: &Broker, path: &str) -> Result<(u16, serde_json::Value)> {
    request_as("guest:guest", broker.management, "DELETE", path, None)
}

/// Makes room for the dead letters of [`with_stalled_dead_letters`], and waits until all of them are in `queue`.
fn expect_all_dead_letters(broker: &Broker, queue: &str) -> Result<()> {
    set_limit(broker, STORED, 1 << 30)?;
    let mut connection = connect(broker, "team")?;
    wait_until(HANG, || Ok(length(&mut connection, queue)? == 200))
}

fn wait_for_postponed_deletion(broker: &Broker, queue: &str) -> Result<()> {
    let is_it = |line: &serde_json::Value| {
        let message = line["message"].as_str().unwrap_or_default();
        line["queue"] == queue && message.starts_with("keeping an unused queue")
    };
    broker.wait_for_line(is_it).map(drop)
}

#[test]
fn change_that_would_drop_dead_letters_without_room_is_refused() -> Result<()> {
    let directory = DataDirectory::new()?;
    let (broker, mut connection) = with_stalled_dead_letters(&directory, false)?;
    for path in [
        "/api/queues/team/mail",
        "/api/policies/team/mail",
        "/api/bindings/team/e/dead/q/dead/~",
        "/api/exchanges/team/dead",
    ] {
        let (status, answer) = delete(&broker, path)?;
        assert_eq!(status, 400, "{path}");
        ensure!(answer.to_string().contains("queue 'mail'"), "{answer}");
    }
    // A policy that keeps the route applies. It could be the way to make room.
    let shorter = json!({"pattern": QUEUE, "definition": {"max-length": 1}});
    broker.put("/api/policies/team/shorter", &shorter)?;
    expect_all_dead_letters(&broker, "dead")?;
    connection.delete_queue("mail")?;
    Ok(())
}

#[test]
fn purge_keeps_dead_letters_without_room() -> Result<()> {
    let directory = DataDirectory::new()?;
    let (broker, _connection) = with_stalled_dead_letters(&directory, false)?;
    assert_eq!(delete(&broker, "/api/queues/team/mail")?.0, 400);
    assert_eq!(delete(&broker, "/api/queues/team/mail/contents")?.0, 204);
    expect_all_dead_letters(&broker, "dead")
}

#[test]
fn queue_whose_dead_letters_have_no_room_can_be_deleted_after_their_target() -> Result<()> {
    let directory = DataDirectory::new()?;
    let (broker, mut connection) = with_stalled_dead_letters(&directory, false)?;
    connection.delete_queue("dead")?;
    wait_until(HANG, || {
        Ok(broker.api("/api/queues/team/mail")?["messages"] == 0)
    })?;
    connection.delete_queue("mail").map(drop)
}

#[test]
fn auto_delete_queue_stays_for_dead_letters_without_room() -> Result<()> {
    let directory = DataDirectory::new()?;
    let (broker, mut connection) = with_stalled_dead_letters(&directory, true)?;
    connection.consume("mail", false, 0)?;
    connection.close()?;
    wait_for_postponed_deletion(&broker, "mail")?;
    expect_all_dead_letters(&broker, "dead")
}

#[test]
fn queue_expires_only_after_its_dead_letters_have_found_room() -> Result<()> {
    let directory = DataDirectory::new()?;
    let (broker, _connection) = with_stalled_dead_letters(&directory, false)?;
    let definition = json!({"dead-letter-exchange": "dead", "expires": 1_000});
    broker.put(
        "/api/policies/team/mail",
        &json!({"pattern": "^mail$", "definition": definition}),
    )?;
    wait_for_postponed_deletion(&broker, "mail")?;
    expect_all_dead_letters(&broker, "dead")?;
    wait_until(HANG, || {
        Ok(broker.api("/api/queues/team/mail")?["error"].is_string())
    })
}

#[test]
fn retry_queue_does_not_expire_while_dead_letters_wait_for_it() -> Result<()> {
    let directory = DataDirectory::new()?;
    let (broker, mut connection) = with_stalled_dead_letters(&directory, false)?;
    let definition =
        json!({"expires": 1_000, "dead-letter-exchange": "", "dead-letter-routing-key": QUEUE});
    broker.put(
        "/api/policies/team/dead",
        &json!({"pattern": "^dead$", "definition": definition}),
    )?;
    wait_for_postponed_deletion(&broker, "dead")?;
    // A consumer keeps the queue while the test counts.
    connection.consume("dead", false, 1)?;
    set_limit(&broker, STORED, 1 << 30)?;
    wait_until(HANG, || {
        Ok(broker.api("/api/queues/team/dead")?["messages"] == 200)
    })
}

#[test]
fn delayed_messages_are_listed_and_can_be_purged() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1 << 30)?;
    let exchange = json!({"type": "x-delayed-message", "durable": true, "arguments": {"x-delayed-type": "direct"}});
    broker.put("/api/exchanges/team/later", &exchange)?;
    let mut connection = connect(&broker, "team")?;
    let headers = TableBuilder::build(|table| {
        table.put("x-delay", 3_600_000);
    });
    publish_headers(&mut connection, to_exchange("later", ""), &headers)?;
    set_limit(&broker, STORED, 20)?;
    wait_until_full(&broker, true)?;

    let listed = &broker.api("/api/queues/team")?[0];
    ensure!(
        listed["delayed_exchange"] == "later" && listed["messages"] == 1,
        "{listed}"
    );
    let in_ui = &broker.api("/api/warren/queues?name=later")?["items"][0];
    ensure!(in_ui["diagnosis"]["condition"] == "healthy", "{in_ui}");
    let peeked = broker.api("/api/warren/queues/team/amq.delayed.later/messages")?;
    ensure!(peeked[0]["exchange"] == "later", "{peeked}");
    let page = broker.http("/metrics/per-object")?.1;
    ensure!(
        page.contains("warren_exchange_messages_delayed{vhost=\"team\",exchange=\"later\"} 1\n")
    );
    ensure!(
        !broker
            .api("/api/definitions")?
            .to_string()
            .contains("amq.delayed")
    );
    purge(&broker, "amq.delayed.later")?;
    wait_until_full(&broker, false)
}

#[test]
fn stream_in_a_full_virtual_host_is_shortened_by_a_policy_and_by_a_purge() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1 << 30)?;
    let mut connection = connect(&broker, "team")?;
    connection.declare_queue_with("log", |arguments| {
        arguments.put("x-queue-type", "stream");
    })?;
    connection.publish_all((0..20).map(|_| (to_queue("log"), true, vec![0; 10_000])))?;
    connection.wait_for_confirms(20)?;
    set_limit(&broker, STORED, 100_000)?;
    wait_until_full(&broker, true)?;
    let policy = json!({"pattern": "log", "definition": {"max-length-bytes": 55_000}});
    broker.put("/api/policies/team/short", &policy)?;
    wait_until_full(&broker, false)?;
    ensure!(length(&mut connection, "log")? == 5);

    broker.put(
        "/api/users/reader",
        &json!({"password": "reader", "tags": ""}),
    )?;
    let permissions = json!({"configure": "", "write": "", "read": ".*"});
    broker.put("/api/permissions/team/reader", &permissions)?;
    let mut reader = Connection::open_as(broker.address, "reader", "reader", "team")?;
    ensure!(reader.purge_queue("log").is_err());
    ensure!(connection.purge_queue("log")? == 5);
    connection.publish(to_queue("log"), true, b"")?;
    expect_confirm(&mut connection)?;
    broker.kill()?;
    let broker = Broker::start(&directory)?;
    let kept = broker.api("/api/warren/queues/team/log/messages")?;
    ensure!(kept[0]["offset"] == 20 && kept[1].is_null(), "{kept}");
    Ok(())
}

#[test]
fn blocked_client_that_dies_with_unsent_data_is_noticed() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 0)?;
    // With unread data, the client's kernel would reset the connection when the client closes it.
    let mut publisher = blocked_publisher(&broker)?;
    publisher.set_send_timeout(Duration::from_millis(100))?;
    while publisher
        .publish(to_queue(QUEUE), true, &vec![0; 1 << 20])
        .is_ok()
    {}
    drop(publisher);
    wait_until(HANG, || Ok(broker.api("/api/connections")? == json!([])))
}

#[test]
fn number_of_headers_is_limited_only_by_their_bytes() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1 << 30)?;
    let mut connection = connect(&broker, "team")?;
    let headers = TableBuilder::build(|table| {
        for number in 0..15_000 {
            table.put(&number.to_string(), true);
        }
    });
    publish_headers(&mut connection, to_queue(QUEUE), &headers)?;
    let peeked = broker.api("/api/warren/queues/team/orders/messages")?;
    ensure!(peeked[0]["properties"]["headers"]["14999"] == true);

    let many_keys = TableBuilder::build(|table| {
        table.array("CC", |keys| {
            for _ in 0..1_025 {
                keys.push(QUEUE);
            }
        });
    });
    let refusal = publish_headers(&mut connection, to_queue(QUEUE), &many_keys).err();
    ensure!(refusal.is_some_and(|error| error.to_string().contains("1024 routing keys")));
    Ok(())
}

#[test]
fn publishers_of_a_virtual_host_share_its_rate() -> Result<()> {
    const PER_SECOND: u64 = 200_000;
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, RATE, PER_SECOND)?;
    let begin = Instant::now();
    // Four connections send 800,000 bytes, one of them in a single message.
    thread::scope(|scope| {
        let publishers = [(1, 200_000), (20, 10_000), (20, 10_000), (200, 1_000)];
        let publishers = publishers.map(|(count, size)| {
            let broker = &broker;
            scope.spawn(move || {
                let mut connection = connect(broker, "team")?;
                connection
                    .publish_all((0..count).map(|_| (to_queue(QUEUE), true, vec![0; size])))?;
                connection.wait_for_confirms(count)
            })
        });
        let mut publishers = publishers.into_iter();
        publishers.try_for_each(|publisher| publisher.join().expect("no panic").map(drop))
    })?;
    // The first second is a burst, and the last reads of all connections are not waited for.
    let elapsed = begin.elapsed();
    ensure!(elapsed > Duration::from_millis(2_500), "{elapsed:?}");
    Ok(())
}

#[test]
fn consumers_do_not_wait_for_the_rate_of_publishers() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1 << 30)?;
    let mut publisher = connect(&broker, "team")?;
    publisher.publish_all((0..2_000).map(|_| (to_queue(QUEUE), true, Vec::new())))?;
    publisher.wait_for_confirms(2_000)?;
    // At this rate, the acknowledgements would take eleven hours.
    set_limit(&broker, RATE, 1)?;
    let mut consumer = connect(&broker, "team")?;
    consumer.consume(QUEUE, false, 1)?;
    let begin = Instant::now();
    for _ in 0..2_000 {
        let tag = consumer.receive_message()?.delivery_tag;
        consumer.ack(tag, false)?;
        ensure!(begin.elapsed() < HANG, "only {tag} messages have arrived");
    }
    wait_until(HANG, || {
        Ok(broker.metric("warren_vhost_stored_bytes{vhost=\"team\"}")? < 1.0)
    })
}

/// Lets the dead letters of [`QUEUE`] go to the queue `dead`.
fn set_dead_letter_queue(broker: &Broker) -> Result<()> {
    let definition = json!({"dead-letter-exchange": "", "dead-letter-routing-key": "dead"});
    broker.put(
        "/api/policies/team/dead",
        &json!({"pattern": QUEUE, "definition": definition}),
    )
}

#[test]
fn full_virtual_host_replays_and_moves_more_than_its_reserve() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = full_broker(&directory, 100)?;
    let mut connection = connect(&broker, "team")?;
    connection.declare_queue("dead", true, false)?;
    set_dead_letter_queue(&broker)?;
    for _ in 0..30 {
        reject_one(&mut connection, QUEUE)?;
    }
    wait_until(HANG, || Ok(length(&mut connection, "dead")? == 30))?;
    for (action, field) in [("dead/replay", "replayed"), ("orders/move", "moved")] {
        let path = format!("/api/warren/queues/team/{action}");
        let mut left = 30;
        // A request has a time limit.
        while left > 0 {
            let body = if field == "replayed" {
                json!({"ids": broker.api("/api/warren/queues/team/dead/search")?["ids"]})
            } else {
                json!({"count": left, "destination": "dead"})
            };
            let (_, answer) =
                request_as("guest:guest", broker.management, "POST", &path, Some(&body))?;
            let moved = answer[field].as_u64().unwrap_or_default();
            ensure!(moved > 0, "{action}: {answer}");
            left -= moved;
        }
    }
    assert_eq!(length(&mut connection, QUEUE)?, 70);
    assert_eq!(length(&mut connection, "dead")?, 30);
    ensure!(broker.api("/api/vhosts/team")?["publishers_blocked"] == true);
    Ok(())
}

#[test]
fn unroutable_dead_letter_causes_a_warning_with_its_queue() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1 << 30)?;
    let mut connection = connect(&broker, "team")?;
    set_dead_letter_queue(&broker)?;
    publish(&mut connection)?;
    reject_one(&mut connection, QUEUE)?;
    wait_until(HANG, || {
        let warning = &broker.api("/api/vhosts/team")?["warnings"][0];
        Ok(warning["kind"] == "dead_letters_dropped" && warning["queue"] == QUEUE)
    })?;
    broker.wait_for_metric(
        "warren_vhost_dropped_dead_letters_total{vhost=\"team\"}",
        |value| value > 0.0,
    )?;
    assert_eq!(broker.api("/api/vhosts/%2F")?["warnings"], json!([]));
    Ok(())
}

#[test]
fn unroutable_publishes_are_counted_for_their_virtual_host() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1 << 30)?;
    for (vhost, count) in [("/", 1), ("team", 3)] {
        let mut connection = connect(&broker, vhost)?;
        publish(&mut connection)?;
        for _ in 0..count {
            connection.publish(to_queue("misspelt"), true, b"")?;
            is_confirmed(&mut connection)?;
        }
        let sample =
            format!("warren_vhost_unroutable_messages_total{{vhost=\"{vhost}\"}} {count}\n");
        wait_until(HANG, || Ok(broker.http("/metrics")?.1.contains(&sample)))?;
        let time = format!(
            "warren_vhost_last_unroutable_message_timestamp_seconds{{vhost=\"{vhost}\",exchange=\"amq.default\"}}"
        );
        wait_until(HANG, || Ok(broker.http("/metrics")?.1.contains(&time)))?;
    }
    Ok(())
}

#[test]
fn delayed_message_without_a_queue_is_counted_when_it_is_due() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1 << 30)?;
    let delayed = json!({"type": "x-delayed-message", "arguments": {"x-delayed-type": "direct"}});
    broker.put("/api/exchanges/team/later", &delayed)?;
    let headers = TableBuilder::build(|table| _ = table.put("x-delay", 1));
    publish_headers(
        &mut connect(&broker, "team")?,
        to_exchange("later", "misspelt"),
        &headers,
    )?;
    let sample = "warren_vhost_unroutable_messages_total{vhost=\"team\"} 1\n";
    wait_until(HANG, || Ok(broker.http("/metrics")?.1.contains(sample)))?;
    Ok(())
}

#[test]
fn drop_at_the_default_delivery_limit_causes_a_warning_with_its_queue() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1 << 30)?;
    broker.put("/api/vhosts/team", &json!({"default_queue_type": "quorum"}))?;
    let mut connection = connect(&broker, "team")?;
    publish(&mut connection)?;
    for _ in 0..21 {
        assert_eq!(broker.api("/api/vhosts/team")?["warnings"], json!([]));
        let message = connection.get_to_acknowledge(QUEUE)?.context("a message")?;
        let reject = basic::Reject {
            delivery_tag: message.delivery_tag,
            requeue: true,
        };
        connection.send(1, ToServer::BasicReject(reject))?;
    }
    assert_eq!(length(&mut connection, QUEUE)?, 0);
    wait_until(HANG, || {
        let warning = &broker.api("/api/vhosts/team")?["warnings"][0];
        Ok(warning["kind"] == "dead_letters_dropped" && warning["queue"] == QUEUE)
    })?;
    Ok(())
}

#[test]
fn dead_letter_that_waits_while_its_policy_is_removed_is_counted() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = broker_with(&directory, STORED, 1 << 30)?;
    let definition = json!({"dead-letter-exchange": "amq.fanout", "dead-letter-strategy": "at-least-once", "overflow": "reject-publish"});
    let policy = "/api/policies/team/jobs";
    broker.put(
        policy,
        &json!({"pattern": "jobs", "definition": definition}),
    )?;
    broker.put(
        "/api/queues/team/jobs",
        &json!({"durable": true, "arguments": {"x-queue-type": "quorum"}}),
    )?;
    let mut connection = connect(&broker, "team")?;
    connection.publish(to_queue("jobs"), true, b"")?;
    is_confirmed(&mut connection)?;
    reject_one(&mut connection, "jobs")?;
    wait_until(HANG, || {
        Ok(broker.api("/api/queues/team/jobs")?["messages_dlx"] == 1)
    })?;
    request_as("guest:guest", broker.management, "DELETE", policy, None)?;
    wait_until(HANG, || {
        Ok(broker.api("/api/vhosts/team")?["warnings"][0]["queue"] == "jobs")
    })
}
