//! Rebuilds the topology and the shards from the log.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::Context;
use tracing::error;
use warren_config::{Config, DefaultQueueType, LimitsConfig};
use warren_model::command::{Moves, intact_publishes};
use warren_model::{Location, Place, ShardId};
use warren_queue::{BodyReader, DeleteConditions, Shard, ShardInput, ShardOutput};
use warren_topology::limits::TopologyLimits;
use warren_topology::{Change, QueueRecord, QueueType, Topology};

use crate::limits::SHARDS;
use crate::node_log::replay::LogReplay;

/// The topology and the shards as recorded in the log.
pub struct RecoveredState {
    /// Virtual hosts, users, exchanges, queues and bindings.
    pub topology: Topology,
    /// The topology before the replay.
    empty_topology: Topology,
    /// The messages of all queues.
    pub shards: BTreeMap<ShardId, Shard>,
    /// Number of corrupt log ranges that replay skipped.
    pub corrupt_parts: u64,
    /// Whether a topology change, such as a queue declaration, was lost.
    has_lost_changes: bool,
    /// Milliseconds by which [`Self::lead`] postpones the expiry of messages.
    pub expiry_pause_ms: u64,
}

impl RecoveredState {
    /// Creates the state of an empty node. `memory_limit` is the process limit in bytes, and `has_others` says whether another
    /// node could become the leader.
    pub fn empty(limits: &LimitsConfig, memory_limit: u64, has_others: bool) -> Self {
        let mut topology = Topology::new(SHARDS, topology_limits(limits, memory_limit));
        if has_others {
            topology = topology.with_all_messages_logged();
        }
        Self::before_replay(topology)
    }

    fn before_replay(topology: Topology) -> Self {
        Self {
            empty_topology: topology.clone(),
            topology,
            shards: (1..=SHARDS.get())
                .map(|id| (ShardId(id), Shard::new()))
                .collect(),
            corrupt_parts: 0,
            has_lost_changes: false,
            expiry_pause_ms: 0,
        }
    }

    /// Sets the node's queue defaults, before the replay. [`Self::lead`] also applies the consumer timeout to recovered queues.
    pub fn with_queue_defaults(self, config: &Config) -> Self {
        let queue_type = match config.default_queue_type {
            DefaultQueueType::Classic => QueueType::Classic,
            DefaultQueueType::Quorum => QueueType::Quorum,
            DefaultQueueType::Stream => QueueType::Stream,
        };
        let topology = self
            .topology
            .with_consumer_timeout(config.consumer_timeout())
            .with_default_queue_type(queue_type);
        Self::before_replay(topology)
    }

    fn shard(&mut self, shard: ShardId) -> anyhow::Result<&mut Shard> {
        self.shards.get_mut(&shard).with_context(|| {
            format!(
                "unknown shard {}: the data was written with more than {SHARDS} shards",
                shard.0
            )
        })
    }

    /// Continues after a lost entry of `shard`, or of any shard, keeping the intact messages in `salvage`.
    fn lose(&mut self, shard: Option<ShardId>, place: Place, salvage: &[u8]) {
        let is_affected = |id| shard.is_none_or(|shard| shard == id);
        self.has_lost_changes |= is_affected(ShardId::METADATA);
        // The entry may have created a queue or removed its TTL. Without that change, later messages would be dropped too.
        for queue in self.topology.queues() {
            if is_affected(queue.shard)
                && let Some(state) = self.shards.get_mut(&queue.shard)
            {
                state.replay_settings(queue.id, self.topology.settings(queue));
            }
        }
        for (id, state) in &mut self.shards {
            if is_affected(*id) {
                state.salvage(place, salvage);
            }
        }
    }

    /// Ends the replay and reconciles the shards with the topology. A crash may have happened after
    /// a queue was recorded in the topology and before it was created in its shard.
    pub fn lead(&mut self, bodies: &mut dyn BodyReader) {
        let mut output = ShardOutput::default();
        for (id, shard) in &mut self.shards {
            for (queue, returned) in shard.take_undone_settlements() {
                if let Some(queue) = self.topology.queue_by_id(queue) {
                    error!(
                        vhost = &*queue.vhost,
                        queue = &*queue.name,
                        returned,
                        "messages that left this queue after a lost record are back in it. If that exceeds a drop-head length \
                         limit, the queue drops its oldest messages"
                    );
                }
            }
            shard.become_leader();
            if self.expiry_pause_ms > 0 {
                shard.postpone_expiry(self.expiry_pause_ms);
            }
            let orphans = shard.queue_ids().filter(|queue| {
                self.topology
                    .queue_by_id(*queue)
                    .is_none_or(|record| record.shard != *id)
            });
            for queue in orphans.collect::<Vec<_>>() {
                if self.has_lost_changes
                    && let Some(kind) = shard.queue_kind(queue)
                {
                    self.topology.restore_queue(queue, *id, kind);
                    continue;
                }
                let delete = ShardInput::Delete {
                    queue,
                    conditions: DeleteConditions::default(),
                    request: 0,
                };
                shard.handle(delete, bodies, &mut output);
            }
        }
        for queue in self.topology.queues() {
            if let Some(shard) = self.shards.get_mut(&queue.shard) {
                shard.handle(create(queue, &self.topology), bodies, &mut output);
            }
        }
    }
}

impl LogReplay for RecoveredState {
    fn reset(&mut self) {
        *self = Self::before_replay(self.empty_topology.clone());
    }

    fn snapshot(&mut self, shard: ShardId, bytes: &[u8]) -> anyhow::Result<()> {
        if shard == ShardId::METADATA {
            return Ok(self.topology.replay(bytes)?);
        }
        *self.shard(shard)? = Shard::restore(bytes)?;
        Ok(())
    }

    fn entry(&mut self, shard: ShardId, at: Place, bytes: &[u8]) -> anyhow::Result<()> {
        if shard == ShardId::METADATA {
            return Ok(self.topology.replay(bytes)?);
        }
        Ok(self.shard(shard)?.replay(at, bytes)?)
    }

    fn compaction(&mut self, at: Location, bytes: &[u8]) -> anyhow::Result<()> {
        let moves = Moves::decode(bytes)?;
        for shard in self.shards.values_mut() {
            shard.replay_compaction(at, &moves);
        }
        Ok(())
    }

    fn corrupt(&mut self, shard: Option<ShardId>, place: Place, bytes: &[u8]) {
        error!(
            at = ?place.at,
            "part of the message log is corrupt, and no other node has a copy; continuing without it"
        );
        self.corrupt_parts += 1;
        self.lose(shard, place, bytes);
    }

    fn quarantined(&mut self, shard: ShardId, place: Place, bytes: &[u8]) {
        // The bug that poisons this record could be in a decoder.
        let report = AssertUnwindSafe(|| match shard {
            ShardId::METADATA => report_skipped_changes(bytes),
            _ => report_skipped_messages(&self.topology, place, bytes),
        });
        if !catch_unwind(report).unwrap_or(false) {
            error!("skipping a quarantined record whose contents can't be fully listed");
        }
        self.lose(Some(shard), place, &[]);
    }
}

/// Logs the changes in a quarantined entry of the topology. Returns false if it can't decode them all.
fn report_skipped_changes(mut entry: &[u8]) -> bool {
    while let Ok((change, len)) = Change::decode(entry) {
        // `Debug` redacts passwords.
        error!(?change, "skipping a quarantined change to the definitions");
        entry = &entry[len..];
    }
    entry.is_empty()
}

/// Logs how many messages each queue loses with a quarantined entry of a shard. Returns false if there may be others.
fn report_skipped_messages(topology: &Topology, place: Place, entry: &[u8]) -> bool {
    let mut counts = BTreeMap::<_, u64>::new();
    for (publish, _) in intact_publishes(place, entry) {
        for queue in publish.queues() {
            *counts.entry(queue).or_default() += 1;
        }
    }
    for (queue, messages) in counts {
        if let Some(queue) = topology.queue_by_id(queue) {
            error!(
                vhost = &*queue.vhost,
                queue = &*queue.name,
                messages,
                "skipping the messages of a quarantined record"
            );
        }
    }
    // A shard without queues only decodes the entry.
    Shard::new().replay(place, entry).is_ok()
}

/// Returns the input that creates a queue in its shard.
pub(crate) fn create(queue: &QueueRecord, topology: &Topology) -> ShardInput {
    ShardInput::Create {
        queue: queue.id,
        settings: topology.settings(queue),
    }
}

/// Returns the limits that the topology enforces. `memory_limit` is the process limit in bytes.
pub(crate) fn topology_limits(config: &LimitsConfig, memory_limit: u64) -> TopologyLimits {
    TopologyLimits {
        memory_bytes: config.topology_bytes.unwrap_or(memory_limit / 4),
        queues: config.vhost_queues,
        exchanges: config.vhost_exchanges,
        bindings: config.vhost_bindings,
        matching_bindings: config.exchange_bindings,
        vhosts: config.vhosts,
        users: config.users,
        permissions: config.permissions,
        policies: config.vhost_policies,
        user_connections: config.user_connections,
        user_channels: config.user_channels,
        vhost_connections: config.vhost_connections,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_settings_are_the_default_limits_of_the_topology() {
        let expected = TopologyLimits {
            memory_bytes: 100,
            ..TopologyLimits::default()
        };
        assert_eq!(topology_limits(&LimitsConfig::default(), 400), expected);
    }
}
