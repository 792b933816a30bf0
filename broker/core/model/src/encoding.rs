//! Variable-length integer encodings used in the message log and in snapshots.
//!
//! Varints are LEB128, at most ten bytes long.

use alloc::vec::Vec;

/// Returns `bit` if the condition is true, otherwise 0.
pub const fn bit_if(bit: u8, condition: bool) -> u8 {
    if condition { bit } else { 0 }
}

/// Appends a varint.
#[inline]
pub fn put_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push((value as u8 & 0x7f) | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Decodes a varint and advances `bytes`. Returns `None` if the bytes end early or the value
/// exceeds 64 bits.
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        let group = u64::from(byte & 0x7f);
        value |= group << shift;
        if byte & 0x80 == 0 {
            return (value >> shift == group).then_some(value);
        }
    }
    None
}

/// Appends a zigzag-encoded varint.
pub fn put_signed(value: i64, out: &mut Vec<u8>) {
    put_varint(((value << 1) ^ (value >> 63)) as u64, out);
}

/// Decodes a number that [`put_signed`] encoded.
pub fn take_signed(bytes: &mut &[u8]) -> Option<i64> {
    let value = take_varint(bytes)?;
    Some((value >> 1) as i64 ^ -((value & 1) as i64))
}

/// Appends a non-zero `difference` and flags its presence by setting `bit` in `out[mark]`. Writes
/// nothing for 0.
pub fn put_marked(difference: i64, bit: u8, mark: usize, out: &mut Vec<u8>) {
    if difference != 0 {
        out[mark] |= bit;
        put_signed(difference, out);
    }
}

/// Decodes a difference that [`put_marked`] encoded. Returns 0 if `mark` does not contain `bit`.
pub fn take_marked(bit: u8, mark: u8, bytes: &mut &[u8]) -> Option<i64> {
    if mark & bit == 0 {
        return Some(0);
    }
    take_signed(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_and_every_cut_is_rejected() {
        for value in [0, 1, 0x7f, 0x80, 300, 1 << 35, u64::MAX - 1, u64::MAX] {
            let mut bytes = Vec::new();
            put_varint(value, &mut bytes);
            let mut rest = &bytes[..];
            assert_eq!((take_varint(&mut rest), rest.len()), (Some(value), 0));
            (0..bytes.len()).for_each(|cut| assert_eq!(take_varint(&mut &bytes[..cut]), None));
        }
    }

    #[test]
    fn signed_varints_round_trip() {
        for value in [0, 1, -1, 63, -64, i64::MAX, i64::MIN] {
            let mut bytes = Vec::new();
            put_signed(value, &mut bytes);
            assert_eq!(take_signed(&mut &bytes[..]), Some(value));
        }
    }

    #[test]
    fn varints_beyond_64_bits_are_rejected() {
        assert_eq!(take_varint(&mut &[0xff; 11][..]), None);
        let mut bytes = [0xff; 10];
        bytes[9] = 2;
        assert_eq!(take_varint(&mut &bytes[..]), None);
    }
}
