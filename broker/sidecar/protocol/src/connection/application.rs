//! Dispatches frames received from the application.

use warren_amqp::{Frame, ReplyCode, ToClient, ToServer, basic, connection, decode_frame};

use super::{Connection, Output};
use crate::claims::Settlement;
use crate::error::{Refusal, channel_not_open};
use crate::limits::{APPLICATION_HEARTBEAT_SECS, CHANNEL_MAX, FRAME_MAX};

/// State of the connection to the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ApplicationState {
    /// Waiting for the protocol header.
    Header,
    /// Waiting for `connection.start-ok`.
    StartOk,
    /// Waiting for `connection.tune-ok`.
    TuneOk,
    /// Waiting for `connection.open`.
    Open,
    /// The application is waiting for `connection.open-ok` while the sidecar connects to the
    /// broker.
    Opening,
    Running,
    /// The application has sent `connection.close`. The reply is held back until the last confirm
    /// arrives.
    Closing,
    /// The sidecar has sent `connection.close` to the application.
    Refused,
    /// No more output will be produced. The socket can be closed once it is flushed.
    Closed,
    /// The application has disconnected or timed out.
    Left,
}

impl Connection {
    /// Handles the frame or message at the start of `bytes`. Returns its length, or 0 if it is
    /// incomplete.
    pub(super) fn application_input(
        &mut self,
        bytes: &[u8],
        out: &mut Output,
    ) -> Result<usize, Refusal> {
        if self.application == ApplicationState::Header {
            return Ok(self.protocol_header(bytes, out));
        }
        let Some((frame, len)) = decode_frame(bytes, FRAME_MAX)? else {
            return Ok(0);
        };
        let raw = &bytes[..len];
        match frame {
            Frame::Heartbeat { .. } => {}
            _ if self.application == ApplicationState::Refused => self.refused_frame(frame),
            Frame::Method {
                channel: 0,
                payload,
            } => {
                self.connection_method(&ToServer::decode(payload)?, out)?;
            }
            _ if self.application != ApplicationState::Running => {
                let text = "a channel was used before connection.open-ok";
                return Err(Refusal::new(ReplyCode::ChannelError, text));
            }
            Frame::Method { channel, payload } => match ToServer::decode(payload)? {
                ToServer::BasicPublish(_) => return self.publish_method(channel, raw, bytes, out),
                method => self.channel_method(channel, &method, out)?,
            },
            Frame::Header { channel, .. } | Frame::Body { channel, .. } => {
                self.content_frame(channel, frame, raw, out)?;
            }
        }
        Ok(len)
    }

    fn connection_method(
        &mut self,
        method: &ToServer<'_>,
        out: &mut Output,
    ) -> Result<(), Refusal> {
        match (self.application, method) {
            (ApplicationState::StartOk, ToServer::ConnectionStartOk(start_ok)) => {
                self.start_ok(start_ok.client_properties)?;
                let tune = connection::Tune {
                    channel_max: CHANNEL_MAX,
                    frame_max: FRAME_MAX,
                    heartbeat: APPLICATION_HEARTBEAT_SECS,
                };
                ToClient::ConnectionTune(tune).encode(0, out.application.end());
                self.application = ApplicationState::TuneOk;
            }
            (ApplicationState::TuneOk, ToServer::ConnectionTuneOk(tune_ok)) => {
                self.tune_ok(*tune_ok)?;
            }
            (ApplicationState::Open, ToServer::ConnectionOpen(open)) => {
                let is_default = matches!(open.virtual_host, "" | "/");
                self.vhost = if is_default {
                    self.settings.vhost.clone()
                } else {
                    open.virtual_host.into()
                };
                self.begin_opening();
            }
            (_, ToServer::ConnectionClose(_)) => self.application_closes(out),
            // The sidecar authenticates with the pod's token, so the application's secret is
            // irrelevant.
            (ApplicationState::Running, ToServer::ConnectionUpdateSecret(_)) => {
                ToClient::ConnectionUpdateSecretOk(connection::UpdateSecretOk)
                    .encode(0, out.application.end());
            }
            (_, method) => {
                let text = alloc::format!("unexpected method {}", method.name());
                return Err(Refusal::new(ReplyCode::CommandInvalid, text));
            }
        }
        Ok(())
    }

    fn channel_method(
        &mut self,
        number: u16,
        method: &ToServer<'_>,
        out: &mut Output,
    ) -> Result<(), Refusal> {
        if let ToServer::ChannelOpen(_) = method {
            return self.open_channel(number, out);
        }
        let channel = self
            .channels
            .get_mut(&number)
            .ok_or_else(|| channel_not_open(number))?;
        match method {
            _ if channel.publish.is_some() => {
                let text = "expected content header or body, got a method frame instead";
                return Err(Refusal::new(ReplyCode::UnexpectedFrame, text));
            }
            ToServer::ChannelCloseOk(_) => self.channel_close_ok(number, out),
            ToServer::ChannelClose(_) => self.close_channel(number, out),
            _ if !channel.is_usable() => {}
            ToServer::BasicAck(ack) => {
                self.settle(number, ack.delivery_tag, ack.multiple, Settlement::Ack, out);
            }
            ToServer::BasicNack(basic::Nack {
                delivery_tag,
                multiple,
                requeue,
            }) => {
                let nack = Settlement::Nack { requeue: *requeue };
                self.settle(number, *delivery_tag, *multiple, nack, out);
            }
            ToServer::BasicReject(basic::Reject {
                delivery_tag,
                requeue,
            }) => {
                let reject = Settlement::Reject { requeue: *requeue };
                self.settle(number, *delivery_tag, false, reject, out);
            }
            ToServer::JobFail(fail) => {
                let settlement = Settlement::Fail {
                    requeue: fail.requeue,
                    cause: fail.cause,
                    code: fail.code,
                };
                self.settle(number, fail.delivery_tag, false, settlement, out);
            }
            ToServer::JobRelease(release) => {
                let tag = release.delivery_tag;
                self.settle(number, tag, false, Settlement::Release, out);
            }
            ToServer::BasicRecover(_) => {
                channel.claims.forget_returned();
                self.channel_request(number, method, out);
            }
            ToServer::BasicRecoverAsync(_) => {
                channel.claims.forget_returned();
                self.send(number, method, out);
            }
            ToServer::ClaimRequest(_) | ToServer::ClaimSync(_) => {
                let text = alloc::format!(
                    "{} is reserved for the sidecar and cannot be sent by applications",
                    method.name()
                );
                return Err(Refusal::new(ReplyCode::NotImplemented, text));
            }
            ToServer::ChannelFlowOk(_) | ToServer::BasicCancelOk(_) => {}
            _ => self.channel_request(number, method, out),
        }
        Ok(())
    }
}
