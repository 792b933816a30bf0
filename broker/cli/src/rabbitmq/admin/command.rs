//! The commands, in the syntax of version 2.

use clap::Subcommand;

use super::api::Api;
use super::declare::Declaration;
use super::definitions::DefinitionsFile;
use super::delete::Deletion;
use super::fields::Name;
use super::list::{Columns, List, show_overview};
use super::messages::{Get, Publish};
use crate::error::CommandError;
use crate::rabbitmq::node::path;
use crate::rabbitmq::queues::check_can_be_purged;

#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum Command {
    /// Create an object.
    #[command(subcommand)]
    Declare(Declaration),
    /// Delete an object.
    Delete(Deletion),
    /// List objects.
    List(List),
    /// Print versions and totals.
    #[command(subcommand)]
    Show(Show),
    /// Publish a message.
    Publish(Publish),
    /// Print the first messages of a queue.
    Get(Get),
    /// Delete messages.
    #[command(subcommand)]
    Purge(Purge),
    /// Disconnect a client.
    #[command(subcommand)]
    Close(Close),
    /// Write the definitions of the broker or of a virtual host to a file.
    Export(DefinitionsFile),
    /// Create the objects in a definitions file.
    Import(DefinitionsFile),
    /// Check the node.
    #[command(subcommand)]
    HealthCheck(HealthCheck),
}

#[derive(Debug, Subcommand)]
pub(super) enum Show {
    /// Print versions and totals.
    Overview(Columns),
}

#[derive(Debug, Subcommand)]
pub(super) enum Purge {
    /// Delete all ready messages of a queue.
    #[command(alias = "queues")]
    Queue(Name),
}

#[derive(Debug, Subcommand)]
pub(super) enum Close {
    /// Close a client connection.
    #[command(alias = "connections")]
    Connection(Name),
}

#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum HealthCheck {
    /// Check that no resource alarm is in effect on this node.
    LocalAlarms,
    /// Check that no resource alarm blocks the publishers of the cluster.
    ClusterWideAlarms,
    /// Check that the cluster keeps its majority if this node stops.
    NodeIsQuorumCritical,
    /// Check that the node listens on a port.
    PortListener {
        /// Port number.
        #[arg(long)]
        port: u16,
    },
    /// Check that the node listens for a protocol.
    ProtocolListener {
        /// Name of the protocol, such as amqp.
        #[arg(long)]
        protocol: String,
    },
}

impl Command {
    pub(super) fn run(self, api: &Api) -> Result<(), CommandError> {
        match self {
            Self::Declare(declaration) => declaration.run(api),
            Self::Delete(deletion) => deletion.run(api),
            Self::List(list) => list.run(api),
            Self::Show(Show::Overview(columns)) => show_overview(api, &columns),
            Self::Publish(publish) => publish.run(api),
            Self::Get(get) => get.run(api),
            Self::Purge(Purge::Queue(name)) => {
                let path = name.path(api, "queues");
                check_can_be_purged(&api.get(&path)?)?;
                api.delete(&format!("{path}/contents"))?;
                api.confirm("queue purged")
            }
            Self::Close(Close::Connection(Name { name })) => {
                api.delete(&path("/api/connections/{}", &[&name]))?;
                api.confirm("connection closed")
            }
            Self::Export(file) => file.export(api),
            Self::Import(file) => file.import(api),
            Self::HealthCheck(check) => {
                api.get(&format!("/api/health/checks/{}", check.path()))?;
                api.confirm("health check passed")
            }
        }
    }
}

impl HealthCheck {
    fn path(&self) -> String {
        match self {
            Self::LocalAlarms => "local-alarms".to_owned(),
            Self::ClusterWideAlarms => "alarms".to_owned(),
            Self::NodeIsQuorumCritical => "node-is-quorum-critical".to_owned(),
            Self::PortListener { port } => format!("port-listener/{port}"),
            Self::ProtocolListener { protocol } => path("protocol-listener/{}", &[protocol]),
        }
    }
}
