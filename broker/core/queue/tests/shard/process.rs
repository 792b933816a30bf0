//! A shard with its log, and the entries that are on their way there.

use std::collections::VecDeque;

use warren_model::command::{Attributes, Entry, PublishHead, add_checksum};
use warren_model::{Location, QueueId};
use warren_queue::{Shard, ShardInput, ShardOutput, Snapshot};

use crate::memory_log::{Checkpoint, Kind, Log, Point};

/// `E` is the part of the model that an entry contains.
#[derive(Default)]
pub(crate) struct Process<E> {
    pub(crate) shard: Shard,
    pub(crate) log: Log,
    pub(crate) in_flight: VecDeque<(Entry, E)>,
}

impl<E: Default> Process<E> {
    pub(crate) fn handle(&mut self, input: ShardInput) -> ShardOutput {
        let mut output = ShardOutput::default();
        self.shard.handle(input, &mut self.log, &mut output);
        self.shard.assert_invariants();
        output
    }

    pub(crate) fn tick(&mut self, now_ms: u64) -> ShardOutput {
        let mut output = ShardOutput::default();
        self.shard.tick(now_ms, &mut self.log, &mut output);
        self.shard.assert_invariants();
        output
    }

    /// Takes an entry from the shard, and `filling` for it. Returns false if there is none.
    pub(crate) fn take_entry(&mut self, now_ms: u64, filling: &mut E) -> bool {
        let Some(entry) = self.shard.take_entry(now_ms) else {
            return false;
        };
        assert_eq!(
            self.shard.waiting_bytes(),
            0,
            "a small entry contains all waiting commands"
        );
        let entry = (entry, std::mem::take(filling));
        self.in_flight.push_back(entry);
        true
    }

    /// Writes the oldest entry in flight to the log.
    pub(crate) fn write(&mut self) -> Option<(Location, E)> {
        let (entry, model) = self.in_flight.pop_front()?;
        Some((self.log.append_entry(entry), model))
    }

    /// Reports a written entry to the shard.
    pub(crate) fn committed(&mut self, at: Location) -> ShardOutput {
        let mut output = ShardOutput::default();
        self.shard.committed(at, &mut self.log, &mut output);
        self.shard.assert_invariants();
        output
    }

    /// Writes a snapshot that was taken at `point`. Deletes obsolete segments and compacts others.
    pub(crate) fn write_checkpoint(&mut self, snapshot: &Snapshot, point: Point) {
        if let Some((at, payload)) = self.log.write_checkpoint(snapshot, point) {
            let moved = self.shard.apply_compaction(at, &payload);
            moved.expect("a valid compaction record");
        }
    }

    /// Returns a snapshot of the shard at the end of the log.
    pub(crate) fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            point: self.log.end(),
            bytes: self.shard.snapshot().encode(),
        }
    }

    /// Kills the process. Entries in flight are lost. The replay starts up to `earlier` records too early.
    pub(crate) fn restart(&mut self, earlier: usize) {
        self.shard = self.recovered(self.log.checkpoint.as_ref(), earlier);
        self.in_flight.clear();
    }

    /// Replays the log after a checkpoint.
    pub(crate) fn recovered(&self, checkpoint: Option<&Checkpoint>, earlier: usize) -> Shard {
        let mut shard = checkpoint.map_or_else(Shard::new, |checkpoint| {
            Shard::restore(&checkpoint.bytes).expect("a valid snapshot")
        });
        let covered = checkpoint.map_or_else(Point::default, |checkpoint| checkpoint.point);
        let start = covered.records.saturating_sub(earlier);
        let start = start.max(self.log.first_possible()).min(covered.records);
        for record in &self.log.records[start..] {
            let replayed = match record.kind {
                Kind::Entry(index) if index <= covered.entries => continue,
                Kind::Entry(_) => shard.replay(record.at, &record.payload),
                Kind::Compaction => shard.apply_compaction(record.at, &record.payload),
            };
            replayed.expect("a shard can read its own records");
        }
        shard.assert_invariants();
        shard
    }
}

/// Appends the publish of a message whose body is its number.
pub(crate) fn encode_publish(
    id: u64,
    queues: impl Iterator<Item = QueueId>,
    attributes: Attributes<'_>,
    commands: &mut Vec<u8>,
) {
    let head = PublishHead {
        exchange_len: 0,
        routing_key_len: 0,
        header_len: 0,
        body_len: 8,
        attributes,
    };
    let start = commands.len();
    head.encode(queues, commands);
    commands.extend_from_slice(&id.to_be_bytes());
    add_checksum(commands, start);
}
