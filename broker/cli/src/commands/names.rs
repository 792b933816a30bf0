//! Object names, and "did you mean" suggestions for typos.

use serde_json::Value;

use crate::error::{CommandError, NOT_FOUND};
use crate::management_client::{
    ADMINISTRATOR, Call, MANAGEMENT, ManagementClient, POLICYMAKER, encode, json,
};
use crate::output::escape_control_characters;

/// The Jaro similarity (0 to 1) above which the error suggests a name.
const SIMILAR: f64 = 0.8;

/// Identifies a queue, exchange, policy, virtual host or user.
#[derive(Debug, Clone, Copy)]
pub(super) struct ObjectName<'a> {
    noun: &'static str,
    /// The collection's name in the management API, which is also the command that lists it.
    collection: &'static str,
    vhost: Option<&'a str>,
    name: &'a str,
}

impl<'a> ObjectName<'a> {
    pub(super) fn queue(vhost: &'a str, name: &'a str) -> Self {
        Self {
            noun: "queue",
            collection: "queues",
            vhost: Some(vhost),
            name,
        }
    }

    pub(super) fn exchange(vhost: &'a str, name: &'a str) -> Self {
        Self {
            noun: "exchange",
            collection: "exchanges",
            vhost: Some(vhost),
            name,
        }
    }

    pub(super) fn policy(vhost: &'a str, name: &'a str) -> Self {
        Self {
            noun: "policy",
            collection: "policies",
            vhost: Some(vhost),
            name,
        }
    }

    pub(super) fn vhost(name: &'a str) -> Self {
        Self {
            noun: "virtual host",
            collection: "vhosts",
            vhost: None,
            name,
        }
    }

    pub(super) fn user(name: &'a str) -> Self {
        Self {
            noun: "user",
            collection: "users",
            vhost: None,
            name,
        }
    }

    /// Returns the path of the object in the management API.
    pub(super) fn path(self) -> String {
        format!("{}/{}", self.list_path(), encode(self.name))
    }

    /// Fetches the object. See [`Call::purpose`] for `purpose`.
    pub(super) fn read(
        self,
        client: &ManagementClient,
        purpose: &str,
    ) -> Result<Value, CommandError> {
        match client.call(&Call::get(purpose, &self.path(), self.tags())) {
            Ok(response) => Ok(json(&response)),
            Err(error) => Err(self.explain(client, error)),
        }
    }

    /// Returns the user tags that permit reading and changing the object.
    pub(super) fn tags(self) -> &'static str {
        match self.collection {
            "queues" | "exchanges" => MANAGEMENT,
            "policies" => POLICYMAKER,
            _ => ADMINISTRATOR,
        }
    }

    fn list_path(self) -> String {
        match self.vhost {
            Some(vhost) => format!("/api/{}/{}", self.collection, encode(vhost)),
            None => format!("/api/{}", self.collection),
        }
    }

    /// Rewrites a "not found" error to say whether the object or its virtual host is missing. Other errors pass through.
    pub(super) fn explain(self, client: &ManagementClient, error: CommandError) -> CommandError {
        if error.code != NOT_FOUND {
            return error;
        }
        let Some(names) = self.existing_names(client) else {
            return match self.vhost {
                Some(vhost) => Self::vhost(vhost).explain(client, error),
                None => error,
            };
        };
        if names.iter().any(|name| name == self.name) {
            return error;
        }
        let hint = match most_similar(self.name, &names) {
            Some(name) => format!("did you mean '{}'?", escape_control_characters(name)),
            None => format!(
                "run `warren {}` to list the ones you have access to",
                self.collection
            ),
        };
        error
            .with_reason(format!("{self} not found"))
            .with_hint(&hint)
    }

    fn existing_names(self, client: &ManagementClient) -> Option<Vec<String>> {
        let path = format!("{}?columns=name&disable_stats=true", self.list_path());
        let call = Call::get("cannot list names", &path, MANAGEMENT);
        let list = json(&client.call(&call).ok()?);
        list.as_array()?
            .iter()
            .map(|item| item["name"].as_str().map(String::from))
            .collect()
    }
}

impl std::fmt::Display for ObjectName<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} '{}'", self.noun, self.name)?;
        match self.vhost {
            Some(vhost) => write!(formatter, " in virtual host '{vhost}'"),
            None => Ok(()),
        }
    }
}

fn most_similar<'n>(name: &str, others: &'n [String]) -> Option<&'n str> {
    let name = name.to_lowercase();
    others
        .iter()
        .map(|other| (strsim::jaro(&name, &other.to_lowercase()), other.as_str()))
        .filter(|(similarity, _)| *similarity > SIMILAR)
        .max_by(|(one, _), (other, _)| one.total_cmp(other))
        .map(|(_, other)| other)
}
