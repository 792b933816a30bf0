//! A node without others, its clients, and its disk, which can lose power after each change.

use std::convert::Infallible;
use std::time::Duration;

use warren_replication::{MemberFile, NodeId, ProcessId, SharedMember, Start};
use warren_storage::{FaultyDisk, Log, Options, Random, Record};

use crate::clients::Clients;
use crate::consensus::Consensus;
use crate::leader::{Leader, LogThread};
use crate::seeds::Coverage;
use crate::shards::{self, SHARDS};

/// Size of the volume, in bytes.
const VOLUME: u64 = 1 << 40;

pub(crate) struct Node {
    pub(crate) disk: FaultyDisk,
    pub(crate) leader: Leader,
    pub(crate) clients: Clients,
    /// The clients before changes of the disk, with the number of earlier changes.
    history: Vec<(usize, Clients)>,
    segment_len: u32,
    /// Number of opened logs, which have different epochs.
    openings: u64,
    coverage: Coverage,
}

impl Node {
    /// Starts a node on an empty disk with blocks of `block_len` bytes. A power cut loses whole blocks.
    pub(crate) fn new(block_len: usize, segment_len: u32) -> Self {
        let disk = FaultyDisk::new(block_len);
        Self::start(disk, Clients::default(), segment_len, 0)
    }

    fn start(disk: FaultyDisk, mut clients: Clients, segment_len: u32, openings: u64) -> Self {
        let options = options(segment_len, openings);
        let log = Log::open(disk.clone(), options, |_| {});
        let mut log = log.expect("what a crash leaves can be opened");
        let mut file = MemberFile::new(NodeId(1));
        file.found(1);
        file.term = log.last().term;
        let start = Start {
            now: Duration::ZERO,
            election_delay: Duration::from_secs(1),
            listed: Vec::new(),
            process: ProcessId(openings),
            location: None,
            time_of_day: Duration::ZERO,
            random: openings,
            corruption: None,
            proof: None,
        };
        let consensus = Consensus::new(file, log.terms().clone(), start);
        let Ok(()) = consensus.step(|member| member.save_with(|_| Ok::<_, Infallible>(())));
        log.begin_term(consensus.view().term);
        let mut leader = Leader::start(log, consensus);
        leader.append(Record::first_of_term());
        clients.begin_session();
        Self {
            history: vec![(0, clients.clone())],
            disk,
            leader,
            clients,
            segment_len,
            openings,
            coverage: Coverage::default(),
        }
    }

    fn next_options(&mut self) -> Options {
        self.openings += 1;
        options(self.segment_len, self.openings)
    }

    /// Stores the state of the clients before the next change of the disk.
    fn remember_clients(&mut self) {
        let changes = self.disk.changes();
        self.history.pop_if(|(at, _)| *at == changes);
        self.history.push((changes, self.clients.clone()));
    }

    /// Returns the thread of the log, which changes the disk.
    pub(crate) fn log(&mut self) -> &mut LogThread {
        self.remember_clients();
        self.leader.thread()
    }

    /// Closes a consumer when all its messages have arrived.
    pub(crate) fn disconnect(&mut self, which: usize) {
        self.settle_all();
        self.clients.disconnect(&mut self.leader, which);
    }

    /// Lets a shard handle up to `count` signals.
    pub(crate) fn handle_signals(&mut self, shard: u16, count: usize) {
        for _ in 0..count {
            let Some(result) = self.leader.handle_signal(shard) else {
                return;
            };
            self.clients.handle(&mut self.leader, result);
        }
    }

    /// Writes a checkpoint if all shards have sent their snapshots. See [`Leader::finish_checkpoint`].
    pub(crate) fn finish_checkpoint(&mut self, compacted: u64, meanwhile: u64) {
        self.remember_clients();
        let mut compactions = 0;
        let is_compacted = |segment: &u32| {
            let is_compacted = compacted >> (segment % 64) & 1 == 1;
            compactions += usize::from(is_compacted);
            is_compacted
        };
        if let Some(reclaimed) = self.leader.finish_checkpoint(is_compacted, meanwhile) {
            self.coverage.add("checkpoints", 1);
            self.coverage
                .add("deleted segments", reclaimed.deleted as usize);
            self.coverage.add("compactions", compactions);
            let gathered = std::mem::take(&mut self.leader.gathered);
            self.coverage.add("gathered messages", gathered);
        }
    }

    /// Sets the free bytes of the volume, or removes the limit.
    pub(crate) fn set_free_space(&self, free: Option<u64>) {
        let space = warren_storage::Disk::space(&self.disk).expect("the disk works");
        let used = space.total - space.available;
        self.disk
            .set_capacity(free.map_or(VOLUME, |free| used + free));
    }

    /// Completes all pending work.
    pub(crate) fn settle_all(&mut self) {
        self.set_free_space(None);
        while !self.leader.is_settled() {
            self.remember_clients();
            self.advance();
        }
        self.clients.check_all_confirmed();
    }

    /// Lets each part of the node work.
    fn advance(&mut self) {
        SHARDS
            .into_iter()
            .for_each(|shard| self.leader.propose(shard, true));
        self.leader.work();
        SHARDS
            .into_iter()
            .for_each(|shard| self.handle_signals(shard, usize::MAX));
    }

    /// Starts a node on the disk that the process or a power cut has left after `changes` changes.
    pub(crate) fn after(&mut self, left: FaultyDisk, changes: usize) -> Self {
        let mut known = &self.clients;
        if changes < self.disk.changes() {
            let mut newest_first = self.history.iter().rev();
            let earlier = newest_first.find(|(at, _)| *at <= changes);
            known = &earlier.expect("the history begins with the first change").1;
        }
        let clients = known.clone();
        self.openings += 1 << 20;
        Self {
            coverage: self.coverage.clone(),
            ..Self::start(left, clients, self.segment_len, self.openings)
        }
    }

    /// Checks the messages of a node that starts on this disk.
    pub(crate) fn check_once(&mut self, left: &FaultyDisk, changes: usize) {
        let mut node = self.after(left.restart(), changes);
        while !node.clients.drain(&mut node.leader) {
            node.advance();
        }
        node.clients.check_all_delivered();
        let mut files = node.disk.names();
        files.retain(|name| name.starts_with("wal-"));
        let segments = node.leader.log().retention().segments();
        assert_eq!(files.len(), segments.len(), "unneeded files: {files:?}");
    }

    /// As [`Self::check_once`]. Also checks that a second start finds the same, and one after a power cut during the first.
    pub(crate) fn check(&mut self, left: &FaultyDisk, changes: usize, random: &mut Random) {
        self.check_once(left, changes);
        let once = left.restart();
        let untouched = left.restart();
        let first = shards::state(&once, self.next_options());
        let after = once.at(once.changes()).crash(&mut |_| 0);
        let second = shards::state(&after, self.next_options());
        assert_eq!(second, first, "opened a second time");
        let durable = untouched.crash(&mut |_| 0);
        let state = shards::state(&durable, self.next_options());
        let moment = durable.at(random.below(durable.changes() + 1));
        let again = moment.crash(&mut |outcomes| random.below(outcomes));
        let again = shards::state(&again, self.next_options());
        assert_eq!(again, state, "opened after a power cut while opening");
    }

    /// Checks after all pending work that the log contains exactly the node's state, with the positions of messages.
    pub(crate) fn check_settled(&mut self) {
        self.settle_all();
        let left = self.disk.crash(&mut |_| 0);
        let found = shards::state(&left, self.next_options()).after_new_term();
        let state = self.leader.after_new_term();
        assert_eq!(found, state, "the state after a restart differs");
    }

    pub(crate) fn coverage(&self) -> Coverage {
        let mut coverage = self.coverage.clone();
        self.clients.count_into(&mut coverage);
        coverage
    }
}

fn options(segment_len: u32, epoch_seed: u64) -> Options {
    Options {
        segment_len,
        first_segment_len: segment_len,
        reserve: 0,
        epoch_seed,
        ..Options::default()
    }
}
