//! Handles requests from resumable clients (claimants) and logs their state changes.

use alloc::vec::Vec;

use warren_model::command::{self, ClaimantChange};
use warren_model::{ClaimToken, QueueId};

use super::{Shard, ShardContext};
use crate::claims::NewHolder;
use crate::dispatch::QueueContext;
use crate::event::{ClaimAnswer, Event};
use crate::input::{Claim, ClaimantAction, ClaimantRequest, ShardInput};
use crate::{Queue, Subscription};

impl Shard {
    /// Logs the request's claimant if it is new, and returns whether it did. The request must then wait for the commit,
    /// so that the next leader knows every claimant that has received a delivery.
    pub(super) fn register_claimant(&mut self, request: &ClaimantRequest) -> bool {
        let ClaimantRequest {
            queue: id, token, ..
        } = *request;
        let Some(queue) = self.queues.get_mut(&id) else {
            return false;
        };
        // Avoid a commit for every poll of an empty queue.
        let gets_nothing = request.action == ClaimantAction::Get
            && queue.store.ready() == 0
            && !self.outbox.has_unapplied();
        if gets_nothing || queue.has_claimant(token) {
            return false;
        }
        let begin = ClaimantChange::Begin(token, queue.register_claimant(request));
        self.log_command(|commands| command::encode_claimant(id, begin, commands));
        self.log_claimants(id);
        true
    }

    pub(super) fn serve_claimant(
        &mut self,
        request: ClaimantRequest,
        shard_context: &mut ShardContext<'_>,
    ) {
        let ClaimantRequest {
            queue: id,
            holder: key,
            token,
            claim,
            action,
        } = request;
        if let Some(claim) = &claim {
            self.update(id, shard_context, |queue, context| {
                queue.disconnect_predecessor(claim.token, key, context);
            });
        }
        let timeout = match &action {
            ClaimantAction::Subscribe(subscription) => subscription.consumer_timeout,
            ClaimantAction::Get | ClaimantAction::Hold => None,
        };
        let holder = NewHolder {
            key,
            token,
            timeout,
        };
        match action {
            ClaimantAction::Subscribe(subscription) => {
                self.subscribe_claimant(id, holder, claim.as_ref(), subscription, shard_context);
            }
            ClaimantAction::Get => {
                self.update(id, shard_context, |queue, _| {
                    queue.connect_claimant(holder, None);
                });
                self.get(id, key, false, shard_context);
            }
            ClaimantAction::Hold => self.hold(id, holder, claim.as_ref(), shard_context),
        }
        self.update(id, shard_context, |queue, context| {
            queue.end_claimant_if_idle(holder, context);
        });
    }

    /// Resumes and subscribes in one step, so that no delivery can come in between.
    fn subscribe_claimant(
        &mut self,
        id: QueueId,
        holder: NewHolder,
        claim: Option<&Claim>,
        subscription: Subscription,
        shard_context: &mut ShardContext<'_>,
    ) {
        let begin = |queue: &mut Queue, context: &mut QueueContext<'_>| {
            queue.begin_claimant(holder, claim, context);
        };
        self.subscribe_after(begin, id, holder.key, subscription, shard_context);
    }

    /// Handles a resume request from a channel that has no consumer.
    fn hold(
        &mut self,
        id: QueueId,
        holder: NewHolder,
        claim: Option<&Claim>,
        shard_context: &mut ShardContext<'_>,
    ) {
        let answered = self.update(id, shard_context, |queue, context| {
            queue.begin_claimant(holder, claim, context);
        });
        if answered.is_none() {
            let event = claim_answer(id, holder, Vec::new());
            shard_context.out.send(holder.key.connection, event);
        }
    }

    /// Logs which claimants of a queue have ended, and extends its resume window if necessary.
    pub(super) fn log_claimants(&mut self, id: QueueId) {
        let queue = self.queues.get_mut(&id);
        let Some(claimants) = queue.and_then(|queue| queue.updated_claimants()) else {
            return;
        };
        let ended: Vec<ClaimToken> = claimants.take_ended();
        let bound = claimants.window.extend(self.now_ms);
        for token in ended {
            let end = ClaimantChange::End(token);
            self.outbox.push_command(false, |commands| {
                command::encode_claimant(id, end, commands)
            });
        }
        if let Some(below) = bound {
            let window = ClaimantChange::Window(below);
            self.log_command(|commands| command::encode_claimant(id, window, commands));
            self.outbox
                .defer(ShardInput::ExtendClaimWindow { queue: id, below });
        }
    }
}

impl Queue {
    /// Connects a registered claimant and answers its resume request, if it sent one.
    fn begin_claimant(
        &mut self,
        holder: NewHolder,
        claim: Option<&Claim>,
        context: &mut QueueContext<'_>,
    ) {
        let Some(claim) = claim else {
            return self.connect_claimant(holder, None);
        };
        let positions = self.claim(holder, claim, context);
        let event = claim_answer(self.id, holder, positions);
        context.out.send(holder.key.connection, event);
    }
}

fn claim_answer(queue: QueueId, holder: NewHolder, positions: Vec<Option<u64>>) -> Event {
    let answer = ClaimAnswer {
        queue,
        token: holder.token,
        positions,
    };
    Event::Claimed(holder.key, answer)
}
