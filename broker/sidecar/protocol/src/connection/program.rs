//! Distributes the frames of the program.

use warren_amqp::{Frame, ReplyCode, ToClient, ToServer, basic, connection, decode_frame};

use super::{Connection, Output};
use crate::claims::Settlement;
use crate::error::{Refusal, channel_not_open};
use crate::limits::{CHANNEL_MAX, FRAME_MAX, PROGRAM_HEARTBEAT_SECS};

/// Progress of the program's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProgramState {
    /// The protocol header comes next.
    Header,
    /// `connection.start-ok` comes next.
    StartOk,
    /// `connection.tune-ok` comes next.
    TuneOk,
    /// `connection.open` comes next.
    Open,
    /// The program waits for the broker to accept it.
    Opening,
    Running,
    /// The program has sent `connection.close`, which is answered after the last confirm.
    Closing,
    /// The program was sent `connection.close`.
    Refused,
    /// The last output was written. The socket can be closed.
    Closed,
    /// The program has closed its socket.
    Left,
}

impl Connection {
    /// Handles the frame or message at the start of `bytes`. Returns its length, or 0 if it is
    /// incomplete.
    pub(super) fn program_input(
        &mut self,
        bytes: &[u8],
        out: &mut Output,
    ) -> Result<usize, Refusal> {
        if self.program == ProgramState::Header {
            return Ok(self.protocol_header(bytes, out));
        }
        let Some((frame, len)) = decode_frame(bytes, FRAME_MAX)? else {
            return Ok(0);
        };
        let raw = &bytes[..len];
        match frame {
            Frame::Heartbeat { .. } => {}
            _ if self.program == ProgramState::Refused => self.refused_frame(frame),
            Frame::Method {
                channel: 0,
                payload,
            } => {
                self.connection_method(&ToServer::decode(payload)?, out)?;
            }
            _ if self.program != ProgramState::Running => {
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
        match (self.program, method) {
            (ProgramState::StartOk, ToServer::ConnectionStartOk(start_ok)) => {
                self.start_ok(start_ok.client_properties)?;
                let tune = connection::Tune {
                    channel_max: CHANNEL_MAX,
                    frame_max: FRAME_MAX,
                    heartbeat: PROGRAM_HEARTBEAT_SECS,
                };
                ToClient::ConnectionTune(tune).encode(0, out.program.end());
                self.program = ProgramState::TuneOk;
            }
            (ProgramState::TuneOk, ToServer::ConnectionTuneOk(tune_ok)) => {
                self.tune_ok(*tune_ok)?;
            }
            (ProgramState::Open, ToServer::ConnectionOpen(open)) => {
                let is_default = matches!(open.virtual_host, "" | "/");
                self.vhost = if is_default {
                    self.settings.vhost.clone()
                } else {
                    open.virtual_host.into()
                };
                self.begin_opening();
            }
            (_, ToServer::ConnectionClose(_)) => self.program_closes(out),
            // The sidecar logs in with its own token.
            (ProgramState::Running, ToServer::ConnectionUpdateSecret(_)) => {
                ToClient::ConnectionUpdateSecretOk(connection::UpdateSecretOk)
                    .encode(0, out.program.end());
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
            ToServer::BasicRecover(_) => {
                channel.claims.forget_returned();
                self.channel_request(number, method, out);
            }
            ToServer::BasicRecoverAsync(_) => {
                channel.claims.forget_returned();
                self.send(number, method, out);
            }
            ToServer::ClaimRequest(_) | ToServer::ClaimSync(_) => {
                let text = alloc::format!("the sidecar itself sends {}", method.name());
                return Err(Refusal::new(ReplyCode::NotImplemented, text));
            }
            ToServer::ChannelFlowOk(_) | ToServer::BasicCancelOk(_) => {}
            _ => self.channel_request(number, method, out),
        }
        Ok(())
    }
}
