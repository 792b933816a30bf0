//! Time values and duration parsing. This crate never reads a clock; callers pass the time in.

use warren_amqp::Value;

/// Monotonic time in milliseconds since an arbitrary origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instant(pub u64);

impl Instant {
    /// Returns the instant `millis` milliseconds later, saturating.
    pub fn after_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_add(millis))
    }
}

/// Parses a duration in the format of RabbitMQ's stream arguments, returning milliseconds.
///
/// The format is an integer followed by a unit: `Y` (365 days), `M` (30 days), `D`, `h`, `m` or
/// `s`. Returns `None` for invalid input. Large values saturate.
pub fn interval_millis(text: &[u8]) -> Option<u64> {
    let (unit, digits) = text.split_last()?;
    let seconds = match unit {
        b'Y' => 365 * 86_400,
        b'M' => 30 * 86_400,
        b'D' => 86_400,
        b'h' => 3_600,
        b'm' => 60,
        b's' => 1,
        _ => return None,
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let mut count = 0_u64;
    for digit in digits {
        count = count
            .saturating_mul(10)
            .saturating_add(u64::from(digit - b'0'));
    }
    Some(count.saturating_mul(seconds * 1_000))
}

/// Decodes the header `x-delay`: a number, whose fraction is truncated, or a string of digits.
///
/// Many clients compute the delay as a floating-point number, such as .NET's
/// `TimeSpan.TotalMilliseconds`.
pub fn delay_millis(value: Value<'_>) -> Option<i64> {
    #[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
    match value {
        Value::F32(millis) => Some(millis as i64),
        Value::F64(millis) => Some(millis as i64),
        other => other.as_integer().or_else(|| other.as_str()?.parse().ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_is_a_number_with_a_unit() {
        let day = 86_400_000;
        for (text, millis) in [
            ("1s", 1_000),
            ("90m", 5_400_000),
            ("1h", 3_600_000),
            ("7D", 7 * day),
            ("2M", 60 * day),
            ("1Y", 365 * day),
            ("0s", 0),
            ("99999999999999999999Y", u64::MAX),
        ] {
            assert_eq!(interval_millis(text.as_bytes()), Some(millis), "{text}");
        }
        for text in ["", "h", "1", "1s1", "-1s", "1.5h", "1d", " 1s"] {
            assert_eq!(interval_millis(text.as_bytes()), None, "{text}");
        }
    }
}
