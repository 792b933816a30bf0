//! The other broker of a migration, with the login for it.

use serde::{Deserialize, Serialize};
use warren_platform::https_client::Authorities;

use crate::shovel::{BrokerUri, Server};

/// Address and login of the source, as the topology stores them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// The management API, such as `http://old-rabbitmq:15672`.
    pub(crate) management_uri: String,
    /// The AMQP port, such as `amqp://old-rabbitmq:5672`. `None`: from the management API.
    pub(crate) amqp_uri: Option<String>,
    pub(crate) username: String,
    pub(crate) password: String,
    /// The CAs that may have signed the source's certificates, in PEM. `None`: those of the operating system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ca_certificates: Option<String>,
    /// The program that manages the migration. `None`: a person does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) managed_by: Option<String>,
    /// Identifies this migration. Each new one has another id.
    #[serde(default)]
    pub(crate) id: u64,
}

impl Settings {
    /// Returns whether this is the same source with the same login. Ignores addresses that the broker has found itself.
    pub(crate) fn is_same_source(&self, asked: &Self) -> bool {
        let asked = Self {
            id: self.id,
            amqp_uri: asked.amqp_uri.clone().or_else(|| self.amqp_uri.clone()),
            ..asked.clone()
        };
        *self == asked
    }

    pub(super) fn authorities(&self) -> Authorities {
        match &self.ca_certificates {
            Some(text) => Authorities::Text(text.as_str().into()),
            None => Authorities::System,
        }
    }

    /// Returns the address of a virtual host of the source.
    ///
    /// # Errors
    /// The AMQP address is invalid or names no host.
    pub(crate) fn vhost_uri(&self, vhost: &str) -> Result<BrokerUri, String> {
        let uri = BrokerUri::parse(self.amqp_uri.as_deref().unwrap_or_default())?;
        let mut server = uri
            .server
            .ok_or("it names no host; write amqp://host:5672")?;
        if let Some(tls) = &mut server.tls {
            tls.authorities = self.authorities();
        }
        let server = Server {
            user: self.username.clone(),
            password: self.password.as_bytes().into(),
            ..server
        };
        Ok(BrokerUri {
            server: Some(server),
            vhost: vhost.to_owned(),
            ..uri
        })
    }
}
