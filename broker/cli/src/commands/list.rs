//! `warren-broker queues`, `connections` and `consumers`: lists of a running node's objects.

use clap::Args;
use serde_json::Value;

use crate::error::{CommandError, NOT_FOUND};
use crate::management_client::{Call, MANAGEMENT, ManagementClient, encode, json};
use crate::output::{Format, OutputFlags, table, unknown_columns};
use crate::stdout;

pub(super) const QUEUES_EXAMPLES: &str = "\
Examples:
  warren-broker queues
  warren-broker queues name messages memory --vhost shop
  warren-broker queues --json | jq '.[] | select(.messages > 1000) | .name'
  kubectl exec hello-0 -- /warren-broker queues

Columns are the fields of GET /api/queues. Default: vhost name type state messages_ready messages_unacknowledged messages consumers.";

pub(super) const CONNECTIONS_EXAMPLES: &str = "\
Examples:
  warren-broker connections
  warren-broker connections user peer_host connected_at client_properties.product

Columns are the fields of GET /api/connections. Default: name user vhost state channels ssl user_provided_name.";

pub(super) const CONSUMERS_EXAMPLES: &str = "\
Examples:
  warren-broker consumers
  warren-broker consumers queue.name consumer_tag channel_details.peer_host

Columns are the fields of GET /api/consumers. Default: queue.vhost queue.name consumer_tag channel_details.user ack_required prefetch_count active.";

/// A kind of objects with its path in the management API.
pub(super) struct ObjectKind {
    /// The purpose of the request, for error messages.
    purpose: &'static str,
    /// The path of all objects.
    path: &'static str,
    /// The path of one virtual host's objects, with `{vhost}` for its name.
    vhost_path: &'static str,
    /// The default columns.
    columns: &'static [&'static str],
}

pub(super) const QUEUES: ObjectKind = ObjectKind {
    purpose: "the queues cannot be listed",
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
    purpose: "the connections cannot be listed",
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
    purpose: "the consumers cannot be listed",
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

#[derive(Debug, Args)]
pub struct List {
    /// Columns to print.
    #[arg(value_name = "COLUMN")]
    columns: Vec<String>,
    /// List the objects of one virtual host. Default: all virtual hosts.
    #[arg(short = 'p', long, value_name = "NAME")]
    vhost: Option<String>,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

impl List {
    /// Prints a table, or the objects as a JSON array. Without columns, JSON contains all fields.
    pub(super) fn run(&self, kind: &ObjectKind) -> anyhow::Result<()> {
        let chosen: Vec<&str> = self.columns.iter().map(String::as_str).collect();
        let columns = match self.output.format() {
            Format::Text if chosen.is_empty() => kind.columns,
            Format::Text | Format::Json => &chosen,
        };
        let path = self.path(kind, columns);
        let call = Call::get(kind.purpose, &path, MANAGEMENT);
        let response = self.client.call(&call);
        let list = json(&response.map_err(|error| self.explain(&call, error))?);
        let text = match (self.output.format(), &list) {
            (Format::Text, Value::Array(items)) => table(columns, items),
            _ => format!("{list:#}\n"),
        };
        stdout::print(text.as_bytes())?;
        if let Value::Array(items) = &list
            && !items.is_empty()
        {
            for column in unknown_columns(&chosen, items) {
                eprintln!("hint: no object has the field '{column}'; --json prints all fields");
            }
        }
        Ok(())
    }

    /// Names the virtual host that does not exist.
    fn explain(&self, call: &Call<'_>, error: CommandError) -> CommandError {
        match &self.vhost {
            Some(vhost) if error.code == NOT_FOUND => {
                let hint = "without --vhost, the command lists the objects of all virtual hosts";
                call.error(NOT_FOUND, format!("virtual host '{vhost}' not found"), hint)
            }
            _ => error,
        }
    }

    fn path(&self, kind: &ObjectKind, columns: &[&str]) -> String {
        let path = match &self.vhost {
            Some(vhost) => kind.vhost_path.replace("{vhost}", &encode(vhost)),
            None => kind.path.to_owned(),
        };
        if columns.is_empty() {
            return path;
        }
        let columns: Vec<_> = columns.iter().map(|column| encode(column)).collect();
        format!("{path}?columns={}", columns.join(","))
    }
}
