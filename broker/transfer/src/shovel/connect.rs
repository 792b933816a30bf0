//! Connects a shovel to its source and its destination.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::anyhow;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::net::TcpStream;
use tokio::time::timeout;
use warren_amqp_client::{AmqpClient, ClientLogin, Stream};
use warren_auth::Authenticated;
use warren_engine::connections::{ConnectionCommand, Connections};
use warren_model::ConnectionId;
use warren_platform::random::random;
use warren_server::{AmqpServer, connect_inside};
use warren_topology::{Identity, Shovel, TokenIdentity};

use super::ShovelHandles;
use super::uri::{BrokerUri, Server};

/// An open connection to a source or destination.
pub(super) struct Connected<'a> {
    pub(super) client: AmqpClient,
    pub(super) uri: &'a BrokerUri,
    /// Set for in-process connections.
    inside: Option<ConnectionId>,
    /// See [`Self::close_when_dropped`].
    pub(super) guard: Option<CloseGuard>,
}

/// Closes an in-process connection on drop.
pub struct CloseGuard(pub Arc<Connections>, pub ConnectionId);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        let close = ConnectionCommand::Close("the shovel or migration stopped".to_owned());
        self.0.command(self.1, close);
    }
}

impl Connected<'_> {
    /// Makes the local broker discard unread publishes when the shovel goes away. Otherwise a blocked connection would
    /// publish them once the alarm clears, creating duplicates that aren't flagged as redelivered.
    pub(super) fn close_when_dropped(&mut self, handles: &ShovelHandles) {
        self.guard = self
            .inside
            .map(|id| CloseGuard(Arc::clone(&handles.connections), id));
    }

    /// Returns the heartbeat interval in seconds, or 0 if heartbeats are off.
    pub(super) fn heartbeat(&self) -> u16 {
        self.uri
            .server
            .as_ref()
            .map_or(0, |server| server.heartbeat)
    }
}

/// Tries each URI in turn, starting at a random one. See [`ClientLogin::channel_options`] for `channel_options`.
///
/// # Errors
/// Returns the last URI's error if none works. The message never contains a password.
pub(super) async fn connect<'a>(
    handles: &ShovelHandles,
    shovel: &Shovel,
    uris: &'a [BrokerUri],
    channel_options: &str,
) -> Result<Connected<'a>, String> {
    let first = usize::try_from(random() % uris.len().max(1) as u128).unwrap_or_default();
    let (end, start) = uris.split_at(first);
    let mut error = String::new();
    for uri in start.iter().chain(end) {
        let client = match &uri.server {
            None => connect_here(handles, shovel, uri, channel_options).await,
            Some(server) => connect_to(shovel, uri, server, channel_options)
                .await
                .map(|client| (client, None)),
        };
        match client {
            Ok((client, inside)) => {
                return Ok(Connected {
                    client,
                    uri,
                    inside,
                    guard: None,
                });
            }
            Err(reason) => error = format!("{}: {reason}", uri.shown),
        }
    }
    Err(error)
}

/// Connects a shovel to this broker.
async fn connect_here(
    handles: &ShovelHandles,
    shovel: &Shovel,
    uri: &BrokerUri,
    channel_options: &str,
) -> Result<(AmqpClient, Option<ConnectionId>), String> {
    let name = connection_name(shovel);
    let identity = match &shovel.user {
        Some(user) => Identity::User(Arc::clone(user)),
        None => Identity::Token(Arc::new(full_access(&name, &uri.vhost)?)),
    };
    let (client, id) =
        open_here(&handles.amqp, identity, &uri.vhost, &name, channel_options).await?;
    Ok((client, Some(id)))
}

/// Opens an in-process connection to this broker.
pub async fn open_here(
    amqp: &Arc<AmqpServer>,
    identity: Identity,
    vhost: &str,
    name: &str,
    channel_options: &str,
) -> Result<(AmqpClient, ConnectionId), String> {
    let user = Authenticated {
        identity,
        expires: None,
        revocable: None,
        pod: None,
    };
    let login = ClientLogin {
        user: &Arc::clone(user.identity.name()),
        vhost,
        name,
        channel_options,
        ..ClientLogin::INSIDE
    };
    let peer: SocketAddr = (Ipv4Addr::LOCALHOST, 0).into();
    let (stream, id) = connect_inside(amqp, user, peer);
    let client = AmqpClient::open(Box::new(stream), &login).await;
    Ok((client.map_err(|error| error.to_string())?, id))
}

/// Returns an identity with full access to a local virtual host, including publishing under any `user_id`.
pub fn full_access(user: &str, vhost: &str) -> Result<TokenIdentity, String> {
    let vhost = utf8_percent_encode(vhost, NON_ALPHANUMERIC);
    let scopes = [
        String::from("tag:impersonator"),
        format!("configure:{vhost}/*"),
        format!("write:{vhost}/*/*"),
        format!("read:{vhost}/*/*"),
    ];
    TokenIdentity::new(user, scopes.iter().map(String::as_str)).map_err(|error| error.to_string())
}

/// Connects a shovel to another broker.
async fn connect_to(
    shovel: &Shovel,
    uri: &BrokerUri,
    server: &Server,
    channel_options: &str,
) -> Result<AmqpClient, String> {
    if shovel.user.is_some() {
        return Err("only an administrator's shovel may connect to other hosts".to_owned());
    }
    open_remote(
        server,
        &uri.vhost,
        &connection_name(shovel),
        channel_options,
    )
    .await
    .map_err(|error| error.to_string())
}

/// Connects to a remote broker. If the broker rejects the connection, the error downcasts to `ClientError`.
pub async fn open_remote(
    server: &Server,
    vhost: &str,
    name: &str,
    channel_options: &str,
) -> anyhow::Result<AmqpClient> {
    let login = ClientLogin {
        user: &server.user,
        password: server.password.expose(),
        vhost,
        name,
        heartbeat: server.heartbeat,
        mechanism: server.mechanism,
        frame_max: server.frame_max,
        channel_options,
    };
    let connecting = async {
        let stream = open_stream(server).await.map_err(anyhow::Error::msg)?;
        Ok(AmqpClient::open(stream, &login).await?)
    };
    let limit = server.connect_timeout;
    let client = timeout(limit, connecting).await;
    client.unwrap_or_else(|_| Err(anyhow!("timed out after {} s", limit.as_secs_f32())))
}

async fn open_stream(server: &Server) -> Result<Box<dyn Stream>, String> {
    let stream = TcpStream::connect((server.host.as_str(), server.port))
        .await
        .map_err(|error| format!("cannot connect: {error}"))?;
    // Disable Nagle's algorithm so that small frames aren't delayed.
    let _ = stream.set_nodelay(true);
    Ok(match &server.tls {
        Some(tls) => Box::new(tls.connect(stream).await?),
        None => Box::new(stream),
    })
}

fn connection_name(shovel: &Shovel) -> String {
    format!("Shovel {}", shovel.name)
}
