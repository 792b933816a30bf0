//! Requests that a queue's shard answers: adding and removing consumers, fetching, counting and purging.

use alloc::boxed::Box;
use alloc::format;
use alloc::sync::Arc;

use warren_amqp::{ReplyCode, Table};
use warren_model::{ClaimToken, ConnectionId, ConsumerKey, Exception, QueueId, ShardId};
use warren_queue::limits::{DELIVERY_CREDIT_MIN_BYTES, STREAM_CONSUMERS};
use warren_queue::{
    Claim, ClaimantAction, ClaimantRequest, Event, GotMessage, QueueKind, ShardInput,
    SubscribeError,
};
use warren_topology::{QueueRecord, Topology, Verb};

use crate::claims::{new_token, refuse_claim};
use crate::client::Waiting;
use crate::consume_arguments::{ConsumeRequest, exclusive_use, no_consumers};
use crate::deliver::return_delivery;
use crate::direct_reply::DIRECT_REPLY_TO;
use crate::limits::{
    CONSUMERS_PER_CHANNEL, CONSUMERS_PER_CONNECTION, DELIVERY_CREDIT_MIN_MESSAGES,
};
use crate::trace::MessageView;
use crate::unacked::{HeldDelivery, ReceivedBy};
use crate::{
    Answer, CancelReason, Client, ClientEvent, Fetched, SessionContext, SessionOutput, base64url,
};

/// A new consumer, for [`Client::subscribe`].
#[derive(Debug, Clone, Copy)]
pub struct Subscribe<'a> {
    /// The consumer's channel.
    pub channel: u16,
    /// Name of the queue, or `amq.rabbitmq.reply-to` for direct replies.
    pub queue: &'a str,
    /// A name for the consumer that is unique on its channel. If it is empty, the broker generates one.
    pub tag: &'a str,
    /// If set, deliveries count as acknowledged when they are sent.
    pub no_ack: bool,
    /// If set, the queue must have no other consumer.
    pub exclusive: bool,
    /// Arguments such as `x-priority` and `x-stream-offset`. The protocol must have validated the table.
    pub arguments: Table<'a>,
}

/// The session's side of a consumer.
#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) shard: ShardId,
    pub(super) queue: QueueId,
    pub(super) channel: u16,
    pub(super) tag: Arc<str>,
    pub(super) no_ack: bool,
    /// True if the queue is deleted with its last consumer.
    pub(super) is_on_auto_delete: bool,
    /// The per-consumer prefetch limit in effect when the consumer started. 0 means unlimited.
    pub(super) prefetch: u16,
    /// Encoded [`Subscribe::arguments`].
    pub(super) arguments: Arc<[u8]>,
    /// True if the channel-wide prefetch limit applies to this consumer.
    pub(super) shares_prefetch: bool,
    /// True from sending the pause request until sending the request to unpause.
    pub(super) is_paused: bool,
    /// Set if the client can resume this consumer after a reconnect.
    pub(super) token: Option<ClaimToken>,
    /// Messages written to the socket since the last credit grant.
    sent_messages: u32,
    sent_bytes: u64,
}

/// A request that is waiting for its shard.
#[derive(Debug)]
pub(super) enum ShardRequest {
    Subscribe {
        serial: u32,
        queue: Arc<QueueRecord>,
    },
    Unsubscribe {
        serial: u32,
    },
    Get {
        queue: Arc<QueueRecord>,
        no_ack: bool,
        token: Option<ClaimToken>,
    },
    /// A resume without a consumer. See [`Client::claimed`].
    Resume,
    /// The last step of a queue's declaration.
    Count {
        queue: Arc<QueueRecord>,
    },
    /// The first step of a purge.
    Purge {
        queue: Arc<QueueRecord>,
    },
    /// The second step of a purge, which waits until the shard has committed it.
    CommitPurge {
        shard: ShardId,
        count: u64,
    },
}

impl ShardRequest {
    /// Returns true if `event` answers this request.
    fn expects(&self, event: &Event) -> bool {
        match (self, event) {
            (Self::Subscribe { serial, .. }, Event::Subscribed(key, _))
            | (Self::Unsubscribe { serial }, Event::Unsubscribed(key)) => *serial == key.serial,
            (Self::Get { .. }, Event::Got(_))
            | (Self::Count { .. }, Event::Counted(_))
            | (Self::Purge { .. }, Event::Purged(_))
            | (Self::CommitPurge { .. }, Event::Synced) => true,
            _ => false,
        }
    }
}

impl Consumer {
    pub(super) fn is_on(&self, channel: u16) -> bool {
        self.channel == channel
    }

    pub(super) fn key(&self, connection: ConnectionId, serial: u32) -> ConsumerKey {
        ConsumerKey {
            connection,
            channel: self.channel,
            serial,
        }
    }

    /// Returns the request to remove this consumer. The shard answers with [`Event::Unsubscribed`].
    pub(super) fn unsubscribe(&self, connection: ConnectionId, serial: u32) -> ShardInput {
        ShardInput::Unsubscribe {
            queue: self.queue,
            consumer: self.key(connection, serial),
        }
    }

    /// Returns the event that reports this consumer's removal by the broker.
    pub(super) fn cancelled(self, reason: CancelReason) -> ClientEvent {
        ClientEvent::Cancelled {
            channel: self.channel,
            tag: self.tag,
            reason,
        }
    }

    /// Records a delivery. Returns true if this is the one that makes a credit grant due.
    pub(super) fn sent(&mut self, bytes: usize) -> bool {
        let was_due = self.grant_is_due();
        self.sent_messages += 1;
        self.sent_bytes += bytes as u64;
        !was_due && self.grant_is_due()
    }

    /// Returns true once the minimum delivery credit is used up. Granting later could stall a
    /// consumer whose credit the queue has reduced, and granting earlier would send more inputs to
    /// the shard.
    fn grant_is_due(&self) -> bool {
        self.sent_messages >= DELIVERY_CREDIT_MIN_MESSAGES
            || self.sent_bytes >= DELIVERY_CREDIT_MIN_BYTES
    }

    pub(super) fn grant(&mut self, connection: ConnectionId, serial: u32) -> (ShardId, ShardInput) {
        let messages = core::mem::take(&mut self.sent_messages);
        let bytes = core::mem::take(&mut self.sent_bytes);
        let consumer = self.key(connection, serial);
        (
            self.shard,
            ShardInput::GrantCredit {
                queue: self.queue,
                consumer,
                messages,
                bytes,
            },
        )
    }
}

impl Client {
    /// Requests a new consumer. The answer is [`Answer::Subscribed`]. When resuming, `claim` lists the messages that the
    /// consumer held on its previous connection.
    ///
    /// # Errors
    /// The tag is in use, the queue doesn't exist or doesn't allow this consumer, or a limit is reached.
    pub fn subscribe(
        &mut self,
        context: &mut SessionContext<'_>,
        consume: &Subscribe<'_>,
        claim: Option<Claim>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let number = consume.channel;
        let channel = self.checked_channel(number)?;
        if channel.consumer_tags.contains_key(consume.tag) {
            let text = format!("attempt to reuse consumer tag '{}'", consume.tag);
            return Err(Exception::connection(ReplyCode::NotAllowed, text));
        }
        if consume.queue == DIRECT_REPLY_TO && claim.is_none() {
            return self.consume_replies(context, consume, out);
        }
        let queue = self.find_queue(context.topology, consume.queue, Verb::Consume)?;
        let tag = consumer_tag(consume.tag, context);
        let serial = self.last_serial.wrapping_add(1);
        let on_connection = self.consumers.len();
        let channel = self.checked_channel(number)?;
        if channel.consumer_tags.len() >= CONSUMERS_PER_CHANNEL {
            let text = format!("consumer limit per channel of {CONSUMERS_PER_CHANNEL} reached");
            return Err(Exception::channel(ReplyCode::PreconditionFailed, text));
        }
        if on_connection >= CONSUMERS_PER_CONNECTION {
            let text =
                format!("consumer limit per connection of {CONSUMERS_PER_CONNECTION} reached");
            return Err(Exception::channel(ReplyCode::PreconditionFailed, text));
        }
        context.connection_counter.check_consumer()?;
        let limits = channel.prefetch;
        let settings = context.topology.settings(&queue);
        let request = ConsumeRequest {
            consume,
            settings: &settings,
            queue: &queue.name,
            vhost: &self.vhost,
            prefetch: limits,
        };
        let subscription = request.subscription()?;
        // A consumer that resumes passed this check when it started, and refusing it now would
        // interrupt its running jobs.
        if claim.is_none() {
            request.check_dead_letters(|| context.topology.has_dead_letter_queue(&queue))?;
        }
        if consume.no_ack && settings.requires_acks() {
            let setting = if settings.ordering_key.is_some() {
                "an ordering-key"
            } else if settings.limits.max_unacked.is_some() {
                "a max-unacked limit"
            } else {
                "a max-unacked-per-key limit"
            };
            return Err(self.requires_acks(&queue.name, setting));
        }
        if !queue.is_temporary() {
            context.connection_counter.mark_worker();
        }
        let can_claim = !consume.no_ack && self.can_claim(number, &settings);
        let token = can_claim.then(|| new_token(context));
        let channel = self.checked_channel(number)?;
        channel.consumer_tags.insert(Arc::clone(&tag), serial);
        self.last_serial = serial;
        let consumer = Consumer {
            shard: queue.shard,
            queue: queue.id,
            channel: number,
            tag,
            no_ack: consume.no_ack,
            is_on_auto_delete: queue.auto_delete,
            prefetch: limits.consumer,
            arguments: Arc::from(consume.arguments.as_bytes()),
            shares_prefetch: !consume.no_ack && subscription.stream.is_none(),
            is_paused: false,
            token,
            sent_messages: 0,
            sent_bytes: 0,
        };
        let key = consumer.key(self.id, serial);
        self.used_queues.insert(queue.shard, queue.id);
        self.client_table_bytes += consumer.arguments.len();
        self.consumers.insert(serial, consumer);
        if let Some(claim) = &claim {
            self.claim_bytes = size_of_val(claim.sequences.as_slice()) as u64;
            if token.is_none() {
                refuse_claim(number, out);
            }
        }
        let input = match token {
            Some(token) => ShardInput::Claimant(Box::new(ClaimantRequest {
                queue: queue.id,
                holder: key,
                token,
                claim,
                action: ClaimantAction::Subscribe(subscription),
            })),
            None => ShardInput::Subscribe {
                queue: queue.id,
                consumer: key,
                subscription,
            },
        };
        let shard = queue.shard;
        let request = ShardRequest::Subscribe { serial, queue };
        self.request_from_shard(number, shard, input, request, out);
        Ok(())
    }

    /// Requests the removal of a consumer. The answer is [`Answer::Done`] after its last delivery, even if the tag is
    /// unknown, as in RabbitMQ. Its unsettled deliveries stay with the channel.
    ///
    /// # Errors
    /// The channel isn't open.
    pub fn unsubscribe(
        &mut self,
        number: u16,
        tag: &str,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        if let Some(&serial) = self.checked_channel(number)?.consumer_tags.get(tag)
            && let Some(consumer) = self.consumers.get(serial)
        {
            let input = consumer.unsubscribe(self.id, serial);
            let request = ShardRequest::Unsubscribe { serial };
            self.request_from_shard(number, consumer.shard, input, request, out);
        } else {
            self.cancel_replies(number, tag, out);
            out.answer(Ok(Answer::Done));
        }
        Ok(())
    }

    /// Requests one message from a queue. The answer is [`Answer::Got`].
    ///
    /// # Errors
    /// The queue doesn't exist, is a stream, or the user may not read from it.
    pub fn get(
        &mut self,
        context: &mut SessionContext<'_>,
        number: u16,
        queue: &str,
        no_ack: bool,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        self.checked_channel(number)?;
        let queue = self.find_queue(context.topology, queue, Verb::Get)?;
        self.check_get(context.topology, &queue)?;
        if !queue.is_temporary() {
            context.connection_counter.mark_worker();
        }
        let holder = ConsumerKey {
            connection: self.id,
            channel: number,
            serial: 0,
        };
        self.used_queues.insert(queue.shard, queue.id);
        let token = if no_ack {
            None
        } else {
            self.token_of_get(context, number, &queue)?
        };
        let input = match token {
            Some(token) => ShardInput::Claimant(Box::new(ClaimantRequest {
                queue: queue.id,
                holder,
                token,
                claim: None,
                action: ClaimantAction::Get,
            })),
            None => ShardInput::Get {
                queue: queue.id,
                holder,
                no_ack,
            },
        };
        let shard = queue.shard;
        let request = ShardRequest::Get {
            queue,
            no_ack,
            token,
        };
        self.request_from_shard(number, shard, input, request, out);
        Ok(())
    }

    /// Returns the resume token for this channel's `basic.get` deliveries from `queue`, if they are
    /// resumable.
    fn token_of_get(
        &mut self,
        context: &mut SessionContext<'_>,
        number: u16,
        queue: &QueueRecord,
    ) -> Result<Option<ClaimToken>, Exception> {
        if !self.can_resume || !self.can_claim(number, &context.topology.settings(queue)) {
            return Ok(None);
        }
        let channel = self.checked_channel(number)?;
        let secret = channel.get_secret.get_or_insert_with(|| new_token(context));
        let of_queue = 2 * u64::from(queue.id.0);
        Ok(Some(ClaimToken(secret.0.wrapping_add(of_queue))))
    }

    /// Rejects `basic.get` on streams and on the internal queue of a delayed exchange.
    fn check_get(&self, topology: &Topology, queue: &QueueRecord) -> Result<(), Exception> {
        match topology.settings(queue).kind {
            QueueKind::Classic | QueueKind::Quorum => Ok(()),
            QueueKind::Delayed => Err(no_consumers(&queue.name, &self.vhost)),
            QueueKind::Stream => Err(Exception::connection(
                ReplyCode::NotImplemented,
                format!(
                    "basic.get not supported by stream queues queue '{}' in vhost '{}'",
                    queue.name, self.vhost
                ),
            )),
        }
    }

    /// Requests the deletion of a queue's ready messages. The answer is [`Answer::Deleted`] once the purge is committed,
    /// because until then a crash or a leader change would bring the messages back.
    ///
    /// # Errors
    /// The queue doesn't exist, or the user may not purge it.
    pub fn purge(
        &mut self,
        topology: &Topology,
        number: u16,
        name: &str,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let queue = self.find_queue(topology, name, Verb::Purge)?;
        if topology.settings(&queue).kind == QueueKind::Stream {
            // Stream readers cannot otherwise remove messages, so purging requires permission to
            // delete the queue.
            self.find_queue(topology, name, Verb::Delete)?;
        }
        out.purges.push(Arc::clone(&queue.name));
        let input = ShardInput::Purge {
            queue: queue.id,
            connection: self.id,
        };
        let shard = queue.shard;
        self.request_from_shard(number, shard, input, ShardRequest::Purge { queue }, out);
        Ok(())
    }

    /// Returns whether the next [`Event::Synced`] from `sender` is for a purge rather than [`Self::sync`]. Any earlier sync
    /// has been answered by then, because a purge queues behind deferred inputs.
    pub(super) fn awaits_commit_of_purge(&self, sender: ShardId) -> bool {
        matches!(
            self.waiting,
            Some(Waiting::Shard { request: ShardRequest::CommitPurge { shard, .. }, .. }) if shard == sender
        )
    }

    /// Asks the shard for the counts in [`Answer::Queue`].
    pub(super) fn count(&mut self, number: u16, queue: Arc<QueueRecord>, out: &mut SessionOutput) {
        let input = ShardInput::Count {
            queue: queue.id,
            connection: self.id,
        };
        let shard = queue.shard;
        self.request_from_shard(number, shard, input, ShardRequest::Count { queue }, out);
    }

    pub(super) fn request_from_shard(
        &mut self,
        channel: u16,
        shard: ShardId,
        input: ShardInput,
        request: ShardRequest,
        out: &mut SessionOutput,
    ) {
        out.send_to_shard(shard, input);
        self.waiting = Some(Waiting::Shard { channel, request });
    }

    /// Looks up a queue and checks that this connection may perform `verb` on it.
    pub(super) fn find_queue(
        &self,
        topology: &Topology,
        name: &str,
        verb: Verb,
    ) -> Result<Arc<QueueRecord>, Exception> {
        topology.accessible_queue(&self.identity, &self.vhost, name, self.id, verb)
    }

    fn no_queue(&self, name: &str) -> Exception {
        Exception::channel(
            ReplyCode::NotFound,
            format!("no queue '{name}' in vhost '{}'", self.vhost),
        )
    }

    /// Completes the pending request if `event` answers it. Other events are stale ones for consumers of a closed channel.
    pub(super) fn shard_answered(&mut self, event: Event, out: &mut SessionOutput) {
        let is_answered = |waiting: &mut Waiting| match waiting {
            Waiting::Shard { request, .. } => request.expects(&event),
            _ => false,
        };
        let Some(Waiting::Shard { channel, request }) = self.waiting.take_if(is_answered) else {
            return;
        };
        self.claim_bytes = 0;
        if self.channel(channel).is_none() {
            return self.answer_for_closed_channel(channel, &request, &event, out);
        }
        let answer = match (request, event) {
            (ShardRequest::Subscribe { serial, .. }, Event::Subscribed(_, Ok(()))) => {
                let Some(consumer) = self.consumers.get(serial) else {
                    return;
                };
                Ok(Answer::Subscribed {
                    tag: Arc::clone(&consumer.tag),
                    token: consumer.token,
                })
            }
            (ShardRequest::Subscribe { serial, queue }, Event::Subscribed(_, Err(error))) => {
                self.end_consumer(serial, out);
                Err(self.subscribe_exception(error, &queue.name))
            }
            (ShardRequest::Unsubscribe { serial }, _) => {
                self.end_consumer(serial, out);
                Ok(Answer::Done)
            }
            (
                ShardRequest::Get {
                    queue,
                    no_ack,
                    token,
                },
                Event::Got(got),
            ) => self.got(channel, queue.shard, got, no_ack, token, out),
            (ShardRequest::Count { queue }, Event::Counted(Some((ready, consumers)))) => {
                Ok(Answer::Queue {
                    name: Arc::clone(&queue.name),
                    ready,
                    consumers,
                })
            }
            (ShardRequest::Count { queue }, _) => Err(self.no_queue(&queue.name)),
            (ShardRequest::Purge { queue }, Event::Purged(count)) if queue.is_logged() => {
                let (shard, connection) = (queue.shard, self.id);
                let input = ShardInput::Sync { connection };
                let request = ShardRequest::CommitPurge { shard, count };
                return self.request_from_shard(channel, shard, input, request, out);
            }
            (ShardRequest::Purge { .. }, Event::Purged(count))
            | (ShardRequest::CommitPurge { count, .. }, _) => Ok(Answer::Deleted(count)),
            // [`ShardRequest::expects`] has excluded other events.
            _ => return,
        };
        out.answer(answer);
    }

    /// Counts the result of [`Self::get`], and gives its message a delivery tag.
    fn got(
        &mut self,
        number: u16,
        shard: ShardId,
        got: Option<GotMessage>,
        no_ack: bool,
        token: Option<ClaimToken>,
        out: &mut SessionOutput,
    ) -> Result<Answer, Exception> {
        let channel = self.checked_channel(number)?;
        let Some(GotMessage { delivery, ready }) = got else {
            out.counts.get_empty += 1;
            channel.counters.get_empty += 1;
            return Ok(Answer::Got(None));
        };
        let held = HeldDelivery {
            shard,
            queue: delivery.queue,
            position: delivery.position,
            holder: ReceivedBy::GET,
        };
        let delivery_tag = channel.next_delivery_tag((!no_ack).then_some(held));
        out.count_get(delivery.is_redelivered(), no_ack, &mut channel.counters);
        if let Some(tracing) = &mut self.tracing {
            let view = MessageView::sent(&delivery.message);
            let tag = (!no_ack).then_some(delivery_tag);
            tracing.sent(number, delivery.queue, view, tag, out);
        }
        Ok(Answer::Got(Some(Box::new(Fetched {
            resume: token.zip(delivery.sequence),
            delivery,
            delivery_tag,
            ready,
        }))))
    }

    /// Requeues a fetched message whose channel closed before the shard answered. This happens after a consumer timeout on
    /// the channel.
    fn answer_for_closed_channel(
        &self,
        number: u16,
        request: &ShardRequest,
        event: &Event,
        out: &mut SessionOutput,
    ) {
        if let ShardRequest::Get { queue, no_ack, .. } = request
            && !no_ack
            && let Event::Got(Some(got)) = event
        {
            return_delivery(queue.shard, self.key_of(number), &got.delivery, out);
        }
    }

    fn subscribe_exception(&self, error: SubscribeError, queue: &str) -> Exception {
        match error {
            SubscribeError::QueueGone => self.no_queue(queue),
            SubscribeError::ExclusiveUse => exclusive_use(queue, &self.vhost),
            SubscribeError::TooManyConsumers => Exception::channel(
                ReplyCode::PreconditionFailed,
                format!("consumer limit per stream of {STREAM_CONSUMERS} reached"),
            ),
            // A policy reached the queue after `subscribe` had checked its settings.
            SubscribeError::NoAcknowledgements => {
                self.requires_acks(queue, "a new ordering-key or max-unacked policy")
            }
        }
    }

    fn requires_acks(&self, queue: &str, setting: &str) -> Exception {
        Exception::channel(
            ReplyCode::PreconditionFailed,
            format!(
                "queue '{queue}' in vhost '{}' has {setting}, which requires acknowledgements: consume with no_ack=false",
                self.vhost
            ),
        )
    }
}

/// Returns the client's consumer tag, or a generated one if it is empty.
pub(super) fn consumer_tag(given: &str, context: &mut SessionContext<'_>) -> Arc<str> {
    if !given.is_empty() {
        return given.into();
    }
    let key = base64url::encode((context.random)(), base64url::KEY_LEN);
    format!("amq.ctag-{key}").into()
}
