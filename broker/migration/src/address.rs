//! Where the source is, and which of its virtual hosts move.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, ensure};
use serde::{Deserialize, Serialize};
use warren_amqp_client::Mechanism;
use warren_contract::migration::SourceSettings;
use warren_platform::https_client::Authorities;
use warren_transfer::shovel::{BrokerUri, Server};

/// The part of [`SourceSettings`] that may be stored: everything but the administrator's credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SourceAddress {
    pub(crate) management_uri: String,
    pub(crate) amqp_uri: Option<String>,
    pub(crate) ca_certificates: Option<String>,
    /// The selected virtual hosts. Empty: all.
    pub(crate) vhosts: BTreeSet<String>,
    pub(crate) message_queue: Option<String>,
}

impl SourceAddress {
    /// # Errors
    /// A URI contains credentials, which would be stored with it.
    pub(crate) fn of(settings: &SourceSettings) -> Result<Self> {
        let uris = [Some(&settings.management_uri), settings.amqp_uri.as_ref()];
        ensure!(
            uris.into_iter().flatten().all(|uri| !uri.contains('@')),
            "the source's URIs must not contain a user or password. Pass the administrator's credentials separately"
        );
        Ok(Self {
            management_uri: settings.management_uri.clone(),
            amqp_uri: settings.amqp_uri.clone(),
            ca_certificates: settings.ca_certificates.clone(),
            vhosts: settings.vhosts.clone(),
            message_queue: settings.message_queue.clone(),
        })
    }

    /// Returns whether the operator is moving tenants between two MessageQueues.
    pub(crate) fn has_tenants(&self) -> bool {
        self.message_queue.is_some()
    }

    /// Returns whether both are known to be the same broker. A MessageQueue goes by name, because its URI follows the leader.
    pub(crate) fn is_same_broker(&self, other: &Self) -> bool {
        self.message_queue == other.message_queue
            && (self.has_tenants() || self.management_uri == other.management_uri)
    }

    pub(crate) fn authorities(&self) -> Authorities {
        match &self.ca_certificates {
            Some(text) => Authorities::Text(text.as_str().into()),
            None => Authorities::System,
        }
    }

    /// Returns the connection settings for the AMQP endpoint at `uri`.
    ///
    /// # Errors
    /// The URI is invalid or has no host.
    pub(crate) fn amqp_server(&self, uri: &str, user: &str, password: &str) -> Result<Server> {
        let uri =
            BrokerUri::parse(uri).map_err(|reason| anyhow!("the AMQP URI is invalid: {reason}"))?;
        let mut server = uri
            .server
            .context("the AMQP URI has no host. Use the form amqp://host:5672")?;
        ensure!(
            server.mechanism != Mechanism::External,
            "the AMQP URI has auth_mechanism=external, but the migration needs its own user, because the cutover locks out all \
             others. Remove that parameter, keep the certificate, and enable PLAIN at the source"
        );
        if let Some(tls) = &mut server.tls {
            tls.authorities = self.authorities();
        }
        Ok(Server {
            user: user.to_owned(),
            password: password.as_bytes().into(),
            // No heartbeats: every request has a timeout, and each pass closes the connections that earlier ones left behind.
            heartbeat: 0,
            ..server
        })
    }
}
