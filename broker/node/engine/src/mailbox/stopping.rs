//! The node-wide shutdown signal.

use tokio::sync::watch;

/// A flag that is set when shutdown begins. Clones refer to the same flag.
#[derive(Debug, Clone, Default)]
pub struct Stopping(watch::Sender<bool>);

impl Stopping {
    /// Returns a receiver whose value becomes true when shutdown begins.
    pub fn subscribe(&self) -> watch::Receiver<bool> {
        self.0.subscribe()
    }

    /// Returns whether the node is shutting down.
    pub fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    /// Signals that shutdown has begun and wakes all subscribers. The flag cannot be cleared.
    pub fn set(&self) {
        self.0.send_replace(true);
    }
}
