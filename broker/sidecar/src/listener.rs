//! Accepts the applications of a pod, and starts a relay for each.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;
use tracing::{info, warn};
use warren_sidecar_protocol::Settings;

use crate::buffer::Buffer;
use crate::relay::{Relay, Shared};
use crate::token::Token;
use crate::upstream::Upstream;

/// The port of AMQP, on which applications expect their broker.
const PORT: u16 = 5672;

/// Applications' connections that are open at the same time. Others wait. An idle one needs 15 KB.
const CONNECTIONS: usize = 2_048;

/// The time to wait after the system had no file descriptor for a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Settings of the sidecar.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    /// Host and port of the broker, such as `orders.shop.svc:5671`.
    pub(crate) upstream: String,
    /// Addresses for applications.
    pub(crate) listen: Vec<SocketAddr>,
    /// User name at the broker. Empty for a token, which names its user.
    pub(crate) user: String,
    /// File with the pod's ServiceAccount token, or with the password of `user`.
    pub(crate) token: PathBuf,
    /// PEM file with the CAs of the broker.
    pub(crate) ca: PathBuf,
    /// Virtual host of applications that open the default `/`.
    pub(crate) vhost: String,
    /// See [`Settings::accept_millis`].
    pub(crate) accept_millis: u64,
    /// Memory for publishes, and for deliveries, in bytes.
    pub(crate) buffer_bytes: usize,
    /// Maximum size of a message body in bytes.
    pub(crate) message_bytes: u64,
    /// Client properties that applications do not have themselves.
    pub(crate) properties: Vec<(String, String)>,
}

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

/// Serves applications until `stop` completes, they have left, and the broker has confirmed their
/// publishes.
///
/// # Errors
/// None of the addresses can be used.
pub(crate) async fn run(options: Options, stop: impl Future<Output = ()>) -> io::Result<()> {
    let listeners = bind(&options.listen).await?;
    let token = Token::follow(options.token.clone());
    let settings = Settings {
        user: options.user,
        vhost: options.vhost,
        message_bytes: options.message_bytes,
        accept_millis: options.accept_millis,
        login_refused: token.login_refused(&options.upstream),
        properties: options.properties,
    };
    let shared = Arc::new(Shared {
        settings: Arc::new(settings),
        upstream: Upstream::new(options.upstream, options.ca, token),
        buffer: Buffer::new(options.buffer_bytes),
        started: Instant::now(),
    });
    let (stopping, is_stopping) = watch::channel(false);
    let relays = TaskTracker::new();
    let permits = Arc::new(Semaphore::new(CONNECTIONS));
    let accepting = futures::future::join_all(listeners.iter().map(|listener| {
        accept(
            listener,
            &shared,
            &relays,
            Arc::clone(&permits),
            is_stopping.clone(),
        )
    }));
    tokio::select! {
        _ = accepting => {}
        () = stop => {}
    }
    info!(
        connections = relays.len(),
        "stopping after the applications have ended and the broker has confirmed their publishes"
    );
    relays.close();
    stopping.send_replace(true);
    relays.wait().await;
    info!("stopped");
    Ok(())
}

/// Binds all addresses that exist. A pod may have no IPv6.
async fn bind(addresses: &[SocketAddr]) -> io::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "no address to listen on");
    for address in addresses {
        match TcpListener::bind(address).await {
            Ok(listener) => {
                info!(address = %listener.local_addr()?, "accepting applications");
                listeners.push(listener);
            }
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                let text =
                    format!("{address} is in use; another container of the pod listens there");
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
        // The permit comes before `accept`, so that connections beyond the limit wait in the kernel.
        // The semaphore is never closed.
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((application, _)) => {
                let relay = Relay::new(Arc::clone(shared), application, is_stopping.clone());
                relays.spawn(async move {
                    let _permit = permit;
                    relay.await.run().await;
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
