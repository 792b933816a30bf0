//! Deletions and other changes directly after a burst of dead letters. RabbitMQ has routed all of them by then.

use anyhow::{Result, ensure};
use serde_json::json;
use warren_amqp::{Table, ToClient, ToServer, basic, exchange, queue};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, request_as, to_queue, wait_until};

/// Many times as many messages as the router takes from a queue at once.
const BURST: u32 = 3_000;

const POLICY: &str = "/api/policies/%2F/work";

const DURABLE: queue::Declare<'_> = queue::Declare {
    queue: "work",
    passive: false,
    durable: true,
    exclusive: false,
    auto_delete: false,
    no_wait: false,
    arguments: Table::new(&[]),
};

const EXCLUSIVE: queue::Declare<'_> = queue::Declare {
    exclusive: true,
    ..DURABLE
};

const AUTO_DELETE: queue::Declare<'_> = queue::Declare {
    auto_delete: true,
    ..DURABLE
};

/// A broker in which a policy sends the dead letters of the queue `work` to the queue `dead`.
struct Scenario {
    connection: Connection,
    broker: Broker,
    directory: DataDirectory,
}

impl Scenario {
    fn new(declare: queue::Declare<'_>) -> Result<Self> {
        let directory = DataDirectory::new()?;
        let broker = Broker::start_with_config(&directory, "shutdown.grace_seconds = 400")?;
        let mut connection = Connection::with_channel(broker.address)?;
        connection.declare_queue("dead", true, false)?;
        connection.declare_fanout("dead", &["dead"])?;
        let definition = json!({"dead-letter-exchange": "dead"});
        broker.put(
            POLICY,
            &json!({"pattern": "^work$", "definition": definition}),
        )?;
        connection.call(1, ToServer::QueueDeclare(declare))?;
        Ok(Self {
            connection,
            broker,
            directory,
        })
    }

    /// Returns a scenario in which a consumer has just rejected [`BURST`] messages.
    fn after_rejections(declare: queue::Declare<'_>) -> Result<Self> {
        let mut scenario = Self::new(declare)?;
        scenario.reject_burst()?;
        Ok(scenario)
    }

    fn reject_burst(&mut self) -> Result<()> {
        self.publish_burst()?;
        let connection = &mut self.connection;
        connection.consume("work", false, 0)?;
        for _ in 0..BURST {
            connection.receive_message()?;
        }
        let reject_all = basic::Nack {
            delivery_tag: 0,
            multiple: true,
            requeue: false,
        };
        connection.send(1, ToServer::BasicNack(reject_all))?;
        // The answer shows that the queue has the rejections.
        connection.declare_queue("work", true, true)?;
        Ok(())
    }

    fn publish_burst(&mut self) -> Result<()> {
        let messages = (0..BURST).map(|_| (to_queue("work"), true, Vec::new()));
        Ok(self.connection.publish_all(messages)?)
    }

    fn delete(&self, path: &str) -> Result<()> {
        let (status, answer) =
            request_as("guest:guest", self.broker.management, "DELETE", path, None)?;
        ensure!(status == 204, "{status} {answer}");
        Ok(())
    }

    /// Checks that the dead letters have arrived, and that a crash directly after the change keeps them.
    fn kill_and_expect(self, count: u32) -> Result<()> {
        self.broker.kill()?;
        assert_eq!(dead_letters(&Broker::start(&self.directory)?)?, count);
        Ok(())
    }
}

fn dead_letters(broker: &Broker) -> Result<u32> {
    let mut connection = Connection::with_channel(broker.address)?;
    Ok(connection.declare_queue("dead", true, true)?.0)
}

#[test]
fn deleted_queue_loses_no_rejected_message() -> Result<()> {
    let scenario = Scenario::after_rejections(DURABLE)?;
    scenario.delete("/api/queues/%2F/work")?;
    scenario.kill_and_expect(BURST)
}

#[test]
fn deleted_queue_loses_no_message_beyond_its_length_limit() -> Result<()> {
    let mut scenario = Scenario::new(DURABLE)?;
    let limit = json!({"pattern": "^work$", "definition": {"max-length": 10}});
    scenario
        .broker
        .put("/api/operator-policies/%2F/short", &limit)?;
    scenario.publish_burst()?;
    assert_eq!(scenario.connection.delete_queue("work")?, 10);
    assert_eq!(dead_letters(&scenario.broker)?, BURST - 10);
    Ok(())
}

#[test]
fn exclusive_queue_loses_no_dead_letter_when_its_connection_closes() -> Result<()> {
    let scenario = Scenario::after_rejections(EXCLUSIVE)?;
    scenario.connection.close()?;
    assert_eq!(dead_letters(&scenario.broker)?, BURST);
    Ok(())
}

#[test]
fn exclusive_queue_loses_no_dead_letter_when_its_connection_fails() -> Result<()> {
    let scenario = Scenario::after_rejections(EXCLUSIVE)?;
    drop(scenario.connection);
    wait_until(HANG, || {
        Ok(scenario.broker.metric("rabbitmq_queues")? == 1.0)
    })?;
    assert_eq!(dead_letters(&scenario.broker)?, BURST);
    Ok(())
}

#[test]
fn stopping_broker_routes_the_dead_letters_of_an_exclusive_queue() -> Result<()> {
    let scenario = Scenario::after_rejections(EXCLUSIVE)?;
    drop(scenario.connection);
    scenario.broker.stop()?;
    assert_eq!(dead_letters(&Broker::start(&scenario.directory)?)?, BURST);
    Ok(())
}

#[test]
fn auto_delete_queue_loses_no_dead_letter_and_can_be_declared_again_at_once() -> Result<()> {
    let mut scenario = Scenario::after_rejections(AUTO_DELETE)?;
    scenario.connection.close()?;
    scenario.connection = Connection::with_channel(scenario.broker.address)?;
    // The old queue has other properties, and would refuse this declaration.
    scenario.connection.declare_queue("work", true, false)?;
    scenario.kill_and_expect(BURST)
}

#[test]
fn auto_delete_exchange_can_be_declared_again_while_its_last_queue_waits() -> Result<()> {
    let mut scenario = Scenario::new(AUTO_DELETE)?;
    let path = "/api/exchanges/%2F/events";
    let exchange = json!({"type": "fanout", "auto_delete": true});
    scenario.broker.put(path, &exchange)?;
    let bind = queue::Bind {
        queue: "work",
        exchange: "events",
        routing_key: "",
        no_wait: false,
        arguments: Table::default(),
    };
    scenario.connection.call(1, ToServer::QueueBind(bind))?;
    scenario.reject_burst()?;
    scenario.connection.close()?;
    scenario.broker.put(path, &exchange)?;
    scenario
        .broker
        .put("/api/queues/%2F/work", &json!({"durable": true}))?;
    assert_eq!(scenario.broker.api(path)?["name"], "events");
    Ok(())
}

#[test]
fn removed_policy_loses_no_dead_letter() -> Result<()> {
    let scenario = Scenario::after_rejections(DURABLE)?;
    scenario.delete(POLICY)?;
    scenario.kill_and_expect(BURST)
}

#[test]
fn imported_policies_keep_their_order_while_the_first_one_waits() -> Result<()> {
    let mut scenario = Scenario::after_rejections(DURABLE)?;
    scenario
        .connection
        .declare_queue("work-later", true, false)?;
    scenario
        .connection
        .publish(to_queue("work-later"), true, b"kept")?;
    let definitions = json!({"policies": [
        {"vhost": "/", "name": "exempt", "pattern": "^work", "priority": 9, "definition": {"max-length": 10}},
        {"vhost": "/", "name": "strict", "pattern": "later", "priority": 1, "definition": {"max-length": 0}},
    ]});
    let address = scenario.broker.management;
    let (status, answer) = request_as(
        "guest:guest",
        address,
        "POST",
        "/api/definitions",
        Some(&definitions),
    )?;
    ensure!(status < 300, "{status} {answer}");
    ensure!(scenario.connection.get("work-later")?.is_some());
    scenario.kill_and_expect(BURST)
}

#[test]
fn removed_binding_loses_no_dead_letter() -> Result<()> {
    let scenario = Scenario::after_rejections(DURABLE)?;
    scenario.delete("/api/bindings/%2F/e/dead/q/dead/~")?;
    scenario.kill_and_expect(BURST)
}

#[test]
fn deleted_exchange_loses_no_dead_letter() -> Result<()> {
    let mut scenario = Scenario::after_rejections(DURABLE)?;
    let delete = exchange::Delete {
        exchange: "dead",
        if_unused: false,
        no_wait: false,
    };
    let connection = &mut scenario.connection;
    connection.send(1, ToServer::ExchangeDelete(delete))?;
    connection.expect(1, |method| matches!(method, ToClient::ExchangeDeleteOk(_)))?;
    scenario.kill_and_expect(BURST)
}

#[test]
fn queue_that_has_ended_accepts_no_publish_while_its_dead_letters_leave() -> Result<()> {
    let scenario = Scenario::after_rejections(AUTO_DELETE)?;
    scenario.connection.close()?;
    // The answer shows that the broker has handled the end of the last consumer.
    scenario
        .broker
        .put("/api/queues/%2F/other", &json!({"durable": true}))?;
    let message = json!({"routing_key": "work", "properties": {}, "payload": "", "payload_encoding": "string"});
    let path = "/api/exchanges/%2F/amq.default/publish";
    let (_, answer) = request_as(
        "guest:guest",
        scenario.broker.management,
        "POST",
        path,
        Some(&message),
    )?;
    assert_eq!(answer["routed"], false);
    Ok(())
}

#[test]
fn change_in_the_middle_of_a_chain_loses_no_dead_letter() -> Result<()> {
    for path in ["/api/queues/%2F/middle", "/api/policies/%2F/middle"] {
        let mut scenario = Scenario::new(DURABLE)?;
        scenario.connection.declare_queue("middle", true, false)?;
        for (name, definition) in [
            (
                "work",
                json!({"dead-letter-exchange": "", "dead-letter-routing-key": "middle"}),
            ),
            (
                "middle",
                json!({"dead-letter-exchange": "dead", "max-length": 0}),
            ),
        ] {
            let policy = json!({"pattern": name, "definition": definition});
            scenario
                .broker
                .put(&format!("/api/policies/%2F/{name}"), &policy)?;
        }
        scenario.reject_burst()?;
        scenario.delete(path)?;
        scenario.kill_and_expect(BURST)?;
    }
    Ok(())
}
