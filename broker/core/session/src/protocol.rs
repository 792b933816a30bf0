//! The interface that a wire protocol implements, and the events that it receives from the [`Client`].

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_amqp::ReplyCode;
use warren_model::header::for_delivery;
use warren_model::{ClaimToken, Exception, Message};
use warren_queue::Delivery;

use crate::{Client, Confirm, SessionContext, SessionOutput};

/// A wire protocol: translates between frames and the [`Client`].
///
/// The [`Session`](crate::Session) decides when to read, so a protocol needs no rules for alarms, quotas, timeouts or
/// statistics. It writes its frames to [`SessionOutput::frames`].
pub trait Protocol {
    /// Handles the frame at the start of `bytes` and returns its length, or 0 if it is incomplete or invalid.
    ///
    /// If a call on `client` blocks the connection, the frame stays unread and is passed again later. Make those calls
    /// before changing any state.
    fn receive(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        bytes: &[u8],
        out: &mut SessionOutput,
    ) -> usize;

    /// Appends the frames of a delivery to `frames`.
    fn deliver(&mut self, message: &OutgoingMessage<'_>, frames: &mut Vec<u8>);

    /// Tells the peer about an event, if the protocol has a way to.
    fn handle(&mut self, client: &mut Client, event: ClientEvent, out: &mut SessionOutput);
}

/// A message for a consumer. The [`Client`] has already counted it as delivered.
#[derive(Debug, Clone, Copy)]
pub struct OutgoingMessage<'a> {
    /// The consumer's channel.
    pub channel: u16,
    /// The consumer's tag.
    pub consumer_tag: &'a str,
    /// Identifies the delivery in [`Client::settle`]. Each channel counts from 1.
    pub delivery_tag: u64,
    /// Whether a client may have received the message before.
    pub redelivered: bool,
    /// Number of failed deliveries, if the queue counts them.
    pub delivery_count: u32,
    /// Offset of the message in its stream.
    pub offset: Option<u64>,
    /// The token and sequence number with which the client can resume this delivery after a reconnect.
    pub resume: Option<(ClaimToken, u64)>,
    /// The message as published.
    pub message: &'a Message,
}

impl OutgoingMessage<'_> {
    /// Returns the content header, with the delivery count and stream offset added to its headers.
    #[inline]
    pub fn header(&self) -> Cow<'_, [u8]> {
        for_delivery(self.message.header(), self.delivery_count, self.offset)
    }
}

/// Something that the peer may need to know.
#[derive(Debug)]
pub enum ClientEvent {
    /// The result of the last request. A request gets no answer if its channel or the connection closes first.
    Answer(Result<Answer, Exception>),
    /// Publishes on a channel were confirmed or refused.
    Confirm(u16, Confirm),
    /// A mandatory message on a channel was unroutable. Its confirm follows.
    Returned(u16, Box<Message>),
    /// The broker has removed a consumer.
    Cancelled {
        /// The consumer's channel.
        channel: u16,
        /// The consumer's tag.
        tag: Arc<str>,
        /// Why it was removed.
        reason: CancelReason,
    },
    /// Messages from [`Client::get`] on this channel weren't settled in time, and have been requeued.
    GetTimedOut(u16),
    /// The result of a resume request. For a consumer, [`Answer::Subscribed`] follows.
    Resumed(u16, Box<Resumed>),
    /// The settlements before [`Client::sync`] are committed.
    Synced,
    /// The session has stopped reading because of a resource alarm or a storage quota.
    Blocked(&'static str),
    /// The session reads again.
    Unblocked,
    /// It's time to send a heartbeat.
    Heartbeat,
    /// The broker wants to end the connection. Respond by calling [`Client::close`].
    Close(ReplyCode, String),
    /// All channels are gone, because the connection is ending. Drop any state that belongs to them.
    Detached,
    /// A close that returned [`Poll::Pending`](core::task::Poll::Pending) has finished, so its last frame can be sent.
    Closed,
}

/// The result of a successful request.
#[derive(Debug)]
pub enum Answer {
    /// The request has no other result.
    Done,
    /// Answers [`Client::declare_queue`].
    Queue {
        /// The queue's name, which the broker may have generated.
        name: Arc<str>,
        /// Number of ready messages.
        ready: u64,
        /// Number of consumers.
        consumers: u64,
    },
    /// Answers [`Client::delete_queue`] and [`Client::purge`] with the number of deleted messages.
    Deleted(u64),
    /// Answers [`Client::subscribe`]. Deliveries follow.
    Subscribed {
        /// The consumer's tag, which the broker may have generated.
        tag: Arc<str>,
        /// Set if the client can resume the consumer after a reconnect.
        token: Option<ClaimToken>,
    },
    /// Answers [`Client::get`]. `None` if the queue is empty.
    Got(Option<Box<Fetched>>),
}

/// A message from [`Client::get`].
#[derive(Debug)]
pub struct Fetched {
    /// The message.
    pub delivery: Delivery,
    /// Identifies the delivery in [`Client::settle`].
    pub delivery_tag: u64,
    /// Number of messages that remain ready in the queue.
    pub ready: u64,
    /// The token and sequence number with which the client can resume this delivery after a reconnect.
    pub resume: Option<(ClaimToken, u64)>,
}

/// Why the broker removed a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CancelReason {
    /// Its queue was deleted.
    QueueDeleted,
    /// The client's renewed credentials don't allow reading from the queue.
    PermissionRevoked,
    /// It didn't settle a message in time. Its messages have been requeued.
    TimedOut,
}

/// The messages that a client still holds after a reconnect.
#[derive(Debug)]
pub struct Resumed {
    /// The token to present the next time, or [`ClaimToken::NONE`] if nothing could be resumed.
    pub token: ClaimToken,
    /// Delivery tag of the first granted message. The others follow without gaps.
    pub first_tag: u64,
    /// For each requested message, whether the client still holds it.
    pub granted: Vec<bool>,
}
