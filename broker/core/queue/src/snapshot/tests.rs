//! Tests snapshot round trips and the handling of corrupt snapshots.

use alloc::vec;

use warren_model::command::PublishNumber;

use super::super::priority_store::PriorityStore;
use super::super::store::Body;
use super::*;
use crate::Shard;

fn location(segment: u32, offset: u32, len: u32) -> Location {
    Location {
        segment,
        offset,
        len,
    }
}

type Messages<'a> = &'a [(u64, Location, bool)];

fn snapshot(queues: &[(u32, Messages<'_>)]) -> Snapshot {
    let queue = |(id, messages): &(u32, Messages<'_>)| {
        let mut store = PriorityStore::restored(1_000_000, 3);
        for (sequence, location, shared) in *messages {
            let sequence = *sequence;
            let location = *location;
            let shared = *shared;
            store.restore(
                0,
                LoggedMessage {
                    sequence,
                    location,
                    body_len: location.len / 2,
                    shared,
                    extra: Extra::default(),
                    key: None,
                },
            );
        }
        let levels = store.share();
        let keys = vec![];
        let settings = QueueSettings {
            logged: true,
            ..QueueSettings::default()
        };
        let id = QueueId(*id);
        let next_sequence = 1_000_000;
        let redelivered_below = 3;
        let stream = None;
        QueueSnapshot {
            id,
            attached: true,
            next_sequence,
            redelivered_below,
            settings,
            keys,
            delays: LoggedDelays::default(),
            claimants: LoggedClaimants::default(),
            key_table: None,
            levels,
            stream,
        }
    };
    Snapshot {
        epoch: 5,
        publishers: Publishers::default(),
        queues: queues.iter().map(queue).collect(),
    }
}

/// Queues that share a message, with different steps between consecutive messages.
fn sample_snapshot() -> Snapshot {
    let first = [
        (0, location(1, 24, 60), false),
        (1, location(1, 84, 60), false),
        (9, location(1, 300, 70), true),
        (10, location(0, 5_000, 10), false),
        (400, location(u32::MAX, u32::MAX, u32::MAX), false),
    ];
    snapshot(&[
        (3, &first),
        (4, &[]),
        (900, &[(7, location(1, 300, 70), true)]),
    ])
}

/// Checks that a restored shard has the same snapshot. Returns the shard.
fn assert_round_trips(bytes: &[u8]) -> Shard {
    let shard = Shard::restore(bytes).expect("the snapshot is valid");
    assert_eq!(shard.snapshot().encode(), bytes);
    shard
}

fn assert_truncated_are_rejected(bytes: &[u8]) {
    for cut in 0..bytes.len() {
        assert!(Shard::restore(&bytes[..cut]).is_err(), "cut at {cut}");
    }
}

#[test]
fn snapshot_round_trips() {
    let shard = assert_round_trips(&sample_snapshot().encode());
    assert!(shard.queue_ids().eq([3, 4, 900].map(QueueId)));
    assert_eq!(shard.totals().messages.ready, 6);
}

#[test]
fn snapshot_has_the_documented_format() {
    let bytes = snapshot(&[(
        2,
        &[
            (1, location(7, 24, 50), false),
            (2, location(7, 74, 50), true),
        ],
    )])
    .encode();
    let million = [0xc0, 0x84, 0x3d];
    let head = [&[VERSION, 5, 0, 1, 2, 1][..], &million, &[3, 1, 0, 2]].concat();
    let first = SKIPS | SEGMENT | OFFSET | LEN | OVERHEAD;
    let messages = [first, 1, 14, 48, 100, 50, SHARED];
    assert_eq!(bytes, [&head[..], &messages].concat());
}

#[test]
fn consecutive_messages_of_similar_size_take_one_byte() {
    let mut store = PriorityStore::default();
    for number in 0..10_000 {
        store.push(
            0,
            Body::Log {
                location: location(1, 100 * number, 100),
                shared: false,
            },
            60,
            Extra::default(),
        );
    }
    let queue = QueueSnapshot {
        key_table: None,
        id: QueueId(1),
        attached: false,
        next_sequence: 10_000,
        redelivered_below: 0,
        settings: QueueSettings {
            logged: true,
            ..QueueSettings::default()
        },
        keys: vec![],
        delays: LoggedDelays::default(),
        claimants: LoggedClaimants::default(),
        levels: store.share(),
        stream: None,
    };
    let bytes = Snapshot {
        epoch: 1,
        publishers: Publishers::default(),
        queues: vec![queue],
    }
    .encode();
    assert!(bytes.len() < 10_020, "{}", bytes.len());
}

#[test]
fn settings_round_trip() {
    let mut snapshot = sample_snapshot();
    snapshot.queues[1].settings.message_ttl = Some(60_000);
    let bytes = snapshot.encode();
    assert_round_trips(&bytes);
    assert_truncated_are_rejected(&bytes);
}

#[test]
fn retry_delays_round_trip() {
    let mut snapshot = sample_snapshot();
    snapshot.queues[0].delays = LoggedDelays::from_iter([(1, 5_000), (9, 4_000), (10, 4_000)]);
    let bytes = snapshot.encode();
    assert_round_trips(&bytes);
    assert_truncated_are_rejected(&bytes);
}

#[test]
fn publishers_round_trip() {
    let mut snapshot = sample_snapshot();
    let number = PublishNumber {
        publisher: 3,
        number: 300,
    };
    snapshot.publishers.record(number, 1_000);
    let bytes = snapshot.encode();
    assert_round_trips(&bytes);
    assert_truncated_are_rejected(&bytes);
}

#[test]
fn truncated_snapshots_and_trailing_bytes_are_rejected() {
    let bytes = sample_snapshot().encode();
    assert_truncated_are_rejected(&bytes);
    let longer = [&bytes[..], &[0]].concat();
    assert_eq!(Shard::restore(&longer).err(), Some(SnapshotError::Trailing));
}

#[test]
fn invalid_values_are_rejected() {
    let huge = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];
    let cases: [(&[u8], SnapshotError); 10] = [
        (&[1], SnapshotError::Version(1)),
        (
            &[VERSION, 0, 0, 1, 0, 64, 0, 0, 0],
            SnapshotError::Invalid("queue flags"),
        ),
        (
            &[VERSION, 0, 0, 1, 0, 2, 0, 0, 1, 2, 1, 9],
            SnapshotError::Invalid("queue settings"),
        ),
        (
            &[VERSION, 0, 0, 1, 0, 0, 3, 4, 0],
            SnapshotError::Invalid("sequence number"),
        ),
        (
            &[VERSION, 0, 0, 1, 0, 0, 1, 0, 1, 0, 1, SKIPS, 1],
            SnapshotError::Invalid("sequence number"),
        ),
        (
            &[VERSION, 0, 0, 1, 0, 0, 1, 0, 1, 0, 1, SEGMENT, 1],
            SnapshotError::Invalid("location"),
        ),
        (
            &[VERSION, 0, 0, 1, 0, 0, 1, 0, 1, 0, 1, OVERHEAD, 1],
            SnapshotError::Invalid("location"),
        ),
        (
            &[
                VERSION, 0, 0, 1, 0, 0, 1, 0, 1, 0, 1, COUNT, 0xff, 0xff, 0xff, 0xff, 0x1f,
            ],
            SnapshotError::Invalid("delivery count"),
        ),
        (
            &[VERSION, 0, 0, 1, 0, 0, 1, 0, 2, 3, 0, 3, 0],
            SnapshotError::Invalid("priority"),
        ),
        (
            &[
                VERSION, 0, 0, 2, 0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f,
            ],
            SnapshotError::Invalid("queue id"),
        ),
    ];
    for (bytes, base) in cases {
        assert_eq!(Shard::restore(bytes).err(), Some(base), "{bytes:?}");
    }
    let version_error = std::format!("{}", SnapshotError::Version(1));
    assert_eq!(
        version_error,
        "snapshot has version 1, this binary reads 5; run the older warren that wrote it"
    );
    // A huge count without data must not allocate memory for it.
    for head in [
        &[VERSION, 0][..],
        &[VERSION, 0, 0, 1, 0, 0, 5, 0],
        &[VERSION, 0, 0, 1, 0, 0, 5, 0, 1, 0],
        &[VERSION, 0, 0, 1, 0, 4, 5, 0],
    ] {
        assert_eq!(
            Shard::restore(&[head, &huge].concat()).err(),
            Some(SnapshotError::Truncated)
        );
    }
}

#[test]
fn shared_messages_count_once() {
    let live = sample_snapshot().live();
    let base = [(0, 10), (1, 60 + 60 + 70), (u32::MAX, u64::from(u32::MAX))];
    assert!(live.into_iter().eq(base));
}

#[test]
fn live_records_are_in_log_order_with_their_references() {
    let live_records = sample_snapshot().live_records(&BTreeSet::from([0, 1]));
    let reference = |queue, sequence| Reference {
        queue: QueueId(queue),
        sequence,
    };
    let base = [
        (location(0, 5_000, 10), vec![reference(3, 10)]),
        (location(1, 24, 60), vec![reference(3, 0)]),
        (location(1, 84, 60), vec![reference(3, 1)]),
        (
            location(1, 300, 70),
            vec![reference(3, 9), reference(900, 7)],
        ),
    ];
    assert_eq!(
        live_records,
        base.map(|(location, references)| LiveRecord {
            location,
            references
        })
    );
}
