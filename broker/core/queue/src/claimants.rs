//! Tracks a queue's *claimants*: consumers and channels that can [resume](super::claims) their unacknowledged
//! deliveries after a reconnect.
//!
//! ```text
//!                            ┌─ its connection fails ─▶ Disconnected ─┐
//! Registered ─▶ Connected ───┤                                        ├─▶ resumed by a successor, or timed out
//!                            └─ the epoch ends ───────▶ Lost ─────────┘
//! ```
//!
//! A client that resumes becomes a new claimant, the *successor* of its old one. The log records each claimant's start,
//! predecessor and end, along with the bounds of the [`ClaimWindow`].

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use warren_model::command::Predecessor;
use warren_model::{ClaimToken, ConnectionId, ConsumerKey};

use super::claim_window::ClaimWindow;

/// The claimants of one queue.
#[derive(Debug, Default)]
pub(super) struct Claimants {
    all: BTreeMap<ClaimToken, Claimant>,
    /// The disconnected claimants, by the time at which their messages return to the queue.
    disconnected: BTreeSet<(u64, ClaimToken)>,
    /// `(predecessor, successor)` pairs, for finding a claimant by its predecessor's token.
    successors: BTreeSet<(ClaimToken, ClaimToken)>,
    /// Number of lost claimants.
    lost: usize,
    /// When the queue stops waiting for lost claimants. `None` until the shard's first tick.
    lost_until: Option<u64>,
    /// Claimants whose end is not logged yet.
    ended: Vec<ClaimToken>,
    pub(super) window: ClaimWindow,
}

#[derive(Debug, Clone, Copy)]
struct Claimant {
    presence: Presence,
    predecessor: Option<Predecessor>,
}

/// The state of a claimant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    /// The claimant has been logged, and its request is waiting for the commit. During a replay, this marks claimants
    /// of the current epoch.
    Registered,
    /// Connected, and holding messages under this key.
    Connected(ConsumerKey),
    /// The connection has failed. The queue keeps the messages under `key` until the deadline `until`.
    Disconnected { key: ConsumerKey, until: u64 },
    /// Left over from an earlier epoch, in which it may have received any sequence number less than `below`.
    Lost { below: u64 },
}

/// The claimants of a queue in a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LoggedClaimants {
    /// The last bound of the [`ClaimWindow`].
    pub(super) window: u64,
    pub(super) all: Vec<LoggedClaimant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LoggedClaimant {
    pub(super) token: ClaimToken,
    /// The bound of a [lost](Presence::Lost) claimant.
    pub(super) lost_below: Option<u64>,
    pub(super) predecessor: Option<Predecessor>,
}

impl Claimants {
    /// Restores the claimants of a snapshot.
    pub(super) fn restored(logged: LoggedClaimants) -> Self {
        let mut claimants = Self {
            window: ClaimWindow::replayed(logged.window),
            ..Self::default()
        };
        for claimant in logged.all {
            let presence = match claimant.lost_below {
                Some(below) => Presence::Lost { below },
                None => Presence::Registered,
            };
            claimants.insert(claimant.token, presence, claimant.predecessor);
        }
        claimants
    }

    /// Returns the state that a snapshot needs.
    pub(super) fn logged(&self) -> LoggedClaimants {
        let all = self.all.iter().map(|(token, claimant)| LoggedClaimant {
            token: *token,
            lost_below: match claimant.presence {
                Presence::Lost { below } => Some(below),
                _ => None,
            },
            predecessor: claimant.predecessor,
        });
        LoggedClaimants {
            window: self.window.logged(),
            all: all.collect(),
        }
    }

    pub(super) fn presence(&self, token: ClaimToken) -> Option<Presence> {
        self.all.get(&token).map(|claimant| claimant.presence)
    }

    /// Adds a claimant that has been logged.
    pub(super) fn register(&mut self, token: ClaimToken, predecessor: Option<Predecessor>) {
        self.insert(token, Presence::Registered, predecessor);
    }

    /// Records that a claimant holds messages under `key` from now on.
    pub(super) fn connect(
        &mut self,
        token: ClaimToken,
        key: ConsumerKey,
        predecessor: Option<Predecessor>,
    ) {
        self.insert(token, Presence::Connected(key), predecessor);
    }

    /// Records that a claimant's connection has failed. Its messages stay under `key` until the deadline `until`.
    pub(super) fn disconnect(&mut self, token: ClaimToken, key: ConsumerKey, until: u64) {
        let predecessor = self.all.get(&token).and_then(|it| it.predecessor);
        self.insert(token, Presence::Disconnected { key, until }, predecessor);
    }

    fn insert(&mut self, token: ClaimToken, presence: Presence, predecessor: Option<Predecessor>) {
        self.remove(token);
        match presence {
            Presence::Registered | Presence::Connected(_) => {}
            Presence::Disconnected { until, .. } => drop(self.disconnected.insert((until, token))),
            Presence::Lost { .. } => self.lost += 1,
        }
        self.successors
            .extend(predecessor.map(|it| (it.token, token)));
        let claimant = Claimant {
            presence,
            predecessor,
        };
        self.all.insert(token, claimant);
    }

    /// Removes a claimant without logging its end. Returns false if the token is unknown.
    pub(super) fn remove(&mut self, token: ClaimToken) -> bool {
        let Some(claimant) = self.all.remove(&token) else {
            return false;
        };
        match claimant.presence {
            Presence::Registered | Presence::Connected(_) => {}
            Presence::Disconnected { until, .. } => drop(self.disconnected.remove(&(until, token))),
            Presence::Lost { .. } => self.lost -= 1,
        }
        if let Some(predecessor) = claimant.predecessor {
            self.successors.remove(&(predecessor.token, token));
        }
        true
    }

    /// Removes a claimant and queues its end for logging.
    pub(super) fn end(&mut self, token: ClaimToken) {
        if self.remove(token) {
            self.ended.push(token);
        }
    }

    /// Ends lost claimants that share a predecessor with `token`. They are other resume attempts by the same client.
    pub(super) fn end_other_attempts(&mut self, token: ClaimToken) {
        let Some(predecessor) = self.all.get(&token).and_then(|it| it.predecessor) else {
            return;
        };
        let others: Vec<ClaimToken> = self
            .successors_of(predecessor.token)
            .filter(|(other, it)| *other != token && matches!(it.presence, Presence::Lost { .. }))
            .map(|(other, _)| other)
            .collect();
        others.into_iter().for_each(|other| self.end(other));
    }

    fn successors_of(&self, token: ClaimToken) -> impl Iterator<Item = (ClaimToken, &Claimant)> {
        let pairs = self
            .successors
            .range((token, ClaimToken(0))..=(token, ClaimToken(u64::MAX)));
        pairs.filter_map(|(_, successor)| Some((*successor, self.all.get(successor)?)))
    }

    /// Takes the claimants whose end is not logged yet.
    pub(super) fn take_ended(&mut self) -> Vec<ClaimToken> {
        core::mem::take(&mut self.ended)
    }

    /// Finds the claimant that a resume request with `token` refers to. If the client has already resumed but missed
    /// the reply, this is a successor of `token`.
    pub(super) fn find(&self, token: ClaimToken) -> Option<(ClaimToken, Predecessor)> {
        if let Some(claimant) = self.all.get(&token) {
            let below = match claimant.presence {
                Presence::Lost { below } => below,
                _ => u64::MAX,
            };
            return Some((token, Predecessor { token, below }));
        }
        let mut successors = self.successors_of(token);
        let (successor, claimant) =
            successors.find(|(_, it)| it.presence != Presence::Registered)?;
        Some((successor, claimant.predecessor?))
    }

    /// Marks the current epoch's claimants as lost. `next_sequence` is the queue's next sequence number at the end of
    /// the epoch.
    pub(super) fn end_epoch(&mut self, next_sequence: u64) {
        let below = core::mem::take(&mut self.window)
            .logged()
            .min(next_sequence);
        // A successor replaces its predecessor, whose end may not have reached the log. Both tokens then resolve to the
        // successor.
        let continued: Vec<ClaimToken> = self.successors.iter().map(|(token, _)| *token).collect();
        for token in continued {
            // The other attempts are only reachable through this claimant, so end them too.
            self.end_other_attempts(token);
            self.remove(token);
        }
        for claimant in self.all.values_mut() {
            if claimant.presence == Presence::Registered {
                claimant.presence = Presence::Lost { below };
                if let Some(predecessor) = &mut claimant.predecessor {
                    predecessor.below = predecessor.below.min(below);
                }
                self.lost += 1;
            }
        }
    }

    /// Returns the tokens of the lost claimants with their bounds.
    pub(super) fn lost(&self) -> impl Iterator<Item = (ClaimToken, u64)> {
        self.all
            .iter()
            .filter_map(|(token, claimant)| match claimant.presence {
                Presence::Lost { below } => Some((*token, below)),
                _ => None,
            })
    }

    /// Returns the connection of each connected claimant.
    pub(super) fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.all
            .values()
            .filter_map(|claimant| match claimant.presence {
                Presence::Connected(key) => Some(key.connection),
                _ => None,
            })
    }

    pub(super) fn has_lost(&self) -> bool {
        self.lost > 0
    }

    pub(super) fn disconnected_count(&self) -> usize {
        self.disconnected.len()
    }

    /// Number of disconnected and lost claimants.
    pub(super) fn absent_count(&self) -> usize {
        self.disconnected.len() + self.lost
    }

    /// Sets the time until which lost claimants can return.
    pub(super) fn await_lost(&mut self, until: u64) {
        self.lost_until = Some(until);
    }

    /// Gives all absent claimants `millis` more milliseconds to return.
    pub(super) fn postpone_timeouts(&mut self, millis: u64) {
        self.lost_until = self.lost_until.map(|until| until.saturating_add(millis));
        for (until, token) in self.disconnected.clone() {
            if let Some(Presence::Disconnected { key, .. }) = self.presence(token) {
                self.disconnect(token, key, until.saturating_add(millis));
            }
        }
    }

    /// Returns the time at which the next claimant times out.
    pub(super) fn deadline(&self) -> Option<u64> {
        let disconnected = self.disconnected.first().map(|(until, _)| *until);
        if !self.has_lost() {
            return disconnected;
        }
        disconnected.into_iter().chain(self.lost_until).min()
    }

    /// Returns the claimants that have not returned in time.
    pub(super) fn timed_out(&self, now_ms: u64) -> Vec<ClaimToken> {
        let disconnected = self.disconnected.iter();
        let mut tokens: Vec<ClaimToken> = disconnected
            .take_while(|(until, _)| *until <= now_ms)
            .map(|(_, token)| *token)
            .collect();
        if self.has_lost() && self.lost_until.is_some_and(|until| until <= now_ms) {
            tokens.extend(self.lost().map(|(token, _)| token));
        }
        tokens
    }
}
