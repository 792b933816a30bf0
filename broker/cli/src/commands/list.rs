//! `warren queues` and the other commands that list objects.

use std::cmp::Ordering;

use clap::Args;
use serde_json::Value;

use super::columns::{
    ARGUMENTS, IN_RATE, OLDEST, OUT_RATE, PREFETCH, READY, ROUTING_KEY, STATE, UNACKED,
};
use super::names::ObjectName;
use crate::error::CommandError;
use crate::live::{self, Refresh};
use crate::management_client::{ADMINISTRATOR, Call, MANAGEMENT, ManagementClient, encode};
use crate::output::{Format, OutputFlags, field, pretty_json};
use crate::table::{CellFormat, Column, table};
use crate::{stderr, stdout};

pub(super) const QUEUES_EXAMPLES: &str = "\
Examples:
  warren queues
  warren queues --sort ready --watch
  warren queues name ready memory --vhost shop
  warren queues --json | jq '.[] | select(.messages > 1000) | .name'

A column is a heading of the table, or any field of GET /api/queues. To see one queue, use `warren describe queue NAME`.";

pub(super) const CONNECTIONS_EXAMPLES: &str = "\
Examples:
  warren connections
  warren connections user peer_host connected_at client_properties.product

A column is a heading of the table, or any field of GET /api/connections.";

pub(super) const CONSUMERS_EXAMPLES: &str = "\
Examples:
  warren consumers
  warren consumers queue tag channel_details.peer_host

A column is a heading of the table, or any field of GET /api/consumers.";

/// A kind of object that can be listed.
pub(super) struct ObjectKind {
    /// See [`Call::purpose`].
    purpose: &'static str,
    /// The path of all objects.
    path: &'static str,
    /// The path of one virtual host's objects, with `{vhost}` for its name. Empty if they don't belong to one.
    vhost_path: &'static str,
    /// See [`Call::tags`].
    tags: &'static str,
    /// The subcommand of `describe` for one such object.
    describe: Option<&'static str>,
    /// The default columns.
    columns: &'static [Column<'static>],
}

const VHOST: Column<'_> = Column::new("vhost");
const NAME: Column<'_> = Column::new("name");

pub(super) const QUEUES: ObjectKind = ObjectKind {
    purpose: "cannot list queues",
    path: "/api/queues",
    vhost_path: "/api/queues/{vhost}",
    tags: MANAGEMENT,
    describe: Some("queue"),
    columns: &[
        VHOST,
        NAME,
        Column::new("type"),
        STATE,
        READY,
        UNACKED,
        Column::new("messages"),
        Column::new("consumers"),
        IN_RATE,
        OUT_RATE,
        OLDEST,
    ],
};

pub(super) const CONNECTIONS: ObjectKind = ObjectKind {
    purpose: "cannot list connections",
    path: "/api/connections",
    vhost_path: "/api/vhosts/{vhost}/connections",
    tags: MANAGEMENT,
    describe: Some("connection"),
    columns: &[
        NAME,
        Column::new("user"),
        VHOST,
        STATE,
        Column::new("channels"),
        Column::named("tls", "ssl"),
        Column::named("client", "user_provided_name"),
    ],
};

pub(super) const CONSUMERS: ObjectKind = ObjectKind {
    purpose: "cannot list consumers",
    path: "/api/consumers",
    vhost_path: "/api/consumers/{vhost}",
    tags: MANAGEMENT,
    describe: None,
    columns: &[
        Column::named("vhost", "queue.vhost"),
        Column::named("queue", "queue.name"),
        Column::named("tag", "consumer_tag"),
        Column::named("user", "channel_details.user"),
        Column::named("manual-ack", "ack_required"),
        PREFETCH,
        Column::new("active"),
    ],
};

pub(super) const EXCHANGES: ObjectKind = ObjectKind {
    purpose: "cannot list exchanges",
    path: "/api/exchanges",
    vhost_path: "/api/exchanges/{vhost}",
    tags: MANAGEMENT,
    describe: Some("exchange"),
    columns: &[VHOST, NAME, Column::new("type"), Column::new("durable")],
};

pub(super) const BINDINGS: ObjectKind = ObjectKind {
    purpose: "cannot list bindings",
    path: "/api/bindings",
    vhost_path: "/api/bindings/{vhost}",
    tags: MANAGEMENT,
    describe: None,
    columns: &[
        VHOST,
        Column::new("source"),
        Column::named("kind", "destination_type"),
        Column::new("destination"),
        ROUTING_KEY,
        ARGUMENTS,
    ],
};

pub(super) const POLICIES: ObjectKind = ObjectKind {
    purpose: "cannot list policies",
    path: "/api/policies",
    vhost_path: "/api/policies/{vhost}",
    tags: MANAGEMENT,
    describe: None,
    columns: &[
        VHOST,
        NAME,
        Column::new("pattern"),
        Column::new("apply-to"),
        Column::new("priority"),
        Column::new("definition").shown_as(CellFormat::List),
    ],
};

pub(super) const VHOSTS: ObjectKind = ObjectKind {
    purpose: "cannot list virtual hosts",
    path: "/api/vhosts",
    vhost_path: "",
    tags: MANAGEMENT,
    describe: None,
    columns: &[
        NAME,
        Column::named("default-queue-type", "default_queue_type"),
        Column::new("messages"),
        Column::new("description"),
    ],
};

pub(super) const USERS: ObjectKind = ObjectKind {
    purpose: "cannot list users",
    path: "/api/users",
    vhost_path: "",
    tags: ADMINISTRATOR,
    describe: None,
    columns: &[NAME, Column::new("tags").shown_as(CellFormat::List)],
};

impl ObjectKind {
    /// Looks up a default column by its heading or field. The `/s` of a rate is optional.
    fn default_column(&self, name: &str) -> Option<Column<'static>> {
        let heading = name.to_lowercase();
        let heading = heading.trim_end_matches("/s");
        self.columns
            .iter()
            .find(|column| column.field == name || column.name.trim_end_matches("/s") == heading)
            .copied()
    }

    fn column<'a>(&self, name: &'a str) -> Column<'a> {
        self.default_column(name)
            .unwrap_or_else(|| Column::new(name))
    }

    /// Returns whether a column is probably a typo. The API omits empty fields, so only the items can tell.
    fn is_unknown(&self, column: &Column<'_>, items: &[Value]) -> bool {
        !items.is_empty()
            && self.columns.iter().all(|known| known.field != column.field)
            && items.iter().all(|item| field(item, column.field).is_none())
    }
}

/// Arguments for listing objects that belong to a virtual host.
#[derive(Debug, Args)]
pub struct VhostList {
    /// Only list objects in this virtual host. Default: all virtual hosts.
    #[arg(short = 'p', long, value_name = "NAME")]
    vhost: Option<String>,
    #[command(flatten)]
    list: List,
}

/// Arguments shared by all list commands.
#[derive(Debug, Args)]
pub struct List {
    /// Columns to print. With --json, these are the fields to keep.
    #[arg(value_name = "COLUMN")]
    columns: Vec<String>,
    /// Sort by this column: numbers from the highest, and text alphabetically.
    #[arg(long, value_name = "COLUMN")]
    sort: Option<String>,
    /// Reverse the order.
    #[arg(long)]
    reverse: bool,
    /// Keep refreshing the list.
    #[arg(short, long)]
    watch: bool,
    #[command(flatten)]
    refresh: Refresh,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

impl VhostList {
    pub(super) fn run(&self, kind: &ObjectKind) -> anyhow::Result<()> {
        let Some(vhost) = &self.vhost else {
            return self.list.run(kind);
        };
        let path = kind.vhost_path.replace("{vhost}", &encode(vhost));
        Ok(self
            .list
            .print(kind, &path)
            .map_err(|error| ObjectName::vhost(vhost).explain(&self.list.client, error))?)
    }
}

impl List {
    pub(super) fn run(&self, kind: &ObjectKind) -> anyhow::Result<()> {
        Ok(self.print(kind, kind.path)?)
    }

    fn print(&self, kind: &ObjectKind, path: &str) -> Result<(), CommandError> {
        let columns = self.selected_columns(kind);
        let items = self.fetch(kind, path, &columns)?;
        self.check_columns(kind, &columns, &items)?;
        if !self.watch {
            return stdout::print(self.render(&columns, items).as_bytes());
        }
        let view = || Ok(self.render(&columns, self.fetch(kind, path, &columns)?));
        if self.output.format() == Format::Text && live::has_screen() {
            self.refresh.redraw(view)
        } else {
            self.refresh.repeat(view)
        }
    }

    /// Returns the columns to fetch, including the one to sort by. An empty list stands for all fields.
    fn selected_columns(&self, kind: &ObjectKind) -> Vec<Column<'_>> {
        let names = self.columns.iter();
        let mut columns: Vec<_> = match self.output.format() {
            Format::Json if self.columns.is_empty() => return Vec::new(),
            // Headings may change, but scripts can rely on the names of fields.
            Format::Json => names.map(|name| Column::new(name)).collect(),
            Format::Text if self.columns.is_empty() => kind.columns.to_vec(),
            Format::Text => names.map(|name| kind.column(name)).collect(),
        };
        if let Some(name) = &self.sort {
            let sort = kind.column(name);
            if columns.iter().all(|column| column.field != sort.field) {
                columns.push(sort);
            }
        }
        columns
    }

    fn fetch(
        &self,
        kind: &ObjectKind,
        path: &str,
        columns: &[Column<'_>],
    ) -> Result<Vec<Value>, CommandError> {
        let mut path = path.to_owned();
        if !columns.is_empty() {
            let fields: Vec<_> = columns.iter().map(|column| column.field).collect();
            path += &format!("?columns={}", encode(&fields.join(",")));
        }
        let call = Call::get(kind.purpose, &path, kind.tags);
        let mut items: Vec<Value> = self.client.fetch(&call)?;
        if let Some(name) = &self.sort {
            let key = kind.column(name).field;
            items.sort_by(|one, other| compare(field(one, key), field(other, key)));
        }
        if self.reverse {
            items.reverse();
        }
        Ok(items)
    }

    /// Warns about columns that no item has. Fails if that makes the output useless, as in `warren queues NAME`.
    fn check_columns(
        &self,
        kind: &ObjectKind,
        columns: &[Column<'_>],
        items: &[Value],
    ) -> Result<(), CommandError> {
        const SEE_FIELDS: &str = "use --json to see all fields";
        if let Some(name) = &self.sort
            && kind.is_unknown(&kind.column(name), items)
        {
            let reason = format!("there is no column '{name}' to sort by");
            let headings: Vec<_> = kind.columns.iter().map(|column| column.name).collect();
            let hint = format!("choose from {}, or {SEE_FIELDS}", headings.join(", "));
            return Err(CommandError::new(kind.purpose, 2, reason, &hint));
        }
        let mut unknown = columns.to_vec();
        unknown.retain(|column| kind.is_unknown(column, items));
        let is_useless = unknown.len() == self.columns.len();
        for Column { name, .. } in unknown {
            let reason = format!("no object has the field '{name}'");
            let hint = match kind.describe {
                Some(noun) if is_useless => format!(
                    "arguments select columns. To see one {noun}, run `warren describe {noun} {name}`"
                ),
                _ => SEE_FIELDS.to_owned(),
            };
            if is_useless && self.output.format() == Format::Text {
                return Err(CommandError::new(kind.purpose, 2, reason, &hint));
            }
            stderr::print_line(&format!("hint: {reason}; {hint}"));
        }
        Ok(())
    }

    fn render(&self, columns: &[Column<'_>], items: Vec<Value>) -> String {
        match self.output.format() {
            Format::Text => table(columns, &items),
            Format::Json => pretty_json(&Value::Array(items)),
        }
    }
}

/// Orders numbers from the highest, then everything else by its text, and missing values last.
fn compare(one: Option<&Value>, other: Option<&Value>) -> Ordering {
    let number = |value: Option<&Value>| value.and_then(Value::as_f64).unwrap_or(f64::MIN);
    let text = |value: Option<&Value>| match value {
        None | Some(Value::Null) => (true, String::new()),
        Some(Value::String(text)) => (false, text.clone()),
        Some(value) => (false, value.to_string()),
    };
    number(other)
        .total_cmp(&number(one))
        .then_with(|| text(one).cmp(&text(other)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn column_is_found_by_heading_or_field() {
        for name in ["ready", "READY", "messages_ready"] {
            assert_eq!(QUEUES.column(name).field, "messages_ready");
        }
        assert_eq!(QUEUES.column("in").field, IN_RATE.field);
        assert_eq!(QUEUES.column("memory").field, "memory");
    }

    #[test]
    fn column_that_no_item_has_is_unknown() {
        let items = [json!({"policy": null}), json!({"node": {"name": "b"}})];
        let mut names = vec!["oldest", "policy", "node.name", "nme", "node.x"];
        names.retain(|name| QUEUES.is_unknown(&QUEUES.column(name), &items));
        assert_eq!(names, ["nme", "node.x"]);
    }

    #[test]
    fn numbers_sort_from_the_highest_and_text_alphabetically() {
        let mut values = [json!(null), json!("b"), json!(9), json!("a"), json!(10.5)];
        values.sort_by(|one, other| compare(Some(one), Some(other)));
        assert_eq!(json!(values), json!([10.5, 9, "a", "b", null]));
    }
}
