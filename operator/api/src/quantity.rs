//! Compares Kubernetes quantities (`500m`, `10Gi`, `1e3`) by value.
//!
//! Follows the `resource.Quantity` format, `<sign><digits>[.<digits>]<suffix>`. The suffix is
//! binary (`Ki` … `Ei`), decimal (`n`, `u`, `m`, none, `k`, `M` … `E`) or an exponent (`e3`).

/// Returns whether two quantities are equal, falling back to string comparison if either is
/// invalid.
pub fn equal(a: &str, b: &str) -> bool {
    a == b || matches!((parse(a), parse(b)), (Some(a), Some(b)) if a == b)
}

/// Returns whether `a` is less than `b`, or `false` if either is invalid.
pub fn less(a: &str, b: &str) -> bool {
    matches!((parse(a), parse(b)), (Some(a), Some(b)) if a < b)
}

/// Truncates a quantity to an integer. Returns `None` if it is invalid or overflows.
pub fn whole(text: &str) -> Option<i64> {
    i64::try_from(parse(text)? / 1_000_000_000).ok()
}

/// Number of decimal places kept. The smallest unit Kubernetes supports is nano.
const SCALE_DIGITS: usize = 9;

/// Parses a quantity into units of 10⁻⁹. Returns `None` if it is invalid or overflows.
fn parse(text: &str) -> Option<i128> {
    let number_end = text
        .find(|c: char| !matches!(c, '0'..='9' | '.' | '+' | '-'))
        .unwrap_or(text.len());
    let (number, suffix) = text.split_at(number_end);
    let nanos = parse_number(number)?;
    match parse_suffix(suffix)? {
        Unit::Multiple(factor) => nanos.checked_mul(factor),
        Unit::Fraction(divisor) => Some(nanos / divisor),
    }
}

/// The scale factor that a suffix stands for.
enum Unit {
    Multiple(i128),
    /// Divides by this number.
    Fraction(i128),
}

fn parse_number(text: &str) -> Option<i128> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    if !has_only_digits(whole) || !has_only_digits(fraction) {
        return None;
    }
    let kept = fraction.len().min(SCALE_DIGITS);
    let fraction = &fraction[..kept];
    let nanos = format!("{whole}{fraction:0<SCALE_DIGITS$}");
    let nanos: i128 = nanos.parse().ok()?;
    if text.starts_with('-') {
        return Some(-nanos);
    }
    Some(nanos)
}

fn has_only_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn parse_suffix(suffix: &str) -> Option<Unit> {
    Some(match suffix {
        "n" => Unit::Fraction(1000_i128.pow(3)),
        "u" => Unit::Fraction(1000_i128.pow(2)),
        "m" => Unit::Fraction(1000),
        "" => Unit::Multiple(1),
        "k" => Unit::Multiple(1000),
        "M" => Unit::Multiple(1000_i128.pow(2)),
        "G" => Unit::Multiple(1000_i128.pow(3)),
        "T" => Unit::Multiple(1000_i128.pow(4)),
        "P" => Unit::Multiple(1000_i128.pow(5)),
        "E" => Unit::Multiple(1000_i128.pow(6)),
        "Ki" => Unit::Multiple(1 << 10),
        "Mi" => Unit::Multiple(1 << 20),
        "Gi" => Unit::Multiple(1 << 30),
        "Ti" => Unit::Multiple(1 << 40),
        "Pi" => Unit::Multiple(1 << 50),
        "Ei" => Unit::Multiple(1 << 60),
        _ => return parse_exponent(suffix),
    })
}

fn parse_exponent(suffix: &str) -> Option<Unit> {
    let exponent: i32 = suffix.strip_prefix(['e', 'E'])?.parse().ok()?;
    let power = 10_i128.checked_pow(exponent.unsigned_abs())?;
    if exponent < 0 {
        return Some(Unit::Fraction(power));
    }
    Some(Unit::Multiple(power))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_amount_in_other_words_is_equal() {
        for (a, b) in [
            ("0.5", "500m"),
            ("1", "1000m"),
            ("1Gi", "1024Mi"),
            ("1.5Gi", "1536Mi"),
            ("1e3", "1k"),
            ("1E", "1000P"),
            ("100n", "0.1u"),
            ("+2", "2"),
            ("5e-1", "500m"),
        ] {
            assert!(equal(a, b), "{a} and {b}");
        }
    }

    #[test]
    fn amounts_are_ordered_by_value() {
        for (a, b) in [("999m", "1"), ("1G", "1Gi"), ("9Mi", "10Mi"), ("-1", "0")] {
            assert!(less(a, b) && !less(b, a), "{a} and {b}");
        }
        assert!(!less("1Gi", "1024Mi") && !less("x", "1") && !less("1", "x"));
    }

    #[test]
    fn other_amounts_and_other_texts_are_not_equal() {
        for (a, b) in [
            ("1", "1001m"),
            ("1G", "1Gi"),
            ("-1", "1"),
            ("x", "y"),
            ("", "0"),
            ("1Q", "1"),
            ("1e99", "2e99"),
        ] {
            assert!(!equal(a, b), "{a} and {b}");
        }
        assert!(equal("not a quantity", "not a quantity"));
    }
}
