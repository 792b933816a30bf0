//! `rabbitmqadmin delete`.

use clap::{Args, Subcommand};

use super::api::{Api, PURPOSE};
use super::fields::{Binding, Name, ParameterName, UserName};
use crate::error::{CommandError, NOT_FOUND};
use crate::management_client::encode;
use crate::rabbitmq::node::path;

#[derive(Debug, Args)]
pub(super) struct Deletion {
    /// Succeed if the object does not exist.
    #[arg(long, global = true)]
    idempotently: bool,
    #[command(subcommand)]
    object: Object,
}

#[derive(Debug, Subcommand)]
enum Object {
    /// Delete a queue with its messages.
    #[command(alias = "queues")]
    Queue(Name),
    /// Delete an exchange with its bindings.
    #[command(alias = "exchanges")]
    Exchange(Name),
    /// Delete a binding.
    #[command(alias = "bindings")]
    Binding {
        #[command(flatten)]
        binding: Binding,
        /// The key shown by `list bindings`, instead of the routing key and arguments.
        #[arg(long, conflicts_with_all = ["routing_key", "arguments"])]
        properties_key: Option<String>,
    },
    /// Delete a virtual host with all its objects and messages.
    #[command(alias = "vhosts")]
    Vhost(Name),
    /// Delete a user.
    #[command(alias = "users")]
    User(Name),
    /// Remove the permissions of a user in a virtual host.
    #[command(alias = "permissions")]
    Permission(UserName),
    /// Remove a user's routing key restrictions on a topic exchange.
    #[command(name = "topic_permission", alias = "topic_permissions")]
    TopicPermission {
        #[command(flatten)]
        user: UserName,
        /// Name of the exchange.
        #[arg(long)]
        exchange: String,
    },
    /// Delete a policy.
    #[command(alias = "policies")]
    Policy(Name),
    /// Delete an operator policy.
    #[command(name = "operator_policy", alias = "operator_policies")]
    OperatorPolicy(Name),
    /// Delete a runtime parameter, such as a shovel.
    #[command(alias = "parameters")]
    Parameter(ParameterName),
    /// Remove a limit of a virtual host.
    #[command(name = "vhost_limit", alias = "vhost_limits")]
    VhostLimit(Name),
}

impl Deletion {
    pub(super) fn run(self, api: &Api) -> Result<(), CommandError> {
        match self.object.delete(api) {
            Err(error) if error.code == NOT_FOUND && self.idempotently => {
                api.confirm("the object does not exist")
            }
            result => result,
        }
    }
}

impl Object {
    fn delete(self, api: &Api) -> Result<(), CommandError> {
        let vhost = api.vhost();
        let (noun, path) = match self {
            Self::Queue(name) => ("queue", name.path(api, "queues")),
            Self::Exchange(name) => ("exchange", name.path(api, "exchanges")),
            Self::Binding {
                binding,
                properties_key,
            } => {
                let key = match properties_key {
                    Some(key) => key,
                    None => find_properties_key(api, &binding)?,
                };
                ("binding", format!("{}/{}", binding.path(api), encode(&key)))
            }
            Self::Vhost(Name { name }) => ("vhost", path("/api/vhosts/{}", &[&name])),
            Self::User(Name { name }) => ("user", path("/api/users/{}", &[&name])),
            Self::Permission(UserName { user }) => (
                "permission",
                path("/api/permissions/{}/{}", &[vhost, &user]),
            ),
            Self::TopicPermission { user, exchange } => (
                "topic_permission",
                path(
                    "/api/topic-permissions/{}/{}/{}",
                    &[vhost, &user.user, &exchange],
                ),
            ),
            Self::Policy(name) => ("policy", name.path(api, "policies")),
            Self::OperatorPolicy(name) => ("operator_policy", name.path(api, "operator-policies")),
            Self::Parameter(name) => ("parameter", name.path(api)),
            Self::VhostLimit(name) => ("vhost_limit", name.path(api, "vhost-limits")),
        };
        api.delete(&path)?;
        api.confirm(&format!("{noun} deleted"))
    }
}

/// Returns the key by which the management API identifies a binding. It contains a hash of the arguments.
fn find_properties_key(api: &Api, binding: &Binding) -> Result<String, CommandError> {
    let bindings = api.get(&binding.path(api))?;
    for found in bindings.as_array().into_iter().flatten() {
        if found["routing_key"] == binding.routing_key
            && found["arguments"].as_object() == Some(&binding.arguments)
            && let Some(key) = found["properties_key"].as_str()
        {
            return Ok(key.to_owned());
        }
    }
    let reason = format!(
        "found no binding with the routing key '{}' and these arguments",
        binding.routing_key
    );
    let hint = "run `rabbitmqadmin list bindings source destination routing_key arguments` to list the bindings";
    Err(CommandError::new(PURPOSE, NOT_FOUND, reason, hint))
}
