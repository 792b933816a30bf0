//! `warren queues` and the other commands that list objects.

use clap::Args;
use serde_json::Value;

use super::names::ObjectName;
use crate::error::CommandError;
use crate::management_client::{ADMINISTRATOR, Call, MANAGEMENT, ManagementClient, encode, json};
use crate::output::{Format, OutputFlags, table, unknown_columns};
use crate::{stderr, stdout};

pub(super) const QUEUES_EXAMPLES: &str = "\
Examples:
  warren queues
  warren queues name messages memory --vhost shop
  warren queues --json | jq '.[] | select(.messages > 1000) | .name'
  kubectl exec hello-0 -- /warren queues

Columns are the fields of GET /api/queues. Default: vhost name type state messages_ready messages_unacknowledged messages consumers.";

pub(super) const CONNECTIONS_EXAMPLES: &str = "\
Examples:
  warren connections
  warren connections user peer_host connected_at client_properties.product

Columns are the fields of GET /api/connections. Default: name user vhost state channels ssl user_provided_name.";

pub(super) const CONSUMERS_EXAMPLES: &str = "\
Examples:
  warren consumers
  warren consumers queue.name consumer_tag channel_details.peer_host

Columns are the fields of GET /api/consumers. Default: queue.vhost queue.name consumer_tag channel_details.user ack_required prefetch_count active.";

/// A kind of object that can be listed.
pub(super) struct ObjectKind {
    /// See [`Call::purpose`].
    purpose: &'static str,
    /// The path of all objects.
    path: &'static str,
    /// The path of one virtual host's objects, with `{vhost}` for its name.
    vhost_path: &'static str,
    /// The default columns.
    columns: &'static [&'static str],
}

pub(super) const QUEUES: ObjectKind = ObjectKind {
    purpose: "cannot list queues",
    path: "/api/queues",
    vhost_path: "/api/queues/{vhost}",
    columns: &[
        "vhost",
        "name",
        "type",
        "state",
        "messages_ready",
        "messages_unacknowledged",
        "messages",
        "consumers",
    ],
};

pub(super) const CONNECTIONS: ObjectKind = ObjectKind {
    purpose: "cannot list connections",
    path: "/api/connections",
    vhost_path: "/api/vhosts/{vhost}/connections",
    columns: &[
        "name",
        "user",
        "vhost",
        "state",
        "channels",
        "ssl",
        "user_provided_name",
    ],
};

pub(super) const CONSUMERS: ObjectKind = ObjectKind {
    purpose: "cannot list consumers",
    path: "/api/consumers",
    vhost_path: "/api/consumers/{vhost}",
    columns: &[
        "queue.vhost",
        "queue.name",
        "consumer_tag",
        "channel_details.user",
        "ack_required",
        "prefetch_count",
        "active",
    ],
};

pub(super) const EXCHANGES: ObjectKind = ObjectKind {
    purpose: "cannot list exchanges",
    path: "/api/exchanges",
    vhost_path: "/api/exchanges/{vhost}",
    columns: &["vhost", "name", "type", "durable"],
};

pub(super) const BINDINGS: ObjectKind = ObjectKind {
    purpose: "cannot list bindings",
    path: "/api/bindings",
    vhost_path: "/api/bindings/{vhost}",
    columns: &[
        "vhost",
        "source",
        "destination_type",
        "destination",
        "routing_key",
        "arguments",
    ],
};

/// Arguments for listing objects that belong to a virtual host.
#[derive(Debug, Args)]
pub struct List {
    /// Only list objects in this virtual host. Default: all virtual hosts.
    #[arg(short = 'p', long, value_name = "NAME")]
    vhost: Option<String>,
    #[command(flatten)]
    columns: Columns,
}

/// Arguments shared by all list commands.
#[derive(Debug, Args)]
pub struct Columns {
    /// Columns to print.
    #[arg(value_name = "COLUMN")]
    names: Vec<String>,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

impl List {
    pub(super) fn run(&self, kind: &ObjectKind) -> anyhow::Result<()> {
        let print = |path| {
            self.columns
                .print(&Call::get(kind.purpose, path, MANAGEMENT), kind.columns)
        };
        let Some(vhost) = &self.vhost else {
            return Ok(print(kind.path)?);
        };
        let path = kind.vhost_path.replace("{vhost}", &encode(vhost));
        Ok(print(&path)
            .map_err(|error| ObjectName::vhost(vhost).explain(&self.columns.client, error))?)
    }
}

impl Columns {
    pub(super) fn print_vhosts(&self) -> anyhow::Result<()> {
        let call = Call::get("cannot list virtual hosts", "/api/vhosts", MANAGEMENT);
        Ok(self.print(
            &call,
            &["name", "default_queue_type", "messages", "description"],
        )?)
    }

    pub(super) fn print_users(&self) -> anyhow::Result<()> {
        let call = Call::get("cannot list users", "/api/users", ADMINISTRATOR);
        Ok(self.print(&call, &["name", "tags"])?)
    }

    /// Prints a table, or the objects as a JSON array. JSON includes every field unless the user picked columns.
    fn print(&self, call: &Call<'_>, defaults: &[&str]) -> Result<(), CommandError> {
        let chosen: Vec<&str> = self.names.iter().map(String::as_str).collect();
        let columns = match self.output.format() {
            Format::Text if chosen.is_empty() => defaults,
            Format::Text | Format::Json => &chosen,
        };
        let mut path = call.path.to_owned();
        if !columns.is_empty() {
            path += &format!("?columns={}", encode(&columns.join(",")));
        }
        let list = json(
            &self
                .client
                .call(&Call::get(call.purpose, &path, call.tags))?,
        );
        let text = match (self.output.format(), &list) {
            (Format::Text, Value::Array(items)) => table(columns, items),
            _ => format!("{list:#}\n"),
        };
        stdout::print(text.as_bytes())?;
        if let Value::Array(items) = &list
            && !items.is_empty()
        {
            for column in unknown_columns(&chosen, items) {
                stderr::print_line(&format!(
                    "hint: no object has the field '{column}'; use --json to see all fields"
                ));
            }
        }
        Ok(())
    }
}
