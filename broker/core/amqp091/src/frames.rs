//! Decodes frames and dispatches their methods.

use alloc::format;

use warren_amqp::limits::FRAME_OVERHEAD;
use warren_amqp::{Frame, ReplyCode, ToClient, ToServer, connection, decode_frame};
use warren_model::Exception;
use warren_session::{Client, Phase, SessionContext, SessionOutput};

use crate::Amqp091;
use crate::claims::claim_sync;
use crate::origin::Origin;
use crate::reply::Reply;

impl Amqp091 {
    /// Handles the frame at the start of `bytes` and returns its length. Returns 0 if it is
    /// incomplete or invalid.
    pub(crate) fn next_frame(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        bytes: &[u8],
        out: &mut SessionOutput,
    ) -> usize {
        let is_closing = client.phase() == Phase::Closing;
        // RabbitMQ applies frame-max to the payload only, excluding the eight bytes of framing.
        match decode_frame(bytes, self.frame_max + FRAME_OVERHEAD) {
            Ok(None) => 0,
            Ok(Some((frame, len))) if is_closing => {
                self.closing_frame(client, frame, out);
                len
            }
            Ok(Some((frame, len))) => {
                self.frame(client, context, frame, out);
                len
            }
            Err(_) if is_closing => {
                client.abort();
                0
            }
            Err(error) => {
                let exception = Exception::connection(error.reply_code(), format!("{error}"));
                self.fail(client, Origin::none(0), exception, out);
                0
            }
        }
    }

    #[inline(always)]
    fn frame(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        frame: Frame<'_>,
        out: &mut SessionOutput,
    ) {
        let mut origin = Origin::none(frame.channel());
        let result = match frame {
            Frame::Heartbeat { channel: 0 } => Ok(()),
            Frame::Heartbeat { channel } => Err(Exception::connection(
                ReplyCode::UnexpectedFrame,
                format!("heartbeat frame on channel {channel}; heartbeats belong on channel 0"),
            )),
            Frame::Method { channel, payload } => match ToServer::decode(payload) {
                Ok(method) => {
                    origin = Origin::of(channel, &method);
                    self.method(client, context, origin, method, out)
                }
                Err(error) => {
                    origin = Origin::of_undecodable(channel, payload);
                    Err(Exception::connection(
                        error.reply_code(),
                        format!("{error}"),
                    ))
                }
            },
            Frame::Header { channel, payload } => {
                origin = self.content_origin(channel);
                self.content_header(client, context, channel, payload, out)
            }
            Frame::Body { channel, payload } => {
                origin = self.content_origin(channel);
                self.content_body(client, context, channel, payload, out)
            }
        };
        if let Err(exception) = result {
            self.fail(client, origin, exception, out);
        }
    }

    fn method(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        origin: Origin,
        method: ToServer<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        if !client.is_open() {
            self.handshake_method(client, context, origin, method, out)
        } else if origin.channel == 0 {
            self.connection_method(client, origin, method, out)
        } else {
            self.channel_method(client, context, origin, method, out)
        }
    }

    /// Handles a frame after `connection.close` was sent. Only `close` and `close-ok` have any
    /// effect (spec 1.4.2.6).
    fn closing_frame(&mut self, client: &mut Client, frame: Frame<'_>, out: &mut SessionOutput) {
        let Frame::Method {
            channel: 0,
            payload,
        } = frame
        else {
            return;
        };
        match ToServer::decode(payload) {
            Ok(ToServer::ConnectionCloseOk(_)) => client.abort(),
            Ok(ToServer::ConnectionClose(_)) => self.confirm_close(client, out),
            _ => {}
        }
    }

    fn connection_method(
        &mut self,
        client: &mut Client,
        origin: Origin,
        method: ToServer<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        match method {
            ToServer::ConnectionClose(_) => self.confirm_close(client, out),
            ToServer::ConnectionCloseOk(_) => client.abort(),
            ToServer::ClaimSync(_) => claim_sync(client, out)?,
            ToServer::ConnectionUpdateSecret(update) => {
                client.renew_token(update.new_secret, out);
                let ok = ToClient::ConnectionUpdateSecretOk(connection::UpdateSecretOk);
                self.expect(origin, Reply::Fixed(ok));
            }
            _ => {
                let text = "unexpected method in connection state running";
                return Err(Exception::connection(ReplyCode::ChannelError, text));
            }
        }
        Ok(())
    }
}
