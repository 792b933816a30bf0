//! Eras: ranges of terms that show where a leader was elected without the votes of all nodes.
//!
//! Such a leader can lack confirmed records, and its voters can have forgotten later terms. Its election therefore skips
//! to a random term of a later era. The term is then unlike any earlier one, and the era is the *mark* of the
//! specification: if two records belong to different eras, such an election may have happened between them.

use core::time::Duration;

/// Number of terms in an era.
const TERMS: u64 = 1_000_000;

/// Maximum number of eras that an election skips if the clock is behind.
const SKIPPED_MAX: u64 = 1 << 16;

/// Returns a term in a later era than `term`. `time_of_day`: the time since 1970. `random`: any random number.
///
/// The era is the number of seconds since 1970, if possible. A node that returns with a forgotten era then has the lower
/// term, and does not unseat a cluster that has continued without it.
pub(crate) fn skip(term: u64, time_of_day: Duration, random: u64) -> u64 {
    let current = term / TERMS;
    // The limit keeps an absurd clock from using up the terms.
    let seconds = time_of_day.as_secs().min(u32::MAX.into());
    let era = if seconds > current {
        seconds
    } else {
        current + 1 + random % SKIPPED_MAX
    };
    // The second half of the era remains for ordinary elections.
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
