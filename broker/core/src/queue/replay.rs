//! Restores a shard from snapshot and log, and takes snapshots.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::admission::Arrival;
use super::deduplication::DeduplicationCache;
use super::priority_store::PriorityStore;
use super::publishers::PublishState;
use super::settlement_log::SettlementLog;
use super::shard::Shard;
use super::snapshot::{QueueSnapshot, Reader, Snapshot, SnapshotError};
use super::store::{Body, LoggedMessage, State, Transition};
use super::{Queue, QueueSettings};
use crate::command::{self, Command, EntryError, EntryHeader, FailedRange, Publish, SequenceRange};
use crate::identity::QueueId;
use crate::location::Location;
use crate::shard_inputs::BatchKind;

/// Settings of a queue after its create command.
fn logged() -> QueueSettings {
    QueueSettings {
        logged: true,
        ..QueueSettings::default()
    }
}

impl Shard {
    /// Restores a shard from a snapshot. The caller replays later entries.
    ///
    /// # Errors
    /// Returns an error if this version cannot read the snapshot.
    pub fn restore(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let mut reader = Reader::new(bytes)?;
        let mut shard = Self::new();
        shard.epoch = reader.epoch();
        shard.publishers[BatchKind::Logged as usize] = reader.take_publishers();
        while let Some(head) = reader.queue()? {
            let mut queue = Queue::new(head.id, head.settings.clone(), 0);
            queue.attached = head.attached;
            match &mut queue.stream {
                Some(stream) => stream.messages = reader.stream(&head)?,
                None => {
                    queue.store =
                        PriorityStore::restored(head.next_sequence, head.redelivered_below);
                    queue.store.set_base_priority(queue.level(None));
                    reader.messages(&head, |priority, message| queue.restore(priority, message))?;
                }
            }
            if let Some(features) = queue.features.as_mut().filter(|_| !head.keys.is_empty()) {
                features.deduplication_cache =
                    Some(Box::new(DeduplicationCache::restored(head.keys)));
            }
            if !head.delays.is_empty() {
                queue.features.get_or_insert_default().replayed_delays = head.delays;
            }
            shard.queues.insert(head.id, Box::new(queue));
        }
        Ok(shard)
    }

    /// Takes a snapshot of the logged state. It shares most memory with the shard.
    pub fn snapshot(&self) -> Snapshot {
        let logged = self.queues.values().filter(|queue| queue.settings.logged);
        let queues = logged.map(|queue| queue.share()).collect();
        let mut publishers = self.publishers[BatchKind::Logged as usize].clone();
        // The snapshot contains these messages, and the later log may not contain their rejection.
        for number in self.outbox.refused_numbers() {
            publishers.set_refused(number, false);
        }
        Snapshot {
            epoch: self.epoch,
            publishers,
            queues,
        }
    }

    /// Updates the locations of messages that the compaction record at `at` contains.
    ///
    /// # Errors
    /// Returns an error if `payload` is not a compaction record.
    pub fn apply_compaction(&mut self, at: Location, payload: &[u8]) -> Result<(), EntryError> {
        let mut in_streams: BTreeMap<QueueId, Vec<(u64, Location)>> = BTreeMap::new();
        command::decode_compaction(payload, |reference, publish| {
            let location = at.part(publish.start as u32, publish.len() as u32);
            let (Some(queue), Some(location)) = (self.queues.get_mut(&reference.queue), location)
            else {
                return;
            };
            if queue.stream.is_some() {
                in_streams
                    .entry(reference.queue)
                    .or_default()
                    .push((reference.sequence, location));
            } else {
                queue.store.set_location(reference.sequence, location);
            }
        })?;
        for (id, mut moved) in in_streams {
            moved.sort_unstable();
            if let Some(stream) = self
                .queues
                .get_mut(&id)
                .and_then(|queue| queue.stream.as_mut())
            {
                stream.messages.set_location(&moved);
            }
        }
        Ok(())
    }

    /// Applies the entry at `at` during a replay, before the first [`Self::handle`].
    ///
    /// # Errors
    /// After [`EntryError::Version`] the shard must not be used. After other errors it has applied all
    /// commands before the invalid one, and the intact messages behind it.
    pub fn replay(&mut self, at: Location, entry: &[u8]) -> Result<(), EntryError> {
        let mut rest = entry;
        let header = EntryHeader::decode(&mut rest)?;
        self.epoch = header.epoch;
        if header.epoch_start {
            self.queues
                .values_mut()
                .for_each(|queue| queue.start_epoch());
        }
        for _ in 0..header.commands {
            let start = entry.len() - rest.len();
            if let Err(error) = self.replay_next(at, entry, &mut rest, header.now_ms) {
                self.salvage(at, entry, start);
                return Err(error);
            }
        }
        if rest.is_empty() {
            Ok(())
        } else {
            Err(EntryError::Trailing)
        }
    }

    /// Applies the first command in `rest`, the end of `entry`, and advances `rest` past it.
    fn replay_next(
        &mut self,
        at: Location,
        entry: &[u8],
        rest: &mut &[u8],
        time_ms: u64,
    ) -> Result<(), EntryError> {
        let start = entry.len() - rest.len();
        let command = command::decode_command(rest)?;
        let len = entry.len() - rest.len() - start;
        let location = at
            .part(start as u32, len as u32)
            .ok_or(EntryError::Truncated)?;
        self.replay_command(command, location, time_ms)
    }

    /// Applies the messages of an entry that match their checksums, from offset `from` on. The other
    /// commands have no checksum of their own, so the shard skips them.
    ///
    /// Call this during a replay if the bytes of the entry have changed on the disk, or with an empty
    /// entry if they are lost. Acknowledged messages can then return, flagged as redelivered.
    pub fn salvage(&mut self, at: Location, entry: &[u8], mut from: usize) {
        while let Some(rest) = entry.get(from..).filter(|rest| !rest.is_empty()) {
            let publish = Publish::decode(rest).ok();
            let intact =
                publish.filter(|publish| publish.has_checksum() && publish.check().is_ok());
            let Some(publish) = intact else {
                from += 1;
                continue;
            };
            if let Some(location) = at.part(from as u32, publish.len() as u32) {
                // A message with invalid names has no queue that could deliver it.
                let _ = self.replay_command(Command::Publish(publish), location, self.now_ms);
            }
            from += publish.len();
        }
        self.has_lost_entries = true;
        for queue in self.queues.values_mut() {
            queue.store.mark_redelivered();
        }
    }

    fn replay_command(
        &mut self,
        command: Command<'_>,
        location: Location,
        time_ms: u64,
    ) -> Result<(), EntryError> {
        let publishers = &mut self.publishers[BatchKind::Logged as usize];
        match command {
            Command::Publish(publish) => {
                publish.check_exchange()?;
                if let Some(number) = publish.number() {
                    if publish.queues().len() == 0 {
                        publishers.forget_vhost(number.publisher);
                    } else if publishers.record(number, time_ms) != PublishState::New {
                        return Ok(());
                    }
                }
                let shared = publish.only_queue().is_none();
                for id in publish.queues() {
                    if let Some(queue) = self.queues.get_mut(&id) {
                        queue.replay(Arrival {
                            publish,
                            body: Body::Log { location, shared },
                            time_ms,
                        });
                    }
                }
            }
            Command::Settle { .. } | Command::Failed { .. } if self.has_lost_entries => {}
            Command::Settle { queue, ranges } => {
                if let Some(queue) = self.queues.get_mut(&queue) {
                    ranges.into_iter().for_each(|range| queue.forget(range));
                }
            }
            Command::Create(id) => {
                self.queues
                    .entry(id)
                    .or_insert_with(|| Box::new(Queue::new(id, logged(), 0)));
            }
            Command::Delete(id) => drop(self.queues.remove(&id)),
            Command::Failed { queue, ranges } => {
                if let Some(queue) = self.queues.get_mut(&queue) {
                    ranges
                        .into_iter()
                        .for_each(|failed| queue.replay_failed(failed));
                }
            }
            Command::ForgetKey {
                queue,
                key,
                sequence,
            } => {
                if let Some(queue) = self.queues.get_mut(&queue) {
                    let cache = queue.deduplication_cache();
                    let duplicates = cache.map(|cache| cache.take_replayed(key));
                    let duplicates = duplicates.into_iter().flatten();
                    duplicates.for_each(|number| publishers.set_refused(number, true));
                    queue.forget_key(key);
                    let sequence = sequence.filter(|_| !self.has_lost_entries);
                    sequence
                        .into_iter()
                        .for_each(|first| queue.forget(SequenceRange { first, len: 1 }));
                }
            }
            Command::Refuse(number) => publishers.set_refused(number, true),
            Command::Configure(id, settings) => {
                if let Some(queue) = self.queues.get_mut(&id) {
                    queue.configure(settings, 0);
                }
            }
            Command::Attach(id) => {
                if let Some(queue) = self.queues.get_mut(&id) {
                    queue.attached = true;
                }
            }
        }
        Ok(())
    }
}

impl Queue {
    fn next_sequence(&self) -> u64 {
        self.stream.as_ref().map_or_else(
            || self.store.next_sequence(),
            |stream| stream.messages.next_offset(),
        )
    }

    /// Updates returned messages.
    fn replay_failed(&mut self, failed: FailedRange) {
        let FailedRange {
            range,
            count,
            ready_at,
        } = failed;
        self.store.raise_count(range, count);
        self.forget_delays(range);
        if ready_at > 0 {
            let delays = &mut self.features.get_or_insert_default().replayed_delays;
            let end = range
                .first
                .saturating_add(range.len)
                .min(self.store.next_sequence());
            delays.extend((range.first..end).map(|sequence| (sequence, ready_at)));
        }
    }

    fn forget_delays(&mut self, range: SequenceRange) {
        if let Some(features) = &mut self.features
            && !features.replayed_delays.is_empty()
        {
            let range = range.first..range.first.saturating_add(range.len);
            let delays = &mut features.replayed_delays;
            delays.extract_if(range, |_, _| true).for_each(drop);
        }
    }

    /// Defers the messages whose retry delay had not ended when the log did.
    pub(super) fn restore_delays(&mut self) {
        let Some(features) = &mut self.features else {
            return;
        };
        let delays = core::mem::take(&mut features.replayed_delays);
        if self.settings.ordering_key.is_some() {
            // Later messages with the same key would overtake the delayed one, because the key is not known yet.
            return;
        }
        for (sequence, end) in delays {
            let Some(position) = self.store.position_of(sequence) else {
                continue;
            };
            let deferred = Transition::Deferred { redelivered: true };
            let settlements = &mut SettlementLog::default();
            let found = self
                .store
                .transition(position, State::Ready, deferred, settlements);
            if found.is_some() {
                features.returning.insert(end, position);
            }
        }
    }

    /// Returns the ends of all retry delays by sequence number.
    fn delays(&self) -> BTreeMap<u64, u64> {
        let Some(features) = &self.features else {
            return BTreeMap::new();
        };
        let returning = features.returning.iter();
        let returning =
            returning.filter_map(|(end, position)| Some((self.store.sequence_of(position)?, end)));
        returning.chain(features.replayed_delays.clone()).collect()
    }

    /// Removes settled messages.
    fn forget(&mut self, range: SequenceRange) {
        self.forget_delays(range);
        match &mut self.stream {
            None => self.store.forget(range),
            Some(stream) => stream.messages.forget(range),
        }
    }

    fn share(&self) -> QueueSnapshot {
        let deduplication_cache = self
            .features
            .as_ref()
            .and_then(|features| features.deduplication_cache.as_ref());
        QueueSnapshot {
            id: self.id,
            attached: self.attached,
            next_sequence: self.next_sequence(),
            redelivered_below: self.store.redelivered_below(),
            settings: QueueSettings::clone(&self.settings),
            keys: deduplication_cache
                .map(|deduplication_cache| deduplication_cache.logged())
                .unwrap_or_default(),
            delays: self.delays(),
            levels: self.store.share(),
            stream: self.stream.as_ref().map(|stream| stream.messages.share()),
        }
    }

    /// Adds a message of a snapshot. A message with an expiration needs [`FeatureState`].
    fn restore(&mut self, priority: u8, message: LoggedMessage) {
        if message.extra.time_ms != 0 && self.features.is_none() {
            self.features = Some(Box::default());
        }
        self.store.restore(priority, message);
    }
}
