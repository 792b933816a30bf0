//! The deliveries of a channel that the sidecar claims after a reconnect, so that the application can finish them.
//!
//! A delivery is kept from its arrival until the broker has committed the settlement that removes its message. A message that
//! the application returns is forgotten at once, because another consumer may get it.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_amqp::{ToServer, basic, claim};

/// The deliveries of one channel, by the tags that the application knows.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// Deliveries whose settlement the broker has not got.
    held: BTreeMap<u64, Delivery>,
    /// Deliveries whose settlement was sent, and may not be committed.
    sent: Vec<(u64, Delivery)>,
    /// The first entries of `sent`, which the unanswered `claim.sync` covers.
    syncing: usize,
    /// Each `claim.request` without an answer.
    requested: VecDeque<Claim>,
    /// The queues of the tokens whose messages the application will not settle. A claim without them returns them at once.
    abandoned: BTreeMap<u64, Arc<str>>,
    /// The last `claim.identity`, until the method that it belongs to.
    pub(crate) identity: Option<claim::Identity>,
}

#[derive(Debug)]
struct Delivery {
    queue: Arc<str>,
    token: u64,
    sequence: u64,
    /// Its tag on the current connection to the broker. `None` until the broker has granted the claim.
    broker_tag: Option<u64>,
    /// The settlement with which the application has removed the message.
    settlement: Option<Settlement>,
}

/// The methods with which an application settles a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settlement {
    Ack,
    Nack { requeue: bool },
    Reject { requeue: bool },
}

/// The deliveries of one token.
#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) queue: Arc<str>,
    pub(crate) token: u64,
    pub(crate) tags: Vec<u64>,
}

/// The result of [`Claims::granted`].
#[derive(Debug, Default)]
pub(crate) struct Granted {
    /// Settlements that have waited for the claim, with the broker's tags.
    pub(crate) settlements: Vec<(u64, Settlement)>,
    /// Number of messages that the application still works on, and that the broker has not granted.
    pub(crate) refused: usize,
    /// The token that the answer has replaced. The broker resolves it to the new one, so a second claim with it would requeue
    /// the granted messages.
    pub(crate) replaced_token: Option<u64>,
}

impl Settlement {
    /// Returns the method for a tag of the broker. `basic.reject` has no flag `multiple`.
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
        }
    }

    fn removes_message(self) -> bool {
        match self {
            Self::Ack => true,
            Self::Nack { requeue } | Self::Reject { requeue } => !requeue,
        }
    }
}

impl Claims {
    /// Number of deliveries.
    pub(crate) fn len(&self) -> usize {
        self.held.len() + self.sent.len()
    }

    /// Adds a delivery that the application knows as `tag`.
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
        };
        self.held.insert(tag, delivery);
    }

    /// Records that the application has settled the deliveries from `first` to `last`. Returns the broker's tags of those up to
    /// `lost_tags`, which it has granted after a reconnect. The caller settles them one by one, because their order has changed.
    ///
    /// A settlement `in_transaction` is never repeated, because it would then take effect without its commit.
    pub(crate) fn settle(
        &mut self,
        first: u64,
        last: u64,
        settlement: Settlement,
        lost_tags: u64,
        in_transaction: bool,
    ) -> Vec<u64> {
        let is_repeatable = settlement.removes_message() && !in_transaction;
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

    /// Returns true if a settlement of the application may not be committed.
    pub(crate) fn has_uncommitted(&self) -> bool {
        !self.sent.is_empty() || self.held.values().any(|it| it.settlement.is_some())
    }

    /// Number of sent settlements that no `claim.sync` covers.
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

    /// Forgets the deliveries that the application has not settled, because it will not do so any more.
    pub(crate) fn forget_unsettled(&mut self) {
        self.held.retain(|_, it| it.settlement.is_some());
    }

    /// Like [`Self::forget_unsettled`], for a channel whose end the broker may not have learned.
    pub(crate) fn abandon_unsettled(&mut self) {
        for (_, delivery) in self.held.extract_if(.., |_, it| it.settlement.is_none()) {
            self.abandoned.insert(delivery.token, delivery.queue);
        }
    }

    /// Records that the application has ended a consumer together with its channel or connection. A new leader would otherwise wait for its claim.
    pub(crate) fn abandon(&mut self, token: u64, queue: Arc<str>) {
        self.abandoned.insert(token, queue);
    }

    /// Records that the broker gets a request that returns all messages of the channel, including those of unanswered claims.
    pub(crate) fn forget_returned(&mut self) {
        self.held.clear();
        self.requested.clear();
    }

    /// Records the end of the connection to the broker. Sent settlements have to be repeated.
    pub(crate) fn broker_lost(&mut self) {
        self.held.extend(core::mem::take(&mut self.sent));
        for delivery in self.held.values_mut() {
            delivery.broker_tag = None;
        }
        self.syncing = 0;
        self.requested.clear();
        self.identity = None;
    }

    /// Returns the deliveries to claim, by token.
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

    /// Begins the claim of up to `count` of these deliveries, and forgets the others. Returns the field `sequences`.
    pub(crate) fn request(&mut self, mut claim: Claim, count: usize) -> Vec<u8> {
        self.forget(&claim.tags.split_off(count.min(claim.tags.len())));
        let deliveries = claim.tags.iter().filter_map(|tag| self.held.get(tag));
        let sequences = deliveries
            .flat_map(|it| it.sequence.to_be_bytes())
            .collect();
        self.requested.push_back(claim);
        sequences
    }

    /// Forgets deliveries that cannot be claimed.
    pub(crate) fn forget(&mut self, tags: &[u64]) {
        for tag in tags {
            self.held.remove(tag);
        }
    }

    /// Handles the answer to the oldest claim.
    pub(crate) fn granted(&mut self, answer: &claim::RequestOk<'_>) -> Granted {
        let mut granted = Granted::default();
        let Some(claim) = self.requested.pop_front() else {
            return granted;
        };
        // A refused claim has the token 0.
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
                // The application has returned the message since the claim was sent.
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
