//! Eras: ranges of terms that reveal where an election may have lost records.
//!
//! A leader elected without hearing from every node, by voters whose volumes may be stale, can be missing confirmed records, and
//! those voters may have forgotten later terms. Such an election therefore jumps to a random term in a later era, which avoids
//! reusing a forgotten term. If two records belong to different eras, such an election may have happened between them. The
//! specification calls this a *mark*.

use core::time::Duration;

/// Number of terms in an era.
const TERMS: u64 = 1_000_000;

/// Maximum number of eras to skip when the wall clock is behind the current era.
const SKIPPED_MAX: u64 = 1 << 16;

/// Picks a term in a later era than `term`. `time_of_day` is the time since the Unix epoch, and `random` is any random number.
///
/// Where possible, the era is the Unix time in seconds. A node that returns from an era the others have forgotten then has the
/// lower term, so it can't depose the leader of a cluster that moved on without it.
pub(crate) fn skip(term: u64, time_of_day: Duration, random: u64) -> u64 {
    let current = term / TERMS;
    // Cap the time so that a wildly wrong clock can't exhaust the terms.
    let seconds = time_of_day.as_secs().min(u32::MAX.into());
    let era = if seconds > current {
        seconds
    } else {
        current + 1 + random % SKIPPED_MAX
    };
    // Leave the second half of the era for ordinary elections.
    let offset = random / SKIPPED_MAX % (TERMS / 2);
    era * TERMS + offset
}

/// Returns whether the term `later` belongs to a later era than the term `earlier`.
pub fn is_later_era(later: u64, earlier: u64) -> bool {
    later / TERMS > earlier / TERMS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_skip_begins_an_era() {
        for term in [0, 7, TERMS - 1, 5 * TERMS] {
            for random in [0, 1, SKIPPED_MAX, u64::MAX] {
                for time_of_day in [Duration::ZERO, Duration::from_secs(5), Duration::MAX] {
                    let skipped = skip(term, time_of_day, random);
                    assert!(is_later_era(skipped, term));
                    assert!(!is_later_era(skipped + 100_000, skipped));
                }
            }
        }
    }

    #[test]
    fn later_skip_has_the_higher_term_although_the_earlier_one_is_forgotten() {
        let earlier = skip(3, Duration::from_secs(1_800_000_000), u64::MAX);
        let later = skip(3, Duration::from_secs(1_800_000_015), 0);
        assert!(is_later_era(later, earlier));
    }
}
