//! Takes snapshots of a shard, and restores it from a snapshot and the message log.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use warren_model::command::{
    self, ClaimantChange, Command, EntryError, EntryHeader, FailedRange, Moves, Publish,
    SequenceRange,
};
use warren_model::{Location, Place, QueueId};

use super::admission::Arrival;
use super::claim_window::ClaimWindow;
use super::claimants::Claimants;
use super::deduplication::DeduplicationCache;
use super::keys::{KeyIndex, KeyLabel};
use super::priority_store::PriorityStore;
use super::publish_once::PublishState;
use super::retry_delays::LoggedDelays;
use super::settlement_log::SettlementLog;
use super::shard::Shard;
use super::snapshot::{QueueSnapshot, Reader, Snapshot, SnapshotError};
use super::store::{Body, LoggedMessage, State, Transition};
use super::{Queue, QueueSettings};
use crate::BatchKind;

/// Returns the settings that a queue has right after its create command.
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
                    queue.store.configure_keys(&queue.settings);
                    reader.messages(&head, |priority, message, key| {
                        queue.restore(priority, message, key)
                    })?;
                }
            }
            if !head.keys.is_empty()
                && let Some(features) = &mut queue.features
            {
                features.deduplication_cache =
                    Some(Box::new(DeduplicationCache::restored(head.keys)));
            }
            if !head.delays.is_empty() {
                queue.features.get_or_insert_default().replayed_delays = head.delays;
            }
            if !head.claimants.all.is_empty() || head.claimants.window > 0 {
                queue.claimants = Some(Box::new(Claimants::restored(head.claimants)));
            }
            shard.queues.insert(head.id, Box::new(queue));
        }
        Ok(shard)
    }

    /// Takes a snapshot of the logged state. Most memory is shared with the shard, but chunks with delivered messages
    /// are encoded immediately.
    pub fn snapshot(&self) -> Snapshot {
        let logged = self.queues.values().filter(|queue| queue.settings.logged);
        let queues = logged.map(|queue| queue.share()).collect();
        let mut publishers = self.publishers[BatchKind::Logged as usize].clone();
        // These rejected messages are still in the snapshot, and their rejection may never be committed.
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
        self.move_messages(at, &Moves::decode(payload)?);
        Ok(())
    }

    /// Like [`Self::apply_compaction`], for a decoded record. Ignores references to other shards and to settled messages.
    pub fn move_messages(&mut self, at: Location, moves: &Moves) {
        for moves in moves.0.chunk_by(|(a, _), (b, _)| a.queue == b.queue) {
            let Some(queue) = self.queues.get_mut(&moves[0].0.queue) else {
                continue;
            };
            let moved = moves.iter().filter_map(|(reference, command)| {
                let location = at.part(command.start, command.end - command.start)?;
                Some((reference.sequence, location))
            });
            if let Some(stream) = &mut queue.stream {
                stream.messages.set_location(&moved.collect::<Vec<_>>());
            } else {
                moved.for_each(|(sequence, location)| queue.store.set_location(sequence, location));
            }
        }
    }

    /// Replays a compaction record.
    pub fn replay_compaction(&mut self, at: Location, moves: &Moves) {
        // After a lost entry, a sequence number can belong to another message. The old locations are still valid, because
        // segments are only deleted after a checkpoint.
        if !self.has_lost_entries {
            self.move_messages(at, moves);
        }
    }

    /// Makes a logged queue exist with these settings. Call this during a replay if the entry that created or configured it
    /// may be lost.
    pub fn replay_settings(&mut self, id: QueueId, settings: QueueSettings) {
        if settings.logged {
            self.replay_creation(id).configure(settings, 0);
        }
    }

    fn replay_creation(&mut self, id: QueueId) -> &mut Queue {
        self.queues
            .entry(id)
            .or_insert_with(|| Box::new(Queue::new(id, logged(), 0)))
    }

    /// Replays the entry at `place`. Call this before the first [`Self::handle`].
    ///
    /// # Errors
    /// The entry can't be decoded. The shard may have applied a part of it, and must not be used.
    pub fn replay(&mut self, place: impl Into<Place>, entry: &[u8]) -> Result<(), EntryError> {
        let place = place.into();
        let mut rest = entry;
        let header = EntryHeader::decode(&mut rest)?;
        self.epoch = header.epoch;
        if header.epoch_start {
            self.queues
                .values_mut()
                .for_each(|queue| queue.start_epoch());
        }
        for _ in 0..header.commands {
            self.replay_next(place.at, entry, &mut rest, header.now_ms)?;
        }
        if rest.is_empty() {
            Ok(())
        } else {
            Err(EntryError::Trailing)
        }
    }

    /// Applies the first command in `rest`, which is a suffix of `entry`, and advances `rest` past it.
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

    /// Recovers the intact messages of a corrupt entry. Other commands have no checksum of their own and are skipped.
    ///
    /// Call this during a replay if an entry is corrupt, or with an empty `entry` if it is lost. Acknowledged messages
    /// may then reappear, flagged as redelivered.
    pub fn salvage(&mut self, at: impl Into<Place>, entry: &[u8]) {
        for (publish, location) in command::intact_publishes(at.into(), entry) {
            // Ignore the error: a message with invalid names can't be delivered anyway.
            let _ = self.replay_command(Command::Publish(publish), location, publish.arrival_ms());
        }
        self.has_lost_entries = true;
        for queue in self.queues.values_mut() {
            queue.store.mark_redelivered();
            queue.claimants = None;
        }
    }

    /// Returns how many settled messages are back in each queue, because the replay ignored their settlement after a lost entry.
    pub fn take_undone_settlements(&mut self) -> BTreeMap<QueueId, u64> {
        core::mem::take(&mut self.undone_settlements)
    }

    fn replay_command(
        &mut self,
        command: Command<'_>,
        location: Location,
        time_ms: u64,
    ) -> Result<(), EntryError> {
        let publishers = &mut self.publishers[BatchKind::Logged as usize];
        match command {
            Command::Publish(publish) => self.replay_publish(publish, location, time_ms)?,
            Command::Settle { queue, ranges } if self.has_lost_entries => {
                let undone = self.undone_settlements.entry(queue).or_default();
                for range in ranges {
                    *undone = undone.saturating_add(range.len);
                }
            }
            Command::Failed { .. } | Command::Claimant(..) if self.has_lost_entries => {}
            Command::Claimant(queue, change) => {
                if let Some(queue) = self.queues.get_mut(&queue) {
                    queue.replay_claimant(change);
                }
            }
            Command::Settle { queue, ranges } => {
                if let Some(queue) = self.queues.get_mut(&queue) {
                    ranges.into_iter().for_each(|range| queue.forget(range));
                }
            }
            Command::Create(id) => _ = self.replay_creation(id),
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
                for number in self.replayed_duplicates.take(queue, key) {
                    publishers.set_refused(number, true);
                }
                if let Some(queue) = self.queues.get_mut(&queue) {
                    queue.forget_key(key);
                    // After a lost entry, the sequence number can belong to another message.
                    if !self.has_lost_entries
                        && let Some(first) = sequence
                    {
                        queue.forget(SequenceRange { first, len: 1 });
                    }
                }
            }
            Command::Refuse(number) => publishers.set_refused(number, true),
            Command::Configure(id, settings) => {
                if let Some(queue) = self.queues.get_mut(&id) {
                    queue.configure(settings, 0);
                }
            }
            Command::PostponeExpiry(id, millis) => {
                if let Some(queue) = self.queues.get_mut(&id) {
                    queue.postpone_expiry(millis);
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

    fn replay_publish(
        &mut self,
        publish: Publish<'_>,
        location: Location,
        time_ms: u64,
    ) -> Result<(), EntryError> {
        publish.check_exchange()?;
        let publishers = &mut self.publishers[BatchKind::Logged as usize];
        if let Some(number) = publish.number() {
            if publish.queues().len() == 0 {
                publishers.forget_vhost(number.publisher);
            } else if publishers.record(number, time_ms) != PublishState::New {
                return Ok(());
            }
        }
        for id in publish.queues() {
            let Some(queue) = self.queues.get_mut(&id) else {
                continue;
            };
            let is_new = queue.replay(Arrival {
                publish,
                linked: None,
                body: Body::logged(&publish, location),
                time_ms,
            });
            if publish.is_plain() {
                continue;
            }
            let Some(key) = publish.attributes().deduplication else {
                continue;
            };
            if is_new {
                // The queue had forgotten the key, so rejecting this message must not affect earlier duplicates.
                self.replayed_duplicates.take(id, key);
            } else if let Some(number) = publish.number()
                && let Some(replaced) = self.replayed_duplicates.insert(id, key, number)
            {
                // Assume the evicted duplicate was rejected. A publisher can recover from a false rejection, but not
                // from a false confirm.
                publishers.set_refused(replaced, true);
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

    fn replay_claimant(&mut self, change: ClaimantChange) {
        let claimants = self.claimants.get_or_insert_default();
        match change {
            ClaimantChange::Begin(token, predecessor) => claimants.register(token, predecessor),
            ClaimantChange::End(token) => drop(claimants.remove(token)),
            ClaimantChange::Window(below) => claimants.window = ClaimWindow::replayed(below),
        }
    }

    /// Restores the delivery counts and retry delays of requeued messages.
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
            for sequence in range.first..end {
                delays.insert(sequence, ready_at);
            }
        }
    }

    fn forget_delays(&mut self, range: SequenceRange) {
        if let Some(features) = &mut self.features
            && !features.replayed_delays.is_empty()
        {
            let range = range.first..range.first.saturating_add(range.len);
            features.replayed_delays.remove(range);
        }
    }

    /// Restarts the retry delays that were still running at the end of the log.
    pub(super) fn restore_delays(&mut self) {
        let Some(features) = &mut self.features else {
            return;
        };
        let delays = core::mem::take(&mut features.replayed_delays);
        for (sequence, end) in delays.drain() {
            let Some(position) = self.store.position_of(sequence) else {
                continue;
            };
            let settlements = &mut SettlementLog::default();
            let found =
                self.store
                    .transition(position, State::Ready, Transition::RetryDelay, settlements);
            if let Some(found) = found {
                features.start_retry_delay(end, &found);
            }
        }
    }

    /// Returns the ends of all retry delays by sequence number.
    fn delays(&self) -> LoggedDelays {
        let Some(features) = &self.features else {
            return LoggedDelays::default();
        };
        features
            .retry_delays
            .iter()
            .filter_map(|(end, position)| Some((self.store.sequence_of(position)?, end)))
            .chain(features.replayed_delays.iter())
            .collect()
    }

    /// Removes settled messages.
    fn forget(&mut self, range: SequenceRange) {
        self.forget_delays(range);
        match &mut self.stream {
            None => {
                self.store.forget(range);
                // `sample` normally frees the memory of empty queues, but it doesn't run during a replay.
                self.store.shrink();
            }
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
            claimants: self
                .claimants
                .as_ref()
                .map(|it| it.logged())
                .unwrap_or_default(),
            key_table: self.store.keys().map(KeyIndex::save),
            levels: self.store.share(),
            stream: self.stream.as_ref().map(|stream| stream.messages.share()),
        }
    }

    /// Adds a message from a snapshot, allocating [`FeatureState`](super::feature_state::FeatureState) if the message
    /// can expire.
    fn restore(&mut self, priority: u8, message: LoggedMessage, key: Option<&KeyLabel>) {
        if message.extra.time_ms != 0 && self.features.is_none() {
            self.features = Some(Box::default());
        }
        let position = self.store.restore(priority, message);
        if let Some(key) = key {
            self.store.index(position, key.hash, || key.clone());
        }
    }
}
