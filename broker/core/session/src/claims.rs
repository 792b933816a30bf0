//! Lets a client keep its unacknowledged messages across a reconnect.
//!
//! Each consumer gets a secret token, and each delivery a sequence number. After a reconnect, the client presents both
//! as a [`Claim`], in [`Client::subscribe`] or [`Client::resume`]. The queue decides which messages it still holds.

use alloc::boxed::Box;
use alloc::vec::Vec;

use warren_amqp::ReplyCode;
use warren_model::{ClaimToken, ConsumerKey, Exception, ShardId};
use warren_queue::{
    Claim, ClaimAnswer, ClaimantAction, ClaimantRequest, PositionRange, QueueKind, QueueSettings,
    Settlement, ShardInput,
};
use warren_topology::Verb;

use crate::client::Waiting;
use crate::consume::ShardRequest;
use crate::unacked::{HeldDelivery, ReceivedBy};
use crate::{Client, ClientEvent, Resumed, SessionContext, SessionOutput};

impl Client {
    /// Makes deliveries resumable where their queue allows it. Call it during the handshake, if the client supports it.
    pub fn enable_resume(&mut self) {
        self.can_resume = true;
    }

    /// Returns true after [`Self::enable_resume`].
    pub fn can_resume(&self) -> bool {
        self.can_resume
    }

    /// Returns whether manually acknowledged deliveries from a queue can be resumed on this
    /// channel. The messages must survive a restart, and the channel must not be transactional,
    /// because a transaction dies with its connection.
    pub(super) fn can_claim(&mut self, channel: u16, settings: &QueueSettings) -> bool {
        let is_work_queue = matches!(settings.kind, QueueKind::Classic | QueueKind::Quorum);
        self.can_resume
            && settings.logged
            && is_work_queue
            && self
                .channel(channel)
                .is_some_and(|channel| channel.transaction.is_none())
    }

    /// Resumes messages that came from [`Self::get`] or from a since-cancelled consumer. The session waits until
    /// [`ClientEvent::Resumed`] reports the result.
    pub fn resume(
        &mut self,
        context: &mut SessionContext<'_>,
        channel: u16,
        queue: &str,
        claim: Claim,
        out: &mut SessionOutput,
    ) {
        let queue = match self.find_queue(context.topology, queue, Verb::Consume) {
            Ok(queue) if self.can_claim(channel, &context.topology.settings(&queue)) => queue,
            // The application didn't send this request, so a missing queue or permission must not
            // close the channel.
            _ => return refuse_claim(channel, out),
        };
        self.claim_bytes = size_of_val(claim.sequences.as_slice()) as u64;
        self.last_serial = self.last_serial.wrapping_add(1);
        let request = ClaimantRequest {
            queue: queue.id,
            holder: ConsumerKey {
                connection: self.id,
                channel,
                serial: self.last_serial,
            },
            token: new_token(context),
            claim: Some(claim),
            action: ClaimantAction::Hold,
        };
        self.used_queues.insert(queue.shard, queue.id);
        let input = ShardInput::Claimant(Box::new(request));
        self.request_from_shard(channel, queue.shard, input, ShardRequest::Resume, out);
    }

    /// Assigns delivery tags to the resumed messages.
    pub(super) fn claimed(
        &mut self,
        shard: ShardId,
        holder: ConsumerKey,
        answer: &ClaimAnswer,
        out: &mut SessionOutput,
    ) {
        self.claim_bytes = 0;
        // The connection has already detached. The queue will requeue these messages or hold them
        // for the next resume.
        if !self.is_open() {
            return;
        }
        let has_no_consumer = |waiting: &mut Waiting| match waiting {
            Waiting::Shard { request, .. } => matches!(request, ShardRequest::Resume),
            _ => false,
        };
        let is_cancelled = self.waiting.take_if(has_no_consumer).is_some();
        let positions = answer.positions.iter().flatten().copied();
        let Some(channel) = self.channel(holder.channel) else {
            for first in positions {
                let range = PositionRange { first, len: 1 };
                let on = holder.on_channel();
                out.shards
                    .settle(shard, answer.queue, on, range, Settlement::Fail);
            }
            return;
        };
        let first_tag = channel.last_delivery_tag + 1;
        for position in positions {
            channel.next_delivery_tag(Some(HeldDelivery {
                shard,
                queue: answer.queue,
                position,
                holder: ReceivedBy::of(holder.serial),
            }));
        }
        if is_cancelled {
            channel.unacked.record_cancel();
        }
        let resumed = Resumed {
            token: answer.token,
            first_tag,
            granted: answer.positions.iter().map(Option::is_some).collect(),
        };
        out.emit(ClientEvent::Resumed(holder.channel, Box::new(resumed)));
    }

    /// Asks for [`ClientEvent::Synced`] once all settlements so far are committed. The session keeps reading meanwhile.
    ///
    /// # Errors
    /// 503 if the previous sync hasn't been answered.
    pub fn sync(&mut self, out: &mut SessionOutput) -> Result<(), Exception> {
        if self.syncing_shards > 0 {
            let text = "claim.sync must wait for the answer to the previous one";
            return Err(Exception::connection(ReplyCode::CommandInvalid, text));
        }
        let shards = self.used_queues.shards();
        self.syncing_shards = shards.len();
        if shards.is_empty() {
            out.emit(ClientEvent::Synced);
        }
        for shard in shards {
            let connection = self.id;
            out.send_to_shard(shard, ShardInput::Sync { connection });
        }
        Ok(())
    }

    /// Reports the sync once the last shard has responded.
    pub(super) fn shard_synced(&mut self, out: &mut SessionOutput) {
        self.syncing_shards = self.syncing_shards.saturating_sub(1);
        if self.syncing_shards == 0 && self.is_open() {
            out.emit(ClientEvent::Synced);
        }
    }
}

/// Generates an unpredictable resume token. The low bit is set because 0 signals a refused resume.
pub(super) fn new_token(context: &mut SessionContext<'_>) -> ClaimToken {
    ClaimToken((context.random)() as u64 | 1)
}

/// Replies to a resume request without granting any messages.
pub(super) fn refuse_claim(channel: u16, out: &mut SessionOutput) {
    let resumed = Resumed {
        token: ClaimToken::NONE,
        first_tag: 0,
        granted: Vec::new(),
    };
    out.emit(ClientEvent::Resumed(channel, Box::new(resumed)));
}
