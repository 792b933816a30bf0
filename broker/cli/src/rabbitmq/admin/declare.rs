//! `rabbitmqadmin declare`.

use clap::builder::BoolishValueParser;
use clap::{ArgAction, Args, Subcommand};
use serde_json::{Value, json};

use super::api::Api;
use super::fields::{Binding, JsonObject, Name, ParameterName, UserName, json_object};
use crate::error::CommandError;
use crate::rabbitmq::node::path;

#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum Declaration {
    /// Declare a queue.
    #[command(alias = "queues")]
    Queue(Queue),
    /// Declare an exchange.
    #[command(alias = "exchanges")]
    Exchange(Exchange),
    /// Bind a queue or an exchange to an exchange.
    #[command(alias = "bindings")]
    Binding(Binding),
    /// Create a virtual host, or replace its description and tags.
    #[command(alias = "vhosts")]
    Vhost(Vhost),
    /// Create a user, or replace its password and tags.
    #[command(alias = "users")]
    User(User),
    /// Set the permissions of a user in a virtual host.
    #[command(alias = "permissions")]
    Permission {
        /// Pattern for the objects that the user can declare and delete.
        #[arg(long)]
        configure: String,
        #[command(flatten)]
        access: Access,
    },
    /// Restrict the routing keys of a user in a topic exchange.
    #[command(alias = "topic_permissions")]
    TopicPermission {
        /// Name of the exchange.
        #[arg(long)]
        exchange: String,
        #[command(flatten)]
        access: Access,
    },
    /// Create or replace a policy.
    #[command(alias = "policies")]
    Policy(Policy),
    /// Create or replace an operator policy.
    #[command(alias = "operator_policies")]
    OperatorPolicy(Policy),
    /// Create or replace a runtime parameter, such as a shovel.
    #[command(alias = "parameters")]
    Parameter {
        #[command(flatten)]
        name: ParameterName,
        /// Its settings as a JSON object.
        #[arg(long, value_parser = json_object)]
        value: JsonObject,
    },
    /// Set a limit of a virtual host, such as max-queues.
    #[command(alias = "vhost_limits")]
    VhostLimit {
        #[command(flatten)]
        name: Name,
        /// The limit.
        #[arg(long, allow_negative_numbers = true)]
        value: i64,
    },
}

impl Declaration {
    pub(super) fn run(self, api: &Api) -> Result<(), CommandError> {
        let (noun, path, body) = match self {
            Self::Binding(binding) => {
                let body =
                    json!({"routing_key": binding.routing_key, "arguments": binding.arguments});
                api.post(&binding.path(api), &body)?;
                return api.confirm("binding declared");
            }
            Self::Queue(queue) => ("queue", queue.name.path(api, "queues"), queue.body()),
            Self::Exchange(exchange) => (
                "exchange",
                exchange.name.path(api, "exchanges"),
                exchange.body(),
            ),
            Self::Vhost(vhost) => (
                "vhost",
                path("/api/vhosts/{}", &[&vhost.name.name]),
                vhost.body(),
            ),
            Self::User(user) => (
                "user",
                path("/api/users/{}", &[&user.name.name]),
                user.body(),
            ),
            Self::Permission { configure, access } => (
                "permission",
                path("/api/permissions/{}/{}", &[api.vhost(), &access.user.user]),
                json!({"configure": configure, "write": access.write, "read": access.read}),
            ),
            Self::TopicPermission { exchange, access } => (
                "topic_permission",
                path(
                    "/api/topic-permissions/{}/{}",
                    &[api.vhost(), &access.user.user],
                ),
                json!({"exchange": exchange, "write": access.write, "read": access.read}),
            ),
            Self::Policy(policy) => ("policy", policy.name.path(api, "policies"), policy.body()),
            Self::OperatorPolicy(policy) => (
                "operator_policy",
                policy.name.path(api, "operator-policies"),
                policy.body(),
            ),
            Self::Parameter { name, value } => {
                ("parameter", name.path(api), json!({"value": value}))
            }
            Self::VhostLimit { name, value } => (
                "vhost_limit",
                name.path(api, "vhost-limits"),
                json!({"value": value}),
            ),
        };
        api.put(&path, body)?;
        api.confirm(&format!("{noun} declared"))
    }
}

#[derive(Debug, Args)]
struct Properties {
    /// Whether the object survives a restart.
    #[arg(long, action = ArgAction::Set, default_value_t = true, value_parser = BoolishValueParser::new())]
    durable: bool,
    /// Whether to delete the object when its last consumer or binding is gone.
    #[arg(long, action = ArgAction::Set, default_value_t = false, value_parser = BoolishValueParser::new())]
    auto_delete: bool,
    /// Arguments as a JSON object.
    #[arg(long, default_value = "{}", value_parser = json_object)]
    arguments: JsonObject,
}

impl Properties {
    fn body(&self) -> Value {
        json!({"durable": self.durable, "auto_delete": self.auto_delete, "arguments": self.arguments})
    }
}

#[derive(Debug, Args)]
pub(super) struct Queue {
    #[command(flatten)]
    name: Name,
    /// classic, quorum or stream. Default: the virtual host's default type.
    #[arg(long = "type", alias = "queue-type", value_name = "TYPE")]
    kind: Option<String>,
    /// Name of the node that leads the queue.
    #[arg(long)]
    node: Option<String>,
    #[command(flatten)]
    properties: Properties,
}

impl Queue {
    fn body(self) -> Value {
        let mut body = self.properties.body();
        body["node"] = self.node.into();
        if let Some(kind) = self.kind {
            body["arguments"]["x-queue-type"] = kind.into();
        }
        body
    }
}

#[derive(Debug, Args)]
pub(super) struct Exchange {
    #[command(flatten)]
    name: Name,
    /// Type of the exchange, such as topic or fanout.
    #[arg(long = "type", value_name = "TYPE", default_value = "direct")]
    kind: String,
    /// Whether only other exchanges can publish to it.
    #[arg(long, action = ArgAction::Set, default_value_t = false, value_parser = BoolishValueParser::new())]
    internal: bool,
    #[command(flatten)]
    properties: Properties,
}

impl Exchange {
    fn body(self) -> Value {
        let mut body = self.properties.body();
        body["type"] = self.kind.into();
        body["internal"] = self.internal.into();
        body
    }
}

#[derive(Debug, Args)]
pub(super) struct Vhost {
    #[command(flatten)]
    name: Name,
    /// Free-form description.
    #[arg(long)]
    description: Option<String>,
    /// Tags, separated by commas.
    #[arg(long)]
    tags: Option<String>,
    /// Queue type to use when a client specifies none.
    #[arg(long, value_name = "TYPE")]
    default_queue_type: Option<String>,
    /// Warren accepts only false.
    #[arg(long, value_parser = BoolishValueParser::new())]
    tracing: Option<bool>,
}

impl Vhost {
    fn body(self) -> Value {
        json!({
            "description": self.description,
            "tags": self.tags,
            "default_queue_type": self.default_queue_type,
            "tracing": self.tracing,
        })
    }
}

#[derive(Debug, Args)]
pub(super) struct User {
    #[command(flatten)]
    name: Name,
    /// Password of this user.
    #[arg(long, required_unless_present = "password_hash")]
    password: Option<String>,
    /// Base64 password hash, instead of the password.
    #[arg(long, conflicts_with = "password")]
    password_hash: Option<String>,
    /// Algorithm of the hash, such as SHA512.
    #[arg(long)]
    hashing_algorithm: Option<String>,
    /// Tags such as administrator, separated by commas.
    #[arg(long, default_value = "")]
    tags: String,
}

impl User {
    fn body(self) -> Value {
        let algorithm = match self.hashing_algorithm.as_deref() {
            Some("SHA256") => Some("rabbit_password_hashing_sha256"),
            Some("SHA512") => Some("rabbit_password_hashing_sha512"),
            other => other,
        };
        json!({
            "password": self.password,
            "password_hash": self.password_hash,
            "hashing_algorithm": algorithm,
            "tags": self.tags,
        })
    }
}

#[derive(Debug, Args)]
pub(super) struct Access {
    #[command(flatten)]
    user: UserName,
    /// Pattern for publishing.
    #[arg(long)]
    write: String,
    /// Pattern for consuming and binding.
    #[arg(long)]
    read: String,
}

#[derive(Debug, Args)]
pub(super) struct Policy {
    #[command(flatten)]
    name: Name,
    /// Pattern for the names of queues or exchanges.
    #[arg(long)]
    pattern: String,
    /// JSON object with settings, such as `{"max-length": 1000}`.
    #[arg(long, value_parser = json_object)]
    definition: JsonObject,
    /// If several policies match, the one with the highest priority applies.
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    priority: i64,
    /// queues, exchanges, all, classic_queues, quorum_queues or streams.
    #[arg(
        long,
        alias = "applies-to",
        value_name = "OBJECTS",
        default_value = "all"
    )]
    apply_to: String,
}

impl Policy {
    fn body(self) -> Value {
        json!({
            "pattern": self.pattern,
            "definition": self.definition,
            "priority": self.priority,
            "apply-to": self.apply_to,
        })
    }
}
