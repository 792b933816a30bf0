//! `basic.consume`, `basic.cancel`, `basic.get` and `queue.purge`. Each sends a request to the
//! queue's shard and replies to the client once the shard responds.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;

use warren_amqp::{ReplyCode, ToClient, basic, queue};
use warren_model::{ClaimToken, ConnectionId, ConsumerKey, Exception, QueueId, ShardId};
use warren_queue::limits::{DELIVERY_CREDIT_MIN_BYTES, STREAM_CONSUMERS};
use warren_queue::{
    Claim, ClaimantAction, ClaimantRequest, Event, GotMessage, QueueKind, ShardInput,
    SubscribeError,
};
use warren_topology::{QueueRecord, Topology, Verb};

use super::channel::Channel;
use super::claims::{new_token, refuse_claim, send_identity};
use super::consume_arguments::{ConsumeRequest, check_arguments, exclusive_use, no_consumers};
use super::deliver::return_delivery;
use super::direct_reply::DIRECT_REPLY_TO;
use super::{Origin, Session, SessionContext, SessionOutput, Waiting, base64url};
use crate::limits::{
    CONSUMERS_PER_CHANNEL, CONSUMERS_PER_CONNECTION, DELIVERY_CREDIT_MIN_MESSAGES,
};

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
    /// The per-consumer `basic.qos` limit in effect when the consumer started. 0 means unlimited.
    pub(super) prefetch: u16,
    /// Encoded arguments of `basic.consume`.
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

/// What to send to the client once a shard has responded.
#[derive(Debug)]
pub(super) enum Reply {
    ConsumeOk {
        serial: u32,
        queue: Arc<QueueRecord>,
        no_wait: bool,
    },
    CancelOk {
        serial: u32,
        tag: Arc<str>,
        no_wait: bool,
    },
    Get {
        queue: Arc<QueueRecord>,
        no_ack: bool,
        token: Option<ClaimToken>,
    },
    /// `claim.request-ok` for a resume without a consumer. See [`Session::claimed`].
    ClaimOk,
    DeclareOk {
        queue: Arc<QueueRecord>,
        no_wait: bool,
    },
    /// The first step of `queue.purge`.
    Purge {
        queue: Arc<QueueRecord>,
        no_wait: bool,
    },
    /// `queue.purge-ok`, when the shard has committed the purge.
    PurgeOk { shard: ShardId, count: u64 },
}

impl Reply {
    /// Returns true if `event` answers this request.
    pub(super) fn expects(&self, event: &Event) -> bool {
        match (self, event) {
            (Self::ConsumeOk { serial, .. }, Event::Subscribed(key, _))
            | (Self::CancelOk { serial, .. }, Event::Unsubscribed(key)) => *serial == key.serial,
            (Self::Get { .. }, Event::Got(_))
            | (Self::DeclareOk { .. }, Event::Counted(_))
            | (Self::Purge { .. }, Event::Purged(_))
            | (Self::PurgeOk { .. }, Event::Synced) => true,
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

impl Session {
    /// Handles `basic.consume`. When resuming, `claim` lists the messages that the consumer held on
    /// its previous connection.
    pub(super) fn basic_consume(
        &mut self,
        context: &mut SessionContext<'_>,
        origin: Origin,
        consume: &basic::Consume<'_>,
        claim: Option<Claim>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        check_arguments(consume.arguments)?;
        if consume.queue == DIRECT_REPLY_TO && claim.is_none() {
            return self.consume_replies(context, origin, consume, out);
        }
        check_unused(self.open_channel(origin)?, consume.consumer_tag)?;
        let queue = self.find_queue(context.topology, origin, consume.queue, Verb::Consume)?;
        let tag = consumer_tag(consume.consumer_tag, context);
        let serial = self.last_serial.wrapping_add(1);
        let on_connection = self.consumers.len();
        let channel = self.open_channel(origin)?;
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
        let can_claim = !consume.no_ack && self.can_claim(origin.channel, &settings);
        let token = can_claim.then(|| new_token(context));
        let channel = self.open_channel(origin)?;
        channel.consumer_tags.insert(tag.clone(), serial);
        self.last_serial = serial;
        let consumer = Consumer {
            shard: queue.shard,
            queue: queue.id,
            channel: origin.channel,
            tag: Arc::from(tag),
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
        if claim.is_some() && token.is_none() {
            refuse_claim(origin.channel, out);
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
        let no_wait = consume.no_wait;
        self.request_from_shard(
            origin,
            queue.clone(),
            input,
            Reply::ConsumeOk {
                serial,
                queue,
                no_wait,
            },
            out,
        );
        Ok(())
    }

    pub(super) fn basic_cancel(
        &mut self,
        origin: Origin,
        cancel: &basic::Cancel<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let serial = self
            .open_channel(origin)?
            .consumer_tags
            .get(cancel.consumer_tag)
            .copied();
        let Some((serial, consumer)) =
            serial.and_then(|serial| Some((serial, self.consumers.get(serial)?)))
        else {
            self.cancel_replies(origin, cancel.consumer_tag, out);
            // RabbitMQ also confirms the cancellation of an unknown tag.
            if !cancel.no_wait {
                let ok = basic::CancelOk {
                    consumer_tag: cancel.consumer_tag,
                };
                out.send(origin.channel, &ToClient::BasicCancelOk(ok));
            }
            return Ok(());
        };
        // Wait for the shard, so that messages in transit arrive before `basic.cancel-ok`.
        out.send_to_shard(consumer.shard, consumer.unsubscribe(self.id, serial));
        let reply = Reply::CancelOk {
            serial,
            tag: consumer.tag.clone(),
            no_wait: cancel.no_wait,
        };
        self.waiting = Some(Waiting::Shard { origin, reply });
        Ok(())
    }

    pub(super) fn basic_get(
        &mut self,
        context: &mut SessionContext<'_>,
        origin: Origin,
        get: &basic::Get<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let queue = self.find_queue(context.topology, origin, get.queue, Verb::Get)?;
        self.check_get(context.topology, &queue)?;
        if !queue.is_temporary() {
            context.connection_counter.mark_worker();
        }
        let holder = ConsumerKey {
            connection: self.id,
            channel: origin.channel,
            serial: 0,
        };
        self.used_queues.insert(queue.shard, queue.id);
        let token = if get.no_ack {
            None
        } else {
            self.token_of_get(context, origin, &queue)?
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
                no_ack: get.no_ack,
            },
        };
        self.request_from_shard(
            origin,
            queue.clone(),
            input,
            Reply::Get {
                queue,
                no_ack: get.no_ack,
                token,
            },
            out,
        );
        Ok(())
    }

    /// Returns the resume token for this channel's `basic.get` deliveries from `queue`, if they are
    /// resumable.
    fn token_of_get(
        &mut self,
        context: &mut SessionContext<'_>,
        origin: Origin,
        queue: &QueueRecord,
    ) -> Result<Option<ClaimToken>, Exception> {
        if !self.capabilities.claims
            || !self.can_claim(origin.channel, &context.topology.settings(queue))
        {
            return Ok(None);
        }
        let channel = self.open_channel(origin)?;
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

    pub(super) fn queue_purge(
        &mut self,
        context: &SessionContext<'_>,
        origin: Origin,
        purge: &queue::Purge<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let queue = self.find_queue(context.topology, origin, purge.queue, Verb::Purge)?;
        if context.topology.settings(&queue).kind == QueueKind::Stream {
            // Stream readers cannot otherwise remove messages, so purging requires permission to
            // delete the queue.
            self.find_queue(context.topology, origin, purge.queue, Verb::Delete)?;
        }
        out.purges.push(Arc::clone(&queue.name));
        let input = ShardInput::Purge {
            queue: queue.id,
            connection: self.id,
        };
        let reply = Reply::Purge {
            queue: Arc::clone(&queue),
            no_wait: purge.no_wait,
        };
        self.request_from_shard(origin, queue, input, reply, out);
        Ok(())
    }

    /// Sends `queue.purge-ok` once the purge is committed. Until then, a crash or a leader change
    /// would bring the messages back.
    fn confirm_purge(
        &mut self,
        origin: Origin,
        queue: Arc<QueueRecord>,
        count: u64,
        out: &mut SessionOutput,
    ) {
        if !queue.is_logged() {
            return send_purge_ok(origin, count, out);
        }
        let input = ShardInput::Sync {
            connection: self.id,
        };
        let reply = Reply::PurgeOk {
            shard: queue.shard,
            count,
        };
        self.request_from_shard(origin, queue, input, reply, out);
    }

    /// Returns whether the next [`Event::Synced`] from `sender` is for a purge rather than
    /// `claim.sync`. Any earlier `claim.sync` has been answered by then, because a purge queues
    /// behind deferred inputs.
    pub(super) fn awaits_commit_of_purge(&self, sender: ShardId) -> bool {
        matches!(
            self.waiting,
            Some(Waiting::Shard { reply: Reply::PurgeOk { shard, .. }, .. }) if shard == sender
        )
    }

    /// Asks the shard for the message and consumer counts in `queue.declare-ok`.
    pub(super) fn count(
        &mut self,
        origin: Origin,
        queue: Arc<QueueRecord>,
        no_wait: bool,
        out: &mut SessionOutput,
    ) {
        let input = ShardInput::Count {
            queue: queue.id,
            connection: self.id,
        };
        self.request_from_shard(
            origin,
            queue.clone(),
            input,
            Reply::DeclareOk { queue, no_wait },
            out,
        );
    }

    pub(super) fn request_from_shard(
        &mut self,
        origin: Origin,
        queue: Arc<QueueRecord>,
        input: ShardInput,
        reply: Reply,
        out: &mut SessionOutput,
    ) {
        out.send_to_shard(queue.shard, input);
        self.waiting = Some(Waiting::Shard { origin, reply });
    }

    /// Looks up a queue and checks that this connection may perform `verb` on it.
    pub(super) fn find_queue(
        &mut self,
        topology: &Topology,
        origin: Origin,
        name: &str,
        verb: Verb,
    ) -> Result<Arc<QueueRecord>, Exception> {
        let name = self.queue_name(origin, name)?;
        topology.accessible_queue(&self.identity, &self.vhost, &name, self.id, verb)
    }

    fn no_queue(&self, name: &str) -> Exception {
        Exception::channel(
            ReplyCode::NotFound,
            format!("no queue '{name}' in vhost '{}'", self.vhost),
        )
    }

    /// Completes a method after a shard has answered.
    pub(super) fn shard_answered(
        &mut self,
        origin: Origin,
        reply: Reply,
        answer: Event,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        match (reply, answer) {
            (
                Reply::ConsumeOk {
                    serial,
                    queue,
                    no_wait,
                },
                Event::Subscribed(_, result),
            ) => match result {
                Ok(()) => {
                    if let (Some(consumer), false) = (self.consumers.get(serial), no_wait) {
                        if let Some(token) = consumer.token {
                            send_identity(origin.channel, token, 0, out);
                        }
                        let ok = basic::ConsumeOk {
                            consumer_tag: &consumer.tag,
                        };
                        out.send(origin.channel, &ToClient::BasicConsumeOk(ok));
                    }
                    Ok(())
                }
                Err(error) => {
                    self.end_consumer(serial, out);
                    Err(self.subscribe_exception(error, &queue.name))
                }
            },
            (
                Reply::CancelOk {
                    serial,
                    tag,
                    no_wait,
                },
                Event::Unsubscribed(_),
            ) => {
                self.end_consumer(serial, out);
                if !no_wait {
                    out.send(
                        origin.channel,
                        &ToClient::BasicCancelOk(basic::CancelOk { consumer_tag: &tag }),
                    );
                }
                Ok(())
            }
            (
                Reply::Get {
                    queue,
                    no_ack,
                    token,
                },
                Event::Got(got),
            ) => {
                match got {
                    None => {
                        out.counts.get_empty += 1;
                        self.open_channel(origin)?.counters.get_empty += 1;
                        out.send(origin.channel, &ToClient::BasicGetEmpty(basic::GetEmpty));
                    }
                    Some(message) => {
                        if let Some((token, sequence)) = token.zip(message.delivery.sequence) {
                            send_identity(origin.channel, token, sequence, out);
                        }
                        self.got(origin, &queue, &message, no_ack, out)?;
                    }
                }
                Ok(())
            }
            (Reply::DeclareOk { queue, no_wait }, Event::Counted(counts)) => {
                let (ready, consumers) = counts.ok_or_else(|| self.no_queue(&queue.name))?;
                if !no_wait {
                    let ok = queue::DeclareOk {
                        queue: &queue.name,
                        message_count: count_field(ready),
                        consumer_count: count_field(consumers),
                    };
                    out.send(origin.channel, &ToClient::QueueDeclareOk(ok));
                }
                Ok(())
            }
            (Reply::Purge { queue, no_wait }, Event::Purged(count)) => {
                if !no_wait {
                    self.confirm_purge(origin, queue, count, out);
                }
                Ok(())
            }
            (Reply::PurgeOk { count, .. }, Event::Synced) => {
                send_purge_ok(origin, count, out);
                Ok(())
            }
            // [`Reply::expects`] has excluded other events.
            _ => Ok(()),
        }
    }

    /// Requeues the message of a `basic.get` whose channel closed before the shard answered. This
    /// happens after a consumer timeout on the channel.
    pub(super) fn answer_for_closed_channel(
        &self,
        origin: Origin,
        reply: &Reply,
        answer: &Event,
        out: &mut SessionOutput,
    ) {
        if let (
            Reply::Get {
                queue,
                no_ack: false,
                ..
            },
            Event::Got(Some(GotMessage { delivery, .. })),
        ) = (reply, answer)
        {
            return_delivery(queue.shard, self.key_of(origin.channel), delivery, out);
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
            // A policy reached the queue after `basic_consume` had checked its settings.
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
pub(super) fn consumer_tag(given: &str, context: &mut SessionContext<'_>) -> String {
    match given {
        "" => format!(
            "amq.ctag-{}",
            base64url::encode((context.random)(), base64url::KEY_LEN)
        ),
        tag => tag.to_string(),
    }
}

/// Rejects a consumer tag that the channel already uses.
pub(super) fn check_unused(channel: &Channel, tag: &str) -> Result<(), Exception> {
    if channel.consumer_tags.contains_key(tag) {
        return Err(Exception::connection(
            ReplyCode::NotAllowed,
            format!("attempt to reuse consumer tag '{tag}'"),
        ));
    }
    Ok(())
}

/// Converts a count to a 32-bit protocol field, saturating on overflow.
pub(super) fn count_field(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn send_purge_ok(origin: Origin, count: u64, out: &mut SessionOutput) {
    let ok = queue::PurgeOk {
        message_count: count_field(count),
    };
    out.send(origin.channel, &ToClient::QueuePurgeOk(ok));
}
