//! Limits of connections, channels and stored bytes.

use crate::error::Exception;
use crate::topology::{Identity, OpenConnections, Route, SubscriberCopies};

/// Publishes that need space in their virtual host. A message counts once for each of its queues.
#[derive(Debug, Clone, Copy)]
pub enum SpaceRequest<'a> {
    /// A message whose body has not arrived yet.
    Message {
        /// Size in all queues together.
        bytes: u64,
        /// The queues of the message.
        queues: &'a [Route],
    },
    /// The publishes of a transaction that have no space yet.
    Commit {
        /// Size in all queues together.
        bytes: u64,
        /// True if the full virtual host has granted each of them before. Those grants have ended with the messages.
        is_admitted: bool,
        /// True if the transaction also settles messages, which frees space.
        settles: bool,
    },
}

/// The answer to a [`SpaceRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpaceAnswer {
    /// The publishes may go to their queues.
    Granted,
    /// The client has to wait. Contains the reason for `connection.blocked`.
    Wait(&'static str),
    /// The transaction is larger than the limit of the virtual host, which is given in bytes.
    TooLarge(u64),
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
