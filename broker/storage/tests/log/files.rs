//! An independent writer for the documented file format, used to build files that the log itself
//! would never write.

use warren_consensus::RecordId;

const HEADER_LEN: usize = 8192;

/// Kinds of records in the file format.
pub(crate) const ENTRY: u8 = 1;
pub(crate) const SEAL: u8 = 7;

/// Header of a segment, without its constant fields.
#[derive(Clone, Copy)]
pub(crate) struct Header {
    pub(crate) version: u32,
    pub(crate) seq: u32,
    pub(crate) epoch: u64,
    pub(crate) prev_epoch: u64,
    pub(crate) previous: RecordId,
}

/// A segment file with appended records.
#[derive(Clone)]
pub(crate) struct SegmentFile {
    pub(crate) bytes: Vec<u8>,
    /// End of the last record.
    pub(crate) end: usize,
    salt: u32,
}

impl SegmentFile {
    pub(crate) fn new(header: Header, len: usize) -> Self {
        let mut bytes = vec![0; len];
        bytes[..8].copy_from_slice(b"WARRENWL");
        put_u32(&mut bytes, 8, header.version);
        put_u32(&mut bytes, 12, len as u32);
        put_u32(&mut bytes, 40, header.seq);
        put_u64(&mut bytes, 48, header.epoch);
        put_u64(&mut bytes, 56, header.prev_epoch);
        put_id(&mut bytes, 64, header.previous);
        let crc = crc32c::crc32c(&bytes[..80]);
        put_u32(&mut bytes, 80, crc);
        bytes.copy_within(..4096, 4096);
        let seq = crc32c::crc32c(&header.seq.to_le_bytes());
        Self {
            bytes,
            end: HEADER_LEN,
            salt: crc32c::crc32c_append(seq, &header.epoch.to_le_bytes()),
        }
    }

    /// Appends a record whose header claims that all earlier records are synced.
    pub(crate) fn append(&mut self, kind: u8, shard: u16, id: RecordId, payload: &[u8]) {
        let offset = self.end as u32;
        let mut header = [0; 40];
        header[..3].copy_from_slice(&[0x01, 0x57, kind]);
        put_u32(&mut header, 4, payload.len() as u32);
        put_u32(&mut header, 8, crc32c::crc32c(payload));
        header[16..18].copy_from_slice(&shard.to_le_bytes());
        put_u32(&mut header, 20, offset / 8);
        put_id(&mut header, 24, id);
        let crc = crc32c::crc32c_append(self.salt, &offset.to_le_bytes());
        let crc = crc32c::crc32c_append(crc, &header[..12]);
        let crc = crc32c::crc32c_append(crc, &header[16..]);
        put_u32(&mut header, 12, crc);
        self.bytes[self.end..self.end + 40].copy_from_slice(&header);
        self.bytes[self.end + 40..self.end + 40 + payload.len()].copy_from_slice(payload);
        self.end = (self.end + 40 + payload.len()).next_multiple_of(8);
    }
}

fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

fn put_id(bytes: &mut [u8], at: usize, id: RecordId) {
    put_u64(bytes, at, id.term);
    put_u64(bytes, at + 8, id.index);
}
