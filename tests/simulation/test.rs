//! Simulates a node's write path in one thread on a disk that loses power. The simulation covers
//! shards, groups, log, checkpoints, compaction and recovery, with publishers and consumers.
//!
//! A power cut may lose or tear any unsynced block. After a restart, the node must have each
//! confirmed and unsettled message once, unchanged and in order. It may have other published
//! messages that were not settled durably. Delivered messages have the redelivered flag. A second
//! restart must find the same.
//!
//! Small simulations test a power cut after each change of the disk, with every possible outcome if
//! there are few. Long ones test random outcomes. `WARREN_SEED=<n>` repeats one of them.
//!
//! The module [`cluster`] simulates several nodes with an unreliable network. The module [`claims`] simulates
//! workers behind sidecars.

mod claims;
mod clients;
mod cluster;
mod consensus;
mod leader;
mod message;
mod node;
mod power_cut;
mod seeds;
mod shards;

use warren_storage::{FaultyDisk, Random, synced_end};

use crate::clients::TARGETS;
use crate::node::Node;
use crate::power_cut::every_disk;
use crate::seeds::{Coverage, run_all, seeds};
use crate::shards::SHARDS;

/// Number of random long simulations.
const SEEDS: u64 = 64;

/// Performs the steps and checks every disk that a power cut may leave after each change. Returns
/// the number of disks and the numbers of events.
fn every_crash(block_len: usize, steps: impl FnOnce(&mut Node)) -> (usize, Coverage) {
    let mut node = Node::new(block_len, SEGMENT_LEN);
    steps(&mut node);
    node.check_settled();
    let mut random = Random(1);
    let mut subsets = Random(2);
    let mut disks = 0;
    for changes in 0..=node.disk.changes() {
        let then = node.disk.at(changes);
        // Each version of this file would multiply the disks. With the newest one, recovery demands the most.
        if let Some(newest) = then.contents(synced_end::FILE_NAME) {
            then.set_contents(synced_end::FILE_NAME, &newest);
        }
        disks += every_disk(&then, &mut subsets, |disk| {
            node.check(disk, changes, &mut random);
        });
    }
    (disks, node.coverage())
}

/// Block sizes of real disks.
const BLOCK_LENS: [usize; 2] = [512, 4096];

/// A small length, so that the log often completes, deletes and reuses segments.
const SEGMENT_LEN: u32 = 12_288;

impl Node {
    /// Publishes `count` messages with bodies of `len` bytes to each of the queues.
    fn publish(&mut self, publisher: u64, queues: &[u32], count: usize, len: usize) {
        let Self {
            clients, leader, ..
        } = self;
        clients.publish(leader, publisher, queues, count, len, true);
    }

    fn subscribe(&mut self, queue: u32, prefetch: u32) {
        self.clients
            .subscribe(&mut self.leader, queue, prefetch, false);
    }

    fn acknowledge(&mut self, queue: u32, count: usize) {
        self.clients
            .settle(&mut self.leader, queue, 0, count, false);
    }

    /// Requests snapshots from this number of shards.
    fn request_snapshots(&mut self, count: usize) {
        for _ in 0..count {
            self.leader.request_snapshot();
        }
    }
}

#[test]
fn publish_deliver_and_settle_survive_every_crash() {
    let steps = |node: &mut Node| {
        node.publish(1, &[1, 2], 2, 20);
        node.publish(2, &[1], 1, 450);
        node.leader.propose(1, false);
        node.log().write(9);
        node.publish(1, &[2, 3], 1, 400);
        node.log().sync();
        node.leader.propose(1, false);
        node.leader.propose(2, false);
        node.handle_signals(1, 9);
        node.log().write(1);
        node.log().write(9);
        node.log().sync();
        node.settle_all();
        node.subscribe(1, 0);
        node.clients.get(&mut node.leader, 2, true);
        node.settle_all();
        node.acknowledge(1, 1);
        node.clients.settle(&mut node.leader, 1, 0, 1, true);
        node.leader.propose(1, true);
        node.log().write(9);
        node.log().mark();
        node.publish(2, &[1, 2], 1, 10);
        node.log().sync();
        node.settle_all();
        node.log().mark();
    };
    for block_len in BLOCK_LENS {
        let (disks, counts) = every_crash(block_len, steps);
        eprintln!("{disks} disks, {counts:?}");
        assert!(
            counts.of("confirmed") > 5
                && counts.of("delivered") > 4
                && counts.of("redelivered") > 0,
            "{counts:?}"
        );
        assert!(disks > 60, "{disks} disks");
    }
}

#[test]
fn checkpoints_and_compaction_survive_every_crash() {
    let steps = |node: &mut Node| {
        node.publish(1, &[1, 2], 1, 700);
        node.settle_all();
        node.publish(2, &[3], 3, 1_900);
        node.settle_all();
        node.publish(1, &[1, 4], 1, 800);
        node.publish(2, &[3], 3, 1_900);
        node.settle_all();
        node.subscribe(3, 0);
        node.subscribe(1, 1);
        node.settle_all();
        node.acknowledge(3, 3);
        node.publish(2, &[1, 4], 1, 30);
        node.leader.begin_checkpoint();
        node.request_snapshots(1);
        node.handle_signals(1, 1);
        node.acknowledge(3, 3);
        node.request_snapshots(1);
        node.handle_signals(2, 1);
        for shard in SHARDS {
            node.leader.propose(shard, true);
        }
        node.log().write(9);
        node.log().sync();
        node.handle_signals(3, 9);
        node.request_snapshots(1);
        for shard in SHARDS {
            node.handle_signals(shard, 9);
        }
        node.finish_checkpoint(u64::MAX, 0);
        node.log().write(1);
        node.acknowledge(1, 1);
        node.log().sync();
        node.settle_all();
        node.leader.begin_checkpoint();
        node.request_snapshots(3);
        node.settle_all();
        node.publish(2, &[2], 1, 100);
        node.finish_checkpoint(0, 3);
        node.settle_all();
        node.publish(1, &[3], 2, 1_500);
        node.settle_all();
        node.disconnect(0);
        node.settle_all();
    };
    for block_len in BLOCK_LENS {
        let (disks, counts) = every_crash(block_len, steps);
        eprintln!("{disks} disks, {counts:?}");
        assert!(
            counts.of("checkpoints") == 2
                && counts.of("compactions") > 0
                && counts.of("deleted segments") > 1,
            "{counts:?}"
        );
        assert!(disks > 200, "{disks} disks");
    }
}

fn random_len(random: &mut Random) -> usize {
    match random.below(12) {
        0 => 1_000 + random.below(3_000),
        1 => 4_097 + random.below(12_000),
        2..5 => 8 + random.below(400),
        // Equal lengths are frequent, so that a record replaces a lost one exactly.
        _ => random.pick(&[8, 20, 60]),
    }
}

fn random_step(node: &mut Node, random: &mut Random) {
    let (queue, shard) = random.pick(&shards::QUEUES);
    let Node {
        clients, leader, ..
    } = node;
    match random.below(100) {
        0..16 => {
            let publisher = 1 + random.below(3) as u64;
            let queues = random.pick(TARGETS);
            let count = 1 + random.below(4);
            let len = random_len(random);
            clients.publish(leader, publisher, queues, count, len, !random.once_in(6));
        }
        16..19 => clients.subscribe(leader, queue, random.below(5) as u32, random.once_in(6)),
        19..22 => clients.get(leader, queue, random.once_in(2)),
        22..34 => {
            let first = random.below(9) * usize::from(random.once_in(3));
            let count = 1 + random.below(6);
            let requeue = random.once_in(4);
            clients.settle(leader, queue, first, count, requeue);
        }
        34 => node.disconnect(random.below(99)),
        35..53 => leader.propose(shard, random.once_in(2)),
        53..63 => node.log().write(1 + random.below(5)),
        63..72 => node.log().sync(),
        72 => node.log().mark(),
        73..87 => node.handle_signals(shard, 1 + random.below(5)),
        // Too little space for a checkpoint, or space for one or two segments.
        87 => node.set_free_space(Some(random.pick(&[0, 300, 9_000, 30_000]))),
        88 => node.set_free_space(None),
        89..91 => leader.begin_checkpoint(),
        91..95 => node.request_snapshots(1 + random.below(3)),
        95..98 => node.finish_checkpoint(random.next_u64(), random.next_u64()),
        _ => node.settle_all(),
    }
}

/// Returns a disk after the end of the process, or after a power cut.
fn random_end(then: &FaultyDisk, random: &mut Random) -> FaultyDisk {
    match random.below(8) {
        0 | 1 => then.restart(),
        2 => then.crash(&mut |_| 0),
        3 => then.crash(&mut |count| count - 1),
        _ => then.crash(&mut |count| random.below(count)),
    }
}

/// Runs a node with several restarts at random moments. Returns the numbers of events.
fn run_with_restarts(seed: u64) -> Coverage {
    let mut random = Random(seed);
    let block_len = random.pick(&[512, 4096]);
    let mut node = Node::new(block_len, 4096 * (3 + random.below(4) as u32));
    for _ in 0..2 + random.below(5) {
        for _ in 0..50 + random.below(400) {
            random_step(&mut node, &mut random);
        }
        if random.once_in(3) {
            node.check_settled();
        }
        for last in [false, false, false, true] {
            let whole = node.disk.changes();
            let changes = if last && random.once_in(2) {
                whole
            } else {
                random.below(whole + 1)
            };
            let left = random_end(&node.disk.at(changes), &mut random);
            node.check(&left, changes, &mut random);
            if last {
                node = node.after(left, changes);
            }
        }
    }
    node.check_settled();
    node.coverage()
}

#[test]
fn long_runs_survive_random_crashes() {
    let seeds = seeds(SEEDS);
    let is_complete = seeds == (0..SEEDS);
    let counts = run_all(seeds, "long_runs_survive_random_crashes", run_with_restarts);
    eprintln!("{counts:?}");
    let enough = counts.of("redelivered") > 2_000
        && counts.of("checkpoints") > 200
        && counts.of("deleted segments") > 500
        && counts.of("compactions") > 500
        && counts.of("gathered messages") > 200;
    assert!(enough || !is_complete, "too few events: {counts:?}");
}
