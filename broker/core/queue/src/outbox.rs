//! Buffers commands on their way to the message log, and the inputs that must wait for them.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_model::QueueId;
use warren_model::command::{Entry, EntryHeader, PublishNumber};
use warren_model::limits::ENTRY_BYTES;
use warren_model::spare_capacity::SpareCapacity;

use super::input::{PublishBatch, Receipt, ShardInput};
use super::settlement_log::RefusedKey;
use crate::limits::ENTRY_COMMANDS;

/// Part of the next log entry, or work queued behind it.
#[derive(Debug)]
enum PendingStep {
    /// Publishes, which are applied after their commit.
    Batch(PublishBatch),
    /// Commands that need no work after their commit. `urgent` is set if a client waits for the
    /// commit of one of them.
    Commands {
        commands: Vec<u8>,
        count: u32,
        urgent: bool,
    },
    /// An input that is not logged and waits for earlier ones.
    Deferred(ShardInput),
    /// The outcome of publishes, which waits for the commit of earlier commands.
    PublishOutcome(PublishOutcome),
}

/// A step to apply after the commit of an entry.
#[derive(Debug)]
pub(super) enum CommittedStep {
    /// Publishes and their offset in the entry.
    Batch(PublishBatch, u32),
    /// A deferred input.
    Deferred(ShardInput),
    /// The outcome of earlier publishes.
    PublishOutcome(PublishOutcome),
}

/// Outcome of a batch with rejected messages. Publishers are notified only once the rejections are committed, because
/// until then a restart could undo them.
#[derive(Debug, Default)]
pub(super) struct PublishOutcome {
    pub(super) receipts: Vec<Receipt>,
    /// Indexes of rejected publishes in the batch, ascending.
    pub(super) refused: Vec<u32>,
    pub(super) refused_keys: Vec<(QueueId, RefusedKey)>,
}

impl PendingStep {
    fn len(&self) -> usize {
        match self {
            Self::Batch(batch) => batch.size(),
            Self::Commands { commands, .. } => commands.len(),
            Self::Deferred(_) | Self::PublishOutcome(_) => 0,
        }
    }

    /// Returns true if the step adds no bytes to an entry.
    fn is_free(&self) -> bool {
        matches!(self, Self::Deferred(_) | Self::PublishOutcome(_))
    }

    fn is_urgent(&self) -> bool {
        !matches!(self, Self::Commands { urgent: false, .. })
    }
}

/// A shard's uncommitted steps, in order.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    filling: VecDeque<PendingStep>,
    /// Total length of the commands in `filling`.
    waiting_bytes: usize,
    /// Total size of the transient publishes in `filling` and `in_flight`.
    deferred_bytes: usize,
    /// Number of urgent steps in `filling`.
    urgent: usize,
    /// Entries in flight, with their timestamps.
    in_flight: VecDeque<(u64, Vec<CommittedStep>)>,
    /// Number of steps in `filling` and `in_flight` that have not taken effect yet.
    unapplied: usize,
    /// While set, new commands go into the same entry as the previous one.
    joins: bool,
}

impl Outbox {
    /// Returns true if all steps are committed.
    pub(super) fn is_empty(&self) -> bool {
        self.filling.is_empty() && self.in_flight.is_empty()
    }

    /// Returns the publish numbers of rejected messages that stay in their queues until the rejection is committed.
    pub(super) fn refused_numbers(&self) -> impl Iterator<Item = PublishNumber> {
        let filling = self.filling.iter().filter_map(|step| match step {
            PendingStep::PublishOutcome(outcome) => Some(outcome),
            _ => None,
        });
        let in_flight =
            self.in_flight
                .iter()
                .flat_map(|(_, due)| due)
                .filter_map(|step| match step {
                    CommittedStep::PublishOutcome(outcome) => Some(outcome),
                    _ => None,
                });
        let outcomes = in_flight.chain(filling);
        outcomes.flat_map(|outcome| {
            outcome
                .refused_keys
                .iter()
                .filter_map(|(_, key)| key.number)
        })
    }

    /// Returns true if steps wait for the next entry.
    pub(super) fn is_filling(&self) -> bool {
        !self.filling.is_empty()
    }

    /// Returns true if new inputs must wait for earlier steps.
    pub(super) fn has_unapplied(&self) -> bool {
        self.unapplied > 0
    }

    /// Returns true if a client waits for a step that is not in an entry yet.
    pub(super) fn has_urgent(&self) -> bool {
        self.urgent > 0
    }

    /// Bytes that are not in an entry yet.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Bytes of transient publishes that wait for the commit of earlier steps.
    pub(super) fn deferred_bytes(&self) -> usize {
        self.deferred_bytes
    }

    /// Adds publishes to log.
    pub(super) fn push_batch(&mut self, batch: PublishBatch) {
        self.unapplied += 1;
        self.push(PendingStep::Batch(batch));
    }

    /// Defers an input until all earlier steps have taken effect.
    pub(super) fn defer(&mut self, input: ShardInput) {
        self.unapplied += 1;
        if let ShardInput::Publish(batch) = &input {
            self.deferred_bytes += batch.size();
        }
        match self.in_flight.back_mut() {
            Some((_, due)) if self.filling.is_empty() => due.push(CommittedStep::Deferred(input)),
            _ => self.push(PendingStep::Deferred(input)),
        }
    }

    /// While `joins` is set, keeps new commands in the same entry as the previous one, so that a crash can't separate
    /// them.
    pub(super) fn join_commands(&mut self, joins: bool) {
        self.joins = joins;
    }

    /// Adds a command that needs no work after its commit. Consecutive commands share a step until
    /// it reaches [`ENTRY_BYTES`].
    pub(super) fn push_command(&mut self, urgent: bool, write: impl FnOnce(&mut Vec<u8>)) {
        if let Some(PendingStep::Commands {
            commands,
            count,
            urgent: waited_for,
        }) = self.filling.back_mut()
            && (self.joins || commands.len() < ENTRY_BYTES)
        {
            let before = commands.len();
            write(commands);
            *count += 1;
            self.waiting_bytes += commands.len() - before;
            self.urgent += usize::from(urgent && !*waited_for);
            *waited_for |= urgent;
        } else {
            let mut commands = Vec::new();
            write(&mut commands);
            self.push(PendingStep::Commands {
                commands,
                count: 1,
                urgent,
            });
        }
    }

    /// Adds an outcome to report after the commit of all earlier commands.
    pub(super) fn push_outcome(&mut self, outcome: PublishOutcome) {
        self.unapplied += 1;
        match self.in_flight.back_mut() {
            Some((_, due)) if self.filling.is_empty() => {
                due.push(CommittedStep::PublishOutcome(outcome));
            }
            _ => self.push(PendingStep::PublishOutcome(outcome)),
        }
    }

    fn push(&mut self, step: PendingStep) {
        self.waiting_bytes += step.len();
        self.urgent += usize::from(step.is_urgent());
        self.filling.push_back(step);
    }

    /// Takes the next entry.
    pub(super) fn take_entry(&mut self, header: EntryHeader) -> Entry {
        let mut entry = Entry::new(header);
        let mut due = Vec::new();
        // Linked messages count, because the entry may have to store them.
        let mut size = 0;
        while let Some(step) = self.filling.pop_front_if(|step| {
            let has_room = size < ENTRY_BYTES && entry.command_count() < ENTRY_COMMANDS;
            has_room || step.is_free()
        }) {
            let len = step.len();
            self.waiting_bytes -= len;
            self.urgent -= usize::from(step.is_urgent());
            match step {
                PendingStep::Batch(batch) => {
                    let offset =
                        entry.push(batch.commands.clone(), batch.count, batch.linked.clone());
                    due.push(CommittedStep::Batch(batch, offset));
                    size += len;
                }
                PendingStep::Commands {
                    commands, count, ..
                } => {
                    entry.push(Bytes::from(commands), count, Vec::new());
                    size += len;
                }
                PendingStep::Deferred(input) => due.push(CommittedStep::Deferred(input)),
                PendingStep::PublishOutcome(outcome) => {
                    due.push(CommittedStep::PublishOutcome(outcome));
                }
            }
        }
        self.filling.release_spare();
        self.in_flight.push_back((header.now_ms, due));
        entry
    }

    /// Removes the oldest entry in flight and returns its timestamp and steps.
    pub(super) fn committed(&mut self) -> (u64, Vec<CommittedStep>) {
        debug_assert!(!self.in_flight.is_empty(), "a commit without an entry");
        let (now_ms, due) = self.in_flight.pop_front().unwrap_or_default();
        self.unapplied -= due.len();
        for step in &due {
            if let CommittedStep::Deferred(ShardInput::Publish(batch)) = step {
                self.deferred_bytes -= batch.size();
            }
        }
        (now_ms, due)
    }
}
