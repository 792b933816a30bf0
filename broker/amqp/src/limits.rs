//! All limits of this crate.

/// Length of a frame without its payload, in bytes: type, channel, size and frame end.
pub const FRAME_OVERHEAD: u32 = 8;

/// Smallest `frame-max` that a peer may negotiate, in bytes (AMQP 0-9-1 `frame-min-size`).
pub const FRAME_MIN_SIZE: u32 = 4_096;

/// Largest frame before `connection.open-ok`, in bytes. It has space for a login with a token of 16 KiB. RabbitMQ allows
/// 8 KiB unless `initial_frame_max` is set.
pub const FRAME_MAX_BEFORE_OPEN: u32 = 18 << 10;

/// Proposed `frame-max` in bytes, RabbitMQ's default.
pub const FRAME_MAX_DEFAULT: u32 = 131_072;

/// Highest channel number, which broker and sidecar propose in `connection.tune`, as RabbitMQ does. A sidecar refuses a broker
/// with a lower limit than its own, so a lower value would lock out the sidecars of earlier releases.
pub const CHANNEL_MAX: u16 = 2_047;

/// Maximum length of a short string in bytes. Encoders truncate longer strings at a character
/// boundary.
pub const SHORT_STRING_MAX: usize = 255;

/// Limits of a field table, which [`crate::Table::validate`] checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableLimits {
    /// Maximum number of nested levels of tables and arrays. The outermost table is level 1.
    pub depth: usize,
    /// Maximum number of table entries and array elements on all levels together.
    pub entries: usize,
    /// Maximum length of the outermost table in bytes, without its length prefix.
    pub bytes: usize,
}

/// Limits for the arguments of authenticated clients.
pub const TABLE: TableLimits = TableLimits {
    depth: 16,
    entries: 1_024,
    bytes: 64 * 1_024,
};

/// Returns the limits for the headers of a message. Only their size in `bytes` limits their number.
pub const fn headers(bytes: usize) -> TableLimits {
    TableLimits {
        depth: TABLE.depth,
        entries: usize::MAX,
        bytes,
    }
}

/// Limits for `client-properties` of `connection.start-ok`, the only table before authentication.
pub const TABLE_BEFORE_LOGIN: TableLimits = TableLimits {
    depth: 4,
    entries: 64,
    bytes: 8 * 1_024,
};
