//! The limits of this crate, and what happens when each is reached.

use std::time::Duration;

/// Socket read size during an alarm. It is small because thousands of publishers may be blocked
/// after one read, and each holds its bytes until the alarm clears.
pub(crate) const ALARM_READ_BYTES: usize = 8 << 10;

/// Unread socket data at which a blocked client is probed with heartbeats, because its FIN could be
/// stuck behind data that it can't send.
pub(crate) const PROBED_UNREAD_BYTES: u64 = 16 << 10;

/// How often a blocked connection checks whether its client has disconnected, and retries a pending
/// storage quota reservation.
pub(crate) const CLOSED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Spare capacity that the buffer of an incomplete frame may keep. Any more is released.
pub(crate) const PARTIAL_SLACK_BYTES: usize = 8 << 10;

/// How long a connection stops reading when incomplete input or in-transit publishes are over
/// budget.
pub const INPUT_MEMORY_PAUSE: Duration = Duration::from_millis(10);

/// How long a connection that holds a partial frame extends its pause while incomplete input is
/// still over budget. It is long because thousands of connections may be polling.
pub(crate) const PARTIAL_FRAME_PAUSE: Duration = Duration::from_millis(100);

/// Messages that a publisher may send to queues with lagging consumers before backpressure pauses
/// it. Low-volume publishers are therefore rarely paused.
pub(crate) const LAGGING_MESSAGES: u32 = 100;

/// How often a publisher under backpressure checks whether the queue's consumers have caught up.
pub(crate) const LAGGING_PAUSE: Duration = Duration::from_millis(1);

/// Longest single pause of a publisher that is waiting for a queue's consumers to catch up.
pub(crate) const LAGGING_TIME: Duration = Duration::from_millis(50);

/// How long a consumer may go without reading once its output has been paged to disk. Matches the
/// default consumer timeout. Other clients that stop reading get
/// [`SEND_TIMEOUT`](warren_platform::limits::SEND_TIMEOUT).
pub(crate) const BUSY_CONSUMER_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Bytes that a stalled consumer keeps in memory on each side of its paged output.
pub(crate) const KEPT_OUTPUT_BYTES: usize = 512;

/// Buffer size, per direction, of the pipe to an in-process AMQP client.
pub(crate) const INTERNAL_CLIENT_PIPE_BYTES: usize = 64 << 10;
