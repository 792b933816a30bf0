//! Channel transactions.
//!
//! Messages are routed when they are published. A commit then has two steps: it sends the messages to
//! their queues, and applies the acknowledgements and rejections only once all those messages are
//! durable. A failover between the steps, or a refused publish, therefore redelivers a worker's
//! input instead of losing its result.
//!
//! As in RabbitMQ, the first step is not atomic across queues, and acknowledgements may reach the
//! message log after the commit has been answered.
//!
//! If a target queue has been replaced by another with the same name since the publish, the commit
//! fails with no effect.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;

use warren_amqp::ReplyCode;
use warren_model::{Exception, QueueId};
use warren_queue::Receipt;
use warren_topology::{Routes, Topology};

use super::confirm::Confirms;
use super::properties::CheckedProperties;
use super::publish::{PublishContext, PublishedMessage};
use super::{Answer, Client, SessionContext, SessionOutput, SpaceAnswer, SpaceRequest};
use crate::client::Waiting;
use crate::limits::TRANSACTION_BYTES;
use crate::shard_inputs::{bytes_per_queue, is_shared};

/// Estimated per-shard memory overhead of a publish, assuming it needs its own batch.
const BATCH_OVERHEAD: u64 = 256;

/// Estimated memory of a queue's entry in [`Transaction::queues`], without its name.
const QUEUE_ENTRY_BYTES: u64 = 64;

/// Publishes since the last commit or rollback. [`super::unacked::Unacked`] keeps the uncommitted
/// acknowledgements.
#[derive(Debug)]
pub(super) struct Transaction {
    /// Output of the publishes, buffered until the commit.
    output: SessionOutput,
    /// Target queues. Durable ones map to the name they had at publish time.
    queues: BTreeMap<QueueId, Option<Arc<str>>>,
    /// Publishes still awaiting a response from their shards.
    pub(super) answers: Confirms,
    /// Size of `output` in bytes.
    bytes: u64,
    /// Storage quota that the publishes will use once enqueued, in bytes.
    needed_space: u64,
    /// A queue or the storage quota has refused a message of the current commit, which closes the channel.
    pub(super) refused: bool,
}

impl Transaction {
    fn new(answers: Confirms) -> Self {
        Self {
            output: SessionOutput::default(),
            queues: BTreeMap::new(),
            answers,
            bytes: 0,
            needed_space: 0,
            refused: false,
        }
    }

    /// Buffers a message until the commit. Call [`Self::reserve`] first.
    pub(super) fn publish(
        &mut self,
        published: PublishedMessage<'_>,
        content: &CheckedProperties<'_>,
        routes: &Routes,
        receipt: Receipt,
        publish_context: PublishContext<'_>,
    ) {
        let receipt = Receipt {
            first: self.answers.next(),
            ..receipt
        };
        let batches = published.enqueue(
            content,
            routes,
            Some(receipt),
            publish_context,
            &mut self.output,
        );
        self.answers.published(batches);
    }

    /// Reserves memory for a message until the commit. `uncommitted` counts the bytes of all channels.
    ///
    /// # Errors
    /// 406 if uncommitted publishes would exceed [`TRANSACTION_BYTES`].
    pub(super) fn reserve(
        &mut self,
        published: &PublishedMessage<'_>,
        priority: Option<u8>,
        routes: &Routes,
        topology: &Topology,
        uncommitted: &mut u64,
    ) -> Result<(), Exception> {
        let shards = routes.by_shard().count().max(1) as u64;
        let is_shared = is_shared(published.len() as usize, routes.len());
        let copies = if is_shared { 1 } else { shards };
        let per_queue = size_of::<QueueId>() + bytes_per_queue(priority, routes.len());
        let bytes = copies * published.len()
            + shards * BATCH_OVERHEAD
            + (routes.len() * per_queue) as u64
            + self.remember_queues(routes, topology);
        // Always allow one maximum-size message.
        if *uncommitted > 0 && *uncommitted + bytes > TRANSACTION_BYTES {
            let text = format!(
                "publishes that wait for tx.commit exceed {TRANSACTION_BYTES} bytes; commit more often"
            );
            return Err(Exception::channel(ReplyCode::PreconditionFailed, text));
        }
        *uncommitted += bytes;
        self.bytes += bytes;
        self.needed_space += published.len() * routes.own_len() as u64;
        Ok(())
    }

    /// Records the queues in `routes`, and returns the memory of the new entries in bytes.
    fn remember_queues(&mut self, routes: &Routes, topology: &Topology) -> u64 {
        let mut bytes = 0;
        for route in routes.as_slice() {
            // A subscriber in another virtual host must not be able to fail the commit.
            if !route.is_copy
                && !self.queues.contains_key(&route.queue)
                && let Some(queue) = topology.queue_by_id(route.queue)
            {
                bytes += QUEUE_ENTRY_BYTES + queue.name.len() as u64;
                let name = queue.is_logged().then(|| Arc::clone(&queue.name));
                self.queues.insert(route.queue, name);
            }
        }
        bytes
    }

    /// Checks that no target queue has been replaced by one with the same name. The messages would
    /// miss the new queue and could be deleted with the old one.
    fn check_queues(&self, vhost: &str, topology: &Topology) -> Result<(), Exception> {
        for (id, name) in &self.queues {
            if let Some(name) = name
                && topology.queue(vhost, name).is_some_and(|it| it.id != *id)
            {
                let text = format!(
                    "queue '{name}' was replaced after a publish of this transaction, so nothing is committed; repeat the transaction"
                );
                return Err(Exception::channel(ReplyCode::PreconditionFailed, text));
            }
        }
        Ok(())
    }

    /// Discards the publishes.
    fn roll_back(&mut self) {
        self.output = SessionOutput::default();
        self.queues.clear();
        self.answers.clear();
        self.bytes = 0;
        self.needed_space = 0;
    }
}

impl Client {
    /// Makes the channel's later publishes and settlements wait for [`Self::commit`].
    ///
    /// # Errors
    /// 406 if the channel has confirms.
    pub fn enable_transactions(&mut self, number: u16) -> Result<(), Exception> {
        let generation = self.confirm_generation;
        let channel = self.checked_channel(number)?;
        if channel.confirms.is_some() {
            let text = "cannot switch from confirm to tx mode";
            return Err(Exception::channel(ReplyCode::PreconditionFailed, text));
        }
        if channel.transaction.is_none() {
            channel.transaction = Some(Box::new(Transaction::new(Confirms::new(generation))));
            self.confirm_generation = generation.wrapping_add(1);
        }
        Ok(())
    }

    /// Requests a commit, which sends the buffered publishes to their shards. The answer is [`Answer::Done`] once they
    /// are durable, or 406 if a queue has refused one. If the storage quota has to be measured first, this only
    /// blocks the connection, and the protocol makes the request again when it is passed the same frame.
    ///
    /// # Errors
    /// 406, with no effect, if the channel isn't transactional, a queue has been replaced, or the publishes exceed the
    /// virtual host's storage quota.
    pub fn commit(
        &mut self,
        context: &mut SessionContext<'_>,
        number: u16,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let vhost = Arc::clone(&self.vhost);
        let transaction = self.transaction(number)?;
        transaction.check_queues(&vhost, context.topology)?;
        let bytes = transaction.needed_space;
        let answer = if bytes == 0 {
            SpaceAnswer::Granted
        } else {
            context.connection_counter.reserve_space(SpaceRequest {
                bytes,
                queues: &mut transaction.queues.keys().copied(),
                is_commit: true,
            })
        };
        match answer {
            SpaceAnswer::Granted => {
                self.notify_unblocked(out);
                self.send_publishes(number, out)
            }
            SpaceAnswer::Wait => {
                self.wait_for_space(0, out);
                Ok(())
            }
            SpaceAnswer::Full => {
                transaction.refused = true;
                self.notify_unblocked(out);
                let text = format!(
                    "the transaction's {bytes} bytes don't fit into max-stored-bytes of the virtual host, so nothing is committed; consume messages or raise the limit"
                );
                Err(Exception::channel(ReplyCode::PreconditionFailed, text))
            }
        }
    }

    fn send_publishes(&mut self, number: u16, out: &mut SessionOutput) -> Result<(), Exception> {
        let transaction = self.transaction(number)?;
        transaction.queues.clear();
        transaction.needed_space = 0;
        let bytes = core::mem::take(&mut transaction.bytes);
        out.absorb(core::mem::take(&mut transaction.output));
        self.uncommitted_bytes -= bytes;
        self.waiting = Some(Waiting::Commit { channel: number });
        self.confirms_due(number);
        Ok(())
    }

    /// Applies the acknowledgements and rejections of a channel's transaction.
    fn commit_settlements(&mut self, number: u16, out: &mut SessionOutput) {
        let holder = self.key_of(number);
        let Some(channel) = self.channels.get_mut(number) else {
            return;
        };
        if let Some(tracing) = &mut self.tracing {
            for (tag, settlement) in channel.unacked.uncommitted_settlements() {
                tracing.settled(number, tag, false, settlement, out);
            }
        }
        let acknowledged = channel.unacked.commit(holder, out);
        channel.counters.acknowledged += acknowledged;
        out.counts.acknowledged += acknowledged;
        out.send_deferred(number);
    }

    /// Discards the channel's uncommitted publishes and settlements.
    ///
    /// # Errors
    /// 406 if the channel isn't transactional.
    pub fn roll_back(&mut self, number: u16) -> Result<(), Exception> {
        self.transaction(number)?;
        self.discard_transaction(number);
        Ok(())
    }

    fn transaction(&mut self, number: u16) -> Result<&mut Transaction, Exception> {
        let transaction = self.checked_channel(number)?.transaction.as_deref_mut();
        transaction.ok_or_else(|| {
            Exception::channel(
                ReplyCode::PreconditionFailed,
                "channel is not transactional",
            )
        })
    }

    /// Rolls back the transaction of a channel, if it has one.
    pub(super) fn discard_transaction(&mut self, number: u16) {
        if let Some(channel) = self.channels.get_mut(number)
            && let Some(transaction) = &mut channel.transaction
        {
            self.uncommitted_bytes -= transaction.bytes;
            transaction.roll_back();
            channel.unacked.roll_back();
        }
    }

    /// Once all shards have answered the publishes, applies the settlements and answers the commit.
    pub(super) fn finish_commit(&mut self, number: u16, out: &mut SessionOutput) {
        if !matches!(self.waiting, Some(Waiting::Commit { channel }) if channel == number) {
            return;
        }
        let Some(channel) = self.channels.get_mut(number) else {
            return;
        };
        let Some(transaction) = &mut channel.transaction else {
            return;
        };
        while let Some(answer) = transaction.answers.due() {
            transaction.refused |= answer.refused;
        }
        if transaction.answers.outstanding() > 0 {
            return;
        }
        self.waiting = None;
        if transaction.refused {
            // Closing the channel rolls back the settlements, and requeues their messages.
            let exception =
                Exception::channel(ReplyCode::PreconditionFailed, "partial tx completion");
            return out.answer(Err(exception));
        }
        self.commit_settlements(number, out);
        out.answer(Ok(Answer::Done));
    }
}
