//! The limits of this crate, and what happens when each is reached.

use std::time::Duration;

/// Length of each port's accept queue, which the kernel caps at `net.core.somaxconn`. When it is
/// full, the kernel ignores new connections and clients retry after a second.
pub const LISTEN_BACKLOG: u32 = 4_096;

/// Interval between the heartbeats and TCP keepalive probes that check whether a blocked client is
/// alive.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// How long a blocked client's host may leave probes unacknowledged before the connection is
/// closed.
pub const PROBE_TIMEOUT_MILLIS: u32 = 15_000;

/// If a connection's timer fires more than this late, the node assumes that it stalled itself and
/// extends the client's heartbeat deadline.
pub const STALL: Duration = Duration::from_secs(1);

/// Unsent bytes that the kernel buffers per client, on top of those in flight
/// (`TCP_NOTSENT_LOWAT`). The last segment can double this.
pub(crate) const SOCKET_UNSENT_BYTES: u32 = 64 << 10;

/// The kernel may grow a client socket's receive buffer to 1/N of the memory limit.
pub(crate) const RECEIVE_BUFFER_SHARE: u64 = 2_048;

/// Receive buffer size that is allowed however low the memory limit is. Linux starts each socket at
/// half of this.
pub(crate) const RECEIVE_BUFFER_BYTES_MIN: u64 = 256 << 10;

/// Bytes received on a socket between checks of its receive buffer size.
pub(crate) const RECEIVE_BUFFER_CHECK_BYTES: usize = 32 << 10;

/// All socket buffers together may use 1/N of the memory limit, or half of the free memory if that
/// is more. Beyond that, the node resets connections.
pub(crate) const SOCKET_MEMORY_SHARE: u64 = 4;

/// Socket buffers may always use 1/N of the memory limit, even when the process itself needs nearly
/// all of it.
pub(crate) const SOCKET_MEMORY_SHARE_MIN: u64 = 32;

/// How often the node checks for clients that aren't reading their output.
pub const UNREAD_INTERVAL: Duration = Duration::from_millis(250);

/// How long to wait before retrying a write to a full socket that the kernel hasn't reported as
/// writable. Shorter than [`UNREAD_INTERVAL`], so that every check includes a retry.
pub(crate) const FULL_SOCKET_RETRY: Duration = Duration::from_millis(100);

/// Consecutive checks that a client may go without reading before the node reclaims the memory of
/// its output. At the memory hard stop, one check is enough.
pub const UNREAD_CHECKS: u32 = 8;

/// Failures (refused logins, failed TLS handshakes, refused HTTP requests) logged individually per
/// source address or user in each [`LOG_SAMPLE_INTERVAL`]. The rest are logged as a count.
pub const LOGGED_FAILURES: u32 = 60;
/// Window for rate-limiting log lines about repeated failures. See [`LOGGED_FAILURES`].
pub const LOG_SAMPLE_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of connections that haven't logged in yet. A new connection evicts the oldest one
/// from the source that has the most.
pub const HANDSHAKES: usize = 2_000;

/// Frame memory that a client can tie up before login: its client properties and one incomplete
/// frame.
pub(crate) const HANDSHAKE_FRAME_MEMORY: u64 = 16 << 10;

/// Memory that pre-login connections may use in total even when none is free, because consumers
/// must be able to log in to free some.
pub const HANDSHAKE_MEMORY_MIN: u64 = 8 << 20;

/// How long a new connection is protected from eviction before login, since a login over a slow
/// network takes several round trips. At the default accept rate, the oldest connection is far
/// older than this.
pub const HANDSHAKE_TURN: Duration = Duration::from_secs(1);

/// Bytes that a client may send before login without being disconnected. Enough for TLS, a
/// certificate, and four frames of the initial maximum size.
pub const HANDSHAKE_BYTES: usize = 32 << 10;

/// Total time that the node waits for data from a client before login. Every
/// [`HANDSHAKE_BYTES_PER_SECOND`] bytes received add a second.
pub(crate) const HANDSHAKE_GRACE: Duration = Duration::from_secs(5);
/// Minimum rate at which a client must send before login once it has used up [`HANDSHAKE_GRACE`].
pub(crate) const HANDSHAKE_BYTES_PER_SECOND: u32 = 256;

/// Maximum plaintext in a TLS record (RFC 8446, section 5.1).
pub(crate) const TLS_RECORD_BYTES: usize = 16 << 10;

/// Memory that a peer can tie up in a TLS session: one incomplete, one decrypted and one unsent
/// record.
pub const TLS_SESSION_MEMORY: u64 = 3 * TLS_RECORD_BYTES as u64;

/// Client output buffered in a TLS session. Once encrypted, it still fits into a single record on
/// the link to a forwarding follower.
pub(crate) const TLS_CLIENT_OUTPUT_BYTES: usize = TLS_RECORD_BYTES - 256;

/// Maximum number of inter-node connections that haven't sent their first frame. Each TLS handshake
/// can take about 30 KiB.
pub(crate) const NODE_HANDSHAKES: usize = 512;

/// Maximum number of connections per port that are waiting for a PROXY protocol header.
pub(crate) const PROXY_HEADERS: usize = 2_000;

/// Maximum length of a PROXY protocol header. Cloud load balancers send about 100 bytes.
pub(crate) const PROXY_HEADER_BYTES: usize = 2 << 10;

/// Timeout for receiving a PROXY protocol header. Proxies send it right after connecting.
pub(crate) const PROXY_HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Burst size of a port's accept rate limit. Equal to [`HANDSHAKES`].
pub(crate) const ACCEPT_BURST: u32 = 2_000;

/// Burst size of the per-source accept rate limit. Large enough for all clients behind one address
/// to reconnect, but only half of [`HANDSHAKES`], so that one source can't take every slot.
pub(crate) const ACCEPT_BURST_OF_SOURCE: u32 = 1_000;

/// Number of source addresses that each port's accept rate limiter remembers.
pub(crate) const ACCEPT_SOURCES: usize = 4_096;

/// Maximum number of HTTP connections per port. A new connection evicts the one that has been idle
/// longest or, failing that, the slowest response older than [`HTTP_SLOT_TIME`]. If there is
/// neither, the new connection is closed.
pub(crate) const HTTP_CONNECTIONS: usize = 512;

/// A port allows one HTTP connection per this many bytes of the memory limit, so small nodes get
/// fewer than [`HTTP_CONNECTIONS`]. Each connection can buffer 60 KiB.
pub(crate) const MEMORY_PER_HTTP_CONNECTION: u64 = 2 << 20;

/// How long an HTTP request is protected from eviction when its port has no free connection slot.
pub(crate) const HTTP_SLOT_TIME: Duration = Duration::from_secs(5);

/// Time allowed for reading an HTTP response that is larger than [`HTTP_SHORT_RESPONSE_BYTES`] or
/// of unknown length, after which the connection is closed. Smaller responses are subject only to
/// [`HTTP_SEND_TIMEOUT`].
pub(crate) const HTTP_READ_TIME: Duration = Duration::from_secs(120);

/// How long an HTTP client may go without reading any of its response.
pub(crate) const HTTP_SEND_TIMEOUT: Duration = Duration::from_secs(15);

/// Largest HTTP response that is exempt from [`HTTP_READ_TIME`].
pub(crate) const HTTP_SHORT_RESPONSE_BYTES: u64 = 64 << 10;

/// Maximum size of an HTTP request head. Larger ones get status 431.
pub(crate) const HTTP_HEADER_BYTES: usize = 16 << 10;

/// Timeout for an HTTP connection's TLS handshake, for a request head, and for idling between
/// requests.
pub(crate) const HTTP_HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for receiving an HTTP request body.
pub(crate) const HTTP_BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// How often the TLS files are checked for changes.
pub const TLS_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum size of a TLS file. A revocation list with 100,000 certificates is about half this size.
pub(crate) const TLS_FILE_BYTES: u64 = 8 << 20;

/// Maximum length of a user name in a client certificate. A certificate with a longer name can't
/// log in.
pub(crate) const CERTIFICATE_USER_BYTES: usize = 255;
