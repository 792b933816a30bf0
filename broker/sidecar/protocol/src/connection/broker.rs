//! Dispatches frames received from the broker.

use bytes::Bytes;
use warren_amqp::{Frame, ToClient, basic, decode_frame};

use super::application::ApplicationState;
use super::{Connection, Output};
use crate::content::unexpected_content;
use crate::error::Refusal;
use crate::limits::FRAME_MAX;

/// State of the connection to the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BrokerState {
    Disconnected,
    /// Waiting for `connection.start`.
    Start,
    /// Waiting for `connection.tune`.
    Tune,
    /// Waiting for `connection.open-ok`.
    OpenOk,
    Open,
    /// Waiting for `connection.close-ok`.
    Closing,
}

impl BrokerState {
    /// Returns true if the broker is ready for channel frames.
    pub(super) fn is_open(self) -> bool {
        self == Self::Open
    }
}

impl Connection {
    /// Handles the frame or message at the start of `bytes`. Returns its length, or 0 if it is
    /// incomplete.
    pub(super) fn broker_input(
        &mut self,
        bytes: &[u8],
        out: &mut Output,
    ) -> Result<usize, Refusal> {
        let Some((frame, len)) = decode_frame(bytes, FRAME_MAX)? else {
            return Ok(0);
        };
        let raw = &bytes[..len];
        match frame {
            Frame::Heartbeat { .. } => {}
            Frame::Method {
                channel: 0,
                payload,
            } => {
                self.broker_connection_method(&ToClient::decode(payload)?, out);
            }
            Frame::Method { channel, payload } => match ToClient::decode(payload)? {
                ToClient::BasicDeliver(_) | ToClient::BasicGetOk(_) | ToClient::BasicReturn(_) => {
                    return self.message_method(channel, raw, bytes, out);
                }
                method => self.broker_channel_method(channel, &method, raw, out)?,
            },
            Frame::Header { channel, .. } | Frame::Body { channel, .. } => {
                let Some(state) = self.channels.get_mut(&channel) else {
                    return Ok(len);
                };
                let assembly = state.delivery.as_mut().ok_or_else(unexpected_content)?;
                if assembly.push(frame, raw, u64::MAX)?
                    && let Some(assembly) = state.delivery.take()
                {
                    let mut parts = assembly.into_parts();
                    if let Some(first) = parts.first_mut()
                        && self.message(channel, first)?
                    {
                        let parts = parts.into_iter().map(Bytes::from);
                        parts.for_each(|part| out.application.push(&part));
                    }
                }
            }
        }
        Ok(len)
    }

    fn broker_connection_method(&mut self, method: &ToClient<'_>, out: &mut Output) {
        match method {
            ToClient::ConnectionStart(start) => self.send_start_ok(start.server_properties, out),
            ToClient::ClaimSyncOk(_) => self.synced(out),
            ToClient::ConnectionTune(tune) => self.send_tune_ok(*tune, out),
            ToClient::ConnectionOpenOk(_) => {
                self.broker = BrokerState::Open;
                self.is_accepted = true;
                if self.application == ApplicationState::Opening {
                    self.open_application(out);
                }
                self.restore(out);
                self.check_restored(out);
            }
            ToClient::ConnectionClose(close) => self.broker_closes(close, out),
            ToClient::ConnectionCloseOk(_) => {
                out.close_broker = Some("the connection was closed normally".into());
            }
            ToClient::ConnectionBlocked(_) | ToClient::ConnectionUnblocked(_)
                if self.capabilities.connection_blocked && !self.is_blocked =>
            {
                self.broker_blocks = matches!(method, ToClient::ConnectionBlocked(_));
                method.encode(0, out.application.end());
            }
            _ => {}
        }
    }

    fn broker_channel_method(
        &mut self,
        number: u16,
        method: &ToClient<'_>,
        raw: &[u8],
        out: &mut Output,
    ) -> Result<(), Refusal> {
        match method {
            // The channel was closed while this method was in flight.
            _ if !self.channels.contains_key(&number) => Ok(()),
            ToClient::BasicAck(ack) => self.confirm(number, *ack, false, out),
            ToClient::BasicNack(nack) => {
                let ack = basic::Ack {
                    delivery_tag: nack.delivery_tag,
                    multiple: nack.multiple,
                };
                self.confirm(number, ack, true, out)
            }
            ToClient::ClaimIdentity(identity) => {
                if let Some(channel) = self.channels.get_mut(&number) {
                    channel.claims.identity = Some(*identity);
                }
                Ok(())
            }
            ToClient::ClaimRequestOk(answer) => {
                self.claimed(number, answer, out);
                self.answered(number, method, raw, out)
            }
            ToClient::BasicConsumeOk(ok) => {
                self.answered(number, method, raw, out)?;
                if let Some(channel) = self.channels.get_mut(&number) {
                    channel.record_token(ok.consumer_tag);
                }
                Ok(())
            }
            ToClient::BasicCancel(cancel) => {
                self.consumer_cancelled(number, cancel.consumer_tag);
                if self.capabilities.consumer_cancel_notify {
                    out.application.end().extend_from_slice(raw);
                }
                Ok(())
            }
            ToClient::ChannelClose(close) => {
                self.broker_closes_channel(number, close, out);
                Ok(())
            }
            answer => self.answered(number, answer, raw, out),
        }
    }
}
