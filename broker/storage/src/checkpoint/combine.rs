//! Rebuilds a checkpoint from copies that are corrupt in different sections.

use super::{END_LEN, HEAD_LEN_MIN, MAGIC, SNAPSHOT_HEADER_LEN, chained, checksum_of, end};
use crate::segment::{u32_at, u64_at};

/// Assembles a checkpoint by taking each section (the head, and each snapshot's header and payload)
/// from a copy in which its checksum is valid. Returns `None` if some section is corrupt in every
/// copy.
pub(super) fn combine(copies: &[Vec<u8>]) -> Option<Vec<u8>> {
    // After a crash, the copies may hold two different checkpoints. They can't get mixed, because
    // each header's checksum is chained to the previous one.
    copies
        .iter()
        .filter_map(|copy| intact_head(copy))
        .find_map(|head| complete(head, copies))
}

fn intact_head(copy: &[u8]) -> Option<&[u8]> {
    let len = u32_at(copy.get(..HEAD_LEN_MIN)?, 12) as usize;
    let head = copy.get(..len)?;
    if len < HEAD_LEN_MIN || head[..8] != MAGIC {
        return None;
    }
    let is_intact = crc32c::crc32c(&head[..len - 4]) == checksum_of(head);
    is_intact.then_some(head)
}

/// Assembles the checkpoint that starts with `head` from the intact sections of `copies`.
fn complete(head: &[u8], copies: &[Vec<u8>]) -> Option<Vec<u8>> {
    let file_len = usize::try_from(u64_at(head, 16)).ok()?;
    let mut combined = head.to_vec();
    let mut crc = checksum_of(head);
    let mut count = 0;
    while file_len.checked_sub(combined.len())? > END_LEN {
        let header = intact_section(copies, combined.len(), SNAPSHOT_HEADER_LEN, |header| {
            chained(crc, &header[..36]) == checksum_of(header)
        })?;
        combined.extend_from_slice(header);
        let payload_len = usize::try_from(u64_at(header, 24)).ok()?;
        let payload = intact_section(copies, combined.len(), payload_len, |payload| {
            crc32c::crc32c(payload) == u32_at(header, 4)
        })?;
        combined.extend_from_slice(payload);
        crc = checksum_of(header);
        count += 1;
    }
    combined.extend_from_slice(&end(count, crc));
    Some(combined)
}

/// Returns `len` bytes at `start` from the first copy in which they are intact.
fn intact_section(
    copies: &[Vec<u8>],
    start: usize,
    len: usize,
    is_intact: impl Fn(&[u8]) -> bool,
) -> Option<&[u8]> {
    let end = start.checked_add(len)?;
    copies
        .iter()
        .filter_map(|copy| copy.get(start..end))
        .find(|section| is_intact(section))
}
