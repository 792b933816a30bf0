//! Randomized test of three replicas with appends, replication, truncation, checkpoints, power cuts
//! and leader changes. Every node must be able to recover from a crash at any point in any step.

use std::collections::BTreeSet;

use warren_consensus::RecordId;
use warren_storage::{CheckpointPlan, CopyError, FaultyDisk, Log, LogEnd, Random, Snapshot};

use crate::replicas::{
    SEGMENT_LEN, assert_replays_everything, at_every_change, checkpoint_file, content, id,
    members_record, open,
};
use crate::world::{for_each_seed, item, lead, record};

struct Node {
    disk: FaultyDisk,
    log: Log<FaultyDisk>,
    /// The last synced record.
    synced: RecordId,
}

struct Cluster {
    random: Random,
    nodes: Vec<Node>,
    leader: usize,
    term: u64,
    /// The last committed record.
    committed: RecordId,
    /// Ends of synced batches, from which a checkpoint can replay.
    ends: Vec<LogEnd>,
    /// Replay position of the last checkpoint, and the older segments with live records.
    replay_from: LogEnd,
    live: BTreeSet<u32>,
    /// Number of logs opened so far, used to give each a different epoch seed.
    opened: u64,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let node = |number| {
            let disk = FaultyDisk::new([512, 4096][random.below(2)]);
            let (log, _) = open(&disk, SEGMENT_LEN, seed * 1_000_000 + number);
            Node {
                disk,
                log,
                synced: id(0, 0),
            }
        };
        let mut cluster = Self {
            nodes: (0..3).map(node).collect(),
            random,
            leader: 0,
            term: 0,
            committed: id(0, 0),
            ends: Vec::new(),
            replay_from: LogEnd::default(),
            live: BTreeSet::new(),
            opened: seed * 1_000_000 + 3,
        };
        cluster.lead(0);
        cluster
    }

    fn step(&mut self) {
        let node = self.random.below(3);
        match self.random.below(20) {
            0..6 => self.append(),
            6..14 => self.copy(node),
            14..16 => self.restart(node),
            16..18 => self.checkpoint(),
            18 => self.elect(),
            _ => self.restart(self.leader),
        }
    }

    fn append(&mut self) {
        let long = 1 + self.random.below(3000);
        for _ in 0..=self.random.below(6) {
            let len = if self.random.once_in(20) {
                10_000
            } else {
                self.random.below(long)
            };
            let next = if self.random.once_in(10) {
                members_record(len as u64 % 5)
            } else {
                record(&item(self.random.next_u64() % 1000, len))
            };
            let log = &mut self.nodes[self.leader].log;
            log.append(&next).unwrap();
            if self.random.once_in(5) {
                log.mark().unwrap();
            }
        }
        if self.random.once_in(2) {
            self.sync_leader();
        } else {
            self.nodes[self.leader].log.write().unwrap();
        }
    }

    fn sync_leader(&mut self) {
        let leader = &mut self.nodes[self.leader];
        leader.log.sync().unwrap();
        leader.synced = leader.log.last();
        self.ends.push(leader.log.end());
        self.commit();
    }

    /// Replicates a random number of pieces from the leader, truncating conflicting records first.
    fn copy(&mut self, number: usize) {
        if number == self.leader {
            return;
        }
        let leader = content(&self.nodes[self.leader].disk);
        let terms = self.nodes[self.leader].log.terms().clone();
        let common = terms.last_common(self.nodes[number].log.terms());
        let common = common.expect("the leader keeps the segments that a follower needs");
        if common != self.nodes[number].log.last() {
            self.cut(number, common);
        }
        let reader = self.nodes[self.leader].log.reader();
        let mut pieces = reader.pieces_after(common).unwrap().unwrap();
        let follower = &mut self.nodes[number];
        let begun = follower.disk.changes();
        let mut synced = vec![(0, follower.synced)];
        for _ in 0..self.random.below(8) {
            let Some(piece) = pieces.next(self.random.below(9000) as u32).unwrap() else {
                break;
            };
            follower.log.append_copy(piece).unwrap();
            if self.random.once_in(2) {
                follower.log.sync().unwrap();
                follower.synced = follower.log.last();
                synced.push((follower.disk.changes(), follower.synced));
            }
        }
        follower.log.write().unwrap();
        at_every_change(
            &follower.disk,
            begun,
            &mut self.random,
            |found, moment, _| {
                found.assert_begins(&leader);
                let reported = synced.iter().rfind(|(changes, _)| *changes <= moment);
                assert!(found.last >= reported.unwrap().1, "{} is lost", found.last);
            },
        );
        self.commit();
    }

    fn cut(&mut self, number: usize, last: RecordId) {
        let node = &mut self.nodes[number];
        node.log.write().unwrap();
        let before = content(&node.disk);
        let begun = node.disk.changes();
        node.log.cut(last).unwrap();
        let synced = std::mem::replace(&mut node.synced, last);
        let done = node.disk.changes();
        at_every_change(&node.disk, begun, &mut self.random, |found, moment, _| {
            found.assert_begins(&before);
            assert!(found.last.index >= last.index.min(synced.index));
            assert!(
                moment < done || found.last == last,
                "a removed record returned"
            );
        });
    }

    /// Commits the current term's records that a majority, including the leader, has synced.
    fn commit(&mut self) {
        let leader = &self.nodes[self.leader];
        let terms = leader.log.terms();
        let synced = self.nodes.iter().enumerate().map(|(number, node)| {
            let common = terms.last_common(node.log.terms()).unwrap_or_default();
            if number == self.leader {
                0
            } else {
                common.index.min(node.synced.index)
            }
        });
        let index = synced.max().unwrap_or(0).min(leader.synced.index);
        let last = id(self.term, index);
        if terms.contains(last) {
            assert!(last >= self.committed);
            self.committed = last;
        }
    }

    /// Kills a process or cuts the power of a node. Its synced records must remain.
    fn restart(&mut self, number: usize) {
        let is_kill = self.random.once_in(3);
        let node = &mut self.nodes[number];
        let before = content(&node.disk);
        let disk = if is_kill {
            node.disk.restart()
        } else {
            node.disk.crash(&mut |outcomes| self.random.below(outcomes))
        };
        self.opened += 1;
        let (log, found) = open(&disk, SEGMENT_LEN, self.opened);
        found.assert_begins(&before);
        assert!(found.last >= node.synced && (!is_kill || found.last == before.last));
        let synced = found.last;
        *node = Node { disk, log, synced };
        if number == self.leader {
            self.elect();
        }
    }

    /// Elects the most complete log of a random majority.
    fn elect(&mut self) {
        let absent = self.random.below(3);
        let present = (0..3).filter(|number| *number != absent);
        let leader = present.max_by_key(|number| self.nodes[*number].log.last());
        self.lead(leader.unwrap());
    }

    fn lead(&mut self, number: usize) {
        self.leader = number;
        self.term += 1;
        let node = &mut self.nodes[number];
        assert!(node.log.terms().contains(self.committed) || self.committed.index == 0);
        lead(&mut node.log, self.term);
        node.synced = node.log.last();
        assert_replays_everything(&mut node.log, &node.disk);
        self.ends.retain(|end| end.last <= self.committed);
    }

    /// Writes a checkpoint of committed records on the leader, and installs it on the followers
    /// that have synced all of them.
    fn checkpoint(&mut self) {
        let committed = self.committed;
        let possible = |end: &&LogEnd| end.last <= committed && **end >= self.replay_from;
        let Some(replay_from) = self.ends.iter().rfind(possible).copied() else {
            return;
        };
        let retention = self.nodes[self.leader].log.retention();
        // A segment without live records never has live records again.
        let mut live = retention.segments();
        let last = self.replay_from.point.segment;
        live.retain(|seq| (self.live.contains(seq) || *seq >= last) && !self.random.once_in(3));
        self.live = live.iter().copied().collect();
        self.replay_from = replay_from;
        let terms = self.nodes[self.leader].log.terms();
        // A power cut can remove records that a follower has not synced.
        let acknowledged = self.nodes.iter().map(|node| {
            let common = terms.last_common(node.log.terms()).unwrap();
            common.index.min(node.synced.index)
        });
        let slowest = acknowledged.min().unwrap();
        assert!(retention.keep_after(&[slowest], u64::MAX));
        let snapshot = Snapshot {
            shard: 1,
            last: committed,
            payload: item(committed.index, 2000).1,
        };
        let plan = CheckpointPlan {
            replay_from,
            snapshots: vec![snapshot],
            live: live.into_iter().map(|seq| (seq, 1)).collect(),
        };
        retention.checkpoint(plan).unwrap();
        let leader = self.leader;
        for number in (0..3).filter(|number| *number != leader) {
            self.install(number);
        }
    }

    fn install(&mut self, number: usize) {
        let bytes = checkpoint_file(&self.nodes[self.leader].log);
        let node = &self.nodes[number];
        let terms = node.log.terms();
        let is_ready = node.synced.index >= self.committed.index && terms.contains(self.committed);
        let before = content(&node.disk);
        let begun = node.disk.changes();
        let retention = node.log.retention();
        let installed = retention.install(bytes.as_slice(), bytes.len() as u64, self.committed);
        let installed = match installed {
            Ok(installed) => installed,
            Err(CopyError::Refused { .. }) if !is_ready => return,
            Err(error) => panic!("{error}"),
        };
        assert!(node.log.terms().contains(self.committed));
        let expected = self.nodes[self.leader].log.checkpoint();
        assert_eq!(Some(installed), expected);
        let synced = node.synced;
        at_every_change(&node.disk, begun, &mut self.random, |found, _, _| {
            found.assert_begins(&before);
            assert!(found.last >= synced);
        });
    }
}

#[test]
fn logs_of_a_cluster_stay_equal_in_random_runs() {
    for_each_seed(
        30,
        "cluster::logs_of_a_cluster_stay_equal_in_random_runs",
        |seed| {
            let mut cluster = Cluster::new(seed);
            for _ in 0..120 {
                cluster.step();
            }
            cluster.sync_leader();
            let leader = cluster.leader;
            for number in (0..3).filter(|number| *number != leader) {
                while cluster.nodes[number].log.last() != cluster.nodes[leader].log.last() {
                    cluster.copy(number);
                }
                let expected = content(&cluster.nodes[leader].disk);
                let found = content(&cluster.nodes[number].disk);
                found.assert_begins(&expected);
                assert_eq!(found.last, expected.last);
            }
        },
    );
}
