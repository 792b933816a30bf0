//! The source of a migration, with the login for it.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, ensure};
use serde::{Deserialize, Serialize};
use warren_platform::https_client::Authorities;
use warren_transfer::amqp_client::Mechanism;
use warren_transfer::shovel::{BrokerUri, Server};

/// The source, as an administrator has named it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The management API, such as `http://old-rabbitmq:15672`.
    pub(crate) management_uri: String,
    /// The AMQP port, such as `amqp://old-rabbitmq:5672`. `None`: from the management API.
    pub(crate) amqp_uri: Option<String>,
    pub(crate) username: String,
    pub(crate) password: String,
    /// The CAs that may have signed the source's certificates, in PEM. `None`: those of the operating system.
    pub(crate) ca_certificates: Option<String>,
    /// The virtual hosts that move. Empty: all.
    #[serde(default)]
    pub(crate) vhosts: BTreeSet<String>,
    /// The name of the source's MessageQueue, if the operator moves [teams](super::teams).
    pub(crate) message_queue: Option<String>,
}

impl Settings {
    /// Returns whether both name the same virtual hosts of the same source.
    pub(crate) fn names_same_vhosts(&self, other: &Self) -> bool {
        self.source_name() == other.source_name() && self.vhosts == other.vhosts
    }

    /// Returns whether both move teams from the same MessageQueue, whatever its leader and its password are.
    pub(crate) fn names_same_message_queue(&self, other: &Self) -> bool {
        self.message_queue.is_some() && self.message_queue == other.message_queue
    }

    /// The address of a MessageQueue is that of its leader, which changes.
    fn source_name(&self) -> &str {
        self.message_queue.as_ref().unwrap_or(&self.management_uri)
    }

    pub(crate) fn authorities(&self) -> Authorities {
        match &self.ca_certificates {
            Some(text) => Authorities::Text(text.as_str().into()),
            None => Authorities::System,
        }
    }

    /// Returns the AMQP port at `uri` with a login.
    ///
    /// # Errors
    /// The URI is invalid or names no host.
    pub(crate) fn amqp_server(&self, uri: &str, user: &str, password: &str) -> Result<Server> {
        let uri =
            BrokerUri::parse(uri).map_err(|reason| anyhow!("the AMQP URI is invalid: {reason}"))?;
        let mut server = uri
            .server
            .context("the AMQP URI names no host; write amqp://host:5672")?;
        ensure!(
            server.mechanism != Mechanism::External,
            "the AMQP URI has auth_mechanism=external, but the movers need their own user, because the switch locks out all \
             others; remove this parameter, keep the certificate, and let the source accept PLAIN"
        );
        if let Some(tls) = &mut server.tls {
            tls.authorities = self.authorities();
        }
        Ok(Server {
            user: user.to_owned(),
            password: password.as_bytes().into(),
            // Each request has a timeout, and the next pass closes a connection that the source still takes for open.
            heartbeat: 0,
            ..server
        })
    }
}
