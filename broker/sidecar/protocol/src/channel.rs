//! Per-channel state: what the sidecar must remember to reopen an application's channel on a new
//! broker connection.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter::once;

use bytes::Bytes;
use warren_amqp::{ToServer, basic, channel};

use crate::claims::Claims;
use crate::content::Assembly;
use crate::declarations::decode;
use crate::error::Refusal;
use crate::limits::{ENTRY_BYTES, UNCONFIRMED_PUBLISHES};

/// State of an application's channel, which survives reconnects to the broker.
#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) state: ChannelState,
    /// Publisher ID. The broker uses it, along with the publish numbers, to deduplicate replayed
    /// publishes.
    pub(crate) publisher: u128,
    /// Unconfirmed publishes, oldest first.
    pub(crate) publishes: VecDeque<Publish>,
    /// Number of the first entry in `publishes`, or of the next publish if there is none. Numbering
    /// starts at 1.
    pub(crate) first_publish: u64,
    /// Offset from the confirm tags on the current broker connection to publish numbers.
    pub(crate) before_reconnect: u64,
    /// Number of the first publish after the application enabled publisher confirms.
    pub(crate) confirms_from: Option<u64>,
    /// Requests awaiting a reply, oldest first.
    pub(crate) requests: VecDeque<Request>,
    pub(crate) mode: Mode,
    /// Set once the broker has acknowledged `confirm.select`.
    pub(crate) is_confirming: bool,
    /// Error to close the application's channel with once the last confirm has arrived.
    pub(crate) refusal: Option<Refusal>,
    pub(crate) consumers: BTreeMap<String, Consumer>,
    /// Prefetch limit for new consumers.
    pub(crate) prefetch: u16,
    /// Channel-wide prefetch limit.
    pub(crate) channel_prefetch: u16,
    /// The most recently declared queue, which an empty queue name refers to.
    pub(crate) last_queue: Option<String>,
    /// Number of `queue.declare` requests awaiting a reply.
    pub(crate) declaring: usize,
    /// Highest delivery tag issued on earlier broker connections. It is added to the broker's tags
    /// so that the application sees one increasing sequence.
    pub(crate) lost_tags: u64,
    /// Highest delivery tag that the application has received.
    pub(crate) last_tag: u64,
    pub(crate) claims: Claims,
    /// Set once `channel.close` has been added to `requests`.
    pub(crate) is_close_requested: bool,
    /// A partially received message from the application.
    pub(crate) publish: Option<Assembly>,
    /// A partially received message from the broker.
    pub(crate) delivery: Option<Assembly>,
}

/// Lifecycle of a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChannelState {
    /// An internal channel, invisible to the application, on which the sidecar restores
    /// declarations.
    Restoring,
    /// Waiting for `channel.open-ok`.
    Opening,
    Open,
    /// The channel is closing. `channel.close` is held back until the broker has confirmed all
    /// publishes and committed all settlements.
    Closing,
    /// The sidecar has sent `channel.close` to the application and is waiting for
    /// `channel.close-ok`.
    Refused {
        /// Set if the broker initiated the close, and so expects a `channel.close-ok` too.
        broker_waits: bool,
    },
}

/// How a channel's publishes are made reliable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Nothing has been published yet, and neither confirms nor transactions are enabled.
    Undecided,
    /// The broker confirms publishes, whether or not the application asked for confirms.
    Confirms,
    /// The application uses transactions, which cannot survive a reconnect.
    Transactions,
}

/// A publish that the broker has not confirmed.
#[derive(Debug)]
pub(crate) struct Publish {
    /// Position among all requests and publishes of the connection.
    pub(crate) order: u64,
    /// Method, header and body frames. Most messages fit in this one part, so they need only one
    /// allocation.
    pub(crate) first_part: Bytes,
    pub(crate) other_parts: Vec<Bytes>,
    /// Set if the broker confirmed this publish while an earlier one was still unconfirmed.
    pub(crate) is_confirmed: bool,
}

/// A method that is awaiting the broker's reply.
#[derive(Debug)]
pub(crate) struct Request {
    /// Position among all requests and publishes of the connection.
    pub(crate) order: u64,
    pub(crate) frame: Box<[u8]>,
    pub(crate) answer: Answer,
}

/// What to do with the broker's reply to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// Forward it to the application, which is waiting for it.
    Forward,
    /// Discard it, because the application doesn't expect one.
    Drop,
    /// Discard it, because the sidecar sent the request to restore state after a reconnect.
    Restored,
}

/// A consumer to restore after a reconnect.
#[derive(Debug)]
pub(crate) struct Consumer {
    /// The `basic.consume` frame.
    pub(crate) frame: Box<[u8]>,
    pub(crate) queue: Arc<str>,
    /// The token with which to resume this consumer's deliveries, if the broker has sent one.
    pub(crate) token: Option<u64>,
    pub(crate) prefetch: u16,
    /// Where to continue after a reconnect if the queue is a stream.
    pub(crate) stream: StreamPosition,
}

/// Position of a consumer in a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamPosition {
    /// The consumer hasn't received a message yet.
    Unknown,
    /// The queue is not a stream.
    NoStream,
    /// Offset of the last received message.
    Last(i64),
}

impl Publish {
    /// Estimated memory usage in bytes.
    pub(crate) fn size(&self) -> usize {
        self.parts().map(Bytes::len).sum::<usize>() + ENTRY_BYTES
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = &Bytes> {
        once(&self.first_part).chain(&self.other_parts)
    }
}

impl Consumer {
    /// Returns true if the consumer reads from this queue.
    pub(crate) fn reads(&self, queue: &str) -> bool {
        *self.queue == *queue
    }
}

impl Request {
    /// Estimated memory usage in bytes. Requests that restore state after a reconnect count as
    /// zero.
    pub(crate) fn size(&self) -> usize {
        match self.answer {
            Answer::Forward | Answer::Drop => self.frame.len() + ENTRY_BYTES,
            Answer::Restored => 0,
        }
    }
}

impl Channel {
    pub(crate) fn new(publisher: u128) -> Self {
        Self {
            state: ChannelState::Opening,
            publisher,
            publishes: VecDeque::new(),
            first_publish: 1,
            before_reconnect: 0,
            confirms_from: None,
            requests: VecDeque::new(),
            mode: Mode::Undecided,
            is_confirming: false,
            refusal: None,
            consumers: BTreeMap::new(),
            prefetch: 0,
            channel_prefetch: 0,
            last_queue: None,
            declaring: 0,
            lost_tags: 0,
            last_tag: 0,
            claims: Claims::default(),
            is_close_requested: false,
            publish: None,
            delivery: None,
        }
    }

    /// Returns true if the application has to wait for confirms before it publishes more.
    pub(crate) fn is_full(&self) -> bool {
        self.publishes.len() >= UNCONFIRMED_PUBLISHES
    }

    /// Returns true if the application may send requests and publishes.
    pub(crate) fn is_usable(&self) -> bool {
        matches!(self.state, ChannelState::Opening | ChannelState::Open)
    }

    /// Returns the last declared queue, or `None` while a `queue.declare` is in flight. In that
    /// case only the broker knows which queue an empty name refers to.
    pub(crate) fn known_last_queue(&self) -> Option<String> {
        if self.declaring != 0 {
            return None;
        }
        self.last_queue.clone()
    }

    /// Number of the next publish.
    pub(crate) fn next_publish(&self) -> u64 {
        self.first_publish + self.publishes.len() as u64
    }

    /// Handles a publisher confirm from the broker. Returns `None` if it doesn't match any pending
    /// publish.
    pub(crate) fn confirm(&mut self, ack: basic::Ack) -> Option<Confirmed> {
        let number = self.before_reconnect.checked_add(ack.delivery_tag)?;
        let index = usize::try_from(number.checked_sub(self.first_publish)?).ok()?;
        let publish = self.publishes.get_mut(index)?;
        let is_repeated = core::mem::replace(&mut publish.is_confirmed, true);
        if ack.multiple {
            self.publishes
                .range_mut(..index)
                .for_each(|publish| publish.is_confirmed = true);
        }
        let mut freed = 0;
        while self
            .publishes
            .front()
            .is_some_and(|first| first.is_confirmed)
        {
            freed += self.publishes.pop_front().map_or(0, |first| first.size());
            self.first_publish += 1;
        }
        let before = self.confirms_from.map(|from| from - 1);
        let tag = before
            .and_then(|before| number.checked_sub(before))
            .filter(|tag| *tag > 0 && !is_repeated);
        Some(Confirmed { freed, tag })
    }

    /// Returns true if any publish is unconfirmed or any settlement is uncommitted.
    pub(crate) fn has_unconfirmed(&self) -> bool {
        !self.publishes.is_empty() || self.claims.has_uncommitted()
    }

    /// Removes and returns all consumers when the application closes the channel or its connection.
    ///
    /// The channel keeps their tokens, so that after a reconnect it can requeue their unsettled
    /// messages without waiting for the broker's claim timeout.
    pub(crate) fn end_consumers(&mut self) -> BTreeMap<String, Consumer> {
        let consumers = core::mem::take(&mut self.consumers);
        self.claims.abandon_unsettled();
        for consumer in consumers.values() {
            if let Some(token) = consumer.token {
                self.claims.abandon(token, Arc::clone(&consumer.queue));
            }
        }
        consumers
    }

    /// Clears the state that was tied to the lost broker connection.
    pub(crate) fn broker_lost(&mut self) {
        self.lost_tags = self.last_tag;
        self.claims.broker_lost();
        self.delivery = None;
        self.requests
            .retain(|request| request.answer != Answer::Restored);
        if let ChannelState::Refused { broker_waits } = &mut self.state {
            *broker_waits = false;
        }
    }

    /// Estimated memory usage of all pending publishes and requests, in bytes.
    pub(crate) fn size(&self) -> usize {
        let publishes = self.publishes.iter().map(Publish::size);
        let requests = self.requests.iter().map(Request::size);
        publishes.chain(requests).sum()
    }

    /// Drops all consumers and all pending publishes and requests. Returns the number of bytes
    /// freed.
    pub(crate) fn clear(&mut self) -> usize {
        self.consumers.clear();
        self.claims = Claims::default();
        self.publish = None;
        self.delivery = None;
        let publishes: usize = self.publishes.drain(..).map(|publish| publish.size()).sum();
        publishes + self.drop_requests()
    }

    /// Drops all pending requests. Returns the number of bytes freed.
    fn drop_requests(&mut self) -> usize {
        self.declaring = 0;
        self.requests.drain(..).map(|request| request.size()).sum()
    }

    /// Drops pending `basic.consume` and `basic.get` requests. Returns the number of bytes freed.
    pub(crate) fn drop_message_requests(&mut self) -> usize {
        let mut freed = 0;
        self.requests.retain(|request| {
            let method = decode(&request.frame);
            let is_dropped = matches!(
                method,
                Some(ToServer::BasicConsume(_) | ToServer::BasicGet(_))
            );
            freed += if is_dropped { request.size() } else { 0 };
            !is_dropped
        });
        freed
    }
}

/// Result of [`Channel::confirm`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Confirmed {
    pub(crate) freed: usize,
    /// Tag to confirm to the application, if it enabled confirms for this publish.
    pub(crate) tag: Option<u64>,
}

/// Builds the `channel.open` frame that tells the broker the publisher ID and the number of the
/// next publish.
pub(crate) fn open_frame(number: u16, publisher: u128, next: u64) -> Box<[u8]> {
    let out_of_band = alloc::format!("warren-publisher={publisher:032x};next={next}");
    let open = channel::Open {
        out_of_band: &out_of_band,
    };
    let mut frame = Vec::new();
    ToServer::ChannelOpen(open).encode(number, &mut frame);
    frame.into()
}
