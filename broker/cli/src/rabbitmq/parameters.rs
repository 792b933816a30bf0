//! The commands for runtime parameters and shovels.

use clap::Subcommand;
use serde_json::{Value, json};

use super::node::{Node, failure, path};
use crate::error::CommandError;

const PARAMETER: &str = "/api/parameters/{}/{}/{}";
const SHOVEL: &str = "/api/shovels/vhost/{}/{}";

#[derive(Debug, Subcommand)]
pub(super) enum ParameterCommand {
    /// Create or replace a runtime parameter, such as a shovel.
    #[command(name = "set_parameter")]
    Set {
        /// The component: shovel, operator_policy or vhost-limits.
        component: String,
        /// Name of the parameter.
        name: String,
        /// JSON object with its settings.
        value: String,
    },
    /// Delete a runtime parameter.
    #[command(name = "clear_parameter")]
    Clear {
        /// The component: shovel, operator_policy or vhost-limits.
        component: String,
        /// Name of the parameter.
        name: String,
    },
    /// Delete a shovel.
    #[command(name = "delete_shovel")]
    DeleteShovel {
        /// Name of the shovel.
        name: String,
    },
    /// Make a shovel reconnect.
    #[command(name = "restart_shovel")]
    RestartShovel {
        /// Name of the shovel.
        name: String,
    },
}

impl ParameterCommand {
    pub(super) fn run(&self, node: &Node) -> Result<(), CommandError> {
        let vhost = node.vhost();
        match self {
            Self::Set {
                component,
                name,
                value,
            } => {
                node.introduce(&format!(
                    "Setting runtime parameter \"{name}\" for component \"{component}\" to \"{value}\" in vhost \"{vhost}\" ..."
                ))?;
                let value: Value = serde_json::from_str(value).map_err(|error| {
                    let reason = format!("Could not parse JSON document: {error}");
                    failure(reason, "write a JSON object in quotes")
                })?;
                node.check_vhost()?;
                let parameter = path(PARAMETER, &[component, vhost, name]);
                node.put(&parameter, &json!({ "value": value }))
            }
            Self::Clear { component, name } => {
                node.introduce(&format!(
                    "Clearing runtime parameter \"{name}\" for component \"{component}\" on vhost \"{vhost}\" ..."
                ))?;
                let parameter = path(PARAMETER, &[component, vhost, name]);
                found(node.delete(&parameter)?, "Parameter does not exist")
            }
            Self::DeleteShovel { name } => {
                node.introduce(&format!("Deleting shovel {name} in vhost {vhost}"))?;
                found(node.delete(&path(SHOVEL, &[vhost, name]))?, MISSING)
            }
            Self::RestartShovel { name } => {
                node.introduce(&format!(
                    "Restarting dynamic Shovel {name} in virtual host {vhost}..."
                ))?;
                let restart = path(SHOVEL, &[vhost, name]) + "/restart";
                found(node.delete(&restart)?, MISSING)
            }
        }
    }
}

/// Filters a parameter list by virtual host. The API can only do that within a single component.
pub(super) fn retain_vhost(parameters: &mut Value, vhost: &str) {
    if let Some(parameters) = parameters.as_array_mut() {
        parameters.retain(|parameter| parameter["vhost"] == vhost);
    }
}

const MISSING: &str = "Shovel with the given name was not found";

fn found(is_found: bool, reason: &str) -> Result<(), CommandError> {
    if is_found {
        return Ok(());
    }
    let hint = "check the name and --vhost, or run `list_parameters` to see which names exist";
    Err(failure(reason, hint))
}
