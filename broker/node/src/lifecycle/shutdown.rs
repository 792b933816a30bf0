//! Shuts a node down gracefully.

use std::time::Duration;

use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{info, warn};
use warren_cluster::permit_leading_alone;
use warren_contract::local_access::LocalAccess;
use warren_engine::mailbox::dead_letter_flush::{flush, sending_queues};
use warren_engine::mailbox::inbox::{ShardMessage, ShardStopped};
use warren_net::http::server::HttpServer;

use super::Node;

/// How long client connections get to close during a leader change or restart.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a stopping leader spends flushing dead letters. It is short because clients are waiting
/// for the next leader.
const LEADER_DEAD_LETTER_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for the final backup upload at shutdown.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(5);

async fn complete_backup(end: Instant, flush_backup: impl Future<Output = bool>) {
    if timeout_at(end, flush_backup).await != Ok(true) {
        warn!(
            "the final backup upload did not complete; the next leader will upload the remaining records"
        );
    }
}

impl Node {
    /// Closes all client connections immediately, because another node may now be leader.
    ///
    /// `flush_backup` is as in [`Self::stop`]. It still runs, since the other nodes may have
    /// stopped and there may be no next leader.
    pub async fn abandon(&self, flush_backup: impl Future<Output = bool>) {
        self.close_connections(TAKE_OVER_TIMEOUT).await;
        complete_backup(Instant::now() + BACKUP_TIMEOUT, flush_backup).await;
    }

    /// Shuts the node down gracefully.
    ///
    /// `/readyz` fails immediately, new connections are no longer accepted, and clients receive
    /// `connection.close` with code 320. The node then flushes its message log. This takes at most
    /// `shutdown.grace`, unless the disk is unresponsive.
    ///
    /// `flush_backup` gets up to five seconds to upload the last records, and returns whether it
    /// succeeded.
    pub async fn stop(self, flush_backup: impl Future<Output = bool>) {
        let patience = match &self.cluster {
            // Clients should soon connect to the next leader.
            Some(_) => TAKE_OVER_TIMEOUT,
            // Leave the other half for flushing the message log.
            None => self.config.shutdown.grace() / 2,
        };
        self.stop_after(patience, flush_backup).await;
    }

    /// [Stops](Self::stop) the node for an immediate restart, waiting only briefly for clients so
    /// that they can reconnect soon.
    pub async fn stop_to_restart(self, flush_backup: impl Future<Output = bool>) {
        let has_no_others = self.cluster.is_none();
        let data_dir = self.config.data_dir.clone();
        self.stop_after(TAKE_OVER_TIMEOUT, flush_backup).await;
        // The new configuration lists other nodes, which may not exist yet.
        if has_no_others && let Err(error) = permit_leading_alone(&data_dir) {
            let error = format!("{error:#}");
            warn!(
                error,
                "cannot update the member file; this node will wait for the other nodes"
            );
        }
    }

    /// Stops the node, giving clients `patience` to close their connections.
    async fn stop_after(self, patience: Duration, flush_backup: impl Future<Output = bool>) {
        info!("stopping");
        let end = Instant::now() + self.config.shutdown.grace();
        if !self.close_connections(patience).await {
            warn!("some connections did not close in time");
        }
        let mut dead_letter_time = self.config.shutdown.grace() / 4;
        if self.cluster.is_some() {
            dead_letter_time = dead_letter_time.min(LEADER_DEAD_LETTER_TIMEOUT);
        }
        if timeout(dead_letter_time, self.flush_dead_letters())
            .await
            .is_err()
        {
            warn!(
                "timed out routing the last dead letters; those not yet in the message log are lost"
            );
        }
        let drained = async {
            match &self.cluster {
                Some(cluster) => cluster.while_leading(self.drain()).await.is_ok(),
                None => {
                    self.drain().await;
                    true
                }
            }
        };
        if timeout_at(end, drained).await != Ok(true) {
            warn!(
                "cannot write the last acknowledgements to the message log; some messages will be redelivered after the restart"
            );
        }
        // In a cluster, clients are waiting for the next leader, so a checkpoint would only prolong the outage.
        if self.cluster.is_none() {
            // Leave half of the remaining time for the backup.
            let time = end.saturating_duration_since(Instant::now()) / 2;
            if timeout(time, self.checkpoint.before_shutdown())
                .await
                .is_err()
            {
                info!(
                    "no time for a final checkpoint; the next start will replay the end of the message log"
                );
            }
        }
        if let Some(traces) = &self.handles.amqp.traces {
            traces.flush(end).await;
        }
        let tasks = self.servers.amqp.into_iter();
        for task in tasks.chain(self.reloading).chain([self.following]) {
            task.abort();
        }
        // The HTTP servers stop last, because probes have to see that the node is stopping.
        join_all(self.servers.http.into_iter().map(HttpServer::stop)).await;
        // No client can log in from here on.
        self.handles.authentication.log_suppressed();
        if let Some(tls) = &self.tls.amqps {
            tls.log_suppressed();
        }
        LocalAccess::remove(&self.config.data_dir);
        // Blocks for at most one sync. No other task is running.
        self.writer.close();
        // The message log is now final, so the next leader can get every record.
        if let Some(cluster) = &self.cluster {
            cluster.transfer_leadership().await;
        }
        // Upload after the leadership transfer, so that clients don't wait for the object store. It
        // can't be left to the other nodes, which may be stopping too.
        complete_backup(end.min(Instant::now() + BACKUP_TIMEOUT), flush_backup).await;
        info!("stopped");
    }

    /// Closes the connections of all clients. Returns false if some are still connected after `patience`.
    async fn close_connections(&self, patience: Duration) -> bool {
        self.handles.stopping.set();
        self.handles.amqp.tasks.close();
        timeout(patience, self.handles.amqp.tasks.wait())
            .await
            .is_ok()
    }

    /// Waits for in-flight dead letters. A message that would be lost with this process may survive
    /// in its target queue.
    async fn flush_dead_letters(&self) -> Result<(), ShardStopped> {
        let shards = &self.handles.amqp.shards;
        let sending = sending_queues(shards).await?;
        let topology = self.handles.topology.load_full();
        let queues: Vec<_> = sending
            .into_iter()
            .filter_map(|id| topology.queue_by_id(id).cloned())
            // A cluster logs all messages of a durable queue, so the next leader has them.
            .filter(|queue| self.cluster.is_none() || !queue.is_logged())
            .collect();
        flush(shards, &queues, None).await?;
        Ok(())
    }

    /// Waits until the shards have logged the last inputs of their connections, mainly
    /// acknowledgements.
    async fn drain(&self) {
        for shard in &self.handles.amqp.shards[1..] {
            let (reply, drained) = oneshot::channel();
            if shard.send(ShardMessage::Drain(reply)).await.is_ok() {
                // Without an answer, the shard has stopped and logs no more entries.
                let _ = drained.await;
            }
        }
    }
}
