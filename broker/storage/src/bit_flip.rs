//! Repair of one or two flipped bits.
//!
//! A flipped bit changes the CRC-32C of some bytes by a value that depends only on the bit's distance
//! from their end. These values differ for up to 2^31 bits. So the difference between two checksums
//! shows which bit has changed.

use std::iter;

/// The CRC-32C polynomial, lowest bit first.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Maximum length of bytes in which two flipped bits are searched. At this length, 1,600 pairs of bits match a checksum by chance.
const PAIR_LEN_MAX: usize = 320 << 10;

/// Number of parts in which the pairs are searched. Each part needs four times the memory of the bytes.
const PAIR_PARTS: u32 = 16;

/// Flips a bit of `bytes`, so that they have the checksum `crc` again. Returns the index of the
/// changed byte, or `None` if no single bit explains the difference.
///
/// Other damage to `n` bytes looks like a flipped bit with a probability of `n` / 2^29. If that is too
/// much, the caller has to confirm the result.
pub fn repair(bytes: &mut [u8], crc: u32) -> Option<usize> {
    let difference = crc32c::crc32c(bytes) ^ crc;
    if difference == 0 {
        return None;
    }
    let (bit, _) = effects(bytes.len()).find(|(_, effect)| *effect == difference)?;
    flip(bytes, &[bit]);
    Some(bit / 8)
}

/// Flips two bits of `bytes`, so that they have the checksum `crc` again and `is_valid` accepts them. Returns the indexes of
/// the changed bytes.
///
/// Many pairs match the checksum, so `is_valid` has to reject the damaged bytes and all pairs but one.
pub(crate) fn repair_pair(
    bytes: &mut [u8],
    crc: u32,
    is_valid: impl Fn(&[u8]) -> bool,
) -> Option<[usize; 2]> {
    let difference = crc32c::crc32c(bytes) ^ crc;
    // Each bit changes an odd number of bits of the checksum.
    if bytes.len() > PAIR_LEN_MAX || difference.count_ones() % 2 == 1 || is_valid(bytes) {
        return None;
    }
    let mut pairs = pairs(bytes.len(), difference);
    pairs.retain(|pair| {
        flip(bytes, pair);
        let is_valid = is_valid(bytes);
        flip(bytes, pair);
        is_valid
    });
    let [pair] = pairs[..] else {
        return None;
    };
    flip(bytes, &pair);
    Some(pair.map(|bit| bit / 8))
}

/// Returns all pairs of bits in `len` bytes that together change the checksum by `difference`.
fn pairs(len: usize, difference: u32) -> Vec<[usize; 2]> {
    let mut pairs = Vec::new();
    for part in 0..PAIR_PARTS {
        // Both bits of a pair have the same key.
        let keys = effects(len).map(|(bit, effect)| (effect.min(effect ^ difference), bit as u32));
        let mut keys: Vec<_> = keys.filter(|(key, _)| key % PAIR_PARTS == part).collect();
        keys.sort_unstable();
        let found = keys.array_windows().filter(|[one, other]| one.0 == other.0);
        pairs.extend(found.map(|pair| pair.map(|(_, bit)| bit as usize)));
    }
    pairs
}

/// Returns each bit of `len` bytes with its effect on the checksum, beginning with the last one.
fn effects(len: usize) -> impl Iterator<Item = (usize, u32)> {
    let effects = iter::successors(Some(POLYNOMIAL), |effect| {
        let feedback = if effect & 1 == 1 { POLYNOMIAL } else { 0 };
        Some(effect >> 1 ^ feedback)
    });
    (0..8 * len).rev().zip(effects)
}

fn flip(bytes: &mut [u8], bits: &[usize]) {
    for bit in bits {
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_flipped_bit_is_found() {
        let intact: Vec<u8> = (0..200_u8).map(|byte| byte.wrapping_mul(7)).collect();
        let crc = crc32c::crc32c(&intact);
        for bit in 0..intact.len() * 8 {
            let mut damaged = intact.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(repair(&mut damaged, crc), Some(bit / 8));
            assert_eq!(damaged, intact);
        }
    }

    #[test]
    fn two_flipped_bits_are_found_among_many_pairs() {
        let intact: Vec<u8> = (0..PAIR_LEN_MAX).map(|byte| (byte * 7) as u8).collect();
        let crc = crc32c::crc32c(&intact);
        let mut damaged = intact.clone();
        flip(&mut damaged, &[13, 2_000_001]);
        let before = damaged.clone();
        let ambiguous = repair_pair(&mut damaged, crc, |bytes| bytes != before);
        assert!(ambiguous.is_none() && damaged == before);
        let repaired = repair_pair(&mut damaged, crc, |bytes| bytes == intact);
        assert!(repaired == Some([1, 250_000]) && damaged == intact);
    }

    #[test]
    fn other_damage_is_not_repaired() {
        let intact = vec![0x5a; 1_000];
        let crc = crc32c::crc32c(&intact);
        assert_eq!(repair(&mut intact.clone(), crc), None, "there is no damage");
        for len in [2, 10, 600] {
            let mut damaged = intact.clone();
            damaged[100..100 + len].fill(0);
            let before = damaged.clone();
            assert_eq!(repair(&mut damaged, crc), None);
            assert_eq!(damaged, before);
        }
    }
}
