//! Forwards the application's settlements (acks, nacks and rejects) and keeps them until the broker
//! has committed them.

use alloc::vec::Vec;

use warren_amqp::{ToServer, claim};

use super::application::ApplicationState;
use super::{Connection, Output};
use crate::channel::{ChannelState, Mode};
use crate::claims::Settlement;
use crate::limits::{SYNC_MILLIS, SYNC_SETTLEMENTS};

/// State of `claim.sync`, which asks the broker to report when the settlements sent so far are
/// committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sync {
    /// All sent settlements are known to be committed.
    Idle,
    /// Settlements are being batched until this time.
    DueAt(u64),
    /// Waiting for `claim.sync-ok`.
    Sent,
}

impl Connection {
    /// Handles `basic.ack`, `basic.nack`, `basic.reject`, `job.fail` and `job.release`.
    pub(super) fn settle(
        &mut self,
        number: u16,
        tag: u64,
        multiple: bool,
        settlement: Settlement,
        out: &mut Output,
    ) {
        let Some(channel) = self.channels.get_mut(&number) else {
            return;
        };
        // With `multiple`, tag 0 means every delivery that the application has received.
        let last = if tag == 0 && multiple {
            channel.last_tag
        } else {
            tag
        };
        let first = if multiple { 0 } else { last };
        let lost_tags = channel.lost_tags;
        let in_transaction = channel.mode == Mode::Transactions;
        let claims = &mut channel.claims;
        for claimed in claims.settle(first, last, settlement, lost_tags, in_transaction) {
            self.send(number, &settlement.method(claimed, false), out);
        }
        if last > lost_tags {
            self.send(number, &settlement.method(last - lost_tags, multiple), out);
        }
    }

    /// Handles `claim.request-ok`, and sends the settlements that were waiting for it.
    pub(super) fn claimed(&mut self, number: u16, answer: &claim::RequestOk<'_>, out: &mut Output) {
        let Some(channel) = self.channels.get_mut(&number) else {
            return;
        };
        let granted = channel.claims.granted(answer);
        if let Some(old) = granted.replaced_token {
            let mut consumers = channel.consumers.values_mut();
            if let Some(consumer) = consumers.find(|it| it.token == Some(old)) {
                consumer.token = Some(answer.token);
            }
        }
        for (tag, settlement) in granted.settlements {
            self.send(number, &settlement.method(tag, false), out);
        }
        if granted.refused > 0 {
            out.notices.push(alloc::format!(
                "failed to resume {} messages that the application is still processing; they may be redelivered",
                granted.refused
            ));
        }
        self.close_channel_if_settled(number, out);
    }

    /// Sends `claim.sync` if the batch of settlements is full or old enough, or if a close is
    /// waiting for their commit.
    pub(super) fn sync_if_due(&mut self, out: &mut Output) {
        if self.sync == Sync::Sent || !self.broker.is_open() {
            return;
        }
        let mut count = 0;
        let mut is_awaited = self.application != ApplicationState::Running;
        for channel in self.channels.values() {
            let unsynced = channel.claims.unsynced();
            count += unsynced;
            is_awaited |= unsynced > 0 && channel.state == ChannelState::Closing;
        }
        let due_at = match self.sync {
            Sync::DueAt(at) => at,
            Sync::Idle | Sync::Sent => self.now.saturating_add(SYNC_MILLIS),
        };
        if count == 0 {
            self.sync = Sync::Idle;
        } else if !is_awaited && count < SYNC_SETTLEMENTS && self.now < due_at {
            self.sync = Sync::DueAt(due_at);
        } else {
            self.sync = Sync::Sent;
            for channel in self.channels.values_mut() {
                channel.claims.begin_sync();
            }
            self.send(0, &ToServer::ClaimSync(claim::Sync), out);
        }
    }

    /// Returns the time at which [`Self::sync_if_due`] sends its request.
    pub(super) fn sync_deadline(&self) -> Option<u64> {
        match self.sync {
            Sync::DueAt(at) if self.broker.is_open() => Some(at),
            _ => None,
        }
    }

    /// Handles `claim.sync-ok`.
    pub(super) fn synced(&mut self, out: &mut Output) {
        self.sync = Sync::Idle;
        for channel in self.channels.values_mut() {
            channel.claims.end_sync();
        }
        self.close_settled_channels(out);
        self.close_broker_if_settled(out);
    }

    /// Finishes closing the channels that were only waiting for their settlements to be committed.
    pub(super) fn close_settled_channels(&mut self, out: &mut Output) {
        let closing: Vec<u16> = self
            .channels
            .iter()
            .filter(|(_, channel)| channel.state == ChannelState::Closing)
            .map(|(number, _)| *number)
            .collect();
        for number in closing {
            self.close_channel_if_settled(number, out);
        }
    }
}
