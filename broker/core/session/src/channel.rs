//! Per-channel state, channel open and close, and dispatch of channel methods.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};

use warren_amqp::{ReplyCode, ToClient, ToServer, access, channel, confirm};
use warren_model::command::PublishNumber;
use warren_model::{ChannelKey, ClaimToken, Exception};
use warren_queue::Settlement;

use super::close::reply_text;
use super::confirm::{Answer, Confirms};
use super::deliver::return_delivery;
use super::direct_reply::ReplyConsumer;
use super::keep_addresses::KeptAddresses;
use super::prefetch::{DeferredDeliveries, PausedConsumers, Prefetch};
use super::publish::Assembly;
use super::publish_once::NumberedPublisher;
use super::transaction::Transaction;
use super::unacked::{HeldDelivery, Unacked};
use super::{ChannelCounters, Origin, Session, SessionContext, SessionOutput, Waiting};

#[derive(Debug, Default)]
pub(super) struct Channel {
    /// `channel.close` was sent, so everything but the reply is ignored (spec 1.5.2.5).
    closing: bool,
    /// The message that is being received.
    pub(super) assembly: Assembly,
    /// Set by `channel.open` if the client numbers its publishes.
    pub(super) publisher: Option<NumberedPublisher>,
    /// If set, publishes bypass routing and go to the last declared queue.
    pub(super) kept_addresses: Option<KeptAddresses>,
    /// The client may redeclare server-named queues under their previous names.
    pub(super) restores_names: bool,
    /// Set by `confirm.select`.
    pub(super) confirms: Option<Confirms>,
    /// True if a nack reaches the application. The sidecar enables confirms on all its numbered channels, and sends a second
    /// `confirm.select` if the application has asked for them too.
    pub(super) reports_nacks: bool,
    /// Set by `tx.select`. Mutually exclusive with `confirms`.
    pub(super) transaction: Option<Box<Transaction>>,
    pub(super) unacked: Unacked,
    pub(super) last_delivery_tag: u64,
    pub(super) prefetch: Prefetch,
    /// Deliveries held back by the channel's prefetch limit, oldest first.
    pub(super) deferred: DeferredDeliveries,
    /// Consumers paused in their queues because of the channel's prefetch limit.
    pub(super) paused: PausedConsumers,
    /// `last_delivery_tag` at the last [`Session::check_full_channels`] that found the channel at its limit.
    pub(super) checked_delivery_tag: u64,
    /// Serial numbers of consumers by tag.
    pub(super) consumer_tags: BTreeMap<String, u32>,
    /// Consumer of direct replies.
    pub(super) replies: Option<ReplyConsumer>,
    /// Secret from which resume tokens for `basic.get` are derived. Generated on first use.
    pub(super) get_secret: Option<ClaimToken>,
    pub(super) counters: ChannelCounters,
    /// Name of the last declared queue. Methods with an empty queue name use it.
    pub(super) last_queue: String,
}

/// Sent in the reserved field of `channel.open` by a client that is restoring its queues after a
/// reconnect.
const RESTORE: &str = "warren-restore";

impl Channel {
    /// Returns false after `channel.close` was sent.
    pub(super) fn is_open(&self) -> bool {
        !self.closing
    }

    /// Returns true if the next frame may be a `basic.publish`.
    #[inline]
    pub(super) fn accepts_publish(&self) -> bool {
        !self.closing && !self.assembly.is_in_progress()
    }

    /// Returns the number of the next publish if the client numbers its publishes.
    pub(super) fn publish_number(&self) -> Option<PublishNumber> {
        let published = self.confirms.as_ref()?.published_count();
        self.publisher?.number(published)
    }

    /// Takes the next `basic.ack` or `basic.nack` for the publisher.
    pub(super) fn confirm_due(&mut self) -> Option<Answer> {
        if self.closing {
            return None;
        }
        self.confirms.as_mut()?.due()
    }

    /// Allocates the next delivery tag, and tracks `held` until the client settles it.
    #[inline]
    pub(super) fn next_delivery_tag(&mut self, held: Option<HeldDelivery>) -> u64 {
        self.last_delivery_tag += 1;
        if let Some(held) = held {
            self.unacked.push(self.last_delivery_tag, held);
        }
        self.last_delivery_tag
    }
}

impl Session {
    /// Returns the channel if it is open.
    pub(super) fn channel(&mut self, number: u16) -> Option<&mut Channel> {
        self.channels
            .get_mut(number)
            .filter(|channel| !channel.closing)
    }

    /// Returns the channel on which a method arrived. `channel_method` has already checked that it
    /// is open.
    pub(super) fn open_channel(&mut self, origin: Origin) -> Result<&mut Channel, Exception> {
        self.channel(origin.channel).ok_or_else(channel_not_open)
    }

    /// Returns the key by which shards identify a channel.
    pub(super) fn key_of(&self, channel: u16) -> ChannelKey {
        ChannelKey {
            connection: self.id,
            channel,
        }
    }

    pub(super) fn channel_method(
        &mut self,
        context: &mut SessionContext<'_>,
        origin: Origin,
        method: ToServer<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        match self.channels.get(origin.channel) {
            None => return self.first_method(context, origin, &method, out),
            Some(channel) if channel.closing => {
                self.closing_method(origin.channel, &method, out);
                return Ok(());
            }
            Some(channel) if channel.assembly.is_in_progress() => {
                let exception = channel.assembly.interrupted();
                let publish = self.content_origin(origin.channel);
                self.fail(publish, exception, out);
                return Ok(());
            }
            Some(_) => {}
        }
        match method {
            ToServer::BasicPublish(_) if self.alarm.is_on() => {
                self.block(out);
                Ok(())
            }
            ToServer::BasicPublish(publish) => self.basic_publish(origin, &publish),
            ToServer::BasicAck(ack) => self.basic_ack(origin, ack, out),
            ToServer::BasicNack(nack) => self.basic_nack(origin, nack, out),
            ToServer::BasicReject(reject) => self.basic_reject(origin, reject, out),
            ToServer::JobFail(fail) => self.job_fail(origin, fail, out),
            ToServer::JobRelease(release) => self.job_release(origin, release, out),
            ToServer::BasicRecover(recover) => {
                self.basic_recover(origin, recover.requeue, true, out)
            }
            ToServer::BasicRecoverAsync(recover) => {
                self.basic_recover(origin, recover.requeue, false, out)
            }
            ToServer::BasicGet(get) => self.basic_get(context, origin, &get, out),
            ToServer::BasicConsume(consume) => {
                self.basic_consume(context, origin, &consume, None, out)
            }
            ToServer::ClaimRequest(request) => self.claim_request(context, origin, &request, out),
            ToServer::BasicCancel(cancel) => self.basic_cancel(origin, &cancel, out),
            ToServer::BasicCancelOk(_) => Ok(()),
            ToServer::BasicQos(qos) => self.basic_qos(origin, qos, out),
            ToServer::ConfirmSelect(select) => self.confirm_select(origin, select, out),
            ToServer::ChannelClose(_) => {
                let close_ok = ToClient::ChannelCloseOk(channel::CloseOk);
                let consumers = self.remove_channel(origin.channel, out);
                self.end_channel(origin.channel, consumers, &close_ok, out);
                Ok(())
            }
            ToServer::ChannelFlow(flow) => channel_flow(origin, flow, out),
            ToServer::ChannelFlowOk(_) => Ok(()),
            ToServer::AccessRequest(_) => {
                // Deprecated, but answered for the sake of older clients, as in RabbitMQ.
                out.send(
                    origin.channel,
                    &ToClient::AccessRequestOk(access::RequestOk { ticket: 1 }),
                );
                Ok(())
            }
            ToServer::TxSelect(_) => self.tx_select(origin, out),
            ToServer::TxCommit(_) => self.tx_commit(context, origin, out),
            ToServer::TxRollback(_) => self.tx_rollback(origin, out),
            ToServer::ChannelOpen(_) => Err(Exception::connection(
                ReplyCode::ChannelError,
                "second 'channel.open' seen",
            )),
            method => self.declare_method(context, origin, method, out),
        }
    }

    /// Handles a method on a channel that is not open. Only `channel.open` is allowed.
    fn first_method(
        &mut self,
        context: &mut SessionContext<'_>,
        origin: Origin,
        method: &ToServer<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let open = match method {
            ToServer::ChannelOpen(open) => open,
            // Client and broker closed the channel at the same time.
            ToServer::ChannelCloseOk(_) => return Ok(()),
            _ => return Err(channel_not_open()),
        };
        let publisher = NumberedPublisher::parse(open.out_of_band, &self.vhost)?;
        // As in RabbitMQ, channel-max limits the number of open channels, not their highest number.
        if self.channels.len() >= usize::from(self.channel_max) {
            let text = format!(
                "number of channels opened ({}) has reached the negotiated channel_max ({})",
                self.channels.len(),
                self.channel_max
            );
            // RabbitMQ reports this error without a method.
            self.close(Origin::none(0), ReplyCode::NotAllowed, &text, out);
            return Ok(());
        }
        let identity = &self.identity;
        let topology = context.topology;
        context
            .connection_counter
            .open_channel(self.channels.len(), &mut |open| {
                topology.may_open_channel(identity, open)
            })?;
        let kept_addresses = if self.options.is_mover {
            Some(KeptAddresses::default())
        } else {
            KeptAddresses::parse(open.out_of_band, &self.vhost, identity, topology)?
        };
        self.has_publish_options |= publisher.is_some() || kept_addresses.is_some();
        let channel = Channel {
            publisher,
            kept_addresses,
            restores_names: open.out_of_band == RESTORE,
            ..Channel::default()
        };
        self.channels.insert(origin.channel, channel);
        out.counts.channels_opened += 1;
        out.send(origin.channel, &ToClient::ChannelOpenOk(channel::OpenOk));
        Ok(())
    }

    fn closing_method(&mut self, number: u16, method: &ToServer<'_>, out: &mut SessionOutput) {
        match method {
            ToServer::ChannelCloseOk(_) => drop(self.channels.remove(number)),
            ToServer::ChannelClose(_) => {
                self.channels.remove(number);
                out.send(number, &ToClient::ChannelCloseOk(channel::CloseOk));
            }
            _ => {}
        }
    }

    /// Sends `channel.close` and requeues unacknowledged messages. The client can reuse the channel
    /// number after its `channel.close-ok`.
    pub(super) fn close_channel(
        &mut self,
        origin: Origin,
        code: ReplyCode,
        text: &str,
        out: &mut SessionOutput,
    ) {
        let consumers = self.remove_channel(origin.channel, out);
        self.channels.insert(
            origin.channel,
            Channel {
                closing: true,
                ..Channel::default()
            },
        );
        let text = reply_text(code, text);
        out.notices
            .push(origin.notice(format!("channel {} closed: {text}", origin.channel), code));
        let close = channel::Close {
            reply_code: code.code(),
            reply_text: &text,
            class_id: origin.class_id,
            method_id: origin.method_id,
        };
        let close = ToClient::ChannelClose(close);
        self.end_channel(origin.channel, consumers, &close, out);
    }

    /// Removes a channel with its consumers, and requeues its unacknowledged messages. Returns the serial numbers of
    /// consumers on auto-delete queues.
    fn remove_channel(&mut self, number: u16, out: &mut SessionOutput) -> BTreeSet<u32> {
        let mut of_auto_delete = BTreeSet::new();
        self.roll_back(number);
        self.waiting.take_if(
            |waiting| matches!(waiting, Waiting::Commit { origin } if origin.channel == number),
        );
        let Some(mut channel) = self.channels.remove(number) else {
            return of_auto_delete;
        };
        out.counts.channels_closed += 1;
        self.confirm_watch.forget(number);
        if let Some(tracing) = &mut self.tracing {
            tracing.abandon(Some(number), out);
        }
        self.publishers -= usize::from(channel.counters.published > 0);
        self.unfinished_bytes -= channel.assembly.unfinished_bytes();
        self.unconfirmed -= channel.confirms.as_ref().map_or(0, Confirms::outstanding);
        out.reply_addresses
            .extend(channel.replies.map(|consumer| (consumer.address, false)));
        let id = self.id;
        for (serial, consumer) in self
            .consumers
            .remove_where(|consumer| consumer.is_on(number))
        {
            out.send_to_shard(consumer.shard, consumer.unsubscribe(id, serial));
            self.client_table_bytes -= consumer.arguments.len();
            if consumer.is_on_auto_delete {
                of_auto_delete.insert(serial);
            }
        }
        let key = self.key_of(number);
        channel
            .deferred
            .take()
            .iter()
            .for_each(|deferred| return_delivery(deferred.shard, key, &deferred.delivery, out));
        // Retrying a refused commit must not count towards the delivery limit of the worker's
        // input.
        let is_commit_refused = channel.transaction.as_ref().is_some_and(|it| it.refused);
        let settlement = if self.options.is_internal || is_commit_refused {
            Settlement::Requeue
        } else {
            Settlement::Fail
        };
        channel.unacked.settle_up_to(key, 0, settlement, out);
        of_auto_delete
    }

    fn confirm_select(
        &mut self,
        origin: Origin,
        select: confirm::Select,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let generation = self.confirm_generation;
        let channel = self.open_channel(origin)?;
        if channel.transaction.is_some() {
            let text = "cannot switch from tx to confirm mode";
            return Err(Exception::channel(ReplyCode::PreconditionFailed, text));
        }
        channel.reports_nacks = channel.publisher.is_none() || channel.confirms.is_some();
        if channel.confirms.is_none() {
            channel.confirms = Some(Confirms::new(generation));
            self.confirm_generation = generation.wrapping_add(1);
        }
        if !select.no_wait {
            out.send(
                origin.channel,
                &ToClient::ConfirmSelectOk(confirm::SelectOk),
            );
        }
        Ok(())
    }

    /// Records a shard's response to publishes, and schedules confirms for the channel.
    pub(super) fn confirmed(&mut self, number: u16, answer: impl FnOnce(&mut Confirms)) {
        let Some(channel) = self.channel(number) else {
            return;
        };
        let committing = channel
            .transaction
            .as_mut()
            .map(|transaction| &mut transaction.answers);
        if let Some(confirms) = committing.or(channel.confirms.as_mut()) {
            answer(confirms);
            self.confirms_due(number);
        }
    }

    pub(super) fn confirms_due(&mut self, number: u16) {
        if self.confirms_due.last() != Some(&number) {
            self.confirms_due.push(number);
        }
    }

    /// Returns the queue name of a method. An empty name means the last queue that was declared on
    /// the channel.
    pub(super) fn queue_name(&mut self, origin: Origin, name: &str) -> Result<String, Exception> {
        let last = &self.open_channel(origin)?.last_queue;
        match (name, last.as_str()) {
            ("", "") => Err(Exception::channel(
                ReplyCode::NotFound,
                "no previously declared queue",
            )),
            ("", last) => Ok(last.to_string()),
            (name, _) => Ok(name.to_string()),
        }
    }
}

fn channel_flow(
    origin: Origin,
    flow: channel::Flow,
    out: &mut SessionOutput,
) -> Result<(), Exception> {
    if !flow.active {
        return Err(Exception::connection(
            ReplyCode::NotImplemented,
            "active=false",
        ));
    }
    out.send(
        origin.channel,
        &ToClient::ChannelFlowOk(channel::FlowOk { active: true }),
    );
    Ok(())
}

fn channel_not_open() -> Exception {
    Exception::connection(ReplyCode::ChannelError, "expected 'channel.open'")
}
