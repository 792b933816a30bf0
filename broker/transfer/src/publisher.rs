//! Publishes messages and holds each one until the destination has answered.
//!
//! ```text
//! push ─▶ waiting ─▶ outgoing ─▶ in flight ─▶ pop: confirmed or nacked
//!            ▲                       │
//!            └───────────────────────┘ retry, or a new channel
//! ```
//!
//! The state machine does no IO. A caller with its own event loop uses [`Publisher::encode`] and
//! [`Publisher::handle_method`]. One that works in batches calls [`Publisher::flush`] instead.

use std::collections::VecDeque;

use warren_amqp::{ToClient, content};
use warren_amqp_client::{AmqpClient, CHANNEL, ClientError, ReceivedFrame};

use crate::limits::WRITE_BYTES;
use crate::message::{Changes, Message};

/// Capacity that a deque may keep when it empties.
const KEPT_ENTRIES: usize = 32;

/// Decides how each message is changed as it is published. The publisher keeps the original, in case it has to go
/// somewhere else.
pub trait Rewrite {
    /// Returns the changes for a message, or an error if the message is malformed.
    fn changes<'a>(&'a self, message: &'a Message) -> Result<Changes<'a>, ClientError>;
}

/// Publishes messages as they are.
#[derive(Debug, Clone, Copy)]
pub struct Unchanged;

impl Rewrite for Unchanged {
    fn changes<'a>(&'a self, _: &'a Message) -> Result<Changes<'a>, ClientError> {
        Ok(Changes::default())
    }
}

/// The destination's answer to a publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// `basic.ack`: the source may forget the message.
    Confirmed,
    /// `basic.nack`: a queue is full or unavailable.
    Nacked,
}

/// The messages on their way to one channel.
#[derive(Debug, Default)]
pub struct Publisher {
    /// Treats a message as confirmed as soon as it is encoded.
    skips_confirms: bool,
    /// Messages to publish, ordered by tag.
    waiting: VecDeque<Message>,
    /// A partly encoded message, and the body offset to continue from.
    outgoing: Option<(Message, usize)>,
    /// Published messages in order, each with its answer once that arrives.
    in_flight: VecDeque<(Message, Option<Answer>)>,
    /// Number of publishes on this channel that have left `in_flight`.
    answered: u64,
    /// Tag of the last message pushed.
    newest: u64,
    /// Up to this tag, publish one message at a time so that none overtakes a retry.
    one_at_a_time_until: Option<u64>,
    /// Set by a nack, and cleared by [`Self::resume`].
    is_paused: bool,
}

/// The state machine.
impl Publisher {
    /// Creates a publisher for a channel that is not in confirm mode. Use [`Self::default`] for one that is.
    pub fn without_confirms() -> Self {
        Self {
            skips_confirms: true,
            ..Self::default()
        }
    }

    /// Queues a message. Retries are ordered by tag, so they need tags that increase.
    pub fn push(&mut self, message: Message) {
        if self.pending() == 0 {
            self.one_at_a_time_until = None;
        }
        self.newest = message.tag;
        self.waiting.push_back(message);
    }

    /// Tracks a message that the caller has written to the channel itself. No other message may be pending.
    pub fn push_published(&mut self, message: Message) {
        debug_assert_eq!(self.pending(), 0);
        self.in_flight.push_back((message, None));
    }

    /// Queues a message again, ahead of all later ones.
    pub fn retry(&mut self, message: Message) {
        let position = self.waiting.partition_point(|it| it.tag < message.tag);
        self.waiting.insert(position, message);
        self.one_at_a_time_until = Some(self.newest);
    }

    /// Appends frames of at most `frame_max` bytes to `out`, until it is large enough for one write.
    ///
    /// # Errors
    /// Fails if the next message is malformed. It stays pending, so that no later ack can cover it.
    pub fn encode(
        &mut self,
        rewrite: &impl Rewrite,
        frame_max: u32,
        out: &mut Vec<u8>,
    ) -> Result<(), ClientError> {
        while out.len() < WRITE_BYTES {
            let (message, start) = if let Some(outgoing) = self.outgoing.take() {
                outgoing
            } else if self.may_publish()
                && let Some(message) = self.waiting.pop_front()
            {
                let changes = rewrite.changes(&message);
                if let Err(error) = changes.and_then(|it| it.encode_head(&message, out)) {
                    self.waiting.push_front(message);
                    return Err(error);
                }
                (message, 0)
            } else {
                break;
            };
            // Encode the body in chunks, to avoid holding a second copy of a large message.
            let end = message.body.len().min(start + WRITE_BYTES);
            content::encode_body_frames(CHANNEL, &message.body[start..end], frame_max, out);
            if end < message.body.len() {
                self.outgoing = Some((message, end));
            } else {
                let answer = self.skips_confirms.then_some(Answer::Confirmed);
                self.in_flight.push_back((message, answer));
            }
        }
        Ok(())
    }

    fn may_publish(&self) -> bool {
        let last = self.in_flight.back().map(|(last, _)| last.tag);
        let awaits_last = last.is_some() && last <= self.one_at_a_time_until;
        !self.is_paused && !awaits_last
    }

    /// Records an ack or a nack, and ignores unrelated methods. A nack pauses publishing until [`Self::resume`].
    ///
    /// # Errors
    /// [`ClientError::Returned`] if a message was unroutable, and [`ClientError::Malformed`] for an answer to an unknown
    /// publish.
    pub fn handle_method(&mut self, method: &ToClient<'_>) -> Result<(), ClientError> {
        let (number, multiple, answer) = match method {
            ToClient::BasicAck(ack) => (ack.delivery_tag, ack.multiple, Answer::Confirmed),
            ToClient::BasicNack(nack) => (nack.delivery_tag, nack.multiple, Answer::Nacked),
            // A return doesn't say which message it is about, so no later ack can be trusted.
            ToClient::BasicReturn(_) => return Err(ClientError::Returned),
            _ => return Ok(()),
        };
        // Publish numbers start at 1, so `in_flight` starts with the number `answered + 1`.
        let last = number
            .checked_sub(self.answered + 1)
            .and_then(|index| usize::try_from(index).ok())
            .filter(|index| *index < self.in_flight.len())
            .ok_or(ClientError::Malformed)?;
        let first = if multiple { 0 } else { last };
        for (_, known) in self.in_flight.range_mut(first..=last) {
            known.get_or_insert(answer);
        }
        self.is_paused |= answer == Answer::Nacked;
        Ok(())
    }

    /// Removes the oldest published message, if it has been answered.
    pub fn pop(&mut self) -> Option<(Message, Answer)> {
        let answer = self.in_flight.front()?.1?;
        let (message, _) = self.in_flight.pop_front()?;
        self.answered += 1;
        Some((message, answer))
    }

    /// Resumes publishing after a nack.
    pub fn resume(&mut self) {
        self.is_paused = false;
    }

    /// After the destination has closed the channel over a message's content, removes that message. Call
    /// [`Self::pop`] until it returns `None` first.
    ///
    /// Returns `None` if there are several candidates. The next channel then publishes them one at a time to find the
    /// culprit.
    pub fn take_culprit(&mut self) -> Option<Message> {
        match (self.in_flight.len(), &self.outgoing) {
            (0, Some(_)) => self.outgoing.take().map(|(message, _)| message),
            (1, None) => self.in_flight.pop_front().map(|(message, _)| message),
            _ => None,
        }
    }

    /// Starts over on a new channel. Messages that the destination may already have are flagged as redelivered.
    pub fn reconnect(&mut self) {
        while let Some((mut message, _)) = self.in_flight.pop_front() {
            message.is_redelivered = true;
            self.retry(message);
        }
        if let Some((message, _)) = self.outgoing.take() {
            self.retry(message);
        }
        self.answered = 0;
        self.is_paused = false;
    }

    /// Returns the number of messages held.
    pub fn pending(&self) -> usize {
        self.waiting.len() + usize::from(self.outgoing.is_some()) + self.in_flight.len()
    }

    /// Returns whether any message is partly or fully published, and not yet popped.
    pub(crate) fn has_published(&self) -> bool {
        self.outgoing.is_some() || !self.in_flight.is_empty()
    }

    /// Returns whether a nack has paused publishing, and all earlier publishes have been answered.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused && !self.has_published()
    }

    /// Returns the messages held, in no particular order.
    pub(crate) fn messages(&self) -> impl Iterator<Item = &Message> {
        let outgoing = self.outgoing.iter().map(|(message, _)| message);
        let in_flight = self.in_flight.iter().map(|(message, _)| message);
        self.waiting.iter().chain(outgoing).chain(in_flight)
    }

    /// Gives up the messages held.
    pub(crate) fn into_messages(mut self) -> VecDeque<Message> {
        self.reconnect();
        self.waiting
    }

    /// Returns the next message to be published.
    pub(crate) fn next_waiting(&self) -> Option<&Message> {
        self.waiting.front()
    }

    /// Drops the messages that haven't been published.
    pub(crate) fn clear_waiting(&mut self) {
        self.waiting.clear();
    }

    /// Frees the excess capacity of the internal queues.
    pub(crate) fn shrink(&mut self) {
        shrink(&mut self.waiting);
        shrink(&mut self.in_flight);
    }
}

/// Publishing through a client whose channel is in confirm mode.
impl Publisher {
    /// Publishes one message on a channel that hasn't published before, and waits for the confirm.
    ///
    /// # Errors
    /// [`ClientError::Nacked`] or [`ClientError::Returned`] if the message was not accepted, or any connection error.
    pub async fn publish_one(client: &mut AmqpClient, message: Message) -> Result<(), ClientError> {
        client.confirm_publishes().await?;
        let mut publisher = Self::default();
        publisher.push(message);
        publisher.flush(client, &Unchanged).await?;
        publisher.check_confirmed()
    }

    /// Publishes all waiting messages, and waits until [`Self::pop`] has an answer for each. Not for use after
    /// [`Self::retry`] or [`Self::reconnect`], when each message has to be popped before the next is published.
    ///
    /// # Errors
    /// Fails if the channel closes or a message is unroutable.
    pub async fn flush(
        &mut self,
        client: &mut AmqpClient,
        rewrite: &impl Rewrite,
    ) -> Result<(), ClientError> {
        debug_assert_eq!(self.one_at_a_time_until, None);
        while !self.is_flushed() {
            self.step(client, rewrite).await?;
        }
        Ok(())
    }

    /// After a flush, checks that the destination has accepted every message.
    ///
    /// # Errors
    /// [`ClientError::Nacked`] if it hasn't.
    pub fn check_confirmed(&self) -> Result<(), ClientError> {
        debug_assert!(self.is_flushed());
        let mut answers = self.in_flight.iter().map(|(_, answer)| *answer);
        if answers.all(|answer| answer == Some(Answer::Confirmed)) {
            Ok(())
        } else {
            Err(ClientError::Nacked)
        }
    }

    /// Returns whether every message has been published and answered.
    fn is_flushed(&self) -> bool {
        let is_answered = |(_, answer): &(Message, Option<Answer>)| answer.is_some();
        // Answers usually arrive in order, so look from the back.
        self.waiting.is_empty()
            && self.outgoing.is_none()
            && self.in_flight.iter().rev().all(is_answered)
    }

    /// Makes one write or, if there is nothing to write, reads one frame. This is one round of [`Self::flush`], for callers
    /// that time out on inactivity. It carries on after a nack.
    ///
    /// # Errors
    /// As for [`Self::flush`].
    pub async fn step(
        &mut self,
        client: &mut AmqpClient,
        rewrite: &impl Rewrite,
    ) -> Result<(), ClientError> {
        self.resume();
        let mut out = Vec::new();
        self.encode(rewrite, client.frame_max(), &mut out)?;
        if !out.is_empty() {
            client.send(&out).await;
        } else if let ReceivedFrame::Method(payload) = client.receive().await? {
            self.handle_method(&ToClient::decode(&payload)?)?;
        }
        Ok(())
    }
}

/// Frees the excess capacity of a deque.
pub(crate) fn shrink<T>(list: &mut VecDeque<T>) {
    let needed = list.len().max(KEPT_ENTRIES);
    if list.capacity() > 4 * needed {
        list.shrink_to(2 * needed);
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp::{BasicProperties, basic};

    use super::*;

    /// Returns a publisher that has published messages with the tags 1 to `count`.
    fn published(count: u64) -> Publisher {
        let mut publisher = Publisher::default();
        for tag in 1..=count {
            let message = Message::new("", "orders", &BasicProperties::default(), Vec::new());
            publisher.push(Message { tag, ..message });
        }
        encode(&mut publisher);
        publisher
    }

    fn encode(publisher: &mut Publisher) {
        publisher
            .encode(&Unchanged, 4_096, &mut Vec::new())
            .unwrap();
    }

    fn ack(publisher: &mut Publisher, delivery_tag: u64, multiple: bool) {
        let ack = basic::Ack {
            delivery_tag,
            multiple,
        };
        publisher.handle_method(&ToClient::BasicAck(ack)).unwrap();
    }

    fn pop_all(publisher: &mut Publisher) -> Vec<(u64, Answer)> {
        std::iter::from_fn(|| publisher.pop())
            .map(|(message, answer)| (message.tag, answer))
            .collect()
    }

    #[test]
    fn answers_come_out_in_publish_order() {
        use Answer::{Confirmed, Nacked};
        let mut publisher = published(4);
        ack(&mut publisher, 2, false);
        assert_eq!(pop_all(&mut publisher), []);
        let nack = basic::Nack {
            delivery_tag: 3,
            multiple: true,
            requeue: false,
        };
        publisher.handle_method(&ToClient::BasicNack(nack)).unwrap();
        assert!(!publisher.is_flushed());
        ack(&mut publisher, 4, true);
        assert!(publisher.is_flushed());
        let expected = [(1, Nacked), (2, Confirmed), (3, Nacked), (4, Confirmed)];
        assert_eq!(pop_all(&mut publisher), expected);
    }

    /// Otherwise message 1 would be in flight behind message 2, and a multiple ack for 2 at the source would cover it.
    #[test]
    fn retry_waits_until_later_messages_have_left() {
        let mut publisher = published(3);
        ack(&mut publisher, 1, false);
        ack(&mut publisher, 3, false);
        let (first, _) = publisher.pop().unwrap();
        publisher.retry(first);
        encode(&mut publisher);
        assert_eq!(publisher.next_waiting().map(|it| it.tag), Some(1));
    }

    #[test]
    fn malformed_message_stays_pending() {
        let mut publisher = Publisher::default();
        publisher.push(Message::default());
        let result = publisher.encode(&Unchanged, 4_096, &mut Vec::new());
        assert_eq!(
            (result, publisher.pending()),
            (Err(ClientError::Malformed), 1)
        );
    }

    #[test]
    fn new_channel_finds_the_culprit_by_publishing_one_at_a_time() {
        let mut publisher = published(3);
        assert!(publisher.take_culprit().is_none());
        publisher.reconnect();
        encode(&mut publisher);
        ack(&mut publisher, 1, false);
        assert_eq!(pop_all(&mut publisher), [(1, Answer::Confirmed)]);
        encode(&mut publisher);
        let culprit = publisher.take_culprit().unwrap();
        assert_eq!((culprit.tag, culprit.is_redelivered), (2, true));
        assert_eq!(publisher.pending(), 1);
    }
}
