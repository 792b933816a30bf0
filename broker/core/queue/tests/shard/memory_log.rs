//! A log in memory with small segments that can be deleted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use warren_model::command::{
    Command, Entry, MovedMessage, Reference, decode_command, encode_compaction, place_compaction,
};
use warren_model::{Location, Message};
use warren_queue::{BodyReader, LiveRecord, Snapshot};

/// Size of a full segment in bytes. The record that reaches it is the last one.
const SEGMENT_BYTES: u32 = 2 << 10;
const ENTRY_HEADER_LEN: usize = 24;

/// Kind of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An entry with its number, counted from 1.
    Entry(usize),
    Compaction,
}

#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) kind: Kind,
    pub(crate) at: Location,
    pub(crate) payload: Bytes,
}

/// A point between two records, and the number of entries before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) records: usize,
    pub(crate) entries: usize,
}

/// A snapshot on disk and the log that it covers.
#[derive(Debug, Clone)]
pub(crate) struct Checkpoint {
    pub(crate) point: Point,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Debug, Default)]
pub(crate) struct Log {
    /// All records, including those in deleted segments.
    pub(crate) records: Vec<Record>,
    entries: usize,
    pub(crate) checkpoint: Option<Checkpoint>,
    end: (u32, u32),
    deleted: BTreeSet<u32>,
    /// Locations of messages by the number in their body.
    places: BTreeMap<u64, Location>,
}

impl Log {
    pub(crate) fn append_entry(&mut self, entry: Entry) -> Location {
        self.entries += 1;
        let entry = entry.seal();
        let (at, payload) =
            self.append(Kind::Entry(self.entries), entry.len(), |at| entry.place(at));
        let mut rest = &payload[ENTRY_HEADER_LEN..];
        while !rest.is_empty() {
            let start = payload.len() - rest.len();
            let command = decode_command(&mut rest).expect("a shard writes what can be read");
            if let Command::Publish(publish) = command {
                let (id, at) = self.publish_at(at, start, publish.len());
                // Queues keep the first publish with a number and ignore repeated ones.
                self.places.entry(id).or_insert(at);
            }
        }
        at
    }

    /// The end of the log.
    pub(crate) fn end(&self) -> Point {
        Point {
            records: self.records.len(),
            entries: self.entries,
        }
    }

    fn append(
        &mut self,
        kind: Kind,
        len: usize,
        place: impl FnOnce(Location) -> Vec<Bytes>,
    ) -> (Location, Bytes) {
        let (segment, offset) = self.end;
        let len = len as u32;
        let at = Location {
            segment,
            offset,
            len,
        };
        let end = offset + len + 40;
        self.end = if end < SEGMENT_BYTES {
            (segment, end)
        } else {
            (segment + 1, 4_096)
        };
        let payload = Bytes::from(place(at).concat());
        self.records.push(Record {
            kind,
            at,
            payload: payload.clone(),
        });
        (at, payload)
    }

    /// Returns the number and location of a message.
    fn publish_at(&mut self, record: Location, start: usize, len: usize) -> (u64, Location) {
        let at = record
            .part(start as u32, len as u32)
            .expect("a command is within its record");
        (id(&self.message(at)), at)
    }

    /// Writes a checkpoint, deletes obsolete segments and compacts every second one. Returns the
    /// compaction record for the shard.
    pub(crate) fn write_checkpoint(
        &mut self,
        snapshot: &Snapshot,
        point: Point,
    ) -> Option<(Location, Bytes)> {
        self.checkpoint = Some(Checkpoint {
            point,
            bytes: snapshot.encode(),
        });
        let live = snapshot.live();
        let before: BTreeSet<u32> = (0..self.first_needed_segment()).collect();
        self.deleted
            .extend(before.iter().filter(|segment| !live.contains_key(segment)));
        let moved = snapshot.live_records(
            &before
                .into_iter()
                .filter(|segment| segment % 2 == 0)
                .collect(),
        );
        (!moved.is_empty()).then(|| self.set_location(&moved))
    }

    fn set_location(&mut self, live_records: &[LiveRecord]) -> (Location, Bytes) {
        let publishes: Vec<Bytes> = live_records
            .iter()
            .map(|record| self.bytes(record.location))
            .collect();
        let items = live_records.iter().zip(&publishes);
        let mut payload = Vec::new();
        encode_compaction(
            items.map(|(record, publish)| MovedMessage {
                references: &record.references,
                from: record.location.into(),
                command: publish,
            }),
            &mut payload,
        );
        let parts = [Bytes::from(payload)];
        let (at, payload) = self.append(Kind::Compaction, parts[0].len(), |at| {
            place_compaction(&parts, at)
        });
        let mut start = 4;
        for (record, publish) in live_records.iter().zip(&publishes) {
            start += 4 + 12 * record.references.len();
            let (id, at) = self.publish_at(at, start, publish.len());
            self.places.insert(id, at);
            start += publish.len();
        }
        (at, payload)
    }

    /// The point that the checkpoint covers.
    pub(crate) fn covered(&self) -> Point {
        self.checkpoint
            .as_ref()
            .map(|checkpoint| checkpoint.point)
            .unwrap_or_default()
    }

    /// Segment of the first record after the checkpoint.
    fn first_needed_segment(&self) -> u32 {
        self.records
            .get(self.covered().records)
            .map_or(self.end.0, |record| record.at.segment)
    }

    /// Index of the first record from which a recovery can start.
    pub(crate) fn first_possible(&self) -> usize {
        self.records
            .iter()
            .rposition(|record| self.deleted.contains(&record.at.segment))
            .map_or(0, |last| last + 1)
    }

    /// Size of these messages by segment.
    pub(crate) fn live(&self, ids: &BTreeSet<u64>) -> BTreeMap<u32, u64> {
        let mut live = BTreeMap::new();
        for id in ids {
            let Location { segment, len, .. } = self.places[id];
            *live.entry(segment).or_insert(0) += u64::from(len);
        }
        live
    }

    /// Queue and number of all messages in a snapshot.
    pub(crate) fn contents(&self, snapshot: &Snapshot) -> BTreeSet<(u32, u64)> {
        let mut contents = BTreeSet::new();
        for LiveRecord {
            location,
            references,
        } in snapshot.live_records(&(0..=self.end.0).collect())
        {
            let id = id(&self.message(location));
            assert_eq!(
                self.places[&id], location,
                "message {id} is where it was written last"
            );
            for Reference { queue, .. } in references {
                assert!(
                    contents.insert((queue.0, id)),
                    "message {id} is twice in queue {}",
                    queue.0
                );
            }
        }
        contents
    }

    fn message(&self, at: Location) -> Message {
        Message::from_log(&self.bytes(at), at).expect("it is the location of a publish")
    }

    fn bytes(&self, at: Location) -> Bytes {
        assert!(
            !self.deleted.contains(&at.segment),
            "{at:?} is read after it was given up"
        );
        let behind = self.records.partition_point(|record| {
            (record.at.segment, record.at.offset) <= (at.segment, at.offset)
        });
        let record = &self.records[behind - 1];
        let start = (at.offset - record.at.offset) as usize;
        record.payload.slice(start..start + at.len as usize)
    }
}

impl BodyReader for Log {
    fn read(&mut self, at: Location) -> Option<Message> {
        Some(self.message(at))
    }
}

/// Returns the number at the beginning of a message's body.
pub(crate) fn id(message: &Message) -> u64 {
    let number = message.body().first_chunk();
    u64::from_be_bytes(*number.expect("bodies begin with a number"))
}
