//! Log and snapshots of the topology.

use alloc::format;

use proptest::prelude::*;

use super::*;

/// Generates requests with few names, so that they often concern the same objects.
fn action() -> impl Strategy<Value = (ConnectionId, Action)> {
    let name = || prop::sample::select(&["a", "b", "c", "amq.topic"][..]);
    let key = || prop::sample::select(&["", "k", "k.l", "#.k", "*"][..]);
    let flags = || (any::<bool>(), any::<bool>(), any::<bool>());
    let arguments = || {
        prop::option::of(0..3_i32)
            .prop_map(|n| n.map_or_else(Bytes::new, |n| table(|table| _ = table.put("n", n))))
    };
    let bind = move || {
        (name(), name(), key(), arguments()).prop_map(|(source, destination, key, arguments)| {
            Bind {
                arguments,
                ..bind(source, destination, key)
            }
        })
    };
    let kind = prop::sample::select(&["direct", "fanout", "topic", "headers"][..]);
    let action = prop_oneof![
        1 => (name(), kind, flags(), arguments()).prop_map(|(name, kind, (durable, auto_delete, internal), arguments)| {
            declare_exchange(name, kind, |declaration| {
                declaration.durable = durable;
                declaration.auto_delete = auto_delete;
                declaration.internal = internal;
                declaration.arguments = arguments;
            })
        }),
        1 => (name(), any::<bool>()).prop_map(|(name, if_unused)| Action::DeleteExchange { name: name.to_string(), if_unused }),
        1 => (name(), flags(), arguments()).prop_map(|(name, (durable, auto_delete, exclusive), arguments)| {
            declare_queue(name, |declaration| {
                declaration.durable = durable;
                declaration.auto_delete = auto_delete;
                declaration.exclusive = exclusive;
                declaration.arguments = arguments;
            })
        }),
        4 => bind().prop_map(Action::BindQueue),
        2 => bind().prop_map(Action::BindExchange),
        1 => bind().prop_map(Action::UnbindQueue),
        1 => bind().prop_map(Action::UnbindExchange),
        1 => Just(Action::ReleaseConnection),
    ];
    ((1..3_u64).prop_map(ConnectionId), action)
}

/// Generates requests, and removals of the n-th queue.
fn steps() -> impl Strategy<Value = Vec<Result<(ConnectionId, Action), usize>>> {
    let step = prop_oneof![6 => action().prop_map(Ok), 1 => (0..4_usize).prop_map(Err)];
    prop::collection::vec(step, 0..60)
}

fn logged(topology: &Topology) -> Vec<String> {
    topology
        .logged_changes()
        .map(|change| format!("{change:?}"))
        .collect()
}

fn replayed(parts: &[&[u8]]) -> Fixture {
    let mut fixture = Fixture::new();
    parts
        .iter()
        .for_each(|bytes| fixture.topology.replay(bytes).unwrap());
    assert_consistent(&fixture);
    fixture
}

fn assert_consistent(fixture: &Fixture) {
    let bindings: Vec<_> = fixture.vhost().bindings().collect();
    assert_eq!(bindings.len(), fixture.vhost().binding_count());
    for record in fixture.vhost().exchanges() {
        let exchange = fixture.vhost().exchange_table(&record.name).unwrap();
        let mut held = 0;
        exchange.for_each_binding(|binding| {
            held += 1;
            assert!(bindings.contains(&binding.record(fixture.vhost().name())));
        });
        assert_eq!(held, exchange.bindings);
    }
    let by_id: Vec<_> = fixture.topology.queues().map(|queue| queue.id).collect();
    assert_eq!(by_id.len(), fixture.vhost().queue_count());
    let loads: u32 = fixture.topology.loads.iter().sum();
    assert_eq!(usize::try_from(loads).unwrap(), by_id.len());
}

proptest! {
    #[test]
    fn replay_restores_the_logged_topology(
        steps in steps(), (snapshot_at, log_from) in (0..60_usize, 0..60_usize),
    ) {
        let mut fixture = Fixture::new();
        let mut log = Vec::new();
        let mut snapshot = (fixture.topology.snapshot(), 0);
        let mut from = 0;
        for (index, step) in steps.into_iter().enumerate() {
            if index == snapshot_at {
                snapshot = (fixture.topology.snapshot(), log.len());
            }
            if index == log_from {
                from = log.len();
            }
            let changes = match step {
                Ok((connection, action)) => fixture.prepare_as(connection, action).map_or_else(|_| Vec::new(), |prepared| prepared.changes),
                Err(nth) => fixture.topology.queues().nth(nth).map_or_else(Vec::new, |queue| fixture.topology.prepare_removal(queue.id)),
            };
            for change in changes {
                if change.is_logged() {
                    change.encode(&mut log);
                }
                fixture.topology.apply(&change);
            }
            assert_consistent(&fixture);
        }
        let (snapshot, at) = snapshot;
        let expected = fixture.topology.snapshot();
        let durable = |declaration: &mut QueueDeclaration| declaration.durable = true;
        // A snapshot may be newer than the position from which the log is replayed.
        for parts in [&[&log[..]][..], &[&snapshot, &log[at..]], &[&snapshot, &log[at.min(from)..]], &[&expected]] {
            let mut again = replayed(parts);
            prop_assert_eq!(logged(&again.topology), logged(&fixture.topology));
            prop_assert_eq!(again.topology.snapshot(), &expected[..]);
            let id = again.queue_with("next", durable).id;
            prop_assert_eq!(id, fixture.topology.free_queue_id(true).unwrap());
        }
    }

    #[test]
    fn arbitrary_bytes_do_not_panic_in_decoders(bytes in prop::collection::vec(any::<u8>(), 0..80), kind in 0..22_u8) {
        let mut bytes = bytes;
        bytes.insert(0, kind);
        if let Ok((change, size)) = Change::decode(&bytes) {
            let mut again = Vec::new();
            change.encode(&mut again);
            prop_assert_eq!(&again[..], &bytes[..size]);
            Fixture::new().topology.apply(&change);
        }
    }
}

/// Existing data directories contain these bytes, so they must never change.
#[test]
fn topology_log_format_is_stable() {
    let vhost: Arc<str> = Arc::from("/");
    let binding = |destination| BindingRecord {
        vhost: Arc::clone(&vhost),
        source: Arc::from("x"),
        destination,
        routing_key: Arc::from("k"),
        arguments: Bytes::from_static(b"\x01nV"),
        logged: true,
    };
    let exchange = ExchangeRecord {
        vhost: Arc::clone(&vhost),
        name: Arc::from("x"),
        delayed: false,
        kind: ExchangeKind::Topic,
        durable: true,
        auto_delete: false,
        internal: true,
        arguments: Bytes::new(),
    };
    let queue = QueueRecord {
        id: QueueId(0x0102),
        shard: ShardId(3),
        vhost: Arc::clone(&vhost),
        name: Arc::from("q"),
        durable: true,
        auto_delete: false,
        exclusive_owner: None,
        arguments: Bytes::from_static(b"\x01nV"),
    };
    let delete_exchange = Change::DeleteExchange {
        vhost: Arc::clone(&vhost),
        name: Arc::from("x"),
    };
    assert_encoding(
        Change::CreateExchange(Arc::new(exchange)),
        b"\x01\x01/\x01x\x02\x02\x00\x00\x00\x00",
    );
    assert_encoding(delete_exchange, b"\x02\x01/\x01x");
    let temporary = QueueRecord {
        auto_delete: true,
        ..queue.clone()
    };
    assert_encoding(
        Change::CreateQueue(Arc::new(temporary)),
        b"\x15\x02\x01\x00\x00\x03\x00\x01/\x01q\x03\x00\x00\x00\x01nV",
    );
    assert_encoding(
        Change::CreateQueue(Arc::new(queue)),
        b"\x03\x02\x01\x00\x00\x03\x00\x01/\x01q\x03\x00\x00\x00\x01nV",
    );
    assert_encoding(
        Change::DeleteQueue {
            id: QueueId(7),
            logged: true,
        },
        b"\x04\x07\x00\x00\x00",
    );
    assert_encoding(
        Change::Bind(binding(Destination::Queue(QueueId(7)))),
        b"\x05\x01/\x01x\x00\x07\x00\x00\x00\x01k\x03\x00\x00\x00\x01nV",
    );
    assert_encoding(
        Change::Unbind(binding(Destination::Exchange(Arc::from("y")))),
        b"\x06\x01/\x01x\x01\x01y\x01k\x03\x00\x00\x00\x01nV",
    );
    assert_encoding(Change::QueueIds { next: 9 }, b"\x07\x09\x00\x00\x00");
    assert_encoding(
        Change::PauseQueue {
            id: QueueId(7),
            paused: true,
            logged: true,
        },
        b"\x12\x07\x00\x00\x00\x01",
    );
}

#[test]
fn invalid_changes_are_errors() {
    assert_eq!(Change::decode(b""), Err(ChangeError::Truncated));
    assert_eq!(Change::decode(b"\x00"), Err(ChangeError::UnknownKind(0)));
    assert_eq!(Change::decode(b"\x1b"), Err(ChangeError::UnknownKind(27)));
    assert_eq!(
        Change::decode(b"\x02\x01\xff\x01x"),
        Err(ChangeError::NotUtf8)
    );
    assert_eq!(
        Change::decode(b"\x01\x01/\x01x\x09\x00\x00\x00\x00\x00"),
        Err(ChangeError::UnknownCode(9))
    );
    assert_eq!(
        Change::decode(b"\x01\x01/\x01x\x00\x10\x00\x00\x00\x00"),
        Err(ChangeError::UnknownCode(16))
    );
    assert_eq!(
        Change::decode(b"\x05\x01/\x01x\x02"),
        Err(ChangeError::UnknownCode(2))
    );
}

#[test]
fn snapshot_contains_exactly_the_logged_objects() {
    let mut fixture = Fixture::new();
    let empty = fixture.topology.snapshot();
    assert_eq!(empty, b"\x07\x01\x00\x00\x00");
    fixture.queue("transient");
    fixture.queue_with("exclusive", |declaration| {
        declaration.durable = true;
        declaration.exclusive = true;
    });
    fixture.bind("amq.fanout", "transient", "");
    fixture.bind("amq.fanout", "exclusive", "");
    assert_eq!(fixture.topology.snapshot(), empty);
    let kept = fixture.queue_with("kept", |declaration| {
        declaration.durable = true;
        declaration.auto_delete = true;
    });
    fixture.bind("amq.fanout", "kept", "");
    let again = replayed(&[&fixture.topology.snapshot()]);
    assert_eq!(again.topology.queues().collect::<Vec<_>>(), [&kept]);
    assert_eq!(again.route("amq.fanout", ""), ["kept"]);
    assert_eq!(again.vhost().binding_count(), 1);
}

#[test]
fn exchange_that_is_not_durable_survives_a_restart_with_its_bindings() {
    let mut fixture = Fixture::new();
    fixture.exchange("events", "fanout");
    fixture.queue_with("kept", |declaration| declaration.durable = true);
    fixture.bind("events", "kept", "");
    let again = replayed(&[&fixture.topology.snapshot()]);
    assert_eq!(again.route("events", ""), ["kept"]);
    assert!(!again.vhost().exchange("events").unwrap().durable);
}

#[test]
fn decoding_errors_describe_the_invalid_bytes() {
    let mut fixture = Fixture::new();
    fixture.queue_with("q", |declaration| declaration.durable = true);
    let mut bytes = fixture.topology.snapshot();
    bytes.push(99);
    assert_eq!(
        Fixture::new().topology.replay(&bytes),
        Err(ChangeError::UnknownKind(99))
    );
}

#[test]
fn snapshot_contains_global_parameters_and_pauses_of_logged_queues() {
    let mut fixture = Fixture::new();
    let kept = fixture
        .queue_with("kept", |declaration| declaration.durable = true)
        .id;
    let transient = fixture.queue("transient").id;
    let empty = fixture.topology.snapshot();
    for name in ["kept", "transient"] {
        fixture.administer(
            "/",
            Administration::PauseQueue {
                name: name.to_string(),
                paused: true,
            },
        );
    }
    assert!(fixture.topology.is_paused(kept) && fixture.topology.is_paused(transient));
    let restarted = replayed(&[&fixture.topology.snapshot()]).topology;
    assert!(restarted.is_paused(kept) && !restarted.is_paused(transient));
    assert!(
        restarted
            .settings(restarted.queue_by_id(kept).expect("the queue exists"))
            .paused
    );
    for name in ["kept", "transient"] {
        fixture.administer(
            "/",
            Administration::PauseQueue {
                name: name.to_string(),
                paused: false,
            },
        );
    }
    assert_eq!(fixture.topology.snapshot(), empty);
    let name = String::from("name");
    let value = String::from("[1]");
    fixture.administer(
        "/",
        Administration::PutGlobalParameter {
            name: name.clone(),
            value,
        },
    );
    let restarted = replayed(&[&fixture.topology.snapshot()]).topology;
    let parameters: Vec<_> = restarted
        .global_parameters()
        .map(|(name, value)| (&**name, &**value))
        .collect();
    assert_eq!(parameters, [("name", "[1]")]);
    fixture.administer("/", Administration::DeleteGlobalParameter { name });
    assert_eq!(fixture.topology.snapshot(), empty);
}

#[test]
fn snapshot_keeps_the_ids_of_deleted_queues() {
    let mut fixture = Fixture::new();
    let durable = |declaration: &mut QueueDeclaration| declaration.durable = true;
    let id = fixture.queue_with("q", durable).id;
    fixture
        .topology
        .prepare_removal(id)
        .iter()
        .for_each(|change| fixture.topology.apply(change));
    let mut restarted = replayed(&[&fixture.topology.snapshot()]);
    assert_eq!(restarted.queue_with("q", durable).id, QueueId(id.0 + 1));
}

#[test]
fn queue_of_an_unused_shard_is_kept() {
    let mut fixture = Fixture::new();
    let mut record =
        QueueRecord::clone(&fixture.queue_with("q", |declaration| declaration.durable = true));
    record.shard = ShardId(40);
    let mut smaller = Fixture::new();
    smaller
        .topology
        .apply(&Change::CreateQueue(Arc::new(record)));
    assert_eq!(smaller.topology.queue("/", "q").unwrap().shard, ShardId(40));
    smaller.topology.apply(&Change::DeleteQueue {
        id: QueueId(1),
        logged: true,
    });
    assert!(smaller.topology.queue("/", "q").is_none());
}

#[test]
fn only_pause_changes_reconfigure_paused_queues() {
    let mut fixture = Fixture::new();
    let paused = fixture.queue("paused");
    let other = fixture.queue("other");
    let pause = |paused| Administration::PauseQueue {
        name: String::from("paused"),
        paused,
    };
    let before = fixture.topology.clone();
    fixture.administer("/", pause(true));
    let toggled = fixture.topology.queues_toggled_since(&before);
    assert_eq!(
        toggled.iter().map(|queue| queue.id).collect::<Vec<_>>(),
        [paused.id]
    );
    // A different set of paused queues causes a comparison of all its members.
    let before = fixture.topology.clone();
    fixture.queue("third");
    fixture.topology.apply(&Change::DeleteQueue {
        id: other.id,
        logged: false,
    });
    assert!(Arc::ptr_eq(&fixture.topology.paused, &before.paused));
    fixture.administer("/", pause(false));
    let toggled = fixture.topology.queues_toggled_since(&before);
    assert_eq!(
        toggled.iter().map(|queue| queue.id).collect::<Vec<_>>(),
        [paused.id]
    );
}

#[test]
fn restored_queue_is_in_the_next_snapshot() {
    let mut fixture = Fixture::new();
    fixture
        .topology
        .restore_queue(QueueId(7), ShardId(2), QueueKind::Stream);
    assert_consistent(&fixture);
    let again = replayed(&[&fixture.topology.snapshot()]);
    let queue = again.vhost().queue("recovered-7").unwrap();
    assert_eq!((queue.id, queue.shard), (QueueId(7), ShardId(2)));
    assert_eq!(
        queue.arguments,
        table(|table| _ = table.put("x-queue-type", "stream"))
    );
    assert_eq!(again.topology.free_queue_id(true), Some(QueueId(8)));
}

#[test]
fn queue_without_a_declaration_is_restored_although_the_default_vhost_was_deleted() {
    let mut topology = Fixture::new().topology;
    topology.remove_vhost(&Arc::from("/"));
    topology.restore_queue(QueueId(7), ShardId(2), QueueKind::Classic);
    let again = replayed(&[&topology.snapshot()]);
    assert!(again.vhost().queue("recovered-7").is_some());
}
