//! Limits the forwarded clients that do not read.
//!
//! The leader limits such clients, too, but its close waits behind the output that they do not read. A follower would
//! keep their connections for ever.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;
use warren_platform::sync::Mutex;

/// The clients whose sockets accept no output now.
#[derive(Debug)]
pub(crate) struct StalledClients {
    max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// By serial number, so the oldest one is first. Dropping a sender evicts its client.
    stalls: BTreeMap<u64, oneshot::Sender<()>>,
    next_serial: u64,
}

/// The time since a client has last read. Dropping the value ends it.
#[derive(Debug)]
pub(super) struct Stall<'a> {
    clients: &'a StalledClients,
    serial: u64,
    evicted: oneshot::Receiver<()>,
}

impl StalledClients {
    /// Allows `max` stalled clients.
    pub(crate) fn new(max: usize) -> Self {
        Self {
            max,
            state: Mutex::default(),
        }
    }

    /// Adds a client. Beyond the limit, this evicts the one that has not read for the longest time.
    pub(super) fn begin(&self) -> Stall<'_> {
        let (sender, evicted) = oneshot::channel();
        let mut state = self.state.lock();
        if state.stalls.len() >= self.max {
            state.stalls.pop_first();
        }
        let serial = state.next_serial;
        state.next_serial += 1;
        state.stalls.insert(serial, sender);
        Stall {
            clients: self,
            serial,
            evicted,
        }
    }
}

impl Stall<'_> {
    /// Ready when another client has taken the place of this one, whose connection then has to end.
    pub(super) fn poll_evicted(&mut self, context: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.evicted).poll(context).map(drop)
    }
}

impl Drop for Stall<'_> {
    fn drop(&mut self) {
        self.clients.state.lock().stalls.remove(&self.serial);
    }
}
