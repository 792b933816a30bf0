//! Encoding and decoding of commands.

use alloc::vec;

use bytes::Bytes;

use super::*;
use crate::message::Message;

fn publish(queues: &[u32], body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    PublishHead {
        exchange_len: 2,
        routing_key_len: 1,
        header_len: 3,
        body_len: body.len() as u32,
        attributes: Attributes::default(),
    }
    .encode(queues.iter().map(|id| QueueId(*id)), &mut out);
    out.extend_from_slice(b"exkHDR");
    out.extend_from_slice(body);
    out
}

#[test]
fn publish_round_trips() {
    let bytes = publish(&[7, 9], b"hello");
    let mut rest = &bytes[..];
    let Ok(Command::Publish(publish)) = decode_command(&mut rest) else {
        panic!("not a publish")
    };
    assert_eq!(
        publish.queues().collect::<Vec<_>>(),
        [QueueId(7), QueueId(9)]
    );
    assert_eq!((publish.len(), rest.len()), (bytes.len(), 0));
    let message =
        Message::from_publish(Bytes::from(bytes)).expect("the bytes are one publish command");
    assert_eq!(
        (message.exchange(), message.routing_key(), message.body()),
        ("ex", &b"k"[..], &b"hello"[..])
    );
}

#[test]
fn settle_round_trips() {
    let ranges = vec![
        SequenceRange { first: 3, len: 2 },
        SequenceRange {
            first: 500,
            len: 1_000_000,
        },
    ];
    let mut out = Vec::new();
    encode_settle(QueueId(4), &ranges, &mut out);
    let mut bytes = &out[..];
    assert_eq!(
        decode_command(&mut bytes),
        Ok(Command::Settle {
            queue: QueueId(4),
            ranges
        })
    );
    assert!(bytes.is_empty());
}

#[test]
fn failed_round_trips_and_every_cut_is_rejected() {
    for delay_end in [0, u64::MAX] {
        let failed = |(first, len, count, ready_at)| FailedRange {
            range: SequenceRange { first, len },
            count,
            ready_at,
        };
        let ranges = [
            (3, 2, 1, 0),
            (500, 1_000_000, u32::MAX, delay_end),
            (1_000_500, 1, 2, 0),
        ];
        let ranges = ranges.map(failed).to_vec();
        let mut out = Vec::new();
        encode_failed(QueueId(4), &ranges, &mut out);
        for cut in 0..out.len() {
            assert!(decode_command(&mut &out[..cut]).is_err(), "cut at {cut}");
        }
        assert_eq!(
            decode_command(&mut &out[..]),
            Ok(Command::Failed {
                queue: QueueId(4),
                ranges
            })
        );
    }
}

#[test]
fn queue_commands_round_trip() {
    let queue = QueueId(u32::MAX);
    let settings = QueueSettings {
        logged: true,
        message_ttl: Some(60_000),
        ..QueueSettings::default()
    };
    let configure = Command::Configure(queue, settings);
    for expected in [
        Command::Create(queue),
        Command::Delete(queue),
        Command::Attach(queue),
        Command::ForgetKey {
            queue,
            key: 7,
            sequence: None,
        },
        Command::ForgetKey {
            queue,
            key: 7,
            sequence: Some(u64::MAX - 1),
        },
        Command::Refuse(PublishNumber {
            publisher: 7,
            number: 300,
        }),
        configure,
    ] {
        let mut out = Vec::new();
        match &expected {
            Command::Delete(queue) => encode_delete(*queue, &mut out),
            Command::Attach(queue) => encode_attach(*queue, &mut out),
            Command::ForgetKey {
                queue,
                key,
                sequence,
            } => encode_forget_key(*queue, *key, *sequence, &mut out),
            Command::Refuse(number) => encode_refuse(*number, &mut out),
            Command::Configure(queue, settings) => encode_configure(*queue, settings, &mut out),
            _ => encode_create(queue, &mut out),
        }
        assert_eq!(decode_command(&mut &out[..]), Ok(expected));
    }
}

#[test]
fn entry_header_round_trips_and_other_versions_are_rejected() {
    let header = EntryHeader {
        commands: 5,
        epoch_start: true,
        now_ms: 12,
        epoch: 3,
    };
    assert_eq!(EntryHeader::decode(&mut &header.encode()[..]), Ok(header));
    for version in [OLDEST_VERSION - 1, MACHINE_VERSION + 1] {
        let mut other = header.encode();
        other[4..6].copy_from_slice(&version.to_le_bytes());
        assert_eq!(
            EntryHeader::decode(&mut &other[..]),
            Err(EntryError::Version(version))
        );
    }
}

#[test]
fn version_error_names_the_right_program() {
    let version_error = |version| std::format!("{}", EntryError::Version(version));
    let versions = |version| {
        std::format!("entry has machine version {version}, this binary applies {MACHINE_VERSION}")
    };
    let (older, newer) = (MACHINE_VERSION - 1, MACHINE_VERSION + 1);
    assert_eq!(
        version_error(older),
        versions(older) + "; run the older warren-broker that wrote it"
    );
    assert_eq!(
        version_error(newer),
        versions(newer) + "; run a newer warren-broker"
    );
}

#[test]
fn truncated_commands_are_errors() {
    let mut settle = Vec::new();
    encode_settle(
        QueueId(4),
        &[SequenceRange {
            first: 300,
            len: 300,
        }],
        &mut settle,
    );
    let mut configure = Vec::new();
    encode_configure(
        QueueId(4),
        &QueueSettings {
            max_length: Some(300),
            ..QueueSettings::default()
        },
        &mut configure,
    );
    for whole in [
        publish(&[1, 2, 3], b"body"),
        settle,
        vec![CREATE, 1, 0, 0, 0],
        configure,
    ] {
        for cut in 0..whole.len() {
            assert!(decode_command(&mut &whole[..cut]).is_err(), "cut at {cut}");
        }
    }
}

#[test]
fn compaction_round_trips_with_references_and_locations() {
    let (first, second) = (publish(&[7, 9], b"one"), publish(&[7], b"two"));
    let references = [(7, 5), (9, u64::MAX), (7, 6)].map(|(queue, sequence)| Reference {
        queue: QueueId(queue),
        sequence,
    });
    let moved = [
        (&references[..2], &first[..]),
        (&references[2..], &second[..]),
    ];
    let mut payload = Vec::new();
    encode_compaction(moved.into_iter(), &mut payload);
    let mut found = Vec::new();
    let visit =
        |reference, at: core::ops::Range<usize>| found.push((reference, payload[at].to_vec()));
    assert_eq!(decode_compaction(&payload, visit), Ok(()));
    let expected = [
        (references[0], first.clone()),
        (references[1], first),
        (references[2], second),
    ];
    assert_eq!(found, expected);
    for cut in 0..payload.len() {
        assert!(
            decode_compaction(&payload[..cut], |_, _| ()).is_err(),
            "cut at {cut}"
        );
    }
    payload.push(0);
    assert_eq!(
        decode_compaction(&payload, |_, _| ()),
        Err(EntryError::Trailing)
    );
}

#[test]
fn attributes_round_trip_and_every_cut_is_rejected() {
    let number = PublishNumber {
        publisher: u128::MAX - 7,
        number: 300,
    };
    let only_number = Attributes {
        number: Some(number),
        ..Attributes::default()
    };
    let all = Attributes {
        expiration: Some(1),
        priority: Some(2),
        deduplication: Some(3),
        delay: Some(4),
        filter: Some(b"five"),
        dead_letter: true,
        doublings: 6,
        ..only_number
    };
    for attributes in [only_number, all] {
        let mut out = Vec::new();
        PublishHead {
            exchange_len: 0,
            routing_key_len: 0,
            header_len: 0,
            body_len: 0,
            attributes,
        }
        .encode([QueueId(7)].into_iter(), &mut out);
        let publish = Publish::decode(&out).expect("the command is complete");
        assert_eq!(publish.attributes(), attributes);
        assert_eq!(publish.number(), Some(number));
        assert_eq!(publish.is_plain(), attributes == only_number);
        for cut in 0..out.len() {
            assert!(Publish::decode(&out[..cut]).is_err(), "cut at {cut}");
        }
    }
}
