//! Size limits for frames, strings and field tables.

/// Length of a frame without its payload, in bytes: type, channel, size and frame end.
pub const FRAME_OVERHEAD: u32 = 8;

/// Smallest `frame-max` that a peer may negotiate, in bytes (AMQP 0-9-1 `frame-min-size`).
pub const FRAME_MIN_SIZE: u32 = 4_096;

/// Largest frame allowed before `connection.open-ok`, in bytes: enough to log in with a 16 KiB
/// token. RabbitMQ allows 8 KiB unless `initial_frame_max` is set.
pub const FRAME_MAX_BEFORE_OPEN: u32 = 18 << 10;

/// Proposed `frame-max` in bytes, RabbitMQ's default.
pub const FRAME_MAX_DEFAULT: u32 = 131_072;

/// The `channel-max` that the broker and the sidecar propose in `connection.tune`, same as
/// RabbitMQ's. Don't lower it: a sidecar refuses a broker whose limit is below its own, so that
/// would lock out sidecars from earlier releases.
pub const CHANNEL_MAX: u16 = 2_047;

/// Maximum length of a short string in bytes. Encoders truncate longer strings at a character
/// boundary.
pub const SHORT_STRING_MAX: usize = 255;

/// Limits of a field table, which [`crate::Table::validate`] checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableLimits {
    /// Maximum nesting depth of tables and arrays. The outermost table is level 1.
    pub depth: usize,
    /// Maximum total number of table entries and array elements across all levels.
    pub entries: usize,
    /// Maximum length of the outermost table in bytes, without its length prefix.
    pub bytes: usize,
}

/// Limits for argument tables from authenticated clients.
pub const TABLE: TableLimits = TableLimits {
    depth: 16,
    entries: 1_024,
    bytes: 64 * 1_024,
};

/// Returns the limits for message headers. The number of headers is bounded only by their total
/// size, `bytes`.
pub const fn headers(bytes: usize) -> TableLimits {
    TableLimits {
        depth: TABLE.depth,
        entries: usize::MAX,
        bytes,
    }
}

/// Limits for the `client-properties` in `connection.start-ok`, the only table received before
/// authentication.
pub const TABLE_BEFORE_LOGIN: TableLimits = TableLimits {
    depth: 4,
    entries: 64,
    bytes: 8 * 1_024,
};
