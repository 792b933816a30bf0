//! Builds a shard's log entries and applies them once they are committed.

use alloc::vec::Vec;

use warren_model::command::{self, Entry, EntryHeader};
use warren_model::{Location, QueueId};

use super::{Shard, ShardContext};
use crate::BatchKind;
use crate::body_reader::BodyReader;
use crate::event::ShardOutput;
use crate::input::PublishBatch;
use crate::outbox::CommittedStep;

impl Shard {
    /// Returns true if a client is waiting on a command that is not in an entry yet. Settlements alone are not urgent.
    pub fn has_urgent(&self) -> bool {
        self.epoch_starts || self.outbox.has_urgent()
    }

    /// Returns true if all commands are committed.
    pub fn is_flushed(&self) -> bool {
        self.outbox.is_empty() && !self.epoch_starts
    }

    /// Size in bytes of the commands waiting for [`Self::take_entry`].
    pub fn waiting_bytes(&self) -> usize {
        self.outbox.waiting_bytes()
    }

    /// Size in bytes of the transient publishes that are queued behind a commit to preserve ordering. These cannot be
    /// paged out.
    pub fn deferred_bytes(&self) -> usize {
        self.outbox.deferred_bytes()
    }

    /// Takes the next entry to append to the log, or `None` if there is nothing to write.
    ///
    /// `now_ms` is in milliseconds since the Unix epoch. Entries must be committed in the order they were taken.
    pub fn take_entry(&mut self, now_ms: u64) -> Option<Entry> {
        if !self.outbox.is_filling() && !self.epoch_starts {
            return None;
        }
        let epoch_start = core::mem::take(&mut self.epoch_starts);
        let now_ms = now_ms.max(self.now_ms);
        Some(self.outbox.take_entry(EntryHeader {
            commands: 0,
            epoch_start,
            now_ms,
            epoch: self.epoch,
        }))
    }

    /// Applies the oldest in-flight entry now that it is committed, along with the inputs queued behind it. `at` is the
    /// location of the entry's payload.
    pub fn committed(&mut self, at: Location, bodies: &mut dyn BodyReader, out: &mut ShardOutput) {
        let mut shard_context = ShardContext { bodies, out };
        let (time_ms, due) = self.outbox.committed();
        for due in due {
            match due {
                CommittedStep::Batch(batch, start) => {
                    let at = at.part(start, batch.commands.len() as u32);
                    self.cache(&batch, at);
                    self.apply_batch(batch, at, time_ms, &mut shard_context);
                }
                CommittedStep::Deferred(input) => self.perform(input, &mut shard_context),
                CommittedStep::PublishOutcome(outcome) => {
                    self.report_outcome(outcome, &mut shard_context)
                }
            }
        }
        self.message_cache.trim();
    }

    /// Caches the messages of a committed batch, unless all its queues have since been deleted.
    fn cache(&mut self, batch: &PublishBatch, at: Option<Location>) {
        if self.first_queue(batch).is_none() {
            return;
        }
        if let Some(at) = at {
            self.message_cache.push(at, batch.commands.clone());
        }
        for message in &batch.linked {
            if let Some(at) = message.location() {
                self.message_cache.push(at, message.command().clone());
            }
        }
    }

    /// Logs settlements, delivery counts and rejected publishes of a queue.
    pub(super) fn log_settled(&mut self, id: QueueId) {
        if self.settlements.is_empty() {
            return;
        }
        self.outcome_waits |= self.settlements.is_awaited();
        for (kind, number) in self.settlements.refused_numbers() {
            self.publishers[*kind as usize].set_refused(*number, true);
            if *kind == BatchKind::Logged {
                self.outbox
                    .push_command(false, |commands| command::encode_refuse(*number, commands));
                // Keep this in one entry with the settlement, so that after a restart the publish counts as rejected if
                // and only if its message is not in the queue.
                self.outbox.join_commands(true);
            }
        }
        for refused_keys in self.settlements.refused_keys() {
            let sequence = refused_keys.message.map(|(sequence, _)| sequence);
            self.outbox.push_command(false, |commands| {
                command::encode_forget_key(id, refused_keys.key, sequence, commands)
            });
            self.outcome.refused_keys.push((id, *refused_keys));
        }
        self.settlements.drain_failed(|ranges| {
            self.outbox.push_command(false, |commands| {
                command::encode_failed(id, ranges, commands)
            });
        });
        self.settlements.drain_settled(|ranges| {
            self.outbox.push_command(false, |commands| {
                command::encode_settle(id, ranges, commands)
            });
        });
        self.settlements.clear();
        self.outbox.join_commands(false);
    }

    /// Logs an urgent command: one whose commit a client is waiting for.
    pub(super) fn log_command(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.outbox.push_command(true, write);
    }
}
