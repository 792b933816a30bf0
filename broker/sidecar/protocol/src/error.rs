//! Errors that close a channel or a connection.

use alloc::string::{String, ToString};

use warren_amqp::frame::FrameError;
use warren_amqp::{DecodeError, ReplyCode, TableError, channel, connection};

/// An AMQP error: a reply code, and a text to log or send to the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) code: ReplyCode,
    pub(crate) text: String,
    /// Class and method ID of the method that caused the error, or zeros.
    pub(crate) method_id: (u16, u16),
}

impl Refusal {
    pub(crate) fn new(code: ReplyCode, text: impl Into<String>) -> Self {
        Self {
            code,
            text: text.into(),
            method_id: (0, 0),
        }
    }

    /// Sets the method that caused the error.
    pub(crate) fn caused_by(self, method_id: (u16, u16)) -> Self {
        Self { method_id, ..self }
    }

    /// Returns the reply text for `connection.close` or `channel.close`, prefixed with the code's
    /// name as in RabbitMQ.
    pub(crate) fn reply_text(&self) -> String {
        alloc::format!("{} - {}", self.code, self.text)
    }

    /// Returns `channel.close` for this error. `reply_text` is from [`Self::reply_text`].
    pub(crate) fn channel_close<'a>(&self, reply_text: &'a str) -> channel::Close<'a> {
        channel::Close {
            reply_code: self.code.code(),
            reply_text,
            class_id: self.method_id.0,
            method_id: self.method_id.1,
        }
    }

    /// Returns `connection.close` for this error. `reply_text` is from [`Self::reply_text`].
    pub(crate) fn connection_close<'a>(&self, reply_text: &'a str) -> connection::Close<'a> {
        connection::Close {
            reply_code: self.code.code(),
            reply_text,
            class_id: self.method_id.0,
            method_id: self.method_id.1,
        }
    }
}

/// `channel.close` without an error.
pub(crate) const REGULAR_CLOSE: channel::Close<'static> = channel::Close {
    reply_code: ReplyCode::ReplySuccess.code(),
    reply_text: "",
    class_id: 0,
    method_id: 0,
};

/// Returns the error for a frame on a channel that the application has not opened.
pub(crate) fn channel_not_open(number: u16) -> Refusal {
    let text = alloc::format!("expected 'channel.open' on channel {number}");
    Refusal::new(ReplyCode::ChannelError, text)
}

impl From<FrameError> for Refusal {
    fn from(error: FrameError) -> Self {
        Self::new(error.reply_code(), error.to_string())
    }
}

impl From<DecodeError> for Refusal {
    fn from(error: DecodeError) -> Self {
        Self::new(error.reply_code(), error.to_string())
    }
}

impl From<TableError> for Refusal {
    fn from(error: TableError) -> Self {
        Self::new(error.reply_code(), error.to_string())
    }
}
