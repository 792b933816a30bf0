//! An application with its sidecar, and the sidecar's connection to the broker.

use std::sync::Arc;

use warren_model::ConnectionId;
use warren_sidecar_protocol::{Connection, Output, SendQueue, Settings};

use super::application::Application;
use super::broker::Broker;
use super::ledger::Ledger;

pub(super) struct Pod {
    pub(super) application: Application,
    sidecar: Connection,
    output: Output,
    link: Option<ConnectionId>,
    /// Bytes of the broker that are not a whole frame yet.
    received: Vec<u8>,
    /// The time before which the sidecar cannot reach the broker.
    pub(super) cut_off_until: u64,
}

impl Pod {
    pub(super) fn new(application: Application, seed: u64, now: u64) -> Self {
        let settings = Settings {
            user: "worker".into(),
            accept_millis: u64::MAX,
            ..Settings::default()
        };
        Self {
            application,
            sidecar: Connection::new(Arc::new(settings), u128::from(seed) << 32, now),
            output: Output::default(),
            link: None,
            received: Vec::new(),
            cut_off_until: 0,
        }
    }

    /// Passes all bytes between the application and the sidecar.
    pub(super) fn exchange(&mut self, now: u64, ledger: &mut Ledger) {
        let output = &mut self.application.output;
        let read = self.sidecar.read_application(output, now, &mut self.output);
        output.drain(..read);
        let bytes = take(&mut self.output.application, usize::MAX);
        self.application.read(&bytes, ledger);
    }

    /// Passes up to `len` bytes to the broker, or connects.
    pub(super) fn send(&mut self, len: usize, broker: &mut Broker, now: u64) {
        match self.link {
            Some(link) => broker.receive(link, &take(&mut self.output.broker, len)),
            None if self.sidecar.needs_broker() && now >= self.cut_off_until => {
                self.link = Some(broker.connect());
                self.sidecar
                    .broker_connected(b"token", now, &mut self.output);
            }
            None => {}
        }
    }

    /// Passes up to `len` bytes of the broker to the sidecar.
    pub(super) fn receive(&mut self, len: usize, broker: &mut Broker, now: u64) {
        let Some(link) = self.link else {
            return;
        };
        let bytes = broker.send(link, len);
        if !bytes.is_empty() {
            self.received.extend(bytes);
            let read = self
                .sidecar
                .read_broker(&self.received, now, &mut self.output);
            self.received.drain(..read);
        }
        if let Some(reason) = &self.output.close_broker {
            assert!(!reason.contains("invalid frame"), "{reason}");
        }
        if self.output.close_broker.is_some() || !broker.is_connected(link) {
            self.lose_link(now);
            broker.disconnect(link);
        }
    }

    /// Ends the connection for the sidecar. The broker does not notice that by itself.
    pub(super) fn lose_link(&mut self, now: u64) -> Option<ConnectionId> {
        let link = self.link.take()?;
        self.received.clear();
        self.sidecar.broker_lost(now, &mut self.output);
        Some(link)
    }

    pub(super) fn tick(&mut self, now: u64) {
        if self.sidecar.next_deadline().is_some_and(|at| at <= now) {
            self.sidecar.tick(now, &mut self.output);
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.sidecar.is_finished()
    }
}

/// Removes up to `len` bytes of a queue and returns them.
fn take(queue: &mut SendQueue, len: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !queue.is_empty() && bytes.len() < len {
        let part = queue.first().len().min(len - bytes.len());
        bytes.extend_from_slice(&queue.first()[..part]);
        queue.remove(part);
    }
    bytes
}
