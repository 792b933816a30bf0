//! Clusters under mixed load, whose volumes are lost, full or do not respond.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use warren_amqp::ToClient;
use warren_testkit::machine::packages::install_missing;
use warren_testkit::sample::sample_size;
use warren_testkit::{
    Broker, Cluster, Connection, DataDirectory, Event, HANG, to_queue, wait_until,
};

use crate::cluster::Trial;
use crate::kills::CONFIG;
use crate::shared_state::start_seed;

/// Size of a volume. The log of the mixed load needs a fraction of it.
const VOLUME_MIB: u32 = 256;

fn start_on(volume: fn(u32) -> Result<DataDirectory>, seed: u64) -> Result<Trial> {
    let volumes = [
        volume(VOLUME_MIB)?,
        volume(VOLUME_MIB)?,
        volume(VOLUME_MIB)?,
    ];
    Trial::start(Cluster::start_on(volumes.into(), CONFIG, "")?, seed)
}

#[test]
fn cluster_loses_no_confirmed_message_when_volumes_are_lost() -> Result<()> {
    let seed = start_seed();
    println!("seed {seed}");
    let mut trial = Trial::start(Cluster::start_with(3, CONFIG, "")?, seed)?;
    let losses = 2;
    for loss in 0..losses {
        trial.wait_for_next_fault()?;
        let node = trial.choose_node(loss % 2 == 0)?;
        trial.cluster.kill(node)?;
        trial.cluster.empty_directory(node)?;
        trial.check_majority()?;
        trial.cluster.start_node(node)?;
        // Until then, the leader may still count the old node as a running one.
        trial.cluster.wait_until_ready(node)?;
    }
    println!("{losses} lost volumes: {}", trial.stop()?);
    Ok(())
}

/// Fills the volume of `directory` with a file until the value is dropped.
struct Filler(PathBuf);

impl Filler {
    fn write(directory: &Path) -> Result<Self> {
        let path = directory.join("filler");
        let mut file = File::create(&path)?;
        let block = vec![0; 1 << 20];
        loop {
            match file.write_all(&block) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(Self(path)),
                Err(error) => return Err(error).context("fill a volume"),
            }
        }
    }

    fn free(&self, bytes: u64) -> Result<()> {
        let file = File::options().write(true).open(&self.0)?;
        Ok(file.set_len(file.metadata()?.len() - bytes)?)
    }
}

impl Drop for Filler {
    fn drop(&mut self) {
        fs::remove_file(&self.0).ok();
    }
}

#[test]
fn cluster_loses_no_confirmed_message_on_full_volumes() -> Result<()> {
    let seed = start_seed();
    println!("seed {seed}");
    let mut trial = start_on(DataDirectory::on_volume, seed)?;
    let times = sample_size(4, 100);
    for time in 0..times {
        trial.wait_for_next_fault()?;
        let node = trial.choose_node(time % 2 == 0)?;
        let filler = Filler::write(trial.cluster.directory(node).path())?;
        // A full volume blocks publishers.
        thread::sleep(Duration::from_millis(trial.random.below(3_000) as u64));
        drop(filler);
        trial.check_majority()?;
    }
    println!("{times} full volumes: {}", trial.stop()?);
    Ok(())
}

/// While the follower was stopped, consumers have taken messages that its log still contains.
#[test]
fn follower_without_space_copies_the_leaders_log() -> Result<()> {
    const BACKLOG: u64 = 45;
    const REPLACED: u64 = 25;
    let volume = || DataDirectory::on_volume(64);
    let mut cluster = Cluster::start_on(vec![volume()?, volume()?, volume()?], "", "")?;
    let follower = cluster.followers()?[0];
    let mut client = Connection::with_channel(cluster.node(cluster.leader()?)?.address)?;
    client.declare_queue("backlog", true, false)?;
    client.confirm_select()?;
    let body = vec![1; 1 << 20];
    for number in 1..=BACKLOG {
        client.publish(to_queue("backlog"), true, &body)?;
        client.wait_for_confirms_after(number - 1, number)?;
    }
    cluster.wait_until_complete()?;
    cluster.kill(follower)?;
    for number in BACKLOG + 1..=BACKLOG + REPLACED {
        client.get("backlog")?.context("it was confirmed")?;
        client.publish(to_queue("backlog"), true, &body)?;
        client.wait_for_confirms_after(number - 1, number)?;
    }
    cluster.start_node(follower)?;
    cluster.wait_until_complete()?;
    let copied = "the volume is full; replacing the local message log with a copy of the leader's, which is no larger";
    ensure!(cluster.node(follower)?.has_logged(copied), "it had space");
    Ok(())
}

#[test]
fn leader_restarts_beside_a_follower_with_a_full_volume() -> Result<()> {
    const BACKLOG: u64 = 20;
    let volume = || DataDirectory::on_volume(64);
    let mut cluster = Cluster::start_on(vec![volume()?, volume()?, volume()?], "", "")?;
    let leader = cluster.leader()?;
    let full = cluster.followers()?[0];
    let _filler = Filler::write(cluster.directory(full).path())?;
    let mut client = Connection::with_channel(cluster.node(leader)?.address)?;
    client.declare_queue("backlog", true, false)?;
    client.confirm_select()?;
    for number in 1..=BACKLOG {
        client.publish(to_queue("backlog"), true, &vec![1; 1 << 20])?;
        client.wait_for_confirms_after(number - 1, number)?;
    }
    wait_until(HANG, || {
        Ok(cluster.node(full)?.has_logged("the volume is full"))
    })?;
    wait_until(HANG, || {
        let check = cluster.node(full)?.api("/api/health/checks/local-alarms")?;
        Ok(check["alarms"][0]["resource"] == "disk")
    })?;

    cluster.kill(leader)?;
    // The full follower helps to elect the other one, which then needs the restarted node for its commits.
    wait_until(HANG, || {
        Ok(cluster.node(full)?.has_logged("voted for a candidate"))
    })?;
    cluster.start_node(leader)?;
    let mut client = Connection::with_channel(cluster.node(cluster.leader()?)?.address)?;
    ensure!(u64::from(client.purge_queue("backlog")?) == BACKLOG);
    Ok(())
}

#[test]
fn leadership_transfer_avoids_a_follower_that_is_low_on_space() -> Result<()> {
    // The order of the followers must not decide.
    for (low, healthy) in [(0, 1), (1, 0)] {
        let volume = || DataDirectory::on_volume(128);
        let cluster = Cluster::start_on(vec![volume()?, volume()?, volume()?], "", "")?;
        let leader = cluster.leader()?;
        let followers = cluster.followers()?;
        let filler = Filler::write(cluster.directory(followers[low]).path())?;
        filler.free(4 << 20)?;
        wait_until(HANG, || {
            let nodes = cluster.node(leader)?.api("/api/nodes")?;
            Ok((1..3).any(|node| nodes[node]["disk_free_alarm"] == true))
        })?;
        cluster.wait_until_complete()?;
        cluster.command(&["cluster", "transfer-leadership"])?;
        assert_eq!(cluster.leader_after(leader)?, followers[healthy]);
    }
    Ok(())
}

#[test]
fn follower_takes_over_when_only_the_leaders_volume_is_full() -> Result<()> {
    let volume = || DataDirectory::on_volume(128);
    let cluster = Cluster::start_on(vec![volume()?, volume()?, volume()?], "", "")?;
    let leader = cluster.leader()?;
    let _filler = Filler::write(cluster.directory(leader).path())?;
    let successor = cluster.leader_after(leader)?;
    let mut client = Connection::with_channel(cluster.node(successor)?.address)?;
    client.declare_queue("orders", true, false)?;
    client.confirm_select()?;
    client.publish(to_queue("orders"), true, b"message")?;
    client.wait_for_confirms(1).map(drop)
}

#[test]
fn leadership_transfer_is_refused_if_no_follower_stores_messages() -> Result<()> {
    let volume = || DataDirectory::on_volume(64);
    let mut cluster = Cluster::start_on(vec![volume()?, volume()?, volume()?], "", "")?;
    let followers = cluster.followers()?;
    let _filler = Filler::write(cluster.directory(followers[0]).path())?;
    let mut client = Connection::with_channel(cluster.node(cluster.leader()?)?.address)?;
    client.declare_queue("backlog", true, false)?;
    client.confirm_select()?;
    for number in 1..=20 {
        client.publish(to_queue("backlog"), true, &vec![1; 1 << 20])?;
        client.wait_for_confirms_after(number - 1, number)?;
    }
    cluster.member(|member| member["problems"][0]["kind"] == "volume_full")?;
    cluster.kill(followers[1])?;
    cluster.member(|member| member["answers"] == false)?;
    let output = Broker::command(&["cluster", "transfer-leadership", "--data-dir"])?
        .arg(cluster.directory(cluster.leader()?).path())
        .output()?;
    let refusal = String::from_utf8(output.stderr)?;
    ensure!(refusal.contains("no other node is responsive"), "{refusal}");
    Ok(())
}

#[test]
fn small_volumes_of_a_majority_block_publishers_until_a_purge() -> Result<()> {
    const ALARM: &str = "rabbitmq_alarms_free_disk_space_watermark";
    let volumes = [96, 64, 64].map(DataDirectory::on_volume);
    let cluster = Cluster::start_on(volumes.into_iter().collect::<Result<_>>()?, "", "")?;
    let leader = cluster.node(cluster.leader()?)?;
    let mut client = Connection::with_channel(leader.address)?;
    client.declare_queue("backlog", true, false)?;
    client.confirm_select()?;
    let body = vec![1; 256 << 10];
    // The followers report their volumes with their next messages.
    wait_until(HANG, || {
        let nodes = leader.api("/api/nodes")?;
        Ok((0..3).all(|node| nodes[node]["disk_free"].is_u64()))
    })?;
    loop {
        client.publish(to_queue("backlog"), true, &body)?;
        let answer = client
            .receive()
            .context("a message waits without an alarm")?;
        let Event::Method { payload, .. } = answer else {
            bail!("the connection has ended");
        };
        if matches!(ToClient::decode(&payload)?, ToClient::ConnectionBlocked(_)) {
            break;
        }
    }
    leader.wait_for_metric(ALARM, |alarm| alarm == 1.0)?;
    Connection::with_channel(leader.address)?.purge_queue("backlog")?;
    leader.wait_for_metric(ALARM, |alarm| alarm == 0.0)?;
    for node in 0..3 {
        ensure!(!cluster.node(node)?.has_logged("the volume is full"));
    }
    Ok(())
}

#[test]
fn cluster_with_slow_disks_elects_a_leader_and_keeps_it() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let delay = Duration::from_millis(600);
    let slow = (0..3).map(|node| cluster.node(node)?.delay_syncs(delay));
    let _slow = slow.collect::<Result<Vec<_>>>()?;
    cluster.kill(cluster.leader()?)?;
    let leader = cluster.leader()?;
    let mut client = Connection::with_channel(cluster.node(leader)?.address)?;
    client.declare_queue("orders", true, false)?;
    client.confirm_select()?;
    for number in 1..=20 {
        client.publish(to_queue("orders"), true, b"message")?;
        // A new leader would close the connection.
        client.wait_for_confirms_after(number - 1, number)?;
    }
    ensure!(cluster.leader()? == leader, "the leader has changed");
    Ok(())
}

#[test]
fn leader_survives_one_slow_sync_and_hands_over_after_many() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let mut client = Connection::with_channel(cluster.node(leader)?.address)?;
    client.declare_queue("orders", true, false)?;
    client.confirm_select()?;
    let mut confirmed = 0;
    let mut publish = || {
        client.publish(to_queue("orders"), true, b"message")?;
        confirmed += 1;
        client.wait_for_confirms_after(confirmed - 1, confirmed)
    };
    let slow = cluster.node(leader)?.delay_syncs(Duration::from_secs(1))?;
    publish()?;
    drop(slow);
    publish().context("one slow sync has ended the connection")?;

    let _slow = cluster
        .node(leader)?
        .delay_syncs(Duration::from_millis(400))?;
    wait_until(HANG, || Ok(publish().is_err())).context("the slow leader stays")?;
    cluster.leader_after(leader)?;
    ensure!(
        cluster
            .node(leader)?
            .has_logged("much slower than another node's")
    );
    Ok(())
}

/// Lets all writes to the volume of `directory` wait for some time.
///
/// A process of its own ends this, because the volume would otherwise never respond again after an abort of the test.
fn freeze(directory: &Path, duration: Duration) -> Result<Child> {
    install_missing(&[("fsfreeze", "util-linux")])?;
    const SCRIPT: &str =
        r#"trap "" INT TERM; fsfreeze -f "$0" && echo frozen && sleep "$1"; fsfreeze -u "$0""#;
    let mut shell = Command::new("sh")
        .args(["-c", SCRIPT])
        .arg(directory)
        .arg(duration.as_secs_f64().to_string())
        .stdout(Stdio::piped())
        .spawn()
        .context("start a shell")?;
    let output = shell.stdout.take().context("it has an output")?;
    let line = BufReader::new(output).lines().next().transpose()?;
    ensure!(line.is_some(), "the volume cannot be frozen");
    Ok(shell)
}

/// Starts a cluster whose election timeout is far shorter than [`LONG_FREEZE`], and a publisher on its leader.
fn start_with_publisher() -> Result<(Cluster, Connection)> {
    let volume = || DataDirectory::on_disk(VOLUME_MIB);
    let volumes = vec![volume()?, volume()?, volume()?];
    let cluster = Cluster::start_on(volumes, "", "election_timeout_seconds = 3")?;
    let mut client = Connection::with_channel(cluster.node(cluster.leader()?)?.address)?;
    client.declare_queue("orders", true, false)?;
    client.confirm_select()?;
    cluster.wait_until_complete()?;
    Ok((cluster, client))
}

const LONG_FREEZE: Duration = Duration::from_secs(8);

#[test]
fn clients_stay_connected_while_all_volumes_are_frozen() -> Result<()> {
    let (cluster, mut client) = start_with_publisher()?;
    let freezes = (0..3).map(|node| freeze(cluster.directory(node).path(), LONG_FREEZE));
    let freezes = freezes.collect::<Result<Vec<_>>>()?;
    client.publish(to_queue("orders"), true, b"during")?;
    client.wait_for_confirms(1)?;
    for mut frozen in freezes {
        frozen.wait()?;
    }
    client.publish(to_queue("orders"), true, b"after")?;
    client.wait_for_confirms_after(1, 2).map(drop)
}

#[test]
fn follower_takes_over_when_only_the_leaders_volume_is_frozen() -> Result<()> {
    let (cluster, mut client) = start_with_publisher()?;
    let leader = cluster.leader()?;
    let mut frozen = freeze(cluster.directory(leader).path(), LONG_FREEZE)?;
    client.publish(to_queue("orders"), true, b"message")?;
    cluster.leader_after(leader)?;
    frozen.wait()?;
    Ok(())
}

#[test]
fn cluster_loses_no_confirmed_message_when_disks_do_not_respond() -> Result<()> {
    let seed = start_seed();
    println!("seed {seed}");
    let mut trial = start_on(DataDirectory::on_disk, seed)?;
    let times = sample_size(4, 100);
    for time in 0..times {
        trial.wait_for_next_fault()?;
        let node = trial.choose_node(time % 2 == 0)?;
        let duration = Duration::from_millis(trial.random.below(5_000) as u64);
        let mut frozen = freeze(trial.cluster.directory(node).path(), duration)?;
        trial.check_majority()?;
        ensure!(frozen.wait()?.success(), "the volume was not frozen");
    }
    println!("{times} disks without a response: {}", trial.stop()?);
    Ok(())
}
