//! Commands for the messages of queues on this host, without a user name and a password.

use anyhow::{Context, Result, ensure};
use warren_amqp::{ToServer, basic};
use warren_tests::harness::{Broker, Connection, DataFolder, HANG, request_as, wait_until};

use super::cli::{CommandOutput, run};

/// A broker with the queue `orders`, whose dead letters go to the queue `dead`.
struct World {
    client: Connection,
    broker: Broker,
    folder: DataFolder,
}

impl World {
    fn start() -> Result<Self> {
        let folder = DataFolder::new()?;
        let broker = Broker::start(&folder)?;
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
            folder,
        })
    }

    fn run(&self, arguments: &[&str]) -> Result<CommandOutput> {
        let folder = self.folder.path().display().to_string();
        run(&[arguments, &["--data-dir", &folder]].concat(), &[])
    }

    /// Runs a command that must succeed, and returns its output.
    fn output_of(&self, arguments: &[&str]) -> Result<String> {
        let result = self.run(arguments)?;
        ensure!(result.code == Some(0), "{arguments:?}: {}", result.errors);
        Ok(result.output)
    }

    /// Publishes `hello` to a queue with the command.
    fn publish(&self, queue: &str) -> Result<CommandOutput> {
        let file = self.folder.path().join("message.txt");
        std::fs::write(&file, "hello")?;
        self.run(&["publish", queue, &file.display().to_string()])
    }
}

#[test]
fn messages_are_published_read_and_replayed() -> Result<()> {
    let mut world = World::start()?;
    ensure!(world.publish("orders")?.code == Some(0));
    let messages = world.output_of(&["peek", "orders"])?;
    let row: Vec<_> = messages
        .lines()
        .nth(1)
        .context("a row")?
        .split_whitespace()
        .collect();
    ensure!(
        row == ["0", "-", "orders", "false", "5", "hello"],
        "{messages}"
    );

    let message = world
        .client
        .get_to_acknowledge("orders")?
        .context("the message is still there")?;
    ensure!(!message.redelivered, "the command has fetched the message");
    let (delivery_tag, requeue) = (message.delivery_tag, false);
    world.client.send(
        1,
        ToServer::BasicReject(basic::Reject {
            delivery_tag,
            requeue,
        }),
    )?;
    // The broker moves a dead letter after it has handled the rejection.
    wait_until(HANG, || {
        Ok(world.client.declare_queue("dead", true, true)?.0 == 1)
    })?;
    ensure!(world.output_of(&["replay", "dead", "--count", "5"])? == "moved messages: 1\n");
    ensure!(world.client.declare_queue("orders", true, true)?.0 == 1);
    ensure!(world.output_of(&["move", "orders", "dead"])? == "moved messages: 1\n");
    ensure!(world.client.declare_queue("dead", true, true)?.0 == 1);

    let missing = world.publish("none")?;
    ensure!(
        missing.code == Some(3) && missing.errors.contains("has no queue 'none'"),
        "{}",
        missing.errors
    );
    Ok(())
}

#[test]
fn drain_ends_when_the_consumers_hold_no_messages() -> Result<()> {
    let mut world = World::start()?;
    ensure!(world.publish("orders")?.code == Some(0));
    world.client.consume("orders", false, 1)?;
    let message = world.client.receive_message()?;
    let result = world.run(&["drain", "127.0.0.1", "--seconds", "1"])?;
    ensure!(
        result.code == Some(7) && result.errors.contains("after 1 s: 1"),
        "{}",
        result.errors
    );
    world.client.ack(message.delivery_tag, false)?;
    let output = world.output_of(&["drain", "127.0.0.1", "--seconds", "3600"])?;
    ensure!(output.contains("hold no messages"), "{output}");

    ensure!(world.publish("orders")?.code == Some(0));
    let end = ["drain", "127.0.0.1", "--end"];
    ensure!(world.output_of(&end)?.is_empty());
    world.client.receive_message()?;
    ensure!(world.run(&end)?.code == Some(3), "the drain has ended");
    Ok(())
}

#[test]
fn doctor_names_queues_that_need_attention() -> Result<()> {
    let mut world = World::start()?;
    ensure!(world.output_of(&["doctor"])? == "no problem found\n");
    ensure!(world.publish("orders")?.code == Some(0));
    let result = world.run(&["doctor"])?;
    ensure!(result.code == Some(1), "{:?}", result.code);
    ensure!(
        result.output.starts_with("queue orders in /: "),
        "{}",
        result.output
    );
    world.client.purge_queue("orders")?;
    ensure!(world.output_of(&["doctor"])? == "no problem found\n");
    Ok(())
}

#[test]
fn token_gives_access_to_the_management_api() -> Result<()> {
    let world = World::start()?;
    let token = world.output_of(&["token"])?;
    let file = std::fs::read_to_string(world.folder.path().join("local-access.json"))?;
    ensure!(
        token.trim().len() == 64 && file.contains(token.trim()),
        "{file}"
    );
    Ok(())
}

#[test]
fn move_transfers_all_messages_to_a_new_queue_or_another_broker() -> Result<()> {
    let mut world = World::start()?;
    let other_folder = DataFolder::new()?;
    let other = Broker::start(&other_folder)?;
    for _ in 0..3 {
        ensure!(world.publish("orders")?.code == Some(0));
    }
    world.output_of(&["move", "orders", "new", "--all"])?;
    ensure!(world.client.get("orders")?.is_none());
    let uri = format!("amqp://{}", other.address);
    world.output_of(&["move", "new", "orders", "--to", &uri])?;
    let mut client = Connection::with_channel(other.address)?;
    for _ in 0..3 {
        client.get("orders")?.context("a moved message")?;
    }
    let refused = world.run(&["move", "new", "--to", "amqp://guest:wrong@127.0.0.1:1"])?;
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
    let mut world = World::start()?;
    for _ in 0..3 {
        ensure!(world.publish("orders")?.code == Some(0));
    }
    let arguments = ["--type", "quorum", "--argument", "x-max-length=7"];
    world.output_of(&[&["move", "orders"][..], &arguments].concat())?;
    let queues = world.output_of(&["queues", "name", "type", "messages", "--json"])?;
    ensure!(
        queues.contains("quorum") && !queues.contains("replaced"),
        "{queues}"
    );
    for _ in 0..3 {
        world
            .client
            .get("orders")?
            .context("the message is in the new queue")?;
    }
    let missing = world.run(&["move", "none", "--type", "quorum"])?;
    ensure!(missing.code == Some(3), "{}", missing.errors);
    Ok(())
}

#[test]
fn move_refuses_to_lose_or_reorder_messages() -> Result<()> {
    let world = World::start()?;
    for _ in 0..3 {
        ensure!(world.publish("orders")?.code == Some(0));
    }
    let once = serde_json::json!({"durable": true, "auto_delete": true});
    world.broker.put("/api/queues/%2F/once", &once)?;
    for (arguments, reason) in [
        ("orders --argument x-max-length=2", "the queue has 3"),
        (
            "orders --argument x-ordering-key=routing-key",
            "--publishers-are-stopped",
        ),
        ("once orders --all", "auto-delete"),
        ("once --argument x-max-length=2", "auto-delete"),
    ] {
        let arguments: Vec<_> = ["move"].into_iter().chain(arguments.split(' ')).collect();
        let refused = world.run(&arguments)?;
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
    let mut world = World::start()?;
    ensure!(world.publish("orders")?.code == Some(0));
    let body = serde_json::json!({"arguments": {"x-queue-type": "quorum"}});
    let path = "/api/warren/queues/%2F/orders/replace";
    request_as(
        "guest:guest",
        world.broker.management,
        "POST",
        path,
        Some(&body),
    )?;
    world.output_of(&["move", "orders", "--type", "quorum"])?;
    world
        .client
        .get("orders")?
        .context("the message has moved")?;
    Ok(())
}
