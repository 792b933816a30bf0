//! Decodes frames and dispatches their methods.

use alloc::format;

use warren_amqp::limits::FRAME_OVERHEAD;
use warren_amqp::{
    Frame, ReplyCode, ToClient, ToServer, connection, decode_frame, decode_whole_publish,
};
use warren_model::Exception;

use super::handshake::Handshake;
use super::origin::Origin;
use super::{Session, SessionContext, SessionOutput, State};

impl Session {
    /// Processes complete frames from `bytes` and returns the number of bytes consumed.
    ///
    /// Call this again with the remainder once more data arrives, or once the response that the
    /// session is waiting for has been handled. If `out` is full, drain its shard inputs first.
    pub fn receive(
        &mut self,
        context: &mut SessionContext<'_>,
        bytes: &[u8],
        out: &mut SessionOutput,
    ) -> usize {
        if self.is_open() && self.heartbeat.is_on() && !bytes.is_empty() {
            // RabbitMQ drops an unresponsive connection after slightly more than two heartbeat
            // intervals.
            self.deadline = self.heartbeat.timeout_after(context.now);
        }
        out.reserve(bytes.len());
        let mut taken = 0;
        while self.is_reading() && !out.is_full() {
            let rest = &bytes[taken..];
            let step = match self.state {
                State::Opening(Handshake::Header) => self.protocol_header(rest, out),
                State::Running => match self.next_publish(context, rest, out) {
                    Some(bytes) => bytes,
                    None => self.next_frame(context, rest, out),
                },
                State::Opening(_) | State::Closing | State::Closed | State::Left => {
                    self.next_frame(context, rest, out)
                }
            };
            out.routing_cost += self.routes.take_routing_cost();
            match step {
                0 => break,
                bytes => taken += bytes,
            }
        }
        self.routes.release_buffer();
        taken
    }

    /// Fast path: handles a complete publish at the start of `bytes` and returns its length.
    /// Returns `None` to fall back to frame-by-frame handling.
    #[inline]
    fn next_publish(
        &mut self,
        context: &mut SessionContext<'_>,
        bytes: &[u8],
        out: &mut SessionOutput,
    ) -> Option<usize> {
        let (publish, len) = decode_whole_publish(bytes, self.frame_max + FRAME_OVERHEAD)?;
        self.whole_publish(&publish, context, out).then_some(len)
    }

    /// Handles the frame at the start of `bytes` and returns its length. Returns 0 if it is
    /// incomplete, invalid or postponed.
    fn next_frame(
        &mut self,
        context: &mut SessionContext<'_>,
        bytes: &[u8],
        out: &mut SessionOutput,
    ) -> usize {
        // RabbitMQ applies frame-max to the payload only, excluding the eight bytes of framing.
        match decode_frame(bytes, self.frame_max + FRAME_OVERHEAD) {
            Ok(None) => 0,
            Ok(Some((frame, len))) => {
                self.frame(context, frame, out);
                if self.is_blocked() {
                    return 0;
                }
                // This frame may have been blocked on storage quota, even if its channel has since
                // closed.
                self.notify_unblocked(out);
                len
            }
            Err(_) if matches!(self.state, State::Closing) => {
                self.state = State::Closed;
                0
            }
            Err(error) => {
                let exception = Exception::connection(error.reply_code(), format!("{error}"));
                self.fail(Origin::none(0), exception, out);
                0
            }
        }
    }

    #[inline(always)]
    fn frame(
        &mut self,
        context: &mut SessionContext<'_>,
        frame: Frame<'_>,
        out: &mut SessionOutput,
    ) {
        if matches!(self.state, State::Closing) {
            return self.closing_frame(frame, out);
        }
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
                    self.method(context, origin, method, out)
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
                self.content_header(channel, payload, context, out)
            }
            Frame::Body { channel, payload } => {
                origin = self.content_origin(channel);
                self.content_body(channel, payload, context, out)
            }
        };
        if let Err(exception) = result {
            self.fail(origin, exception, out);
        }
    }

    fn method(
        &mut self,
        context: &mut SessionContext<'_>,
        origin: Origin,
        method: ToServer<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        match self.state {
            State::Opening(_) => self.handshake_method(context, origin, method, out),
            State::Running if origin.channel == 0 => self.connection_method(origin, method, out),
            State::Running => self.channel_method(context, origin, method, out),
            State::Closing | State::Closed | State::Left => Ok(()),
        }
    }

    /// Handles a frame after `connection.close` was sent. Only `close` and `close-ok` have any
    /// effect (spec 1.4.2.6).
    fn closing_frame(&mut self, frame: Frame<'_>, out: &mut SessionOutput) {
        let Frame::Method {
            channel: 0,
            payload,
        } = frame
        else {
            return;
        };
        match ToServer::decode(payload) {
            Ok(ToServer::ConnectionCloseOk(_)) => self.state = State::Closed,
            Ok(ToServer::ConnectionClose(_)) => self.finish_close(out),
            _ => {}
        }
    }

    fn connection_method(
        &mut self,
        origin: Origin,
        method: ToServer<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        match method {
            ToServer::ConnectionClose(_) => {
                let close_ok = ToClient::ConnectionCloseOk(connection::CloseOk);
                self.end_connection(&close_ok, State::Left, out);
                Ok(())
            }
            ToServer::ConnectionCloseOk(_) => {
                self.state = State::Closed;
                Ok(())
            }
            ToServer::ClaimSync(_) => self.claim_sync(out),
            ToServer::ConnectionUpdateSecret(update) => {
                self.update_secret(origin, &update, out);
                Ok(())
            }
            _ => Err(Exception::connection(
                ReplyCode::ChannelError,
                "unexpected method in connection state running",
            )),
        }
    }
}
