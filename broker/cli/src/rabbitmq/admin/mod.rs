//! `rabbitmqadmin`: declares, lists and deletes objects, and publishes and gets messages, with the management API.

mod arguments;
mod objects;

use std::env;
use std::path::Path;

use hyper::Method;
use serde_json::{Map, Value, json};

use super::exit_code;
use super::formatter::{Formatter, Table, plain};
use super::node::{failure, path, print};
use crate::commands::definitions;
use crate::error::{self, ACCESS_REFUSED, CommandError, NOT_FOUND, NOT_REACHABLE};
use crate::management_client::{Call, ManagementClient, json};
use crate::stdout;
use arguments::Arguments;
use objects::Kind;

/// The name of the link that runs these commands.
pub(super) const NAME: &str = "rabbitmqadmin";

const HELP: &str = "\
Manage a broker with its management API, with the commands of RabbitMQ's rabbitmqadmin.

Usage: rabbitmqadmin [--host HOST] [--port PORT] [--vhost NAME] [--username NAME] [--password PASSWORD] COMMAND

Examples:
  rabbitmqadmin declare queue name=orders durable=true
  rabbitmqadmin declare binding source=amq.topic destination=orders routing_key='order.*'
  rabbitmqadmin publish routing_key=orders payload=hello
  rabbitmqadmin get queue=orders count=10
  rabbitmqadmin --format tsv list queues name messages
  rabbitmqadmin export definitions.json

Commands: declare, delete, list, show overview, publish, get, purge queue, close connection, export, import.
Objects: queue, exchange, binding, vhost, user, permission, policy, operator_policy, parameter, vhost_limit, topic_permission.
Both `name=orders` and `--name orders` are valid. Without --host and --username, the command uses the node on this host.";

const PURPOSE: &str = "rabbitmqadmin failed";

/// Prefixes of the variables with which version 2 selects a broker or a virtual host.
const TARGET_VARIABLES: [&str; 4] = [
    "RABBITMQADMIN_BASE_URI",
    "RABBITMQADMIN_CONFIG_",
    "RABBITMQADMIN_NODE_",
    "RABBITMQADMIN_TARGET_",
];

/// Runs a command. `arguments`: those behind the name of the program.
pub(super) fn run(arguments: &[String]) -> Result<(), CommandError> {
    let arguments = Arguments::parse(arguments).map_err(|reason| usage(&reason))?;
    if arguments.has("help") || arguments.words.is_empty() {
        return print(HELP);
    }
    refuse_configuration(&arguments)?;
    let admin = Admin {
        client: client(&arguments)?,
        arguments,
    };
    admin.run()
}

/// Refuses the files and variables of RabbitMQ's tool. They can name another broker or virtual host, so that a command
/// without them would change the wrong one.
fn refuse_configuration(arguments: &Arguments) -> Result<(), CommandError> {
    let Some(source) = find_configuration(arguments) else {
        return Ok(());
    };
    let reason = format!("{source} is not supported, and may name another broker or virtual host");
    let hint = "remove it, and use --host, --port, --vhost, --username and --password";
    Err(CommandError::new(PURPOSE, exit_code::USAGE, reason, hint))
}

fn find_configuration(arguments: &Arguments) -> Option<String> {
    for option in ["config", "node"] {
        if arguments.option(option).is_some() {
            return Some(format!("--{option}"));
        }
    }
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if TARGET_VARIABLES
            .iter()
            .any(|prefix| name.starts_with(prefix))
        {
            return Some(format!("the variable {name}"));
        }
    }
    let file = env::home_dir()?.join(".rabbitmqadmin.conf");
    file.exists()
        .then(|| format!("the file {}", file.display()))
}

/// Returns a client for the server that the arguments name, or for the node on this host.
fn client(arguments: &Arguments) -> Result<ManagementClient, CommandError> {
    let option = |name| arguments.option(name);
    let seconds = option("request_timeout").and_then(|seconds| seconds.parse().ok());
    let client = ManagementClient::of_this_host(seconds.unwrap_or(60));
    let is_other = ["host", "port", "base_uri", "username", "password"];
    if !is_other.into_iter().any(|name| option(name).is_some()) {
        return Ok(client);
    }
    let is_tls = arguments.has("ssl") || arguments.has("use_tls");
    let (scheme, port) = if is_tls {
        ("https", "15671")
    } else {
        ("http", "15672")
    };
    let host = option("host").unwrap_or("localhost");
    let port = option("port").unwrap_or(port);
    let url = option("base_uri").map_or_else(|| format!("{scheme}://{host}:{port}"), str::to_owned);
    let [user, password] = ["username", "password"].map(|name| option(name).unwrap_or("guest"));
    Ok(client.of_server(
        url,
        user,
        password,
        option("tls_ca_cert_file").map(Path::new),
    ))
}

struct Admin {
    client: ManagementClient,
    arguments: Arguments,
}

impl Admin {
    fn run(&self) -> Result<(), CommandError> {
        let words: Vec<&str> = self.arguments.words.iter().map(String::as_str).collect();
        match words[..] {
            // Later releases of version 2 have the object first.
            [object, verb @ ("list" | "declare" | "delete" | "purge"), ..] => {
                self.change_or_list(verb, object)
            }
            ["definitions", verb, ..] => self.definitions(verb, None),
            ["export" | "import", ref file @ ..] => {
                self.definitions(words[0], file.last().copied())
            }
            ["show", "overview", ..] => self.show(),
            ["health_check", check, ..] => {
                let check = format!("/api/health/checks/{}", check.replace('_', "-"));
                self.get(&check).map(drop)
            }
            ["publish", ..] => self.publish(),
            ["get", ref noun @ ..] => self.get_messages(!noun.is_empty()),
            ["close", "connection", ..] => {
                let name = self.field("name")?;
                self.delete(&path("/api/connections/{}", &[name]))?;
                self.confirm("connection closed")
            }
            [verb, object, ..] => self.change_or_list(verb, object),
            _ => Err(usage("the command is incomplete")),
        }
    }

    fn change_or_list(&self, verb: &str, object: &str) -> Result<(), CommandError> {
        let kind =
            Kind::find(object).ok_or_else(|| usage(&format!("unknown object '{object}'")))?;
        match verb {
            "list" => self.list(kind),
            "declare" => {
                let (method, path, body) = kind
                    .declaration(&self.arguments)
                    .map_err(|reason| usage(&reason))?;
                self.call(method, &path, Some(&body))?;
                self.confirm(&format!("{} declared", kind.name))
            }
            "delete" => {
                self.delete(
                    &kind
                        .path(&self.arguments)
                        .map_err(|reason| usage(&reason))?,
                )?;
                self.confirm(&format!("{} deleted", kind.name))
            }
            "purge" => {
                let name = self.field("name")?;
                self.delete(&path("/api/queues/{}/{}/contents", &[self.vhost(), name]))?;
                self.confirm("queue purged")
            }
            _ => Err(usage(&format!("unknown command '{verb}'"))),
        }
    }

    fn vhost(&self) -> &str {
        self.arguments.option("vhost").unwrap_or("/")
    }

    fn field(&self, name: &str) -> Result<&str, CommandError> {
        objects::field(&self.arguments, name).map_err(|reason| usage(&reason))
    }

    fn optional(&self, name: &str) -> Option<&str> {
        self.arguments.fields.get(name).map(String::as_str)
    }

    fn confirm(&self, text: &str) -> Result<(), CommandError> {
        if self.arguments.has("quiet") {
            return Ok(());
        }
        print(text)
    }

    fn list(&self, kind: &Kind) -> Result<(), CommandError> {
        let columns: Vec<&str> = match self.optional("columns") {
            Some(columns) => columns.split(',').collect(),
            None => self
                .arguments
                .words
                .iter()
                .skip(2)
                .map(String::as_str)
                .collect(),
        };
        let mut path = match self.arguments.option("vhost") {
            Some(vhost) if kind.has_vhost() => {
                format!("{}/{}", kind.list, path("{}", &[vhost]))
            }
            _ => kind.list.to_owned(),
        };
        if !columns.is_empty() {
            path = format!("{path}?columns={}", columns.join(","));
        }
        let mut rows = self.get(&path)?;
        if let (Some(column), Value::Array(rows)) = (self.arguments.option("sort"), &mut rows) {
            rows.sort_by_key(|row| plain(&row[column]));
        }
        let columns = if columns.is_empty() {
            kind.columns
        } else {
            &columns
        };
        self.print_rows(&rows, columns)
    }

    /// Prints columns of JSON objects, or all fields in the formats for JSON.
    fn print_rows(&self, rows: &Value, columns: &[&str]) -> Result<(), CommandError> {
        let objects = rows.as_array().into_iter().flatten();
        let table = Table {
            columns: columns.to_vec(),
            rows: objects.map(|row| cells(row, columns)).collect(),
        };
        let format = match self.arguments.option("format") {
            None if self.arguments.has("non_interactive") => "tsv",
            format => format.unwrap_or("table"),
        };
        let text = match format {
            "raw_json" => rows.to_string() + "\n",
            "pretty_json" => format!("{rows:#}\n"),
            "tsv" => table.format(Formatter::Table, true),
            "table" => table.format(Formatter::PrettyTable, true),
            // The first column in one line, for the loop of a shell script.
            "bash" => {
                let names = table.rows.iter().filter_map(|row| row.first());
                names.map(plain).collect::<Vec<_>>().join(" ") + "\n"
            }
            format => {
                let formats = "table, tsv, raw_json, pretty_json or bash";
                return Err(usage(&format!("unknown format '{format}'; use {formats}")));
            }
        };
        stdout::print(text.as_bytes())
    }

    fn show(&self) -> Result<(), CommandError> {
        let overview = self.get("/api/overview")?;
        let columns = [
            "rabbitmq_version",
            "cluster_name",
            "queue_totals.messages",
            "object_totals.queues",
        ];
        self.print_rows(&json!([overview]), &columns)
    }

    fn publish(&self) -> Result<(), CommandError> {
        let exchange = self.optional("exchange").filter(|name| !name.is_empty());
        let payload = match self.optional("payload") {
            Some(payload) => payload.to_owned(),
            None => {
                let payload = error::read(PURPOSE, Path::new("-"), "the payload")?;
                String::from_utf8(payload).map_err(|_| usage("the payload is not UTF-8"))?
            }
        };
        let properties = self.optional("properties").unwrap_or("{}");
        let properties: Value = serde_json::from_str(properties)
            .map_err(|error| usage(&format!("properties: {error}")))?;
        let body = json!({
            "routing_key": self.optional("routing_key").unwrap_or_default(),
            "payload": payload,
            "payload_encoding": self.optional("payload_encoding").unwrap_or("string"),
            "properties": properties,
        });
        let exchange = path(
            "/api/exchanges/{}/{}/publish",
            &[self.vhost(), exchange.unwrap_or("amq.default")],
        );
        let answer = self.call(Method::POST, &exchange, Some(&body))?;
        if answer["routed"] == json!(true) {
            return self.confirm("Message published");
        }
        self.confirm("Message published but NOT routed")
    }

    /// `is_version_2`: the command is `get messages`, which removes them from the queue by default.
    fn get_messages(&self, is_version_2: bool) -> Result<(), CommandError> {
        let default = if is_version_2 {
            "ack_requeue_false"
        } else {
            "ack_requeue_true"
        };
        let mode = self
            .optional("ack_mode")
            .or_else(|| self.optional("ackmode"));
        let count = self.optional("count").unwrap_or("1").parse::<u32>();
        let body = json!({
            "count": count.map_err(|_| usage("count is not a number"))?,
            "ackmode": mode.unwrap_or(default),
            "encoding": self.optional("encoding").unwrap_or("auto"),
        });
        let queue = path(
            "/api/queues/{}/{}/get",
            &[self.vhost(), self.field("queue")?],
        );
        let messages = self.call(Method::POST, &queue, Some(&body))?;
        let columns = [
            "routing_key",
            "exchange",
            "message_count",
            "payload",
            "payload_bytes",
            "payload_encoding",
            "properties",
            "redelivered",
        ];
        self.print_rows(&messages, &columns)
    }

    fn definitions(&self, verb: &str, file: Option<&str>) -> Result<(), CommandError> {
        let file = file.or_else(|| self.optional("file"));
        let file = Path::new(file.ok_or_else(|| usage("the name of the file is missing"))?);
        match verb {
            "import" => {
                let output = definitions::import(&self.client, file)?;
                self.confirm(output.trim_end())
            }
            "export" => {
                let document = definitions::export(&self.client)?;
                if file == "-" {
                    return stdout::print(&document);
                }
                let written = std::fs::write(file, document);
                written.map_err(|error| {
                    failure(
                        format!("{}: {error}", file.display()),
                        "name a file in an existing directory",
                    )
                })?;
                self.confirm(&format!("Exported definitions to {}", file.display()))
            }
            _ => Err(usage(&format!("unknown command 'definitions {verb}'"))),
        }
    }

    fn get(&self, path: &str) -> Result<Value, CommandError> {
        self.call(Method::GET, path, None)
    }

    fn delete(&self, path: &str) -> Result<(), CommandError> {
        match self.call(Method::DELETE, path, None) {
            Err(error) if error.code == NOT_FOUND && self.arguments.has("idempotently") => Ok(()),
            answer => answer.map(drop),
        }
    }

    fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, CommandError> {
        let response = self.client.call(&Call {
            method,
            body: body.map(Value::to_string).unwrap_or_default().into(),
            ..Call::get(PURPOSE, path, "administrator")
        });
        let response = response.map_err(|error| match error.code {
            ACCESS_REFUSED => error.with_hint("check --username and --password"),
            NOT_REACHABLE => error.with_hint("check --host and --port, and that the node runs"),
            NOT_FOUND => error.with_hint("check the names and --vhost"),
            _ => error,
        });
        Ok(json(&response?))
    }
}

/// Returns the values of an object. Dots separate nested fields, as in `message_stats.publish`.
fn cells(row: &Value, columns: &[&str]) -> Vec<Value> {
    let cell = |column: &&str| {
        let mut fields = column.split('.');
        fields.try_fold(row, |value, name| value.get(name)).cloned()
    };
    let cells = columns.iter().map(cell);
    cells.map(Option::unwrap_or_default).collect()
}

fn usage(reason: &str) -> CommandError {
    CommandError::new(
        PURPOSE,
        exit_code::USAGE,
        reason,
        "`rabbitmqadmin --help` prints examples",
    )
}

/// Returns the text as JSON if its meaning is not a text.
fn value(name: &str, text: &str) -> Value {
    const JSON: [&str; 8] = [
        "arguments",
        "auto_delete",
        "definition",
        "durable",
        "internal",
        "priority",
        "tracing",
        "value",
    ];
    if JSON.contains(&name)
        && let Ok(json) = serde_json::from_str(text)
    {
        return json;
    }
    text.into()
}

/// Returns the fields as the body of a request.
fn body(arguments: &Arguments) -> Map<String, Value> {
    let fields = arguments.fields.iter();
    fields
        .map(|(name, text)| (name.clone(), value(name, text)))
        .collect()
}
