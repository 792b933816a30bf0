//! Reads and formats wall-clock time.

use std::time::{SystemTime, UNIX_EPOCH};

/// Returns the current wall clock in milliseconds since the Unix epoch. Used for the expiry of
/// credentials, which other machines have set by their own clocks.
pub fn wall_clock_ms() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the current time in seconds since 1970.
pub fn unix_seconds() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
        .cast_signed()
}

/// Formats milliseconds since the Unix epoch as RFC 3339 in UTC, such as
/// `2026-11-23T14:14:08.067Z`.
pub fn rfc3339(unix_ms: u64) -> String {
    format!("{}Z", date_time(unix_ms))
}

/// Like [`rfc3339`], without the time zone.
pub fn date_time(unix_ms: u64) -> String {
    let days = unix_ms / 86_400_000;
    let of_day = unix_ms % 86_400_000;
    // Counts days from 1 March of year 0 in eras of 400 years, so that a leap day is the last day
    // of its year.
    let days = days + 719_468;
    let era = days / 146_097;
    let of_era = days % 146_097;
    let year = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    let year = year + era * 400;
    let year = year + u64::from(month <= 2);
    let hour = of_day / 3_600_000;
    let minute = of_day / 60_000 % 60;
    let second = of_day / 1_000 % 60;
    format!(
        "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{:03}",
        of_day % 1_000
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected texts are the output of `date --utc`.
    #[test]
    fn times_have_the_format_of_rfc_3339() {
        for (unix_ms, expected) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_800_000, "2000-03-01T00:00:00.000Z"),
            (1_709_164_800_000, "2024-02-29T00:00:00.000Z"),
            (1_735_689_599_000, "2024-12-31T23:59:59.000Z"),
            (1_735_689_600_000, "2025-01-01T00:00:00.000Z"),
            (1_798_761_600_001, "2027-01-01T00:00:00.001Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(rfc3339(unix_ms), expected);
        }
    }
}
