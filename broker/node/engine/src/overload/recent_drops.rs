//! Persists when tenants' virtual hosts last dropped messages, in a global parameter.
//!
//! If the leader stops before Prometheus or the operator has seen a drop, the next leader reports
//! it.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use serde_json::json;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;
use tracing::warn;
use warren_contract::names::RECENT_DROPS;
use warren_model::ConnectionId;
use warren_session::MetadataRequest;
use warren_topology::limits::GLOBAL_PARAMETER_BYTES;
use warren_topology::{Action, Administration, Identity, Request, Topology, Vhost};

use super::dropped_messages::LastDrop;
use super::vhost_quotas::VhostQuotas;
use crate::mailbox::metadata::MetadataHandle;
use crate::mailbox::stopping::Stopping;

/// Minimum interval between writes. Each write changes the topology, which clears every
/// connection's route cache.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// Preserves drop times across restarts and leader changes.
pub struct RecentDrops {
    /// Holds the in-memory drop times that are persisted and restored.
    pub quotas: Arc<VhostQuotas>,
    /// The current topology, which contains the stored drop times and tells which virtual hosts belong to tenants.
    pub topology: Arc<ArcSwap<Topology>>,
    /// Writes the global parameter through the metadata task.
    pub metadata: MetadataHandle,
}

impl RecentDrops {
    /// Loads the drops of earlier leaders, and stores new ones until the node stops.
    pub fn start(self, tasks: &TaskTracker, stopping: &Stopping) {
        for last in self.of_tenants(self.stored()) {
            self.quotas.dropped.restore(&last);
        }
        let mut stopping = stopping.subscribe();
        tasks.spawn(async move {
            tokio::select! {
                () = self.keep_storing() => {}
                _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
        });
    }

    async fn keep_storing(&self) {
        loop {
            self.quotas.dropped.changed().await;
            let recent = self.of_tenants(self.quotas.dropped.recent());
            if !recent.is_empty() {
                self.store(recent).await;
            }
            sleep(WRITE_INTERVAL).await;
        }
    }

    fn of_tenants(&self, mut drops: Vec<LastDrop>) -> Vec<LastDrop> {
        let topology = self.topology.load();
        drops.retain(|it| {
            topology
                .vhost(&it.vhost)
                .is_some_and(Vhost::belongs_to_tenant)
        });
        drops
    }

    fn stored(&self) -> Vec<LastDrop> {
        let topology = self.topology.load();
        let Some((_, value)) = topology
            .global_parameters()
            .find(|(name, _)| &***name == RECENT_DROPS)
        else {
            return Vec::new();
        };
        serde_json::from_str(value).unwrap_or_default()
    }

    async fn store(&self, drops: Vec<LastDrop>) {
        let request = Request {
            connection: ConnectionId::NODE,
            identity: Identity::Node(Arc::from("recent drops")),
            vhost: Arc::from("/"),
            action: Action::Administer(Administration::PutGlobalParameter {
                name: RECENT_DROPS.to_owned(),
                value: encode(drops),
            }),
        };
        if let Ok(Err(refusal)) = self
            .metadata
            .request(MetadataRequest::Topology(request))
            .await
        {
            warn!(
                ?refusal,
                "cannot store the times of dropped messages; the next leader will not report them"
            );
        }
    }
}

/// Encodes as many drops as fit into a parameter. Subscription copies come first, because each
/// tenant has only one such entry.
fn encode(mut drops: Vec<LastDrop>) -> String {
    drops.sort_by_key(|it| (it.queue.is_some(), std::cmp::Reverse(it.at)));
    let mut length = "[]".len();
    drops.retain(|it| {
        length += json!(it).to_string().len() + ",".len();
        length <= GLOBAL_PARAMETER_BYTES
    });
    json!(drops).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_letters_of_many_queues_leave_room_for_copies() {
        let last = |queue| LastDrop {
            vhost: "shop".into(),
            queue,
            at: 1,
        };
        let mut drops: Vec<_> = (0..100)
            .map(|number| last(Some(format!("{number:0255}"))))
            .collect();
        drops.push(last(None));
        let encoded = encode(drops);
        assert!(encoded.len() <= GLOBAL_PARAMETER_BYTES);
        let decoded: Vec<LastDrop> = serde_json::from_str(&encoded).unwrap();
        assert!(decoded[0].queue.is_none() && decoded.len() > 50);
    }
}
