//! `warren relay`: a TCP-to-TLS proxy that runs in a tenant's namespace, so that `kubectl warren` can reach a shared broker.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use crate::stderr;
use anyhow::Context;
use clap::Args;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::sleep;
use warren_platform::https_client::{Authorities, start_tls};

/// The relay's port. It is bound to loopback, so the only way in from outside the pod is `kubectl port-forward`.
pub(crate) const RELAY_PORT: u16 = 15672;

/// The management API's TLS port.
const UPSTREAM_PORT: u16 = 15671;

/// The relay exits after this long without a connection.
const IDLE_TIME: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Args)]
pub struct Relay {
    /// Host name to connect to.
    #[arg(long, value_name = "NAME")]
    address: String,
    /// Server name to expect in the broker's certificate.
    #[arg(long, value_name = "NAME")]
    host: String,
    /// CA bundle (PEM) for verifying the broker.
    #[arg(long, value_name = "FILE")]
    ca: PathBuf,
}

impl Relay {
    /// Relays connections to the management API until it has been idle for [`IDLE_TIME`].
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(self.accept())
    }

    async fn accept(&self) -> anyhow::Result<()> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, RELAY_PORT)).await?;
        // As PID 1 in a container, the process would ignore SIGTERM without a handler.
        let mut terminate = signal(SignalKind::terminate())?;
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => {
                    connections.spawn(self.clone().relay(accepted?.0));
                }
                Some(ended) = connections.join_next() => {
                    if let Err(error) = ended? {
                        stderr::print_line(&format!("{error:#}"));
                    }
                }
                () = sleep(IDLE_TIME), if connections.is_empty() => return Ok(()),
                _ = terminate.recv() => return Ok(()),
            }
        }
    }

    async fn relay(self, mut client: TcpStream) -> anyhow::Result<()> {
        let stream = TcpStream::connect((self.address.as_str(), UPSTREAM_PORT))
            .await
            .with_context(|| format!("cannot connect to {}:{UPSTREAM_PORT}", self.address))?;
        let mut broker = start_tls(stream, &self.host, Authorities::File(self.ca)).await?;
        // Browsers reset connections that they no longer need.
        let _ = copy_bidirectional(&mut client, &mut broker).await;
        Ok(())
    }
}
