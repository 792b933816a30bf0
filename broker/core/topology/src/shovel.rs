//! Dynamic shovels, which move messages between brokers.
//!
//! The topology only stores their definitions, which the broker has already validated. A definition
//! is the JSON value of RabbitMQ's runtime parameter.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use warren_model::Exception;

use super::Topology;
use super::access_control::Identity;
use super::administration::{check_name, limit_reached};
use super::administration_change::AdministrationChange;
use super::arguments::precondition;
use super::vhost::Vhost;
use crate::limits;

/// A shovel of a virtual host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shovel {
    /// The virtual host.
    pub vhost: Arc<str>,
    /// Name, unique in the virtual host.
    pub name: Arc<str>,
    /// The user whose permissions the shovel runs with on this broker. `None` if an administrator
    /// created it, in which case it is unrestricted and may connect to other hosts.
    pub user: Option<Arc<str>>,
    /// The settings: source, destination and options.
    pub definition: SecretJson,
}

/// JSON that may contain passwords, and is therefore redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretJson(pub Arc<str>);

impl fmt::Debug for SecretJson {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[redacted]")
    }
}

impl Topology {
    pub(super) fn put_shovel(
        &self,
        identity: &Identity,
        vhost: &Vhost,
        name: &str,
        definition: &SecretJson,
    ) -> Result<AdministrationChange, Exception> {
        check_name("shovel", name)?;
        let length = definition.0.len();
        let limit = limits::SHOVEL_BYTES;
        if length > limit {
            return Err(precondition(format!(
                "the definition of shovel '{name}' has {length} bytes, more than {limit}"
            )));
        }
        let is_new = vhost.shovel(name).is_none();
        let count: usize = self.vhosts().map(|vhost| vhost.shovels().count()).sum();
        if is_new && count >= limits::SHOVELS {
            return Err(limit_reached("shovel", limits::SHOVELS));
        }
        let user = self.shovel_user(identity)?;
        let all = self.vhosts().flat_map(Vhost::shovels);
        if is_new
            && user.is_some()
            && all.filter(|it| it.user == user).count() >= limits::USER_SHOVELS
        {
            return Err(limit_reached("the user's shovel", limits::USER_SHOVELS));
        }
        Ok(AdministrationChange::PutShovel(Arc::new(Shovel {
            vhost: Arc::clone(vhost.name()),
            name: Arc::from(name),
            user,
            definition: definition.clone(),
        })))
    }

    /// Returns [`Shovel::user`] for a shovel of this creator.
    fn shovel_user(&self, creator: &Identity) -> Result<Option<Arc<str>>, Exception> {
        if self.is_administrator(creator) {
            return Ok(None);
        }
        match creator {
            Identity::Node(name) | Identity::User(name) => Ok(Some(Arc::clone(name))),
            // A token's permissions expire with it, but the shovel would keep running.
            Identity::Token(_) => Err(precondition(String::from(
                "a shovel needs a user who exists without a token; create it as an administrator or with a password",
            ))),
        }
    }
}
