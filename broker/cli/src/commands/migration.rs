//! `warren-broker migration`: take over the queues of a running RabbitMQ.

use std::path::PathBuf;

use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::{Value, json};

use crate::error::{self, CommandError};
use crate::management_client::{Call, MANAGEMENT, ManagementClient, json as response_json};
use crate::output::{Format, OutputFlags, table};
use crate::stdout;

/// The end of the command's help.
pub const EXAMPLES: &str = "\
Clients work on both brokers meanwhile. Let consumers switch first, and publishers later. The messages of a queue move as soon \
as no client consumes them at the old broker.

Example:
  warren-broker migration begin http://old-rabbitmq:15672 --source-user admin --source-password-file admin.txt
  warren-broker migration status
  warren-broker migration end";

const PATH: &str = "/api/warren/migration";

/// The user tag that permits changes.
const ADMINISTRATOR: &str = "administrator";

/// The subcommands of `migration`.
#[derive(Debug, Subcommand)]
pub enum Migration {
    /// Import the definitions of a running RabbitMQ, and move its messages to this node until `migration end`.
    Begin(Begin),
    /// Print the progress of each queue. Exits with 1 until the old broker has neither messages nor clients.
    Status(Status),
    /// Stop moving messages, and forget the password of the old broker.
    End {
        /// The node and the login.
        #[command(flatten)]
        client: ManagementClient,
    },
}

/// The arguments that begin a migration.
#[derive(Debug, Args)]
pub struct Begin {
    /// URL of the old broker's management API.
    source: String,
    /// An administrator of the old broker.
    #[arg(long, value_name = "NAME", default_value = "guest")]
    source_user: String,
    /// File with the administrator's password; - is standard input. Default: the password `guest`.
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// PEM file with the CAs for the old broker. Default: those of the operating system.
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// AMQP port of the old broker, such as amqps://old-rabbitmq:5671. Default: from the management API.
    #[arg(long, value_name = "URI")]
    amqp_uri: Option<String>,
    #[command(flatten)]
    client: ManagementClient,
}

/// The flags of `migration status`.
#[derive(Debug, Args)]
pub struct Status {
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

impl Migration {
    /// Runs the command and prints its result.
    pub fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Begin(begin) => begin.run(),
            Self::Status(status) => status.run(),
            Self::End { client } => {
                let call = Call {
                    method: Method::DELETE,
                    ..Call::get("the migration cannot be ended", PATH, ADMINISTRATOR)
                };
                client.call(&call)?;
                Ok(())
            }
        }
    }
}

impl Begin {
    fn run(&self) -> anyhow::Result<()> {
        let purpose = "the migration cannot begin";
        let read = |file: &PathBuf, content| -> Result<String, CommandError> {
            let bytes = error::read(purpose, file, content)?;
            let text = String::from_utf8_lossy(&bytes);
            Ok(text.trim_end_matches(['\n', '\r']).to_owned())
        };
        let password = self
            .source_password_file
            .as_ref()
            .map(|file| read(file, "only the password"));
        let ca = self
            .source_ca
            .as_ref()
            .map(|file| read(file, "certificates in PEM"));
        let body = json!({
            "management_uri": self.source,
            "amqp_uri": self.amqp_uri,
            "username": self.source_user,
            "password": password.transpose()?.unwrap_or_else(|| "guest".to_owned()),
            "ca_certificates": ca.transpose()?,
        });
        let call = Call {
            method: Method::PUT,
            body: Bytes::from(body.to_string()),
            ..Call::get(purpose, PATH, ADMINISTRATOR)
        };
        let answer = response_json(&self.client.call(&call)?);
        let mut text = String::from("the definitions are imported, and messages move\n");
        for skipped in answer["skipped"].as_array().into_iter().flatten() {
            text += &format!("{}\n", skipped.as_str().unwrap_or_default());
        }
        Ok(stdout::print(text.as_bytes())?)
    }
}

impl Status {
    fn run(&self) -> anyhow::Result<()> {
        let purpose = "the migration cannot be read";
        let migration = response_json(&self.client.call(&Call::get(purpose, PATH, MANAGEMENT))?);
        if migration.is_null() {
            let hint = "start one with the subcommand `begin`";
            return Err(CommandError::new(purpose, 1, "the node has none", hint).into());
        }
        let text = match (self.output.format(), migration["queues"].as_array()) {
            (Format::Text, Some(queues)) => {
                let columns = ["vhost", "name", "state", "messages", "reason"];
                let queues = table(&columns, queues);
                let clients = &migration["clients"];
                let source = migration["source"].as_str().unwrap_or_default();
                format!("{queues}\nclients at {source}: {clients}\n")
            }
            _ => format!("{migration:#}\n"),
        };
        stdout::print(text.as_bytes())?;
        if migration["complete"] == true {
            return Ok(());
        }
        let reason = match &migration["problem"] {
            Value::String(problem) => problem.as_str(),
            _ => "the old broker still has messages or clients",
        };
        let hint = "let the other clients connect to this node, and ask again";
        Err(CommandError::new("the migration is not complete", 1, reason, hint).into())
    }
}
