//! Settles deliveries.

use alloc::format;

use warren_amqp::ReplyCode;
use warren_model::Exception;
use warren_queue::Settlement;

use crate::{Client, SessionOutput};

impl Client {
    /// Settles the delivery with this `tag`. With `multiple`, it settles all earlier ones too, and tag 0 means all
    /// deliveries. In a transaction, the settlement waits for the commit.
    ///
    /// # Errors
    /// 406 if no unsettled delivery has this tag.
    pub fn settle(
        &mut self,
        number: u16,
        tag: u64,
        multiple: bool,
        settlement: Settlement,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let unknown_tag = || {
            let text = format!("unknown delivery tag {tag}");
            Exception::channel(ReplyCode::PreconditionFailed, text)
        };
        let holder = self.key_of(number);
        let channel = self.checked_channel(number)?;
        if channel.transaction.is_some() {
            let known = channel.unacked.settle_at_commit(tag, multiple, settlement);
            return known.ok_or_else(unknown_tag);
        }
        let settled = match multiple {
            true => channel.unacked.settle_up_to(holder, tag, settlement, out),
            false => channel.unacked.settle_one(holder, tag, settlement, out),
        };
        let settled = settled.ok_or_else(unknown_tag)?;
        if settlement == Settlement::Ack {
            out.counts.acknowledged += settled;
            channel.counters.acknowledged += settled;
        }
        if !channel.deferred.is_empty() || !channel.paused.is_empty() {
            out.send_deferred(number);
        }
        if let Some(tracing) = &mut self.tracing {
            tracing.settled(number, tag, multiple, settlement, out);
        }
        Ok(())
    }

    /// Requeues all unsettled deliveries of a channel at once, even in a transaction.
    ///
    /// # Errors
    /// The channel isn't open.
    pub fn requeue_all(&mut self, number: u16, out: &mut SessionOutput) -> Result<(), Exception> {
        let holder = self.key_of(number);
        self.checked_channel(number)?
            .unacked
            .settle_up_to(holder, 0, Settlement::Requeue, out);
        if let Some(tracing) = &mut self.tracing {
            tracing.settled(number, 0, true, Settlement::Requeue, out);
        }
        out.send_deferred(number);
        Ok(())
    }
}
