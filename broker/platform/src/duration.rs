//! Parses the durations in command-line flags.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Parses a duration such as `500ms`, `1h30m` or `7d`. A day has 24 hours.
///
/// Returns `None` if `text` has no unit, is negative, or uses months or years, whose length varies.
pub fn parse(text: &str) -> Option<Duration> {
    let span: Span = text.parse().ok()?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    duration.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_needs_a_unit_of_fixed_length() {
        for (text, millis) in [
            ("500ms", Some(500)),
            ("1h30m", Some(5_400_000)),
            ("1day", Some(86_400_000)),
            ("2w", Some(1_209_600_000)),
            ("30", None),
            ("-5s", None),
            ("1month", None),
            ("2026-12-23T09:00:00Z", None),
        ] {
            assert_eq!(parse(text), millis.map(Duration::from_millis), "{text}");
        }
    }
}
