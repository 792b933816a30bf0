//! Limits the memory that dead letters may use. They have no publisher for an alarm to block.

use warren_budget::MemoryLevel;
use warren_core::queue::DeadLetterReason;

#[cfg(doc)]
use crate::limits::DEAD_LETTER_MEMORY_INTERVAL;

/// Lower bound for [`DeadLetterAllowance::first`] while memory is below the hard stop.
const SLOW_DEAD_LETTER_BYTES: u64 = 16 << 10;

/// The bytes by which dead letters may grow in each [`DEAD_LETTER_MEMORY_INTERVAL`] of a memory alarm.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct DeadLetterAllowance {
    /// For messages from a publisher or consumer.
    pub(super) first: u64,
    /// For messages that pass from one dead-letter queue to the next without a client.
    pub(super) repeated: u64,
}

/// Lets dead letters use a third of the memory between the watermark and the hard stop. Beyond
/// that, messages from clients continue slowly, because the consumers of their target queues may be
/// the ones that free memory.
pub(super) fn dead_letter_allowance(level: MemoryLevel) -> DeadLetterAllowance {
    if level.in_use >= level.hard_stop() {
        return DeadLetterAllowance::default();
    }
    let end = level.watermark + level.hard_stop().saturating_sub(level.watermark) / 3;
    let bytes = end.saturating_sub(level.committed()) / 32;
    DeadLetterAllowance {
        first: bytes.max(SLOW_DEAD_LETTER_BYTES),
        repeated: bytes,
    }
}

/// Returns whether there is memory to add a dead letter or delayed message to a number of `queues`.
///
/// Dead letters may go further than publishers, because some backlogs reach their consumers no other
/// way. Due messages for one queue go further still: they free as much as they need, and must be able
/// to leave the retry queues that rejected messages have filled.
pub(super) fn has_list_memory(level: MemoryLevel, reason: DeadLetterReason, queues: usize) -> bool {
    let stop = match reason {
        DeadLetterReason::Expired | DeadLetterReason::DelayElapsed if queues == 1 => level.full(),
        _ => level.hard_stop().midpoint(level.full()),
    };
    level.committed() <= stop
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn level(in_use: u64, backlog_reserve: u64) -> MemoryLevel {
        MemoryLevel {
            limit: 1_000 * MIB,
            watermark: 600 * MIB,
            resident: in_use * MIB,
            in_use: in_use * MIB,
            sockets: 0,
            backlog_reserve: backlog_reserve * MIB,
        }
    }

    #[test]
    fn dead_letters_slow_down_before_they_reach_the_hard_stop() {
        let allowance = |in_use| dead_letter_allowance(level(in_use, 0));
        assert!((2 * MIB..3 * MIB).contains(&allowance(600).repeated));
        assert_eq!(allowance(700).first, SLOW_DEAD_LETTER_BYTES);
        assert_eq!(allowance(700).repeated, 0);
        assert_eq!(allowance(850), DeadLetterAllowance::default());
    }

    #[test]
    fn backlog_reserve_stops_rejected_and_then_expired_messages() {
        let reasons = [DeadLetterReason::Rejected, DeadLetterReason::Expired];
        let continuing =
            |reserve| reasons.map(|reason| has_list_memory(level(400, reserve), reason, 1));
        assert_eq!(continuing(470), [true, true]);
        assert_eq!(continuing(490), [false, true]);
        assert!(!has_list_memory(
            level(400, 490),
            DeadLetterReason::Expired,
            2
        ));
        assert_eq!(continuing(530), [false, false]);
    }
}
