//! Frames and messages that a client has received.

use std::string::String;
use std::vec;
use std::vec::Vec;

use warren_amqp::{BasicProperties, ToClient, basic, channel, connection};

/// A frame from the broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SentFrame {
    pub(crate) channel: u16,
    pub(super) kind: Kind,
    pub(super) payload: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Method,
    Header,
    Body,
    Heartbeat,
}

/// A message from `basic.deliver`, `basic.get-ok` or `basic.return`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) tag: u64,
    pub(crate) redelivered: bool,
    pub(crate) body: String,
}

impl SentFrame {
    pub(crate) fn method(&self) -> ToClient<'_> {
        assert_eq!(self.kind, Kind::Method, "{self:?}");
        ToClient::decode(&self.payload).expect("the broker sends valid methods")
    }

    /// Returns the payload of a content header.
    pub(crate) fn content_header(&self) -> Option<&[u8]> {
        (self.kind == Kind::Header).then_some(&*self.payload)
    }

    pub(crate) fn properties(&self) -> BasicProperties<'_> {
        assert_eq!(self.kind, Kind::Header, "{self:?}");
        let header =
            warren_amqp::Header::decode(&self.payload).expect("the broker sends valid headers");
        BasicProperties::decode(header.properties).expect("the broker sends valid properties")
    }

    pub(crate) fn is_heartbeat(&self) -> bool {
        self.kind == Kind::Heartbeat
    }

    /// Asserts that the frame closes its channel. The last argument is the id of the failed method.
    #[track_caller]
    pub(crate) fn closes_channel(&self, code: u16, text: &str, (class_id, method_id): (u16, u16)) {
        let expected = channel::Close {
            reply_code: code,
            reply_text: text,
            class_id,
            method_id,
        };
        assert_eq!(self.method(), ToClient::ChannelClose(expected));
    }

    /// Asserts that the frame closes the connection. The last argument is the id of the failed
    /// method.
    #[track_caller]
    pub(crate) fn closes_connection(
        &self,
        code: u16,
        text: &str,
        (class_id, method_id): (u16, u16),
    ) {
        let expected = connection::Close {
            reply_code: code,
            reply_text: text,
            class_id,
            method_id,
        };
        assert_eq!(
            (self.channel, self.method()),
            (0, ToClient::ConnectionClose(expected))
        );
    }
}

/// Assembles messages from their frames and ignores other methods.
pub(crate) fn messages(received: &[SentFrame]) -> Vec<Message> {
    let mut messages: Vec<Message> = vec![];
    for sent_frame in received {
        match sent_frame.kind {
            Kind::Method => match sent_frame.method() {
                ToClient::BasicDeliver(basic::Deliver {
                    delivery_tag: tag,
                    redelivered,
                    ..
                })
                | ToClient::BasicGetOk(basic::GetOk {
                    delivery_tag: tag,
                    redelivered,
                    ..
                }) => {
                    messages.push(Message {
                        tag,
                        redelivered,
                        body: String::new(),
                    });
                }
                ToClient::BasicReturn(_) => messages.push(Message {
                    tag: 0,
                    redelivered: false,
                    body: String::new(),
                }),
                _ => {}
            },
            Kind::Body => {
                let message = messages.last_mut().expect("a body follows its method");
                message.body.push_str(
                    core::str::from_utf8(&sent_frame.payload).expect("test bodies are UTF-8"),
                );
            }
            Kind::Header | Kind::Heartbeat => {}
        }
    }
    messages
}

pub(crate) fn bodies(messages: &[Message]) -> Vec<&str> {
    messages
        .iter()
        .map(|message| message.body.as_str())
        .collect()
}
