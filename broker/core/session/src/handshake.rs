//! The handshake, from the protocol header to `connection.open-ok` (AMQP 0-9-1 §2.2.4).

use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;

use warren_amqp::frame::{PROTOCOL_HEADER, decode_protocol_header};
use warren_amqp::{
    CLAIM_CAPABILITY, ReplyCode, Table, ToClient, ToServer, Value, connection, limits,
    server_properties,
};
use warren_model::{Exception, Instant};

use super::credentials::AuthenticatedUser;
use super::sasl::{mechanisms, read_response};
use super::timer::Heartbeat;
use super::{Capabilities, Notice, Origin, Session, SessionContext, SessionOutput, State, Waiting};
use crate::limits::{CHANNEL_MAX, FRAME_MAX, FRAME_MIN};

/// The frame that the client must send next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Handshake {
    Header,
    StartOk,
    TuneOk,
    Open,
}

impl Session {
    /// Checks the protocol header and returns the number of bytes read.
    pub(super) fn protocol_header(&mut self, bytes: &[u8], out: &mut SessionOutput) -> usize {
        match decode_protocol_header(bytes) {
            Ok(None) => 0,
            Ok(Some(len)) => {
                let properties = server_properties(
                    self.options.rabbitmq_version,
                    "Warren",
                    &["warren.publish_once", CLAIM_CAPABILITY],
                );
                let start = connection::Start {
                    version_major: 0,
                    version_minor: 9,
                    server_properties: Table::new(&properties),
                    mechanisms: mechanisms(
                        self.options.certified_user.is_some(),
                        self.options.passwords,
                    ),
                    locales: b"en_US",
                };
                out.send(0, &ToClient::ConnectionStart(start));
                self.state = State::Opening(Handshake::StartOk);
                len
            }
            Err(_) => {
                // Spec 2.2.4: a server that rejects the protocol header sends its own and closes
                // the socket.
                out.frames.extend_from_slice(&PROTOCOL_HEADER);
                self.close_socket(describe_protocol(bytes), out);
                0
            }
        }
    }

    pub(super) fn handshake_method(
        &mut self,
        context: &mut SessionContext<'_>,
        origin: Origin,
        method: ToServer<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let State::Opening(expected) = self.state else {
            return Ok(());
        };
        match (expected, method) {
            (Handshake::Open, _) if origin.channel != 0 => Err(Exception::connection(
                ReplyCode::UnexpectedFrame,
                format!("channel {} used before connection.open", origin.channel),
            )),
            (_, method) if origin.channel != 0 => {
                self.close_socket(
                    &format!(
                        "the client sent {} on a channel before it had logged in",
                        method.name()
                    ),
                    out,
                );
                Ok(())
            }
            (Handshake::StartOk, ToServer::ConnectionStartOk(start_ok)) => {
                self.start_ok(&start_ok, out)
            }
            (Handshake::TuneOk, ToServer::ConnectionTuneOk(tune_ok)) => {
                self.tune_ok(&tune_ok, out);
                Ok(())
            }
            (Handshake::Open, ToServer::ConnectionOpen(open)) => self.open(context, &open, out),
            (_, ToServer::ConnectionClose(_)) => {
                self.finish_close(out);
                Ok(())
            }
            (Handshake::Open, _) => Err(Exception::connection(
                ReplyCode::ChannelError,
                "unexpected method in connection state opening",
            )),
            (Handshake::Header | Handshake::StartOk | Handshake::TuneOk, method) => {
                self.close_socket(
                    &format!(
                        "the client sent {} in the middle of the handshake",
                        method.name()
                    ),
                    out,
                );
                Ok(())
            }
        }
    }

    /// Closes the socket without a reply, as RabbitMQ does after protocol errors in the handshake.
    fn close_socket(&mut self, why: &str, out: &mut SessionOutput) {
        out.notices.push(Notice::from(why));
        self.waiting = None;
        self.state = State::Closed;
    }

    fn start_ok(
        &mut self,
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
        self.client_properties = Arc::from(start_ok.client_properties.as_bytes());
        self.client_table_bytes = self.client_properties.len();
        self.mechanism = start_ok.mechanism.to_string();
        if self.options.passwords.excludes(start_ok.mechanism) {
            let why = format!(
                "the client sent a password with the mechanism {}, which password_mechanisms or tls.login_required excludes",
                start_ok.mechanism
            );
            self.close_socket(&why, out);
            return Ok(());
        }
        match read_response(
            start_ok.mechanism,
            start_ok.response,
            self.options.certified_user.as_ref(),
        ) {
            Some(Some(claim)) => {
                out.login = Some(claim);
                self.waiting = Some(Waiting::Login);
            }
            Some(None) => self.close_socket(
                &format!("the client's {} response is malformed", start_ok.mechanism),
                out,
            ),
            None => {
                self.close_socket(
                    &format!(
                        "the client wants the unknown mechanism '{}'",
                        start_ok.mechanism
                    ),
                    out,
                );
            }
        }
        Ok(())
    }

    /// Continues the handshake after a valid login, or rejects the login.
    pub(super) fn logged_in(&mut self, login: Option<AuthenticatedUser>, out: &mut SessionOutput) {
        if !matches!(self.state, State::Opening(Handshake::StartOk)) {
            return;
        }
        let Some(AuthenticatedUser { identity, expires }) = login else {
            return self.reject_login(out);
        };
        self.identity = identity;
        self.expires = expires;
        self.state = State::Opening(Handshake::TuneOk);
        let tune = connection::Tune {
            channel_max: CHANNEL_MAX,
            frame_max: FRAME_MAX,
            heartbeat: self.options.proposed_heartbeat_secs,
        };
        out.send(0, &ToClient::ConnectionTune(tune));
    }

    /// Closes the connection because the credentials cannot be verified right now. Uses 320 rather
    /// than 403, which many clients would not retry.
    pub fn handle_unchecked_login(&mut self, reason: &str, out: &mut SessionOutput) {
        if self
            .waiting
            .take_if(|waiting| matches!(waiting, Waiting::Login))
            .is_some()
        {
            self.close(Origin::none(0), ReplyCode::ConnectionForced, reason, out);
        }
    }

    /// Sends `connection.close` if the client supports it during login. Otherwise the spec requires
    /// the server to close the socket.
    fn reject_login(&mut self, out: &mut SessionOutput) {
        if self.capabilities.authentication_failure_close {
            let text = format!(
                "Login was refused using authentication mechanism {}. For details see the broker logfile.",
                self.mechanism
            );
            self.close(Origin::none(0), ReplyCode::AccessRefused, &text, out);
        } else {
            self.state = State::Closed;
        }
    }

    /// Applies the limits from `connection.tune-ok`. A client may only lower the offered limits;
    /// raising them closes the socket, as in RabbitMQ. The minimum frame-max is the spec's 4,096
    /// rather than RabbitMQ's 8,192.
    fn tune_ok(&mut self, tune_ok: &connection::TuneOk, out: &mut SessionOutput) {
        let frame_max_fits = (FRAME_MIN..=FRAME_MAX).contains(&tune_ok.frame_max);
        let channel_max_fits = (1..=CHANNEL_MAX).contains(&tune_ok.channel_max);
        if !frame_max_fits || !channel_max_fits {
            return self.close_socket(
                "the client answered connection.tune with limits beyond those offered",
                out,
            );
        }
        self.channel_max = tune_ok.channel_max;
        self.negotiated_frame_max = tune_ok.frame_max;
        self.heartbeat = Heartbeat::new(tune_ok.heartbeat);
        self.state = State::Opening(Handshake::Open);
    }

    fn open(
        &mut self,
        context: &mut SessionContext<'_>,
        open: &connection::Open<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let identity = &self.identity;
        let topology = context.topology;
        context
            .connection_counter
            .open_connection(identity, open.virtual_host, &mut |others| {
                self.vhost = topology
                    .may_open(identity, open.virtual_host, others)?
                    .name()
                    .clone();
                Ok(())
            })?;
        self.frame_max = self.negotiated_frame_max;
        self.start_heartbeats(context.now);
        self.state = State::Running;
        out.send(0, &ToClient::ConnectionOpenOk(connection::OpenOk));
        Ok(())
    }

    fn start_heartbeats(&mut self, now: Instant) {
        self.heartbeat.schedule(now);
        self.deadline = self.heartbeat.timeout_after(now);
    }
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
