//! Commands to connections. Connections handle them even while their clients do not read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use warren_core::session::SessionStatistics;

/// A command that a connection runs at once, even if its client does not read.
#[derive(Debug)]
pub enum ConnectionCommand {
    /// Send the session's statistics.
    Describe(oneshot::Sender<SessionStatistics>),
    /// Close the connection. The client receives this reason.
    Close(String),
    /// Close the connection, because it uses too much memory. The client receives this reason.
    CloseForMemory(String),
    /// Free the memory of output that the client does not read.
    FreeUnread(UnreadOutput),
    /// Return the messages that wait for the prefetch limit of a channel to their queues, because memory is low.
    ReturnDeferred,
    /// End the connection without a reply, because the follower that forwards it does not answer.
    Abandon,
    /// Read the quota of the virtual host again, because it has changed, or has begun or ceased to block publishers.
    ApplyQuota,
    /// Close the connection if its user or virtual host is among these.
    DeletedOwners(Arc<DeletedOwners>),
}

/// The limits of the node that a client exceeds with its unread output.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnreadOutput {
    /// Others need its memory. The connection ends if the output cannot go to disk.
    pub(crate) exceeds_bytes: bool,
    /// Too many older connections have full sockets. This one ends after the send timeout, or during a memory alarm.
    pub(crate) exceeds_sockets: bool,
}

/// Users and virtual hosts that were deleted. Their connections are closed.
#[derive(Debug, Default)]
pub struct DeletedOwners {
    pub(crate) users: Vec<Arc<str>>,
    pub(crate) vhosts: Vec<Arc<str>>,
}

/// Commands that wait for a connection. An empty queue needs little memory, because most
/// connections never receive a command.
#[derive(Debug, Default)]
pub(crate) struct CommandQueue {
    waiting: Mutex<Vec<ConnectionCommand>>,
    /// True if `waiting` has commands. The connection's task checks this without a lock.
    any: AtomicBool,
    task: AtomicWaker,
}

impl CommandQueue {
    pub(super) fn push(&self, command: ConnectionCommand) {
        self.waiting().push(command);
        self.any.store(true, Ordering::Release);
        self.task.wake();
    }

    /// Returns all waiting commands in order. Pending while there are none.
    pub(crate) fn poll_take(&self, context: &Context<'_>) -> Poll<Vec<ConnectionCommand>> {
        self.task.register(context.waker());
        if self.any.swap(false, Ordering::AcqRel) {
            return Poll::Ready(std::mem::take(&mut *self.waiting()));
        }
        Poll::Pending
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<ConnectionCommand>> {
        self.waiting.lock()
    }
}
