//! `basic.ack`, `basic.nack`, `basic.reject` and `basic.recover`, and Warren's `job.fail` and
//! `job.release`.

use alloc::format;

use warren_amqp::{Failure, RabbitMqVersion, ReplyCode, ToClient, basic, job};
use warren_model::Exception;
use warren_queue::Settlement;

use super::{Origin, Session, SessionOutput};

impl Session {
    pub(super) fn basic_ack(
        &mut self,
        origin: Origin,
        ack: basic::Ack,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let acknowledged =
            self.settle(origin, ack.delivery_tag, ack.multiple, Settlement::Ack, out)?;
        out.counts.acknowledged += acknowledged;
        self.open_channel(origin)?.counters.acknowledged += acknowledged;
        Ok(())
    }

    pub(super) fn basic_nack(
        &mut self,
        origin: Origin,
        nack: basic::Nack,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        // When an internal client requeues a message, no application has tried to process it.
        let settlement = if !nack.requeue {
            Settlement::Reject
        } else if self.options.rabbitmq_version == RabbitMqVersion::V4_3 || self.options.is_internal
        {
            Settlement::Requeue
        } else {
            Settlement::Nack
        };
        self.settle(origin, nack.delivery_tag, nack.multiple, settlement, out)
            .map(drop)
    }

    pub(super) fn basic_reject(
        &mut self,
        origin: Origin,
        reject: basic::Reject,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let settlement = if reject.requeue {
            Settlement::Fail
        } else {
            Settlement::Reject
        };
        self.settle(origin, reject.delivery_tag, false, settlement, out)
            .map(drop)
    }

    /// Handles `job.fail`. With a cause that this version doesn't know, it is a `basic.reject`.
    pub(super) fn job_fail(
        &mut self,
        origin: Origin,
        fail: job::Fail,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let settlement = match (Failure::of(&fail), fail.requeue) {
            (Some(failure), true) => Settlement::FailWith(failure),
            (Some(failure), false) => Settlement::RejectWith(failure),
            (None, true) => Settlement::Fail,
            (None, false) => Settlement::Reject,
        };
        self.settle(origin, fail.delivery_tag, false, settlement, out)
            .map(drop)
    }

    /// Handles `job.release`, which, unlike `basic.nack`, never counts as a failed delivery.
    pub(super) fn job_release(
        &mut self,
        origin: Origin,
        release: job::Release,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let tag = release.delivery_tag;
        self.settle(origin, tag, false, Settlement::Requeue, out)
            .map(drop)
    }

    /// Settles deliveries and returns how many, or 0 if a transaction defers the settlement.
    fn settle(
        &mut self,
        origin: Origin,
        tag: u64,
        multiple: bool,
        settlement: Settlement,
        out: &mut SessionOutput,
    ) -> Result<u64, Exception> {
        let holder = self.key_of(origin.channel);
        let channel = self.open_channel(origin)?;
        let in_transaction = channel.transaction.is_some();
        let settled = if in_transaction {
            channel
                .unacked
                .settle_at_commit(tag, multiple, settlement)
                .map(|()| 0)
        } else {
            let settled = match multiple {
                true => channel.unacked.settle_up_to(holder, tag, settlement, out),
                false => channel.unacked.settle_one(holder, tag, settlement, out),
            };
            if !channel.deferred.is_empty() || !channel.paused.is_empty() {
                self.resume_deliveries(origin.channel, out);
            }
            settled
        };
        let settled = settled.ok_or_else(|| {
            let text = format!("unknown delivery tag {tag}");
            Exception::channel(ReplyCode::PreconditionFailed, text)
        })?;
        // Transactional settlements are traced at commit.
        if !in_transaction && let Some(tracing) = &mut self.tracing {
            tracing.settled(origin.channel, tag, multiple, settlement, out);
        }
        Ok(settled)
    }

    /// Requeues all unacknowledged messages of the channel. `answered` is false for the deprecated
    /// `basic.recover-async`.
    pub(super) fn basic_recover(
        &mut self,
        origin: Origin,
        requeue: bool,
        answered: bool,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        if !requeue {
            // Redelivery to the original consumer is not supported. The text is RabbitMQ's.
            return Err(Exception::connection(
                ReplyCode::NotImplemented,
                "requeue=false",
            ));
        }
        let holder = self.key_of(origin.channel);
        self.open_channel(origin)?
            .unacked
            .settle_up_to(holder, 0, Settlement::Requeue, out);
        if let Some(tracing) = &mut self.tracing {
            tracing.settled(origin.channel, 0, true, Settlement::Requeue, out);
        }
        if answered {
            out.send(origin.channel, &ToClient::BasicRecoverOk(basic::RecoverOk));
        }
        self.resume_deliveries(origin.channel, out);
        Ok(())
    }
}
