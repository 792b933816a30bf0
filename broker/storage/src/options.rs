//! Log configuration, and the segment headers derived from it.

use std::hash::{BuildHasher, RandomState};

use warren_consensus::RecordId;

use crate::corrupt_part::CorruptPart;
use crate::error::OpenError;
use crate::random::mix;
use crate::segment::{MAX_SEGMENT_LEN, RECORD_HEADER_LEN, SEGMENT_HEADER_LEN, SegmentHeader};

/// Log configuration. Changing a length only affects new files.
#[derive(Debug, Clone)]
pub struct Options {
    /// ID of the cluster that owns the data. Opening the directory of another cluster fails.
    pub cluster_id: u128,
    /// Length of a segment in bytes: a multiple of 4096 from 12,288 to [`MAX_SEGMENT_LEN`]. Default 64
    /// MiB. A record that does not fit gets a longer segment.
    pub segment_len: u32,
    /// Length of the first segment in bytes. Smaller than the rest, because opening a new log waits
    /// for it to be created. Default 1 MiB.
    pub first_segment_len: u32,
    /// Free space in bytes to keep on the volume for the next checkpoint, without which no segment
    /// could be deleted. The log always keeps at least twice the size of the last checkpoint.
    /// Default 1 MiB.
    pub reserve: u64,
    /// Reserves free space for one extra segment, which the log may use when a
    /// [checkpoint is waiting for it](crate::Retention::use_spare_segment). Default: false.
    pub has_spare_segment: bool,
    /// Opens the log even if synced records are lost, reporting them as
    /// [`Recovered::Corrupt`](crate::Recovered::Corrupt). Otherwise opening fails, which lets a
    /// cluster node repair its log from a peer. Default: false.
    pub accepts_loss: bool,
    /// Corrupt ranges to skip during recovery, because no node in the cluster has those records any
    /// more. Any other corruption is still an error. Default: none.
    pub lost_parts: Vec<CorruptPart>,
    /// Opening fails, without deleting any segments, if the log ends before this record.
    pub required: RecordId,
    /// Seed for segment epochs. Default: random. Tests use a fixed seed to get reproducible files.
    /// Never use the same seed twice with one directory.
    pub epoch_seed: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cluster_id: 0,
            segment_len: 64 << 20,
            first_segment_len: 1 << 20,
            reserve: 1 << 20,
            has_spare_segment: false,
            accepts_loss: false,
            required: RecordId::default(),
            lost_parts: Vec::new(),
            epoch_seed: RandomState::new().hash_one("epoch"),
        }
    }
}

impl Options {
    /// Returns whether a segment may have this length in bytes.
    pub fn is_segment_len(len: u32) -> bool {
        len > SEGMENT_HEADER_LEN && len <= MAX_SEGMENT_LEN && len.is_multiple_of(4096)
    }

    pub(crate) fn check(&self) -> Result<(), OpenError> {
        for len in [self.segment_len, self.first_segment_len] {
            if !Self::is_segment_len(len) {
                return Err(OpenError::SegmentLen { len });
            }
        }
        Ok(())
    }

    /// Returns the header of the first segment.
    pub(crate) fn first_header(&self) -> SegmentHeader {
        self.header(0, 0, RecordId::default(), 0)
    }

    /// Returns the header of segment `seq`, whose first record takes `record_len` bytes and follows
    /// `previous`.
    pub(crate) fn header(
        &self,
        seq: u32,
        prev_epoch: u64,
        previous: RecordId,
        record_len: u32,
    ) -> SegmentHeader {
        let usual_len = if seq == 0 {
            self.first_segment_len
        } else {
            self.segment_len
        };
        let needed = (SEGMENT_HEADER_LEN + record_len + RECORD_HEADER_LEN).next_multiple_of(4096);
        let segment_len = usual_len.max(needed);
        let epoch = mix(self.epoch_seed.wrapping_add(u64::from(seq)));
        SegmentHeader {
            segment_len,
            cluster_id: self.cluster_id,
            seq,
            epoch,
            prev_epoch,
            previous,
        }
    }
}
