//! `basic.publish`: assembles a message from its frames, and reports the result to the publisher.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use warren_amqp::delivery::{Content, encode_return};
use warren_amqp::limits::FRAME_OVERHEAD;
use warren_amqp::{ReplyCode, ToClient, basic, decode_whole_publish};
use warren_model::{Exception, Message};
use warren_session::{
    Admission, ChannelState, Client, Confirm, Progress, PublishedMessage, SessionContext,
    SessionOutput,
};

use crate::origin::Origin;
use crate::{Amqp091, send};

/// A message that is being received. A body in a single frame needs no buffer.
#[derive(Debug)]
pub(crate) struct Assembly {
    address: Address,
    expected: ExpectedFrame,
    admission: Admission,
    header: Vec<u8>,
    body: Vec<u8>,
}

/// The fields of `basic.publish`.
#[derive(Debug)]
struct Address {
    channel: u16,
    exchange: String,
    routing_key: Vec<u8>,
    mandatory: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedFrame {
    Header,
    /// A body frame. Holds the number of body bytes still expected.
    Body(u64),
}

impl Address {
    fn message<'a>(&'a self, header: &'a [u8], body: &'a [u8]) -> PublishedMessage<'a> {
        PublishedMessage {
            channel: self.channel,
            mandatory: self.mandatory,
            exchange: self.exchange.as_bytes(),
            routing_key: &self.routing_key,
            header,
            body,
        }
    }
}

impl Assembly {
    /// Returns the error for an unexpected frame.
    #[cold]
    pub(crate) fn interrupted(&self) -> Exception {
        let text = match self.expected {
            ExpectedFrame::Header => {
                "expected content header for class 60, got non content header frame instead"
            }
            ExpectedFrame::Body(_) => "expected content body, got non content body frame instead",
        };
        Exception::connection(ReplyCode::UnexpectedFrame, text)
    }
}

impl Amqp091 {
    /// Fast path for the common case in which all frames of a publish are at the start of `bytes`. Returns their length,
    /// or `None`, with no side effects, if the frames must be handled one by one, for example to report an error.
    #[inline]
    pub(crate) fn whole_publish(
        &self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        bytes: &[u8],
        out: &mut SessionOutput,
    ) -> Option<usize> {
        let (publish, len) = decode_whole_publish(bytes, self.frame_max + FRAME_OVERHEAD)?;
        if self.assembly_of(publish.channel).is_some() || !client.accepts_publish(publish.channel) {
            return None;
        }
        let message = PublishedMessage {
            channel: publish.channel,
            mandatory: publish.mandatory,
            exchange: publish.exchange,
            routing_key: publish.routing_key,
            header: publish.header_payload,
            body: publish.body,
        };
        client.publish(&message, context, out).ok()?;
        Some(len)
    }

    /// Returns the channel's message in progress. Usually no channel has one, which saves the lookup.
    #[inline]
    pub(crate) fn assembly_of(&self, number: u16) -> Option<&Assembly> {
        if self.assemblies.is_empty() {
            return None;
        }
        self.assemblies.get(number)
    }

    pub(crate) fn basic_publish(
        &mut self,
        client: &mut Client,
        number: u16,
        publish: &basic::Publish<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        if !client.may_publish(out) {
            return Ok(());
        }
        if publish.immediate {
            let text = "immediate=true";
            return Err(Exception::connection(ReplyCode::NotImplemented, text));
        }
        let assembly = Assembly {
            address: Address {
                channel: number,
                exchange: publish.exchange.to_string(),
                routing_key: publish.routing_key.to_vec(),
                mandatory: publish.mandatory,
            },
            expected: ExpectedFrame::Header,
            admission: Admission::default(),
            header: Vec::new(),
            body: Vec::new(),
        };
        self.assemblies.insert(number, assembly);
        Ok(())
    }

    /// Returns the origin to report for an error in a content frame.
    pub(crate) fn content_origin(&self, number: u16) -> Origin {
        if !self.assemblies.contains(number) {
            return Origin::none(number);
        }
        let (class_id, method_id) = basic::Publish::ID;
        Origin {
            channel: number,
            class_id,
            method_id,
        }
    }

    pub(crate) fn content_header(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        number: u16,
        payload: &[u8],
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let Some(assembly) = self.assemblies.get_mut(number) else {
            return unexpected_content(client, number);
        };
        if assembly.expected != ExpectedFrame::Header {
            return Err(assembly.interrupted());
        }
        let body_size = client.body_size(payload)?;
        let progress = Progress {
            received: 0,
            missing: body_size,
            frame: payload.len() as u64,
        };
        let message = assembly.address.message(payload, &[]);
        let admission = &mut assembly.admission;
        if !client.admit(admission, message, progress, context, out) {
            return Ok(());
        }
        if body_size == 0 {
            assembly.header = payload.to_vec();
            return self.last_frame_arrived(client, context, number, &[], out);
        }
        assembly.expected = ExpectedFrame::Body(body_size);
        client.buffer(number, admission, &mut assembly.header, payload, 0)
    }

    pub(crate) fn content_body(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        number: u16,
        payload: &[u8],
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let Some(assembly) = self.assemblies.get_mut(number) else {
            return unexpected_content(client, number);
        };
        let ExpectedFrame::Body(missing) = assembly.expected else {
            return Err(assembly.interrupted());
        };
        let progress = Progress {
            received: assembly.body.len() as u64,
            missing,
            frame: payload.len() as u64,
        };
        let message = assembly.address.message(&assembly.header, &[]);
        let admission = &mut assembly.admission;
        if !client.admit(admission, message, progress, context, out) {
            return Ok(());
        }
        match missing.checked_sub(progress.frame) {
            Some(0) => self.last_frame_arrived(client, context, number, payload, out),
            Some(missing) => {
                assembly.expected = ExpectedFrame::Body(missing);
                client.buffer(number, admission, &mut assembly.body, payload, missing)
            }
            None => {
                let text = "content body frame exceeds remaining content size";
                Err(Exception::connection(ReplyCode::FrameError, text))
            }
        }
    }

    /// Publishes the channel's message, whose body ends with `rest`.
    fn last_frame_arrived(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        number: u16,
        rest: &[u8],
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let removed = self.assemblies.remove(number);
        let mut assembly = removed.expect("the caller has found the message");
        // A body in a single frame is not copied here.
        let body = if assembly.body.is_empty() {
            rest
        } else {
            assembly.body.extend_from_slice(rest);
            &assembly.body
        };
        let message = assembly.address.message(&assembly.header, body);
        client.publish_admitted(assembly.admission, message, context, out)
    }

    /// Sends `basic.return` with its content.
    pub(crate) fn send_return(&self, channel: u16, message: &Message, out: &mut SessionOutput) {
        let method = basic::Return {
            reply_code: ReplyCode::NoRoute.code(),
            reply_text: ReplyCode::NoRoute.name(),
            exchange: message.exchange(),
            routing_key: message.short_routing_key(),
        };
        let content = Content {
            header_payload: message.header(),
            body: message.body(),
        };
        encode_return(channel, &method, content, self.frame_max, &mut out.frames);
    }
}

/// Handles content without a `basic.publish`. A closing channel ignores it, because the publish may have caused the close.
#[cold]
fn unexpected_content(client: &Client, number: u16) -> Result<(), Exception> {
    if client.channel_state(number) == Some(ChannelState::Closing) {
        return Ok(());
    }
    let text = "expected method frame, got non method frame instead";
    Err(Exception::connection(ReplyCode::UnexpectedFrame, text))
}

/// Sends one `basic.ack` or `basic.nack` for a run of publishes.
pub(crate) fn send_confirm(channel: u16, confirm: Confirm, out: &mut SessionOutput) {
    let delivery_tag = confirm.last;
    let multiple = confirm.count > 1;
    let method = if confirm.refused {
        ToClient::BasicNack(basic::Nack {
            delivery_tag,
            multiple,
            requeue: false,
        })
    } else {
        ToClient::BasicAck(basic::Ack {
            delivery_tag,
            multiple,
        })
    };
    send(channel, &method, out);
}
