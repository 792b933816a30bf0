//! Tracks a channel's in-flight deliveries so that they can be resumed after a reconnect instead of
//! being redelivered.
//!
//! The sidecar resumes deliveries by sending a *claim* (`claim.request`, a Warren extension to
//! AMQP). A delivery is tracked from its arrival until the broker commits the settlement (ack, nack
//! or reject) that removes the message. A message that the application requeues with `basic.nack`
//! or `basic.reject` is forgotten immediately, because another consumer may receive it.
//!
//! `job.fail` and `job.release` are kept even if they requeue. When a connection fails, the broker
//! counts a failed delivery without a cause for each message that isn't resumed, which is wrong for
//! both. If such a settlement was already sent, it may have taken effect, so the message is claimed
//! with [`CLAIM_IF_HELD`].

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_amqp::{CLAIM_IF_HELD, ToServer, basic, claim, job};

/// The resumable deliveries of one channel, keyed by the delivery tags that the application sees.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// Deliveries for which no settlement has been sent on the current broker connection.
    held: BTreeMap<u64, Delivery>,
    /// Deliveries whose settlement has been sent but is not known to be committed.
    sent: Vec<(u64, Delivery)>,
    /// Number of leading entries in `sent` that the in-flight `claim.sync` covers.
    syncing: usize,
    /// The `claim.request`s awaiting a reply, oldest first.
    requested: VecDeque<Claim>,
    /// Tokens whose messages the application will never settle, each with its queue. Leaving those
    /// messages out of a claim makes the broker requeue them immediately.
    abandoned: BTreeMap<u64, Arc<str>>,
    /// The last `claim.identity`, held until the method that it describes arrives.
    pub(crate) identity: Option<claim::Identity>,
}

#[derive(Debug)]
struct Delivery {
    queue: Arc<str>,
    token: u64,
    sequence: u64,
    /// Delivery tag on the current broker connection. After a reconnect, `None` until the delivery
    /// is resumed.
    broker_tag: Option<u64>,
    /// Set once the application has settled the delivery.
    settlement: Option<Settlement>,
    /// Set if a settlement that requeues the message was sent on an earlier broker connection.
    may_be_requeued: bool,
}

/// The methods with which an application settles a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settlement {
    Ack,
    Nack { requeue: bool },
    Reject { requeue: bool },
    Fail { requeue: bool, cause: u8, code: u16 },
    Release,
}

/// The deliveries to resume with one token.
#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) queue: Arc<str>,
    pub(crate) token: u64,
    pub(crate) tags: Vec<u64>,
}

/// The result of [`Claims::granted`].
#[derive(Debug, Default)]
pub(crate) struct Granted {
    /// Settlements that were waiting for the claim to be granted, with the broker's new tags.
    pub(crate) settlements: Vec<(u64, Settlement)>,
    /// Number of messages that the application is still processing but that could not be resumed.
    pub(crate) refused: usize,
    /// The token that the reply superseded. The broker treats it as an alias of the new token, so a
    /// second claim with it would requeue the messages that were just resumed.
    pub(crate) replaced_token: Option<u64>,
}

impl Delivery {
    /// Returns the sequence number as `claim.request` lists it.
    fn claimed_sequence(&self) -> u64 {
        if self.may_be_requeued {
            self.sequence | CLAIM_IF_HELD
        } else {
            self.sequence
        }
    }
}

impl Settlement {
    /// Builds the method for one of the broker's delivery tags. Only `basic.ack` and `basic.nack`
    /// use `multiple`.
    pub(crate) fn method(self, delivery_tag: u64, multiple: bool) -> ToServer<'static> {
        match self {
            Self::Ack => ToServer::BasicAck(basic::Ack {
                delivery_tag,
                multiple,
            }),
            Self::Nack { requeue } => ToServer::BasicNack(basic::Nack {
                delivery_tag,
                multiple,
                requeue,
            }),
            Self::Reject { requeue } => ToServer::BasicReject(basic::Reject {
                delivery_tag,
                requeue,
            }),
            Self::Fail {
                requeue,
                cause,
                code,
            } => ToServer::JobFail(job::Fail {
                delivery_tag,
                requeue,
                cause,
                code,
            }),
            Self::Release => ToServer::JobRelease(job::Release { delivery_tag }),
        }
    }

    fn requeues(self) -> bool {
        match self {
            Self::Ack => false,
            Self::Nack { requeue } | Self::Reject { requeue } | Self::Fail { requeue, .. } => {
                requeue
            }
            Self::Release => true,
        }
    }

    /// Returns true if the settlement is sent again after a reconnect unless it was committed.
    fn is_repeatable(self) -> bool {
        !self.requeues() || matches!(self, Self::Fail { .. } | Self::Release)
    }
}

impl Claims {
    /// Number of tracked deliveries.
    pub(crate) fn len(&self) -> usize {
        self.held.len() + self.sent.len()
    }

    /// Starts tracking a delivery that the application knows as `tag`.
    pub(crate) fn add(
        &mut self,
        tag: u64,
        broker_tag: u64,
        queue: Arc<str>,
        identity: claim::Identity,
    ) {
        let delivery = Delivery {
            queue,
            token: identity.token,
            sequence: identity.sequence,
            broker_tag: Some(broker_tag),
            settlement: None,
            may_be_requeued: false,
        };
        self.held.insert(tag, delivery);
    }

    /// Records that the application has settled the deliveries in `first..=last`.
    ///
    /// Returns the broker's tags for those that were resumed after a reconnect (tags up to
    /// `lost_tags`). The caller must settle them individually, because resuming changes their
    /// order.
    ///
    /// A settlement made `in_transaction` is never replayed, because it would take effect without
    /// the `tx.commit`.
    pub(crate) fn settle(
        &mut self,
        first: u64,
        last: u64,
        settlement: Settlement,
        lost_tags: u64,
        in_transaction: bool,
    ) -> Vec<u64> {
        let is_repeatable = settlement.is_repeatable() && !in_transaction;
        let leaving = self.held.extract_if(first..=last, |_, delivery| {
            if delivery.settlement.is_some() {
                return false;
            }
            delivery.settlement = Some(settlement);
            delivery.broker_tag.is_some() || !is_repeatable
        });
        let mut claimed = Vec::new();
        for (tag, delivery) in leaving {
            if tag <= lost_tags {
                claimed.extend(delivery.broker_tag);
            }
            if is_repeatable {
                self.sent.push((tag, delivery));
            }
        }
        claimed
    }

    /// Returns true if any settlement is not yet known to be committed.
    pub(crate) fn has_uncommitted(&self) -> bool {
        !self.sent.is_empty() || self.held.values().any(|it| it.settlement.is_some())
    }

    /// Number of sent settlements that no `claim.sync` covers yet.
    pub(crate) fn unsynced(&self) -> usize {
        self.sent.len() - self.syncing
    }

    /// Records that `claim.sync` was sent.
    pub(crate) fn begin_sync(&mut self) {
        self.syncing = self.sent.len();
    }

    /// Forgets the deliveries whose settlements the broker has committed.
    pub(crate) fn end_sync(&mut self) {
        self.sent = self.sent.split_off(core::mem::take(&mut self.syncing));
    }

    /// Forgets unsettled deliveries, for when the application is never going to settle them.
    pub(crate) fn forget_unsettled(&mut self) {
        self.held.retain(|_, it| it.settlement.is_some());
    }

    /// Like [`Self::forget_unsettled`], but keeps the tokens in case the broker never learns that
    /// the channel closed.
    pub(crate) fn abandon_unsettled(&mut self) {
        for (_, delivery) in self.held.extract_if(.., |_, it| it.settlement.is_none()) {
            self.abandoned.insert(delivery.token, delivery.queue);
        }
    }

    /// Records that a consumer went away with its channel or connection. Otherwise a new leader
    /// would wait for the consumer to resume.
    pub(crate) fn abandon(&mut self, token: u64, queue: Arc<str>) {
        self.abandoned.insert(token, queue);
    }

    /// Forgets held deliveries and pending claims. Call this when sending a request that requeues
    /// all of the channel's messages.
    pub(crate) fn forget_returned(&mut self) {
        self.held.clear();
        self.requested.clear();
    }

    /// Handles the loss of the broker connection. Uncommitted settlements will have to be replayed.
    pub(crate) fn broker_lost(&mut self) {
        for (tag, mut delivery) in core::mem::take(&mut self.sent) {
            delivery.may_be_requeued = delivery.settlement.is_some_and(Settlement::requeues);
            self.held.insert(tag, delivery);
        }
        self.forget_redelivered();
        for delivery in self.held.values_mut() {
            delivery.broker_tag = None;
        }
        self.syncing = 0;
        self.requested.clear();
        self.identity = None;
    }

    /// Forgets the requeued deliveries whose message has since arrived again. Repeating their
    /// settlement would take the message away from its new job.
    fn forget_redelivered(&mut self) {
        let mut later = BTreeSet::new();
        let mut outdated = Vec::new();
        for (tag, delivery) in self.held.iter().rev() {
            let is_latest = later.insert((&delivery.queue, delivery.sequence));
            if delivery.may_be_requeued && !is_latest {
                outdated.push(*tag);
            }
        }
        self.forget(&outdated);
    }

    /// Returns the deliveries to resume, grouped by token.
    pub(crate) fn by_token(&self) -> BTreeMap<u64, Claim> {
        let mut claims = BTreeMap::new();
        for (token, queue) in &self.abandoned {
            let claim = Claim {
                queue: Arc::clone(queue),
                token: *token,
                tags: Vec::new(),
            };
            claims.insert(*token, claim);
        }
        for (tag, delivery) in &self.held {
            let claim = claims.entry(delivery.token).or_insert_with(|| Claim {
                queue: Arc::clone(&delivery.queue),
                token: delivery.token,
                tags: Vec::new(),
            });
            claim.tags.push(*tag);
        }
        claims
    }

    /// Starts a claim for up to `count` of these deliveries and forgets the rest. Returns the
    /// encoded `sequences` field for `claim.request`.
    pub(crate) fn request(&mut self, mut claim: Claim, count: usize) -> Vec<u8> {
        self.forget(&claim.tags.split_off(count.min(claim.tags.len())));
        let deliveries = claim.tags.iter().filter_map(|tag| self.held.get(tag));
        let sequences = deliveries
            .flat_map(|it| it.claimed_sequence().to_be_bytes())
            .collect();
        self.requested.push_back(claim);
        sequences
    }

    /// Forgets deliveries that cannot be resumed.
    pub(crate) fn forget(&mut self, tags: &[u64]) {
        for tag in tags {
            self.held.remove(tag);
        }
    }

    /// Handles the broker's reply to the oldest pending claim.
    pub(crate) fn granted(&mut self, answer: &claim::RequestOk<'_>) -> Granted {
        let mut granted = Granted::default();
        let Some(claim) = self.requested.pop_front() else {
            return granted;
        };
        // Token 0 means that the broker rejected the claim.
        if answer.token != 0 {
            granted.replaced_token = Some(claim.token);
            if let Some(queue) = self.abandoned.remove(&claim.token) {
                self.abandoned.insert(answer.token, queue);
            }
        }
        let mut next_tag = answer.first_tag;
        for (index, tag) in claim.tags.into_iter().enumerate() {
            let delivery = self.held.remove(&tag);
            if answer.granted.get(index) != Some(&1) {
                granted.refused += usize::from(delivery.is_some_and(|it| it.settlement.is_none()));
                continue;
            }
            let broker_tag = next_tag;
            next_tag = next_tag.wrapping_add(1);
            let Some(mut delivery) = delivery else {
                // The application requeued the message while the claim was in flight.
                let requeue = Settlement::Nack { requeue: true };
                granted.settlements.push((broker_tag, requeue));
                continue;
            };
            delivery.token = answer.token;
            delivery.broker_tag = Some(broker_tag);
            if let Some(settlement) = delivery.settlement {
                granted.settlements.push((broker_tag, settlement));
                self.sent.push((tag, delivery));
            } else {
                self.held.insert(tag, delivery);
            }
        }
        granted
    }
}
