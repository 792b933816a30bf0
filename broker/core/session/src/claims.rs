//! The resume extension (AMQP class `claim`), which lets a client keep its unacknowledged messages
//! across a reconnect.
//!
//! ```text
//! client                                   broker
//!   basic.consume                     ──▶
//!                                     ◀──  claim.identity (token), basic.consume-ok
//!                                     ◀──  claim.identity (token, sequence), basic.deliver
//!   ····· the connection fails ·····
//!   claim.request (token, sequences,  ──▶
//!                  basic.consume)     ◀──  claim.request-ok (new token, delivery tags), basic.consume-ok
//!   basic.ack, claim.sync             ──▶
//!                                     ◀──  claim.sync-ok, after the commit of the acknowledgement
//! ```
//!
//! These methods are only exchanged with clients that advertise
//! [`CLAIM_CAPABILITY`](warren_amqp::CLAIM_CAPABILITY). The queue decides which messages can be
//! resumed.

use alloc::boxed::Box;
use alloc::vec::Vec;

use warren_amqp::{ReplyCode, ToClient, ToServer, claim};
use warren_model::{ClaimToken, ConsumerKey, Exception, ShardId};
use warren_queue::{
    Claim, ClaimAnswer, ClaimantAction, ClaimantRequest, PositionRange, QueueKind, QueueSettings,
    Settlement, ShardInput,
};
use warren_topology::Verb;

use super::consume::Reply;
use super::unacked::{HeldDelivery, ReceivedBy};
use super::{Origin, Session, SessionContext, SessionOutput, Waiting};

impl Session {
    /// Returns whether manually acknowledged deliveries from a queue can be resumed on this
    /// channel. The messages must survive a restart, and the channel must not be transactional,
    /// because a transaction dies with its connection.
    pub(super) fn can_claim(&mut self, channel: u16, settings: &QueueSettings) -> bool {
        let is_work_queue = matches!(settings.kind, QueueKind::Classic | QueueKind::Quorum);
        self.capabilities.claims
            && settings.logged
            && is_work_queue
            && self
                .channel(channel)
                .is_some_and(|channel| channel.transaction.is_none())
    }

    /// Handles `claim.request`.
    pub(super) fn claim_request(
        &mut self,
        context: &mut SessionContext<'_>,
        origin: Origin,
        request: &claim::Request<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        self.check_claim_capability()?;
        let (sequences, []) = request.sequences.as_chunks() else {
            let text = "the sequences of claim.request must have 8 bytes each";
            return Err(Exception::connection(ReplyCode::SyntaxError, text));
        };
        let claim = Claim {
            token: ClaimToken(request.token),
            sequences: sequences.iter().copied().map(u64::from_be_bytes).collect(),
        };
        if request.consume.is_empty() {
            self.claim_without_consumer(context, origin, request.queue, claim, out);
        } else {
            self.claim_with_consumer(context, origin, request.consume, claim, out)?;
        }
        if self.is_waiting() {
            self.claim_bytes = request.sequences.len() as u64;
        }
        Ok(())
    }

    /// Resumes a consumer and its messages. `payload` is the encoded `basic.consume`.
    fn claim_with_consumer(
        &mut self,
        context: &mut SessionContext<'_>,
        origin: Origin,
        payload: &[u8],
        claim: Claim,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let Ok(method @ ToServer::BasicConsume(consume)) = ToServer::decode(payload) else {
            let text = "the field consume of claim.request must be empty or a basic.consume";
            return Err(Exception::connection(ReplyCode::SyntaxError, text));
        };
        // The application sees this error, so attribute it to the `basic.consume` that it sent.
        let origin = Origin::of(origin.channel, &method);
        if let Err(exception) = self.basic_consume(context, origin, &consume, Some(claim), out) {
            self.fail(origin, exception, out);
        }
        Ok(())
    }

    /// Resumes messages that came from `basic.get` or from a since-cancelled consumer.
    fn claim_without_consumer(
        &mut self,
        context: &mut SessionContext<'_>,
        origin: Origin,
        name: &str,
        claim: Claim,
        out: &mut SessionOutput,
    ) {
        let queue = match self.find_queue(context.topology, origin, name, Verb::Consume) {
            Ok(queue) if self.can_claim(origin.channel, &context.topology.settings(&queue)) => {
                queue
            }
            // The application didn't send this request, so a missing queue or permission must not
            // close the channel.
            _ => return refuse_claim(origin.channel, out),
        };
        self.last_serial = self.last_serial.wrapping_add(1);
        let request = ClaimantRequest {
            queue: queue.id,
            holder: ConsumerKey {
                connection: self.id,
                channel: origin.channel,
                serial: self.last_serial,
            },
            token: new_token(context),
            claim: Some(claim),
            action: ClaimantAction::Hold,
        };
        self.used_queues.insert(queue.shard, queue.id);
        let input = ShardInput::Claimant(Box::new(request));
        self.request_from_shard(origin, queue, input, Reply::ClaimOk, out);
    }

    /// Assigns delivery tags to the resumed messages and sends `claim.request-ok`.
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
            Waiting::Shard { reply, .. } => matches!(reply, Reply::ClaimOk),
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
        let positions = answer.positions.iter();
        let granted: Vec<u8> = positions.map(|at| u8::from(at.is_some())).collect();
        let ok = claim::RequestOk {
            token: answer.token.0,
            first_tag,
            granted: &granted,
        };
        out.send(holder.channel, &ToClient::ClaimRequestOk(ok));
    }

    /// Handles `claim.sync`. Unlike other requests, it doesn't suspend reading.
    pub(super) fn claim_sync(&mut self, out: &mut SessionOutput) -> Result<(), Exception> {
        self.check_claim_capability()?;
        if self.syncing_shards > 0 {
            let text = "claim.sync must wait for the answer to the previous one";
            return Err(Exception::connection(ReplyCode::CommandInvalid, text));
        }
        let shards = self.used_queues.shards();
        self.syncing_shards = shards.len();
        if shards.is_empty() {
            out.send(0, &ToClient::ClaimSyncOk(claim::SyncOk));
        }
        for shard in shards {
            let connection = self.id;
            out.send_to_shard(shard, ShardInput::Sync { connection });
        }
        Ok(())
    }

    /// Sends `claim.sync-ok` once the last shard has responded.
    pub(super) fn shard_synced(&mut self, out: &mut SessionOutput) {
        self.syncing_shards = self.syncing_shards.saturating_sub(1);
        if self.syncing_shards == 0 && self.is_open() {
            out.send(0, &ToClient::ClaimSyncOk(claim::SyncOk));
        }
    }

    fn check_claim_capability(&self) -> Result<(), Exception> {
        if self.capabilities.claims {
            return Ok(());
        }
        let text = alloc::format!(
            "the class claim needs the client capability {}",
            warren_amqp::CLAIM_CAPABILITY
        );
        Err(Exception::connection(ReplyCode::NotImplemented, text))
    }
}

/// Generates an unpredictable resume token. The low bit is set because 0 signals a refused resume.
pub(super) fn new_token(context: &mut SessionContext<'_>) -> ClaimToken {
    ClaimToken((context.random)() as u64 | 1)
}

/// Sends `claim.identity`, which applies to the next method on the channel.
#[inline]
pub(super) fn send_identity(
    channel: u16,
    token: ClaimToken,
    sequence: u64,
    out: &mut SessionOutput,
) {
    let token = token.0;
    claim::Identity { token, sequence }.encode(channel, &mut out.frames);
}

/// Replies to a resume request without granting any messages.
pub(super) fn refuse_claim(channel: u16, out: &mut SessionOutput) {
    let ok = claim::RequestOk {
        token: ClaimToken::NONE.0,
        first_tag: 0,
        granted: &[],
    };
    out.send(channel, &ToClient::ClaimRequestOk(ok));
}
