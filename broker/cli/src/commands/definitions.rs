//! `warren definitions`: exports and imports definitions.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use hyper::Method;
use serde_json::Value;

use crate::error::{self, CommandError};
use crate::management_client::{self, ADMINISTRATOR, Call, ManagementClient, encode};
use crate::stdout;

const IMPORT: &str = "cannot import the definitions";

/// The subcommands of `definitions` that need a running node.
#[derive(Debug, Subcommand)]
pub enum TransferCommand {
    /// Print all objects, users and permissions in RabbitMQ's export format. Includes password hashes.
    #[command(after_help = "Example:\n  warren definitions export > definitions.json")]
    Export(ManagementClient),
    /// Create the objects in a file, replacing users, permissions and policies of the same name. Note that a policy's limits
    /// can delete existing messages.
    #[command(after_help = "Example:\n  warren definitions import definitions.json")]
    Import {
        /// How to connect to the node.
        #[command(flatten)]
        client: ManagementClient,
        /// File in RabbitMQ's export format, or - for standard input.
        file: PathBuf,
    },
}

impl TransferCommand {
    /// Runs the command and prints its result.
    pub fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Export(client) => Ok(stdout::print(&export(client, None)?)?),
            Self::Import { client, file } => {
                if import(client, file, None)? == Import::Partial {
                    let reason = "the entries listed above were skipped; all others were applied";
                    let hint = "correct or remove these entries, and import the file again";
                    return Err(
                        CommandError::new("the import is incomplete", 1, reason, hint).into(),
                    );
                }
                Ok(stdout::print(b"imported\n")?)
            }
        }
    }
}

/// The result of an import without invalid entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Import {
    Complete,
    /// The broker skipped some entries, such as a queue that exists with other arguments.
    Partial,
}

impl Import {
    /// Returns the closing line for the RabbitMQ-compatible tools, which exit with success either way.
    pub(crate) fn summary(self) -> &'static str {
        match self {
            Self::Complete => "imported",
            Self::Partial => "imported, except for the entries above",
        }
    }
}

/// Returns the definitions of a running node, or of one virtual host, as a JSON document.
pub(crate) fn export(
    client: &ManagementClient,
    vhost: Option<&str>,
) -> Result<Vec<u8>, CommandError> {
    let purpose = "cannot export the definitions";
    let response = client.call(&Call::get(purpose, &path(vhost), ADMINISTRATOR))?;
    Ok([&response.body()[..], b"\n"].concat())
}

/// Imports a file into a running node, or into one virtual host. Prints a line for each skipped entry.
pub(crate) fn import(
    client: &ManagementClient,
    file: &Path,
    vhost: Option<&str>,
) -> Result<Import, CommandError> {
    let body = read(IMPORT, file)?;
    check_has_lists(IMPORT, &body)?;
    upload(client, body, vhost)
}

/// Rejects policies that would silently default to `/`. RabbitMQ 3 omits the name when it exports a single virtual host.
fn check_policies_have_vhost(body: &[u8]) -> Result<(), CommandError> {
    let document: Value = serde_json::from_slice(body).unwrap_or_default();
    let mut policies = ["policies", "parameters"]
        .into_iter()
        .filter_map(|list| document[list].as_array())
        .flatten()
        .filter(|entry| {
            entry["component"]
                .as_str()
                .is_none_or(|name| name.ends_with("policy"))
        });
    if document["original_vhost_name"].is_string()
        || policies.all(|policy| policy["vhost"].is_string())
    {
        return Ok(());
    }
    let reason = "a policy in the file has no virtual host, and could drop messages if applied to the wrong one";
    Err(CommandError::new(
        IMPORT,
        2,
        reason,
        "use `rabbitmqadmin --vhost NAME import FILE`",
    ))
}

/// Refuses to merge virtual hosts into `target`, where the policies of one could drop the messages of another.
fn check_has_one_vhost(body: &[u8], target: &str) -> Result<(), CommandError> {
    let Ok(Value::Object(document)) = serde_json::from_slice(body) else {
        return Ok(());
    };
    let entries = document.values().filter_map(Value::as_array).flatten();
    let vhosts: BTreeSet<&str> = entries
        .filter_map(|entry| entry["vhost"].as_str())
        .collect();
    if vhosts.len() <= 1 {
        return Ok(());
    }
    let reason = format!(
        "the file contains several virtual hosts ({vhosts:?}), and all their objects would be imported into '{target}'"
    );
    let hint = "remove --vhost, or import an export of a single virtual host";
    Err(CommandError::new(IMPORT, 2, reason, hint))
}

/// Reads a definitions file, or standard input. Error messages start with `purpose`.
///
/// # Errors
/// The file cannot be read, or is empty, which suggests that the export failed.
pub fn read(purpose: &str, file: &Path) -> Result<Vec<u8>, CommandError> {
    let document = error::read(purpose, file, "definitions in RabbitMQ's export format")?;
    if document.trim_ascii().is_empty() {
        let reason = format!("{} is empty", file.display());
        return Err(CommandError::new(
            purpose,
            2,
            reason,
            "export the definitions again",
        ));
    }
    Ok(document)
}

fn path(vhost: Option<&str>) -> String {
    match vhost {
        Some(vhost) => format!("/api/definitions/{}", encode(vhost)),
        None => "/api/definitions".to_owned(),
    }
}

/// Rejects JSON that isn't a definitions file, which the API (like RabbitMQ's) would accept. Syntax errors are left to the node.
///
/// # Errors
/// The document has no list. `purpose` begins the message.
pub fn check_has_lists(purpose: &str, body: &[u8]) -> Result<(), CommandError> {
    let Ok(Value::Object(document)) = serde_json::from_slice(body) else {
        return Ok(());
    };
    if document.values().any(Value::is_array) {
        return Ok(());
    }
    let reason = "the file has no list such as \"queues\" or \"users\"";
    Err(CommandError::new(
        purpose,
        2,
        reason,
        "pass a definitions file exported from Warren or RabbitMQ",
    ))
}

fn upload(
    client: &ManagementClient,
    body: Vec<u8>,
    vhost: Option<&str>,
) -> Result<Import, CommandError> {
    match vhost {
        Some(vhost) => check_has_one_vhost(&body, vhost)?,
        None => check_policies_have_vhost(&body)?,
    }
    let response = client.call(&Call {
        method: Method::POST,
        body: body.into(),
        ..Call::get(IMPORT, &path(vhost), ADMINISTRATOR)
    })?;
    let json = management_client::json(&response);
    let Some(skipped) = json["skipped"].as_array() else {
        return Ok(Import::Complete);
    };
    for entry in skipped.iter().filter_map(Value::as_str) {
        stdout::print(format!("{entry}\n").as_bytes())?;
    }
    Ok(Import::Partial)
}
