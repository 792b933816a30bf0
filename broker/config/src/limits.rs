//! Bounds and defaults dictated by the state machines and the message log.
//!
//! They are duplicated here so that the CLI builds without the server crates. Tests keep the values in sync.

/// Lowest configurable per-user byte rate. Anything lower would delay heartbeats.
pub(crate) const PUBLISH_RATE_MIN: u64 = 64 << 10;

/// Default maximum size of a message body in bytes.
pub(crate) const MESSAGE_BYTES: u64 = 16 << 20;

/// Largest configurable maximum size of a message body, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: u64 = 128 << 20;

/// The frame size in bytes that the broker proposes.
pub(crate) const FRAME_MAX: u32 = 131_072;

/// The smallest frame size in bytes that a client may choose.
pub(crate) const FRAME_MIN: u32 = 4_096;

/// The channel limit of a connection that the broker proposes.
pub(crate) const CHANNEL_MAX: u16 = 2_047;

/// Default time for a sidecar to resume before its messages are redelivered, in milliseconds.
pub(crate) const CLAIM_TIMEOUT_MILLIS: u64 = 10_000;

/// Default consumer timeout of quorum queues in milliseconds.
pub(crate) const CONSUMER_TIMEOUT_MILLIS: u64 = 1_800_000;

/// Default heartbeat interval in seconds.
pub(crate) const HEARTBEAT_SECS: u16 = 60;

/// Returns whether the log accepts segments of `bytes`.
pub(crate) fn is_segment_len(bytes: u32) -> bool {
    (12 << 10..=1 << 30).contains(&bytes) && bytes.is_multiple_of(4_096)
}

#[cfg(test)]
mod tests {
    use warren_storage::Options;

    use super::*;

    #[test]
    fn limits_are_those_of_the_state_machines() {
        assert_eq!(MESSAGE_BYTES, warren_queue::limits::MESSAGE_BYTES);
        assert_eq!(MESSAGE_BYTES_MAX, warren_session::limits::MESSAGE_BYTES_MAX);
        assert_eq!(FRAME_MAX, warren_session::limits::FRAME_MAX);
        assert_eq!(FRAME_MIN, warren_session::limits::FRAME_MIN);
        assert_eq!(CHANNEL_MAX, warren_session::limits::CHANNEL_MAX);
        assert_eq!(HEARTBEAT_SECS, warren_session::limits::HEARTBEAT_SECS);
        assert_eq!(
            CLAIM_TIMEOUT_MILLIS,
            warren_queue::limits::CLAIM_TIMEOUT_MILLIS
        );
        assert_eq!(
            CONSUMER_TIMEOUT_MILLIS,
            warren_topology::limits::CONSUMER_TIMEOUT_MILLIS
        );
    }

    #[test]
    fn segment_lengths_are_those_of_the_log() {
        for bytes in (0..=u32::MAX).step_by(2_048) {
            assert_eq!(
                is_segment_len(bytes),
                Options::is_segment_len(bytes),
                "{bytes}"
            );
        }
    }
}
