//! The commands that change virtual hosts, their limits and their policies.

use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use warren_contract::names::VHOST_LIMITS;

use super::node::{Node, failure, path};
use crate::error::CommandError;

const VHOST: &str = "/api/vhosts/{}";
const POLICY: &str = "/api/policies/{}/{}";
const OPERATOR_POLICY: &str = "/api/operator-policies/{}/{}";
const LIMIT: &str = "/api/vhost-limits/{}/{}";

#[derive(Debug, Subcommand)]
pub(super) enum VhostCommand {
    /// Create a virtual host.
    #[command(name = "add_vhost")]
    Add(Vhost),
    /// Delete a virtual host with its queues and messages.
    #[command(name = "delete_vhost")]
    Delete {
        /// Name of the virtual host.
        name: String,
    },
    /// Replace the limits of a virtual host.
    #[command(name = "set_vhost_limits")]
    SetLimits {
        /// JSON object with max-connections, max-queues, max-stored-bytes or max-published-bytes-per-second.
        limits: String,
    },
    /// Remove the limits of a virtual host.
    #[command(name = "clear_vhost_limits")]
    ClearLimits,
    /// Create or replace a policy.
    #[command(name = "set_policy")]
    SetPolicy(Policy),
    /// Delete a policy.
    #[command(name = "clear_policy")]
    ClearPolicy {
        /// Name of the policy.
        name: String,
    },
    /// Create or replace an operator policy, which limits the values of other policies.
    #[command(name = "set_operator_policy")]
    SetOperatorPolicy(Policy),
    /// Delete an operator policy.
    #[command(name = "clear_operator_policy")]
    ClearOperatorPolicy {
        /// Name of the policy.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct Vhost {
    /// Name of the virtual host.
    name: String,
    /// Free-form description.
    #[arg(long, default_value = "")]
    description: String,
    /// Tags, separated by commas.
    #[arg(long, value_delimiter = ',')]
    tags: Vec<String>,
    /// Queue type to use when a client specifies none. Default: the broker's `default_queue_type`.
    #[arg(long, value_name = "TYPE")]
    default_queue_type: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct Policy {
    /// Name of the policy.
    name: String,
    /// Pattern for the names of queues or exchanges.
    pattern: String,
    /// JSON object with queue arguments, such as `{"max-length": 1000}`.
    definition: String,
    /// If several policies match, the one with the highest priority applies.
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    priority: i64,
    /// queues, exchanges, all, classic_queues, quorum_queues or streams.
    #[arg(long, value_name = "OBJECTS", default_value = "all")]
    apply_to: String,
}

impl VhostCommand {
    pub(super) fn run(&self, node: &Node) -> Result<(), CommandError> {
        match self {
            Self::Add(vhost) => vhost.create(node),
            Self::Delete { name } => {
                node.introduce(&format!("Deleting vhost \"{name}\" ..."))?;
                match node.delete(&path(VHOST, &[name]))? {
                    true => Ok(()),
                    false => Err(refused(format!("Virtual host '{name}' does not exist"))),
                }
            }
            Self::SetLimits { limits } => {
                let vhost = node.vhost();
                node.introduce(&format!(
                    "Setting vhost limits to \"{limits}\" for vhost \"{vhost}\" ..."
                ))?;
                set_limits(node, &parse_limits(limits, &VHOST_LIMITS)?)
            }
            Self::ClearLimits => {
                let vhost = node.vhost();
                node.introduce(&format!("Clearing vhost \"{vhost}\" limits ..."))?;
                set_limits(node, &Map::new())
            }
            Self::SetPolicy(policy) => policy.set(node, POLICY),
            Self::SetOperatorPolicy(policy) => policy.set(node, OPERATOR_POLICY),
            Self::ClearPolicy { name } => clear_policy(node, POLICY, name),
            Self::ClearOperatorPolicy { name } => clear_policy(node, OPERATOR_POLICY, name),
        }
    }
}

/// `template` is the API path for either policies or operator policies.
fn clear_policy(node: &Node, template: &str, name: &str) -> Result<(), CommandError> {
    let vhost = node.vhost();
    node.introduce(&format!(
        "Clearing policy \"{name}\" on vhost \"{vhost}\" ..."
    ))?;
    match node.delete(&path(template, &[vhost, name]))? {
        true => Ok(()),
        false => Err(refused(format!("Policy '{name}' does not exist"))),
    }
}

impl Vhost {
    fn create(&self, node: &Node) -> Result<(), CommandError> {
        node.introduce(&format!("Adding vhost \"{}\" ...", self.name))?;
        let path = path(VHOST, &[&self.name]);
        if node.find(&path)?.is_some() {
            // As in RabbitMQ, the command leaves an existing virtual host unchanged and succeeds.
            return Ok(());
        }
        let body = json!({
            "description": self.description,
            "tags": self.tags,
            "default_queue_type": self.default_queue_type,
        });
        // Scripts written for RabbitMQ expect guest to have no permissions in a new virtual host.
        node.put(&format!("{path}?store_guest=true"), &body)
    }
}

impl Policy {
    /// `template` is the API path for either policies or operator policies.
    fn set(&self, node: &Node, template: &str) -> Result<(), CommandError> {
        let Self {
            name,
            pattern,
            definition,
            priority,
            apply_to,
        } = self;
        let vhost = node.vhost();
        node.introduce(&format!(
            "Setting policy \"{name}\" for pattern \"{pattern}\" to \"{definition}\" \
             with priority \"{priority}\" for vhost \"{vhost}\" ..."
        ))?;
        let body = json!({
            "pattern": pattern,
            "definition": json_object(definition)?,
            "priority": priority,
            "apply-to": apply_to,
        });
        node.check_vhost()?;
        node.put(&path(template, &[vhost, name]), &body)
    }
}

/// Sets these limits of the virtual host, and removes the others.
fn set_limits(node: &Node, limits: &Map<String, Value>) -> Result<(), CommandError> {
    let vhost = node.vhost();
    node.check_vhost()?;
    for (name, value) in limits {
        let limit = path(LIMIT, &[vhost, name]);
        node.put(&limit, &json!({ "value": value }))?;
    }
    for name in VHOST_LIMITS {
        if !limits.contains_key(name) {
            node.delete(&path(LIMIT, &[vhost, name]))?;
        }
    }
    Ok(())
}

/// Validates limits up front. Each is set by its own request, so a rejection by the broker would leave them half applied.
pub(super) fn parse_limits(text: &str, names: &[&str]) -> Result<Map<String, Value>, CommandError> {
    let limits = json_object(text)?;
    for (name, value) in &limits {
        if !names.contains(&name.as_str()) || !value.is_i64() {
            let hint = format!("write whole numbers for {}", names.join(", "));
            return Err(failure(
                format!("the limit {name:?}: {value} is invalid"),
                &hint,
            ));
        }
    }
    Ok(limits)
}

/// Parses a JSON object in the arguments.
fn json_object(text: &str) -> Result<Map<String, Value>, CommandError> {
    serde_json::from_str(text).map_err(|error| {
        let reason = format!("Could not parse JSON document: {error}");
        let hint = "write a JSON object in quotes, such as '{\"max-length\": 1000}'";
        failure(reason, hint)
    })
}

fn refused(reason: String) -> CommandError {
    let hint = "check the name and --vhost";
    failure(reason, hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definition_of_a_policy_is_a_json_object() {
        assert_eq!(json_object("{\"max-length\": 5}").unwrap()["max-length"], 5);
        for text in ["", "5", "{max-length: 5}"] {
            let error = json_object(text).unwrap_err();
            assert_eq!(error.code, crate::rabbitmq::exit_code::UNAVAILABLE);
        }
    }
}
