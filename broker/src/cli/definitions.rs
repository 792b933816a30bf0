//! `warren-broker definitions`: checks, exports and imports definitions.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use hyper::Method;
use warren_broker::{check_definitions, check_definitions_files};

use super::error::{self, CommandError};
use super::management_client::{self, Call, ManagementClient};
use super::stdout;

/// The user tag that exports and imports require.
const ADMINISTRATOR: &str = "administrator";

const PATH: &str = "/api/definitions";

/// The content of a definitions file, for error messages.
const FORMAT: &str = "definitions in RabbitMQ's export format";

#[derive(Debug, Subcommand)]
pub(super) enum Definitions {
    /// List the entries of a file that an empty node would skip. Needs no running node. Exits with 1 if an entry is invalid.
    #[command(after_help = "Example:\n  warren-broker definitions check definitions.json")]
    Check {
        /// File in RabbitMQ's export format, or a directory with such files; - is standard input.
        file: PathBuf,
    },
    /// Print all objects, users and permissions in RabbitMQ's export format. Users have password hashes.
    #[command(after_help = "Example:\n  warren-broker definitions export > definitions.json")]
    Export(ManagementClient),
    /// Create the objects of a file that do not exist.
    #[command(after_help = "Example:\n  warren-broker definitions import definitions.json")]
    Import {
        #[command(flatten)]
        client: ManagementClient,
        /// File in RabbitMQ's export format; - is standard input.
        file: PathBuf,
    },
}

impl Definitions {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Check { file } => Ok(check(file)?),
            Self::Export(client) => Ok(stdout::print(&export(client)?)?),
            Self::Import { client, file } => Ok(stdout::print(import(client, file)?.as_bytes())?),
        }
    }
}

/// Returns the definitions of a running node as a JSON document.
pub(super) fn export(client: &ManagementClient) -> Result<Vec<u8>, CommandError> {
    let purpose = "the definitions cannot be exported";
    let response = client.call(&Call::get(purpose, PATH, ADMINISTRATOR))?;
    Ok([&response.body()[..], b"\n"].concat())
}

/// Imports a file into a running node. Returns a line for each skipped entry, and `imported`.
pub(super) fn import(client: &ManagementClient, file: &Path) -> Result<String, CommandError> {
    let purpose = "the definitions cannot be imported";
    let body = error::read(purpose, file, FORMAT)?;
    let response = client.call(&Call {
        method: Method::POST,
        body: body.into(),
        ..Call::get(purpose, PATH, ADMINISTRATOR)
    })?;
    let json = management_client::json(&response);
    let skipped = json["skipped"].as_array().into_iter().flatten();
    let mut output: String = skipped
        .filter_map(|entry| Some(format!("{}\n", entry.as_str()?)))
        .collect();
    output.push_str("imported\n");
    Ok(output)
}

fn check(file: &Path) -> Result<(), CommandError> {
    let purpose = "the definitions cannot be checked";
    let skipped = if file.is_dir() {
        check_definitions_files(file).map_err(|error| error.to_string())
    } else {
        let document = error::read(purpose, file, FORMAT)?;
        check_definitions(&document).map_err(|error| error.to_string())
    };
    let skipped = skipped.map_err(|error| {
        let hint = "correct the file, or export the definitions again";
        CommandError::new(purpose, 1, error, hint)
    })?;
    let lines: String = skipped.iter().map(|entry| format!("{entry}\n")).collect();
    stdout::print(lines.as_bytes())?;
    let errors = skipped.iter().filter(|entry| entry.is_error).count();
    if errors > 0 {
        let reason = format!("invalid entries: {errors}");
        let hint = "correct them, or import the file without them";
        return Err(CommandError::new(
            "the definitions are incomplete",
            1,
            reason,
            hint,
        ));
    }
    stdout::print(b"no invalid entries\n")
}
