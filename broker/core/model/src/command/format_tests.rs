//! The exact bytes of entries, commands and queue settings. Existing logs contain them, so they must never change.

use alloc::string::String;
use alloc::{format, vec};

use bytes::Bytes;

use super::*;
use crate::location::Location;
use crate::queue_settings::{
    Backoff, DeadLettering, Deduplication, KeySource, Limits, Overflow, QueueKind, Rate,
    RetryDelay, RetryType,
};

const QUEUE: QueueId = QueueId(0x0102);

const NUMBER: PublishNumber = PublishNumber {
    publisher: 0x0a0b,
    number: 3,
};

/// Compares `bytes` with `expected`, which is hexadecimal with any whitespace.
#[track_caller]
fn assert_hex(bytes: &[u8], expected: &str) {
    let actual: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(actual, expected.split_whitespace().collect::<String>());
}

/// Checks that `command` encodes to `expected`, and decodes again.
#[track_caller]
fn assert_command(command: Command<'_>, expected: &str) {
    let mut bytes = Vec::new();
    let out = &mut bytes;
    // A new kind of command doesn't compile here until it has an arm. Give it a sample too.
    match &command {
        Command::Publish(_) => unreachable!("publishes have their own test"),
        Command::Settle { queue, ranges } => encode_settle(*queue, ranges, out),
        Command::Create(queue) => encode_create(*queue, out),
        Command::Delete(queue) => encode_delete(*queue, out),
        Command::Attach(queue) => encode_attach(*queue, out),
        Command::Failed { queue, ranges } => encode_failed(*queue, ranges, out),
        Command::Configure(queue, settings) => encode_configure(*queue, settings, out),
        Command::ForgetKey {
            queue,
            key,
            sequence,
        } => encode_forget_key(*queue, *key, *sequence, out),
        Command::Refuse(number) => encode_refuse(*number, out),
        Command::Claimant(queue, change) => encode_claimant(*queue, *change, out),
        Command::PostponeExpiry(queue, millis) => encode_postpone_expiry(*queue, *millis, out),
    }
    assert_hex(&bytes, expected);
    assert_eq!(decode_command(&mut &bytes[..]), Ok(command));
}

#[test]
fn command_format_is_stable() {
    let queue = QUEUE;
    let range = |first, len| SequenceRange { first, len };
    let ranges = vec![range(3, 2), range(300, 1)];
    assert_command(
        Command::Settle { queue, ranges },
        "02 8202 02 03 02 a702 01",
    );
    assert_command(Command::Create(queue), "03 02010000");
    assert_command(Command::Delete(queue), "04 02010000");
    assert_command(Command::Attach(queue), "05 02010000");
    for (ready_at, expected) in [
        (0, "07 8202 01 03 02 04"),
        (300, "0a 8202 01 03 02 04 ac02"),
    ] {
        let ranges = vec![FailedRange {
            range: range(3, 2),
            count: 4,
            ready_at,
        }];
        assert_command(Command::Failed { queue, ranges }, expected);
    }
    for (sequence, encoded) in [(None, "00"), (Some(5), "06")] {
        let key = 0x0c0d;
        let expected = format!("08 02010000 0d0c000000000000 0000000000000000 {encoded}");
        assert_command(
            Command::ForgetKey {
                queue,
                key,
                sequence,
            },
            &expected,
        );
    }
    assert_command(
        Command::Refuse(NUMBER),
        "09 0b0a000000000000 0000000000000000 0300000000000000",
    );
    let token = ClaimToken(7);
    let predecessor = Predecessor {
        token: ClaimToken(5),
        below: 9,
    };
    for (change, expected) in [
        (
            ClaimantChange::Begin(token, None),
            "0b 02010000 0700000000000000",
        ),
        (ClaimantChange::End(token), "0c 02010000 0700000000000000"),
        (ClaimantChange::Window(9), "0d 02010000 0900000000000000"),
        (
            ClaimantChange::Begin(token, Some(predecessor)),
            "0e 02010000 0700000000000000 0500000000000000 0900000000000000",
        ),
    ] {
        assert_command(Command::Claimant(queue, change), expected);
    }
    assert_command(Command::PostponeExpiry(queue, 300), "0f 02010000 ac02");
}

#[test]
fn queue_settings_format_is_stable() {
    // Without `..`, a new setting doesn't compile until it is listed here.
    let settings = QueueSettings {
        logged: true,
        auto_delete: true,
        kind: QueueKind::Quorum,
        message_ttl: Some(0x0130),
        expires: Some(0x31),
        max_length: Some(0),
        max_length_bytes: Some(0x32),
        overflow: Overflow::RejectPublish,
        max_priority: 0x33,
        dead_lettering: DeadLettering::AtLeastOnce,
        delivery_limit: Some(0x34),
        has_explicit_delivery_limit: true,
        retry_delay: Some(RetryDelay {
            retry_type: RetryType::Failed,
            backoff: Backoff::Exponential,
            min_millis: 0x35,
            max_millis: 0x36,
        }),
        consumer_timeout: Some(0x37),
        single_active_consumer: true,
        deduplication: Some(Deduplication {
            cache_size: 0x38,
            cache_millis: Some(0x39),
        }),
        ordering_key: Some(KeySource::ROUTING_KEY),
        fairness_key: Some(KeySource::header("customer")),
        limits: Limits {
            max_unacked: Some(0x3a),
            max_rate: Rate::parse("90/s"),
        },
        key_limits: Limits {
            max_unacked: Some(0x3b),
            max_rate: Rate::parse("30/m"),
        },
        max_age: Some(0x3c),
        paused: true,
    };
    assert_command(
        Command::Configure(QUEUE, settings),
        "06 02010000 1b
         010101 020101 03023001 040131 0500 060132 070101 080133 090102 0a0134 0b0101 0c0135 0d0136 0e0137 0f0101 100138
         110139 12013c 130101 140101 150101 16086070fb775d31f6b7 17013a 180159 19013b 1a051d0000003b 1b0101",
    );
}

/// The log stores these by their position in the enum.
#[test]
fn numbers_of_setting_variants_are_stable() {
    use QueueKind::{Classic, Delayed, Quorum, Stream};
    assert_eq!(
        [Classic, Quorum, Stream, Delayed].map(|it| it as u8),
        [0, 1, 2, 3]
    );
    use Overflow::{DropHead, RejectPublish, RejectPublishDeadLetter};
    assert_eq!(
        [DropHead, RejectPublish, RejectPublishDeadLetter].map(|it| it as u8),
        [0, 1, 2]
    );
    use DeadLettering::{AtLeastOnce, AtMostOnce};
    assert_eq!(
        [DeadLettering::None, AtMostOnce, AtLeastOnce].map(|it| it as u8),
        [0, 1, 2]
    );
    use RetryType::{All, Failed, Returned};
    assert_eq!([All, Failed, Returned].map(|it| it as u8), [0, 1, 2]);
}

/// Returns a publish command with its checksum, as a session encodes it.
fn publish(queues: &[QueueId], attributes: Attributes<'_>) -> Vec<u8> {
    let head = PublishHead {
        exchange_len: 1,
        routing_key_len: 2,
        header_len: 3,
        body_len: 4,
        attributes,
    };
    let mut bytes = Vec::new();
    head.encode(queues.iter().copied(), &mut bytes);
    bytes.extend_from_slice(b"xkkHHHbody");
    add_checksum(&mut bytes, 0);
    bytes
}

#[test]
fn publish_format_is_stable() {
    let extensions = Extensions::REDELIVERED.with_failed_deliveries(2);
    let attributes = Attributes {
        expiration: Some(0x11),
        priority: Some(0x12),
        deduplication: Some(0x13),
        delay: Some(0x14),
        filter: Some(b"eu"),
        dead_letter: true,
        doublings: 0x15,
        number: Some(NUMBER),
        extensions: Extensions::new(&extensions),
    };
    assert_hex(
        &publish(&[QUEUE], attributes),
        "01 03 ff 01 02 03 04 01 02010000
         1100000000000000 12 1300000000000000 0000000000000000 1400000000000000 026575 15
         0b0a000000000000 0000000000000000 0300000000000000
         05 0400 050102
         78 6b6b 484848 626f6479 000000000000 738c03b6",
    );

    let none = Attributes::default();
    let flags = [
        Attributes {
            expiration: Some(1),
            ..none
        },
        Attributes {
            priority: Some(1),
            ..none
        },
        Attributes {
            deduplication: Some(1),
            ..none
        },
        Attributes {
            delay: Some(1),
            ..none
        },
        Attributes {
            filter: Some(b"f"),
            ..none
        },
        Attributes {
            dead_letter: true,
            ..none
        },
        Attributes {
            doublings: 1,
            ..none
        },
        Attributes {
            number: Some(NUMBER),
            ..none
        },
    ];
    assert_eq!(
        flags.map(|attribute| publish(&[], attribute)[2]),
        [1, 2, 4, 8, 16, 32, 64, 128]
    );
    assert_eq!(
        PublishNumber::publisher("/", 1 << 64 | 2),
        0xaf63_a24c_8601_89fe_0000_0000_0000_0003
    );
}

/// The checksums here depend on the location, the stamp and the time of arrival.
#[test]
fn entry_and_compaction_format_is_stable() {
    let place = |offset, len| {
        Location {
            segment: 7,
            offset,
            len,
        }
        .stamped(9)
    };
    let command = publish(&[], Attributes::default());
    let shared = SharedMessage::new(Bytes::from(command)).unwrap();
    let mut link = Vec::new();
    shared.encode_link(Attributes::default(), [QUEUE].into_iter(), &mut link);
    let mut entry = Entry::new(EntryHeader {
        commands: 0,
        epoch_start: true,
        now_ms: 0x0506,
        epoch: 8,
    });
    entry.push(Bytes::from(link), 1, vec![shared.clone()]);
    let entry = entry.seal();
    let bytes = entry.place(place(0x2000, entry.len() as u32)).concat();
    assert_hex(
        &bytes,
        "02000000 0a00 0100 0605000000000000 0800000000000000
         01 05 00 00 00 00 04 01 02010000 07000000 3a200000 1c000000 060500000000 3c7b5027
         01 01 00 01 02 03 04 00 78 6b6b 484848 626f6479 060500000000 17e536c0",
    );

    let moved = MovedMessage {
        references: &[Reference {
            queue: QUEUE,
            sequence: 3,
        }],
        from: place(0x203a, 28),
        command: &bytes[0x3a..],
    };
    let mut compaction = Vec::new();
    encode_compaction([moved].into_iter(), &mut compaction);
    let at = place(0x3000, compaction.len() as u32);
    assert_hex(
        &place_compaction(&[Bytes::from(compaction)], at).concat(),
        "01000000 01000000 02010000 0300000000000000
         01 01 00 01 02 03 04 00 78 6b6b 484848 626f6479 060500000000 ed1236c0",
    );
}
