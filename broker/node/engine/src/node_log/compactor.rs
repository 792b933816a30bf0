//! Executes a [`CompactionPlan`] by rewriting its messages at the end of the log.
//!
//! ```text
//! read messages ─▶ announce the record to all shards ─▶ append ─▶ commit ─▶ each shard updates its locations
//! ```
//!
//! A compaction record belongs to all shards, which apply it at different times. A checkpoint may begin meanwhile, because a
//! full log waits for one. Its snapshots then name both copies of a shared message, and keep both segments. Such a record lies
//! behind the checkpoint's replay position, so a restart applies it to all shards again.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::{debug, error};
use warren_budget::{Charge, Class};
use warren_model::Location;
use warren_model::command::{MovedMessage, Moves, REFERENCE_LEN, encode_compaction};
use warren_platform::{blocking, logging};
use warren_queue::{CompactionPlan, LiveRecord};
use warren_resources::alarms::Alarms;
use warren_storage::{LogHandle, ReadError};
use warren_telemetry::metrics::Metrics;

use crate::limits::{COMPACTION_BYTES, COMPACTION_RECORDS};
use crate::mailbox::signal::{Compaction, ShardSignal};
use crate::node_log::loader::start_reads;
use crate::node_log::log::compaction_record;
use crate::node_log::repair::LogRepair;

/// Writes compaction records.
#[derive(Clone)]
pub struct Compactor {
    /// Appends the compaction records to the message log.
    pub log: LogHandle,
    /// Reads the messages and verifies their checksums. Compaction skips corrupt ones instead of repairing them.
    pub repair: LogRepair,
    /// The channels to the shards with queues.
    pub shards: Vec<UnboundedSender<ShardSignal>>,
    /// Provides the memory budget that compaction plans and records are charged to.
    pub alarms: Arc<Alarms>,
    /// Counts the bytes that compaction writes.
    pub metrics: Metrics,
}

impl Compactor {
    /// Writes the records of a plan. Returns their locations when all shards have applied them.
    pub(crate) async fn run(self, mut plan: CompactionPlan) -> Vec<Location> {
        let in_flight = Arc::new(Semaphore::new(COMPACTION_RECORDS));
        let (applied, mut locations) = mpsc::unbounded_channel();
        while let Some(messages) = plan.next_record(COMPACTION_BYTES) {
            // A large message waits until the earlier records have freed their memory.
            let bytes = payload_len(&messages);
            let permits = (bytes / COMPACTION_BYTES).clamp(1, COMPACTION_RECORDS) as u32;
            let Ok(permit) = Arc::clone(&in_flight).acquire_many_owned(permits).await else {
                break;
            };
            let Some(memory) = self.reserve(bytes) else {
                debug!(
                    bytes,
                    "no memory for a compaction record; its messages stay in place"
                );
                continue;
            };
            let compactor = self.clone();
            let applied = applied.clone();
            let write = move || compactor.write(&messages, applied, permit, memory);
            match blocking::run(write).await {
                Ok(Ok(())) => {}
                Err(error) => end_process(&error.into()),
                Ok(Err(error)) => end_process(&error),
            }
        }
        drop(applied);
        let mut records = Vec::new();
        while let Some(at) = locations.recv().await {
            self.metrics.log_compacted(at.len.into());
            records.push(at);
        }
        records
    }

    /// Reserves memory for a record of `bytes`: the payload, plus a second copy of the messages while they are read or placed.
    fn reserve(&self, bytes: usize) -> Option<Charge> {
        let memory = 2 * bytes as u64;
        // Small records may use the safety margin. Otherwise a node that is low on memory could never free disk space.
        if bytes <= 2 * COMPACTION_BYTES {
            self.alarms.budget.try_charge(Class::Essential, memory)
        } else {
            self.alarms.budget.try_charge(Class::Tasks, memory)
        }
    }

    /// Reads messages and appends them as one record. Blocks on disk I/O and on the log's write queue.
    fn write(
        &self,
        messages: &[LiveRecord],
        applied: UnboundedSender<Location>,
        permit: OwnedSemaphorePermit,
        memory: Charge,
    ) -> anyhow::Result<()> {
        let Some(payload) = self.payload(messages)? else {
            return Ok(());
        };
        let moves = Moves::decode(&payload)?;
        let record = match compaction_record(payload) {
            Ok(record) => record,
            Err(error) => {
                error!(%error, "cannot rewrite a message during compaction; keeping its segment");
                return Ok(());
            }
        };
        let compaction = Arc::new(Compaction::new(moves, applied, permit, memory));
        // Shards and the log stop only when the node stops.
        for shard in &self.shards {
            let _ = shard.send(ShardSignal::Compact(Arc::clone(&compaction)));
        }
        let _ = self.log.append(record);
        Ok(())
    }

    /// Returns the payload of a compaction record, or `None` if no message is readable.
    fn payload(&self, messages: &[LiveRecord]) -> Result<Option<Bytes>, ReadError> {
        let locations = messages.iter().map(|message| message.location).collect();
        start_reads(self.repair.reader(), locations);
        let mut commands = Vec::with_capacity(messages.len());
        for message in messages {
            // Skip unreadable messages. A corrupt one stays in its segment until the scrubber or a delivery repairs it, because
            // repairing here could block on other nodes. A later checkpoint may also have deleted the segment of a message that
            // is no longer queued.
            if let Some(command) = self.repair.read(message.location)? {
                commands.push((message, command));
            }
        }
        if commands.is_empty() {
            return Ok(None);
        }
        let moved = commands.iter().map(|(message, command)| MovedMessage {
            references: &message.references,
            from: command.place,
            command: &command.bytes,
        });
        let mut payload = Vec::with_capacity(payload_len(messages));
        encode_compaction(moved, &mut payload);
        Ok(Some(Bytes::from(payload)))
    }
}

/// Returns the length of the compaction record for these messages. The record and each message begin with a count.
fn payload_len(messages: &[LiveRecord]) -> usize {
    let count = size_of::<u32>();
    let lengths = messages.iter().map(|message| {
        count + message.references.len() * REFERENCE_LEN + message.location.len as usize
    });
    count + lengths.sum::<usize>()
}

fn end_process(error: &anyhow::Error) -> ! {
    error!(
        error = format!("{error:#}"),
        "a compaction failed; ending the process"
    );
    logging::abort()
}
