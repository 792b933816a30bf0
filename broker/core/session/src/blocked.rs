//! Blocks publishers during resource alarms, as in RabbitMQ.
//!
//! During an alarm, a connection is blocked as soon as it publishes: the session leaves that
//! publish and all later frames unread. Deliveries, confirms and heartbeats continue. Connections
//! that don't publish are unaffected.
//!
//! When a virtual host is at its storage quota, the session reserves space for each message at the
//! content header, once the size and target queues are known. If there is no space, it nacks the
//! publish, or blocks the client if a nack wouldn't reach it.

use crate::{Client, ClientEvent, SessionOutput};

/// The reason in `connection.blocked` while a virtual host is at its storage quota.
pub const VHOST_FULL: &str = "the virtual host has reached max-stored-bytes";

/// One connection's view of the resource alarm and the storage quota.
#[derive(Debug, Default)]
pub(super) struct Alarm {
    /// Reason of the current alarm.
    reason: Option<&'static str>,
    /// The client has published during the alarm.
    blocked: bool,
    is_vhost_full: bool,
    /// Set while the next frame is waiting for storage quota. Holds the frame's size, or 0 if it is
    /// not a content frame.
    waits_for_space: Option<u64>,
    /// The last notification was [`ClientEvent::Blocked`].
    is_notified: bool,
}

impl Alarm {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.reason.is_some()
    }

    /// Returns true if the virtual host is at its storage quota, so each message must reserve
    /// space.
    #[inline]
    pub(super) fn is_vhost_full(&self) -> bool {
        self.is_vhost_full
    }

    /// Returns the size of the blocked content frame left in the caller's buffer.
    pub(super) fn waiting_frame_bytes(&self) -> u64 {
        self.waits_for_space.unwrap_or(0)
    }
}

impl Client {
    /// See [`Session::set_alarm`](crate::Session::set_alarm).
    pub(crate) fn set_alarm(&mut self, reason: Option<&'static str>, out: &mut SessionOutput) {
        let was_blocked = self.alarm.blocked;
        self.alarm.reason = reason;
        self.alarm.blocked = was_blocked && reason.is_some();
        if was_blocked && !self.is_blocked() {
            self.notify_unblocked(out);
        }
    }

    /// Records whether the virtual host is at its storage quota. A publish or commit that was
    /// waiting for space is retried on the next call to [`Session::receive`](crate::Session::receive).
    pub fn set_vhost_full(&mut self, is_full: bool) {
        self.alarm.is_vhost_full = is_full;
        self.alarm.waits_for_space = None;
    }

    /// Returns true if reading is suspended because the client published during an alarm or is
    /// waiting for storage quota. A closing connection is never blocked, because its publishes are
    /// dropped.
    #[inline]
    pub fn is_blocked(&self) -> bool {
        (self.alarm.blocked || self.alarm.waits_for_space.is_some()) && self.is_open()
    }

    /// Blocks the connection until the alarm ends. Has no effect without an alarm.
    pub(crate) fn block(&mut self, out: &mut SessionOutput) {
        if let Some(reason) = self.alarm.reason
            && self.is_open()
        {
            self.alarm.blocked = true;
            self.notify_blocked(reason, out);
        }
    }

    /// Leaves the current frame unread until the next [`Self::set_vhost_full`].
    pub(super) fn wait_for_space(&mut self, frame_bytes: u64, out: &mut SessionOutput) {
        self.alarm.waits_for_space = Some(frame_bytes);
        self.notify_blocked(VHOST_FULL, out);
    }

    fn notify_blocked(&mut self, reason: &'static str, out: &mut SessionOutput) {
        if !self.alarm.is_notified {
            self.alarm.is_notified = true;
            out.emit(ClientEvent::Blocked(reason));
        }
    }

    /// Emits [`ClientEvent::Unblocked`] if the client was last told that it is blocked.
    #[inline]
    pub(super) fn notify_unblocked(&mut self, out: &mut SessionOutput) {
        if self.alarm.is_notified && self.is_open() {
            self.alarm.is_notified = false;
            out.emit(ClientEvent::Unblocked);
        }
    }
}
