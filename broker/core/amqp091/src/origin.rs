//! Identifies the client method that a reply or exception refers to.

use alloc::string::String;

use warren_amqp::spec::method_name;
use warren_amqp::{ReplyCode, ToServer};
use warren_session::Notice;

/// A method and its channel.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin {
    pub(crate) channel: u16,
    pub(crate) class_id: u16,
    pub(crate) method_id: u16,
}

impl Origin {
    /// An origin without a method, for content frames and server-initiated events.
    pub(crate) const fn none(channel: u16) -> Self {
        Self {
            channel,
            class_id: 0,
            method_id: 0,
        }
    }

    pub(crate) fn of(channel: u16, method: &ToServer<'_>) -> Self {
        let (class_id, method_id) = method.method_id();
        Self {
            channel,
            class_id,
            method_id,
        }
    }

    /// Recovers the class and method IDs, if present, from a method that failed to decode.
    pub(crate) fn of_undecodable(channel: u16, payload: &[u8]) -> Self {
        let Some(&[class1, class0, method1, method0]) = payload.first_chunk() else {
            return Self::none(channel);
        };
        let class_id = u16::from_be_bytes([class1, class0]);
        let method_id = u16::from_be_bytes([method1, method0]);
        Self {
            channel,
            class_id,
            method_id,
        }
    }

    /// Creates a log notice for a channel or connection that closes because of this method.
    pub(crate) fn notice(self, text: String, code: ReplyCode) -> Notice {
        let method = method_name(self.class_id, self.method_id).unwrap_or_default();
        Notice {
            text,
            cause: Some((method, code)),
        }
    }
}
