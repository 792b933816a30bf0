//! `rabbitmqadmin`: declares, lists and deletes objects, and publishes and gets messages, with the management API.
//!
//! Each command declares its fields, so an unknown one is an error before the first request.

mod api;
mod arguments;
mod command;
mod declare;
mod definitions;
mod delete;
mod fields;
mod list;
mod messages;
mod options;
mod table;

use std::ffi::OsString;

use super::Failure;
use api::Api;

/// Program name that runs these commands.
pub(super) const NAME: &str = "rabbitmqadmin";

/// Runs a command line, which begins with the name of the binary.
pub(super) fn run(arguments: &[OsString]) -> Result<(), Failure> {
    let (options, command) = arguments::parse(arguments).map_err(Failure::Usage)?;
    let client = options.client()?;
    Ok(command.run(&Api { client, options })?)
}
