//! A network that passes heartbeats, but no records.

use anyhow::{Result, ensure};
use warren_testkit::{Cluster, to_queue};

use crate::{connect_publisher, publish};

#[test]
fn leader_whose_records_do_not_arrive_resigns() -> Result<()> {
    let cluster = Cluster::start_with_network(3, "", "")?;
    let leader = cluster.leader()?;
    let mut client = connect_publisher(cluster.node(leader)?.address, "orders")?;
    cluster.network()?.lose_large_packets_of(leader);
    client.publish(to_queue("orders"), true, &vec![1; 200_000])?;

    let next = cluster.leader_after(leader)?;
    ensure!(cluster.node(leader)?.has_logged("drops large packets"));
    publish(cluster.node(next)?, "orders", 10)?;
    Ok(())
}
