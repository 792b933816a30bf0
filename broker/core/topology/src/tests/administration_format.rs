//! The encoding of users, virtual hosts, permissions and policies in the log.

use alloc::vec;

use super::*;

/// Existing data directories contain these bytes, so they must never change.
#[test]
fn administration_log_format_is_stable() {
    let check = |change, expected: &[u8]| assert_encoding(Change::Administration(change), expected);
    let name = |name: &str| Arc::<str>::from(name);
    check(
        AdministrationChange::PutVhost(Arc::new(VhostRecord {
            name: name("v"),
            description: name("d"),
            tags: vec![name("t")],
            default_queue_type: Some(name("quorum")),
            protected: false,
            limits: VhostLimits {
                max_connections: Some(2),
                ..VhostLimits::default()
            },
        })),
        b"\x08\x01v\x01\x00\x00\x00d\x01\x01t\x01\x06quorum\x01\x02\x00\x00\x00\x00",
    );
    let bare = |protected| VhostRecord {
        name: name("v"),
        description: name(""),
        tags: Vec::new(),
        default_queue_type: None,
        protected,
        limits: VhostLimits::default(),
    };
    check(
        AdministrationChange::PutVhost(Arc::new(bare(false))),
        b"\x08\x01v\x00\x00\x00\x00\x00\x00\x00\x00",
    );
    check(
        AdministrationChange::PutVhost(Arc::new(bare(true))),
        b"\x08\x01v\x00\x00\x00\x00\x00\x02\x00\x00",
    );
    check(
        AdministrationChange::PutVhost(Arc::new(VhostRecord {
            limits: VhostLimits::from_values([None, None, Some(1 << 32), None]),
            ..bare(false)
        })),
        b"\x08\x01v\x00\x00\x00\x00\x00\x04\x00\x00\x01\x00\x00\x00\x00\x01\x00\x00\x00\x00",
    );
    let unknown = Change::decode(b"\x08\x01v\x00\x00\x00\x00\x00\x08\x00\x00");
    assert_eq!(unknown, Err(ChangeError::UnknownCode(8)));
    check(
        AdministrationChange::DeleteVhost { name: name("v") },
        b"\x09\x01v",
    );
    let limits = UserLimits {
        max_connections: None,
        max_channels: Some(3),
    };
    let user = |password| UserRecord {
        name: name("u"),
        password,
        previous: None,
        tags: Vec::new(),
        limits,
    };
    let password = PasswordHash {
        algorithm: HashingAlgorithm::Sha512,
        bytes: Bytes::from_static(b"saltdigest"),
    };
    check(
        AdministrationChange::PutUser(Arc::new(user(Some(password)))),
        b"\x0a\x01u\x00\x00\x01\x03\x00\x00\x00\x02\x0a\x00\x00\x00saltdigest\x00",
    );
    let password = PasswordHash {
        algorithm: HashingAlgorithm::Argon2id,
        bytes: Bytes::from_static(b"saltdigest"),
    };
    let hash = PasswordHash {
        algorithm: HashingAlgorithm::Sha256,
        bytes: Bytes::from_static(b"before"),
    };
    let previous = Some(PreviousPassword {
        hash,
        until_ms: 0x0102,
    });
    check(
        AdministrationChange::PutUser(Arc::new(UserRecord { previous, ..user(Some(password)) })),
        b"\x0a\x01u\x00\x00\x01\x03\x00\x00\x00\x03\x0a\x00\x00\x00saltdigest\x01\x06\x00\x00\x00before\x02\x01\x00\x00\x00\x00\x00\x00",
    );
    check(
        AdministrationChange::PutUser(Arc::new(user(None))),
        b"\x0a\x01u\x00\x00\x01\x03\x00\x00\x00\x00\x00",
    );
    check(
        AdministrationChange::DeleteUser { name: name("u") },
        b"\x0b\x01u",
    );
    let pattern = |text| Pattern::of_permission(text).expect("a pattern");
    check(
        AdministrationChange::PutPermissions(Arc::new(PermissionsRecord {
            user: name("u"),
            vhost: name("v"),
            configure: pattern("c"),
            write: pattern(""),
            read: pattern("r"),
        })),
        b"\x0c\x01u\x01v\x01\x00\x00\x00c\x00\x00\x00\x00\x01\x00\x00\x00r",
    );
    check(
        AdministrationChange::DeletePermissions {
            user: name("u"),
            vhost: name("v"),
        },
        b"\x0d\x01u\x01v",
    );
    let topic = |text| Pattern::of_topic(text, &name("u"), &name("v")).expect("a pattern");
    check(
        AdministrationChange::PutTopicPermissions(Arc::new(TopicPermissionsRecord {
            user: name("u"),
            vhost: name("v"),
            exchange: name("x"),
            write: topic("w"),
            read: topic("r"),
        })),
        b"\x0e\x01u\x01v\x01x\x01\x00\x00\x00w\x01\x00\x00\x00r",
    );
    check(
        AdministrationChange::DeleteTopicPermissions {
            user: name("u"),
            vhost: name("v"),
            exchange: name("x"),
        },
        b"\x0f\x01u\x01v\x01x",
    );
    check(
        AdministrationChange::PutPolicy(Arc::new(Policy {
            vhost: name("v"),
            name: name("p"),
            operator: true,
            pattern: Pattern::of_policy("q").expect("a pattern"),
            apply_to: ApplyTo::Streams,
            priority: -1,
            definition: Bytes::from_static(b"\x01nV"),
        })),
        b"\x10\x01v\x01p\x01\x01\x00\x00\x00q\x04\xff\xff\xff\xff\xff\xff\xff\xff\x03\x00\x00\x00\x01nV",
    );
    check(
        AdministrationChange::DeletePolicy {
            vhost: name("v"),
            name: name("p"),
            operator: false,
        },
        b"\x11\x01v\x01p\x00",
    );
}

#[test]
fn parameter_and_migration_format_is_stable() {
    let check = |change, expected: &[u8]| assert_encoding(Change::Administration(change), expected);
    let name = |name: &str| Arc::<str>::from(name);
    check(
        AdministrationChange::PutGlobalParameter {
            name: name("p"),
            value: name("1"),
        },
        b"\x13\x01p\x01\x00\x00\x001",
    );
    check(
        AdministrationChange::DeleteGlobalParameter { name: name("p") },
        b"\x14\x01p",
    );
    check(
        AdministrationChange::PutShovel(Arc::new(Shovel {
            vhost: name("v"),
            name: name("s"),
            user: Some(name("u")),
            definition: SecretJson(name("{}")),
        })),
        b"\x16\x01v\x01s\x01u\x02\x00\x00\x00{}",
    );
    check(
        AdministrationChange::DeleteShovel {
            vhost: name("v"),
            name: name("s"),
        },
        b"\x17\x01v\x01s",
    );
    check(AdministrationChange::SetMigration(None), b"\x18");
    for (stage, code) in [
        (MigrationStage::Closed, 0),
        (MigrationStage::Filling, 1),
        (MigrationStage::Open, 2),
    ] {
        let record = MigrationRecord {
            state: SecretJson(name("{}")),
            vhosts: [name("v")].into(),
            stage,
        };
        let expected = [
            &b"\x1a\x02\x00\x00\x00{}"[..],
            &[code],
            b"\x01\x00\x00\x00\x01v",
        ];
        check(
            AdministrationChange::SetMigration(Some(Arc::new(record))),
            &expected.concat(),
        );
    }
}

/// The log stores these by their position in the list.
#[test]
fn numbers_of_exchange_types_and_policy_targets_are_stable() {
    assert_eq!(
        ExchangeKind::ALL.map(ExchangeKind::name).join(" "),
        "direct fanout topic headers x-consistent-hash x-modulus-hash x-random x-local-random x-federation-upstream"
    );
    assert_eq!(
        ApplyTo::ALL.map(ApplyTo::name).join(" "),
        "all queues classic_queues quorum_queues streams exchanges"
    );
}
