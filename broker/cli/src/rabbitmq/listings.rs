//! The commands that list objects. A [`Listing`] describes each of them.

use clap::{Args, Subcommand};
use serde_json::Value;

use super::exit_code;
use super::formatter::Table;
use super::node::{Node, failure, path};
use super::parameters::retain_vhost;
use crate::error::{CommandError, NOT_FOUND};
use crate::output::field;

/// Describes a `list_*` command, using RabbitMQ's column names.
struct Listing {
    /// The first line of the output. `{}` stands for the virtual host or the user.
    introduction: &'static str,
    /// The path in the management API. `{}` stands for the virtual host or the user.
    path: &'static str,
    /// The default columns.
    default: &'static [&'static str],
    /// Columns available on request.
    others: &'static [&'static str],
    /// Columns whose field has a different name in the management API.
    fields: &'static [(&'static str, &'static str)],
}

#[derive(Debug, Args)]
pub(super) struct Columns {
    /// Columns to print.
    #[arg(value_name = "COLUMN")]
    columns: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct QueueColumns {
    #[command(flatten)]
    columns: Columns,
    /// List available queues. On a running node, that is all of them.
    #[arg(long = "online")]
    _online: bool,
    /// List this node's queues. Every node has all queues.
    #[arg(long = "local")]
    _local: bool,
}

#[derive(Debug, Subcommand)]
pub(super) enum ListCommand {
    /// List the queues of a virtual host.
    #[command(name = "list_queues")]
    Queues(QueueColumns),
    /// List the exchanges of a virtual host.
    #[command(name = "list_exchanges")]
    Exchanges(Columns),
    /// List the bindings of a virtual host.
    #[command(name = "list_bindings")]
    Bindings(Columns),
    /// List the client connections.
    #[command(name = "list_connections")]
    Connections(Columns),
    /// List the channels.
    #[command(name = "list_channels")]
    Channels(Columns),
    /// List the consumers of a virtual host.
    #[command(name = "list_consumers")]
    Consumers(Columns),
    /// List the users.
    #[command(name = "list_users")]
    Users,
    /// List the virtual hosts.
    #[command(name = "list_vhosts")]
    Vhosts(Columns),
    /// List the permissions in a virtual host.
    #[command(name = "list_permissions")]
    Permissions,
    /// List the permissions of a user.
    #[command(name = "list_user_permissions")]
    UserPermissions {
        /// Name of the user.
        user: String,
    },
    /// List the topic permissions in a virtual host.
    #[command(name = "list_topic_permissions")]
    TopicPermissions,
    /// List the policies of a virtual host.
    #[command(name = "list_policies")]
    Policies,
    /// List the operator policies of a virtual host.
    #[command(name = "list_operator_policies")]
    OperatorPolicies,
    /// List the runtime parameters of a virtual host.
    #[command(name = "list_parameters")]
    Parameters,
    /// List the shovels with their states.
    #[command(name = "shovel_status")]
    Shovels,
    /// List the feature flags, which are all enabled.
    #[command(name = "list_feature_flags")]
    FeatureFlags(Columns),
}

impl ListCommand {
    pub(super) fn run(&self, node: &Node) -> Result<(), CommandError> {
        let (listing, columns) = match self {
            Self::Queues(columns) => (&QUEUES, &columns.columns.columns[..]),
            Self::Exchanges(columns) => (&EXCHANGES, &columns.columns[..]),
            Self::Bindings(columns) => (&BINDINGS, &columns.columns[..]),
            Self::Connections(columns) => (&CONNECTIONS, &columns.columns[..]),
            Self::Channels(columns) => (&CHANNELS, &columns.columns[..]),
            Self::Consumers(columns) => (&CONSUMERS, &columns.columns[..]),
            Self::Vhosts(columns) => (&VHOSTS, &columns.columns[..]),
            Self::FeatureFlags(columns) => (&FEATURE_FLAGS, &columns.columns[..]),
            Self::Users => (&USERS, &[][..]),
            Self::Permissions => (&PERMISSIONS, &[][..]),
            Self::UserPermissions { user } => return USER_PERMISSIONS.print(node, user, &[]),
            Self::TopicPermissions => (&TOPIC_PERMISSIONS, &[][..]),
            Self::Policies => (&POLICIES, &[][..]),
            Self::OperatorPolicies => (&OPERATOR_POLICIES, &[][..]),
            Self::Parameters => (&PARAMETERS, &[][..]),
            Self::Shovels => (&SHOVELS, &[][..]),
        };
        listing.print(node, node.vhost(), columns)
    }
}

impl Listing {
    /// Prints the objects of `scope`, a virtual host or a user. Uses the default columns if `columns` is empty.
    fn print(&self, node: &Node, scope: &str, columns: &[String]) -> Result<(), CommandError> {
        let columns = self.columns(columns)?;
        node.introduce(&self.introduction.replace("{}", scope))?;
        let mut answer =
            node.get(&path(self.path, &[scope]))
                .map_err(|error| match error.code {
                    NOT_FOUND => {
                        let reason = format!("'{scope}' does not exist");
                        let hint = "run `list_vhosts` or `list_users` to see which names exist";
                        failure(reason, hint)
                    }
                    _ => error,
                })?;
        if self.path == PARAMETERS.path {
            node.check_vhost()?;
            retain_vhost(&mut answer, scope);
        }
        let objects = answer.as_array().into_iter().flatten();
        let rows = objects.map(|object| {
            let columns = columns.iter();
            columns.map(|column| self.value(object, column)).collect()
        });
        let rows = rows.collect();
        node.print_table(&Table { columns, rows })
    }

    /// Returns the requested columns, splitting comma-separated ones.
    fn columns<'a>(&self, wanted: &'a [String]) -> Result<Vec<&'a str>, CommandError> {
        let names = wanted.iter().flat_map(|names| names.split(','));
        let columns: Vec<_> = names.filter(|name| !name.is_empty()).collect();
        if columns.is_empty() {
            return Ok(self.default.to_vec());
        }
        let is_known = |name: &str| self.default.contains(&name) || self.others.contains(&name);
        match columns.iter().find(|name| !is_known(name)) {
            None => Ok(columns),
            Some(name) => {
                let known = [self.default, self.others].concat().join(", ");
                Err(CommandError::new(
                    "invalid arguments",
                    exit_code::USAGE,
                    format!("Info key(s) {name} are not supported"),
                    &format!("the available columns are {known}"),
                ))
            }
        }
    }

    fn value(&self, object: &Value, column: &str) -> Value {
        if column == "source_kind" {
            // The source of a binding is always an exchange.
            return "exchange".into();
        }
        let renamed = self.fields.iter().find(|(name, _)| *name == column);
        let name = renamed.map_or(column, |(_, field)| field);
        match field(object, name) {
            None | Some(Value::Null) => "".into(),
            // RabbitMQ prints a policy's definition as a JSON string.
            Some(definition @ Value::Object(_)) if column == "definition" => {
                definition.to_string().into()
            }
            Some(Value::String(name)) if ["pid", "channel_pid", "connection"].contains(&column) => {
                to_pid(name).into()
            }
            Some(value) => value.clone(),
        }
    }
}

/// Derives the `pid` column from a connection or channel name. It must not contain spaces, because scripts split on them.
pub(super) fn to_pid(name: &str) -> String {
    name.replace(' ', "")
}

const QUEUES: Listing = Listing {
    introduction: "Timeout: 60.0 seconds ...\nListing queues for vhost {} ...",
    path: "/api/queues/{}",
    default: &["name", "messages"],
    others: &[
        "durable",
        "auto_delete",
        "arguments",
        "policy",
        "operator_policy",
        "effective_policy_definition",
        "pid",
        "owner_pid",
        "exclusive",
        "exclusive_consumer_pid",
        "exclusive_consumer_tag",
        "messages_ready",
        "messages_unacknowledged",
        "messages_ready_ram",
        "messages_unacknowledged_ram",
        "messages_ram",
        "messages_paged_out",
        "messages_persistent",
        "message_bytes",
        "message_bytes_ready",
        "message_bytes_unacknowledged",
        "message_bytes_ram",
        "message_bytes_persistent",
        "head_message_timestamp",
        "disk_reads",
        "disk_writes",
        "consumers",
        "consumer_utilisation",
        "consumer_capacity",
        "memory",
        "state",
        "type",
        "leader",
        "members",
        "online",
        "vhost",
    ],
    fields: &[("pid", "node")],
};

const EXCHANGES: Listing = Listing {
    introduction: "Listing exchanges for vhost {} ...",
    path: "/api/exchanges/{}",
    default: &["name", "type"],
    others: &[
        "durable",
        "auto_delete",
        "internal",
        "arguments",
        "policy",
        "vhost",
    ],
    fields: &[],
};

const BINDINGS: Listing = Listing {
    introduction: "Listing bindings for vhost {}...",
    path: "/api/bindings/{}",
    default: &[
        "source_name",
        "source_kind",
        "destination_name",
        "destination_kind",
        "routing_key",
        "arguments",
    ],
    others: &["vhost"],
    fields: &[
        ("source_name", "source"),
        ("destination_name", "destination"),
        ("destination_kind", "destination_type"),
    ],
};

const CONNECTIONS: Listing = Listing {
    introduction: "Listing connections ...",
    path: "/api/connections",
    default: &["user", "peer_host", "peer_port", "state"],
    others: &[
        "pid",
        "name",
        "port",
        "host",
        "ssl",
        "ssl_protocol",
        "ssl_key_exchange",
        "ssl_cipher",
        "ssl_hash",
        "peer_cert_subject",
        "peer_cert_issuer",
        "peer_cert_validity",
        "channels",
        "protocol",
        "auth_mechanism",
        "vhost",
        "timeout",
        "frame_max",
        "channel_max",
        "client_properties",
        "recv_oct",
        "recv_cnt",
        "send_oct",
        "send_cnt",
        "send_pend",
        "connected_at",
        "user_provided_name",
    ],
    // `close_connection` accepts this column.
    fields: &[("pid", "name")],
};

const CHANNELS: Listing = Listing {
    introduction: "Listing channels ...",
    path: "/api/channels",
    default: &["pid", "user", "consumer_count", "messages_unacknowledged"],
    others: &[
        "connection",
        "name",
        "number",
        "vhost",
        "transactional",
        "confirm",
        "messages_uncommitted",
        "acks_uncommitted",
        "messages_unconfirmed",
        "prefetch_count",
        "global_prefetch_count",
    ],
    fields: &[("pid", "name"), ("connection", "connection_details.name")],
};

const CONSUMERS: Listing = Listing {
    introduction: "Listing consumers in vhost {} ...",
    path: "/api/consumers/{}",
    default: &[
        "queue_name",
        "channel_pid",
        "consumer_tag",
        "ack_required",
        "prefetch_count",
        "active",
        "arguments",
    ],
    others: &["activity_status", "consumer_timeout"],
    fields: &[
        ("queue_name", "queue.name"),
        ("channel_pid", "channel_details.name"),
    ],
};

const USERS: Listing = Listing {
    introduction: "Listing users ...",
    path: "/api/users",
    default: &["user", "tags"],
    others: &[],
    fields: &[("user", "name")],
};

const VHOSTS: Listing = Listing {
    introduction: "Listing vhosts ...",
    path: "/api/vhosts",
    default: &["name"],
    others: &[
        "tracing",
        "cluster_state",
        "description",
        "tags",
        "default_queue_type",
        "protected_from_deletion",
        "metadata",
    ],
    fields: &[],
};

const PERMISSIONS: Listing = Listing {
    introduction: "Listing permissions for vhost \"{}\" ...",
    path: "/api/vhosts/{}/permissions",
    default: &["user", "configure", "write", "read"],
    others: &[],
    fields: &[],
};

const USER_PERMISSIONS: Listing = Listing {
    introduction: "Listing permissions for user \"{}\" ...",
    path: "/api/users/{}/permissions",
    default: &["vhost", "configure", "write", "read"],
    others: &[],
    fields: &[],
};

const TOPIC_PERMISSIONS: Listing = Listing {
    introduction: "Listing topic permissions for vhost \"{}\" ...",
    path: "/api/vhosts/{}/topic-permissions",
    default: &["user", "exchange", "write", "read"],
    others: &[],
    fields: &[],
};

const POLICIES: Listing = Listing {
    introduction: "Listing policies for vhost \"{}\" ...",
    path: "/api/policies/{}",
    default: &[
        "vhost",
        "name",
        "pattern",
        "apply-to",
        "definition",
        "priority",
    ],
    others: &[],
    fields: &[],
};

const OPERATOR_POLICIES: Listing = Listing {
    introduction: "Listing operator policy overrides for vhost \"{}\" ...",
    path: "/api/operator-policies/{}",
    ..POLICIES
};

const PARAMETERS: Listing = Listing {
    introduction: "Listing runtime parameters for vhost \"{}\" ...",
    path: "/api/parameters",
    default: &["component", "name", "value"],
    others: &["vhost"],
    fields: &[],
};

const SHOVELS: Listing = Listing {
    introduction: "Shovel status on node ...",
    path: "/api/shovels",
    default: &["vhost", "name", "state", "src_uri", "dest_uri", "reason"],
    others: &[
        "type",
        "timestamp",
        "src_queue",
        "dest_queue",
        "forwarded",
        "pending",
        "remaining",
    ],
    fields: &[],
};

const FEATURE_FLAGS: Listing = Listing {
    introduction: "Listing feature flags ...",
    path: "/api/feature-flags",
    default: &["name", "state"],
    others: &["stability", "provided_by", "desc", "doc_url"],
    fields: &[],
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn columns_are_those_of_rabbitmq() {
        let wanted = ["name".to_owned(), "consumers,policy".to_owned()];
        let columns = QUEUES.columns(&wanted).unwrap();
        assert_eq!(columns, ["name", "consumers", "policy"]);
        assert_eq!(QUEUES.columns(&[]).unwrap(), ["name", "messages"]);
        let error = QUEUES.columns(&["nme".to_owned()]).unwrap_err();
        assert_eq!(error.code, exit_code::USAGE);
        assert!(error.to_string().contains("nme"), "{error}");
    }

    #[test]
    fn columns_have_their_own_names_for_fields() {
        let consumer = json!({"queue": {"name": "orders"}, "consumer_tag": "c", "active": true});
        assert_eq!(CONSUMERS.value(&consumer, "queue_name"), "orders");
        assert_eq!(CONSUMERS.value(&consumer, "active"), true);
        assert_eq!(CONSUMERS.value(&consumer, "channel_pid"), "");
        let policy = json!({"definition": {"max-length": 5}});
        assert_eq!(POLICIES.value(&policy, "definition"), "{\"max-length\":5}");
    }
}
