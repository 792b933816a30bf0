//! Clients of a follower that does not answer any more. The leader has to end their connections itself.

use anyhow::{Context, Result, bail, ensure};
use warren_amqp::{Table, ToClient, ToServer, queue};
use warren_testkit::{Cluster, Connection, HANG, to_queue, wait_until};

use super::{connect_publisher, publish};

/// Number of messages that the lost client does not acknowledge.
const MESSAGES: u32 = 10;

pub(super) fn declare_exclusive(client: &mut Connection, queue: &str) -> Result<()> {
    let declare = queue::Declare {
        queue,
        passive: false,
        durable: false,
        exclusive: true,
        auto_delete: false,
        no_wait: false,
        arguments: Table::new(&[]),
    };
    client.send(1, ToServer::QueueDeclare(declare))?;
    client.expect(1, |method| matches!(method, ToClient::QueueDeclareOk(_)))
}

/// Interrupts a follower with `lose`. Checks that the leader then releases the queues and messages of its clients, and that
/// a client of the other follower stays connected without reading.
fn check_clients(
    cluster: &Cluster,
    lose: impl FnOnce(&Cluster, usize) -> Result<()>,
) -> Result<()> {
    let leader = cluster.node(cluster.leader()?)?;
    let [lost, healthy] = cluster.followers()?[..] else {
        bail!("the cluster has two followers")
    };
    let mut client = publish(leader, "orders", MESSAGES.into())?;
    let mut idle = publish(cluster.node(healthy)?, "invoices", MESSAGES.into())?;
    idle.consume("invoices", true, 0)?;
    let mut exclusive = Connection::with_channel(cluster.node(lost)?.address)?;
    declare_exclusive(&mut exclusive, "replies")?;
    exclusive.consume_exclusively("orders", 0)?;
    exclusive.receive_message()?;
    lose(cluster, lost)?;
    // More messages are on their way to the lost client.
    client.publish(to_queue("orders"), true, b"message")?;
    let expected = (MESSAGES + 1, 0);
    let mut observer = connect_publisher(leader.address, "orders")?;
    wait_until(HANG, || {
        Ok(observer.declare_queue("orders", true, true)? == expected)
    })
    .context("the lost client keeps its messages")?;
    observer.consume_exclusively("orders", 0)?;
    ensure!(observer.receive_message()?.redelivered, "it was delivered");
    wait_until(HANG, || {
        let queues = leader.api("/api/queues?columns=name")?;
        Ok(!queues.to_string().contains("replies"))
    })
    .context("the exclusive queue of the lost client remains")?;
    for _ in 0..MESSAGES {
        idle.receive_message()?;
    }
    Ok(())
}

#[test]
fn clients_of_a_frozen_follower_lose_their_queues_and_messages() -> Result<()> {
    let cluster = Cluster::start(3)?;
    check_clients(&cluster, |cluster, node| cluster.node(node)?.freeze())
}

#[test]
fn clients_of_a_disconnected_follower_lose_their_queues_and_messages() -> Result<()> {
    let cluster = Cluster::start_with_network(3, "", "")?;
    check_clients(&cluster, |cluster, node| {
        let others = (0..3).filter(|other| *other != node);
        let network = cluster.network()?;
        network.interrupt(others.flat_map(|other| [(other, node), (node, other)]));
        Ok(())
    })
}
