//! The commands that change queues and close connections.

use clap::{Args, Subcommand};
use serde_json::Value;

use super::exit_code;
use super::formatter::plain;
use super::listings::to_pid;
use super::node::{FAILED, Node, failure, path, print};
use crate::error::CommandError;

#[derive(Debug, Subcommand)]
pub(super) enum QueueCommand {
    /// Delete a queue with its messages.
    #[command(name = "delete_queue")]
    Delete(Deletion),
    /// Delete all ready messages of a queue.
    #[command(name = "purge_queue")]
    Purge {
        /// Name of the queue.
        name: String,
    },
    /// Close a client connection.
    #[command(name = "close_connection")]
    CloseConnection {
        /// The `pid` shown by `list_connections`.
        pid: String,
        /// Reason to send to the client.
        reason: String,
    },
    /// Close all connections to a virtual host.
    #[command(name = "close_all_connections")]
    CloseAll {
        /// Reason to send to the clients.
        reason: String,
        /// Close the connections to all virtual hosts.
        #[arg(long)]
        global: bool,
    },
    /// Close all connections of a user.
    #[command(name = "close_all_user_connections")]
    CloseOfUser {
        /// Name of the user.
        user: String,
        /// Reason to send to the clients.
        reason: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct Deletion {
    /// Name of the queue.
    name: String,
    /// Keep the queue if it has messages.
    #[arg(short = 'e', long)]
    if_empty: bool,
    /// Keep the queue if it has consumers.
    #[arg(short = 'u', long)]
    if_unused: bool,
}

impl QueueCommand {
    pub(super) fn run(&self, node: &Node) -> Result<(), CommandError> {
        let vhost = node.vhost();
        match self {
            Self::Delete(deletion) => deletion.run(node),
            Self::Purge { name } => {
                node.introduce(&format!("Purging queue '{name}' in vhost '{vhost}' ..."))?;
                let path = path("/api/queues/{}/{}", &[vhost, name]);
                if let Some(queue) = node.find(&path)? {
                    check_can_be_purged(&queue)?;
                }
                found(node.delete(&format!("{path}/contents"))?)
            }
            Self::CloseConnection { pid, reason } => {
                node.introduce(&format!("Closing connection {pid}, reason: {reason}..."))?;
                let is_wanted = |client: &Value| to_pid(&plain(&client["name"])) == to_pid(pid);
                found(close(node, reason, is_wanted)? > 0)
            }
            Self::CloseAll { reason, global } => {
                node.check_vhost()?;
                close_all(node, reason, |client| *global || client["vhost"] == vhost)
            }
            Self::CloseOfUser { user, reason } => {
                close_all(node, reason, |client| client["user"] == **user)
            }
        }
    }
}

/// Rejects queues that RabbitMQ would not purge, so a script that purges every listed queue deletes no more than it did there.
pub(super) fn check_can_be_purged(queue: &Value) -> Result<(), CommandError> {
    let reason = if queue["type"] == "stream" {
        "the queue is a stream"
    } else if queue["delayed_exchange"].is_string() {
        "the queue holds the pending messages of a delayed exchange"
    } else {
        return Ok(());
    };
    Err(failure(
        reason,
        "use `warren purge` if you really want to delete its messages",
    ))
}

fn close_all(
    node: &Node,
    reason: &str,
    is_wanted: impl Fn(&Value) -> bool,
) -> Result<(), CommandError> {
    node.introduce(&format!("Closing connections, reason: {reason}..."))?;
    let closed = close(node, reason, is_wanted)?;
    print(&format!("Closed {closed} connections"))
}

/// Closes the matching connections, and returns how many.
fn close(
    node: &Node,
    reason: &str,
    is_wanted: impl Fn(&Value) -> bool,
) -> Result<usize, CommandError> {
    let all = node.get("/api/connections?columns=name,user,vhost")?;
    let mut closed = 0;
    for client in all
        .as_array()
        .into_iter()
        .flatten()
        .filter(|it| is_wanted(it))
    {
        closed += usize::from(node.close_connection(&plain(&client["name"]), reason)?);
    }
    Ok(closed)
}

impl Deletion {
    fn run(&self, node: &Node) -> Result<(), CommandError> {
        let vhost = node.vhost();
        let name = &self.name;
        node.introduce(&format!("Deleting queue '{name}' on vhost '{vhost}' ..."))?;
        let queue = path("/api/queues/{}/{}", &[vhost, name]);
        let found = node.find(&queue)?.ok_or_else(|| {
            let reason = "No such queue was found";
            // As in RabbitMQ, the exit code differs from `purge_queue`'s.
            CommandError::new(FAILED, exit_code::USAGE, reason, HINT)
        })?;
        let if_empty = self.if_empty;
        let if_unused = self.if_unused;
        node.delete(&format!(
            "{queue}?if-empty={if_empty}&if-unused={if_unused}"
        ))?;
        let ready = plain(&found["messages_ready"]);
        print(&format!(
            "Queue was successfully deleted with {ready} ready messages"
        ))
    }
}

const HINT: &str = "check the name and --vhost, or run `list_queues` or `list_connections pid` to see which names exist";

/// Returns an error if the object does not exist.
fn found(is_found: bool) -> Result<(), CommandError> {
    if is_found {
        return Ok(());
    }
    let reason = "Object (queue, stream, exchange, etc) was not found";
    Err(CommandError::new(FAILED, exit_code::DATA, reason, HINT))
}
