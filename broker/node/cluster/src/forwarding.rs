//! Forwards a follower's client connections to the leader.
//!
//! The follower only relays bytes. The leader serves the connection as if the client had connected to the same port directly,
//! which includes terminating TLS.
//!
//! TCP takes minutes to notice that a follower's machine has failed, so the leader [closes](end_abandoned) the connections
//! forwarded by followers that stop answering heartbeats.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};
use warren_config::ClusterConfig;
use warren_engine::connections::Connections;
use warren_engine::consensus::Consensus;
use warren_engine::limits::READ_BYTES_MIN;
use warren_net::client::{Client, ClientSenders};
use warren_net::port::Service;
use warren_net::relay::relay;
use warren_net::stalled_clients::StalledClients;
use warren_replication::SharedMember;
use warren_telemetry::metrics::Metrics;

use super::LocalNode;
use super::leader_link::LeaderConnection;
use super::peers::set_client_options;
use super::wire::{ForwardedClient, Purpose};
use crate::limits::FORWARDING_SHARE;

/// Grace period for relaying the final bytes from a leader that has stepped down, mainly `connection.close`.
const RESIGNED_TIMEOUT: Duration = Duration::from_millis(500);

/// Time beyond the election timeout by which a follower has either found a new leader or closed its connections to the old one.
const FAILOVER_MARGIN: Duration = Duration::from_secs(2);

/// How often to check for unresponsive followers.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Closes the connections forwarded by followers that are unresponsive or have been removed. Never returns.
pub(super) async fn end_abandoned(consensus: Consensus, connections: Arc<Connections>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        // The margin ensures that a client has been disconnected before its messages are redelivered to another.
        let answering = consensus.read(|member| {
            member.answering_members(member.node().election_timeout() + FAILOVER_MARGIN)
        });
        connections.retain_forwarded(&answering);
    }
}

/// Forwards clients to the leader.
#[derive(Clone)]
pub struct Forwarder {
    pub(super) node: watch::Receiver<Option<Arc<LocalNode>>>,
    /// Hands connections to this node's own protocol servers.
    pub(super) clients: ClientSenders,
    pub(super) metrics: Metrics,
    /// The memory limit of the process in bytes.
    pub(super) memory_limit: u64,
    pub(super) stalled: Arc<StalledClients>,
    pub(super) settings: watch::Receiver<ClusterConfig>,
}

impl Forwarder {
    /// Starts to forward a client that has connected to a port of this node.
    pub fn forward(&self, service: Service, client: Client) {
        let forwarder = self.clone();
        tokio::spawn(async move {
            let peer = client.peer;
            let forwarded = forwarder.metrics.forwarded_connections.clone();
            forwarded.inc();
            if let Err(error) = forwarder.run(service, client).await {
                debug!(%peer, error = format!("{error:#}"), "a forwarded connection has ended");
            }
            forwarded.dec();
        });
    }

    async fn run(mut self, service: Service, client: Client) -> anyhow::Result<()> {
        let purpose = Purpose::Client(ForwardedClient {
            protocol: service.protocol().to_owned(),
            peer: client.peer,
            local: client.local,
        });
        let patience = self.settings.borrow().election_timeout() + FAILOVER_MARGIN;
        let connect = async {
            let node = self
                .node
                .wait_for(Option::is_some)
                .await?
                .clone()
                .expect("the condition of `wait_for`");
            let connection = node.open_to_leader(&purpose).await;
            anyhow::Ok((node, connection))
        };
        let (node, connection) = timeout(patience, connect).await??;
        let Some(LeaderConnection { mut stream, view }) = connection else {
            // This node has become the leader.
            self.clients.send(service, client).await;
            return Ok(());
        };
        set_client_options(&mut stream, client.peer.ip())?;
        let resigned = async {
            node.leader_changed(view).await;
            sleep(RESIGNED_TIMEOUT).await;
        };
        let connections = &self.metrics.forwarded_connections;
        let max_bytes = || read_bytes(self.memory_limit, connections.get().cast_unsigned());
        tokio::select! {
            ended = relay(client.stream, client.peer.ip(), &mut stream, &self.stalled, max_bytes) => {
                if ended.as_ref().is_err_and(|error| error.kind() == ErrorKind::QuotaExceeded) {
                    warn!(peer = %client.peer, "closing a forwarded connection: too many clients are not reading");
                }
                ended?;
            }
            () = resigned => {
                debug!(peer = %client.peer, "closing a forwarded connection: the leader has changed");
                // Reset the connection to discard unsent data. If the old leader is re-elected, it must not receive the client's
                // old data after newer data.
                stream.socket().tcp().set_zero_linger()?;
            }
        }
        Ok(())
    }
}

/// Returns the read size to use with this many forwarded `connections`. Each one holds on to its last read while the leader
/// blocks the client or the client isn't reading.
fn read_bytes(memory_limit: u64, connections: u64) -> usize {
    let bytes = memory_limit / FORWARDING_SHARE / connections.max(1);
    usize::try_from(bytes)
        .unwrap_or(usize::MAX)
        .max(READ_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use warren_platform::limits::READ_BYTES;

    use super::*;

    #[test]
    fn blocked_clients_cannot_use_all_memory_of_a_follower() {
        const LIMIT: u64 = 256 << 20;
        assert!(read_bytes(LIMIT, 100) >= READ_BYTES);
        // In the worst case, each client is blocked before the next one connects.
        let reads = (1..=10_000).map(|open| read_bytes(LIMIT, open).min(READ_BYTES) as u64);
        let held: u64 = reads.sum();
        assert!(held < LIMIT / 2, "{held} bytes");
    }
}
