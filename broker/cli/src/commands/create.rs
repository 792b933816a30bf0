//! `warren create`: queues, exchanges, bindings, policies, virtual hosts and users.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use hyper::{Method, StatusCode};
use serde_json::{Map, Value, json};

use super::names::ObjectName;
use super::retries::Retries;
use crate::error::{self, CONFLICT, CommandError};
use crate::management_client::{ADMINISTRATOR, Call, MANAGEMENT, ManagementClient, encode};
use crate::stdout;

pub(super) const EXAMPLES: &str = "\
Examples:
  warren create vhost shop
  warren create user app --vhost shop < password.txt
  warren create queue orders --vhost shop --type quorum --argument x-max-length=10000
  warren create queue invoices --attempts 5 --backoff 1s..5m
  warren create exchange events --vhost shop --type topic
  warren create binding events orders --vhost shop --routing-key 'order.*'
  warren create policy retries --vhost shop --pattern '^orders$' --set delivery-limit=5";

pub(super) const PURPOSE: &str = "cannot create the object";

/// The subcommands of `create`.
#[derive(Debug, Subcommand)]
pub enum Create {
    /// Create a durable queue. Succeeds if an identical one already exists.
    Queue {
        #[command(flatten)]
        target: Target,
        /// Queue type. Default: the virtual host's default queue type.
        #[arg(long = "type", value_name = "TYPE", value_parser = ["classic", "quorum", "stream"])]
        kind: Option<String>,
        #[command(flatten)]
        retries: Retries,
        #[command(flatten)]
        arguments: Arguments,
        #[command(flatten)]
        client: ManagementClient,
    },
    /// Create a durable exchange. Succeeds if an identical one already exists.
    Exchange {
        #[command(flatten)]
        target: Target,
        /// Exchange type, such as direct, topic, fanout or headers.
        #[arg(long = "type", value_name = "TYPE", default_value = "direct")]
        kind: String,
        #[command(flatten)]
        arguments: Arguments,
        #[command(flatten)]
        client: ManagementClient,
    },
    /// Bind a queue to an exchange.
    Binding {
        #[command(flatten)]
        binding: QueueBinding,
        #[command(flatten)]
        client: ManagementClient,
    },
    /// Create a policy. Succeeds if an identical one already exists.
    Policy(NewPolicy),
    /// Create a virtual host. Does nothing if it already exists.
    Vhost {
        /// Name of the virtual host.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        #[command(flatten)]
        client: ManagementClient,
    },
    /// Create a user with all permissions in one virtual host. Fails if the user exists.
    User(NewUser),
}

/// An object's name and virtual host.
#[derive(Debug, Args)]
pub struct Target {
    /// Name of the object.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) name: String,
    /// Virtual host.
    #[arg(short = 'p', long, value_name = "NAME", default_value = "/", value_parser = NonEmptyStringValueParser::new())]
    pub(super) vhost: String,
}

#[derive(Debug, Args)]
pub struct Arguments {
    /// Set an argument (repeatable). The value is parsed as JSON if possible, and is a string otherwise.
    #[arg(long = "argument", value_name = "NAME=VALUE", value_parser = argument)]
    pairs: Vec<(String, Value)>,
}

#[derive(Debug, Args)]
pub struct QueueBinding {
    /// Name of the exchange.
    exchange: String,
    /// Name of the queue.
    queue: String,
    /// Virtual host of the exchange and the queue.
    #[arg(short = 'p', long, value_name = "NAME", default_value = "/")]
    vhost: String,
    /// Routing key of the binding.
    #[arg(long, value_name = "KEY", default_value = "")]
    pub(super) routing_key: String,
    #[command(flatten)]
    pub(super) arguments: Arguments,
}

#[derive(Debug, Args)]
pub struct NewPolicy {
    #[command(flatten)]
    target: Target,
    /// Regular expression for the names of the queues or exchanges, such as '^orders\.'.
    #[arg(long, value_name = "REGEX", value_parser = NonEmptyStringValueParser::new())]
    pattern: String,
    /// Set a key, such as max-length=1000 (repeatable). The value is parsed as JSON if possible, and is a string otherwise.
    #[arg(long = "set", value_name = "NAME=VALUE", required = true, value_parser = argument)]
    definition: Vec<(String, Value)>,
    /// The kind of object that the policy applies to.
    #[arg(long, value_name = "KIND", default_value = "all", value_parser = ["all", "queues", "classic_queues", "quorum_queues", "streams", "exchanges"])]
    apply_to: String,
    /// If several policies match an object, only the one with the highest priority applies.
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    priority: i64,
    /// Replace a different policy with the same name.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    client: ManagementClient,
}

#[derive(Debug, Args)]
pub struct NewUser {
    #[command(flatten)]
    target: Target,
    /// File containing the new user's password, or - for standard input.
    #[arg(long, value_name = "FILE", default_value = "-")]
    new_password_file: PathBuf,
    /// Grant a tag for the management API and UI (repeatable). Applications don't need one.
    #[arg(long = "tag", value_name = "TAG", value_parser = ["management", "policymaker", "monitoring", "administrator"])]
    tags: Vec<String>,
    #[command(flatten)]
    client: ManagementClient,
}

impl Create {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let outcome = match self {
            Self::Queue {
                target,
                kind,
                retries,
                arguments,
                client,
            } => {
                if retries.attempts.is_some() {
                    return retries.create_queue(client, target, kind.as_deref(), arguments);
                }
                let mut body = json!({"durable": true, "arguments": arguments.to_json()});
                if let Some(kind) = kind {
                    body["arguments"]["x-queue-type"] = json!(kind);
                }
                declare(
                    client,
                    ObjectName::queue(&target.vhost, &target.name),
                    &body,
                )?
            }
            Self::Exchange {
                target,
                kind,
                arguments,
                client,
            } => {
                let body = json!({"type": kind, "durable": true, "arguments": arguments.to_json()});
                declare(
                    client,
                    ObjectName::exchange(&target.vhost, &target.name),
                    &body,
                )?
            }
            Self::Binding { binding, client } => binding.create(client)?,
            Self::Policy(policy) => policy.create()?,
            Self::Vhost { name, client } => create_vhost(client, ObjectName::vhost(name))?,
            Self::User(user) => user.create()?,
        };
        Ok(stdout::print(format!("{outcome}\n").as_bytes())?)
    }
}

pub(super) fn declare(
    client: &ManagementClient,
    object: ObjectName<'_>,
    body: &Value,
) -> Result<String, CommandError> {
    let path = format!("{}?strict=true", object.path());
    match put(client, &path, body, MANAGEMENT) {
        Ok(StatusCode::CREATED) => Ok(format!("created {object}")),
        Ok(_) => Ok(format!("{object} already exists")),
        // Like RabbitMQ, the API reports this conflict with the status 400.
        Err(mut error) if error.to_string().contains("inequivalent arg") => {
            error.code = CONFLICT;
            Err(error.with_hint("it already exists with different settings. Choose another name"))
        }
        Err(error) => Err(object.explain(client, error)),
    }
}

fn create_vhost(client: &ManagementClient, vhost: ObjectName<'_>) -> Result<String, CommandError> {
    // A PUT would wipe an existing virtual host's description and tags.
    if exists(client, vhost)? {
        return Ok(format!("{vhost} already exists"));
    }
    put(client, &vhost.path(), &json!({}), ADMINISTRATOR)?;
    Ok(format!("created {vhost}"))
}

impl QueueBinding {
    fn create(&self, client: &ManagementClient) -> Result<String, CommandError> {
        let path = self.checked_path(client, PURPOSE)? + "?strict=true";
        let body = json!({"routing_key": self.routing_key, "arguments": self.arguments.to_json()});
        client.call(&Call::post(PURPOSE, &path, &body))?;
        let queue = ObjectName::queue(&self.vhost, &self.queue);
        Ok(format!("bound {queue} to exchange '{}'", self.exchange))
    }

    /// Returns the path of the bindings between the exchange and the queue, after checking that both exist.
    pub(super) fn checked_path(
        &self,
        client: &ManagementClient,
        purpose: &str,
    ) -> Result<String, CommandError> {
        ObjectName::exchange(&self.vhost, &self.exchange).read(client, purpose)?;
        ObjectName::queue(&self.vhost, &self.queue).read(client, purpose)?;
        let [vhost, exchange, queue] =
            [&self.vhost, &self.exchange, &self.queue].map(|name| encode(name));
        Ok(format!("/api/bindings/{vhost}/e/{exchange}/q/{queue}"))
    }
}

impl NewPolicy {
    fn create(&self) -> Result<String, CommandError> {
        let Self { target, client, .. } = self;
        let policy = ObjectName::policy(&target.vhost, &target.name);
        let body = json!({
            "vhost": target.vhost,
            "name": target.name,
            "pattern": self.pattern,
            "apply-to": self.apply_to,
            "priority": self.priority,
            "definition": Map::from_iter(self.definition.clone()),
        });
        let exists = exists(client, policy)?;
        if exists && policy.read(client, PURPOSE)? == body {
            return Ok(format!("{policy} already exists"));
        }
        if exists && !self.replace {
            let reason = format!("{policy} already exists with different settings");
            let hint = "add --replace to overwrite it. Keys that you don't set again are removed";
            return Err(CommandError::new(PURPOSE, CONFLICT, reason, hint));
        }
        put(client, &policy.path(), &body, policy.tags())
            .map_err(|error| policy.explain(client, error))?;
        let verb = if exists { "replaced" } else { "created" };
        Ok(format!("{verb} {policy}"))
    }
}

impl NewUser {
    fn create(&self) -> Result<String, CommandError> {
        let Self { target, client, .. } = self;
        let user = ObjectName::user(&target.name);
        let vhost = ObjectName::vhost(&target.vhost);
        if exists(client, user)? {
            let hint = "change it with `warren rabbitmqctl change_password` or `set_permissions`";
            return Err(CommandError::new(
                PURPOSE,
                CONFLICT,
                format!("{user} already exists"),
                hint,
            ));
        }
        vhost.read(client, PURPOSE)?;
        let password = error::read_password(
            PURPOSE,
            &self.new_password_file,
            "Password for the new user: ",
        )?;
        if password.is_empty() {
            let hint = "pass it on standard input, or with --new-password-file";
            return Err(CommandError::new(PURPOSE, 2, "the password is empty", hint));
        }
        put(
            client,
            &user.path(),
            &json!({"password": password, "tags": self.tags}),
            ADMINISTRATOR,
        )?;
        let path = format!(
            "/api/permissions/{}/{}",
            encode(&target.vhost),
            encode(&target.name)
        );
        put(
            client,
            &path,
            &json!({"configure": ".*", "write": ".*", "read": ".*"}),
            ADMINISTRATOR,
        )
        .map_err(|error| {
            error.with_hint("the user was created without permissions. Delete it and try again")
        })?;
        Ok(format!("created {user} with all permissions in {vhost}"))
    }
}

impl Arguments {
    pub(super) fn to_json(&self) -> Value {
        Map::from_iter(self.pairs.clone()).into()
    }
}

fn argument(text: &str) -> Result<(String, Value), &'static str> {
    let (name, value) = text
        .split_once('=')
        .ok_or("expected NAME=VALUE, such as x-max-length=5")?;
    let value = serde_json::from_str(value).unwrap_or_else(|_| value.into());
    Ok((name.to_owned(), value))
}

pub(super) fn exists(
    client: &ManagementClient,
    object: ObjectName<'_>,
) -> Result<bool, CommandError> {
    let path = object.path();
    let response = client.call_accepting(
        &Call::get(PURPOSE, &path, object.tags()),
        StatusCode::NOT_FOUND,
    )?;
    Ok(response.status().is_success())
}

pub(super) fn put(
    client: &ManagementClient,
    path: &str,
    body: &Value,
    tags: &str,
) -> Result<StatusCode, CommandError> {
    let call = Call {
        method: Method::PUT,
        tags,
        ..Call::post(PURPOSE, path, body)
    };
    Ok(client.call(&call)?.status())
}
