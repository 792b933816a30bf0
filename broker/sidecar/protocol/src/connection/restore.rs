//! Restores channels, declarations and consumers after a reconnect, and replays pending requests
//! and publishes.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_amqp::{ReplyCode, Table, TableBuilder, ToServer, basic, channel, claim, confirm};

use super::{Connection, Output};
use crate::channel::{
    Answer, Channel, ChannelState, Consumer, Request, StreamPosition, open_frame,
};
use crate::claims::{Claim, Claims};
use crate::declarations::{decode, payload};
use crate::error::{REGULAR_CLOSE, Refusal};
use crate::limits::CHANNEL_MAX;

/// Size of a `claim.request` frame with empty fields: framing, method ID, token and three length
/// prefixes.
const CLAIM_FRAME_BYTES: usize = 8 + 4 + 8 + 1 + 4 + 4;

/// The requests that restore a channel, in the order they are sent.
#[derive(Debug)]
struct Restoration {
    channel: u16,
    requests: Vec<Request>,
}

impl Restoration {
    fn new(channel: u16) -> Self {
        Self {
            channel,
            requests: Vec::new(),
        }
    }

    fn frame(&mut self, frame: Box<[u8]>) {
        self.requests.push(Request {
            order: 0,
            frame,
            answer: Answer::Restored,
        });
    }

    fn method(&mut self, method: &ToServer<'_>) {
        let mut frame = Vec::new();
        method.encode(self.channel, &mut frame);
        self.frame(frame.into());
    }

    fn prefetch(&mut self, prefetch_count: u16, global: bool) {
        self.method(&ToServer::BasicQos(basic::Qos {
            prefetch_size: 0,
            prefetch_count,
            global,
        }));
    }

    /// Adds a `claim.request` that resumes as many deliveries as fit in one frame. `consume` is the
    /// consumer's `basic.consume` frame, or empty if there is no consumer.
    fn claim(&mut self, claim: Claim, consume: &[u8], claims: &mut Claims, frame_max: u32) {
        let used = CLAIM_FRAME_BYTES + claim.queue.len() + consume.len();
        let Some(room) = (frame_max as usize).checked_sub(used) else {
            // The consumer's arguments leave no room for a claim, so send a plain `basic.consume`.
            claims.forget(&claim.tags);
            return self.frame(consume.into());
        };
        let queue = Arc::clone(&claim.queue);
        let token = claim.token;
        let sequences = claims.request(claim, room / size_of::<u64>());
        self.method(&ToServer::ClaimRequest(claim::Request {
            queue: &queue,
            token,
            sequences: &sequences,
            consume: payload(consume).unwrap_or_default(),
        }));
        if !consume.is_empty() {
            // Placeholder for the broker's separate reply to the embedded `basic.consume`.
            self.frame(Box::default());
        }
    }

    /// Sends the requests and queues them ahead of the channel's pending ones.
    fn send(self, state: &mut Channel, out: &mut Vec<u8>) {
        for request in &self.requests {
            out.extend_from_slice(&request.frame);
        }
        for request in self.requests.into_iter().rev() {
            state.requests.push_front(request);
        }
    }
}

impl Connection {
    /// Rebuilds the application's state on a new broker connection. The broker handles frames in
    /// order, so they are pipelined without waiting for replies.
    pub(super) fn restore(&mut self, out: &mut Output) {
        let declaring = match self.restore_declarations(out.broker.end()) {
            Ok(declaring) => declaring,
            Err(refusal) => return self.refuse_application(&refusal, out),
        };
        for (number, channel) in &mut self.channels {
            if !self.broker_has_claims {
                channel.forget_claims();
            }
            channel.restore(*number, self.tune.frame_max, out.broker.end());
        }
        self.channels.extend(declaring);
        let mut waiting: Vec<(u64, Bytes)> =
            self.channels.values().flat_map(Channel::waiting).collect();
        // The parts of a publish share one position, so the sort must be stable.
        waiting.sort_by_key(|(order, _)| *order);
        for (_, part) in waiting {
            out.broker.push(&part);
        }
        self.close_settled_channels(out);
    }

    /// Replays the declarations, if there are any, on a temporary channel and returns that channel.
    ///
    /// # Errors
    /// Fails if the application is using every channel number.
    fn restore_declarations(&self, out: &mut Vec<u8>) -> Result<Option<(u16, Channel)>, Refusal> {
        let mut frames = self.declarations.frames().peekable();
        if frames.peek().is_none() {
            return Ok(None);
        }
        let mut numbers = (1..=CHANNEL_MAX).rev();
        let Some(number) = numbers.find(|number| !self.channels.contains_key(number)) else {
            let text = "cannot redeclare queues after an outage: all channels are in use; leave one free for the sidecar";
            return Err(Refusal::new(ReplyCode::NotAllowed, text));
        };
        let mut restoration = Restoration::new(number);
        let open = channel::Open {
            out_of_band: "warren-restore",
        };
        restoration.method(&ToServer::ChannelOpen(open));
        for frame in frames {
            let mut frame: Box<[u8]> = frame.into();
            // The channel number follows the frame type.
            frame[1..3].copy_from_slice(&number.to_be_bytes());
            restoration.frame(frame);
        }
        restoration.method(&ToServer::ChannelClose(REGULAR_CLOSE));
        let mut channel = Channel::new(0);
        channel.state = ChannelState::Restoring;
        restoration.send(&mut channel, out);
        Ok(Some((number, channel)))
    }
}

impl Channel {
    /// Reopens the channel with its prefetch limits, consumers and unacknowledged messages.
    fn restore(&mut self, number: u16, frame_max: u32, out: &mut Vec<u8>) {
        self.before_reconnect = self.first_publish - 1;
        if !matches!(self.state, ChannelState::Open | ChannelState::Closing) {
            // A pending `channel.open` is replayed along with the other requests.
            return;
        }
        let mut restoration = Restoration::new(number);
        restoration.frame(open_frame(number, self.publisher, self.first_publish));
        if self.is_confirming {
            let select = ToServer::ConfirmSelect(confirm::Select { no_wait: false });
            restoration.method(&select);
            // A second `confirm.select` lets the broker nack, which is only safe if the application
            // expects confirms for every replayed publish.
            if self
                .confirms_from
                .is_some_and(|from| from <= self.first_publish)
            {
                restoration.method(&select);
            }
        }
        if self.channel_prefetch > 0 {
            restoration.prefetch(self.channel_prefetch, true);
        }
        let mut claims = self.claims.by_token();
        let has_consumer = |token: &u64| self.consumers.values().any(|it| it.token == Some(*token));
        for (_, claim) in claims.extract_if(.., |token, _| !has_consumer(token)) {
            restoration.claim(claim, &[], &mut self.claims, frame_max);
        }
        let mut prefetch = 0;
        for consumer in self.consumers.values() {
            if consumer.prefetch != prefetch {
                prefetch = consumer.prefetch;
                restoration.prefetch(prefetch, false);
            }
            let frame = consumer.restored(number);
            let Some(token) = consumer.token else {
                restoration.frame(frame);
                continue;
            };
            // An empty claim tells the queue to stop waiting for this consumer.
            let claim = claims.remove(&token).unwrap_or_else(|| Claim {
                queue: Arc::clone(&consumer.queue),
                token,
                tags: Vec::new(),
            });
            restoration.claim(claim, &frame, &mut self.claims, frame_max);
        }
        if self.prefetch != prefetch {
            restoration.prefetch(self.prefetch, false);
        }
        restoration.send(self, out);
    }

    /// Forgets all tokens and tracked deliveries, for a broker that doesn't support resuming.
    fn forget_claims(&mut self) {
        self.claims = Claims::default();
        for consumer in self.consumers.values_mut() {
            consumer.token = None;
        }
    }

    /// Returns the frames of the pending publishes and requests to replay, each with its position
    /// in the original order.
    fn waiting(&self) -> impl Iterator<Item = (u64, Bytes)> {
        let publishes = self
            .publishes
            .iter()
            .flat_map(|publish| publish.parts().map(|part| (publish.order, part.clone())));
        let requests = self
            .requests
            .iter()
            .filter(|request| request.answer != Answer::Restored)
            .map(|request| (request.order, Bytes::copy_from_slice(&request.frame)));
        publishes.chain(requests)
    }
}

impl Consumer {
    /// Returns the `basic.consume` frame that restores this consumer. A stream consumer continues
    /// after the last message it received.
    fn restored(&self, number: u16) -> Box<[u8]> {
        let (StreamPosition::Last(last), Some(ToServer::BasicConsume(consume))) =
            (self.stream, decode(&self.frame))
        else {
            return self.frame.clone();
        };
        let arguments = TableBuilder::build(|table| {
            for (name, value) in consume.arguments.iter().flatten() {
                if name != "x-stream-offset" {
                    table.put(name, value);
                }
            }
            table.put("x-stream-offset", last.saturating_add(1));
        });
        let consume = basic::Consume {
            arguments: Table::new(&arguments),
            ..consume
        };
        let mut frame = Vec::new();
        ToServer::BasicConsume(consume).encode(number, &mut frame);
        frame.into()
    }
}
