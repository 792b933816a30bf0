//! The handshake, from the protocol header to `connection.open-ok` (AMQP 0-9-1 §2.2.4).

use alloc::format;

use warren_amqp::frame::{PROTOCOL_HEADER, decode_protocol_header};
use warren_amqp::{
    CLAIM_CAPABILITY, ReplyCode, Table, ToClient, ToServer, Value, connection, limits,
    server_properties,
};
use warren_model::Exception;
use warren_session::limits::{CHANNEL_MAX, FRAME_MAX, FRAME_MIN};
use warren_session::{Client, Notice, SessionContext, SessionOutput, Tuning};

use crate::origin::Origin;
use crate::reply::Reply;
use crate::{Amqp091, send};

/// The frame that the client must send next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handshake {
    Header,
    StartOk,
    TuneOk,
    /// `connection.open`, or any frame once the connection is open.
    Open,
}

/// Capabilities that the client advertised in `connection.start-ok`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Capabilities {
    authentication_failure_close: bool,
    pub(crate) consumer_cancel_notify: bool,
    pub(crate) connection_blocked: bool,
    claims: bool,
}

impl Amqp091 {
    /// Checks the protocol header and returns the number of bytes read.
    pub(crate) fn protocol_header(
        &mut self,
        client: &mut Client,
        bytes: &[u8],
        out: &mut SessionOutput,
    ) -> usize {
        match decode_protocol_header(bytes) {
            Ok(None) => 0,
            Ok(Some(len)) => {
                let properties = server_properties(
                    client.options().rabbitmq_version,
                    "Warren",
                    &["warren.publish_once", CLAIM_CAPABILITY],
                );
                let start = connection::Start {
                    version_major: 0,
                    version_minor: 9,
                    server_properties: Table::new(&properties),
                    mechanisms: client.mechanisms(),
                    locales: b"en_US",
                };
                send(0, &ToClient::ConnectionStart(start), out);
                self.handshake = Handshake::StartOk;
                len
            }
            Err(_) => {
                // Spec 2.2.4: a server that rejects the protocol header sends its own and closes
                // the socket.
                out.frames.extend_from_slice(&PROTOCOL_HEADER);
                close_socket(client, describe_protocol(bytes), out);
                0
            }
        }
    }

    pub(crate) fn handshake_method(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        origin: Origin,
        method: ToServer<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        match (self.handshake, method) {
            (Handshake::Open, _) if origin.channel != 0 => {
                let text = format!("channel {} used before connection.open", origin.channel);
                return Err(Exception::connection(ReplyCode::UnexpectedFrame, text));
            }
            (_, method) if origin.channel != 0 => {
                let name = method.name();
                let why = format!("the client sent {name} on a channel before it had logged in");
                close_socket(client, &why, out);
            }
            (Handshake::StartOk, ToServer::ConnectionStartOk(start_ok)) => {
                self.start_ok(client, &start_ok, out)?;
            }
            (Handshake::TuneOk, ToServer::ConnectionTuneOk(tune_ok)) => {
                self.tune_ok(client, &tune_ok, out);
            }
            (Handshake::Open, ToServer::ConnectionOpen(open)) => {
                client.open(context, open.virtual_host)?;
                self.frame_max = client.tuning().frame_max;
                send(0, &ToClient::ConnectionOpenOk(connection::OpenOk), out);
            }
            (_, ToServer::ConnectionClose(_)) => self.confirm_close(client, out),
            (Handshake::Open, _) => {
                let text = "unexpected method in connection state opening";
                return Err(Exception::connection(ReplyCode::ChannelError, text));
            }
            (Handshake::Header | Handshake::StartOk | Handshake::TuneOk, method) => {
                let name = method.name();
                let why = format!("the client sent {name} in the middle of the handshake");
                close_socket(client, &why, out);
            }
        }
        Ok(())
    }

    fn start_ok(
        &mut self,
        client: &mut Client,
        start_ok: &connection::StartOk<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        start_ok
            .client_properties
            .validate(&limits::TABLE_BEFORE_LOGIN)
            .map_err(|error| {
                Exception::connection(error.reply_code(), format!("client-properties: {error}"))
            })?;
        self.capabilities = read_capabilities(start_ok.client_properties);
        if self.capabilities.claims {
            client.enable_resume();
        }
        client.set_properties(start_ok.client_properties.as_bytes());
        match client.log_in(start_ok.mechanism, start_ok.response, out) {
            Ok(()) => self.expect(Origin::none(0), Reply::Tune),
            Err(why) => close_socket(client, &why, out),
        }
        Ok(())
    }

    /// Continues the handshake after a valid login, or rejects the login.
    pub(crate) fn logged_in(
        &mut self,
        client: &mut Client,
        result: Result<(), Exception>,
        out: &mut SessionOutput,
    ) {
        match result {
            Ok(()) => {
                self.handshake = Handshake::TuneOk;
                let tune = connection::Tune {
                    channel_max: CHANNEL_MAX,
                    frame_max: FRAME_MAX,
                    heartbeat: client.options().proposed_heartbeat_secs,
                };
                send(0, &ToClient::ConnectionTune(tune), out);
            }
            // The spec requires the server to close the socket, unless the client has asked to be told.
            Err(Exception::Connection {
                code: ReplyCode::AccessRefused,
                ..
            }) if !self.capabilities.authentication_failure_close => client.abort(),
            Err(exception) => self.fail(client, Origin::none(0), exception, out),
        }
    }

    /// Applies the limits from `connection.tune-ok`. A client may only lower the offered limits;
    /// raising them closes the socket, as in RabbitMQ. The minimum frame-max is the spec's 4,096
    /// rather than RabbitMQ's 8,192.
    fn tune_ok(
        &mut self,
        client: &mut Client,
        tune_ok: &connection::TuneOk,
        out: &mut SessionOutput,
    ) {
        let frame_max_fits = (FRAME_MIN..=FRAME_MAX).contains(&tune_ok.frame_max);
        let channel_max_fits = (1..=CHANNEL_MAX).contains(&tune_ok.channel_max);
        if !frame_max_fits || !channel_max_fits {
            let why = "the client answered connection.tune with limits beyond those offered";
            return close_socket(client, why, out);
        }
        client.tune(Tuning {
            frame_max: tune_ok.frame_max,
            channel_max: tune_ok.channel_max,
            heartbeat_secs: tune_ok.heartbeat,
        });
        self.handshake = Handshake::Open;
    }
}

/// Closes the socket without a reply, as RabbitMQ does after protocol errors in the handshake.
fn close_socket(client: &mut Client, why: &str, out: &mut SessionOutput) {
    out.notices.push(Notice::from(why));
    client.abort();
}

/// Describes the protocol of a client that does not use AMQP 0-9-1.
fn describe_protocol(bytes: &[u8]) -> &'static str {
    match bytes {
        [0x16, ..] => "the client speaks TLS, which this listener does not",
        [b'G' | b'P' | b'H' | b'D' | b'O', ..] => {
            "the client speaks HTTP, which this listener does not"
        }
        [b'A', b'M', b'Q', b'P', ..] => "the client speaks another version of AMQP than 0-9-1",
        _ => "the client does not speak AMQP 0-9-1",
    }
}

fn read_capabilities(client_properties: Table<'_>) -> Capabilities {
    let Ok(Some(Value::Table(capabilities))) = client_properties.get("capabilities") else {
        return Capabilities::default();
    };
    Capabilities {
        authentication_failure_close: has_capability(capabilities, "authentication_failure_close"),
        consumer_cancel_notify: has_capability(capabilities, "consumer_cancel_notify"),
        connection_blocked: has_capability(capabilities, "connection.blocked"),
        claims: has_capability(capabilities, CLAIM_CAPABILITY),
    }
}

fn has_capability(capabilities: Table<'_>, name: &str) -> bool {
    matches!(capabilities.get(name), Ok(Some(Value::Bool(true))))
}
