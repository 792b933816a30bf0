//! Accepts connections from the pod's applications and spawns a relay for each.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use crate::relay::{Relay, Shared};

/// The standard AMQP port.
const PORT: u16 = 5672;

/// Maximum number of concurrent application connections. Further ones wait. An idle connection uses
/// 15 KB.
const CONNECTIONS: usize = 2_048;

/// Backoff after `accept` fails, typically because file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Returns the loopback addresses on which applications expect their broker.
pub(crate) fn default_addresses() -> Vec<SocketAddr> {
    vec![
        (Ipv4Addr::LOCALHOST, PORT).into(),
        (Ipv6Addr::LOCALHOST, PORT).into(),
    ]
}

/// Returns true if a sidecar accepts connections on one of `addresses`.
pub(crate) async fn is_ready(addresses: &[SocketAddr]) -> bool {
    for address in addresses {
        let connecting = timeout(Duration::from_secs(1), TcpStream::connect(address));
        if matches!(connecting.await, Ok(Ok(_))) {
            return true;
        }
    }
    false
}

/// Serves applications until `stop` is cancelled, then waits for them to disconnect and for the
/// broker to confirm their publishes.
pub(crate) async fn run(listeners: &[TcpListener], shared: &Arc<Shared>, stop: &CancellationToken) {
    let (stopping, is_stopping) = watch::channel(false);
    let relays = TaskTracker::new();
    let permits = Arc::new(Semaphore::new(CONNECTIONS));
    let accepting = futures::future::join_all(listeners.iter().map(|listener| {
        accept(
            listener,
            shared,
            &relays,
            Arc::clone(&permits),
            is_stopping.clone(),
        )
    }));
    tokio::select! {
        _ = accepting => {}
        () = stop.cancelled() => {}
    }
    info!(
        connections = relays.len(),
        "shutting down; waiting for applications to disconnect and for the broker to confirm their publishes"
    );
    relays.close();
    stopping.send_replace(true);
    relays.wait().await;
}

/// Binds the addresses, skipping unavailable ones because a pod may not have IPv6.
///
/// # Errors
/// Fails if an address is already in use, or if none can be bound.
pub(crate) async fn bind(addresses: &[SocketAddr]) -> io::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "no address to listen on");
    for address in addresses {
        match TcpListener::bind(address).await {
            Ok(listener) => {
                info!(address = %listener.local_addr()?, "listening for applications");
                listeners.push(listener);
            }
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                let text = format!(
                    "cannot listen on {address}: the address is already in use, probably by another container in the pod"
                );
                return Err(io::Error::new(error.kind(), text));
            }
            Err(error) => {
                info!(%address, %error, "cannot listen on this address");
                failure = error;
            }
        }
    }
    if listeners.is_empty() {
        return Err(failure);
    }
    Ok(listeners)
}

async fn accept(
    listener: &TcpListener,
    shared: &Arc<Shared>,
    relays: &TaskTracker,
    permits: Arc<Semaphore>,
    is_stopping: watch::Receiver<bool>,
) {
    loop {
        // Acquire the permit before `accept`, so that excess connections wait in the kernel's
        // backlog. The semaphore is never closed.
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((application, _)) => {
                let _ = application.set_nodelay(true);
                let application = Box::new(application);
                let relay = Relay::new(Arc::clone(shared), application, is_stopping.clone());
                relays.spawn(async move {
                    let _permit = permit;
                    relay.await.run().await;
                });
            }
            Err(error) => {
                warn!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
