//! Commands that manage users and their permissions and limits.

use std::io::Read;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use warren_platform::random::random;

use super::exit_code;
use super::node::{FAILED, Node, explain, failure, path, print};
use super::vhosts::parse_limits;
use crate::error::CommandError;
use crate::management_client::Call;

/// The path of a user.
const USER: &str = "/api/users/{}";

/// The path of a user's permissions in a virtual host.
const PERMISSIONS: &str = "/api/permissions/{}/{}";

/// The path of a user's topic permissions in a virtual host.
const TOPIC_PERMISSIONS: &str = "/api/topic-permissions/{}/{}";

/// The path of a limit of a user.
const LIMIT: &str = "/api/user-limits/{}/{}";

/// The limits of a user.
const LIMIT_NAMES: [&str; 2] = ["max-connections", "max-channels"];

/// A path that every user may read.
const LOGIN: &str = "/api/version";

#[derive(Debug, Args)]
pub(super) struct Credentials {
    /// Name of the user.
    user: String,
    /// Password. Default: standard input.
    #[arg(allow_hyphen_values = true)]
    password: Option<String>,
}

/// Patterns for the names of queues and exchanges.
#[derive(Debug, Args)]
pub(super) struct Permissions {
    /// Pattern for the names of objects that the user may create and delete.
    configure: String,
    /// Pattern for the names of objects that the user may publish to.
    write: String,
    /// Pattern for the names of objects that the user may consume from.
    read: String,
}

/// Patterns for the routing keys of a topic exchange.
#[derive(Debug, Args)]
pub(super) struct TopicPermissions {
    /// Name of the user.
    user: String,
    /// Name of the exchange.
    exchange: String,
    /// Pattern for the routing keys that the user may publish with.
    write: String,
    /// Pattern for the routing keys that the user may bind with.
    read: String,
}

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Create a user without permissions.
    #[command(name = "add_user")]
    Add {
        #[command(flatten)]
        credentials: Credentials,
        /// Treat the password as a Base64 hash from `hash_password`.
        #[arg(long)]
        pre_hashed_password: bool,
    },
    /// Delete a user.
    #[command(name = "delete_user")]
    Delete {
        /// Name of the user.
        user: String,
    },
    /// Change the password of a user.
    #[command(name = "change_password")]
    ChangePassword(Credentials),
    /// Remove the password of a user, who then needs a token or a certificate.
    #[command(name = "clear_password")]
    ClearPassword {
        /// Name of the user.
        user: String,
    },
    /// Check a password.
    #[command(name = "authenticate_user")]
    Authenticate(Credentials),
    /// Replace the tags of a user.
    #[command(name = "set_user_tags")]
    SetTags {
        /// Name of the user.
        user: String,
        /// administrator, monitoring, policymaker, management or other tags. Pass none to remove all tags.
        tags: Vec<String>,
    },
    /// Set limits of a user.
    #[command(name = "set_user_limits")]
    SetLimits {
        /// Name of the user.
        user: String,
        /// JSON object with max-connections and max-channels.
        limits: String,
    },
    /// Set the permissions of a user in a virtual host.
    #[command(name = "set_permissions")]
    SetPermissions {
        /// Name of the user.
        user: String,
        #[command(flatten)]
        permissions: Permissions,
    },
    /// Set the permissions of a user in all existing virtual hosts.
    #[command(name = "set_permissions_globally")]
    SetPermissionsGlobally {
        /// Name of the user.
        user: String,
        #[command(flatten)]
        permissions: Permissions,
    },
    /// Print the salted SHA-256 hash of a password, for a definitions file. Needs no running node.
    #[command(name = "hash_password")]
    HashPassword {
        /// Password. Default: standard input.
        #[arg(allow_hyphen_values = true)]
        password: Option<String>,
    },
    /// Remove the permissions of a user in a virtual host.
    #[command(name = "clear_permissions")]
    ClearPermissions {
        /// Name of the user.
        user: String,
    },
    /// Set the permissions of a user for a topic exchange.
    #[command(name = "set_topic_permissions")]
    SetTopicPermissions(TopicPermissions),
    /// Remove topic permissions of a user in a virtual host.
    #[command(name = "clear_topic_permissions")]
    ClearTopicPermissions {
        /// Name of the user.
        user: String,
        /// Name of the exchange. Default: all exchanges.
        exchange: Option<String>,
    },
    /// Remove limits of a user.
    #[command(name = "clear_user_limits")]
    ClearLimits {
        /// Name of the user.
        user: String,
        /// The limit to remove.
        #[arg(value_parser = [LIMIT_NAMES[0], LIMIT_NAMES[1], "all"])]
        limit: String,
    },
}

impl UserCommand {
    pub(super) fn run(&self, node: &Node) -> Result<(), CommandError> {
        match self {
            Self::Add {
                credentials,
                pre_hashed_password,
            } => add(node, credentials, *pre_hashed_password),
            Self::Delete { user } => {
                node.introduce(&format!("Deleting user \"{user}\" ..."))?;
                // As in RabbitMQ, the command succeeds if the user does not exist.
                node.delete(&path(USER, &[user])).map(drop)
            }
            Self::ChangePassword(credentials) => {
                let user = &credentials.user;
                node.introduce(&format!("Changing password for user \"{user}\" ..."))?;
                set_password(node, user, Some(&credentials.password()?))
            }
            Self::ClearPassword { user } => {
                node.introduce(&format!("Clearing password for user \"{user}\" ..."))?;
                set_password(node, user, None)
            }
            Self::Authenticate(credentials) => authenticate(node, credentials),
            Self::SetTags { user, tags } => set_tags(node, user, tags),
            Self::SetLimits { user, limits } => set_limits(node, user, limits),
            Self::ClearLimits { user, limit } => clear_limits(node, user, limit),
            Self::SetTopicPermissions(permissions) => permissions.set(node),
            Self::ClearTopicPermissions { user, exchange } => {
                clear_topic_permissions(node, user, exchange.as_deref())
            }
            Self::SetPermissions { user, permissions } => permissions.set(node, user),
            Self::SetPermissionsGlobally { user, permissions } => {
                permissions.set_globally(node, user)
            }
            Self::HashPassword { password } => {
                node.introduce("Will hash the password")?;
                print(&salted_hash(&password_or_input(password.as_deref())?))
            }
            Self::ClearPermissions { user } => {
                let vhost = node.vhost();
                let text = "Clearing permissions for user";
                node.introduce(&format!("{text} \"{user}\" in vhost \"{vhost}\" ..."))?;
                node.check_vhost()?;
                find(node, user)?;
                node.delete(&path(PERMISSIONS, &[vhost, user])).map(drop)
            }
        }
    }
}

impl Credentials {
    fn password(&self) -> Result<String, CommandError> {
        password_or_input(self.password.as_deref())
    }
}

/// Returns the password argument, or reads one from standard input.
fn password_or_input(argument: Option<&str>) -> Result<String, CommandError> {
    if let Some(password) = argument {
        return Ok(password.to_owned());
    }
    let mut password = String::new();
    let read = std::io::stdin().lock().read_to_string(&mut password);
    let password = password.trim_end_matches(['\n', '\r']).to_owned();
    if read.is_err() || password.is_empty() {
        let hint = "pass the password as an argument, or as UTF-8 on standard input";
        let reason = "Password is not provided via argument or stdin";
        return Err(CommandError::new(FAILED, exit_code::DATA, reason, hint));
    }
    Ok(password)
}

/// Hashes a password in RabbitMQ's default format. The broker replaces it with Argon2id at the first login.
fn salted_hash(password: &str) -> String {
    let salt = &random().to_le_bytes()[..4];
    let digest = Sha256::new()
        .chain_update(salt)
        .chain_update(password)
        .finalize();
    BASE64_STANDARD.encode([salt, &digest[..]].concat())
}

fn add(node: &Node, credentials: &Credentials, is_hash: bool) -> Result<(), CommandError> {
    let user = &credentials.user;
    node.introduce(&format!("Adding user \"{user}\" ..."))?;
    let password = credentials.password()?;
    let path = path(USER, &[user]);
    if node.find(&path)?.is_some() {
        let reason = format!("User \"{user}\" already exists");
        let hint = "use `change_password` or `set_user_tags` to update the user";
        return Err(CommandError::new(FAILED, exit_code::SOFTWARE, reason, hint));
    }
    let field = if is_hash { "password_hash" } else { "password" };
    node.put(&path, &json!({field: password, "tags": []}))?;
    node.introduce(
        "Done. Don't forget to grant the user permissions to some virtual hosts! \
         See 'rabbitmqctl help set_permissions' to learn more.",
    )
}

fn authenticate(node: &Node, credentials: &Credentials) -> Result<(), CommandError> {
    let user = &credentials.user;
    node.introduce(&format!("Authenticating user \"{user}\" ..."))?;
    let password = credentials.password()?;
    if user.contains(':') {
        let reason = "cannot check this user's password, because HTTP basic authentication does not allow a colon in the user name";
        return Err(failure(reason, "check the password with an AMQP client"));
    }
    let call = Call::get(FAILED, LOGIN, "any");
    let accepted = node.client.authenticate(&call, user, &password);
    if accepted.map_err(explain)? {
        return print("Success");
    }
    let reason = format!("failed to authenticate user \"{user}\"");
    let hint = "check the name and the password";
    Err(CommandError::new(FAILED, exit_code::DATA, reason, hint))
}

fn set_tags(node: &Node, user: &str, tags: &[String]) -> Result<(), CommandError> {
    let shown = tags.join(", ");
    node.introduce(&format!(
        "Setting tags for user \"{user}\" to [{shown}] ..."
    ))?;
    let present = find(node, user)?;
    if present["tags"] == json!(tags) {
        return Ok(());
    }
    let body = json!({
        "password_hash": present["password_hash"],
        "hashing_algorithm": present["hashing_algorithm"],
        // As long as the hash is unchanged, any number here keeps a password rotation in progress.
        "previous_password_seconds": 1,
        "tags": tags,
    });
    node.put(&path(USER, &[user]), &body)
}

fn set_password(node: &Node, user: &str, password: Option<&str>) -> Result<(), CommandError> {
    let tags = &find(node, user)?["tags"];
    let body = json!({"password": password, "tags": tags});
    node.put(&path(USER, &[user]), &body)
}

fn set_limits(node: &Node, user: &str, limits: &str) -> Result<(), CommandError> {
    node.introduce(&format!(
        "Setting user limits to \"{limits}\" for user \"{user}\" ..."
    ))?;
    let limits = parse_limits(limits, &LIMIT_NAMES)?;
    find(node, user)?;
    for (name, value) in limits {
        let limit = path(LIMIT, &[user, &name]);
        node.put(&limit, &json!({ "value": value }))?;
    }
    Ok(())
}

fn clear_limits(node: &Node, user: &str, limit: &str) -> Result<(), CommandError> {
    node.introduce(&format!(
        "Clearing \"{limit}\" limit for user \"{user}\" ..."
    ))?;
    find(node, user)?;
    for name in LIMIT_NAMES {
        if limit == "all" || limit == name {
            node.delete(&path(LIMIT, &[user, name]))?;
        }
    }
    Ok(())
}

impl TopicPermissions {
    fn set(&self, node: &Node) -> Result<(), CommandError> {
        let vhost = node.vhost();
        let user = &self.user;
        let exchange = &self.exchange;
        node.introduce(&format!(
            "Setting topic permissions on \"{exchange}\" for user \"{user}\" in vhost \"{vhost}\" ..."
        ))?;
        node.check_vhost()?;
        find(node, user)?;
        let body = json!({"exchange": exchange, "write": self.write, "read": self.read});
        node.put(&path(TOPIC_PERMISSIONS, &[vhost, user]), &body)
    }
}

fn clear_topic_permissions(
    node: &Node,
    user: &str,
    exchange: Option<&str>,
) -> Result<(), CommandError> {
    let vhost = node.vhost();
    node.introduce(&format!(
        "Clearing topic permissions for user \"{user}\" in vhost \"{vhost}\" ..."
    ))?;
    node.check_vhost()?;
    find(node, user)?;
    let all = path(TOPIC_PERMISSIONS, &[vhost, user]);
    let one = exchange.map(|exchange| path("/{}", &[exchange]));
    node.delete(&(all + &one.unwrap_or_default())).map(drop)
}

impl Permissions {
    fn set_globally(&self, node: &Node, user: &str) -> Result<(), CommandError> {
        node.introduce(&format!(
            "Setting permissions for user \"{user}\" in all virtual hosts ..."
        ))?;
        find(node, user)?;
        let body = json!({"configure": self.configure, "write": self.write, "read": self.read});
        let vhosts = node.get("/api/vhosts?columns=name&disable_stats=true")?;
        for vhost in vhosts.as_array().into_iter().flatten() {
            let vhost = vhost["name"].as_str().unwrap_or_default();
            node.put(&path(PERMISSIONS, &[vhost, user]), &body)?;
        }
        Ok(())
    }

    fn set(&self, node: &Node, user: &str) -> Result<(), CommandError> {
        let vhost = node.vhost();
        let text = "Setting permissions for user";
        node.introduce(&format!("{text} \"{user}\" in vhost \"{vhost}\" ..."))?;
        node.check_vhost()?;
        find(node, user)?;
        let Self {
            configure,
            write,
            read,
        } = self;
        let body = json!({"configure": configure, "write": write, "read": read});
        node.put(&path(PERMISSIONS, &[vhost, user]), &body)
    }
}

/// Returns a user, or an error that names it.
fn find(node: &Node, user: &str) -> Result<Value, CommandError> {
    let found = node.find(&path(USER, &[user]))?;
    found.ok_or_else(|| missing(user))
}

fn missing(user: &str) -> CommandError {
    let reason = format!("User \"{user}\" does not exist");
    let hint = "run `list_users` to see which users exist";
    CommandError::new(FAILED, exit_code::NO_USER, reason, hint)
}
