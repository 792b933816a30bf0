//! Builds an intact checkpoint from damaged copies.

use std::iter;

use super::{END_LEN, HEAD_LEN_MIN, MAGIC, SNAPSHOT_HEADER_LEN, checksum_of, end};
use crate::bit_flip;
use crate::segment::{u32_at, u64_at};

/// Length of a damaged head that is repaired.
const HEAD_LEN_MAX: usize = 1 << 20;

/// Bits in which two damaged copies of a snapshot may differ. Each further bit doubles the chance that a wrong combination
/// matches the checksum. With 16, the chance is 1 in 65,536.
const DIFFERENT_BITS_MAX: usize = 16;

/// Builds an intact checkpoint from damaged copies of it. Takes each part from a copy in which it matches its checksum, or
/// in which only one bit of it is wrong. A snapshot may also have a few wrong bits in both copies. Returns `None` for
/// worse damage.
pub(crate) fn combine(copies: &[Vec<u8>]) -> Option<Vec<u8>> {
    let mut combined = copies.iter().find_map(|copy| {
        let len = u32_at(copy.get(..HEAD_LEN_MIN)?, 12) as usize;
        // The flipped bit may be in the length.
        let mut lens = iter::once(len).chain((0..u32::BITS).map(|bit| len ^ 1 << bit));
        lens.find_map(|len| {
            let is_possible = (HEAD_LEN_MIN..HEAD_LEN_MAX).contains(&len);
            let head = intact_part(&[], copy.get(..len).filter(|_| is_possible)?);
            head.filter(|head| head[..8] == MAGIC)
        })
    })?;
    let file_len = usize::try_from(u64_at(&combined, 16)).ok()?;
    let mut crc = checksum_of(&combined);
    let mut count = 0;
    while file_len.checked_sub(combined.len())? > END_LEN {
        let start = combined.len() + SNAPSHOT_HEADER_LEN;
        let header = copies.iter().find_map(|copy| {
            let header = copy.get(combined.len()..start)?;
            intact_part(&crc.to_le_bytes(), header)
        })?;
        let payload_end = start.checked_add(usize::try_from(u64_at(&header, 24)).ok()?)?;
        let payloads = copies
            .iter()
            .filter_map(|copy| copy.get(start..payload_end));
        let payload = intact_payload(&payloads.collect::<Vec<_>>(), u32_at(&header, 4))?;
        crc = checksum_of(&header);
        count += 1;
        combined.extend_from_slice(&header);
        combined.extend_from_slice(&payload);
    }
    combined.extend_from_slice(&end(count, crc));
    Some(combined)
}

/// Returns the payload of a snapshot with the checksum `crc`.
fn intact_payload(copies: &[&[u8]], crc: u32) -> Option<Vec<u8>> {
    let alone = copies.iter().find_map(|copy| {
        let mut payload = intact_part(&[], &[copy, &crc.to_le_bytes()[..]].concat())?;
        payload.truncate(copy.len());
        Some(payload)
    });
    alone.or_else(|| merge(copies.first()?, copies.get(1)?, crc))
}

/// Takes each bit in which two copies differ from one of them. Returns `None` unless exactly one choice matches `crc`.
fn merge(first: &[u8], second: &[u8], crc: u32) -> Option<Vec<u8>> {
    let differences = iter::zip(first, second).map(|(one, other)| one ^ other);
    let bits = differences.enumerate().flat_map(|(index, difference)| {
        let masks = (0..8).map(|bit| 1_u8 << bit);
        masks.filter_map(move |mask| (difference & mask != 0).then_some((index, mask)))
    });
    let bits: Vec<_> = bits.take(DIFFERENT_BITS_MAX + 1).collect();
    if bits.len() > DIFFERENT_BITS_MAX {
        return None;
    }
    let mut merged = first.to_vec();
    let computed = crc32c::crc32c(first);
    // A CRC is linear, so the checksum of several flips is the XOR of their single changes.
    // `checksums[choice]` is the checksum after flipping `bits[n]` for each bit n that is set in `choice`.
    let mut checksums = vec![computed];
    for &(index, mask) in &bits {
        merged[index] ^= mask;
        let change = crc32c::crc32c(&merged) ^ computed;
        merged[index] ^= mask;
        let changed: Vec<_> = checksums.iter().map(|crc| crc ^ change).collect();
        checksums.extend(changed);
    }
    let mut choices = (0..checksums.len()).filter(|choice| checksums[*choice] == crc);
    let choice = choices.next().filter(|_| choices.next().is_none())?;
    for (position, (index, mask)) in bits.into_iter().enumerate() {
        if choice >> position & 1 == 1 {
            merged[index] ^= mask;
        }
    }
    Some(merged)
}

/// Returns `part`, whose last four bytes are the checksum of `prefix` and the bytes before, with at most one repaired bit.
fn intact_part(prefix: &[u8], part: &[u8]) -> Option<Vec<u8>> {
    let (body, crc) = part.split_last_chunk::<4>()?;
    let crc = u32::from_le_bytes(*crc);
    let mut bytes = [prefix, body].concat();
    let computed = crc32c::crc32c(&bytes);
    if (computed ^ crc).count_ones() > 1 {
        let index = bit_flip::repair(&mut bytes, crc)?;
        if index < prefix.len() {
            return None;
        }
    }
    // Otherwise, a bit of the checksum itself may be wrong.
    let crc = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    Some(bytes.split_off(prefix.len()))
}
