//! The requests and errors that all commands share.

use hyper::Method;
use serde_json::Value;

use super::options::Options;
use crate::error::{ACCESS_REFUSED, CommandError, NOT_FOUND, NOT_REACHABLE};
use crate::management_client::{ADMINISTRATOR, Call, ManagementClient, json};
use crate::rabbitmq::exit_code;
use crate::rabbitmq::node::print;

/// The prefix of error messages.
pub(super) const PURPOSE: &str = "rabbitmqadmin failed";

/// The management API that the options select.
pub(super) struct Api {
    pub(super) client: ManagementClient,
    pub(super) options: Options,
}

impl Api {
    /// Returns the virtual host for a command that needs exactly one.
    pub(super) fn vhost(&self) -> &str {
        self.options.vhost.as_deref().unwrap_or("/")
    }

    pub(super) fn get(&self, path: &str) -> Result<Value, CommandError> {
        self.call(Method::GET, path, None)
    }

    pub(super) fn post(&self, path: &str, body: &Value) -> Result<Value, CommandError> {
        self.call(Method::POST, path, Some(body))
    }

    /// Declares an object. The broker fills in defaults for `null` fields.
    pub(super) fn put(&self, path: &str, mut body: Value) -> Result<(), CommandError> {
        if let Some(fields) = body.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        self.call(Method::PUT, path, Some(&body)).map(drop)
    }

    pub(super) fn delete(&self, path: &str) -> Result<(), CommandError> {
        self.call(Method::DELETE, path, None).map(drop)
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
            ..Call::get(PURPOSE, path, ADMINISTRATOR)
        });
        Ok(json(&response.map_err(explain)?))
    }

    /// Prints a line, except with `--quiet`.
    pub(super) fn confirm(&self, text: &str) -> Result<(), CommandError> {
        if self.options.quiet {
            return Ok(());
        }
        print(text)
    }
}

/// Replaces hints that mention `warren` flags, which `rabbitmqadmin` doesn't have.
pub(super) fn explain(error: CommandError) -> CommandError {
    match error.code {
        ACCESS_REFUSED => error
            .with_hint("check --username and --password, and that the user has permission to access the object"),
        NOT_REACHABLE => error.with_hint("check --host and --port, and that the node is running"),
        NOT_FOUND => error.with_hint("check the names and --vhost"),
        _ => error,
    }
}

/// Returns the error for invalid arguments.
pub(super) fn usage(reason: impl std::fmt::Display, hint: &str) -> CommandError {
    CommandError::new(PURPOSE, exit_code::USAGE, reason, hint)
}
