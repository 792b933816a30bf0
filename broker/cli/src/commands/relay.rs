//! The command in the pod through which `kubectl warren` reaches a shared broker.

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

/// Port of the relay. It listens on the loopback address, which only `kubectl port-forward` reaches from outside the pod.
pub(crate) const RELAY_PORT: u16 = 15672;

/// Port of the management API with TLS.
const UPSTREAM_PORT: u16 = 15671;

/// Time without a connection after which the relay ends.
const IDLE_TIME: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Args)]
pub struct Relay {
    /// Host name to connect to.
    #[arg(long, value_name = "NAME")]
    address: String,
    /// Name in the certificate of the broker.
    #[arg(long, value_name = "NAME")]
    host: String,
    /// PEM file with the CAs for the broker.
    #[arg(long, value_name = "FILE")]
    ca: PathBuf,
}

impl Relay {
    /// Passes connections to the management API, until none has come for [`IDLE_TIME`].
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(self.accept())
    }

    async fn accept(&self) -> anyhow::Result<()> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, RELAY_PORT)).await?;
        // The first process of a container has no default action for this signal.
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
