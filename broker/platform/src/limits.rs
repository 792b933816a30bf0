//! Limits for sockets, logging and the HTTPS client, and what happens when each is reached.

use std::time::Duration;

/// Socket read size, chosen so that the frames, events and deliveries from one read fit in a core's
/// L2 cache. With reads four times as large, processing takes a third longer.
pub const READ_BYTES: usize = 128 << 10;

/// Space in a read buffer, on top of [`READ_BYTES`], for an incomplete frame from the previous
/// read.
pub const INCOMPLETE_FRAME_BYTES: usize = (128 << 10) + 16;

/// Largest write buffer that a thread keeps for reuse. Larger ones are freed.
pub(crate) const KEPT_BUFFER_BYTES: usize = 2 << 20;

/// A write buffer is compacted once this many bytes at its start have been sent.
pub(crate) const WRITTEN_BYTES: usize = 1 << 20;

/// A client that reads none of its pending output for this long is disconnected, as with RabbitMQ's
/// `send_timeout`.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Minimum average rate at which a client must read pending output. A client that falls
/// [`SEND_TIMEOUT`] behind this rate is disconnected.
pub(crate) const SEND_BYTES_PER_SECOND: u32 = 1 << 10;

/// Timeout for each step of closing a connection: the client reading the remaining output, the
/// client closing its side, and the TLS shutdown. A client that initiated the close gets
/// [`SEND_TIMEOUT`] to read the output instead.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Log field values are truncated to this many characters, enough for any name (255 bytes).
pub(crate) const LOG_VALUE_CHARS: usize = 256;

/// The `message`, `error` and `reason` log fields are truncated to this many characters.
pub(crate) const LOG_SENTENCE_CHARS: usize = 1_024;

/// Maximum bytes of log lines queued for standard error. Further lines are dropped and counted.
pub(crate) const LOG_QUEUE_BYTES: usize = 1 << 20;

/// Default maximum size of an HTTP response body, in bytes.
pub(crate) const ANSWER_BYTES: usize = 256 << 10;

/// Default timeout for an outgoing HTTP request.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
