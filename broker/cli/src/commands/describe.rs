//! `warren describe`: everything about one queue, exchange or connection.

use clap::{Args, Subcommand};
use console::style;
use serde_json::{Value, json};

use super::columns::{
    ACK_RATE, ARGUMENTS, IN_RATE, OUT_RATE, PREFETCH, ROUTING_KEY, STATE, UNACKED, rate,
};
use super::create::Target;
use super::names::ObjectName;
use crate::error::{CommandError, NOT_FOUND};
use crate::management_client::{Call, MANAGEMENT, ManagementClient, encode};
use crate::output::{Format, OutputFlags, pretty_json};
use crate::stdout;
use crate::table::{CellFormat, Column, details, table};

pub(super) const EXAMPLES: &str = "\
Examples:
  warren describe queue orders
  warren describe exchange events --vhost shop
  warren describe connection 10.0.0.7:51234
  warren describe queue orders --json | jq .queue.diagnosis";

/// The subcommands of `describe`.
#[derive(Debug, Subcommand)]
pub enum Describe {
    /// Show a queue's diagnosis, messages, rates, settings, bindings and consumers.
    Queue {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        report: Report,
    },
    /// Show an exchange's settings, rates and bindings.
    Exchange {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        report: Report,
    },
    /// Show a connection's client and channels, and why the broker isn't reading from it.
    Connection {
        /// Name of the connection, the client's address and port, or the name that the client gave it.
        name: String,
        #[command(flatten)]
        report: Report,
    },
}

#[derive(Debug, Args)]
pub struct Report {
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

const QUEUE: &[Column<'_>] = &[
    Column::named("Queue", "name"),
    Column::named("Virtual host", "vhost"),
    Column::named("State", "state").shown_as(CellFormat::Status),
    Column::named("Health", "diagnosis.severity").shown_as(CellFormat::Status),
    Column::named("Diagnosis", "diagnosis.explanation"),
    Column::named("Fix", "diagnosis.remedy"),
];

const QUEUE_MESSAGES: &[Column<'_>] = &[
    Column::named("Ready", "messages_ready"),
    Column::named("Unacknowledged", "messages_unacknowledged"),
    Column::named("Awaiting retry", "messages_delayed"),
    Column::named("Pending dead letters", "messages_dlx"),
    Column::named("Size", "message_bytes").shown_as(CellFormat::Bytes),
    Column::named("Oldest message", "oldest_message_age_seconds").shown_as(CellFormat::Seconds),
    Column::named("Older messages in", "replaces"),
    Column::named("Limited by", "limited_by"),
    Column::named("Keys", "keys.count"),
];

const BUSIEST_KEYS: &[Column<'_>] = &[
    Column::new("key"),
    Column::new("ready"),
    Column::new("unacked"),
    Column::named("limited-by", "limited_by"),
];

const QUEUE_RATES: &[Column<'_>] = &[
    rate("Published", IN_RATE.field),
    rate("Delivered", OUT_RATE.field),
    rate("Acknowledged", ACK_RATE.field),
    rate("Redelivered", "message_stats.redeliver_details.rate"),
];

/// The settings of a queue or an exchange. Arguments and policies are separate, because the key decides which one wins.
const SETTINGS: &[Column<'_>] = &[
    Column::named("Type", "type"),
    Column::named("Durable", "durable"),
    Column::named("Auto-delete", "auto_delete"),
    Column::named("Exclusive", "exclusive"),
    Column::named("Limits", "limits").shown_as(CellFormat::List),
    Column::named("Arguments", "arguments").shown_as(CellFormat::List),
    Column::named("Policy", "policy"),
    Column::named("Operator policy", "operator_policy"),
    Column::named("From policies", "effective_policy_definition").shown_as(CellFormat::List),
];

const INBOUND_BINDINGS: &[Column<'_>] =
    &[Column::named("exchange", "source"), ROUTING_KEY, ARGUMENTS];

const OUTBOUND_BINDINGS: &[Column<'_>] = &[
    Column::named("kind", "destination_type"),
    Column::new("destination"),
    ROUTING_KEY,
    ARGUMENTS,
];

const CONSUMERS: &[Column<'_>] = &[
    Column::named("tag", "consumer_tag"),
    Column::named("host", "channel_details.peer_host"),
    Column::named("user", "channel_details.user"),
    Column::named("client", "channel_details.user_provided_name"),
    PREFETCH,
    UNACKED,
    Column::new("active"),
];

const EXCHANGE: &[Column<'_>] = &[
    Column::named("Exchange", "name"),
    Column::named("Virtual host", "vhost"),
    Column::named("Internal", "internal"),
];

const EXCHANGE_RATES: &[Column<'_>] = &[
    rate("Published", "message_stats.publish_in_details.rate"),
    rate("Routed", "message_stats.publish_out_details.rate"),
];

const CONNECTION: &[Column<'_>] = &[
    Column::named("Connection", "name"),
    Column::named("User", "user"),
    Column::named("Virtual host", "vhost"),
    Column::named("State", "state").shown_as(CellFormat::Status),
    Column::named("Hold reason", "hold_reason"),
    Column::named("Connected", "connected_at").shown_as(CellFormat::Time),
    Column::named("Heartbeat", "timeout").shown_as(CellFormat::Seconds),
    Column::named("TLS", "ssl_protocol"),
    Column::named("Received", "recv_oct").shown_as(CellFormat::Bytes),
    Column::named("Sent", "send_oct").shown_as(CellFormat::Bytes),
    Column::named("Client", "user_provided_name"),
    Column::named("Library", "client_properties.product"),
    Column::named("Library version", "client_properties.version"),
];

const CHANNELS: &[Column<'_>] = &[
    Column::new("number"),
    STATE,
    Column::named("consumers", "consumer_count"),
    PREFETCH,
    UNACKED,
    Column::named("confirms", "confirm"),
    Column::named("unconfirmed", "messages_unconfirmed"),
    IN_RATE,
    OUT_RATE,
];

impl Describe {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let text = match self {
            Self::Queue { target, report } => {
                report.queue(ObjectName::queue(&target.vhost, &target.name))
            }
            Self::Exchange { target, report } => {
                report.exchange(ObjectName::exchange(&target.vhost, &target.name))
            }
            Self::Connection { name, report } => report.connection(name),
        }?;
        Ok(stdout::print(text.as_bytes())?)
    }
}

impl Report {
    fn queue(&self, name: ObjectName<'_>) -> Result<String, CommandError> {
        let purpose = "cannot describe the queue";
        let queue = name.read(&self.client, purpose)?;
        let mut bindings = self.list(purpose, &format!("{}/bindings", name.path()))?;
        // Every queue has an implicit binding to the default exchange.
        bindings.retain(|binding| binding["source"] != "");
        if self.output.format() == Format::Json {
            return Ok(pretty_json(
                &json!({"apiVersion": "warren/v1", "queue": queue, "bindings": bindings}),
            ));
        }
        let consumers = queue["consumer_details"].as_array();
        Ok([
            details(QUEUE, &queue),
            section("Messages", &details(QUEUE_MESSAGES, &queue)),
            busiest_keys(&queue),
            section("Messages per second", &details(QUEUE_RATES, &queue)),
            section("Settings", &details(SETTINGS, &queue)),
            list_section("Bindings", INBOUND_BINDINGS, &bindings),
            list_section("Consumers", CONSUMERS, consumers.map_or(&[], Vec::as_slice)),
        ]
        .concat())
    }

    fn exchange(&self, name: ObjectName<'_>) -> Result<String, CommandError> {
        let purpose = "cannot describe the exchange";
        let exchange = name.read(&self.client, purpose)?;
        let outbound = self.list(purpose, &format!("{}/bindings/source", name.path()))?;
        let inbound = self.list(purpose, &format!("{}/bindings/destination", name.path()))?;
        if self.output.format() == Format::Json {
            let bindings = [outbound, inbound].concat();
            return Ok(pretty_json(
                &json!({"apiVersion": "warren/v1", "exchange": exchange, "bindings": bindings}),
            ));
        }
        Ok([
            details(EXCHANGE, &exchange),
            section("Messages per second", &details(EXCHANGE_RATES, &exchange)),
            section("Settings", &details(SETTINGS, &exchange)),
            list_section("Routes to", OUTBOUND_BINDINGS, &outbound),
            list_section("Receives from", INBOUND_BINDINGS, &inbound),
        ]
        .concat())
    }

    fn connection(&self, name: &str) -> Result<String, CommandError> {
        let purpose = "cannot describe the connection";
        let name = self.find_connection(purpose, name)?;
        let path = format!("/api/connections/{}", encode(&name));
        let mut connection: Value = self.client.fetch(&Call::get(purpose, &path, MANAGEMENT))?;
        let channels = self.list(purpose, &format!("{path}/channels"))?;
        if self.output.format() == Format::Json {
            return Ok(pretty_json(
                &json!({"apiVersion": "warren/v1", "connection": connection, "channels": channels}),
            ));
        }
        if let Some(fields) = connection.as_object_mut() {
            let seconds = fields.get("connected_at").and_then(Value::as_u64);
            let seconds = seconds.map(|milliseconds| milliseconds / 1_000);
            fields.insert("connected_at".to_owned(), seconds.into());
            let reason = fields.get("hold_reason").and_then(Value::as_str);
            let reason = explain_hold(reason);
            fields.insert("hold_reason".to_owned(), reason.into());
        }
        Ok(details(CONNECTION, &connection) + &list_section("Channels", CHANNELS, &channels))
    }

    /// Returns the full name, such as `10.0.0.7:51234 -> 10.0.0.2:5672`, which is awkward to type.
    fn find_connection(&self, purpose: &str, wanted: &str) -> Result<String, CommandError> {
        let connections = self.list(purpose, "/api/connections?columns=name,user_provided_name")?;
        let mut namesakes = Vec::new();
        for connection in &connections {
            let name = connection["name"].as_str().unwrap_or_default();
            // A client can call itself anything, so an address takes precedence.
            if name == wanted || name.split(" -> ").next() == Some(wanted) {
                return Ok(name.to_owned());
            }
            if connection["user_provided_name"] == wanted {
                namesakes.push(name);
            }
        }
        let (code, reason) = match namesakes[..] {
            [name] => return Ok(name.to_owned()),
            [] => (NOT_FOUND, format!("connection '{wanted}' not found")),
            _ => (
                2,
                format!("{} connections are named '{wanted}'", namesakes.len()),
            ),
        };
        let hint = "run `warren connections`, and pass the client's address and port";
        Err(CommandError::new(purpose, code, reason, hint))
    }

    fn list(&self, purpose: &str, path: &str) -> Result<Vec<Value>, CommandError> {
        self.client.fetch(&Call::get(purpose, path, MANAGEMENT))
    }
}

/// Returns the section on a queue's busiest keys, which is empty if no key has messages.
fn busiest_keys(queue: &Value) -> String {
    let mut keys = queue["keys"]["busiest"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    if keys.is_empty() {
        return String::new();
    }
    for name in keys.iter_mut().filter_map(|key| key.get_mut("key")) {
        if name.is_null() {
            *name = "(no key)".into();
        }
    }
    section("Busiest keys", &table(BUSIEST_KEYS, &keys))
}

/// Says why the broker isn't reading from a connection. The troubleshooting guide lists the reasons by name.
fn explain_hold(reason: Option<&str>) -> String {
    let Some(reason) = reason else {
        return "none".to_owned();
    };
    let explanation = match reason {
        "memory_alarm" => "blocked by a memory alarm",
        "disk_alarm" => "blocked by a disk alarm",
        "vhost_full" => "blocked, because the virtual host is full",
        "rate_limit" => "throttled by a rate limit",
        "input_memory" => "throttled, because it has too much incomplete input",
        "busy_queues" => "throttled, because the queues cannot keep up",
        "consumers_behind" => "throttled while consumers catch up",
        "unread_output" => "stalled, because the client is not reading",
        "no_quorum" => "stalled, because the cluster has no quorum",
        "pending_request" => "the broker is working on its last request",
        _ => return reason.to_owned(),
    };
    format!("{reason} ({explanation})")
}

fn section(title: &str, body: &str) -> String {
    let mut text = format!("\n{}\n", style(title).bold().underlined());
    for line in body.lines() {
        text += &format!("  {line}\n");
    }
    text
}

fn list_section(title: &str, columns: &[Column<'_>], items: &[Value]) -> String {
    if items.is_empty() {
        return section(title, "none");
    }
    section(title, &table(columns, items))
}
