//! The policy key `ordering-key`.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_testkit::{Broker, Connection, DataDirectory, to_queue};

/// Connects like an application that declares its queue without arguments.
fn connect(broker: &Broker) -> Result<Connection> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue("orders", true, false)?;
    Ok(connection)
}

/// Checks that the queue delivers `body`, and no other message meanwhile.
fn get_only(connection: &mut Connection, body: &[u8]) -> Result<()> {
    let message = connection
        .get_to_acknowledge("orders")?
        .context("a message")?;
    ensure!(message.body == body, "{:?}", message.body);
    ensure!(connection.get_to_acknowledge("orders")?.is_none());
    Ok(())
}

#[test]
fn policy_orders_a_queue_that_an_unchanged_application_declares() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = connect(&broker)?;
    connection.confirm_select()?;
    for body in [b"1", b"2", b"3"] {
        connection.publish(to_queue("orders"), true, body)?;
    }
    connection.wait_for_confirms(3)?;
    let first = connection
        .get_to_acknowledge("orders")?
        .context("a message")?;
    let policy = json!({"pattern": "^orders$", "definition": {"ordering-key": "routing-key"}});
    broker.put("/api/policies/%2F/order", &policy)?;
    ensure!(connection.get_to_acknowledge("orders")?.is_none());
    connection.ack(first.delivery_tag, false)?;
    get_only(&mut connection, b"2")?;
    broker.stop()?;
    let broker = Broker::start(&directory)?;
    get_only(&mut connect(&broker)?, b"2")
}
