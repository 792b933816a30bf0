//! Transfers the messages of a migration, in either direction.
//!
//! Unlike a shovel, a [`Mover`] drains one queue after another over the same connections, and knows when a queue is empty.
//! [`reader`] consumes the messages, [`writer`] publishes them, and [`addresses`] routes them to exactly one RabbitMQ queue.

mod addresses;
mod mover;
mod reader;
mod writer;

use std::sync::Arc;

use anyhow::{Context, Error, Result, anyhow};
use tokio::time::timeout;
use warren_amqp_client::AmqpClient;
use warren_topology::Identity;
use warren_transfer::limits::READ_BYTES;
use warren_transfer::shovel::{CloseGuard, Server, full_access, open_here, open_remote};

use crate::handles::{MIGRATION_USER, MigrationHandles};
use crate::limits::MIGRATION_TIMEOUT;

pub(crate) use addresses::RETURN_EXCHANGE_PREFIX;
pub(crate) use mover::{Job, Mover, Outcome, StreamCopy};
pub(crate) use reader::{count, last_message};

/// The name under which both brokers list the migration's connections.
pub(crate) const CONNECTION_NAME: &str = "Warren migration";

/// One of the two brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Side {
    Source,
    Here,
}

/// Identifies a queue by broker, virtual host and name.
pub(crate) type QueueKey = (Side, String, String);

/// Opens connections to both brokers.
pub(crate) struct Brokers<'a> {
    pub(crate) here: &'a MigrationHandles,
    /// The source broker, with the credentials of the temporary user.
    pub(crate) source: Server,
}

impl Brokers<'_> {
    pub(crate) fn link(&self, side: Side, vhost: &str) -> Link<'_> {
        Link {
            brokers: self,
            side,
            vhost: vhost.to_owned(),
            channel_options: String::new(),
            client: None,
            guard: None,
        }
    }
}

/// A connection to a virtual host, opened on first use.
pub(crate) struct Link<'a> {
    brokers: &'a Brokers<'a>,
    side: Side,
    vhost: String,
    channel_options: String,
    client: Option<AmqpClient>,
    /// Lets this broker drop unread publishes. A blocked connection would publish them much later.
    guard: Option<CloseGuard>,
}

impl Link<'_> {
    pub(crate) async fn client(&mut self) -> Result<&mut AmqpClient> {
        let client = match self.client.take() {
            Some(client) => client,
            None => self.connect().await?,
        };
        Ok(self.client.insert(client))
    }

    async fn connect(&mut self) -> Result<AmqpClient> {
        let Brokers { here, source } = self.brokers;
        let mut client = match self.side {
            Side::Source => in_time(open_remote(
                source,
                &self.vhost,
                CONNECTION_NAME,
                &self.channel_options,
            ))
            .await
            .with_context(|| {
                format!(
                    "cannot open virtual host '{}' at {}:{}",
                    self.vhost, source.host, source.port
                )
            })?,
            Side::Here => {
                let token = full_access(MIGRATION_USER, &self.vhost).map_err(Error::msg)?;
                let identity = Identity::Token(Arc::new(token.for_migration()));
                let (client, id) = open_here(
                    &here.amqp,
                    identity,
                    &self.vhost,
                    CONNECTION_NAME,
                    &self.channel_options,
                )
                .await
                .map_err(Error::msg)?;
                self.guard = Some(CloseGuard(Arc::clone(&here.connections), id));
                client
            }
        };
        client.set_read_bytes(READ_BYTES);
        Ok(client)
    }

    /// Points the link at a virtual host, keeping the connection if it already matches.
    pub(crate) async fn lead_to(&mut self, side: Side, vhost: &str, channel_options: &str) {
        if self.side != side || self.vhost != vhost || self.channel_options != channel_options {
            self.close().await;
            self.side = side;
            vhost.clone_into(&mut self.vhost);
            channel_options.clone_into(&mut self.channel_options);
        }
    }

    /// Closes the connection after the broker has handled all acknowledgements.
    pub(crate) async fn close(&mut self) {
        if let Some(client) = self.client.take() {
            // The next pass moves the messages whose acknowledgements are lost.
            let _ = in_time(client.close()).await;
        }
        self.guard = None;
    }

    /// Drops the connection after an error.
    pub(crate) fn abandon(&mut self) {
        self.client = None;
        self.guard = None;
    }
}

/// Fails if a broker does not answer within [`MIGRATION_TIMEOUT`].
pub(crate) async fn in_time<T, E: Into<Error>>(
    request: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    match timeout(MIGRATION_TIMEOUT, request).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(no_answer()),
    }
}

fn no_answer() -> Error {
    anyhow!(
        "no response within {} s. Check the network, and both brokers' alarms",
        MIGRATION_TIMEOUT.as_secs()
    )
}
