//! Commands for the messages of queues on this host, without a user name and a password.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_amqp::{Table, ToClient, ToServer, basic, queue, tx};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, request_as, to_queue, wait_until};

use super::cli::{CommandOutput, run};

/// A broker with the queue `orders`, whose dead letters go to the queue `dead`.
struct OrdersBroker {
    client: Connection,
    broker: Broker,
    directory: DataDirectory,
}

impl OrdersBroker {
    fn start() -> Result<Self> {
        let directory = DataDirectory::new()?;
        let broker = Broker::start(&directory)?;
        let mut client = Connection::with_channel(broker.address)?;
        client.declare_queue("dead", true, false)?;
        client.declare_queue_with("orders", |arguments| {
            arguments
                .put("x-dead-letter-exchange", "")
                .put("x-dead-letter-routing-key", "dead");
        })?;
        Ok(Self {
            client,
            broker,
            directory,
        })
    }

    fn run(&self, arguments: &[&str]) -> Result<CommandOutput> {
        let directory = self.directory.path().display().to_string();
        run(&[arguments, &["--data-dir", &directory]].concat(), &[])
    }

    /// Runs a command that must succeed, and returns its output.
    fn output_of(&self, arguments: &[&str]) -> Result<String> {
        let result = self.run(arguments)?;
        ensure!(result.code == Some(0), "{arguments:?}: {}", result.errors);
        Ok(result.output)
    }

    /// Leaves a queue as a `move --type` does that is interrupted after its first step.
    fn begin_change(&self, queue: &str, arguments: &Value) -> Result<()> {
        let body = json!({"arguments": arguments, "publishers_are_stopped": true});
        let path = format!("/api/warren/queues/%2F/{queue}/replace");
        let (status, answer) = request_as(
            "guest:guest",
            self.broker.management,
            "POST",
            &path,
            Some(&body),
        )?;
        ensure!(status == 200, "{answer}");
        Ok(())
    }

    /// Publishes `hello` to a queue with the command.
    fn publish(&self, queue: &str) -> Result<CommandOutput> {
        let file = self.directory.path().join("message.txt");
        std::fs::write(&file, "hello")?;
        self.run(&["publish", queue, &file.display().to_string()])
    }
}

#[test]
fn messages_are_published_read_and_replayed() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    ensure!(orders.publish("orders")?.code == Some(0));
    let messages = orders.output_of(&["peek", "orders"])?;
    let row: Vec<_> = messages
        .lines()
        .nth(1)
        .context("a row")?
        .split_whitespace()
        .collect();
    ensure!(
        row == ["0", "-", "orders", "false", "5", "B", "hello"],
        "{messages}"
    );
    let messages = orders.output_of(&["peek", "orders", "--json"])?;
    ensure!(messages.contains("typed_headers"), "{messages}");

    let message = orders
        .client
        .get_to_acknowledge("orders")?
        .context("the message is still there")?;
    ensure!(!message.redelivered, "the command has fetched the message");
    let delivery_tag = message.delivery_tag;
    let requeue = false;
    orders.client.send(
        1,
        ToServer::BasicReject(basic::Reject {
            delivery_tag,
            requeue,
        }),
    )?;
    // The broker moves a dead letter after it has handled the rejection.
    wait_until(HANG, || {
        Ok(orders.client.declare_queue("dead", true, true)?.0 == 1)
    })?;
    ensure!(orders.output_of(&["replay", "dead", "--count", "5"])? == "replayed 1 message\n");
    ensure!(orders.client.declare_queue("orders", true, true)?.0 == 1);
    ensure!(orders.output_of(&["move", "orders", "dead"])? == "moved 1 message\n");
    ensure!(orders.client.declare_queue("dead", true, true)?.0 == 1);

    let missing = orders.publish("none")?;
    ensure!(
        missing.code == Some(3)
            && missing
                .errors
                .contains("queue 'none' in virtual host '/' not found"),
        "{}",
        missing.errors
    );
    Ok(())
}

#[test]
fn drain_ends_when_the_consumers_hold_no_messages() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    ensure!(orders.publish("orders")?.code == Some(0));
    orders.client.consume("orders", false, 1)?;
    let message = orders.client.receive_message()?;
    let result = orders.run(&["drain", "127.0.0.1", "--seconds", "1"])?;
    ensure!(
        result.code == Some(7) && result.errors.contains("1 message after 1 s"),
        "{}",
        result.errors
    );
    ensure!(orders.run(&["drain", "127.0.0.1", "192.0.2.1"])?.code == Some(3));
    ensure!(
        orders
            .run(&["drain", "127.0.0.1", "--queue", "order"])?
            .code
            == Some(3)
    );
    orders.client.ack(message.delivery_tag, false)?;
    let output = orders.output_of(&["drain", "127.0.0.1", "--seconds", "3600"])?;
    ensure!(output.contains("hold no messages"), "{output}");

    ensure!(orders.publish("orders")?.code == Some(0));
    let report = orders.run(&["doctor"])?.output;
    ensure!(report.contains("All consumers are drained"), "{report}");
    let end = ["drain", "127.0.0.1", "--end"];
    ensure!(orders.output_of(&end)?.is_empty());
    orders.client.receive_message()?;
    ensure!(orders.run(&end)?.code == Some(3), "the drain has ended");
    Ok(())
}

#[test]
fn waiting_drain_fails_when_another_command_ends_it() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.publish("orders")?;
    orders.client.get_to_acknowledge("orders")?;
    let url = format!("--url=http://{}", orders.broker.management);
    let mut waiting = Broker::command(&["drain", "127.0.0.1", "--seconds=3600", &url])?.spawn()?;
    let end = ["drain", "127.0.0.1", "--end"];
    let ended = wait_until(HANG, || Ok(orders.run(&end)?.code == Some(0)))
        .and_then(|()| wait_until(HANG, || Ok(waiting.try_wait()?.is_some())));
    waiting.kill()?;
    ended?;
    assert_eq!(waiting.wait()?.code(), Some(1));
    assert_eq!(orders.broker.api("/api/warren/drains")?, json!([]));
    Ok(())
}

#[test]
fn drain_of_the_brokers_host_does_not_stop_its_own_clients() -> Result<()> {
    let orders = OrdersBroker::start()?;
    orders.publish("orders")?;
    orders.output_of(&["drain", "127.0.0.1", "--seconds", "3600"])?;
    ensure!(orders.output_of(&["move", "orders", "dead"])? == "moved 1 message\n");
    orders.output_of(&["drain", "192.0.2.1,127.0.0.1"])?;
    orders
        .output_of(&["move", "dead", "orders", "--all"])
        .map(drop)
}

#[test]
fn drained_worker_gets_the_reply_that_its_job_waits_for() -> Result<()> {
    for (exclusive, auto_delete) in [(true, false), (false, true)] {
        let mut orders = OrdersBroker::start()?;
        let replies = queue::Declare {
            queue: "replies",
            passive: false,
            durable: !exclusive,
            exclusive,
            auto_delete,
            no_wait: false,
            arguments: Table::new(&[]),
        };
        orders.client.call(1, ToServer::QueueDeclare(replies))?;
        orders.client.consume("replies", false, 1)?;
        orders.client.consume("orders", false, 5)?;
        orders.output_of(&["drain", "127.0.0.1", "--seconds", "3600"])?;
        orders.client.publish(to_queue("orders"), false, b"job")?;
        orders
            .client
            .publish(to_queue("replies"), false, b"reply")?;
        ensure!(orders.client.receive_message()?.body == b"reply"[..]);
        // The unacknowledged reply does not count, and the job has stayed in its queue.
        orders.output_of(&["drain", "127.0.0.1", "--seconds", "3600"])?;
    }
    Ok(())
}

#[test]
fn drain_stops_only_the_selected_queues_and_later_ones_of_its_pattern() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    let drain = |queue| ["drain", "127.0.0.1", "--seconds", "3600", "--queue", queue];
    orders.client.declare_queue("tasks.old", true, false)?;
    for misspelt in ["task.*", "Tasks.old"] {
        ensure!(orders.run(&drain(misspelt))?.code == Some(3), "{misspelt}");
    }
    orders.output_of(&drain("tasks.*"))?;
    orders.client.declare_queue("jobs", true, false)?;
    // A drain of other queues does not replace the first one.
    orders.output_of(&drain("jobs"))?;
    let mut worker = Connection::with_channel(orders.broker.address)?;
    for queue in ["tasks.new", "jobs", "replies"] {
        worker.declare_queue(queue, true, false)?;
        worker.consume(queue, false, 5)?;
    }
    orders.client.confirm_select()?;
    for (number, queue) in (1..).zip(["tasks.new", "jobs", "replies"]) {
        orders
            .client
            .publish(to_queue(queue), false, queue.as_bytes())?;
        orders.client.wait_for_confirms_after(number - 1, number)?;
    }
    ensure!(worker.receive_message()?.body == b"replies"[..]);
    for queue in ["tasks.new", "jobs"] {
        ensure!(orders.client.declare_queue(queue, true, true)? == (1, 1));
    }
    orders.output_of(&drain("tasks.*"))?;
    orders.output_of(&["drain", "127.0.0.1", "--end"])?;
    worker.receive_message()?;
    worker.receive_message()?;
    Ok(())
}

#[test]
fn doctor_names_queues_that_need_attention() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    ensure!(orders.output_of(&["doctor"])? == "no problems found\n");
    ensure!(orders.publish("orders")?.code == Some(0));
    let result = orders.run(&["doctor"])?;
    ensure!(result.code == Some(1), "{:?}", result.code);
    ensure!(
        result.output.starts_with("queue orders in /: critical: "),
        "{}",
        result.output
    );
    let limit = "/api/vhost-limits/%2F/max-stored-bytes";
    orders.broker.put(limit, &json!({"value": 1}))?;
    let full = "virtual host / has reached max-stored-bytes";
    wait_until(HANG, || Ok(orders.run(&["doctor"])?.output.contains(full)))?;
    orders.broker.put(limit, &json!({"value": 1_000_000}))?;
    orders.client.purge_queue("orders")?;
    wait_until(HANG, || {
        Ok(orders.run(&["doctor"])?.output == "no problems found\n")
    })
}

#[test]
fn token_gives_access_to_the_management_api() -> Result<()> {
    let orders = OrdersBroker::start()?;
    let token = orders.output_of(&["token"])?;
    let file = std::fs::read_to_string(orders.directory.path().join("local-access.json"))?;
    ensure!(
        token.trim().len() == 64 && file.contains(token.trim()),
        "{file}"
    );
    Ok(())
}

#[test]
fn move_transfers_all_messages_to_a_queue_that_exists_or_another_broker() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    let other_directory = DataDirectory::new()?;
    let other = Broker::start(&other_directory)?;
    for _ in 0..3 {
        ensure!(orders.publish("orders")?.code == Some(0));
    }
    orders.client.declare_queue("new", true, false)?;
    let misspelt = orders.run(&["move", "orders", "neww", "--all"])?;
    ensure!(
        misspelt.code != Some(0) && misspelt.errors.contains("did you mean 'new'?"),
        "{}",
        misspelt.errors
    );
    orders.output_of(&["move", "orders", "new", "--all"])?;
    ensure!(orders.client.get("orders")?.is_none());
    let uri = format!("amqp://{}", other.address);
    let moved = orders.run(&["move", "new", "orders", "--to", &uri])?;
    ensure!(
        moved.code == Some(0) && moved.errors.contains("check that 'orders' kept"),
        "{}",
        moved.errors
    );
    let mut client = Connection::with_channel(other.address)?;
    for _ in 0..3 {
        client.get("orders")?.context("a moved message")?;
    }
    let refused = orders.run(&["move", "new", "--to", "amqp://guest:wrong@127.0.0.1:1"])?;
    ensure!(
        refused.code == Some(1) && refused.errors.contains("cannot connect"),
        "{}",
        refused.errors
    );
    ensure!(!refused.errors.contains("wrong"), "{}", refused.errors);
    Ok(())
}

#[test]
fn move_gives_a_queue_another_type_and_keeps_its_messages() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    for _ in 0..3 {
        ensure!(orders.publish("orders")?.code == Some(0));
    }
    let arguments = [
        "--type",
        "quorum",
        "--argument",
        "x-max-length=7",
        "--publishers-are-stopped",
    ];
    orders.output_of(&[&["move", "orders"][..], &arguments].concat())?;
    let queues = orders.output_of(&["queues", "name", "type", "messages", "--json"])?;
    ensure!(
        queues.contains("quorum") && !queues.contains("replaced"),
        "{queues}"
    );
    for _ in 0..3 {
        orders
            .client
            .get("orders")?
            .context("the message is in the new queue")?;
    }
    let missing = orders.run(&["move", "none", "--type", "quorum"])?;
    ensure!(missing.code == Some(3), "{}", missing.errors);
    Ok(())
}

#[test]
fn move_refuses_to_lose_or_reorder_messages() -> Result<()> {
    let orders = OrdersBroker::start()?;
    for _ in 0..3 {
        ensure!(orders.publish("orders")?.code == Some(0));
    }
    let once = serde_json::json!({"durable": true, "auto_delete": true});
    orders.broker.put("/api/queues/%2F/once", &once)?;
    let durable = serde_json::json!({"durable": true});
    orders.broker.put("/api/queues/%2F/ordered", &durable)?;
    let policy =
        serde_json::json!({"pattern": "^ordered$", "definition": {"ordering-key": "routing-key"}});
    orders.broker.put("/api/policies/%2F/order", &policy)?;
    let short = serde_json::json!({"pattern": "^orders$", "apply-to": "quorum_queues", "definition": {"max-length": 1}});
    orders.broker.put("/api/policies/%2F/short", &short)?;
    orders.broker.put("/api/queues/%2F/guarded", &durable)?;
    let guard = json!({"pattern": "^guarded$", "apply-to": "classic_queues", "definition": {"dead-letter-exchange": "amq.direct"}});
    orders.broker.put("/api/policies/%2F/guard", &guard)?;
    let stream =
        json!({"durable": true, "arguments": {"x-queue-type": "stream", "x-max-length-bytes": 20}});
    orders.broker.put("/api/queues/%2F/events", &stream)?;
    orders.broker.put("/api/vhosts/other", &json!({}))?;
    orders.broker.put("/api/queues/other/events", &stream)?;
    let unique = json!({"durable": true, "arguments": {"x-message-deduplication": true}});
    orders.broker.put("/api/queues/other/unique", &unique)?;
    ensure!(orders.publish("dead")?.code == Some(0));
    for (arguments, reason) in [
        ("orders --to amqp://", "same virtual host"),
        ("orders events --to amqp:///other", "could drop messages"),
        ("orders --to amqp:///other", "has no queue 'orders'"),
        ("orders unique --to amqp:///other", "deduplication"),
        ("orders events --all", "at max-length-bytes"),
        ("orders events --count 3", "at max-length-bytes"),
        (
            "dead --type stream --argument x-max-length-bytes=20",
            "could drop messages",
        ),
        (
            "events orders --all",
            "a stream does not remove its messages",
        ),
        ("events --type quorum", "would get different offsets"),
        ("guarded --type quorum", "dead letters would be dropped"),
        ("orders --argument x-mesage-ttl=5", "is unknown"),
        ("orders --argument x-max-length=2", "the queue holds 3"),
        ("orders --type quorum", "max-length would be 1"),
        ("orders --argument x-max-length=3", "push out new ones"),
        (
            "orders --argument x-expires=60000",
            "makes the queue expire",
        ),
        ("orders --argument x-message-ttl=0", "expire on arrival"),
        (
            "orders --argument x-ordering-key=routing-key",
            "--publishers-are-stopped",
        ),
        ("ordered --type quorum", "--publishers-are-stopped"),
        (
            "orders --type quorum --argument x-queue-type=classic",
            "remove one",
        ),
        ("orders orders --all", "are already in"),
        ("once orders --to amqp://127.0.0.1:1", "auto-delete"),
        ("orders --to amqps://app:secret@/other", "is missing a host"),
        ("once --argument x-max-length=2", "auto-delete"),
    ] {
        let arguments: Vec<_> = ["move"].into_iter().chain(arguments.split(' ')).collect();
        let refused = orders.run(&arguments)?;
        ensure!(
            refused.code != Some(0) && refused.errors.contains(reason),
            "{}",
            refused.errors
        );
    }
    Ok(())
}

#[test]
fn repeated_move_ends_an_interrupted_one() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    for kind in ["quorum", "stream"] {
        orders.client.declare_queue(kind, true, false)?;
        ensure!(orders.publish(kind)?.code == Some(0));
        orders.begin_change(kind, &json!({"x-queue-type": kind}))?;
        orders.output_of(&["move", kind, "--type", kind])?;
        ensure!(orders.client.declare_queue(kind, true, true)?.0 == 1);
    }
    Ok(())
}

#[test]
fn no_command_overlooks_the_messages_of_an_interrupted_change() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.publish("dead")?;
    orders.begin_change("dead", &json!({"x-max-length": 1}))?;
    for line in [
        "move dead --argument x-message-ttl=0",
        "move dead orders --all",
        "replay dead --all",
        "purge dead --yes",
        "delete queue dead --yes",
    ] {
        let result = orders.run(&line.split(' ').collect::<Vec<_>>())?;
        ensure!(
            result.code == Some(1) && result.errors.contains("dead.replaced-"),
            "{}",
            result.errors
        );
    }
    orders.publish("dead")?;
    let repeated = ["move", "dead", "--argument", "x-max-length=1"];
    let result = orders.run(&repeated)?;
    ensure!(
        result.code == Some(1) && result.errors.contains("is full"),
        "{}",
        result.errors
    );
    ensure!(orders.client.purge_queue("dead")? == 1);
    orders.output_of(&repeated)?;
    ensure!(orders.client.purge_queue("dead")? == 1);
    Ok(())
}

#[test]
fn move_does_not_take_over_the_source_of_another_one() -> Result<()> {
    let orders = OrdersBroker::start()?;
    let shovel = json!({"src-uri": "amqp://", "src-queue": "orders", "dest-uri": "amqp://", "dest-queue": "first"});
    orders.broker.put(
        "/api/parameters/shovel/%2F/move%20orders",
        &json!({"value": shovel}),
    )?;
    wait_until(HANG, || {
        Ok(orders.broker.api("/api/shovels")?[0]["state"] == "running")
    })?;
    for arguments in [
        ["move", "orders", "--to", "amqp://127.0.0.1:1"],
        ["move", "orders", "--type", "quorum"],
    ] {
        let result = orders.run(&arguments)?;
        ensure!(result.code == Some(4), "{}", result.errors);
    }
    Ok(())
}

#[test]
fn drain_and_peek_know_the_queue_that_a_change_has_renamed() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.publish("dead")?;
    orders.client.consume("dead", false, 1)?;
    orders.client.receive_message()?;
    orders.begin_change("dead", &json!({"x-queue-type": "quorum"}))?;
    let drain = orders.run(&["drain", "127.0.0.1", "--queue=dead", "--seconds=1"])?;
    ensure!(drain.code == Some(7), "{}", drain.output);
    ensure!(
        orders
            .run(&["peek", "dead"])?
            .errors
            .contains("dead.replaced-")
    );
    Ok(())
}

#[test]
fn concurrent_moves_do_not_overfill_their_destination() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.client.confirm_select()?;
    for _ in 0..100 {
        orders.client.publish(to_queue("orders"), true, b"job")?;
    }
    orders.client.wait_for_confirms(100)?;
    let address = orders.broker.management;
    for round in 0..10 {
        let name = format!("short-{round}");
        orders.client.declare_queue_with(&name, |arguments| {
            arguments.put("x-max-length", 5);
        })?;
        let body = json!({"count": 5, "destination": name});
        let path = "/api/warren/queues/%2F/orders/move";
        let moved = std::thread::scope(|scope| -> Result<u64> {
            let other =
                scope.spawn(|| request_as("guest:guest", address, "POST", path, Some(&body)));
            let answers = [
                request_as("guest:guest", address, "POST", path, Some(&body))?,
                other.join().expect("a request does not panic")?,
            ];
            Ok(answers
                .iter()
                .filter_map(|(_, answer)| answer["moved"].as_u64())
                .sum())
        })?;
        ensure!(moved == 5, "{moved} messages have moved");
    }
    Ok(())
}

#[test]
fn team_moves_all_messages_that_fit_and_purges_the_rest() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    let broker = &orders.broker;
    broker.put(
        "/api/users/team",
        &json!({"password": "guest", "tags": "management"}),
    )?;
    broker.put(
        "/api/permissions/%2F/team",
        &json!({"configure": "", "write": ".*", "read": ".*"}),
    )?;
    let limit = json!({"x-max-length": 2, "x-overflow": "reject-publish"});
    broker.put(
        "/api/queues/%2F/short",
        &json!({"durable": true, "arguments": limit}),
    )?;
    for _ in 0..3 {
        orders.publish("orders")?;
    }
    let url = format!("--url=http://{}", broker.management);
    let as_team = |arguments: &[&str]| run(&[arguments, &[&url, "--user=team"]].concat(), &[]);

    let moved = as_team(&["move", "orders", "short", "--all"])?;
    assert_eq!(moved.output, "moved 2 messages\n");
    ensure!(
        moved.code == Some(1) && moved.errors.contains("full"),
        "{}",
        moved.errors
    );
    assert_eq!(
        as_team(&["replay", "dead", "--all"])?.output,
        "replayed 0 messages\n"
    );

    orders
        .client
        .get_to_acknowledge("orders")?
        .context("the third message")?;
    let held = as_team(&["move", "orders", "dead", "--all"])?;
    ensure!(
        held.code == Some(1) && held.errors.contains("'orders' still has messages (1 "),
        "{}",
        held.errors
    );

    assert_eq!(as_team(&["purge", "short"])?.code, Some(2));
    assert_eq!(orders.client.declare_queue("short", true, true)?.0, 2);
    assert_eq!(as_team(&["purge", "short", "--yes"])?.code, Some(0));
    assert_eq!(orders.client.declare_queue("short", true, true)?.0, 0);
    Ok(())
}

#[test]
fn refused_moves_do_not_count_towards_the_delivery_limit() -> Result<()> {
    let orders = OrdersBroker::start()?;
    for (name, arguments) in [
        (
            "limited",
            json!({"x-queue-type": "quorum", "x-delivery-limit": 1}),
        ),
        (
            "full",
            json!({"x-max-length": 0, "x-overflow": "reject-publish"}),
        ),
    ] {
        orders.broker.put(
            &format!("/api/queues/%2F/{name}"),
            &json!({"durable": true, "arguments": arguments}),
        )?;
    }
    orders.publish("limited")?;
    for _ in 0..4 {
        assert_eq!(orders.run(&["move", "limited", "full"])?.code, Some(1));
        wait_until(HANG, || {
            Ok(orders.broker.api("/api/queues/%2F/limited")?["messages_ready"] == 1)
        })?;
    }
    Ok(())
}

#[test]
fn queue_with_deduplication_accepts_its_own_message_back() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.client.declare_queue_with("unique", |arguments| {
        arguments
            .put("x-message-deduplication", true)
            .put("x-dead-letter-exchange", "")
            .put("x-dead-letter-routing-key", "unique");
    })?;
    let properties = json!({"headers": {"x-deduplication-header": "1"}});
    let message = json!({"routing_key": "unique", "properties": properties, "payload": "", "payload_encoding": "string"});
    for _ in 0..2 {
        let path = "/api/exchanges/%2F/amq.default/publish";
        request_as(
            "guest:guest",
            orders.broker.management,
            "POST",
            path,
            Some(&message),
        )?;
    }
    let message = orders
        .client
        .get_to_acknowledge("unique")?
        .context("a message")?;
    ensure!(
        orders.client.get("unique")?.is_none(),
        "the duplicate was kept"
    );
    let reject = basic::Reject {
        delivery_tag: message.delivery_tag,
        requeue: false,
    };
    orders.client.send(1, ToServer::BasicReject(reject))?;
    wait_until(HANG, || {
        Ok(orders.client.declare_queue("unique", true, true)?.0 == 1)
    })?;
    let away = ["move", "unique", "dead"];
    let commands: [(&[&str], u32); 5] = [
        (&["replay", "unique"], 1),
        (&away, 0),
        (&["move", "dead", "unique"], 1),
        (&away, 0),
        (&["move", "dead", "unique", "--all"], 1),
    ];
    for (command, length) in commands {
        orders.output_of(command)?;
        assert_eq!(
            orders.client.declare_queue("unique", true, true)?.0,
            length,
            "{command:?}"
        );
    }
    Ok(())
}

#[test]
fn transient_dead_letter_with_at_least_once_survives_a_kill_in_a_classic_queue() -> Result<()> {
    let OrdersBroker {
        mut client,
        broker,
        directory,
    } = OrdersBroker::start()?;
    client.declare_queue_with("safe", |arguments| {
        arguments
            .put("x-queue-type", "quorum")
            .put("x-message-ttl", 1)
            .put("x-overflow", "reject-publish")
            .put("x-dead-letter-strategy", "at-least-once")
            .put("x-dead-letter-exchange", "")
            .put("x-dead-letter-routing-key", "dead");
    })?;
    client.publish(to_queue("safe"), false, b"transient")?;
    wait_until(HANG, || {
        let has_arrived = client.declare_queue("dead", true, true)?.0 == 1;
        Ok(has_arrived && broker.api("/api/queues/%2F/safe")?["messages"] == 0)
    })?;
    // The source must not send the dead letter again.
    client.delete_queue("safe")?;
    broker.kill()?;
    let broker = Broker::start(&directory)?;
    ensure!(
        Connection::with_channel(broker.address)?
            .get("dead")?
            .is_some()
    );
    Ok(())
}

#[test]
fn administrator_cannot_move_all_into_a_short_queue_or_past_a_consumer() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.client.declare_queue_with("short", |arguments| {
        arguments.put("x-max-length", 1);
    })?;
    for _ in 0..3 {
        orders.publish("orders")?;
    }
    orders
        .client
        .get_to_acknowledge("orders")?
        .context("a message")?;
    for (destination, reason) in [
        ("short", "is full"),
        ("dead", "'orders' still has messages (1 "),
    ] {
        let moved = orders.run(&["move", "orders", destination, "--all"])?;
        ensure!(
            moved.code == Some(1) && moved.errors.contains(reason),
            "{}",
            moved.errors
        );
        assert_eq!(orders.client.declare_queue(destination, true, true)?.0, 1);
    }
    Ok(())
}

#[test]
fn move_stops_at_a_quorum_queue_whose_policy_drops_the_head() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.client.declare_queue_with("short", |arguments| {
        arguments
            .put("x-queue-type", "quorum")
            .put("x-max-length", 1)
            .put("x-overflow", "reject-publish");
    })?;
    let policy = json!({"pattern": "^short$", "definition": {"overflow": "drop-head"}});
    orders.broker.put("/api/policies/%2F/short", &policy)?;
    for _ in 0..3 {
        orders.publish("orders")?;
    }
    let moved = orders.run(&["move", "orders", "short", "--all"])?;
    assert_eq!(orders.client.declare_queue("orders", true, true)?.0, 2);
    ensure!(
        moved.code == Some(1) && moved.errors.contains("is full"),
        "{}",
        moved.errors
    );
    Ok(())
}

#[test]
fn move_does_not_wait_behind_a_single_active_consumer() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.client.declare_queue_with("single", |arguments| {
        arguments.put("x-single-active-consumer", true);
    })?;
    orders.client.consume("single", false, 1)?;
    let moved = orders.run(&["move", "single", "--to", "amqp://127.0.0.1:1"])?;
    ensure!(
        moved.code == Some(1) && moved.errors.contains("single active consumer"),
        "{}",
        moved.errors
    );
    Ok(())
}

#[test]
fn unfinished_replacement_is_a_problem_and_its_dead_letters_return_to_the_new_queue() -> Result<()>
{
    let mut orders = OrdersBroker::start()?;
    orders.publish("orders")?;
    let message = orders
        .client
        .get_to_acknowledge("orders")?
        .context("a message")?;
    let body = json!({"arguments": {"x-queue-type": "quorum"}});
    let path = "/api/warren/queues/%2F/orders/replace";
    request_as(
        "guest:guest",
        orders.broker.management,
        "POST",
        path,
        Some(&body),
    )?;
    let doctor = orders.run(&["doctor"])?.output;
    ensure!(
        doctor.contains("Another queue has replaced this one"),
        "{doctor}"
    );

    let reject = basic::Reject {
        delivery_tag: message.delivery_tag,
        requeue: false,
    };
    orders.client.send(1, ToServer::BasicReject(reject))?;
    orders.output_of(&["move", "orders", "--type", "quorum"])?;
    wait_until(HANG, || {
        Ok(orders.client.declare_queue("dead", true, true)?.0 == 1)
    })?;
    orders.output_of(&["replay", "dead"])?;
    assert_eq!(orders.client.declare_queue("orders", true, true)?.0, 1);
    Ok(())
}

#[test]
fn backlog_moves_in_order_and_to_the_limit_of_its_destination() -> Result<()> {
    const MESSAGES: u64 = 2_500;
    let mut orders = OrdersBroker::start()?;
    orders.client.declare_queue_with("short", |arguments| {
        arguments.put("x-max-length", 1_300);
    })?;
    orders.client.confirm_select()?;
    let bodies = (0..MESSAGES).map(|number| number.to_string().into_bytes());
    orders
        .client
        .publish_all(bodies.map(|body| (to_queue("orders"), true, body)))?;
    orders.client.wait_for_confirms(MESSAGES)?;

    let moved = orders.run(&["move", "orders", "short", "--all"])?;
    assert_eq!(moved.output, "moved 1300 messages\n");
    assert_eq!(moved.code, Some(1));
    assert_eq!(
        orders.output_of(&["move", "short", "dead", "--all"])?,
        "moved 1300 messages\n"
    );
    orders.output_of(&["move", "orders", "dead", "--all"])?;
    orders.output_of(&["move", "dead", "--type", "quorum"])?;
    orders.client.consume("dead", true, 0)?;
    for number in 0..MESSAGES {
        let message = orders.client.receive_message()?;
        assert_eq!(message.body, number.to_string().as_bytes());
    }
    assert_eq!(orders.client.declare_queue("dead", true, true)?.0, 0);
    Ok(())
}

#[test]
fn interrupted_move_repeats_no_message() -> Result<()> {
    const MESSAGES: u64 = 20_000;
    let mut orders = OrdersBroker::start()?;
    orders.client.confirm_select()?;
    let messages = (0..MESSAGES).map(|_| (to_queue("orders"), true, b"job".to_vec()));
    orders.client.publish_all(messages)?;
    orders.client.wait_for_confirms(MESSAGES)?;
    let url = format!("--url=http://{}", orders.broker.management);
    for _ in 0..5 {
        let before = orders.client.declare_queue("dead", true, true)?.0;
        let mut command = Broker::command(&["move", "orders", "dead", "--all", &url])?.spawn()?;
        let begun = wait_until(HANG, || {
            let has_moved = orders.client.declare_queue("dead", true, true)?.0 > before;
            Ok(has_moved || command.try_wait()?.is_some())
        });
        command.kill()?;
        command.wait()?;
        begun?;
    }
    orders.output_of(&["move", "orders", "dead", "--all"])?;
    assert_eq!(
        orders.broker.api("/api/queues/%2F/dead")?["messages"],
        MESSAGES
    );
    Ok(())
}

#[test]
fn move_empties_a_queue_whose_messages_have_one_ordering_key() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.client.declare_queue_with("ordered", |arguments| {
        arguments.put("x-ordering-key", "routing-key");
    })?;
    orders.client.confirm_select()?;
    orders
        .client
        .publish_all((0..50).map(|_| (to_queue("ordered"), true, b"job".to_vec())))?;
    orders.client.wait_for_confirms(50)?;
    assert_eq!(
        orders.output_of(&["move", "ordered", "dead", "--all"])?,
        "moved 50 messages\n"
    );
    Ok(())
}

#[test]
fn move_ignores_the_limits_of_a_queue_without_consumers() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.client.declare_queue_with("limited", |arguments| {
        arguments.put("x-fairness-key", "routing-key");
        arguments.put("x-max-unacked", 1);
        arguments.put("x-max-delivery-rate-per-key", "1/d");
    })?;
    orders.client.confirm_select()?;
    orders
        .client
        .publish_all((0..50).map(|_| (to_queue("limited"), true, b"job".to_vec())))?;
    orders.client.wait_for_confirms(50)?;
    orders.output_of(&["move", "limited", "--argument", "x-max-unacked=2"])?;
    assert_eq!(
        orders.output_of(&["move", "limited", "dead", "--count", "48"])?,
        "moved 48 messages\n"
    );

    orders.client.consume("limited", false, 10)?;
    let result = orders.run(&["move", "limited", "dead", "--all"])?;
    assert_eq!(result.output, "moved 0 messages\n");
    ensure!(
        result.errors.contains("stop the consumers first"),
        "{}",
        result.errors
    );
    Ok(())
}

#[test]
fn move_repeats_no_message_before_one_that_the_broker_no_longer_accepts() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.client.confirm_select()?;
    let messages = [1, 1, 2_000, 1].map(|size| (to_queue("orders"), true, vec![b'x'; size]));
    orders.client.publish_all(messages)?;
    orders.client.wait_for_confirms(4)?;
    orders.broker.stop()?;
    orders.broker = Broker::start_with_config(&orders.directory, "max_message_bytes = 1000")?;
    for moved in [2, 0] {
        let result = orders.run(&["move", "orders", "dead", "--all"])?;
        assert_eq!(result.output, format!("moved {moved} messages\n"));
        ensure!(result.errors.contains("max size 1000"), "{}", result.errors);
    }
    assert_eq!(orders.broker.api("/api/queues/%2F/dead")?["messages"], 2);
    assert_eq!(orders.broker.api("/api/queues/%2F/orders")?["messages"], 2);
    Ok(())
}

#[test]
fn move_leaves_room_for_messages_that_return_to_its_destination() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.client.declare_queue_with("short", |arguments| {
        arguments.put("x-max-length", 1);
    })?;
    orders.publish("short")?;
    orders.client.get_to_acknowledge("short")?;
    orders.publish("orders")?;
    let result = orders.run(&["move", "orders", "short"])?;
    ensure!(result.errors.contains("is full"), "{}", result.errors);
    Ok(())
}

#[test]
fn move_to_a_virtual_host_fails_if_its_destination_gets_a_limit_meanwhile() -> Result<()> {
    let orders = OrdersBroker::start()?;
    let broker = &orders.broker;
    orders.publish("orders")?;
    broker.put("/api/vhosts/other", &json!({}))?;
    broker.put("/api/queues/other/orders", &json!({"durable": true}))?;
    let rate = "/api/vhost-limits/other/max-published-bytes-per-second";
    broker.put(rate, &json!({"value": 0}))?;
    let url = format!("--url=http://{}", broker.management);
    let mut command = Broker::command(&["move", "orders", "--to=amqp:///other", &url])?.spawn()?;
    wait_until(HANG, || {
        Ok(broker.api("/api/shovels")?[0]["state"] == "blocked")
    })?;
    let policy = json!({"pattern": "", "definition": {"max-length": 1}});
    broker.put("/api/policies/other/short", &policy)?;
    request_as("guest:guest", broker.management, "DELETE", rate, None)?;
    assert_eq!(command.wait()?.code(), Some(1));
    Ok(())
}

#[test]
fn move_of_a_number_fails_if_consumers_hold_these_messages() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.publish("orders")?;
    orders.client.get_to_acknowledge("orders")?;
    let result = orders.run(&["move", "orders", "dead", "--count", "5"])?;
    ensure!(
        result.code == Some(1) && result.errors.contains("1 unacknowledged"),
        "{}",
        result.errors
    );
    Ok(())
}

#[test]
fn change_of_a_type_leaves_a_queue_with_a_similar_name_alone() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    let similar = "orders.replaced-2024";
    orders.client.declare_queue(similar, true, false)?;
    orders.publish(similar)?;
    orders.output_of(&["move", "orders", "--type", "quorum"])?;
    orders.output_of(&["purge", "orders", "--yes"])?;
    assert_eq!(orders.client.declare_queue(similar, true, true)?.0, 1);
    Ok(())
}

#[test]
fn transaction_that_outlasts_a_change_of_its_queue_is_not_committed() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.client.call(1, ToServer::TxSelect(tx::Select))?;
    orders.client.publish(to_queue("orders"), true, b"job")?;
    // The answer proves that the broker has routed the message.
    orders.client.declare_queue("orders", true, true)?;
    orders.output_of(&["move", "orders", "--type", "quorum"])?;
    orders.client.send(1, ToServer::TxCommit(tx::Commit))?;
    orders.client.expect(1, |method| {
        matches!(method, ToClient::ChannelClose(close) if close.reply_text.contains("was replaced"))
    })
}

#[test]
fn administrator_without_permissions_moves_nothing() -> Result<()> {
    let orders = OrdersBroker::start()?;
    orders.publish("orders")?;
    let user = json!({"password": "guest", "tags": "administrator"});
    orders.broker.put("/api/users/boss", &user)?;
    let url = format!("--url=http://{}", orders.broker.management);
    for line in [
        "move orders dead --all",
        "move orders --type quorum",
        "move orders --to amqp://127.0.0.1:1",
    ] {
        let mut arguments: Vec<_> = line.split(' ').collect();
        arguments.extend([url.as_str(), "--user=boss"]);
        let result = run(&arguments, &[])?;
        ensure!(result.code == Some(5), "{line}: {}", result.errors);
    }
    ensure!(orders.output_of(&["peek", "orders"])?.contains("hello"));
    Ok(())
}

#[test]
fn change_of_a_type_ends_without_a_reader_of_its_notices() -> Result<()> {
    let orders = OrdersBroker::start()?;
    orders.publish("orders")?;
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let url = format!("--url=http://{}", orders.broker.management);
    let mut command = Broker::command(&["move", "orders", "--type=quorum", &url])?;
    ensure!(command.stderr(writer).output()?.status.success());
    ensure!(orders.output_of(&["peek", "orders"])?.contains("hello"));
    Ok(())
}

#[test]
fn export_does_not_repeat_a_running_move() -> Result<()> {
    let orders = OrdersBroker::start()?;
    let shovel = json!({"value": {
        "src-uri": "amqp://", "src-queue": "orders", "src-delete-after": "queue-length",
        "dest-uri": "amqp://127.0.0.1:1", "dest-queue": "orders",
    }});
    for name in ["move%20orders", "archive"] {
        let path = format!("/api/parameters/shovel/%2F/{name}");
        orders.broker.put(&path, &shovel)?;
    }
    let export = orders.output_of(&["definitions", "export"])?;
    ensure!(
        export.contains("archive") && !export.contains("move orders"),
        "{export}"
    );
    Ok(())
}

#[test]
fn peek_prints_more_large_messages_than_one_answer_has() -> Result<()> {
    let mut orders = OrdersBroker::start()?;
    orders.client.confirm_select()?;
    orders
        .client
        .publish_all((0..12).map(|_| (to_queue("orders"), true, vec![b'x'; 2 << 20])))?;
    orders.client.wait_for_confirms(12)?;
    let result = orders.run(&["peek", "orders", "--skip", "1"])?;
    assert_eq!(result.code, Some(0), "{}", result.errors);
    assert!(
        result
            .errors
            .contains("payloads are truncated to 100 bytes")
    );
    let places: Vec<_> = result
        .output
        .lines()
        .skip(1)
        .filter_map(|row| row.split(' ').next())
        .collect();
    assert_eq!(places.join(" "), "1 2 3 4 5 6 7 8 9 10 11");
    Ok(())
}
