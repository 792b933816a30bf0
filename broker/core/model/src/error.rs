//! Errors that close a channel or a connection.

use alloc::string::String;

use warren_amqp::ReplyCode;

/// An AMQP 0-9-1 exception (spec 1.5.2.5 and 1.4.2.6).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Exception {
    /// Closes the channel. Example: `queue.declare` with `passive` for an unknown queue, 404.
    #[error("channel exception {code:?}: {text}")]
    Channel {
        /// Reply code of `channel.close`.
        code: ReplyCode,
        /// Reply text, without the reply code's name. Identical to RabbitMQ's wherever clients
        /// match on it.
        text: String,
    },
    /// Closes the connection. Example: a frame longer than the negotiated frame-max, 501.
    #[error("connection exception {code:?}: {text}")]
    Connection {
        /// Reply code of `connection.close`.
        code: ReplyCode,
        /// Reply text, without the reply code's name.
        text: String,
    },
}

impl Exception {
    /// Creates a channel exception.
    pub fn channel(code: ReplyCode, text: impl Into<String>) -> Self {
        Self::Channel {
            code,
            text: text.into(),
        }
    }

    /// Creates a connection exception.
    pub fn connection(code: ReplyCode, text: impl Into<String>) -> Self {
        Self::Connection {
            code,
            text: text.into(),
        }
    }
}
