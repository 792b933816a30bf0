//! The interface through which a session enforces node-wide limits on connections, channels and
//! stored bytes.

use warren_model::{Exception, QueueId};
use warren_topology::{Identity, OpenConnections, SubscriberCopies};

/// A request to reserve storage quota in a virtual host, for one message or a whole transaction.
pub struct SpaceRequest<'a> {
    /// Total size, counting each message once per target queue.
    pub bytes: u64,
    /// The queues that the messages go to.
    pub queues: &'a mut dyn Iterator<Item = QueueId>,
    /// True for `tx.commit`.
    pub is_commit: bool,
}

/// The answer to a [`SpaceRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpaceAnswer {
    /// The publishes may go to their queues.
    Granted,
    /// Recent publishes may have used up the space. Retry after the next measurement of queue
    /// sizes.
    Wait,
    /// There is no space until messages are consumed.
    Full,
}

/// Counts connections and channels across all sessions of a node.
///
/// Each method checks and increments atomically, so that concurrent sessions cannot exceed a limit.
pub trait ConnectionCounter {
    /// Registers this session's connection against a user and a virtual host, provided `check`
    /// accepts the current counts. It stays registered until the session closes.
    ///
    /// # Errors
    /// Returns the error from `check`, leaving the counts unchanged.
    fn open_connection(
        &mut self,
        identity: &Identity,
        vhost: &str,
        check: &mut dyn FnMut(OpenConnections) -> Result<(), Exception>,
    ) -> Result<(), Exception>;

    /// Registers a new channel against this session's user, provided `check` accepts the user's
    /// current channel count. `own` is the number of channels open in this session.
    ///
    /// # Errors
    /// Returns the error from `check`, leaving the counts unchanged.
    fn open_channel(
        &mut self,
        own: usize,
        check: &mut dyn FnMut(usize) -> Result<(), Exception>,
    ) -> Result<(), Exception>;

    /// Checks whether the node has memory for another consumer.
    ///
    /// # Errors
    /// Returns the error for the client if consumers and channels use too much memory.
    fn check_consumer(&mut self) -> Result<(), Exception> {
        Ok(())
    }

    /// Records that the client consumes from a queue that is neither exclusive nor auto-delete.
    fn mark_worker(&mut self) {}

    /// Reserves storage quota in the virtual host. Called for every commit that contains publishes,
    /// and for every message while [the quota is reached](super::Client::set_vhost_full).
    fn reserve_space(&mut self, _request: SpaceRequest<'_>) -> SpaceAnswer {
        SpaceAnswer::Granted
    }

    /// Decides whether a subscriber receives its copies of a message of size `bytes`, and counts
    /// them as stored or dropped.
    fn admit_copies(&mut self, _copies: SubscriberCopies<'_>, _bytes: u64) -> bool {
        true
    }
}

/// A stateless counter that acts as if this were the node's only connection.
impl ConnectionCounter for () {
    fn open_connection(
        &mut self,
        _identity: &Identity,
        _vhost: &str,
        check: &mut dyn FnMut(OpenConnections) -> Result<(), Exception>,
    ) -> Result<(), Exception> {
        check(OpenConnections::default())
    }

    fn open_channel(
        &mut self,
        own: usize,
        check: &mut dyn FnMut(usize) -> Result<(), Exception>,
    ) -> Result<(), Exception> {
        check(own)
    }
}
