//! Makes the virtual hosts of this broker a copy of those at the source.

use std::collections::BTreeSet;

use anyhow::Result;
use warren_topology::{Action, Administration, Topology, VhostLimits};

use crate::difference::{Binding, Difference};
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::users::user_of;

impl Run<'_> {
    /// Copies the virtual hosts with their limits, policies, exchanges, queues and bindings. Deletes the objects that the source lacks,
    /// if the snapshot is complete.
    pub(crate) async fn copy_objects(&self, snapshot: &Snapshot) -> Result<()> {
        let mut definitions = snapshot.definitions(&self.source).await?;
        definitions
            .list
            .retain(|it| user_of(&it.request.action).is_none());
        definitions.check_restrictions()?;
        if snapshot.outage.is_none() {
            for vhost in &self.state.copy.vhosts {
                let surplus = Difference::of(&self.topology(), &snapshot.topology, vhost);
                self.delete_objects(vhost, surplus).await?;
            }
        }
        self.import(definitions).await?;
        for vhost in &self.state.copy.vhosts {
            self.copy_vhost_limits(vhost, &snapshot.topology).await?;
        }
        Ok(())
    }

    /// Deletes the virtual hosts that the migration has created, and that `snapshot` lacks. An empty one would accept the messages
    /// of clients that still have the address of this broker.
    pub(crate) async fn delete_former_vhosts(&mut self, snapshot: &Snapshot) -> Result<()> {
        for vhost in self.state.copy.created_vhosts.difference(&snapshot.vhosts) {
            if self.topology().vhost(vhost).is_some() {
                // The copy inherits the source's deletion protection.
                self.administer(vhost, Administration::ProtectVhost { protected: false })
                    .await?;
                self.administer(vhost, Administration::DeleteVhost { if_empty: false })
                    .await?;
            }
        }
        self.state
            .copy
            .created_vhosts
            .retain(|it| snapshot.vhosts.contains(it));
        Ok(())
    }

    /// Deletes the streams that an aborted cutover has copied, so that the next one can start them from the beginning.
    pub(crate) async fn delete_copied_streams(&self) -> Result<()> {
        for queue in self.own_queues(&self.topology()) {
            if queue.queue_type() == "stream" {
                self.delete_queue(queue).await?;
            }
        }
        Ok(())
    }

    /// Declares these queues of the source with their bindings. Each one is a virtual host and a name.
    pub(crate) async fn copy_queues(
        &self,
        snapshot: &Snapshot,
        queues: &BTreeSet<(String, String)>,
    ) -> Result<()> {
        let mut definitions = snapshot.definitions(&self.source).await?;
        definitions
            .list
            .retain(|it| user_of(&it.request.action).is_none());
        definitions.retain_for_queues(queues, &self.topology());
        self.import(definitions).await
    }

    async fn delete_objects(&self, vhost: &str, objects: Difference) -> Result<()> {
        for queue in objects.queues {
            self.delete_queue(&queue).await?;
        }
        for Binding { to_queue, bind } in objects.bindings {
            let action = if to_queue {
                Action::UnbindQueue(bind)
            } else {
                Action::UnbindExchange(bind)
            };
            self.change(vhost, action).await?;
        }
        for exchange in objects.exchanges {
            let name = exchange.name.to_string();
            self.change(
                vhost,
                Action::DeleteExchange {
                    name,
                    if_unused: false,
                },
            )
            .await?;
        }
        for policy in objects.policies {
            let delete = Administration::DeletePolicy {
                operator: policy.operator,
                name: policy.name.to_string(),
            };
            self.administer(vhost, delete).await?;
        }
        Ok(())
    }

    /// Removes the limits that the source no longer has, which an import would keep.
    async fn copy_vhost_limits(&self, vhost: &str, source: &Topology) -> Result<()> {
        let Some(ours) = self.topology().vhost(vhost).map(|it| it.record().limits) else {
            return Ok(());
        };
        let theirs = source
            .vhost(vhost)
            .map(|it| it.record().limits)
            .unwrap_or_default();
        let limits = copied_limits(ours, theirs);
        // Writing unchanged limits could overwrite one that an administrator is setting right now.
        if limits == ours {
            return Ok(());
        }
        self.administer(vhost, Administration::SetVhostLimits(limits))
            .await
    }
}

/// Returns the limits of a copied virtual host. RabbitMQ has no byte limits, so ours stay unless the source sets them.
pub(crate) fn copied_limits(ours: VhostLimits, theirs: VhostLimits) -> VhostLimits {
    VhostLimits {
        max_stored_bytes: theirs.max_stored_bytes.or(ours.max_stored_bytes),
        max_published_bytes_per_second: theirs
            .max_published_bytes_per_second
            .or(ours.max_published_bytes_per_second),
        ..theirs
    }
}
