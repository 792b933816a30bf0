//! The news that the node stops.

use tokio::sync::watch;

/// A flag that is set when the node stops. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Stopping(watch::Sender<bool>);

impl Stopping {
    /// Returns a receiver that becomes true when the node stops.
    pub fn subscribe(&self) -> watch::Receiver<bool> {
        self.0.subscribe()
    }

    /// Returns whether the node stops.
    pub fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    pub(crate) fn set(&self) {
        self.0.send_replace(true);
    }
}
