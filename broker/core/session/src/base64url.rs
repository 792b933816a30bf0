//! Encodes numbers for server-generated names, with the alphabet of base64url. The least
//! significant digit comes first.

use alloc::string::String;

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Encoded length of a 128-bit number, which matches the suffix of RabbitMQ's generated names.
pub(super) const KEY_LEN: usize = 22;

/// Encodes the lowest `6 × len` bits of a number.
pub(super) fn encode(bits: u128, len: usize) -> String {
    (0..len)
        .map(|at| char::from(ALPHABET[bits.unbounded_shr(6 * at as u32) as usize & 63]))
        .collect()
}

/// Decodes the result of [`encode`]. Returns `None` for other characters and for numbers above 128
/// bits.
pub(super) fn decode(text: &str) -> Option<u128> {
    let mut bits = 0_u128;
    for byte in text.bytes().rev() {
        let digit = ALPHABET.iter().position(|character| *character == byte)?;
        bits = bits.checked_mul(64)? | digit as u128;
    }
    Some(bits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn base64url_round_trips(bits in any::<u128>()) {
            prop_assert_eq!(decode(&encode(bits, KEY_LEN)), Some(bits));
        }
    }

    #[test]
    fn invalid_base64url_is_none() {
        assert_eq!(decode("AA="), None);
        assert_eq!(decode("ÄA"), None);
        assert_eq!(decode(&encode(u128::MAX, KEY_LEN)), Some(u128::MAX));
        assert_eq!(decode(&"_".repeat(KEY_LEN)), None, "132 bits do not fit");
    }
}
