//! The memory budget for buffered messages, shared by all connections.

use std::future::pending;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use warren_sidecar_protocol::UsedMemory;
use warren_sidecar_protocol::limits::DECLARATION_BYTES;

/// Tracks the memory used by all relays. Publishes and deliveries each get `limit` bytes, so
/// neither blocks the other.
#[derive(Debug)]
pub(crate) struct Buffer {
    limit: usize,
    used: Mutex<UsedMemory>,
    full: watch::Sender<Full>,
    turn: Arc<Semaphore>,
}

/// Which of the two budgets are exhausted.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Full {
    pub(crate) publishes: bool,
    pub(crate) deliveries: bool,
}

impl Buffer {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            limit,
            used: Mutex::new(UsedMemory::default()),
            full: watch::Sender::default(),
            turn: Arc::new(Semaphore::new(1)),
        }
    }

    /// Returns a receiver that is notified when the buffer fills up or has space again.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Full> {
        self.full.subscribe()
    }

    /// Acquires the permit that lets one relay at a time exceed the limit to finish a message.
    pub(crate) async fn turn(&self) -> OwnedSemaphorePermit {
        match Arc::clone(&self.turn).acquire_owned().await {
            Ok(turn) => turn,
            // The semaphore is never closed.
            Err(_) => pending().await,
        }
    }

    /// Updates a relay's memory usage from `share` to `bytes`. Returns false if its declarations
    /// grew and the total for all relays now exceeds [`DECLARATION_BYTES`].
    pub(crate) fn update(&self, share: &mut UsedMemory, bytes: UsedMemory) -> bool {
        let before = std::mem::replace(share, bytes);
        if before == bytes {
            return true;
        }
        let mut used = self.used.lock();
        used.publishes = used.publishes - before.publishes + bytes.publishes;
        used.deliveries = used.deliveries - before.deliveries + bytes.deliveries;
        used.declarations = used.declarations - before.declarations + bytes.declarations;
        let has_room =
            bytes.declarations <= before.declarations || used.declarations <= DECLARATION_BYTES;
        let full = Full {
            publishes: used.publishes >= self.limit,
            deliveries: used.deliveries >= self.limit,
        };
        drop(used);
        self.full
            .send_if_modified(|current| std::mem::replace(current, full) != full);
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_full_until_a_relay_frees_its_bytes() {
        let buffer = Buffer::new(100);
        let publishes = |publishes| UsedMemory {
            publishes,
            ..UsedMemory::default()
        };
        let full = buffer.subscribe();
        let mut first = UsedMemory::default();
        let mut second = UsedMemory::default();
        buffer.update(&mut first, publishes(60));
        assert!(!full.borrow().publishes);
        buffer.update(&mut second, publishes(50));
        assert!(full.borrow().publishes && !full.borrow().deliveries);
        buffer.update(&mut first, publishes(49));
        assert!(!full.borrow().publishes);
        buffer.update(&mut second, publishes(0));
        buffer.update(&mut first, publishes(0));
        assert_eq!(*buffer.used.lock(), UsedMemory::default());
    }

    #[test]
    fn declarations_of_all_relays_have_a_limit() {
        let buffer = Buffer::new(100);
        let declarations = |declarations| UsedMemory {
            declarations,
            ..UsedMemory::default()
        };
        let mut first = UsedMemory::default();
        let mut second = UsedMemory::default();
        assert!(buffer.update(&mut first, declarations(DECLARATION_BYTES)));
        assert!(!buffer.update(&mut second, declarations(1)));
        assert!(buffer.update(&mut first, declarations(DECLARATION_BYTES - 1)));
        assert!(buffer.update(&mut second, declarations(1)));
    }
}
