//! Parses the `expiration` property: a message's TTL in milliseconds, as a decimal string.

use alloc::format;
use alloc::string::String;

use warren_amqp::ReplyCode;
use warren_model::Exception;
use warren_topology::limits::EXPIRATION_MILLIS;

/// Parses an expiration like RabbitMQ: signs are allowed, spaces are not, and -0 is 0.
pub(crate) fn parse_expiration(bytes: &[u8]) -> Result<u64, Exception> {
    let (negative, unsigned) = match bytes {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        all => (false, all),
    };
    let (digits, leftover) = unsigned.split_at(
        unsigned
            .iter()
            .take_while(|byte| byte.is_ascii_digit())
            .count(),
    );
    let zeros = digits.iter().take_while(|digit| **digit == b'0').count();
    let significant = String::from_utf8_lossy(&digits[zeros..]);
    let millis = if significant.is_empty() {
        Ok(0)
    } else {
        significant.parse::<u64>()
    };
    match millis {
        _ if digits.is_empty() => Err(invalid(bytes, "no_integer")),
        _ if !leftover.is_empty() => Err(invalid(bytes, &leftover_string(leftover))),
        Ok(0) => Ok(0),
        _ if negative => Err(invalid(
            bytes,
            &format!("{{value_negative,-{significant}}}"),
        )),
        Ok(millis) if millis <= EXPIRATION_MILLIS => Ok(millis),
        _ => Err(invalid(
            bytes,
            &format!("{{value_too_large,{significant}}}"),
        )),
    }
}

fn leftover_string(leftover: &[u8]) -> String {
    format!(
        "{{leftover_string,{:?}}}",
        String::from_utf8_lossy(leftover)
    )
}

#[cold]
fn invalid(bytes: &[u8], reason: &str) -> Exception {
    let text = format!(
        "invalid expiration '{}': {reason}",
        String::from_utf8_lossy(bytes)
    );
    Exception::channel(ReplyCode::PreconditionFailed, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expirations_of_rabbitmq_are_accepted() {
        let taken = [
            ("0", 0),
            ("1000", 1_000),
            ("007", 7),
            ("+5", 5),
            ("-0", 0),
            ("00000000000000000000001", 1),
        ];
        for (text, millis) in taken {
            assert_eq!(parse_expiration(text.as_bytes()), Ok(millis), "{text}");
        }
    }

    #[test]
    fn invalid_expirations_have_rabbitmqs_error_texts() {
        let refused = [
            ("", "no_integer"),
            ("abc", "no_integer"),
            (" 5", "no_integer"),
            ("-", "no_integer"),
            ("+-5", "no_integer"),
            ("1.5", "{leftover_string,\".5\"}"),
            ("5 ", "{leftover_string,\" \"}"),
            ("-5x", "{leftover_string,\"x\"}"),
            ("-1", "{value_negative,-1}"),
            ("-007", "{value_negative,-7}"),
            (
                "99999999999999999999999",
                "{value_too_large,99999999999999999999999}",
            ),
        ];
        for (text, reason) in refused {
            let expected = format!("invalid expiration '{text}': {reason}");
            let exception = Exception::channel(ReplyCode::PreconditionFailed, expected);
            assert_eq!(parse_expiration(text.as_bytes()), Err(exception));
        }
    }

    #[test]
    fn expiration_is_limited_to_ten_years() {
        assert_eq!(parse_expiration(b"315360000000"), Ok(EXPIRATION_MILLIS));
        let text = "invalid expiration '315360000001': {value_too_large,315360000001}";
        let exception = Exception::channel(ReplyCode::PreconditionFailed, text);
        assert_eq!(parse_expiration(b"315360000001"), Err(exception));
    }
}
