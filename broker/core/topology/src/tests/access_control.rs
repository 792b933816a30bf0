//! Permission checks. The requirements and the order of the checks are those of RabbitMQ 4.3.6.

use alloc::format;
use alloc::vec;

use super::*;

const BOB: &str = "bob";

/// Requirements of each verb, with one letter for each element of [`Resource::ALL`].
///
/// - `c`, `w`, `r`: the permission `configure`, `write` or `read`
/// - `o`: at least one of these permissions
/// - `e`: any permission in the virtual host
/// - `a`: the tag `administrator`
/// - `p`: the tag `administrator` or `policymaker`
/// - `-`: always denied
const EXPECTED: [(Verb, &str); 13] = [
    (Verb::Open, "e-------"),
    (Verb::Declare, "-cc-----"),
    (Verb::Find, "-oo-----"),
    (Verb::Delete, "-cc-----"),
    (Verb::BindFrom, "-r-r----"),
    (Verb::BindTo, "-ww-----"),
    (Verb::RerouteFrom, "-rr-----"),
    (Verb::RerouteTo, "-w------"),
    (Verb::Publish, "-w-w----"),
    (Verb::Consume, "--r-----"),
    (Verb::Get, "--r-----"),
    (Verb::Purge, "--r-----"),
    (Verb::Administer, "a---aapa"),
];

/// Creates users with one kind of permission each. Returns them with the letters of [`EXPECTED`]
/// that they satisfy.
fn test_users(fixture: &mut Fixture) -> Vec<(Identity, &'static str)> {
    let mut person = |name: &str, tags: &[&str], rights: Option<[&str; 3]>, may: &'static str| {
        let identity = fixture.put_user(name, tags);
        if let Some([configure, write, read]) = rights {
            fixture.permit(name, configure, write, read);
        }
        (identity, may)
    };
    let token = |scopes: &[&str], may: &'static str| {
        let token = TokenIdentity::new("token", scopes.iter().copied()).expect("few scopes");
        (Identity::Token(Arc::new(token)), may)
    };
    vec![
        token(&[], ""),
        token(&["configure:%2F/x"], "coe"),
        token(&["write:%2F/x*", "read:other/x"], "woe"),
        token(&["read:*/x/*"], "roe"),
        token(&["tag:monitoring", "read:%2F/y"], "e"),
        token(&["tag:administrator"], "ap"),
        token(&["tag:policymaker", "read:other/*"], ""),
        token(&["tag:policymaker", "read:%2F/"], "ep"),
        token(&["tag:administrator", "configure:*/"], "eap"),
        person("nobody", &[], None, ""),
        person("configurer", &[], Some(["^x$", "", ""]), "coe"),
        person("writer", &[], Some(["", "^x$", ""]), "woe"),
        person("reader", &[], Some(["", "", "^x$"]), "roe"),
        person("visitor", &["monitoring"], Some(["", "", "^y$"]), "e"),
        person("administrator", &["administrator"], None, "ap"),
        person("policymaker", &["policymaker"], None, ""),
        person(
            "local-policymaker",
            &["policymaker"],
            Some(["", "", ""]),
            "ep",
        ),
        person(
            "local-administrator",
            &["other", "administrator"],
            Some(["", "", ""]),
            "eap",
        ),
        (Identity::User(Arc::from("unknown")), ""),
        (node(), "cwroeap"),
    ]
}

#[test]
fn permissions_match_the_table_of_verbs_and_resources() {
    assert_eq!(EXPECTED.map(|(verb, _)| verb), Verb::ALL);
    let mut fixture = Fixture::new();
    let people = test_users(&mut fixture);
    for (verb, needs) in EXPECTED {
        assert_eq!(needs.len(), Resource::ALL.len());
        for (resource, requirement) in Resource::ALL.into_iter().zip(needs.chars()) {
            for (identity, may) in &people {
                let allowed = fixture
                    .topology
                    .check(identity, verb, resource, "/", "x")
                    .is_ok();
                assert_eq!(
                    allowed,
                    may.contains(requirement),
                    "{identity:?} {verb:?} {resource:?}"
                );
            }
        }
    }
}

#[test]
fn token_scopes_limit_keys_of_topic_exchanges_only() {
    let mut fixture = Fixture::new();
    fixture.exchange("t", "topic");
    fixture.exchange("d", "direct");
    let holder = |scopes: &[&str]| {
        Identity::Token(Arc::new(
            TokenIdentity::new("alice", scopes.iter().copied()).expect("few scopes"),
        ))
    };
    let publish = |identity: &Identity, exchange, key| {
        fixture.topology.may_publish(identity, "/", exchange, key)
    };
    let text = "write access to topic 'a.b' in exchange 't' in vhost '/' refused for user 'alice'";
    for scopes in [
        &["write:*/*"][..],
        &["write:*/*/b*"],
        &["write:*/other/*", "write:*/t"],
        &["read:*/*/*", "write:*/t"],
    ] {
        assert_channel_exception(publish(&holder(scopes), "t", "a.b"), 403, text);
        assert_eq!(
            publish(&holder(&["write:*/*"]), "d", "a.b"),
            Ok(()),
            "{scopes:?}"
        );
    }
    for scopes in [
        &["write:*/*/*"][..],
        &["write:*/t/a*"],
        &["write:*/*", "write:*/*/a.b"],
    ] {
        assert_eq!(publish(&holder(scopes), "t", "a.b"), Ok(()), "{scopes:?}");
    }
}

#[test]
fn token_has_its_own_permissions_and_the_limits_of_its_user() {
    let mut fixture = Fixture::new();
    fixture.put_user(BOB, &["administrator"]);
    fixture.permit(BOB, ".*", ".*", ".*");
    let limits = UserLimits {
        max_connections: Some(1),
        max_channels: None,
    };
    fixture.administer(
        "/",
        Administration::SetUserLimits {
            user: BOB.to_string(),
            limits,
        },
    );
    let bob = Identity::Token(Arc::new(
        TokenIdentity::new(BOB, ["read:%2F/q"]).expect("one scope"),
    ));
    assert!(
        fixture
            .topology
            .check(&bob, Verb::Administer, Resource::User, "/", "")
            .is_err()
    );
    assert!(
        fixture
            .prepare_in(&bob, "/", declare_queue("q", |_| {}))
            .is_err()
    );
    let open = |of_user| {
        fixture.topology.may_open(
            &bob,
            "/",
            OpenConnections {
                of_user,
                in_vhost: of_user,
            },
        )
    };
    assert!(open(0).is_ok() && open(1).is_err());
}

#[test]
fn default_limits_apply_to_all_but_the_node_user() {
    let limits = TopologyLimits {
        user_connections: 2,
        user_channels: 3,
        vhost_connections: 5,
        ..TopologyLimits::default()
    };
    let mut fixture = Fixture::with_limits(limits);
    let bob = fixture.put_user(BOB, &[]);
    fixture.permit(BOB, "", "", "");
    let opens = |fixture: &Fixture, identity: &Identity, of_user, in_vhost| {
        fixture
            .topology
            .may_open(identity, "/", OpenConnections { of_user, in_vhost })
            .map(drop)
    };
    let text = "connection refused for user 'bob': user connection limit (2) is reached";
    assert_eq!(opens(&fixture, &bob, 1, 1), Ok(()));
    assert_eq!(
        opens(&fixture, &bob, 2, 2),
        Err(Exception::connection(
            warren_amqp::ReplyCode::NotAllowed,
            text
        ))
    );
    assert_eq!(opens(&fixture, &node(), 4, 4), Ok(()));
    assert!(
        opens(&fixture, &node(), 4, 5).is_err(),
        "the limit of the virtual host also applies to the built-in user"
    );
    assert!(
        fixture.topology.may_open_channel(&bob, 2).is_ok()
            && fixture.topology.may_open_channel(&bob, 3).is_err()
    );
    assert!(fixture.topology.may_open_channel(&node(), 3).is_ok());
    let limits = UserLimits {
        max_connections: Some(4),
        max_channels: Some(1),
    };
    fixture.administer(
        "/",
        Administration::SetUserLimits {
            user: BOB.to_string(),
            limits,
        },
    );
    assert!(
        opens(&fixture, &bob, 3, 3).is_ok() && fixture.topology.may_open_channel(&bob, 1).is_err()
    );
}

#[test]
fn permissions_are_per_virtual_host() {
    let mut fixture = Fixture::new();
    fixture.put_vhost("other");
    let bob = fixture.put_user(BOB, &[]);
    fixture.permit(BOB, ".*", ".*", ".*");
    assert!(
        fixture
            .prepare_in(&bob, "/", declare_queue("q", |_| {}))
            .is_ok()
    );
    let text = "configure access to queue 'q' in vhost 'other' refused for user 'bob'";
    assert_channel_exception(
        fixture.prepare_in(&bob, "other", declare_queue("q", |_| {})),
        403,
        text,
    );
    fixture.administer(
        "/",
        Administration::ClearPermissions {
            user: BOB.to_string(),
        },
    );
    assert!(
        fixture
            .prepare_in(&bob, "/", declare_queue("q", |_| {}))
            .is_err()
    );
}

/// Executes an operation without permissions and adds each missing permission. Asserts the missing
/// permissions in their order, and the final success.
#[track_caller]
fn assert_needs(
    operation: impl Fn(&Fixture, &Identity) -> Result<(), Exception>,
    needs: &[(&str, &str, &str)],
) {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.exchange("x", "topic");
    fixture.exchange("y", "fanout");
    let bob = fixture.put_user(BOB, &[]);
    let mut rights = ["configure", "write", "read"].map(|kind| (kind, Vec::new()));
    for (kind, resource, name) in needs {
        let [configure, write, read] = rights
            .clone()
            .map(|(_, names)| format!("^({})$", names.join("|")));
        fixture.permit(BOB, &configure, &write, &read);
        let text =
            format!("{kind} access to {resource} '{name}' in vhost '/' refused for user 'bob'");
        assert_channel_exception(operation(&fixture, &bob), 403, &text);
        assert!(operation(&fixture, &node()).is_ok());
        let (_, names) = rights
            .iter_mut()
            .find(|(own, _)| own == kind)
            .expect("a permission");
        names.push(name.replace('.', "\\."));
    }
    let [configure, write, read] = rights.map(|(_, names)| format!("^({})$", names.join("|")));
    fixture.permit(BOB, &configure, &write, &read);
    assert_eq!(operation(&fixture, &bob), Ok(()));
}

fn request(action: Action) -> impl Fn(&Fixture, &Identity) -> Result<(), Exception> {
    move |fixture, identity| fixture.prepare_in(identity, "/", action.clone()).map(drop)
}

#[test]
fn declare_and_delete_need_configure_permission() {
    assert_needs(
        request(declare_queue("n", |_| {})),
        &[("configure", "queue", "n")],
    );
    assert_needs(
        request(declare_queue("q", |_| {})),
        &[("configure", "queue", "q")],
    );
    assert_needs(
        request(declare_queue("", |_| {})),
        &[("configure", "queue", "amq.gen-JzTY20BRgKO-HjmUJj0wLg")],
    );
    assert_needs(
        request(declare_exchange("n", "fanout", |_| {})),
        &[("configure", "exchange", "n")],
    );
    assert_needs(
        request(declare_exchange("x", "topic", |_| {})),
        &[("configure", "exchange", "x")],
    );
    let delete = |name: &str| Action::DeleteExchange {
        name: name.to_string(),
        if_unused: false,
    };
    assert_needs(request(delete("x")), &[("configure", "exchange", "x")]);
    assert_needs(
        request(delete("missing")),
        &[("configure", "exchange", "missing")],
    );
    let delete_queue = |name: &'static str| {
        move |fixture: &Fixture, identity: &Identity| {
            fixture
                .topology
                .prepare_delete_queue(identity, "/", name, ME)
                .map(drop)
        }
    };
    assert_needs(delete_queue("q"), &[("configure", "queue", "q")]);
    assert_needs(
        delete_queue("missing"),
        &[("configure", "queue", "missing")],
    );
}

/// Spring's consumers declare their queue passively when they start.
#[test]
fn passive_declaration_needs_any_permission() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.exchange("x", "topic");
    let bob = fixture.put_user(BOB, &[]);
    let queue = request(declare_queue("q", |declaration| declaration.passive = true));
    let exchange = request(declare_exchange("x", "", |declaration| {
        declaration.passive = true
    }));
    for [configure, write, read] in [["", "", ".*"], ["", ".*", ""], [".*", "", ""]] {
        fixture.permit(BOB, configure, write, read);
        assert_eq!(queue(&fixture, &bob), Ok(()));
        assert_eq!(exchange(&fixture, &bob), Ok(()));
    }
    fixture.permit(BOB, "", "", "^other$");
    let text = "configure access to queue 'q' in vhost '/' refused for user 'bob'";
    assert_channel_exception(queue(&fixture, &bob), 403, text);
    let text = "configure access to exchange 'x' in vhost '/' refused for user 'bob'";
    assert_channel_exception(exchange(&fixture, &bob), 403, text);
}

#[test]
fn alternate_and_dead_letter_exchanges_need_read_and_write_permission() {
    let alternate = |name: &'static str| {
        declare_exchange(name, "topic", |declaration| {
            declaration.arguments = table(|table| _ = table.put("alternate-exchange", "y"));
        })
    };
    assert_needs(
        request(alternate("n")),
        &[
            ("configure", "exchange", "n"),
            ("read", "exchange", "n"),
            ("write", "exchange", "y"),
        ],
    );
    let dead_letter = |to: &'static str| {
        declare_queue("n", |declaration| {
            declaration.arguments = table(|table| _ = table.put("x-dead-letter-exchange", to));
        })
    };
    for (to, called) in [("x", "x"), ("", "amq.default"), ("missing", "missing")] {
        assert_needs(
            request(dead_letter(to)),
            &[
                ("configure", "queue", "n"),
                ("read", "queue", "n"),
                ("write", "exchange", called),
            ],
        );
    }
}

#[test]
fn bindings_need_write_on_the_destination_and_read_on_the_source() {
    let queue_needs = [("write", "queue", "q"), ("read", "exchange", "x")];
    assert_needs(
        request(Action::BindQueue(bind("x", "q", "k"))),
        &queue_needs,
    );
    assert_needs(
        request(Action::UnbindQueue(bind("x", "q", "k"))),
        &queue_needs,
    );
    let exchange_needs = [("write", "exchange", "y"), ("read", "exchange", "x")];
    assert_needs(
        request(Action::BindExchange(bind("x", "y", "k"))),
        &exchange_needs,
    );
    assert_needs(
        request(Action::UnbindExchange(bind("x", "y", "k"))),
        &exchange_needs,
    );
}

#[test]
fn missing_objects_are_reported_only_with_permission() {
    let mut fixture = Fixture::new();
    let bob = fixture.put_user(BOB, &[]);
    let missing = |fixture: &Fixture| {
        fixture.prepare_in(&bob, "/", Action::BindQueue(bind("no", "none", "k")))
    };
    fixture.permit(BOB, "", "", "");
    let text = "write access to queue 'none' in vhost '/' refused for user 'bob'";
    assert_channel_exception(missing(&fixture), 403, text);
    fixture.permit(BOB, "", ".*", ".*");
    assert_channel_exception(missing(&fixture), 404, "no exchange 'no' in vhost '/'");
    let get = fixture
        .topology
        .accessible_queue(&bob, "/", "none", ME, Verb::Get);
    assert_channel_exception(get, 404, "no queue 'none' in vhost '/'");
    fixture.refused_as(
        ME,
        Action::BindQueue(bind("", "q", "k")),
        403,
        "operation not permitted on the default exchange",
    );
}

#[test]
fn reserved_names_and_unknown_types_are_checked_before_permissions() {
    let mut fixture = Fixture::new();
    let bob = fixture.put_user(BOB, &[]);
    let execute = |action| fixture.prepare_in(&bob, "/", action);
    let reserved = "queue name 'amq.mine' contains reserved prefix 'amq.*'";
    assert_channel_exception(execute(declare_queue("amq.mine", |_| {})), 403, reserved);
    assert_channel_exception(
        execute(declare_exchange("n", "none", |_| {})),
        406,
        "unknown exchange type 'none'",
    );
    let text = "configure access to exchange 'amq.mine' in vhost '/' refused for user 'bob'";
    assert_channel_exception(
        execute(declare_exchange("amq.mine", "topic", |_| {})),
        403,
        text,
    );
}

#[test]
fn publish_needs_write_and_consume_needs_read() {
    let publish = |exchange: &'static str| {
        move |fixture: &Fixture, identity: &Identity| {
            fixture.topology.may_publish(identity, "/", exchange, "k")
        }
    };
    assert_needs(publish("x"), &[("write", "exchange", "x")]);
    assert_needs(publish("missing"), &[("write", "exchange", "missing")]);
    assert_needs(publish(""), &[("write", "exchange", "amq.default")]);
    for verb in [Verb::Consume, Verb::Get, Verb::Purge] {
        let open = move |fixture: &Fixture, identity: &Identity| {
            fixture
                .topology
                .accessible_queue(identity, "/", "q", ME, verb)
                .map(drop)
        };
        assert_needs(open, &[("read", "queue", "q")]);
    }
}

#[test]
fn topic_permissions_apply_to_one_exchange() {
    let mut fixture = Fixture::new();
    let bob = fixture.put_user("b.b", &[]);
    fixture.permit("b.b", ".*", ".*", ".*");
    fixture.queue("q");
    fixture.exchange("y", "fanout");
    let may_publish =
        |fixture: &Fixture, exchange, key| fixture.topology.may_publish(&bob, "/", exchange, key);
    assert_eq!(may_publish(&fixture, "amq.topic", "anything"), Ok(()));
    let set = |exchange: &str| Administration::SetTopicPermissions {
        user: String::from("b.b"),
        exchange: exchange.to_string(),
        write: String::from("^{username}\\."),
        read: String::from("^b"),
    };
    fixture.administer("/", set("amq.topic"));
    fixture.administer("/", set("amq.direct"));
    assert_eq!(may_publish(&fixture, "amq.topic", "b.b.x"), Ok(()));
    let text =
        "write access to topic 'bxb.x' in exchange 'amq.topic' in vhost '/' refused for user 'b.b'";
    assert_channel_exception(may_publish(&fixture, "amq.topic", "bxb.x"), 403, text);
    assert_eq!(
        may_publish(&fixture, "amq.direct", "bxb.x"),
        Ok(()),
        "not a topic exchange"
    );
    assert_eq!(
        fixture.topology.may_publish(&node(), "/", "amq.topic", "x"),
        Ok(())
    );
    for (action, allowed) in [
        (Action::BindQueue(bind("amq.topic", "q", "b")), true),
        (Action::BindQueue(bind("amq.topic", "q", "a.#")), false),
        (Action::UnbindQueue(bind("amq.topic", "q", "a")), false),
        (Action::BindExchange(bind("amq.topic", "y", "a")), false),
        (Action::BindQueue(bind("amq.direct", "q", "a")), true),
    ] {
        assert_eq!(
            fixture.prepare_in(&bob, "/", action.clone()).is_ok(),
            allowed,
            "{action:?}"
        );
    }
    let text =
        "read access to topic 'a' in exchange 'amq.topic' in vhost '/' refused for user 'b.b'";
    assert_channel_exception(
        fixture.prepare_in(&bob, "/", Action::BindQueue(bind("amq.topic", "q", "a"))),
        403,
        text,
    );
    let clear = Administration::ClearTopicPermissions {
        user: String::from("b.b"),
        exchange: String::from("amq.topic"),
    };
    fixture.administer("/", clear);
    assert_eq!(may_publish(&fixture, "amq.topic", "bxb.x"), Ok(()));
}

#[track_caller]
fn assert_connection_exception<T: core::fmt::Debug>(
    result: Result<T, Exception>,
    code: u16,
    text: &str,
) {
    match result {
        Err(Exception::Connection {
            code: found,
            text: said,
        }) => {
            assert_eq!((found.code(), said.as_str()), (code, text))
        }
        other => panic!("expected a connection exception, got {other:?}"),
    }
}

#[test]
fn any_permission_opens_a_virtual_host() {
    let mut fixture = Fixture::new();
    let bob = fixture.put_user(BOB, &[]);
    let open = |fixture: &Fixture, identity: &Identity, vhost: &str| {
        fixture
            .topology
            .may_open(identity, vhost, OpenConnections::default())
            .map(|vhost| Arc::clone(vhost.name()))
    };
    assert_connection_exception(
        open(&fixture, &bob, "/"),
        530,
        "access to vhost '/' refused for user 'bob'",
    );
    assert_connection_exception(open(&fixture, &bob, "no"), 530, "vhost no not found");
    fixture.permit(BOB, "", "", "");
    assert_eq!(open(&fixture, &bob, "/").as_deref(), Ok("/"));
    assert_eq!(open(&fixture, &node(), "/").as_deref(), Ok("/"));
    fixture.administer(
        "/",
        Administration::DeleteUser {
            name: BOB.to_string(),
        },
    );
    assert!(open(&fixture, &bob, "/").is_err());
    fixture.put_user(BOB, &[]);
    assert!(
        open(&fixture, &bob, "/").is_err(),
        "permissions are deleted with the user"
    );
}

#[test]
fn connections_are_limited_per_virtual_host_and_user() {
    let mut fixture = Fixture::new();
    let bob = fixture.put_user(BOB, &[]);
    fixture.permit(BOB, "", "", "");
    let open = |fixture: &Fixture, identity: &Identity, of_user, in_vhost| {
        fixture
            .topology
            .may_open(identity, "/", OpenConnections { of_user, in_vhost })
            .map(drop)
    };
    assert_eq!(open(&fixture, &bob, 9_999, 49_999), Ok(()));
    let limits = VhostLimits {
        max_connections: Some(2),
        ..VhostLimits::default()
    };
    fixture.administer("/", Administration::SetVhostLimits(limits));
    assert_eq!(open(&fixture, &bob, 0, 1), Ok(()));
    let text = "access to vhost '/' refused for user 'bob': connection limit (2) is reached";
    assert_connection_exception(open(&fixture, &bob, 0, 2), 530, text);
    assert!(open(&fixture, &node(), 0, 2).is_err());
    let limits = UserLimits {
        max_connections: Some(1),
        max_channels: None,
    };
    fixture.administer(
        "/",
        Administration::SetUserLimits {
            user: BOB.to_string(),
            limits,
        },
    );
    assert_eq!(open(&fixture, &bob, 0, 0), Ok(()));
    let text = "connection refused for user 'bob': user connection limit (1) is reached";
    assert_connection_exception(open(&fixture, &bob, 1, 1), 530, text);
    assert_eq!(open(&fixture, &node(), 1, 1), Ok(()));
}

#[test]
fn channels_are_limited_per_user() {
    let mut fixture = Fixture::new();
    let bob = fixture.put_user(BOB, &[]);
    assert_eq!(fixture.topology.may_open_channel(&bob, 99_999), Ok(()));
    let limits = UserLimits {
        max_connections: None,
        max_channels: Some(1),
    };
    fixture.administer(
        "/",
        Administration::SetUserLimits {
            user: BOB.to_string(),
            limits,
        },
    );
    assert_eq!(fixture.topology.may_open_channel(&bob, 0), Ok(()));
    let text =
        "number of channels opened for user 'bob' has reached the maximum allowed user limit of 1";
    assert_connection_exception(fixture.topology.may_open_channel(&bob, 1), 530, text);
    assert_eq!(fixture.topology.may_open_channel(&node(), 1), Ok(()));
}

#[test]
fn queues_are_limited_per_virtual_host() {
    let mut fixture = Fixture::new();
    let limits = VhostLimits {
        max_queues: Some(1),
        ..VhostLimits::default()
    };
    fixture.administer("/", Administration::SetVhostLimits(limits));
    fixture.queue("first");
    fixture.queue("first");
    let text = "cannot declare queue 'second': queue limit in vhost '/' (1) is reached";
    fixture.refused(declare_queue("second", |_| {}), 406, text);
    fixture.administer("/", Administration::SetVhostLimits(VhostLimits::default()));
    fixture.queue("second");
}

#[test]
fn impersonator_tag_allows_other_user_ids() {
    let mut fixture = Fixture::new();
    let bob = fixture.put_user(BOB, &["administrator"]);
    assert!(!fixture.topology.may_impersonate(&bob) && !fixture.topology.may_impersonate(&node()));
    let bob = fixture.put_user(BOB, &["impersonator"]);
    assert!(fixture.topology.may_impersonate(&bob));
}
