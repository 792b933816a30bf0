//! The kills of `cluster.rs` on three RabbitMQ servers with quorum queues, as a comparison.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use warren_storage::Random;
use warren_testkit::services::RabbitmqCluster;
use warren_testkit::services::rabbitmq::Chroot;

use crate::cluster::PROGRESS;
use crate::load::MixedLoad;
use crate::shared_state::start_seed;

const SERVERS: usize = 3;
const KILLS: usize = 50;

#[test]
#[ignore = "compares RabbitMQ, and takes half an hour"]
fn rabbitmq_cluster_with_killed_servers() -> Result<()> {
    let mut cluster = RabbitmqCluster::start(Chroot::of_rabbitmq()?, SERVERS)?;
    let load = MixedLoad::start_with_fixed_queues(
        (0..SERVERS).map(|number| cluster.address(number)).collect(),
    )?;
    let seed = start_seed();
    println!("seed {seed}");
    let mut random = Random(seed);
    let mut slowest = Duration::ZERO;
    // RabbitMQ may close connections at any time after a kill.
    load.shared.fault_begins();
    for kill in 1..=KILLS {
        load.wait_for_confirms(PROGRESS)?;
        thread::sleep(Duration::from_millis(random.below(300) as u64));
        let number = random.below(SERVERS);
        cluster.kill(number)?;
        let gap = load.wait_for_confirms(PROGRESS)?;
        println!("kill {kill}: {gap:?} for {PROGRESS} confirms");
        slowest = slowest.max(gap);
        cluster.restart(number)?;
    }
    let verdict = load.stop(cluster.address(0))?;
    println!(
        "{KILLS} kills; clients waited {slowest:?} at most for {PROGRESS} confirms; {verdict}"
    );
    Ok(())
}
