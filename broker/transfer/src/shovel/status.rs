//! Shovel status, as shown by the management API.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;

use super::memory::Shortage;
use super::transfer::Transfer;
use super::uri::BrokerUri;
use crate::limits::SHOVEL_RECOVERY_TIME;

/// A shovel's status, updated by its task.
#[derive(Debug)]
pub struct Status {
    state: Mutex<(State, SystemTime)>,
    failure: Mutex<Option<Failure>>,
    stall: Mutex<Option<Stall>>,
    quarantined: Mutex<Option<Quarantined>>,
}

/// Summary of the messages a shovel has quarantined since it started.
#[derive(Debug, Clone, Serialize)]
pub struct Quarantined {
    messages: u64,
    /// The quarantine queue on the source broker.
    pub(super) queue: String,
    /// Why the destination rejected the most recent one.
    pub(super) reason: String,
}

/// A blockage with no confirms since it began. Retrying a nacked message doesn't reset it.
#[derive(Debug, Clone, Copy)]
struct Stall {
    blockage: Blockage,
    since: Instant,
    /// Messages confirmed before the stall.
    confirmed: u64,
}

/// A series of failed attempts.
#[derive(Debug, Clone)]
struct Failure {
    /// Reason of the last failed attempt.
    reason: String,
    since: Instant,
    /// When the current attempt started running, if it has.
    running_since: Option<Instant>,
}

impl Failure {
    fn has_ended(&self) -> bool {
        self.running_since
            .is_some_and(|since| since.elapsed() >= SHOVEL_RECOVERY_TIME)
    }
}

/// The phase of a shovel.
#[derive(Debug, Clone)]
pub enum State {
    /// Connecting.
    Starting,
    /// Connected to both ends.
    Running(Running),
    /// Stopped, or waiting to reconnect, for the given reason.
    Terminated(String),
}

/// Endpoints and counters of a running shovel.
#[derive(Debug, Clone)]
pub struct Running {
    /// The source URI, without credentials.
    pub source_uri: Arc<str>,
    /// The destination URI, without credentials.
    pub destination_uri: Arc<str>,
    /// Messages received from the source on the current connection.
    pub forwarded: u64,
    /// Messages received but not yet confirmed by the destination.
    pub pending: usize,
    /// Messages left to move, or `None` if the shovel runs indefinitely.
    pub remaining: Option<u64>,
    /// Why the shovel is blocked, if it is.
    pub blockage: Option<Blockage>,
}

/// Why a shovel is in the `blocked` state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Blockage {
    /// The destination has sent `connection.blocked`.
    #[error(
        "the destination is blocking publishers because of a resource alarm or max-stored-bytes"
    )]
    Alarm,
    /// The destination keeps nacking the next message.
    #[error(
        "the destination keeps rejecting the next message, for example because its queue is full"
    )]
    Refused,
    /// The destination is not reading or confirming fast enough.
    #[error(
        "the destination is slow to read or confirm messages; check its load and its rate limits"
    )]
    SlowDestination,
    /// There is no memory for the next message.
    #[error(transparent)]
    Memory(Shortage),
}

impl Status {
    pub(super) fn new() -> Self {
        Self {
            state: Mutex::new((State::Starting, SystemTime::now())),
            failure: Mutex::default(),
            stall: Mutex::default(),
            quarantined: Mutex::default(),
        }
    }

    /// Returns the reason if the shovel has been blocked or failing for at least `duration`.
    pub(super) fn lasting_failure(&self, duration: Duration) -> Option<String> {
        if let Some(stall) = *self.stall.lock()
            && stall.since.elapsed() >= duration
        {
            return Some(stall.blockage.to_string());
        }
        let failure = self.failure.lock().clone()?;
        let until = failure.running_since.unwrap_or_else(Instant::now);
        (!failure.has_ended() && until - failure.since >= duration).then_some(failure.reason)
    }

    /// Returns the current state and when it was entered.
    pub fn get(&self) -> (State, SystemTime) {
        self.state.lock().clone()
    }

    /// Returns what the shovel has quarantined since it started, if anything.
    pub fn quarantined(&self) -> Option<Quarantined> {
        self.quarantined.lock().clone()
    }

    pub(super) fn count_quarantined(&self, queue: String, reason: String) {
        let mut quarantined = self.quarantined.lock();
        let messages = quarantined.as_ref().map_or(0, |it| it.messages) + 1;
        *quarantined = Some(Quarantined {
            messages,
            queue,
            reason,
        });
    }

    fn update_failure(&self, state: &State) {
        let mut failure = self.failure.lock();
        if failure.as_ref().is_some_and(Failure::has_ended) {
            *failure = None;
        }
        match (state, failure.as_mut()) {
            (State::Running(_), Some(failure)) => {
                failure.running_since.get_or_insert_with(Instant::now);
            }
            (State::Terminated(reason), Some(failure)) => {
                failure.reason.clone_from(reason);
                failure.running_since = None;
            }
            (State::Terminated(reason), None) => {
                *failure = Some(Failure {
                    reason: reason.clone(),
                    since: Instant::now(),
                    running_since: None,
                });
            }
            (State::Starting, _) | (State::Running(_), None) => {}
        }
    }

    fn update_stall(&self, state: &State) {
        let mut stall = self.stall.lock();
        let State::Running(running) = state else {
            *stall = None;
            return;
        };
        let confirmed = running.forwarded.saturating_sub(running.pending as u64);
        let is_idle = running.pending == 0 && running.blockage.is_none();
        if is_idle || stall.is_some_and(|stall| stall.confirmed != confirmed) {
            *stall = None;
        }
        if let Some(blockage) = running.blockage {
            let since = stall.map_or_else(Instant::now, |stall| stall.since);
            *stall = Some(Stall {
                blockage,
                since,
                confirmed,
            });
        }
    }

    pub(super) fn set(&self, state: State) {
        self.update_stall(&state);
        self.update_failure(&state);
        let mut status = self.state.lock();
        let is_same = matches!((&status.0, &state), (State::Running(_), State::Running(_)));
        if !is_same {
            status.1 = SystemTime::now();
        }
        status.0 = state;
    }
}

impl Running {
    pub(super) fn new(source: &BrokerUri, destination: &BrokerUri) -> Self {
        Self {
            source_uri: Arc::from(source.shown.as_str()),
            destination_uri: Arc::from(destination.shown.as_str()),
            forwarded: 0,
            pending: 0,
            remaining: None,
            blockage: None,
        }
    }

    /// Returns a copy with up-to-date counters.
    pub(super) fn progress(&self, transfer: &Transfer, blockage: Option<Blockage>) -> Self {
        Self {
            source_uri: Arc::clone(&self.source_uri),
            destination_uri: Arc::clone(&self.destination_uri),
            forwarded: transfer.forwarded(),
            pending: transfer.pending(),
            remaining: transfer.remaining(),
            blockage,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_failure_has_the_reason_of_the_last_attempt() {
        let status = Status::new();
        for reason in ["wrong password", "no permission"] {
            status.update_failure(&State::Terminated(reason.to_owned()));
        }
        let reason = status.lasting_failure(Duration::ZERO);
        assert_eq!(reason.as_deref(), Some("no permission"));
    }
}
