//! `warren-broker definitions`: exports and imports definitions.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use hyper::Method;
use serde_json::Value;

use crate::error::{self, CommandError};
use crate::management_client::{self, ADMINISTRATOR, Call, ManagementClient};
use crate::stdout;

const PATH: &str = "/api/definitions";

const IMPORT: &str = "the definitions cannot be imported";

/// The content of a definitions file, for error messages.
pub const FORMAT: &str = "definitions in RabbitMQ's export format";

/// The subcommands of `definitions` that need a running node.
#[derive(Debug, Subcommand)]
pub enum TransferCommand {
    /// Print all objects, users and permissions in RabbitMQ's export format. Users have password hashes.
    #[command(after_help = "Example:\n  warren-broker definitions export > definitions.json")]
    Export(ManagementClient),
    /// Create the objects of a file, and replace users, permissions and policies with the same names. The limits of a policy can
    /// delete messages.
    #[command(after_help = "Example:\n  warren-broker definitions import definitions.json")]
    Import {
        /// The node and the login.
        #[command(flatten)]
        client: ManagementClient,
        /// File in RabbitMQ's export format; - is standard input.
        file: PathBuf,
    },
}

impl TransferCommand {
    /// Runs the command and prints its result.
    pub fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Export(client) => Ok(stdout::print(&export(client)?)?),
            Self::Import { client, file } => {
                let body = error::read(IMPORT, file, FORMAT)?;
                check_has_lists(&body)?;
                Ok(stdout::print(upload(client, body)?.as_bytes())?)
            }
        }
    }
}

/// Returns the definitions of a running node as a JSON document.
pub(crate) fn export(client: &ManagementClient) -> Result<Vec<u8>, CommandError> {
    let purpose = "the definitions cannot be exported";
    let response = client.call(&Call::get(purpose, PATH, ADMINISTRATOR))?;
    Ok([&response.body()[..], b"\n"].concat())
}

/// Imports a file into a running node. Returns a line for each skipped entry, and `imported`.
pub(crate) fn import(client: &ManagementClient, file: &Path) -> Result<String, CommandError> {
    upload(client, error::read(IMPORT, file, FORMAT)?)
}

/// Refuses another kind of document, which the API accepts like RabbitMQ's. The node reports invalid JSON.
fn check_has_lists(body: &[u8]) -> Result<(), CommandError> {
    let Ok(Value::Object(document)) = serde_json::from_slice(body) else {
        return Ok(());
    };
    if document.values().any(Value::is_array) {
        return Ok(());
    }
    let reason = "the file has no list such as \"queues\" or \"users\"";
    Err(CommandError::new(
        IMPORT,
        2,
        reason,
        "name an export of Warren or RabbitMQ",
    ))
}

fn upload(client: &ManagementClient, body: Vec<u8>) -> Result<String, CommandError> {
    let response = client.call(&Call {
        method: Method::POST,
        body: body.into(),
        ..Call::get(IMPORT, PATH, ADMINISTRATOR)
    })?;
    let json = management_client::json(&response);
    let skipped = json["skipped"].as_array().into_iter().flatten();
    let mut output: String = skipped
        .filter_map(|entry| Some(format!("{}\n", entry.as_str()?)))
        .collect();
    output.push_str("imported\n");
    Ok(output)
}
