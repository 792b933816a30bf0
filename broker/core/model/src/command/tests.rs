//! Encoding and decoding of commands.

use alloc::vec;

use bytes::Bytes;

use super::*;
use crate::command::Message;
use crate::location::Location;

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
        Command::PostponeExpiry(queue, 86_400_000),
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
        Command::Claimant(queue, ClaimantChange::Begin(ClaimToken(u64::MAX), None)),
        Command::Claimant(
            queue,
            ClaimantChange::Begin(
                ClaimToken(3),
                Some(Predecessor {
                    token: ClaimToken(1),
                    below: 7,
                }),
            ),
        ),
        Command::Claimant(queue, ClaimantChange::End(ClaimToken(1))),
        Command::Claimant(queue, ClaimantChange::Window(300)),
        configure,
    ] {
        let mut out = Vec::new();
        match &expected {
            Command::Delete(queue) => encode_delete(*queue, &mut out),
            Command::Attach(queue) => encode_attach(*queue, &mut out),
            Command::PostponeExpiry(queue, millis) => {
                encode_postpone_expiry(*queue, *millis, &mut out)
            }
            Command::ForgetKey {
                queue,
                key,
                sequence,
            } => encode_forget_key(*queue, *key, *sequence, &mut out),
            Command::Claimant(queue, change) => encode_claimant(*queue, *change, &mut out),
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
    for version in [MACHINE_VERSION - 1, MACHINE_VERSION + 1] {
        let mut other = header.encode();
        other[4..6].copy_from_slice(&version.to_le_bytes());
        assert_eq!(
            EntryHeader::decode(&mut &other[..]),
            Err(EntryError::Version(version))
        );
    }
}

#[test]
fn version_error_names_the_right_binary() {
    let version_error = |version| std::format!("{}", EntryError::Version(version));
    let versions = |version| {
        std::format!("entry has machine version {version}, this binary applies {MACHINE_VERSION}")
    };
    let older = MACHINE_VERSION - 1;
    let newer = MACHINE_VERSION + 1;
    assert_eq!(
        version_error(older),
        versions(older) + "; run the older warren that wrote it"
    );
    assert_eq!(
        version_error(newer),
        versions(newer) + "; run a newer warren"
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
    let first = publish(&[7, 9], b"one");
    let second = publish(&[7], b"two");
    let references = [(7, 5), (9, u64::MAX), (7, 6)].map(|(queue, sequence)| Reference {
        queue: QueueId(queue),
        sequence,
    });
    let moved = [
        (&references[..2], &first[..]),
        (&references[2..], &second[..]),
    ];
    let moved = moved.map(|(references, command)| MovedMessage {
        references,
        from: location(1, 0, command.len()).into(),
        command,
    });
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
        extensions: Extensions::new(&[7, 1, 8]),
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

const ARRIVAL_MS: u64 = 1_800_000_000_000;

fn location(segment: u32, offset: u32, len: usize) -> Location {
    Location {
        segment,
        offset,
        len: len as u32,
    }
}

fn logged(queues: &[u32], body: &[u8]) -> Vec<u8> {
    let mut command = publish(queues, body);
    add_checksum(&mut command, 0);
    command
}

/// Returns `commands` with their locations, as the log writes them in an entry at offset 4,136 of segment 5.
fn placed(commands: &[Vec<u8>]) -> Vec<(Location, Bytes)> {
    let header = EntryHeader {
        commands: commands.len() as u32 + 1,
        epoch_start: false,
        now_ms: ARRIVAL_MS,
        epoch: 1,
    };
    let mut create = Vec::new();
    encode_create(QueueId(1), &mut create);
    let mut from = ENTRY_HEADER_LEN + create.len();
    let mut entry = Entry::new(header);
    entry.push(create.into(), 1, Vec::new());
    entry.push(commands.concat().into(), commands.len() as u32, Vec::new());
    let entry = entry.seal();
    let len = entry.len();
    let entry = Bytes::from(entry.place(location(5, 4_136, len)).concat());
    assert_eq!(entry.len(), len);
    assert_eq!(EntryHeader::decode(&mut &entry[..]), Ok(header));
    let mut placed = Vec::new();
    for command in commands {
        let at = location(5, 4_136 + from as u32, command.len());
        placed.push((at, entry.slice(from..from + command.len())));
        from += command.len();
    }
    placed
}

/// Moves a command that was read at `from` to a compaction record in `segment`.
fn compacted(from: Location, command: &[u8], segment: u32) -> (Location, Bytes) {
    let references = [1, 2].map(|queue| Reference {
        queue: QueueId(queue),
        sequence: 0,
    });
    let moved = MovedMessage {
        references: &references,
        from: from.into(),
        command,
    };
    let mut payload = Vec::new();
    encode_compaction([moved].into_iter(), &mut payload);
    let at = location(segment, 8_000, payload.len());
    let payload = Bytes::from(place_compaction(&[payload.into()], at).concat());
    let start = payload.len() - command.len();
    let at = location(segment, 8_000 + start as u32, command.len());
    (at, payload.slice(start..))
}

#[test]
fn small_message_needs_22_bytes_in_the_log_besides_its_content() {
    assert_eq!(logged(&[1], b"body").len(), b"exkHDRbody".len() + 22);
}

#[test]
fn publish_has_any_number_of_queues() {
    for count in [0, 127, 128, 20_000] {
        let queues: Vec<u32> = (0..count).collect();
        let command = logged(&queues, b"body");
        let publish = Publish::decode(&command).expect("a publish");
        assert!(publish.queues().map(|queue| queue.0).eq(queues));
        assert_eq!(publish.len(), command.len());
    }
}

#[test]
fn logged_messages_of_all_sizes_have_their_time_of_arrival_also_after_compactions() {
    let bodies = [0, 10, 4_000, 5_000, 100_000, 10].map(|len| vec![7; len]);
    let commands = bodies.each_ref().map(|body| logged(&[1], body));
    for ((mut at, mut command), body) in placed(&commands).into_iter().zip(bodies) {
        for next_segment in 6..9 {
            let message = Message::from_log(&command, at).expect("intact");
            assert_eq!(message.body(), body);
            let publish = Publish::decode(&command).expect("a publish");
            assert_eq!(publish.arrival_ms(), ARRIVAL_MS);
            (at, command) = compacted(at, &command, next_segment);
        }
    }
}

#[test]
fn logged_message_is_corrupt_at_any_other_place_also_after_a_compaction() {
    let (at, command) = placed(&[logged(&[1], b"body")]).remove(0);
    for segment in 0..40 {
        for sectors in 0..40 {
            let other = location(segment, at.offset % 512 + 512 * sectors, command.len());
            let expected = if other == at {
                Ok(())
            } else {
                Err(EntryError::Checksum)
            };
            assert_eq!(Message::from_log(&command, other).map(drop), expected);
            let (moved_to, moved) = compacted(other, &command, 50);
            assert_eq!(Message::from_log(&moved, moved_to).map(drop), expected);
        }
    }
}

#[test]
fn each_bit_of_a_logged_message_is_checked() {
    let (at, command) = placed(&[logged(&[1], b"body")]).remove(0);
    for bit in 0..8 * command.len() {
        let mut changed = command.to_vec();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(Message::from_log(&changed.into(), at).is_err(), "bit {bit}");
    }
}

#[test]
fn message_that_changes_before_the_log_writes_it_is_corrupt() {
    let mut changed = logged(&[1], b"body");
    changed[20] ^= 1;
    for (at, command) in placed(&[changed, publish(&[1], b"no checksum")]) {
        assert_eq!(Message::from_log(&command, at), Err(EntryError::Checksum));
    }
}

#[test]
fn message_has_its_extensions_beside_its_other_parts() {
    let extensions = [
        Extension {
            tag: Extension::MQTT_PROPERTIES,
            value: &[0xff; 300],
        },
        Extension {
            tag: u64::MAX,
            value: b"",
        },
    ];
    let mut encoded = Vec::new();
    for extension in extensions {
        extension.encode(&mut encoded);
    }
    let head = PublishHead {
        exchange_len: 2,
        routing_key_len: 1,
        header_len: 3,
        body_len: 4,
        attributes: Attributes {
            extensions: Extensions::new(&encoded),
            ..Attributes::default()
        },
    };
    let mut command = Vec::new();
    head.encode([QueueId(1)].into_iter(), &mut command);
    command.extend_from_slice(b"exkHDRbody");
    add_checksum(&mut command, 0);
    let (at, command) = placed(&[command]).remove(0);
    let message = Message::from_log(&command, at).expect("intact");
    assert!(message.extensions().list().eq(extensions));
    assert_eq!(message.exchange(), "ex");
    assert_eq!(message.routing_key(), b"k");
    assert_eq!(message.header(), b"HDR");
    assert_eq!(message.body(), b"body");
}

#[test]
fn link_round_trips_and_is_no_message() {
    let link = Link {
        stored: location(3, 5_000, (128 << 20) + 40),
        body_len: 128 << 20,
        attributes: Attributes {
            priority: Some(3),
            ..Attributes::default()
        },
    };
    let mut command = Vec::new();
    link.encode([QueueId(7), QueueId(9)].into_iter(), &mut command);
    let (at, command) = placed(&[command]).remove(0);
    let publish = Publish::decode(&command).expect("a link");
    assert_eq!(publish.check_at(at), Ok(()));
    assert_eq!(publish.link(), Some(link.stored));
    assert_eq!(publish.attributes(), link.attributes);
    assert_eq!(Message::from_log(&command, at), Err(EntryError::Message));
    for cut in 0..command.len() {
        assert!(Publish::decode(&command[..cut]).is_err(), "cut at {cut}");
    }
}
