//! `channel.close` and `connection.close`, in both directions.

use alloc::format;
use alloc::string::String;
use core::task::Poll;

use warren_amqp::limits::SHORT_STRING_MAX;
use warren_amqp::{ReplyCode, ToClient, channel, connection};
use warren_model::Exception;
use warren_session::{Client, SessionOutput};

use crate::origin::Origin;
use crate::{Amqp091, send};

impl Amqp091 {
    /// Closes the channel or the connection in response to a client error.
    pub(crate) fn fail(
        &mut self,
        client: &mut Client,
        origin: Origin,
        exception: Exception,
        out: &mut SessionOutput,
    ) {
        match exception {
            Exception::Channel { code, text } if client.channel_state(origin.channel).is_some() => {
                self.close_channel(client, origin, code, &text, out);
            }
            Exception::Channel { code, text } | Exception::Connection { code, text } => {
                self.close(client, origin, code, &text, out);
            }
        }
    }

    /// Sends `channel.close`. The client can reuse the channel number after its `channel.close-ok`.
    pub(crate) fn close_channel(
        &mut self,
        client: &mut Client,
        origin: Origin,
        code: ReplyCode,
        text: &str,
        out: &mut SessionOutput,
    ) {
        let text = reply_text(code, text);
        out.notices
            .push(origin.notice(format!("channel {} closed: {text}", origin.channel), code));
        let close = channel::Close {
            reply_code: code.code(),
            reply_text: &text,
            class_id: origin.class_id,
            method_id: origin.method_id,
        };
        self.end_channel(client, origin.channel, &ToClient::ChannelClose(close), out);
    }

    /// Closes a channel, with `last` as its final frame.
    pub(crate) fn end_channel(
        &mut self,
        client: &mut Client,
        number: u16,
        last: &ToClient<'_>,
        out: &mut SessionOutput,
    ) {
        self.assemblies.remove(number);
        let closed = client.close_channel(number, out);
        self.send_last(closed, number, last, out);
    }

    /// Sends `connection.close`. From then on, everything but the reply is ignored.
    pub(crate) fn close(
        &mut self,
        client: &mut Client,
        origin: Origin,
        code: ReplyCode,
        text: &str,
        out: &mut SessionOutput,
    ) {
        let text = reply_text(code, text);
        out.notices
            .push(origin.notice(format!("connection closed: {text}"), code));
        let close = connection::Close {
            reply_code: code.code(),
            reply_text: &text,
            class_id: origin.class_id,
            method_id: origin.method_id,
        };
        let closed = client.close(out);
        self.send_last(closed, 0, &ToClient::ConnectionClose(close), out);
    }

    /// Answers the client's `connection.close`.
    pub(crate) fn confirm_close(&mut self, client: &mut Client, out: &mut SessionOutput) {
        let closed = client.leave(out);
        let close_ok = ToClient::ConnectionCloseOk(connection::CloseOk);
        self.send_last(closed, 0, &close_ok, out);
    }

    /// Sends the final frame of a channel or the connection, or holds it back until the close has finished.
    fn send_last(
        &mut self,
        closed: Poll<()>,
        channel: u16,
        last: &ToClient<'_>,
        out: &mut SessionOutput,
    ) {
        match closed {
            Poll::Ready(()) => send(channel, last, out),
            Poll::Pending => {
                // The connection's frame replaces that of a channel that was still closing.
                self.last_frame.clear();
                last.encode(channel, &mut self.last_frame);
            }
        }
    }
}

/// Formats a reply text such as `NOT_FOUND - no queue …`. As in RabbitMQ, text that doesn't fit a
/// short string is truncated with three dots.
fn reply_text(code: ReplyCode, text: &str) -> String {
    const DOTS: &str = "...";
    let mut text = format!("{} - {text}", code.name());
    if text.len() > SHORT_STRING_MAX {
        text.truncate(text.floor_char_boundary(SHORT_STRING_MAX - DOTS.len()));
        text.push_str(DOTS);
    }
    text
}
