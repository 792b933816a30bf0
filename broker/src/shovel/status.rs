//! The state of a shovel, for the management API.

use std::sync::Arc;
use std::time::SystemTime;

use super::transfer::Transfer;
use super::uri::BrokerUri;
use crate::sync::Mutex;

/// The state of a shovel, which its task updates.
#[derive(Debug)]
pub(crate) struct Status(Mutex<(State, SystemTime)>);

/// The phase of a shovel.
#[derive(Debug, Clone)]
pub(crate) enum State {
    /// It connects.
    Starting,
    Running(Running),
    /// It has stopped, or waits before it connects again. Contains the reason.
    Terminated(String),
}

/// The addresses and numbers of a running shovel.
#[derive(Debug, Clone)]
pub(crate) struct Running {
    /// Without user and password.
    pub(crate) source_uri: Arc<str>,
    /// Without user and password.
    pub(crate) destination_uri: Arc<str>,
    /// Messages that were taken from the source since the shovel connected.
    pub(crate) forwarded: u64,
    /// Those of them that the destination has not confirmed.
    pub(crate) pending: usize,
    /// Messages that are still to be published. `None`: the shovel does not end.
    pub(crate) remaining: Option<u64>,
    /// The destination has no memory or disk space for messages.
    pub(crate) is_blocked: bool,
    /// The destination refuses the next message, for example because its queue is full.
    pub(crate) is_refused: bool,
}

impl Status {
    pub(super) fn new() -> Self {
        Self(Mutex::new((State::Starting, SystemTime::now())))
    }

    /// Returns the state, and the time since which the shovel is in it.
    pub(crate) fn get(&self) -> (State, SystemTime) {
        self.0.lock().clone()
    }

    pub(super) fn set(&self, state: State) {
        let mut status = self.0.lock();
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
            is_blocked: false,
            is_refused: false,
        }
    }

    /// Returns the current numbers.
    pub(super) fn progress(&self, transfer: &Transfer) -> Self {
        Self {
            source_uri: Arc::clone(&self.source_uri),
            destination_uri: Arc::clone(&self.destination_uri),
            forwarded: transfer.forwarded(),
            pending: transfer.pending(),
            remaining: transfer.remaining(),
            is_blocked: transfer.is_blocked(),
            is_refused: transfer.is_paused(),
        }
    }
}
