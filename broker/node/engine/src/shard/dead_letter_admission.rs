//! Decides whether the node has room for a dead letter.
//!
//! Dead letters have no publisher that an alarm could block, and they can't simply stop during an alarm: the consumers of
//! their target queues may be the ones that free memory or disk space. So they slow down as the node fills up. A message
//! that isn't admitted stays in its source queue, which retries later.

use tokio::time::Instant;
use warren_budget::MemoryLevel;
use warren_resources::limits::DEAD_LETTER_SPACE_SHARE;
use warren_session::dead_letter::Demand;

use crate::limits::{DEAD_LETTER_MEMORY_INTERVAL, LARGE_FANOUT_BYTES};

/// Memory that ordinary dead letters may always add per interval, up to the hard stop.
const MIN_GROWTH_BYTES: u64 = 16 << 10;

/// The memory and disk space that dead letters have used since the last measurements.
#[derive(Debug)]
pub(super) struct Admission {
    /// Bytes that may still be written. `None` unless the disk alarm is on.
    disk_left: Option<u64>,
    /// Memory growth since `interval_start`.
    memory_growth: u64,
    interval_start: Instant,
}

impl Admission {
    pub(super) fn new(disk_allowance: Option<u64>) -> Self {
        Self {
            disk_left: disk_allowance,
            memory_growth: 0,
            interval_start: Instant::now(),
        }
    }

    /// Sets the bytes that may be written until the next measurement of free disk space.
    pub(super) fn set_disk_allowance(&mut self, bytes: Option<u64>) {
        self.disk_left = bytes;
    }

    /// Returns whether there is room for `demand`. The last message of an allowance may exceed it.
    pub(super) fn has_room(&mut self, demand: &Demand, level: MemoryLevel, now: Instant) -> bool {
        if now.duration_since(self.interval_start) >= DEAD_LETTER_MEMORY_INTERVAL {
            self.memory_growth = 0;
            self.interval_start = now;
        }
        // The allowance is a fraction of the free space, and even the last message must fit into that space.
        let fits_on_disk = self.disk_left.is_none_or(|left| {
            left > 0 && demand.bytes <= left.saturating_mul(DEAD_LETTER_SPACE_SHARE)
        });
        let may_grow =
            demand.memory_growth == 0 || self.memory_growth < growth_allowance(demand, level);
        fits_on_disk && may_grow && level.committed() <= stop_level(demand, level)
    }

    /// Counts an admitted message.
    pub(super) fn spend(&mut self, demand: &Demand) {
        self.disk_left = self.disk_left.map(|left| left.saturating_sub(demand.bytes));
        self.memory_growth += demand.memory_growth;
    }
}

/// Returns how much memory dead letters may add per [`DEAD_LETTER_MEMORY_INTERVAL`], in bytes.
///
/// They aim to use only a third of the memory between the watermark and the hard stop. Beyond that, only messages that
/// don't multiply without a client keep trickling through.
fn growth_allowance(demand: &Demand, level: MemoryLevel) -> u64 {
    if level.in_use >= level.hard_stop() {
        return 0;
    }
    let end = level.watermark + level.hard_stop().saturating_sub(level.watermark) / 3;
    let headroom = end.saturating_sub(level.committed());
    let is_large_fanout = demand.fanout_bytes >= LARGE_FANOUT_BYTES;
    if level.committed() < level.watermark {
        // Only a large fan-out can outgrow the headroom before the next measurement raises the alarm.
        return if is_large_fanout {
            headroom / 4
        } else {
            u64::MAX
        };
    }
    let allowance = headroom / 32;
    if is_large_fanout || demand.is_repeated {
        allowance
    } else {
        allowance.max(MIN_GROWTH_BYTES)
    }
}

/// Returns the committed memory above which a message stays in its source queue, even if it doesn't grow.
///
/// Dead letters may go further than publishers, because some backlogs reach their consumers no other way. Timed moves go
/// further still: they free as much as they need, and must be able to leave a retry queue that rejections have filled.
fn stop_level(demand: &Demand, level: MemoryLevel) -> u64 {
    if demand.is_timed_move {
        level.full()
    } else {
        level.hard_stop().midpoint(level.full())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    const TRANSIENT: Demand = Demand {
        number: 1,
        bytes: MIB,
        stored_growth: 300,
        memory_growth: MIB,
        fanout_bytes: 0,
        is_repeated: false,
        is_timed_move: false,
    };

    const LOGGED: Demand = Demand {
        memory_growth: 0,
        ..TRANSIENT
    };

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

    /// Returns how many such messages are admitted at once, up to 1,000.
    fn admitted(admission: &mut Admission, demand: Demand, level: MemoryLevel) -> usize {
        let mut count = 0;
        while count < 1_000 && admission.has_room(&demand, level, admission.interval_start) {
            admission.spend(&demand);
            count += 1;
        }
        count
    }

    #[test]
    fn growth_slows_down_as_memory_fills() {
        let repeated = Demand {
            is_repeated: true,
            ..TRANSIENT
        };
        let fanout = Demand {
            fanout_bytes: MIB,
            ..TRANSIENT
        };
        for (demand, expected) in [
            (TRANSIENT, [1_000, 3, 1, 0]),
            (repeated, [1_000, 3, 0, 0]),
            (fanout, [146, 3, 0, 0]),
            (LOGGED, [1_000; 4]),
        ] {
            let count = |in_use| admitted(&mut Admission::new(None), demand, level(in_use, 0));
            assert_eq!([100, 600, 700, 850].map(count), expected, "{demand:?}");
        }
    }

    #[test]
    fn memory_allowance_is_renewed() {
        let mut admission = Admission::new(None);
        assert_eq!(admitted(&mut admission, TRANSIENT, level(700, 0)), 1);
        let later = admission.interval_start + DEAD_LETTER_MEMORY_INTERVAL;
        assert!(admission.has_room(&TRANSIENT, level(700, 0), later));
    }

    #[test]
    fn backlog_reserve_stops_timed_moves_last() {
        let timed = Demand {
            is_timed_move: true,
            ..LOGGED
        };
        let continuing = |reserve| {
            [LOGGED, timed]
                .map(|demand| admitted(&mut Admission::new(None), demand, level(400, reserve)) > 0)
        };
        assert_eq!(continuing(470), [true, true]);
        assert_eq!(continuing(490), [false, true]);
        assert_eq!(continuing(530), [false, false]);
    }

    #[test]
    fn last_message_may_exceed_the_disk_allowance_but_not_the_free_space() {
        let count = |bytes| {
            admitted(
                &mut Admission::new(Some(MIB)),
                Demand { bytes, ..LOGGED },
                level(0, 0),
            )
        };
        assert_eq!([MIB / 2 + 1, 8 * MIB, 15 * MIB].map(count), [2, 1, 0]);
    }
}
