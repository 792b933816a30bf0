//! The limits of this crate, and what happens when each is reached.

use std::time::Duration;

/// How long a login waits to read the default user's secret files or the node's own token.
pub(crate) const SECRET_TIMEOUT: Duration = Duration::from_secs(2);

/// Minimum interval between audit log lines for a user's management API logins from one source
/// address.
pub(crate) const LOGIN_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Capacity of the cache of recently audited management API logins. It holds up to twice this many
/// entries, and evicted users are logged again.
pub(crate) const LOGGED_HTTP_USERS: usize = 4_096;

/// Maximum number of concurrent password hashes, each using [`HASH_BYTES`]. Further logins wait.
pub(crate) const HASHES_AT_ONCE: usize = 2;

/// Memory needed to hash one password.
pub(crate) const HASH_BYTES: u64 = 19 << 20;

/// How long a login waits for the memory budget to admit [`HASH_BYTES`]. After that, logins proceed
/// one at a time unless that would get the node OOM-killed, because an administrator must be able
/// to log in to free memory.
pub(crate) const HASH_MEMORY_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a login retries reserving memory for its password hash.
pub(crate) const HASH_MEMORY_INTERVAL: Duration = Duration::from_millis(20);

/// Capacity of the cache of verified passwords. A cache miss costs a hash.
pub(crate) const VERIFIED_PASSWORDS: usize = 1_024;

/// Capacity of the cache of wrong passwords, which lets a repeated attempt be refused without
/// hashing.
pub(crate) const REFUSED_PASSWORDS: usize = 4_096;

/// Maximum size of an authentication token. Larger ones are refused.
pub(crate) const TOKEN_BYTES: usize = 16 << 10;

/// Maximum number of keys per token issuer. A larger key set is rejected, and the previous keys
/// stay in use.
pub(crate) const ISSUER_KEYS: usize = 64;

/// How often a token issuer's keys are refreshed.
pub(crate) const KEYS_REFRESH: Duration = Duration::from_secs(600);

/// Minimum interval between key fetches that are triggered by tokens with an unknown key, and thus
/// the longest that a login waits for the next fetch. It must be short, because `HANDSHAKES` new
/// connections can arrive in four seconds and evict the waiting one.
pub(crate) const KEYS_REFRESH_MIN: Duration = Duration::from_secs(2);

/// Delay before retrying a failed fetch of a token issuer's keys.
pub(crate) const KEYS_RETRY: Duration = Duration::from_secs(30);

/// How long an issuer's keys stay valid without a successful refresh. After that, its tokens are
/// refused.
pub(crate) const KEYS_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// How long a token renewal with an unknown key keeps waiting while key fetches fail. After that,
/// the next failure closes the connection.
pub(crate) const RENEWAL_RETRY_TIME: Duration = Duration::from_secs(30);

/// Clock skew tolerated for a token's `nbf` claim. There is no leeway for `exp`.
pub(crate) const NOT_BEFORE_LEEWAY: Duration = Duration::from_secs(30);

/// Failed logins per minute that a user may make from one source address without being throttled.
/// Further attempts are delayed by [`FAILURE_PAUSE_MIN`] to [`FAILURE_PAUSE_MAX`], and refused
/// unchecked if they would wait longer.
pub(crate) const FAILURES_PER_MINUTE: u32 = 5;

/// Failed logins per minute that one source address may make across all users without being
/// throttled.
pub(crate) const FAILURES_PER_MINUTE_AND_SOURCE: u32 = 50;

/// Initial delay between throttled login attempts. It doubles with each further failure.
pub(crate) const FAILURE_PAUSE_MIN: Duration = Duration::from_millis(500);

/// Longest delay for a throttled login attempt. One that would wait longer is refused.
pub(crate) const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Number of users and source addresses whose failed logins are tracked.
pub(crate) const FAILURE_SOURCES: usize = 10_000;

/// Capacity of the cache of ServiceAccount token reviews. Evicted tokens are reviewed again.
pub(crate) const REVIEWS: usize = 4_096;

/// Maximum number of concurrent token reviews. Further logins wait up to [`REVIEW_QUEUE_TIMEOUT`].
pub(crate) const REVIEWS_AT_ONCE: usize = 8;

/// Maximum number of concurrent token reviews per source address. Half of [`REVIEWS_AT_ONCE`], so
/// that one source can't take them all.
pub(crate) const REVIEWS_OF_SOURCE_AT_ONCE: usize = 4;

/// Maximum number of concurrent token reviews for already open connections. Kept below
/// [`REVIEWS_AT_ONCE`], so that they don't hold up logins.
pub(crate) const REPEATED_REVIEWS_AT_ONCE: usize = 2;

/// How long a login may queue for a token review before it is refused. Equal to the login timeout.
pub(crate) const REVIEW_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a token review by the Kubernetes API server. Shorter than the login timeout, so that
/// the client still gets a reply.
pub(crate) const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);

/// How often an open connection's token is reviewed again. The first review is at a random point in
/// the interval, to spread out connections that were opened together.
pub(crate) const REVIEW_INTERVAL: Duration = Duration::from_secs(300);

/// How often the Kubernetes API server is probed after a token review has failed.
pub(crate) const REVIEW_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// How long the review of an accepted token is cached.
pub(crate) const REVIEW_LIFETIME: Duration = Duration::from_secs(60);

/// How long the review of a refused token is cached.
pub(crate) const REVIEW_LIFETIME_REFUSED: Duration = Duration::from_secs(5);

/// Period over which the tokens of open connections are rechecked after their issuer's settings
/// change.
pub(crate) const TOKEN_RECHECK_TIME: Duration = Duration::from_secs(5);
