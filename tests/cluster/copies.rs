//! A new node copies the log, although its connections break.

use anyhow::{Result, ensure};
use warren_testkit::{Cluster, Connection, to_queue};

use super::connect_publisher;

const MESSAGES: u32 = 200;
const MESSAGE_BYTES: usize = 100_000;

/// No connection can carry a whole segment, so the node has to keep complete files and parts of files.
#[test]
fn copy_of_the_log_continues_after_broken_connections() -> Result<()> {
    let mut cluster = Cluster::start_with_network(3, "[log]\nsegment_bytes = 8388608\n", "")?;
    let mut client = connect_publisher(cluster.node(cluster.leader()?)?.address, "orders")?;
    let message = |_| (to_queue("orders"), true, vec![7; MESSAGE_BYTES]);
    client.publish_all((0..MESSAGES).map(message))?;
    client.wait_for_confirms(MESSAGES.into())?;
    cluster.wait_until_complete()?;
    let new = cluster.followers()?[0];
    cluster.kill(new)?;
    // The new node would otherwise wait ten seconds for this place.
    let id = cluster.member(|member| member["answers"] == false)?;
    cluster.command(&["cluster", "remove", &id])?;
    cluster.empty_directory(new)?;

    let before = cluster.network()?.transferred();
    cluster.network()?.end_connections_after(4_500_000);
    cluster.start_node(new)?;
    cluster.wait_until_ready(new)?;
    let transferred = cluster.network()?.transferred() - before;
    let log_bytes = u64::from(MESSAGES) * MESSAGE_BYTES as u64;
    ensure!(transferred < 2 * log_bytes, "{transferred} bytes");
    let node = cluster.node(new)?;
    ensure!(node.has_logged("copying the message log was interrupted"));
    ensure!(!node.has_logged("copy_failed"), "{}", cluster.last_lines());

    // The copy alone has all messages.
    (0..3).try_for_each(|node| cluster.kill(node))?;
    cluster.start_node(new)?;
    crate::wait_for_words(cluster.node(new)?, "this node is a member of a cluster")?;
    let recovered = super::recovery::recover(&cluster, new, &["--force"])?;
    ensure!(recovered.status.success(), "{recovered:?}");
    let mut client = Connection::with_channel(cluster.node(cluster.leader()?)?.address)?;
    let count = client.declare_queue("orders", true, true)?.0;
    ensure!(count == MESSAGES, "{count} messages");
    Ok(())
}
