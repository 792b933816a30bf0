//! Parses Kubernetes-style durations.

/// Parses a duration such as `1h30m` into seconds. Returns `None` if it is invalid or overflows.
pub fn seconds(text: &str) -> Option<u64> {
    let mut total: u64 = 0;
    let mut rest = text;
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_ascii_digit())?;
        let factor = match rest.as_bytes().get(end)? {
            b'h' => 3_600,
            b'm' => 60,
            b's' => 1,
            _ => return None,
        };
        total = total.checked_add(rest[..end].parse::<u64>().ok()?.checked_mul(factor)?)?;
        rest = &rest[end + 1..];
    }
    (!text.is_empty()).then_some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_as_in_kubernetes() {
        for (text, expected) in [
            ("2160h", Some(7_776_000)),
            ("1h30m5s", Some(5_405)),
            ("0s", Some(0)),
        ] {
            assert_eq!(seconds(text), expected, "{text}");
        }
        for text in [
            "",
            "h",
            "5",
            "5d",
            "-5m",
            "5 m",
            "5ü",
            "99999999999999999999h",
            "18446744073709551615h",
        ] {
            assert_eq!(seconds(text), None, "{text}");
        }
    }
}
