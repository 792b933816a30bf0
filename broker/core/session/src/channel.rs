//! Per-channel state, and opening and closing channels.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::task::Poll;

use warren_amqp::ReplyCode;
use warren_model::command::PublishNumber;
use warren_model::{ChannelKey, ClaimToken, Exception};
use warren_queue::Settlement;

use crate::client::Waiting;
use crate::confirm::Confirms;
use crate::deliver::return_delivery;
use crate::direct_reply::ReplyConsumer;
use crate::keep_addresses::KeptAddresses;
use crate::prefetch::{DeferredDeliveries, PausedConsumers, Prefetch};
use crate::publish_once::NumberedPublisher;
use crate::transaction::Transaction;
use crate::unacked::{HeldDelivery, Unacked};
use crate::{ChannelCounters, Client, SessionContext, SessionOutput};

/// The state of a channel number that is in use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ChannelState {
    /// The channel accepts requests.
    #[default]
    Open,
    /// The channel has been emptied by [`Client::close_channel`], but its number isn't free yet.
    Closing,
}

#[derive(Debug, Default)]
pub(super) struct Channel {
    state: ChannelState,
    /// Bytes of partially received messages.
    pub(super) unfinished_bytes: u64,
    /// Set if the client numbers its publishes.
    pub(super) publisher: Option<NumberedPublisher>,
    /// If set, publishes bypass routing and go to the last declared queue.
    pub(super) kept_addresses: Option<KeptAddresses>,
    /// The client may redeclare server-named queues under their previous names.
    pub(super) restores_names: bool,
    /// Set by [`Client::enable_confirms`].
    pub(super) confirms: Option<Confirms>,
    /// True if a nack reaches the application. The sidecar enables confirms on all its numbered channels, and sends a second
    /// `confirm.select` if the application has asked for them too.
    pub(super) reports_nacks: bool,
    /// Set by [`Client::enable_transactions`]. Mutually exclusive with `confirms`.
    pub(super) transaction: Option<Box<Transaction>>,
    pub(super) unacked: Unacked,
    pub(super) last_delivery_tag: u64,
    pub(super) prefetch: Prefetch,
    /// Deliveries held back by the channel's prefetch limit, oldest first.
    pub(super) deferred: DeferredDeliveries,
    /// Consumers paused in their queues because of the channel's prefetch limit.
    pub(super) paused: PausedConsumers,
    /// `last_delivery_tag` at the last [`Client::check_full_channels`] that found the channel at its limit.
    pub(super) checked_delivery_tag: u64,
    /// Serial numbers of consumers by tag.
    pub(super) consumer_tags: BTreeMap<Arc<str>, u32>,
    /// Consumer of direct replies.
    pub(super) replies: Option<ReplyConsumer>,
    /// Secret from which resume tokens for `basic.get` are derived. Generated on first use.
    pub(super) get_secret: Option<ClaimToken>,
    pub(super) counters: ChannelCounters,
    /// Name of the last declared queue.
    pub(super) last_queue: String,
}

/// The channel option of a client that is restoring its queues after a reconnect.
const RESTORE: &str = "warren-restore";

impl Channel {
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.state == ChannelState::Open
    }

    /// Returns the number of the next publish if the client numbers its publishes.
    pub(super) fn publish_number(&self) -> Option<PublishNumber> {
        let published = self.confirms.as_ref()?.published_count();
        self.publisher?.number(published)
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

impl Client {
    /// Returns the state of a channel, or `None` if its number is free.
    #[inline]
    pub fn channel_state(&self, number: u16) -> Option<ChannelState> {
        self.channels.get(number).map(|channel| channel.state)
    }

    /// Returns the channel if it is open.
    #[inline]
    pub(super) fn channel(&mut self, number: u16) -> Option<&mut Channel> {
        self.channels
            .get_mut(number)
            .filter(|channel| channel.is_open())
    }

    /// Returns the channel that a protocol has named, which should be open.
    #[inline]
    pub(super) fn checked_channel(&mut self, number: u16) -> Result<&mut Channel, Exception> {
        self.channel(number).ok_or_else(|| not_open(number))
    }

    /// Returns the key by which shards identify a channel.
    pub(super) fn key_of(&self, channel: u16) -> ChannelKey {
        ChannelKey {
            connection: self.id,
            channel,
        }
    }

    /// Returns the name of the queue that was last declared on a channel.
    pub fn last_queue(&self, number: u16) -> Option<&str> {
        let name = self.channels.get(number)?.last_queue.as_str();
        (!name.is_empty()).then_some(name)
    }

    /// Opens a channel with a free `number`. Ordinary clients have no `option`. Warren's own clients use it to number their
    /// publishes, to [keep addresses](crate::KEEP_ADDRESSES) or to restore server-named queues. Unknown text is ignored.
    ///
    /// # Errors
    /// The option is malformed or forbidden, the user has too many channels, or the node is short of memory.
    pub fn open_channel(
        &mut self,
        context: &mut SessionContext<'_>,
        number: u16,
        option: &str,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        debug_assert!(!self.channels.contains(number), "the number is in use");
        let publisher = NumberedPublisher::parse(option, &self.vhost)?;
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
            KeptAddresses::parse(option, &self.vhost, identity, topology)?
        };
        self.has_publish_options |= publisher.is_some() || kept_addresses.is_some();
        let channel = Channel {
            publisher,
            kept_addresses,
            restores_names: option == RESTORE,
            ..Channel::default()
        };
        self.channels.insert(number, channel);
        out.counts.channels_opened += 1;
        Ok(())
    }

    /// Removes a channel's consumers and requeues its unacknowledged messages. Its number stays in use until
    /// [`Self::release_channel`].
    ///
    /// Returns [`Poll::Pending`] if auto-delete queues have to be deleted first. Hold back the channel's last frame until
    /// [`ClientEvent::Closed`](crate::ClientEvent::Closed) then, so that the client can redeclare them straight away.
    pub fn close_channel(&mut self, number: u16, out: &mut SessionOutput) -> Poll<()> {
        let consumers = self.remove_channel(number, out);
        let closing = Channel {
            state: ChannelState::Closing,
            ..Channel::default()
        };
        self.channels.insert(number, closing);
        if self.waiting.is_some() {
            // The broker is closing the channel while another request is pending, and the session
            // can only wait for one thing at a time.
            return Poll::Ready(());
        }
        self.await_deletions(consumers, false, self.phase)
    }

    /// Frees the number of a closed channel, once both sides have agreed that it is closed.
    pub fn release_channel(&mut self, number: u16) {
        let released = self.channels.remove(number);
        debug_assert!(released.is_none_or(|it| !it.is_open()), "it is still open");
    }

    /// Removes a channel with its consumers, and requeues its unacknowledged messages. Returns the serial numbers of
    /// consumers on auto-delete queues.
    fn remove_channel(&mut self, number: u16, out: &mut SessionOutput) -> BTreeSet<u32> {
        let mut of_auto_delete = BTreeSet::new();
        self.discard_transaction(number);
        self.waiting.take_if(
            |waiting| matches!(waiting, Waiting::Commit { channel } if *channel == number),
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
        self.unfinished_bytes -= channel.unfinished_bytes;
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
}

#[cold]
pub(super) fn not_open(number: u16) -> Exception {
    let text = format!("channel {number} is not open");
    Exception::connection(ReplyCode::ChannelError, text)
}
