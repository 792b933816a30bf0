//! An in-memory message log for tests. Each payload gets its own segment.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::task::Poll;

use bytes::Bytes;
use warren_model::command::{
    Entry, EntryError, Message, MovedMessage, encode_compaction, place_compaction,
};
use warren_model::{Location, QueueId};

use crate::LiveRecord;
use crate::body_reader::{BodyReader, MemoryPurpose};

/// A log that tests can write to, corrupt and slow down.
#[derive(Debug, Clone, Default)]
pub struct FakeLog {
    payloads: Vec<Bytes>,
    reads: usize,
    /// Whether another node may still be able to repair corrupt messages.
    pub awaits_repair: bool,
    /// Bytes still available for reservations, or `None` for unlimited.
    pub free_memory: Option<u32>,
    /// The messages in the simulated page cache, or `None` if everything is cached.
    pub cached: Option<BTreeSet<Location>>,
    /// Calls to [`BodyReader::load`] so far.
    pub loads: Vec<(QueueId, Location)>,
    /// Calls to [`BodyReader::read_ahead`] so far.
    pub requested: Vec<Vec<Location>>,
    /// Lengths read by [`BodyReader::read_start`]. Unless `cached` is `None`, those reads only
    /// succeed with `may_wait`.
    pub start_reads: Vec<u32>,
}

impl FakeLog {
    /// Appends an entry and returns its location.
    pub fn append(&mut self, entry: &Entry) -> Location {
        let entry = entry.clone().seal();
        self.append_placed(entry.len(), |at| entry.place(at))
    }

    /// Appends a compaction record that copies the current bytes of `records`. Returns the new
    /// record's location and payload.
    pub fn compact(&mut self, records: &[LiveRecord]) -> (Location, Bytes) {
        let commands: Vec<Bytes> = records
            .iter()
            .map(|record| self.bytes(record.location))
            .collect();
        let moved = records
            .iter()
            .zip(&commands)
            .map(|(record, command)| MovedMessage {
                references: &record.references,
                from: record.location.into(),
                command,
            });
        let mut payload = Vec::new();
        encode_compaction(moved, &mut payload);
        let payload = Bytes::from(payload);
        let at = self.append_placed(payload.len(), |at| {
            place_compaction(core::slice::from_ref(&payload), at)
        });
        (at, payload)
    }

    fn append_placed(
        &mut self,
        len: usize,
        place: impl FnOnce(Location) -> Vec<Bytes>,
    ) -> Location {
        let at = Location {
            segment: self.payloads.len() as u32,
            offset: 0,
            len: len as u32,
        };
        self.payloads.push(Bytes::from(place(at).concat()));
        at
    }

    /// Simulates a misdirected disk write by overwriting the bytes at `to` with those at `from`.
    pub fn misdirect(&mut self, from: Location, to: Location) {
        let mut payload = self.payloads[to.segment as usize].to_vec();
        payload[to.offset as usize..][..to.len as usize].copy_from_slice(&self.bytes(from));
        self.payloads[to.segment as usize] = payload.into();
    }

    /// Returns the number of payloads appended so far, counting both entries and compaction records.
    pub fn record_count(&self) -> usize {
        self.payloads.len()
    }

    /// Payloads with their locations, in order.
    pub fn payloads(&self) -> impl Iterator<Item = (Location, &Bytes)> {
        self.payloads
            .iter()
            .enumerate()
            .map(|(at, payload)| (self.location(at), payload))
    }

    /// Number of messages read by [`BodyReader::read`].
    pub fn reads(&self) -> usize {
        self.reads
    }

    /// Flips a bit of the first message with this body.
    pub fn corrupt(&mut self, body: &str) {
        for payload in &mut self.payloads {
            let mut windows = payload.windows(body.len());
            if let Some(at) = windows.position(|window| window == body.as_bytes()) {
                let mut bytes = payload.to_vec();
                bytes[at] ^= 1;
                *payload = bytes.into();
                return;
            }
        }
        panic!("no message has the body {body}");
    }

    /// Returns the raw bytes at `at`, without verifying checksums or counting a read.
    ///
    /// # Panics
    /// If `at` is outside the appended payloads.
    pub fn bytes(&self, at: Location) -> Bytes {
        self.payloads[at.segment as usize].slice(at.offset as usize..(at.offset + at.len) as usize)
    }

    fn location(&self, at: usize) -> Location {
        Location {
            segment: at as u32,
            offset: 0,
            len: self.payloads[at].len() as u32,
        }
    }
}

impl BodyReader for FakeLog {
    fn awaits_repair(&self, _: Location) -> bool {
        self.awaits_repair
    }

    fn read_now(&mut self, at: Location, _: bool) -> Poll<Option<Message>> {
        match &self.cached {
            Some(cached) if !cached.contains(&at) => Poll::Pending,
            _ => Poll::Ready(self.read(at)),
        }
    }

    fn read_start(&mut self, part: Location, may_wait: bool) -> Option<Bytes> {
        if !may_wait && self.cached.is_some() {
            return None;
        }
        self.start_reads.push(part.len);
        Some(self.bytes(part))
    }

    fn reserve(&mut self, bytes: u32, _: MemoryPurpose) -> bool {
        match &mut self.free_memory {
            Some(free) if *free < bytes => return false,
            Some(free) => *free -= bytes,
            None => {}
        }
        true
    }

    fn load(&mut self, queue: QueueId, at: Location) {
        self.loads.push((queue, at));
    }

    fn read_ahead(&mut self, messages: Vec<Location>) {
        self.requested.push(messages);
    }

    fn read(&mut self, at: Location) -> Option<Message> {
        self.reads += 1;
        match Message::from_log(&self.bytes(at), at) {
            Err(EntryError::Checksum) => None,
            message => Some(message.expect("the location contains a publish command")),
        }
    }
}
