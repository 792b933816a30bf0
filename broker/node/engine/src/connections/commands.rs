//! Out-of-band commands, which a connection handles even while its client isn't reading.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use warren_session::SessionStatistics;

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
    /// Requeue the deliveries held back by channel prefetch limits, because output memory is short.
    ReturnDeferred,
    /// Drop the connection without a reply, because the follower that forwards it is unresponsive.
    Abandon,
    /// Reload the virtual host's quota, because it changed or started or stopped blocking
    /// publishers.
    ApplyQuota,
    /// Close the connection if its user or virtual host is among these.
    DeletedOwners(Arc<DeletedOwners>),
}

/// Which of the node's limits a client's unread output exceeds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UnreadOutput {
    /// Its memory is needed. The connection is closed if the output can't be paged to disk.
    pub exceeds_bytes: bool,
    /// Too many connections have full sockets. This one is closed after the send timeout, or during
    /// a memory alarm.
    pub exceeds_sockets: bool,
}

/// Users and virtual hosts that were deleted. Their connections are closed.
#[derive(Debug, Default)]
pub struct DeletedOwners {
    /// Names of the deleted users, whose connections close in every virtual host.
    pub users: Vec<Arc<str>>,
    /// Names of the deleted virtual hosts, whose connections close regardless of the user.
    pub vhosts: Vec<Arc<str>>,
}

/// A connection's pending commands. It is cheap when empty, because most connections never receive
/// one.
#[derive(Debug, Default)]
pub struct CommandQueue {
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

    /// Removes and returns all waiting commands in order, if there are any.
    pub fn take(&self) -> Vec<ConnectionCommand> {
        if self.any.swap(false, Ordering::AcqRel) {
            std::mem::take(&mut *self.waiting())
        } else {
            Vec::new()
        }
    }

    /// Like [`Self::take`], but pending while there are no commands.
    pub fn poll_take(&self, context: &Context<'_>) -> Poll<Vec<ConnectionCommand>> {
        self.task.register(context.waker());
        let commands = self.take();
        if commands.is_empty() {
            Poll::Pending
        } else {
            Poll::Ready(commands)
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<ConnectionCommand>> {
        self.waiting.lock()
    }
}
