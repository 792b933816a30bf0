//! The limits of sockets, logs and the HTTPS client, with the effect of reaching each of them.

use std::time::Duration;

/// Bytes of one read from a socket. The frames, events and deliveries of one read should fit into a
/// core's second-level cache. Four times as many bytes take a third longer.
pub const READ_BYTES: usize = 128 << 10;

/// The bytes that a read buffer has for the incomplete frame of an earlier read, beside [`READ_BYTES`].
pub const INCOMPLETE_FRAME_BYTES: usize = (128 << 10) + 16;

/// Capacity of a write buffer that its thread keeps for later use. A larger buffer is freed.
pub(crate) const KEPT_BUFFER_BYTES: usize = 2 << 20;

/// Written bytes at the start of a write buffer from which the socket moves the unsent ones forward.
pub(crate) const WRITTEN_BYTES: usize = 1 << 20;

/// Time in which a client has to read some of its output. A slower client is disconnected, as with
/// RabbitMQ's `send_timeout` of 30 s.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Bytes per second that a client has to read on average while output is waiting. A client that is
/// slower for [`SEND_TIMEOUT`] is disconnected.
pub(crate) const SEND_BYTES_PER_SECOND: u32 = 1 << 10;

/// Time for each of the last steps of a connection: the client reads the remaining output and
/// closes its side, and TLS sends its last bytes. If the client has closed the connection, it has
/// [`SEND_TIMEOUT`] to read the output.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Characters of a value in a log line. Longer values are truncated. Names have at most 255 bytes.
pub(crate) const LOG_VALUE_CHARS: usize = 256;

/// Characters of a message, an error or a reason in a log line. Longer texts are truncated.
pub(crate) const LOG_SENTENCE_CHARS: usize = 1_024;

/// Bytes of log lines that wait for standard error. Further lines are dropped and counted.
pub(crate) const LOG_QUEUE_BYTES: usize = 1 << 20;

/// Maximum size of another server's response body, in bytes.
pub(crate) const ANSWER_BYTES: usize = 256 << 10;

/// Time in which another server has to respond.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
