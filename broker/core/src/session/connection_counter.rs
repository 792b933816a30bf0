//! Limits of connections, channels and stored bytes.

use crate::error::Exception;
use crate::identity::QueueId;
use crate::topology::{Identity, OpenConnections, SubscriberCopies};

/// Asks for space in the storage quota of a virtual host, for a message or for the publishes of a transaction.
pub struct SpaceRequest<'a> {
    /// The size in bytes. A message counts once for each of its queues.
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
    /// Recent publishes may have used the space. Ask again after the queues have been measured.
    Wait,
    /// There is no space until messages are consumed.
    Full,
}

/// Counts connections and channels over all sessions of a node.
///
/// Each method checks a limit and counts in one step, so that concurrent sessions cannot exceed the
/// limit.
pub trait ConnectionCounter {
    /// Counts the connection of this session for a user and a virtual host if `check` accepts the
    /// current numbers. The connection counts until the session closes.
    ///
    /// # Errors
    /// Returns the error of `check` without counting.
    fn open_connection(
        &mut self,
        identity: &Identity,
        vhost: &str,
        check: &mut dyn FnMut(OpenConnections) -> Result<(), Exception>,
    ) -> Result<(), Exception>;

    /// Counts a new channel for the user of this session if `check` accepts the user's current
    /// number of channels. `own` is the number of open channels in this session.
    ///
    /// # Errors
    /// Returns the error of `check` without counting.
    fn open_channel(
        &mut self,
        own: usize,
        check: &mut dyn FnMut(usize) -> Result<(), Exception>,
    ) -> Result<(), Exception>;

    /// Checks whether the node has memory for another consumer.
    ///
    /// # Errors
    /// Returns the error for the client if consumers and channels use too much memory.
    fn check_consumer(&self) -> Result<(), Exception> {
        Ok(())
    }

    /// Records that the client consumes from a queue that is neither exclusive nor auto-delete.
    fn mark_worker(&mut self) {}

    /// Reserves space in the virtual host. The session calls this for each commit with publishes, and for each message
    /// after [`Session::set_vhost_full`](super::Session::set_vhost_full).
    fn reserve_space(&mut self, _request: SpaceRequest<'_>) -> SpaceAnswer {
        SpaceAnswer::Granted
    }

    /// Returns whether a subscriber gets its copies of a message with `bytes`, and counts them as stored or as dropped.
    fn admit_copies(&mut self, _copies: SubscriberCopies<'_>, _bytes: u64) -> bool {
        true
    }
}

/// Counts for a node with a single connection.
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
