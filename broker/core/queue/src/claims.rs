//! Lets a client *resume*: keep its unacknowledged messages across a reconnect. (Identifiers call this a claim.)
//!
//! The sidecar keeps the application's connection open during an outage, so the application carries on with its jobs.
//! Each of the sidecar's consumers is a [claimant](super::claimants) with a secret token, and each delivery carries the
//! message's sequence number. After reconnecting, the sidecar presents the token and those numbers, and the new
//! consumer takes over the messages without a redelivery.
//!
//! What happens until the client resumes or [times out](super::Shard::set_claim_timeout) depends on what failed:
//!
//! - If the connection failed, the client's messages stay unacknowledged.
//! - If the leader changed, the queue doesn't know who holds what, so it holds back all messages in the [resume
//!   window](super::claim_window).
//!
//! Later messages are delivered as usual, unless that would break the queue's order or one of its limits.

use alloc::vec::Vec;

use warren_amqp::CLAIM_IF_HELD;
use warren_model::command::Predecessor;
use warren_model::{ClaimToken, ConnectionId, ConsumerKey};

use super::claimants::{Claimants, Presence};
use super::dead_letters::HELD_BY_ROUTER;
use super::dispatch::QueueContext;
use super::event::Event;
use super::input::{Claim, ClaimantRequest};
use super::store::{State, Transition};
use super::{Queue, Settlement};

/// The consumer or channel that a claimant is connecting as.
#[derive(Debug, Clone, Copy)]
pub(super) struct NewHolder {
    pub(super) key: ConsumerKey,
    pub(super) token: ClaimToken,
    /// The consumer's acknowledgement timeout in milliseconds, which overrides the queue's.
    pub(super) timeout: Option<u64>,
}

impl Queue {
    /// Returns whether a claimant with this token is registered.
    pub(super) fn has_claimant(&self, token: ClaimToken) -> bool {
        self.presence(token).is_some()
    }

    fn presence(&self, token: ClaimToken) -> Option<Presence> {
        self.claimants.as_ref()?.presence(token)
    }

    /// Registers a claimant and extends the resume window to cover the first messages it will receive. Returns its
    /// predecessor, for the caller to log.
    pub(super) fn register_claimant(&mut self, request: &ClaimantRequest) -> Option<Predecessor> {
        let claim = request.claim.as_ref();
        let predecessor = claim.and_then(|claim| self.predecessor(claim.token, request.holder));
        let heads: Vec<u64> = self.store.heads().map(|(position, _)| position).collect();
        let sequences = heads.iter().filter_map(|at| self.store.sequence_of(*at));
        let first = sequences
            .max()
            .unwrap_or_else(|| self.store.next_sequence());
        let claimants = self.claimants.get_or_insert_default();
        claimants.register(request.token, predecessor);
        claimants.window.want(first);
        predecessor
    }

    /// Connects a registered claimant, so that it can hold messages.
    pub(super) fn connect_claimant(&mut self, holder: NewHolder, predecessor: Option<Predecessor>) {
        if let Some(claimants) = &mut self.claimants
            && claimants.presence(holder.token) == Some(Presence::Registered)
        {
            claimants.connect(holder.token, holder.key, predecessor);
            self.consumers.add_claimant(holder.key, holder.token);
        }
    }

    /// Connects a registered claimant and transfers the messages listed in `claim` to it. Returns their positions, with
    /// `None` for any that can't be resumed. The predecessor's other messages are requeued.
    pub(super) fn claim(
        &mut self,
        holder: NewHolder,
        claim: &Claim,
        context: &mut QueueContext<'_>,
    ) -> Vec<Option<u64>> {
        let found = self.find_claimed(claim.token, holder.key);
        self.connect_claimant(holder, self.predecessor(claim.token, holder.key));
        let Some((earlier, predecessor)) = found else {
            return alloc::vec![None; claim.sequences.len()];
        };
        self.backfill_for_claim(context);
        let presence = self.presence(earlier);
        let mut positions = Vec::with_capacity(claim.sequences.len());
        for flagged in claim.sequences.iter().copied() {
            let sequence = flagged & !CLAIM_IF_HELD;
            let position = self.store.position_of(sequence);
            positions.push(position.filter(|position| match presence {
                _ if sequence >= predecessor.below => false,
                Some(Presence::Lost { .. }) if flagged & CLAIM_IF_HELD != 0 => false,
                Some(Presence::Lost { .. }) => self.claim_held_back(*position, holder, context),
                Some(Presence::Disconnected { key, .. }) => {
                    self.claim_held(*position, key, holder, context.now_ms)
                }
                Some(Presence::Registered | Presence::Connected(_)) | None => false,
            }));
        }
        if let Some(claimants) = &mut self.claimants {
            claimants.end_other_attempts(earlier);
        }
        self.end_claimant(earlier, context);
        positions
    }

    /// Returns the predecessor to record when `holder` resumes with `token`.
    fn predecessor(&self, token: ClaimToken, holder: ConsumerKey) -> Option<Predecessor> {
        let known = self.claimants.as_ref().and_then(|it| it.find(token));
        // The token's claimant has ended, for example because it held no messages. Record the token anyway: if the
        // client misses the reply, it has no other way to reach the new claimant.
        if known.is_none() && token != ClaimToken::NONE {
            return Some(Predecessor { token, below: 0 });
        }
        let (_, predecessor) = self.find_claimed(token, holder)?;
        Some(predecessor)
    }

    /// Returns the claimant whose messages `holder` asks for with `token`.
    fn find_claimed(
        &self,
        token: ClaimToken,
        holder: ConsumerKey,
    ) -> Option<(ClaimToken, Predecessor)> {
        let found = self.claimants.as_ref()?.find(token);
        // A request from an abandoned connection can arrive after one from its replacement, which has a higher ID.
        // Don't let it take the messages back.
        found.filter(|(earlier, _)| match self.presence(*earlier) {
            Some(Presence::Connected(key)) => key.connection <= holder.connection,
            _ => true,
        })
    }

    /// Transfers a held-back message to `holder`. Returns whether it succeeded.
    fn claim_held_back(
        &mut self,
        position: u64,
        holder: NewHolder,
        context: &mut QueueContext<'_>,
    ) -> bool {
        if self.store.peek_ready(position).is_none() {
            return false;
        }
        // Only the first message of an ordering key can be resumed. A request for a later one means that the restart lost
        // an acknowledgement. That earlier message will be redelivered, and the later one must follow it again.
        if self.settings.ordering_key.is_some() && !self.store.is_in_order(position) {
            return false;
        }
        let held = Transition::Held(self.start_holding(holder, context.now_ms));
        self.store
            .transition(position, State::Ready, held, context.settlements);
        true
    }

    /// Transfers a message from `earlier` to `holder`. Returns whether it succeeded.
    fn claim_held(
        &mut self,
        position: u64,
        earlier: ConsumerKey,
        holder: NewHolder,
        now_ms: u64,
    ) -> bool {
        let Some(before) = self.store.token_mut(position).copied() else {
            return false;
        };
        if before == HELD_BY_ROUTER || !self.consumers.is_held_by(before, earlier) {
            return false;
        }
        let after = self.start_holding(holder, now_ms);
        if let Some(token) = self.store.token_mut(position) {
            *token = after;
        }
        self.consumers.release(before);
        true
    }

    fn start_holding(&mut self, holder: NewHolder, now_ms: u64) -> u32 {
        let timeout = holder.timeout.or(self.settings.consumer_timeout);
        self.consumers.record_get(holder.key, timeout, now_ms)
    }

    /// Disconnects the claimant being resumed, in case the node hasn't noticed yet that its connection is gone.
    pub(super) fn disconnect_predecessor(
        &mut self,
        token: ClaimToken,
        holder: ConsumerKey,
        context: &mut QueueContext<'_>,
    ) {
        if let Some((earlier, _)) = self.find_claimed(token, holder)
            && let Some(Presence::Connected(key)) = self.presence(earlier)
        {
            let cancelled = Event::ConsumerCancelled(key);
            context.out.send(key.connection, cancelled);
            self.disconnect_claimant(earlier, key, context);
        }
    }

    /// Keeps the messages of up to `count` claimants on a failed connection, so that they can resume.
    pub(super) fn disconnect_claimants(
        &mut self,
        connection: ConnectionId,
        count: usize,
        context: &QueueContext<'_>,
    ) {
        for (key, token) in self.consumers.holding_claimants(connection, count) {
            self.disconnect_claimant(token, key, context);
        }
    }

    fn disconnect_claimant(
        &mut self,
        token: ClaimToken,
        key: ConsumerKey,
        context: &QueueContext<'_>,
    ) {
        self.record_use(context.now_ms);
        if let Some(key) = self.consumers.disconnect(key)
            && let Some(claimants) = &mut self.claimants
        {
            claimants.disconnect(token, key, context.claim_deadline());
        }
    }

    /// Ends a claimant that has no connection and requeues its messages.
    pub(super) fn end_claimant(&mut self, token: ClaimToken, context: &mut QueueContext<'_>) {
        if let Some(Presence::Disconnected { key, .. }) = self.presence(token) {
            let held = self.consumers.remove(key);
            self.requeue_held(held, Settlement::Fail, context, |consumers, token| {
                consumers.is_held_by(token, key)
            });
            self.consumers.remove_holder(key);
        }
        let Some(claimants) = &mut self.claimants else {
            return;
        };
        claimants.end(token);
        if !claimants.has_lost() {
            self.store.release_held_back();
        }
    }

    /// Ends a claimant whose request was refused or yielded no message.
    pub(super) fn end_claimant_if_idle(
        &mut self,
        holder: NewHolder,
        context: &mut QueueContext<'_>,
    ) {
        match self.presence(holder.token) {
            Some(Presence::Registered) => self.end_claimant(holder.token, context),
            _ => self.consumers.remove_if_idle(holder.key),
        }
    }

    /// Ends the claimants that have not returned in time.
    pub(super) fn end_absent_claimants(&mut self, context: &mut QueueContext<'_>) {
        let Some(claimants) = &self.claimants else {
            return;
        };
        for token in claimants.timed_out(context.now_ms) {
            self.end_claimant(token, context);
        }
    }

    /// Ends all claimants from earlier epochs without waiting for their timeout.
    pub(super) fn end_lost_claimants(&mut self, context: &mut QueueContext<'_>) {
        let claimants = self.claimants.iter();
        let lost: Vec<(ClaimToken, u64)> = claimants.flat_map(|it| it.lost()).collect();
        for (token, _) in lost {
            self.end_claimant(token, context);
        }
    }

    /// After a replay, holds back the messages that lost claimants might hold.
    pub(super) fn hold_back_for_claims(&mut self) {
        let Some(claimants) = &mut self.claimants else {
            return;
        };
        claimants.end_epoch(self.store.next_sequence());
        match claimants.lost().map(|(_, below)| below).max() {
            Some(below) => self.store.hold_back(below),
            None => self.claimants = None,
        }
    }

    /// Returns the sequence number below which lost claimants can hold messages.
    pub(super) fn held_back_below(&self) -> u64 {
        let lost = self.claimants.iter().flat_map(|it| it.lost());
        lost.map(|(_, below)| below).max().unwrap_or(0)
    }

    /// Number of claimants that the queue is waiting for.
    pub(super) fn absent_claimants(&self) -> u64 {
        self.claimants
            .as_ref()
            .map_or(0, |it| it.absent_count() as u64)
    }

    /// Returns whether deliveries must pause until clients have resumed, to preserve the queue's order and limits.
    pub(super) fn awaits_claims(&self) -> bool {
        let Some(claimants) = &self.claimants else {
            return false;
        };
        if self.settings.single_active_consumer {
            return self.store.is_holding_back() || claimants.disconnected_count() > 0;
        }
        // Any held-back message may be with a client, and so count towards a limit or come first for its key. A
        // disconnected claimant is no problem, because its messages still count as unacknowledged.
        let counts_holders =
            self.store.keys().is_some() || self.settings.limits.max_unacked.is_some();
        counts_holders && self.store.is_holding_back()
    }

    /// Ends the claimants that no longer have messages or a consumer, then returns the claimant table.
    pub(super) fn updated_claimants(&mut self) -> Option<&mut Claimants> {
        let claimants = self.claimants.as_deref_mut()?;
        // Check first, because mutable access would allocate the consumers of an idle queue.
        if !self.consumers.is_empty() {
            for token in self.consumers.take_former_claimants() {
                claimants.end(token);
            }
        }
        Some(claimants)
    }
}
