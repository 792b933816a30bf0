//! Connects a shovel to its source and its destination.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::anyhow;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use warren_core::ConnectionId;
use warren_core::topology::{Identity, Shovel, TokenIdentity};
use warren_node::amqp_server::{AmqpServer, connect_inside};
use warren_node::authentication::Authenticated;
use warren_node::connections::{ConnectionCommand, Connections};
use warren_platform::random::random;

use super::ShovelHandles;
use super::uri::{BrokerUri, Server};
use crate::amqp_client::{AmqpClient, ClientLogin};

/// The connection to a broker: TCP, TLS, or a pipe to this one.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connected broker.
pub(super) struct Connected<'a> {
    pub(super) client: AmqpClient<Box<dyn Stream>>,
    pub(super) uri: &'a BrokerUri,
    /// The connection, if it leads to this broker.
    inside: Option<ConnectionId>,
    /// See [`Self::close_when_dropped`].
    pub(super) guard: Option<CloseGuard>,
}

/// Closes a connection of this broker when it is dropped.
pub struct CloseGuard(pub Arc<Connections>, pub ConnectionId);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        let close = ConnectionCommand::Close("the shovel or the migration has ended it".to_owned());
        self.0.command(self.1, close);
    }
}

impl Connected<'_> {
    /// Lets this broker drop the unread publishes when the shovel leaves. A blocked connection would publish them after the
    /// alarm, as repetitions without a flag.
    pub(super) fn close_when_dropped(&mut self, handles: &ShovelHandles) {
        self.guard = self
            .inside
            .map(|id| CloseGuard(Arc::clone(&handles.connections), id));
    }

    /// Returns the interval of heartbeats in seconds. 0: there are none.
    pub(super) fn heartbeat(&self) -> u16 {
        self.uri
            .server
            .as_ref()
            .map_or(0, |server| server.heartbeat)
    }
}

/// Connects to one of the addresses of a broker, in random order. `channel_options`: see [`ClientLogin::channel_options`].
///
/// # Errors
/// No address works. The text is the error of the last one, and has no password.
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
) -> Result<(AmqpClient<Box<dyn Stream>>, Option<ConnectionId>), String> {
    let name = connection_name(shovel);
    let identity = match &shovel.user {
        Some(user) => Identity::User(Arc::clone(user)),
        None => Identity::Token(Arc::new(full_access(&name, &uri.vhost)?)),
    };
    let (client, id) =
        open_here(&handles.amqp, identity, &uri.vhost, &name, channel_options).await?;
    Ok((client, Some(id)))
}

/// Opens a connection with this `name` to this broker.
pub async fn open_here(
    amqp: &Arc<AmqpServer>,
    identity: Identity,
    vhost: &str,
    name: &str,
    channel_options: &str,
) -> Result<(AmqpClient<Box<dyn Stream>>, ConnectionId), String> {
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
    let client = AmqpClient::open(Box::new(stream) as Box<dyn Stream>, &login).await;
    Ok((client.map_err(|error| error.to_string())?, id))
}

/// Returns a user who may use everything in a virtual host of this broker, and publish messages of all users.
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
) -> Result<AmqpClient<Box<dyn Stream>>, String> {
    if shovel.user.is_some() {
        return Err("only shovels of administrators may connect to other hosts".to_owned());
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

/// Opens a connection with this `name` to another broker. If the broker refuses it, the error is a `ClientError`.
pub async fn open_remote(
    server: &Server,
    vhost: &str,
    name: &str,
    channel_options: &str,
) -> anyhow::Result<AmqpClient<Box<dyn Stream>>> {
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
    client.unwrap_or_else(|_| Err(anyhow!("no answer within {} s", limit.as_secs_f32())))
}

async fn open_stream(server: &Server) -> Result<Box<dyn Stream>, String> {
    let stream = TcpStream::connect((server.host.as_str(), server.port))
        .await
        .map_err(|error| format!("cannot connect: {error}"))?;
    // Small frames must not wait for the acknowledgement of earlier ones.
    let _ = stream.set_nodelay(true);
    Ok(match &server.tls {
        Some(tls) => Box::new(tls.connect(stream).await?),
        None => Box::new(stream),
    })
}

fn connection_name(shovel: &Shovel) -> String {
    format!("Shovel {}", shovel.name)
}
