//! Administration of virtual hosts, users and permissions, and its format in the log.

use alloc::format;
use alloc::vec;

use proptest::prelude::*;

use super::*;

fn hash(algorithm: HashingAlgorithm, bytes: usize) -> PasswordHash {
    PasswordHash {
        algorithm,
        bytes: Bytes::from(vec![7; bytes]),
    }
}

fn put_user(name: &str, password: Option<PasswordHash>) -> Action {
    put_user_until(name, password, None)
}

/// Creates a request that keeps the earlier password valid until `previous_until_ms`.
fn put_user_until(
    name: &str,
    password: Option<PasswordHash>,
    previous_until_ms: Option<u64>,
) -> Action {
    let name = name.to_string();
    Action::Administer(Administration::PutUser {
        name,
        password,
        previous_until_ms,
        tags: Vec::new(),
    })
}

fn put_vhost(description: &str, tags: &[&str], default_queue_type: Option<&str>) -> Action {
    Action::Administer(Administration::PutVhost {
        description: description.to_string(),
        tags: tags.iter().map(ToString::to_string).collect(),
        default_queue_type: default_queue_type.map(ToString::to_string),
    })
}

fn permissions(user: &str, configure: &str) -> Action {
    let [user, configure, write, read] = [user, configure, "", ""].map(ToString::to_string);
    Action::Administer(Administration::SetPermissions {
        user,
        configure,
        write,
        read,
    })
}

fn topic_permissions(user: &str, exchange: &str) -> Action {
    let [user, exchange, write, read] =
        [user, exchange, "^{username}", ".*"].map(ToString::to_string);
    Action::Administer(Administration::SetTopicPermissions {
        user,
        exchange,
        write,
        read,
    })
}

#[test]
fn administration_needs_the_administrator_tag() {
    let mut fixture = Fixture::new();
    let bob = fixture.put_user("bob", &["management"]);
    let root = fixture.put_user("root", &["administrator"]);
    let text = "user 'bob' does not have the tag 'administrator'";
    assert_channel_exception(
        fixture.prepare_in(&bob, "new", put_vhost("", &[], None)),
        403,
        text,
    );
    assert!(
        fixture
            .prepare_in(&root, "new", put_vhost("", &[], None))
            .is_ok()
    );
    let asked = policy("p", |policy| {
        policy.definition = table(|table| _ = table.put("max-length", 1))
    });
    let put = |operator| {
        Action::Administer(Administration::PutPolicy(PolicyDeclaration {
            operator,
            ..asked.clone()
        }))
    };
    let maker = fixture.put_user("maker", &["policymaker"]);
    let text = "user 'maker' does not have the tag 'policymaker' and permissions in vhost '/'";
    assert_channel_exception(fixture.prepare_in(&maker, "/", put(false)), 403, text);
    fixture.permit("maker", "", "", "");
    assert!(fixture.prepare_in(&maker, "/", put(false)).is_ok());
    assert!(fixture.prepare_in(&maker, "/", put(true)).is_err());
}

#[test]
fn protected_virtual_host_cannot_be_deleted() {
    let mut fixture = Fixture::new();
    fixture.execute_in("v", put_vhost("", &[], None));
    let protect = |protected| Action::Administer(Administration::ProtectVhost { protected });
    let delete = || Action::Administer(Administration::DeleteVhost { if_empty: false });
    fixture.execute_in("v", protect(true));
    fixture.execute_in("v", put_vhost("orders", &[], None));
    fixture.execute_in(
        "v",
        Action::Administer(Administration::SetVhostLimits(VhostLimits::default())),
    );
    let text = "Refusing to delete virtual host 'v' because it is protected from deletion";
    assert_channel_exception(fixture.prepare_in(&node(), "v", delete()), 406, text);
    assert!(fixture.topology.vhost("v").is_some());
    fixture.execute_in("v", protect(false));
    fixture.execute_in("v", delete());
    assert!(fixture.topology.vhost("v").is_none());
    assert!(
        fixture.prepare_in(&node(), "v", protect(true)).is_err(),
        "the virtual host does not exist"
    );
}

#[test]
fn virtual_host_is_deleted_with_its_objects() {
    let mut fixture = Fixture::new();
    fixture.execute_in("v", put_vhost("orders", &["a"], Some("quorum")));
    let record = fixture.topology.vhost("v").unwrap().record();
    assert_eq!((&*record.description, record.tags.len()), ("orders", 1));
    assert_eq!(record.default_queue_type.as_deref(), Some("quorum"));
    fixture.put_user("bob", &[]);
    fixture.execute_in("v", permissions("bob", ".*"));
    fixture.execute_in("v", topic_permissions("bob", "amq.topic"));
    fixture.execute_in("/", permissions("bob", ".*"));
    let durable = |declaration: &mut QueueDeclaration| declaration.durable = true;
    fixture.execute_in("v", declare_queue("kept", durable));
    fixture.execute_in("v", declare_queue("gone", |_| {}));
    fixture.execute_in("v", Action::BindQueue(bind("amq.fanout", "kept", "")));
    fixture.queue("other");
    let delete = |if_empty| Action::Administer(Administration::DeleteVhost { if_empty });
    let text = "virtual host 'v' has queues or delayed exchanges";
    assert_channel_exception(fixture.prepare_in(&node(), "v", delete(true)), 406, text);
    let deleted = fixture.execute_in("v", delete(false));
    let Outcome::Released(queues) = deleted.outcome else {
        panic!("{deleted:?}")
    };
    assert_eq!(
        queues.iter().map(|queue| &*queue.name).collect::<Vec<_>>(),
        ["kept", "gone"]
    );
    assert!(fixture.topology.vhost("v").is_none());
    assert_eq!(fixture.topology.queues().count(), 1);
    assert_eq!(fixture.topology.users.permission_count, 1);
    fixture.put_vhost("v");
    assert_eq!(fixture.topology.vhost("v").unwrap().queue_count(), 0);
    assert!(fixture.prepare_in(&node(), "v", delete(true)).is_ok());
    let bob = Identity::User(Arc::from("bob"));
    assert!(
        fixture
            .topology
            .may_open(&bob, "v", OpenConnections::default())
            .is_err()
    );
}

#[test]
fn unchanged_administration_is_not_logged() {
    let mut fixture = Fixture::new();
    let password = Some(hash(HashingAlgorithm::Sha256, 36));
    let definition = table(|table| _ = table.put("max-length", 1));
    let asked: Vec<_> = vec![
        put_vhost("d", &["a"], None),
        put_user("bob", password),
        Action::Administer(Administration::SetUserLimits {
            user: String::from("bob"),
            limits: UserLimits {
                max_connections: Some(1),
                max_channels: None,
            },
        }),
        permissions("bob", "a"),
        topic_permissions("bob", "x"),
        Action::Administer(Administration::PutPolicy(policy("p", |policy| {
            policy.definition = definition
        }))),
        Action::Administer(Administration::SetVhostLimits(VhostLimits {
            max_connections: Some(1),
            ..VhostLimits::default()
        })),
    ];
    for action in &asked {
        assert_eq!(
            fixture.execute_in("v", action.clone()).changes.len(),
            1,
            "{action:?}"
        );
    }
    for action in &asked {
        assert_eq!(
            fixture.execute_in("v", action.clone()).changes,
            [],
            "{action:?}"
        );
    }
    let absent = [
        Administration::DeleteUser {
            name: "x".repeat(300),
        },
        Administration::ClearPermissions {
            user: String::from("no"),
        },
        Administration::ClearTopicPermissions {
            user: String::from("bob"),
            exchange: String::from("no"),
        },
        Administration::DeletePolicy {
            operator: true,
            name: String::from("p"),
        },
    ];
    for asked in absent {
        assert_eq!(
            fixture.execute_in("v", Action::Administer(asked)).changes,
            []
        );
    }
    assert_eq!(
        fixture
            .execute_in(
                "no",
                Action::Administer(Administration::DeleteVhost { if_empty: false })
            )
            .changes,
        []
    );
    assert_eq!(
        fixture.topology.user("bob").unwrap().limits.max_connections,
        Some(1)
    );
    assert_eq!(
        fixture
            .topology
            .vhost("v")
            .unwrap()
            .record()
            .limits
            .max_connections,
        Some(1)
    );
}

#[test]
fn rehash_replaces_only_its_original() {
    let mut fixture = Fixture::new();
    let old = hash(HashingAlgorithm::Sha512, 68);
    let new = hash(HashingAlgorithm::Argon2id, 48);
    fixture.execute_in("v", put_user("bob", Some(old.clone())));
    let rehash = |user: &str, old: &PasswordHash, new: &PasswordHash| {
        let user = String::from(user);
        let old = old.clone();
        let new = new.clone();
        Action::Administer(Administration::RehashPassword { user, old, new })
    };
    assert_eq!(
        fixture.execute_in("v", rehash("bob", &new, &new)).changes,
        [],
        "the user has another hash"
    );
    assert_eq!(
        fixture.execute_in("v", rehash("carol", &old, &new)).changes,
        [],
        "there is no such user"
    );
    assert_eq!(
        fixture
            .execute_in("v", rehash("bob", &old, &new))
            .changes
            .len(),
        1
    );
    assert_eq!(
        fixture.topology.user("bob").unwrap().password.as_ref(),
        Some(&new)
    );
    assert_eq!(
        fixture.execute_in("v", rehash("bob", &old, &new)).changes,
        [],
        "the hash is already replaced"
    );
    let broken = hash(HashingAlgorithm::Argon2id, 36);
    let text = "password hash of user 'bob' has 36 bytes instead of 48 for warren_password_hashing_argon2id";
    assert_channel_exception(
        fixture.prepare_in(&node(), "v", rehash("bob", &new, &broken)),
        406,
        text,
    );
}

#[test]
fn previous_password_is_valid_until_its_expiry() {
    let mut fixture = Fixture::new();
    let [one, two, three] = [1, 2, 3].map(|byte| PasswordHash {
        bytes: vec![byte; 48].into(),
        ..hash(HashingAlgorithm::Argon2id, 48)
    });
    let mut put = |password: Option<&PasswordHash>, until: Option<u64>| {
        fixture.execute_in("v", put_user_until("bob", password.cloned(), until));
        fixture
            .topology
            .user("bob")
            .expect("the user exists")
            .as_ref()
            .clone()
    };
    let before = |hash: &PasswordHash, until_ms| {
        Some(PreviousPassword {
            hash: hash.clone(),
            until_ms,
        })
    };
    assert_eq!(
        put(Some(&one), Some(10)).previous,
        None,
        "no earlier password"
    );
    let bob = put(Some(&two), Some(20));
    assert_eq!(bob.previous, before(&one, 20));
    assert_eq!(
        (bob.previous_at(19), bob.previous_at(20)),
        (bob.previous.as_ref(), None)
    );
    assert_eq!(
        put(Some(&two), Some(30)).previous,
        before(&one, 20),
        "the password is the same"
    );
    assert_eq!(
        put(Some(&three), Some(40)).previous,
        before(&two, 40),
        "only the latest earlier password is kept"
    );
    assert_eq!(
        put(Some(&three), None).previous,
        None,
        "the earlier password is invalid immediately"
    );
    put(Some(&two), Some(50));
    assert_eq!(
        put(None, Some(60)).previous,
        None,
        "without a password, no earlier one remains"
    );
}

#[test]
fn invalid_administration_is_rejected_with_a_message() {
    let fixture = Fixture::new();
    let long = "x".repeat(256);
    for (action, text) in [
        (put_user("", None), "user name '' is empty"),
        (
            put_user("a\nb", None),
            "user name 'a\\nb' contains control characters",
        ),
        (
            put_user(&long, None),
            &format!("user name '{}' is longer than 255 bytes", &long[..64]),
        ),
        (
            put_user("bob", Some(hash(HashingAlgorithm::Sha512, 36))),
            "password hash of user 'bob' has 36 bytes instead of 68 for rabbit_password_hashing_sha512",
        ),
        (
            put_vhost("", &[], Some("mirrored")),
            "mirrored is not a valid queue type",
        ),
        (
            put_vhost(&"x".repeat(1_025), &[], None),
            "description of 1025 bytes is longer than 1024",
        ),
        (put_vhost("", &["t"; 65], None), "65 tags are more than 64"),
    ] {
        assert_channel_exception(fixture.prepare_in(&node(), "v", action), 406, text);
    }
    assert!(
        fixture
            .prepare_in(
                &node(),
                "v",
                put_vhost(&"x".repeat(1_024), &["t"; 64], None)
            )
            .is_ok()
    );
    assert_channel_exception(
        fixture.prepare_in(&node(), "/", permissions("no", "")),
        404,
        "no user 'no'",
    );
    let mut fixture = Fixture::new();
    fixture.put_user("bob", &[]);
    let text = "pattern '(?<=a)b' cannot be used: ";
    match fixture.prepare_in(&node(), "/", permissions("bob", "(?<=a)b")) {
        Err(Exception::Channel { text: said, .. }) => assert!(said.starts_with(text), "{said}"),
        other => panic!("{other:?}"),
    }
    assert!(
        fixture
            .prepare_in(&node(), "no", permissions("bob", ""))
            .is_err()
    );
}

#[test]
fn patterns_of_policies_cannot_use_all_memory() {
    let limits = TopologyLimits {
        memory_bytes: 1 << 20,
        ..TopologyLimits::default()
    };
    let mut fixture = Fixture::with_limits(limits);
    let put = |name: &str, pattern: &str| {
        let policy = policy(name, |policy| {
            policy.pattern = pattern.into();
            policy.definition = table(|table| _ = table.put("max-length", 5));
        });
        Action::Administer(Administration::PutPolicy(policy))
    };
    for number in 0..10 {
        fixture.execute_in("/", put(&format!("small-{number}"), "^orders[.]"));
    }
    let large = "(a|b|ab|ba){1,60}[^x]{1,60}c";
    let mut accepted = 0;
    while accepted < 20
        && let action = put(&format!("large-{accepted}"), large)
        && fixture.prepare_in(&node(), "/", action.clone()).is_ok()
    {
        fixture.execute_in("/", action);
        accepted += 1;
    }
    assert!((1..5).contains(&accepted), "{accepted} large patterns");
    fixture.execute_in("/", put("large-0", large));
}

#[test]
fn definitions_of_policies_cannot_use_all_memory() {
    let limits = TopologyLimits {
        memory_bytes: 1 << 20,
        ..TopologyLimits::default()
    };
    let mut fixture = Fixture::with_limits(limits);
    let nodes = "n".repeat(16_000);
    let mut accepted = 0;
    loop {
        let policy = policy(&format!("large-{accepted}"), |policy| {
            policy.definition = table(|table| _ = table.put("ha-params", nodes.as_str()));
        });
        let action = Action::Administer(Administration::PutPolicy(policy));
        if fixture.prepare_in(&node(), "/", action.clone()).is_err() {
            break;
        }
        fixture.execute_in("/", action);
        accepted += 1;
    }
    assert!((10..=32).contains(&accepted), "{accepted} policies");
}

#[test]
fn administration_objects_are_limited() {
    let limits = TopologyLimits {
        vhosts: 2,
        users: 1,
        permissions: 2,
        policies: 1,
        ..TopologyLimits::default()
    };
    let mut fixture = Fixture::with_limits(limits);
    let assert_limit = |fixture: &Fixture, vhost: &str, action: Action, text: &str| {
        assert_channel_exception(fixture.prepare_in(&node(), vhost, action), 406, text);
    };
    fixture.put_vhost("v");
    fixture.put_vhost("v");
    assert_limit(
        &fixture,
        "w",
        put_vhost("", &[], None),
        "vhost limit of 2 is reached",
    );
    fixture.put_user("bob", &[]);
    fixture.put_user("bob", &["tag"]);
    assert_limit(
        &fixture,
        "/",
        put_user("eve", None),
        "user limit of 1 is reached",
    );
    fixture.execute_in("/", permissions("bob", ""));
    fixture.execute_in("/", topic_permissions("bob", "x"));
    fixture.execute_in("/", permissions("bob", ".*"));
    fixture.execute_in("/", topic_permissions("bob", "x"));
    assert_limit(
        &fixture,
        "v",
        permissions("bob", ""),
        "permission limit of 2 is reached",
    );
    assert_limit(
        &fixture,
        "/",
        topic_permissions("bob", "y"),
        "permission limit of 2 is reached",
    );
    let define = |policy: &mut PolicyDeclaration| {
        policy.definition = table(|table| _ = table.put("max-length", 1))
    };
    fixture.put_policy("p", define);
    fixture.put_policy("p", define);
    let another = Action::Administer(Administration::PutPolicy(policy("q", define)));
    assert_limit(&fixture, "/", another, "policy limit of 1 is reached");
}

#[test]
fn password_hash_is_not_shown_by_debug() {
    assert_eq!(
        format!("{:?}", hash(HashingAlgorithm::Sha512, 68)),
        "PasswordHash { algorithm: Sha512, .. }"
    );
}

/// Generates requests for two virtual hosts and two users.
fn action() -> impl Strategy<Value = Action> {
    let name = || prop::sample::select(&["a", "b"][..]);
    let limit = || prop::option::of(0..3_u32);
    let define = |policy: &mut PolicyDeclaration| {
        policy.definition = table(|table| _ = table.put("max-length", 1))
    };
    let user = |user: &str| user.to_string();
    prop_oneof![
        2 => (name(), prop::option::of(Just("quorum"))).prop_map(|(text, kind)| put_vhost(text, &[text], kind)),
        1 => Just(Action::Administer(Administration::DeleteVhost { if_empty: false })),
        1 => (limit(), limit(), any::<[Option<u64>; 2]>()).prop_map(|(connections, queues, [stored, published])| {
            let values = [connections.map(u64::from), queues.map(u64::from), stored, published];
            Action::Administer(Administration::SetVhostLimits(VhostLimits::from_values(values)))
        }),
        2 => (name(), any::<bool>(), limit()).prop_map(|(name, with, until)| {
            let algorithm = if until == Some(0) { HashingAlgorithm::Sha256 } else { HashingAlgorithm::Sha512 };
            let bytes = algorithm.salt_bytes() + algorithm.digest_bytes();
            put_user_until(name, with.then(|| hash(algorithm, bytes)), until.map(u64::from))
        }),
        1 => name().prop_map(move |name| Action::Administer(Administration::DeleteUser { name: user(name) })),
        1 => (name(), limit()).prop_map(move |(name, max_channels)| {
            let limits = UserLimits { max_connections: None, max_channels };
            Action::Administer(Administration::SetUserLimits { user: user(name), limits })
        }),
        2 => (name(), name()).prop_map(|(name, pattern)| permissions(name, pattern)),
        1 => name().prop_map(move |name| Action::Administer(Administration::ClearPermissions { user: user(name) })),
        2 => (name(), name()).prop_map(|(name, exchange)| topic_permissions(name, exchange)),
        1 => (name(), name()).prop_map(move |(name, exchange)| {
            Action::Administer(Administration::ClearTopicPermissions { user: user(name), exchange: user(exchange) })
        }),
        2 => (name(), any::<bool>(), 0..2_i64).prop_map(move |(name, operator, priority)| {
            let policy = policy(name, define);
            Action::Administer(Administration::PutPolicy(PolicyDeclaration { operator, priority, ..policy }))
        }),
        1 => (name(), any::<bool>()).prop_map(move |(name, operator)| {
            Action::Administer(Administration::DeletePolicy { operator, name: user(name) })
        }),
        3 => (name(), any::<bool>()).prop_map(|(name, durable)| {
            declare_queue(name, |declaration| declaration.durable = durable)
        }),
        1 => name().prop_map(|name| declare_exchange(name, "topic", |declaration| declaration.durable = true)),
        1 => (name(), name()).prop_map(|(source, queue)| Action::BindQueue(bind(source, queue, "k"))),
    ]
}

fn logged(topology: &Topology) -> Vec<String> {
    topology
        .logged_changes()
        .map(|change| format!("{change:?}"))
        .collect()
}

fn assert_counts(topology: &Topology) {
    let rights = topology
        .users
        .iter()
        .map(|user| user.permissions.size() + user.topics.size())
        .sum::<usize>();
    assert_eq!(rights, topology.users.permission_count);
    let queues: usize = topology.vhosts().map(Vhost::queue_count).sum();
    assert_eq!(queues, topology.queues().count());
    assert_eq!(
        usize::try_from(topology.loads.iter().sum::<u32>()).unwrap(),
        queues
    );
}

proptest! {
    #[test]
    fn administration_replays_to_the_same_state(
        steps in prop::collection::vec((prop::sample::select(&["/", "v"][..]), action()), 0..80),
        (snapshot_at, log_from) in (0..80_usize, 0..80_usize),
    ) {
        let mut fixture = Fixture::new();
        let mut log = Vec::new();
        let mut from = 0;
        let mut snapshot = (fixture.topology.snapshot(), 0);
        for (index, (vhost, action)) in steps.into_iter().enumerate() {
            if index == snapshot_at {
                snapshot = (fixture.topology.snapshot(), log.len());
            }
            if index == log_from {
                from = log.len();
            }
            let Ok(prepared) = fixture.prepare_in(&node(), vhost, action) else { continue };
            for change in prepared.changes {
                if change.is_logged() {
                    change.encode(&mut log);
                }
                fixture.topology.apply(&change);
            }
            assert_counts(&fixture.topology);
        }
        let (snapshot, at) = snapshot;
        let expected = fixture.topology.snapshot();
        for parts in [&[&log[..]][..], &[&snapshot, &log[at..]], &[&snapshot, &log[at.min(from)..]], &[&expected]] {
            let mut again = Fixture::new();
            parts.iter().for_each(|bytes| again.topology.replay(bytes).unwrap());
            assert_counts(&again.topology);
            prop_assert_eq!(logged(&again.topology), logged(&fixture.topology));
            prop_assert_eq!(again.topology.snapshot(), &expected[..]);
        }
    }
}

/// Two requests can decide to store the user at the same time.
#[test]
fn built_in_user_is_stored_once() {
    let mut fixture = Fixture::new();
    let store = || Administration::StoreBuiltInUser {
        name: "guest".to_string(),
        password: hash(HashingAlgorithm::Argon2id, 48),
    };
    fixture.administer("/", store());
    assert!(fixture.topology.user("guest").is_some());
    let delete = Administration::DeleteUser {
        name: "guest".to_string(),
    };
    fixture.administer("/", delete);
    fixture.administer("/", store());
    assert!(fixture.topology.user("guest").is_none());
}

#[test]
fn had_users_is_never_reset() {
    let mut topology = Fixture::new().topology;
    assert!(!topology.has_had_users());
    let record = UserRecord {
        name: "u".into(),
        password: None,
        previous: None,
        tags: Vec::new(),
        limits: UserLimits::default(),
    };
    for change in [
        AdministrationChange::PutUser(Arc::new(record)),
        AdministrationChange::DeleteUser { name: "u".into() },
    ] {
        topology.apply(&Change::Administration(change));
        let mut again = Fixture::new().topology;
        again.replay(&topology.snapshot()).unwrap();
        assert!(topology.has_had_users() && again.has_had_users());
        assert_eq!(again.users().count(), topology.users().count());
    }
}
