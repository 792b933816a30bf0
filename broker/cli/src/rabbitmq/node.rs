//! Access to the local node, and the flags shared by all RabbitMQ-compatible commands.

use std::net::UdpSocket;

use clap::Args;
use hyper::{Method, StatusCode};
use serde_json::Value;
use warren_contract::node;

use super::exit_code;
use super::formatter::{Formatter, Table};
use crate::error::{ACCESS_REFUSED, CommandError, NOT_FOUND, NOT_REACHABLE};
use crate::management_client::{Call, ManagementClient, encode, json};
use crate::output::escape_control_characters;
use crate::stdout;

/// The prefix of error messages.
pub(super) const FAILED: &str = "the command failed";

/// Default response timeout in seconds, as in RabbitMQ.
const TIMEOUT: u64 = 60;

/// Seconds for `--timeout infinity`: ten years.
const FOREVER: u64 = 315_360_000;

#[derive(Debug, Args)]
pub(super) struct Flags {
    /// Suppress the banner.
    #[arg(short, long, global = true)]
    quiet: bool,
    /// Suppress the banner and table headers.
    #[arg(short, long, global = true)]
    silent: bool,
    /// Name of the node, which must run on this host.
    #[arg(short, long, global = true, value_name = "NAME")]
    node: Option<String>,
    /// Has no effect.
    #[arg(short = 'l', long = "longnames", global = true, hide = true)]
    _longnames: bool,
    /// Seconds to wait for a response, or `infinity`.
    #[arg(short, long, global = true, value_name = "SECONDS", value_parser = seconds)]
    timeout: Option<u64>,
    /// Virtual host.
    #[arg(
        short = 'p',
        long,
        global = true,
        value_name = "NAME",
        default_value = "/"
    )]
    vhost: String,
    /// Output format of lists.
    #[arg(long, global = true, value_enum, default_value_t)]
    formatter: Formatter,
    /// Suppress table headers.
    #[arg(long, global = true)]
    no_table_headers: bool,
}

/// The node on this host.
pub(super) struct Node {
    flags: Flags,
    pub(super) client: ManagementClient,
}

impl Node {
    /// Checks that `--node` names this host.
    pub(super) fn new(flags: Flags) -> Result<Self, CommandError> {
        let host = flags.node.as_deref().and_then(|name| name.split_once('@'));
        if let Some((_, host)) = host
            && !is_this_host(host)
            // Compose files name the node after its service, which differs from the host name.
            && flags.node != std::env::var("RABBITMQ_NODENAME").ok()
        {
            let reason =
                format!("'{host}' is a remote host, and this command only works on the local node");
            let hint = "run the command on that host without --node, or use `rabbitmqadmin --host`";
            return Err(failure(reason, hint));
        }
        let client = ManagementClient::of_this_host(flags.timeout.unwrap_or(TIMEOUT));
        Ok(Self { flags, client })
    }

    /// Returns the virtual host of the command.
    pub(super) fn vhost(&self) -> &str {
        &self.flags.vhost
    }

    /// Returns an error if the virtual host of the command does not exist.
    pub(super) fn check_vhost(&self) -> Result<(), CommandError> {
        let vhost = self.vhost();
        if self.find(&path("/api/vhosts/{}", &[vhost]))?.is_some() {
            return Ok(());
        }
        let reason = format!("Virtual host '{vhost}' does not exist");
        let hint = "run `list_vhosts` to see which virtual hosts exist";
        Err(failure(reason, hint))
    }

    /// Returns the value of `--timeout` in seconds.
    pub(super) fn timeout(&self) -> Option<u64> {
        self.flags.timeout
    }

    pub(super) fn is_json(&self) -> bool {
        self.flags.formatter == Formatter::Json
    }

    /// Prints the banner line, unless it is suppressed.
    pub(super) fn introduce(&self, text: &str) -> Result<(), CommandError> {
        let Flags {
            quiet,
            silent,
            formatter,
            ..
        } = self.flags;
        if quiet || silent || formatter.is_for_programs() {
            return Ok(());
        }
        print(text)
    }

    /// Prints a table in the format of `--formatter`.
    pub(super) fn print_table(&self, table: &Table<'_>) -> Result<(), CommandError> {
        let has_header = !self.flags.silent && !self.flags.no_table_headers;
        let text = table.format(self.flags.formatter, has_header);
        stdout::print(text.as_bytes())
    }

    /// Returns the response to a request.
    pub(super) fn get(&self, path: &str) -> Result<Value, CommandError> {
        self.call(Method::GET, path, None)
    }

    /// Returns the response to a request, or `None` if the object does not exist.
    pub(super) fn find(&self, path: &str) -> Result<Option<Value>, CommandError> {
        or_missing(self.get(path))
    }

    /// Returns the resources and ports of this node, even if it is a follower.
    pub(super) fn resources(&self) -> Result<Value, CommandError> {
        self.get("/api/warren/node")
    }

    pub(super) fn put(&self, path: &str, body: &Value) -> Result<(), CommandError> {
        self.call(Method::PUT, path, Some(body)).map(drop)
    }

    /// Deletes an object, and returns whether it existed.
    pub(super) fn delete(&self, path: &str) -> Result<bool, CommandError> {
        let deleted = or_missing(self.call(Method::DELETE, path, None))?;
        Ok(deleted.is_some())
    }

    /// Closes a client connection, and returns whether it existed.
    pub(super) fn close_connection(&self, name: &str, reason: &str) -> Result<bool, CommandError> {
        let path = path("/api/connections/{}", &[name]);
        let reason = escape_control_characters(reason);
        let closed = self.client.call(&Call {
            reason: &reason,
            ..call(Method::DELETE, &path, None)
        });
        Ok(or_missing(closed.map_err(explain))?.is_some())
    }

    /// Returns the response to a health check if the check fails.
    pub(super) fn failed_check(&self, name: &str) -> Result<Option<Value>, CommandError> {
        let path = format!("/api/health/checks/{name}");
        let response = self
            .client
            .send(&call(Method::GET, &path, None))
            .map_err(explain)?;
        match response.status() {
            StatusCode::OK => Ok(None),
            StatusCode::SERVICE_UNAVAILABLE => Ok(Some(json(&response))),
            // Repeat the request to turn the status into an error.
            _ => self.get(&path).map(Some),
        }
    }

    fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, CommandError> {
        let response = self.client.call(&call(method, path, body));
        response.map(|response| json(&response)).map_err(explain)
    }
}

fn call<'a>(method: Method, path: &'a str, body: Option<&Value>) -> Call<'a> {
    Call {
        method,
        body: body.map(Value::to_string).unwrap_or_default().into(),
        ..Call::get(FAILED, path, "administrator")
    }
}

/// Returns the generic error for a node that is down or rejected the command.
pub(super) fn failure(reason: impl std::fmt::Display, hint: &str) -> CommandError {
    CommandError::new(FAILED, exit_code::UNAVAILABLE, reason, hint)
}

/// Replaces hints that mention `warren` flags, which these tools don't have.
pub(super) fn explain(error: CommandError) -> CommandError {
    if ![ACCESS_REFUSED, NOT_REACHABLE].contains(&error.code) {
        return error;
    }
    error.with_hint(
        "check that the node is running on this host, and run the command as the node's user or root. Set WARREN_DATA_DIR to select \
         the node's data directory",
    )
}

fn or_missing<T>(answer: Result<T, CommandError>) -> Result<Option<T>, CommandError> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(error) if error.code == NOT_FOUND => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the path of an object. Each `{}` in `template` stands for the next name.
pub(super) fn path(template: &str, names: &[&str]) -> String {
    let mut names = names.iter();
    let segments = template.split('/').map(|segment| match segment {
        "{}" => encode(names.next().copied().unwrap_or_default()),
        segment => segment.to_owned(),
    });
    segments.collect::<Vec<_>>().join("/")
}

/// Prints a line.
pub(super) fn print(text: &str) -> Result<(), CommandError> {
    stdout::print(format!("{text}\n").as_bytes())
}

fn is_this_host(host: &str) -> bool {
    let own = node::name().split_once('@').map_or("", |(_, host)| host);
    let short = own.split('.').next().unwrap_or_default();
    if ["localhost", own, short]
        .iter()
        .any(|name| name.eq_ignore_ascii_case(host))
    {
        return true;
    }
    // Pods in different namespaces can share a host name, so test the address: binding only works if it is ours.
    host.starts_with(&format!("{short}.")) && UdpSocket::bind((host, 0)).is_ok()
}

fn seconds(text: &str) -> Result<u64, String> {
    match text {
        "infinity" => Ok(FOREVER),
        text => text
            .parse()
            .map_err(|_| "must be a number of seconds or `infinity`".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_paths_are_encoded() {
        let path = path("/api/permissions/{}/{}", &["/", "a b"]);
        assert_eq!(path, "/api/permissions/%2F/a%20b");
    }

    #[test]
    fn node_name_must_name_this_host() {
        let own = node::name().replace("warren@", "");
        assert!(is_this_host("localhost") && is_this_host(&own));
        assert!(!is_this_host(&format!("{own}.staging.invalid")));
        assert!(!is_this_host("another-host"));
    }
}
