//! The handshakes with the application and with the broker (AMQP 0-9-1 §2.2.4).

use warren_amqp::frame::{PROTOCOL_HEADER, decode_protocol_header};
use warren_amqp::{
    CLAIM_CAPABILITY, ReplyCode, Table, TableBuilder, ToClient, ToServer, Value, connection,
    limits, server_properties,
};

use super::application::ApplicationState;
use super::broker::BrokerState;
use super::{Connection, Output};
use crate::error::Refusal;
use crate::limits::{BROKER_HEARTBEAT_SECS, CHANNEL_MAX, FRAME_MAX};

/// Capabilities that the application announced in `connection.start-ok`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Capabilities {
    pub(super) consumer_cancel_notify: bool,
    pub(super) connection_blocked: bool,
}

impl Connection {
    pub(super) fn protocol_header(&mut self, bytes: &[u8], out: &mut Output) -> usize {
        match decode_protocol_header(bytes) {
            Ok(None) => 0,
            Ok(Some(len)) => {
                let properties = server_properties(self.rabbitmq_version, "Warren sidecar", &[]);
                let start = connection::Start {
                    version_major: 0,
                    version_minor: 9,
                    server_properties: Table::new(&properties),
                    mechanisms: b"PLAIN AMQPLAIN EXTERNAL ANONYMOUS",
                    locales: b"en_US",
                };
                ToClient::ConnectionStart(start).encode(0, out.application.end());
                self.application = ApplicationState::StartOk;
                len
            }
            Err(_) => {
                out.notices.push(
                    "the application does not speak AMQP 0-9-1 on this port; connect to amqp://localhost without TLS"
                        .into(),
                );
                out.application.end().extend_from_slice(&PROTOCOL_HEADER);
                self.application = ApplicationState::Closed;
                0
            }
        }
    }

    /// Builds the client properties to send to the broker by merging the application's with the
    /// sidecar's.
    pub(super) fn start_ok(&mut self, properties: Table<'_>) -> Result<(), Refusal> {
        properties.validate(&limits::TABLE_BEFORE_LOGIN)?;
        self.capabilities = Capabilities {
            consumer_cancel_notify: has_capability(properties, "consumer_cancel_notify"),
            connection_blocked: has_capability(properties, "connection.blocked"),
        };
        let own = &self.settings.properties;
        self.client_properties = TableBuilder::build(|table| {
            for (name, value) in properties.iter().flatten() {
                if name != "capabilities" {
                    table.put(name, value);
                }
            }
            for (name, text) in own {
                if !matches!(properties.get(name), Ok(Some(_))) {
                    table.put(name, Value::LongString(text.as_bytes()));
                }
            }
            table.table("capabilities", |table| {
                for name in BROKER_CAPABILITIES {
                    table.put(name, true);
                }
            });
        });
        Ok(())
    }

    pub(super) fn tune_ok(&mut self, tune_ok: connection::TuneOk) -> Result<(), Refusal> {
        let frame_max_fits = (limits::FRAME_MIN_SIZE..=FRAME_MAX).contains(&tune_ok.frame_max);
        if !frame_max_fits || !(1..=CHANNEL_MAX).contains(&tune_ok.channel_max) {
            let text = alloc::format!(
                "connection.tune-ok must have a channel-max of 1 to {CHANNEL_MAX} and a frame-max of {} to {FRAME_MAX}",
                limits::FRAME_MIN_SIZE
            );
            return Err(Refusal::new(ReplyCode::NotAllowed, text));
        }
        self.tune = tune_ok;
        self.application = ApplicationState::Open;
        Ok(())
    }

    /// Sends `connection.open-ok` to the application.
    pub(super) fn open_application(&mut self, out: &mut Output) {
        ToClient::ConnectionOpenOk(connection::OpenOk).encode(0, out.application.end());
        self.application = ApplicationState::Running;
    }

    /// Sends the protocol header, and saves `password` for `connection.start-ok`.
    pub(super) fn begin_broker_handshake(&mut self, password: &[u8], out: &mut Output) {
        // PLAIN, RFC 4616.
        self.sasl_response = [&[0], self.settings.user.as_bytes(), &[0], password].concat();
        self.broker = BrokerState::Start;
        out.broker.end().extend_from_slice(&PROTOCOL_HEADER);
    }

    pub(super) fn send_start_ok(&mut self, server_properties: Table<'_>, out: &mut Output) {
        self.broker_has_claims = has_capability(server_properties, CLAIM_CAPABILITY);
        let response = core::mem::take(&mut self.sasl_response);
        let start_ok = connection::StartOk {
            client_properties: Table::new(&self.client_properties),
            mechanism: "PLAIN",
            response: &response,
            locale: "en_US",
        };
        ToServer::ConnectionStartOk(start_ok).encode(0, out.broker.end());
        self.broker = BrokerState::Tune;
    }

    pub(super) fn send_tune_ok(&mut self, tune: connection::Tune, out: &mut Output) {
        // In `connection.tune`, 0 means no limit.
        let allows_frames = tune.frame_max == 0 || tune.frame_max >= self.tune.frame_max;
        let allows_channels = tune.channel_max == 0 || tune.channel_max >= CHANNEL_MAX;
        if !allows_frames || !allows_channels {
            let text = alloc::format!(
                "the broker's limits (frame-max {}, channel-max {}) are too low; the sidecar needs frame-max {} and channel-max {CHANNEL_MAX}",
                tune.frame_max,
                tune.channel_max,
                self.tune.frame_max
            );
            out.close_broker = Some(text.clone());
            self.record_refusal(Refusal::new(ReplyCode::NotAllowed, text));
            return;
        }
        let tune_ok = connection::TuneOk {
            channel_max: CHANNEL_MAX,
            frame_max: self.tune.frame_max,
            heartbeat: BROKER_HEARTBEAT_SECS,
        };
        ToServer::ConnectionTuneOk(tune_ok).encode(0, out.broker.end());
        let open = connection::Open {
            virtual_host: &self.vhost,
        };
        ToServer::ConnectionOpen(open).encode(0, out.broker.end());
        self.broker = BrokerState::OpenOk;
    }

    /// Records why the broker refused the connection, and logs the reason if it has changed.
    pub(super) fn broker_refuses(&mut self, code: ReplyCode, text: &str, out: &mut Output) {
        let login_refused = &self.settings.login_refused;
        let text = match code {
            ReplyCode::AccessRefused => login_refused.clone(),
            ReplyCode::NotAllowed if is_missing_permission(text) => {
                let vhost = &self.vhost;
                alloc::format!("{login_refused}, with permissions for virtual host {vhost}")
            }
            _ => text.into(),
        };
        let refusal = Refusal::new(code, text);
        if self.failure.as_ref() != Some(&refusal) {
            out.notices.push(alloc::format!(
                "the broker refused the connection: {}",
                refusal.text
            ));
            self.record_refusal(refusal);
        }
    }
}

/// Returns true if the properties of a client or server announce this capability.
fn has_capability(properties: Table<'_>, name: &str) -> bool {
    let Ok(Some(Value::Table(capabilities))) = properties.get("capabilities") else {
        return false;
    };
    matches!(capabilities.get(name), Ok(Some(Value::Bool(true))))
}

/// Returns true if the broker's reply text says that the user lacks permissions in the virtual
/// host, which includes users that don't exist. The reply code isn't enough, because other
/// `connection.open` errors share it.
fn is_missing_permission(text: &str) -> bool {
    text.starts_with("access to vhost '") && text.ends_with('\'')
}

/// Capabilities that the sidecar announces to the broker, regardless of what the application
/// supports.
const BROKER_CAPABILITIES: [&str; 6] = [
    "publisher_confirms",
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    CLAIM_CAPABILITY,
];
