//! Retention, filters and readers of a stream, without a shard.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_model::Location;
use warren_model::command::SequenceRange;

use super::chunk::{CHUNK_MESSAGES, Chunk};
use super::*;
use crate::limits::{STREAM_CONSUMERS, STREAM_SCAN};
use crate::settlement_log::SettlementLog;
use crate::{PositionRange, StreamOffset, StreamSubscription};

const UNLIMITED: Retention = Retention {
    max_bytes: None,
    max_age: None,
};

/// Original location of the message with this offset.
fn location_of(offset: u64) -> Location {
    Location {
        segment: 1,
        offset: offset as u32 * 100,
        len: 100,
    }
}

fn record(offset: u64, time_ms: u64, value: Option<&str>) -> Record {
    Record {
        location: location_of(offset),
        shared: false,
        time_ms,
        value: value.map(|value| fingerprint(value.as_bytes())),
    }
}

impl Stream {
    /// Creates a stream with `count` messages of 100 bytes. The first one has the time 1,000 ms,
    /// each later one is 1 ms newer.
    fn with(count: u64) -> Self {
        let mut stream = Self::default();
        stream.publish(count);
        stream
    }

    fn publish(&mut self, count: u64) {
        for _ in 0..count {
            let offset = self.messages.next_offset();
            self.messages.push(record(offset, 1_000 + offset, None));
        }
    }

    fn attach(&mut self, number: u32, from: StreamOffset, filter: &[&str]) {
        let filter = filter
            .iter()
            .map(|value| Bytes::copy_from_slice(value.as_bytes()))
            .collect();
        let reading = StreamSubscription {
            from,
            filter,
            match_unfiltered: false,
        };
        self.readers.attach(number, &reading, &self.messages, 5_000);
    }

    /// Reads all available messages and returns their offsets.
    fn offsets(&mut self, number: u32) -> Vec<u64> {
        core::iter::from_fn(|| self.readers.read(number, &self.messages, |_| true))
            .map(|reading| reading.offset)
            .collect()
    }

    fn retain(&mut self, retention: Retention) {
        let mut settlements = SettlementLog::default();
        self.messages.retain(0, retention, &mut settlements);
    }
}

#[test]
fn reading_starts_at_the_requested_offset() {
    let cases = [
        (StreamOffset::First, 0),
        (StreamOffset::Last, 599),
        (StreamOffset::Next, 600),
        (StreamOffset::Number(0), 0),
        (StreamOffset::Number(256), 256),
        (StreamOffset::Number(599), 599),
        (StreamOffset::Number(603), 603),
        (StreamOffset::Timestamp(0), 0),
        (StreamOffset::Timestamp(1_256), 256),
        (StreamOffset::Timestamp(1_599), 599),
        (StreamOffset::Timestamp(1_600), 600),
        (StreamOffset::Interval(3_500), 500),
        (StreamOffset::Interval(u64::MAX), 0),
        (StreamOffset::Interval(0), 600),
    ];
    for (from, first) in cases {
        let mut stream = Stream::with(600);
        stream.attach(0, from, &[]);
        assert_eq!(stream.lag(0), 600_u64.saturating_sub(first), "{from:?}");
        let before = stream.offsets(0);
        stream.publish(5);
        let all = [before, stream.offsets(0)].concat();
        assert!(
            all.iter().copied().eq(first..605),
            "{from:?} began at {:?}",
            all.first()
        );
        assert_eq!(stream.lag(0), 0);
    }
}

#[test]
fn byte_limit_never_drops_the_newest_message() {
    for max in [0, 1, 99] {
        let limits = Retention {
            max_bytes: Some(max),
            ..UNLIMITED
        };
        let mut stream = Stream::with(3);
        stream.retain(limits);
        assert_eq!(
            (stream.messages.first_offset(), stream.messages.len()),
            (2, 1),
            "{max}"
        );
    }
}

#[test]
fn readers_of_dropped_messages_continue_with_the_oldest() {
    let limits = Retention {
        max_bytes: Some(80_000),
        ..UNLIMITED
    };
    let mut stream = Stream::with(500);
    stream.attach(0, StreamOffset::First, &[]);
    stream.attach(1, StreamOffset::First, &[]);
    assert_eq!(
        stream
            .readers
            .read(0, &stream.messages, |_| true)
            .map(|reading| reading.offset),
        Some(0)
    );
    assert_eq!(stream.offsets(1).len(), 500);
    stream.publish(2_000);
    stream.retain(limits);
    let first = stream.messages.first_offset();
    assert!(first > 1_500);
    for number in [0, 1] {
        assert!(
            stream.offsets(number).into_iter().eq(first..2_500),
            "{number}"
        );
    }
}

#[test]
fn settlement_within_a_chunk_hides_earlier_messages() {
    let mut stream = Stream::with(600);
    stream.messages.forget(SequenceRange { first: 0, len: 300 });
    assert_eq!(
        (stream.messages.first_offset(), stream.messages.len()),
        (300, 300)
    );
    stream.attach(0, StreamOffset::Timestamp(0), &[]);
    assert_eq!(stream.offsets(0)[0], 300);
    stream.messages.forget(SequenceRange {
        first: 0,
        len: u64::MAX,
    });
    assert_eq!(
        (stream.messages.first_offset(), stream.messages.len()),
        (600, 0)
    );
}

#[test]
fn long_scans_pause_and_continue() {
    let mut stream = Stream::default();
    let scan = u64::from(STREAM_SCAN);
    // Each chunk has the bit of the requested value, so the reader cannot skip it.
    for offset in 0..2 * scan {
        let same_bit = (0..)
            .map(|number: u32| number.to_le_bytes())
            .find(|it| fingerprint(it) % 63 == fingerprint(b"wanted") % 63);
        let value = same_bit.map(|it| fingerprint(&it));
        stream.messages.push(Record {
            value,
            ..record(0, 0, None)
        });
        if offset + 1 == scan || offset == scan {
            stream.messages.push(record(0, 0, Some("wanted")));
        }
    }
    stream.attach(0, StreamOffset::First, &["wanted"]);
    assert_eq!(
        stream.readers.read(0, &stream.messages, |_| true),
        None,
        "the matching message is one beyond the scan limit"
    );
    assert!(stream.readers.has_paused());
    let mut resumed = vec![];
    stream.readers.resume(|number| resumed.push(number));
    assert_eq!((resumed, stream.readers.has_paused()), (vec![0], false));
    assert_eq!(
        stream
            .readers
            .read(0, &stream.messages, |_| true)
            .map(|reading| reading.offset),
        Some(scan)
    );
    stream.attach(1, StreamOffset::Number(1), &["wanted"]);
    assert_eq!(
        stream
            .readers
            .read(1, &stream.messages, |_| true)
            .map(|reading| reading.offset),
        Some(scan),
        "the matching message is at the scan limit"
    );
}

#[test]
fn settlement_frees_prefetch_only_for_the_reader_of_the_message() {
    let mut stream = Stream::with(10);
    let last = STREAM_CONSUMERS - 1;
    stream.attach(0, StreamOffset::First, &[]);
    stream.attach(last, StreamOffset::First, &[]);
    let positions = |stream: &mut Stream, number| -> Vec<u64> {
        (0..3)
            .map(|_| {
                stream
                    .readers
                    .read(number, &stream.messages, |_| true)
                    .expect("the stream has ten messages")
                    .position
            })
            .collect()
    };
    for number in [0, last] {
        let delivered = positions(&mut stream, number);
        assert!(
            delivered.windows(2).all(|pair| pair[1] == pair[0] + 1),
            "consecutive deliveries have consecutive positions"
        );
        let all = PositionRange {
            first: delivered[0],
            len: 3,
        };
        assert_eq!(stream.readers.settled(all), Some((number, 3)));
        assert_eq!(
            stream.readers.settled(PositionRange {
                first: delivered[2],
                len: u64::MAX
            }),
            Some((number, 1))
        );
        stream.attach(number, StreamOffset::First, &[]);
        assert_eq!(
            stream.readers.settled(all).filter(|(_, count)| *count > 0),
            None
        );
        let again = positions(&mut stream, number);
        assert_eq!(
            stream.readers.settled(PositionRange {
                first: delivered[2],
                len: again[2] - delivered[2]
            }),
            Some((number, 2))
        );
        assert_eq!(
            stream.readers.settled(PositionRange {
                first: again[0],
                len: 2
            }),
            Some((number, 2))
        );
    }
    assert_eq!(
        stream.readers.settled(PositionRange {
            first: 1 << 48,
            len: 1
        }),
        None
    );
    assert_eq!(
        stream
            .readers
            .settled(PositionRange {
                first: u64::MAX,
                len: 1
            })
            .filter(|(_, count)| *count > 0),
        None
    );
}

#[test]
fn million_stream_messages_take_less_than_three_megabytes() {
    let mut stream = Stream::default();
    let mut offset = 0;
    for entry in 0..100_000_u32 {
        for number in 0..10 {
            let location = Location {
                segment: entry / 5_000,
                offset: offset % (64 << 20),
                len: 300 + number % 3,
            };
            offset += 300 + number % 3;
            stream.messages.push(Record {
                location,
                shared: false,
                time_ms: u64::from(entry) * 7,
                value: None,
            });
        }
        offset += 40;
    }
    let shared_vec = 2 * size_of::<usize>() + size_of::<Vec<u8>>();
    let chunk = |chunk: Chunk| size_of::<Chunk>() + shared_vec + chunk.records.capacity();
    let chunks = stream.messages.share().chunks;
    assert_eq!(
        chunks.len(),
        1_000_000_usize.div_ceil(CHUNK_MESSAGES as usize)
    );
    let bytes: usize = chunks.into_iter().map(chunk).sum();
    assert!(bytes < 3_000_000, "{bytes}");
}
