//! A channel of the application, and its counterpart at the broker.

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

/// State of a channel. It survives the loss of the broker's connection.
#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) state: ChannelState,
    /// Identifies the numbered publishes of this channel at the broker.
    pub(crate) publisher: u128,
    /// Publishes without a confirm, in their order.
    pub(crate) publishes: VecDeque<Publish>,
    /// Number of the first entry in `publishes`, or of the next publish. Numbers start with 1.
    pub(crate) first_publish: u64,
    /// Number of the publish before the broker's first one since the last reconnect.
    pub(crate) before_reconnect: u64,
    /// Number of the first publish that the application wants confirmed.
    pub(crate) confirms_from: Option<u64>,
    /// Requests without an answer, in their order.
    pub(crate) requests: VecDeque<Request>,
    pub(crate) mode: Mode,
    /// Set when the broker has answered `confirm.select`.
    pub(crate) is_confirming: bool,
    /// The error with which the channel of the application closes after the last confirm.
    pub(crate) refusal: Option<Refusal>,
    pub(crate) consumers: BTreeMap<String, Consumer>,
    /// Prefetch limit of new consumers.
    pub(crate) prefetch: u16,
    /// Prefetch limit of the whole channel.
    pub(crate) channel_prefetch: u16,
    /// The queue that an empty name means.
    pub(crate) last_queue: Option<String>,
    /// Number of `queue.declare` requests without an answer.
    pub(crate) declaring: usize,
    /// Delivery tags up to this one belong to a lost connection. The broker's tags start behind it.
    pub(crate) lost_tags: u64,
    /// Highest delivery tag that the application has received.
    pub(crate) last_tag: u64,
    pub(crate) claims: Claims,
    /// Set when `channel.close` is among the requests.
    pub(crate) is_close_requested: bool,
    /// A message from the application that is incomplete.
    pub(crate) publish: Option<Assembly>,
    /// A message from the broker that is incomplete.
    pub(crate) delivery: Option<Assembly>,
}

/// The sides that know the channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChannelState {
    /// The application does not know the channel. The sidecar restores declarations on it.
    Restoring,
    /// `channel.open` has no answer yet.
    Opening,
    Open,
    /// The application has sent `channel.close`. The broker gets it after the last confirm and commit.
    Closing,
    /// The application was sent `channel.close` and has not answered yet.
    Refused {
        /// Set while the broker waits for the answer, too.
        broker_waits: bool,
    },
}

/// Use of a channel for publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The channel has not published yet.
    Undecided,
    /// The broker confirms publishes, whether the application wants it or not.
    Confirms,
    /// The application uses transactions. They end with the broker's connection.
    Transactions,
}

/// A publish that the broker has not confirmed.
#[derive(Debug)]
pub(crate) struct Publish {
    /// Position among all requests and publishes of the connection.
    pub(crate) order: u64,
    /// Method, header and body frames. Most messages have one part, which needs a single allocation.
    pub(crate) first_part: Bytes,
    pub(crate) other_parts: Vec<Bytes>,
    /// Set if the broker has confirmed this publish before an earlier one.
    pub(crate) is_confirmed: bool,
}

/// A method that the broker has not answered.
#[derive(Debug)]
pub(crate) struct Request {
    /// Position among all requests and publishes of the connection.
    pub(crate) order: u64,
    pub(crate) frame: Box<[u8]>,
    pub(crate) answer: Answer,
}

/// Handling of the broker's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The application waits for it.
    Forward,
    /// The application does not expect it.
    Drop,
    /// It belongs to the restoration after a reconnect.
    Restored,
}

/// A consumer to restore.
#[derive(Debug)]
pub(crate) struct Consumer {
    /// The `basic.consume` frame.
    pub(crate) frame: Box<[u8]>,
    pub(crate) queue: Arc<str>,
    /// The token for its claim, if the broker has sent one.
    pub(crate) token: Option<u64>,
    pub(crate) prefetch: u16,
    /// Offset of the last message if the queue is a stream.
    pub(crate) stream: StreamPosition,
}

/// Position of a consumer in a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamPosition {
    /// The consumer has received no message yet.
    Unknown,
    /// The queue is not a stream.
    NoStream,
    /// Offset of the last received message.
    Last(i64),
}

impl Publish {
    /// Memory of the publish in bytes.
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
    /// Memory of the request in bytes. Requests of a restoration do not count.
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

    /// Returns the last declared queue. While another declaration has no answer, only the broker
    /// knows the name that an empty one means.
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

    /// Handles a confirm of the broker. Returns the freed bytes and the tag for the application, or
    /// `None` if the broker has confirmed a publish that does not exist.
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

    /// Returns true if the broker has not confirmed a publish, or has not committed a settlement.
    pub(crate) fn has_unconfirmed(&self) -> bool {
        !self.publishes.is_empty() || self.claims.has_uncommitted()
    }

    /// Removes and returns all consumers, because the application has ended the channel or its connection.
    ///
    /// The channel keeps their tokens. After a reconnect, it uses them to requeue the unsettled messages without the claim timeout.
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

    /// Clears the state that ended with the broker's connection.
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

    /// Memory of all publishes and requests without an answer, in bytes.
    pub(crate) fn size(&self) -> usize {
        let publishes = self.publishes.iter().map(Publish::size);
        let requests = self.requests.iter().map(Request::size);
        publishes.chain(requests).sum()
    }

    /// Drops all publishes and requests without an answer, and all consumers. Returns the freed
    /// bytes.
    pub(crate) fn clear(&mut self) -> usize {
        self.consumers.clear();
        self.claims = Claims::default();
        self.publish = None;
        self.delivery = None;
        let publishes: usize = self.publishes.drain(..).map(|publish| publish.size()).sum();
        publishes + self.drop_requests()
    }

    /// Drops all requests without an answer. Returns the freed bytes.
    fn drop_requests(&mut self) -> usize {
        self.declaring = 0;
        self.requests.drain(..).map(|request| request.size()).sum()
    }

    /// Drops unanswered requests for messages. Returns the freed bytes.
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
    /// Tag of the confirm for the application, if it has enabled confirms.
    pub(crate) tag: Option<u64>,
}

/// Returns the `channel.open` frame that announces the publisher and its next number.
pub(crate) fn open_frame(number: u16, publisher: u128, next: u64) -> Box<[u8]> {
    let out_of_band = alloc::format!("warren-publisher={publisher:032x};next={next}");
    let open = channel::Open {
        out_of_band: &out_of_band,
    };
    let mut frame = Vec::new();
    ToServer::ChannelOpen(open).encode(number, &mut frame);
    frame.into()
}
