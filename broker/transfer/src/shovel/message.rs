//! A message that a shovel keeps until the destination has confirmed it.

use warren_amqp::{Frame, Header, ToServer, basic, content, decode_frame};

use super::definition::{AckMode, Place};
use super::message_changes::MessageChanges;
use crate::amqp_client::{CHANNEL, ClientError, FRAME_MAX};
use crate::limits::SHOVEL_WRITE_BYTES;

/// The settings for publishes to the destination.
#[derive(Debug)]
pub(super) struct Publishing {
    pub(super) place: Place,
    /// See [`super::definition::Destination::keeps_addresses`].
    pub(super) keeps_addresses: bool,
    pub(super) changes: MessageChanges,
    pub(super) ack_mode: AckMode,
}

/// A delivery of the source.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) delivery_tag: u64,
    /// The destination may have this message already.
    pub(super) is_redelivered: bool,
    /// The header `x-stream-offset`.
    pub(super) offset: Option<i64>,
    /// The frame `basic.publish`.
    method: Vec<u8>,
    /// The payload of the header frame, followed by the body.
    content: Vec<u8>,
    /// Lengths of header and body in bytes. `None`: the header has not arrived.
    lengths: Option<(usize, usize)>,
}

impl Message {
    /// Returns a message without header and body.
    pub(super) fn new(deliver: &basic::Deliver<'_>, publishing: &Publishing) -> Self {
        let (exchange, routing_key) = match &publishing.place {
            Place::Queue { .. } if publishing.keeps_addresses => {
                (deliver.exchange, deliver.routing_key)
            }
            Place::Queue { name, .. } => ("", name.as_bytes()),
            Place::Exchange { name, key } => (
                name.as_deref().unwrap_or(deliver.exchange),
                key.as_deref().map_or(deliver.routing_key, str::as_bytes),
            ),
        };
        let publish = ToServer::BasicPublish(basic::Publish {
            exchange,
            routing_key,
            // Without its queue, the destination would drop the message.
            mandatory: matches!(publishing.place, Place::Queue { .. }),
            immediate: false,
        });
        let mut method =
            Vec::with_capacity(PUBLISH_FRAME_BYTES + exchange.len() + routing_key.len());
        publish.encode(CHANNEL, &mut method);
        Self {
            delivery_tag: deliver.delivery_tag,
            is_redelivered: deliver.redelivered,
            offset: None,
            method,
            content: Vec::new(),
            lengths: None,
        }
    }

    /// Adds the payload of the header frame, and allocates the body.
    ///
    /// # Errors
    /// The header is invalid, or the message has one already.
    pub(super) fn add_header(&mut self, payload: &[u8]) -> Result<(), ClientError> {
        let header = Header::decode(payload)?;
        let has_header = self.lengths.is_some();
        if has_header {
            return Err(ClientError::Malformed);
        }
        let body = usize::try_from(header.body_size).map_err(|_| ClientError::Malformed)?;
        self.lengths = Some((payload.len(), body));
        self.content.reserve_exact(payload.len() + body);
        self.content.extend_from_slice(payload);
        Ok(())
    }

    /// Adds the payload of a body frame.
    ///
    /// # Errors
    /// The header is missing, or has announced a shorter body.
    pub(super) fn add_body(&mut self, payload: &[u8]) -> Result<(), ClientError> {
        let Some(missing) = self.missing_bytes() else {
            return Err(ClientError::Malformed);
        };
        if payload.len() > missing {
            return Err(ClientError::Malformed);
        }
        self.content.extend_from_slice(payload);
        Ok(())
    }

    /// Returns the bytes of the body that have not arrived. `None`: the header is missing.
    pub(super) fn missing_bytes(&self) -> Option<usize> {
        let (header, body) = self.lengths?;
        Some(body - (self.content.len() - header))
    }

    /// Returns the memory of the message in bytes, including the part of the body that has not arrived.
    pub(super) fn memory_bytes(&self) -> usize {
        // The list that holds the message may be half empty.
        2 * size_of::<Self>() + self.method.capacity() + self.content.capacity()
    }

    /// Returns the address at the destination, the payload of the header frame, and the body of a complete message.
    pub(super) fn parts(&self) -> Result<(basic::Publish<'_>, &[u8], &[u8]), ClientError> {
        let (header, _) = self.lengths.ok_or(ClientError::Malformed)?;
        let (header, body) = self.content.split_at(header);
        if let Ok(Some((Frame::Method { payload, .. }, _))) = decode_frame(&self.method, FRAME_MAX)
            && let ToServer::BasicPublish(address) = ToServer::decode(payload)?
        {
            return Ok((address, header, body));
        }
        Err(ClientError::Malformed)
    }

    /// Appends the method and the header that publish the complete message.
    ///
    /// # Errors
    /// The properties are invalid.
    pub(super) fn encode_head(
        &self,
        changes: &MessageChanges,
        out: &mut Vec<u8>,
    ) -> Result<(), ClientError> {
        let (header, _) = self.lengths.ok_or(ClientError::Malformed)?;
        out.extend_from_slice(&self.method);
        changes.encode(&self.content[..header], self.is_redelivered, out)
    }

    /// Appends the frames for up to [`SHOVEL_WRITE_BYTES`] of the body, from `offset` on. Returns the offset of the next part,
    /// or `None` after the last one.
    pub(super) fn encode_body(
        &self,
        offset: usize,
        frame_max: u32,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let (header, length) = self.lengths?;
        let end = length.min(offset + SHOVEL_WRITE_BYTES);
        let part = &self.content[header + offset..header + end];
        content::encode_body_frames(CHANNEL, part, frame_max, out);
        (end < length).then_some(end)
    }
}

/// Length of the frame `basic.publish` without its two names.
const PUBLISH_FRAME_BYTES: usize = 17;
