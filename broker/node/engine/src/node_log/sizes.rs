//! Derives the log's size limits from the volume size and the memory limit.

use warren_config::LogConfig;

use crate::limits::SHARDS;

/// The log's size limits in bytes. They scale with the volume and the memory limit, up to a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSizes {
    /// Length of a segment: 1/64 of the volume, from 1 MiB to 64 MiB, a power of two.
    pub(crate) segment_bytes: u32,
    /// Minimum bytes of log between two checkpoints: 1/16 of the volume, at most 64 MiB.
    pub checkpoint_bytes: u64,
    /// Disk space that publishers must leave free for acknowledgements, compaction and checkpoints:
    /// 1/8 of the volume, at most 512 MiB.
    pub reserve_bytes: u64,
    /// Capacity of the log thread's write queue: the smallest of 1/8 of the reserve, 1/16 of the memory limit and 64 MiB.
    pub(crate) queue_bytes: usize,
    /// Maximum bytes of commands waiting in one shard: its share of 1/4 of the reserve, capped at 1/256 of the memory limit.
    pub(crate) waiting_bytes: usize,
    /// Maximum bytes of messages that are rewritten after one checkpoint: 1/8 of the reserve.
    pub compaction_bytes: u64,
    /// Capacity of one shard's inbox: its share of 1/8 of the reserve, capped at 1/1024 of the memory limit and at 256 KiB.
    pub inbox_bytes: usize,
}

const MIB: u64 = 1 << 20;

impl LogSizes {
    /// Computes the sizes for a volume of `volume` bytes and a memory limit. Values set in `config` take precedence.
    pub(crate) fn new(config: &LogConfig, volume: u64, memory_limit: u64) -> Self {
        let segment = (volume / 64).clamp(MIB, 64 * MIB);
        // Both values fit into u32, because they are at most 64 MiB.
        let power = 1_u64 << segment.ilog2();
        let reserve_bytes = (volume / 8).clamp(4 * MIB, 512 * MIB);
        // Messages accepted before the disk alarm are still written after it, possibly into one more segment. The sizes below
        // leave enough of the reserve for dead-lettering, which would otherwise be stuck for good.
        let shards = u64::from(SHARDS.get());
        Self {
            segment_bytes: config.segment_bytes.unwrap_or(power as u32),
            checkpoint_bytes: config
                .checkpoint_bytes
                .unwrap_or_else(|| (volume / 16).clamp(MIB, 64 * MIB)),
            reserve_bytes,
            queue_bytes: (reserve_bytes / 8).min(memory_limit / 16).min(64 * MIB) as usize,
            waiting_bytes: (reserve_bytes / 4 / shards).min(memory_limit / 256) as usize,
            compaction_bytes: reserve_bytes / 8,
            inbox_bytes: (reserve_bytes / 8 / shards)
                .min(memory_limit / 1024)
                .min(MIB / 4) as usize,
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_resources::alarms::disk::dead_letter_allowance;

    use super::*;

    #[test]
    fn sizes_have_a_maximum_on_large_volumes() {
        let bounds = LogSizes::new(&LogConfig::default(), 1 << 40, u64::MAX);
        assert_eq!(
            (bounds.segment_bytes, bounds.checkpoint_bytes),
            (64 << 20, 64 << 20)
        );
        assert_eq!(
            (bounds.reserve_bytes, bounds.queue_bytes),
            (512 << 20, 64 << 20)
        );
        assert_eq!(
            (bounds.waiting_bytes, bounds.inbox_bytes),
            (4 << 20, 256 << 10)
        );
    }

    #[test]
    fn waiting_messages_fit_into_a_small_memory_limit() {
        for power in 27..40 {
            let config = LogConfig::default();
            let memory_limit = 1 << power;
            let sizes = LogSizes::new(&config, 1 << 40, memory_limit);
            let shards = usize::from(SHARDS.get()) * sizes.waiting_bytes;
            let waiting = (sizes.queue_bytes + shards) as u64;
            assert!(waiting <= memory_limit / 4, "{sizes:?}");
        }
    }

    #[test]
    fn configuration_overrides_computed_sizes() {
        let config = LogConfig {
            segment_bytes: Some(1 << 20),
            checkpoint_bytes: Some(3 << 20),
            ..LogConfig::default()
        };
        let bounds = LogSizes::new(&config, 1 << 40, u64::MAX);
        assert_eq!(
            (bounds.segment_bytes, bounds.checkpoint_bytes),
            (1 << 20, 3 << 20)
        );
    }

    /// Returns how many bytes may already be accepted but not yet written when the alarm is raised.
    fn accepted_bytes(bounds: &LogSizes) -> u64 {
        let shards = usize::from(SHARDS.get()) * (bounds.waiting_bytes + bounds.inbox_bytes);
        (bounds.queue_bytes + shards) as u64
    }

    #[test]
    fn accepted_messages_fit_into_half_of_the_reserve() {
        let bounds = LogSizes::new(&LogConfig::default(), 64 << 20, u64::MAX);
        assert_eq!(
            (bounds.segment_bytes, bounds.reserve_bytes),
            (1 << 20, 8 << 20)
        );
        for power in 26..42 {
            let bounds = LogSizes::new(&LogConfig::default(), 1 << power, u64::MAX);
            assert!(
                accepted_bytes(&bounds) <= bounds.reserve_bytes / 2,
                "{bounds:?}"
            );
        }
    }

    #[test]
    fn accepted_messages_leave_space_for_dead_letters() {
        for volume in (26..42).flat_map(|power| [1 << power, 3 << (power - 1)]) {
            let bounds = LogSizes::new(&LogConfig::default(), volume, u64::MAX);
            let reserve = bounds.reserve_bytes;
            let segment = u64::from(bounds.segment_bytes);
            let left = reserve - accepted_bytes(&bounds) - segment;
            assert!(
                dead_letter_allowance(left, reserve) >= segment / 8,
                "{bounds:?}"
            );
        }
    }

    #[test]
    fn dead_letters_stop_before_the_log_lacks_space_for_a_segment() {
        for power in 26..42 {
            let bounds = LogSizes::new(&LogConfig::default(), 1 << power, u64::MAX);
            let reserve = bounds.reserve_bytes;
            assert!(u64::from(bounds.segment_bytes) + reserve / 8 <= reserve / 4);
            assert_eq!(dead_letter_allowance(reserve / 4, reserve), 0);
            assert!(dead_letter_allowance(reserve / 4 + 8, reserve) > 0);
        }
    }
}
