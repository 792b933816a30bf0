//! Resource alarms and `connection.blocked`, as in RabbitMQ.
//!
//! During an alarm, the first publish of a connection blocks it: the session reads neither this
//! publish nor later frames. Deliveries, confirms and heartbeats continue. Connections without
//! publishes are not affected.
//!
//! In a virtual host at its storage quota, the session asks for space at the content header of each message, when it knows
//! the size and the queues. Without space, it nacks the publish. It blocks only clients that a nack wouldn't reach.

use warren_amqp::{ToClient, connection};

use super::{Session, SessionOutput};

/// The reason in `connection.blocked` while a virtual host is at its storage quota.
pub const VHOST_FULL: &str = "the virtual host has reached max-stored-bytes";

/// The resource alarm, as one connection sees it.
#[derive(Debug, Default)]
pub(super) struct Alarm {
    /// Reason of the current alarm.
    reason: Option<&'static str>,
    /// The client has published during the alarm.
    blocked: bool,
    is_vhost_full: bool,
    /// Set while the next frame waits for space in the virtual host. Contains its size if it is a content frame.
    waits_for_space: Option<u64>,
    /// The last notification was `connection.blocked`.
    is_notified: bool,
}

impl Alarm {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.reason.is_some()
    }

    /// Returns true if each message needs a reservation.
    #[inline]
    pub(super) fn is_vhost_full(&self) -> bool {
        self.is_vhost_full
    }

    /// Returns the size of the content frame that waits in the caller's buffer.
    pub(super) fn waiting_frame_bytes(&self) -> u64 {
        self.waits_for_space.unwrap_or(0)
    }
}

impl Session {
    /// Starts a resource alarm with its reason, such as `low on disk`, or ends it with `None`.
    /// After the end, pass the remaining input to [`Self::receive`] again.
    pub fn set_alarm(&mut self, reason: Option<&'static str>, out: &mut SessionOutput) {
        let was_blocked = self.alarm.blocked;
        self.alarm.reason = reason;
        self.alarm.blocked = was_blocked && reason.is_some();
        if was_blocked && !self.is_blocked() {
            self.notify_unblocked(out);
        }
    }

    /// Records whether the virtual host is full. A publish or commit that waits for space asks again when the caller passes
    /// the remaining input to [`Self::receive`].
    pub fn set_vhost_full(&mut self, is_full: bool) {
        self.alarm.is_vhost_full = is_full;
        self.alarm.waits_for_space = None;
    }

    /// Returns true while the session reads no frames because the client has published during an
    /// alarm, or waits for space. A closing connection is never blocked, because its publishes are dropped.
    #[inline]
    pub fn is_blocked(&self) -> bool {
        (self.alarm.blocked || self.alarm.waits_for_space.is_some()) && self.is_open()
    }

    /// Blocks the connection until the alarm ends. Has no effect without an alarm.
    pub fn block(&mut self, out: &mut SessionOutput) {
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
        if !self.alarm.is_notified && self.capabilities.connection_blocked {
            self.alarm.is_notified = true;
            let blocked = connection::Blocked { reason };
            out.send(0, &ToClient::ConnectionBlocked(blocked));
        }
    }

    /// Sends `connection.unblocked` if the client takes the connection for blocked.
    pub(super) fn notify_unblocked(&mut self, out: &mut SessionOutput) {
        if self.alarm.is_notified && self.is_open() {
            self.alarm.is_notified = false;
            out.send(0, &ToClient::ConnectionUnblocked(connection::Unblocked));
        }
    }
}
