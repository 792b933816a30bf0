//! Definitions documents that are read and applied to a topology.

use std::num::NonZeroU16;

use warren_amqp::{Table, Value};
use warren_topology::limits::TopologyLimits;
use warren_topology::{Action, Identity, OpenConnections, Topology};

use super::*;
use crate::limits::DEFINITIONS_BYTES;

/// An export of RabbitMQ 4.3.
const CLUSTER: &str = r#"{
  "rabbit_version": "4.3.6", "rabbitmq_version": "4.3.6", "product_name": "RabbitMQ", "product_version": "4.3.6",
  "explanation": "…", "rabbitmq_definition_format": "cluster", "original_cluster_name": "rabbit@one",
  "global_parameters": [{"name": "cluster_tags", "value": []}, {"name": "cluster_name", "value": "one"}],
  "vhosts": [
    {"name": "/", "limits": {}, "metadata": {"description": "Default virtual host", "tags": [], "default_queue_type": "classic"}},
    {"name": "shop", "limits": {"max-queues": 50, "max-connections": -1}, "metadata": {"description": "orders", "tags": ["prod"], "default_queue_type": "quorum"}},
    {"name": "old", "description": "older", "tags": "a, b", "tracing": false}
  ],
  "users": [
    {"name": "bob", "password_hash": "kI3GCqG+cq65rBQ9tiUUCREygKhmilKrZEWKSz+H0FJ1fk4/", "hashing_algorithm": "rabbit_password_hashing_sha256", "tags": ["monitoring"], "limits": {"max-connections": 5}},
    {"name": "cert", "password_hash": "", "tags": "administrator,impersonator"}
  ],
  "permissions": [{"user": "bob", "vhost": "shop", "configure": "^a", "write": ".*", "read": ""}],
  "topic_permissions": [{"user": "bob", "vhost": "shop", "exchange": "amq.topic", "write": "^{username}", "read": ".*"}],
  "parameters": [
    {"component": "operator_policy", "name": "o", "vhost": "shop", "value": {"apply-to": "quorum_queues", "definition": {"max-length": 5}, "pattern": "^a", "priority": 3}},
    {"component": "vhost-limits", "name": "limits", "vhost": "shop", "value": {"max-queues": 50}}
  ],
  "policies": [{"vhost": "shop", "name": "p", "pattern": "^a", "apply-to": "queues", "definition": {"max-length": 9, "dead-letter-exchange": "x"}, "priority": 3}],
  "exchanges": [
    {"vhost": "/", "name": "amq.rabbitmq.log", "type": "topic", "durable": true, "auto_delete": false, "internal": true, "arguments": {}},
    {"vhost": "shop", "name": "x", "type": "headers", "durable": true, "auto_delete": false, "arguments": {"alternate-exchange": "amq.fanout"}},
    {"vhost": "shop", "name": "y", "type": "topic", "durable": true, "auto_delete": false, "internal": true, "arguments": {}}
  ],
  "queues": [
    {"vhost": "shop", "name": "a", "type": "quorum", "durable": true, "auto_delete": false, "arguments": {"x-queue-type": "quorum"}},
    {"vhost": "/", "name": "plain", "type": "classic", "durable": true, "auto_delete": false, "arguments": {"own": {"list": [1, "two", true, 1.5, null, [{"deep": -1}]]}}}
  ],
  "bindings": [
    {"vhost": "shop", "source": "x", "destination": "a", "destination_type": "queue", "routing_key": "k", "arguments": {"x-match": "any", "n": 5}},
    {"vhost": "shop", "source": "x", "destination": "y", "destination_type": "exchange", "routing_key": "", "arguments": {}}
  ]
}"#;

/// Reads a document without skipped entries.
fn parse(text: &str) -> Vec<Definition> {
    let definitions = read(text.as_bytes(), None).expect("a JSON object");
    assert_eq!(definitions.skipped, [], "{text}");
    definitions.list
}

/// Applies definitions and returns how many changed the topology.
fn apply_all(topology: &mut Topology, definitions: &[Definition]) -> usize {
    let changes = definitions.iter().filter(|definition| {
        let request = &definition.request;
        let prepared = topology
            .prepare(request)
            .unwrap_or_else(|refusal| panic!("{request:?}: {refusal}"));
        prepared
            .changes
            .iter()
            .for_each(|change| topology.apply(change));
        !prepared.changes.is_empty()
    });
    changes.count()
}

fn empty() -> Topology {
    Topology::new(NonZeroU16::MIN, TopologyLimits::default())
}

#[test]
fn cluster_export_creates_all_objects_and_changes_nothing_the_second_time() {
    let requests = parse(CLUSTER);
    let mut topology = empty();
    apply_all(&mut topology, &requests);
    let shop = topology.vhost("shop").expect("a virtual host");
    assert_eq!((shop.queue_count(), shop.bindings().count()), (1, 2));
    let record = shop.record();
    assert_eq!(
        (&*record.description, record.default_queue_type.as_deref()),
        ("orders", Some("quorum"))
    );
    assert_eq!(
        (record.limits.max_queues, record.limits.max_connections),
        (Some(50), None)
    );
    assert_eq!(
        topology.vhost("old").expect("there").record().tags,
        ["a".into(), "b".into()]
    );
    let bob = topology.user("bob").expect("a user");
    assert_eq!((bob.limits.max_connections, bob.tags.len()), (Some(5), 1));
    assert!(topology.user("cert").expect("a user").password.is_none());
    let identity = Identity::User("bob".into());
    assert!(
        topology
            .may_open(&identity, "shop", OpenConnections::default())
            .is_ok()
    );
    assert!(
        topology
            .may_open(&identity, "/", OpenConnections::default())
            .is_err()
    );
    assert!(
        topology
            .may_publish(&identity, "shop", "amq.topic", "bob.x")
            .is_ok()
    );
    assert!(
        topology
            .may_publish(&identity, "shop", "amq.topic", "x")
            .is_err()
    );
    let queue = topology.queue("shop", "a").expect("a queue");
    assert_eq!(
        topology.policy_of(queue).get("max-length"),
        Some(Value::I64(5))
    );
    assert_eq!(
        topology.policy_of(queue).get("dead-letter-exchange"),
        Some(Value::LongString(b"x"))
    );
    assert!(shop.exchange("y").expect("an exchange").internal);
    assert!(
        topology
            .vhost("/")
            .expect("there")
            .exchange("amq.rabbitmq.log")
            .is_none(),
        "the broker has no such exchange"
    );
    assert_eq!(apply_all(&mut topology, &requests), 0);
}

#[test]
fn entries_without_limits_keep_those_that_exist() {
    let limited = r#"{"vhosts": [{"name": "v", "limits": {"max-queues": 7}}],
        "users": [{"name": "u", "tags": [], "limits": {"max-connections": 5}}]}"#;
    for limits in ["", r#", "limits": {}"#, r#", "limits": []"#] {
        let mut topology = empty();
        apply_all(&mut topology, &parse(limited));
        let again = format!(
            r#"{{"vhosts": [{{"name": "v"{limits}}}], "users": [{{"name": "u", "tags": []{limits}}}]}}"#
        );
        apply_all(&mut topology, &parse(&again));
        let vhost = topology.vhost("v").expect("there").record();
        let user = topology.user("u").expect("there");
        let kept = (vhost.limits.max_queues, user.limits.max_connections);
        assert_eq!(kept, (Some(7), Some(5)), "{again}");
    }
}

#[test]
fn export_of_one_virtual_host_goes_to_the_virtual_host_of_that_name() {
    let text = r#"{"rabbitmq_definition_format": "single_virtual_host", "original_vhost_name": "v", "description": "d",
        "default_queue_type": "classic", "metadata": {"description": "d", "tags": [], "default_queue_type": "classic"}, "limits": {"max-queues": 7},
        "queues": [{"name": "q", "type": "classic", "durable": true, "auto_delete": false, "arguments": {}}],
        "exchanges": [], "bindings": [{"source": "amq.fanout", "destination": "q", "destination_type": "queue", "routing_key": "", "arguments": {}}],
        "policies": [{"name": "p", "pattern": "", "definition": {"expires": 1000}}], "parameters": []}"#;
    let mut topology = empty();
    apply_all(&mut topology, &parse(text));
    let queue = topology.queue("v", "q").expect("a queue");
    assert_eq!(
        topology.policy_of(queue).get("expires"),
        Some(Value::I64(1_000))
    );
    assert_eq!(
        topology
            .vhost("v")
            .expect("there")
            .record()
            .limits
            .max_queues,
        Some(7)
    );
}

#[test]
fn arguments_keep_their_types() {
    let requests = parse(CLUSTER);
    let arguments = requests
        .iter()
        .find_map(|definition| match &definition.request.action {
            Action::DeclareQueue(queue) if queue.name == "plain" => Some(queue.arguments.clone()),
            _ => None,
        });
    let arguments = arguments.expect("the queue");
    let own = Table::new(&arguments)
        .get("own")
        .expect("readable")
        .and_then(|value| value.as_table())
        .expect("a table");
    let list = own
        .get("list")
        .expect("readable")
        .and_then(|value| value.as_array())
        .expect("an array");
    let values: Vec<_> = list
        .into_iter()
        .map(|value| value.expect("readable"))
        .collect();
    let plain = [
        Value::I64(1),
        Value::LongString(b"two"),
        Value::Bool(true),
        Value::F64(1.5),
        Value::Void,
    ];
    assert_eq!(values[..5], plain);
    let deep = values[5]
        .as_array()
        .expect("an array")
        .into_iter()
        .next()
        .expect("one")
        .expect("readable");
    assert_eq!(
        deep.as_table().expect("a table").get("deep"),
        Ok(Some(Value::I64(-1)))
    );
}

/// Reads a document, applies it to an empty topology and returns the skipped entries as text.
fn skipped(text: &str) -> Vec<String> {
    let skipped = check(text.as_bytes()).expect(text);
    skipped.iter().map(ToString::to_string).collect()
}

#[test]
fn each_form_that_rabbitmq_accepts_is_accepted() {
    for text in [
        "",
        "{}",
        r#"{"queues": null, "exchanges": {}, "shovels": [], "description": 5}"#,
        // Limits and metadata of exports without any, and limits as a list.
        r#"{"vhosts": [{"name": "v", "limits": [], "metadata": []}, {"name": "w", "limits": [{"max-queues": 5}]}]}"#,
        r#"{"parameters": [{"component": "vhost-limits", "vhost": "/", "name": "limits", "value": []}]}"#,
        // Defaults, other forms of a value, and unknown keys.
        r#"{"queues": [{"vhost": "/", "name": "q"}], "exchanges": [{"vhost": "/", "name": "x", "type": "direct"}]}"#,
        r#"{"queues": [{"vhost": "/", "name": "q", "durable": "true", "arguments": [], "state": "running", "messages": 3}]}"#,
        r#"{"queues": [{"name": "q", "durable": null, "exclusive": true, "arguments": null}]}"#,
        r#"{"users": [{"name": "u", "tags": " a, b,", "limits": {"max-channels": "5"}}]}"#,
        r#"{"users": [{"name": "u", "password": "secret", "administrator": "true"}]}"#,
        r#"{"users": [{"name": "u", "tags": [], "permissions": {"/": {"configure": "", "write": "", "read": ""}}}]}"#,
        r#"{"policies": [{"vhost": "/", "name": "p", "pattern": "", "priority": 1.5, "apply-to": "undefined",
            "definition": {"max-length": 5}}]}"#,
        r#"{"global_parameters": [{"name": "mqtt_default_vhosts", "value": {"a": "b"}}, {"name": "empty"}]}"#,
        // The broker has these objects already.
        r#"{"exchanges": [{"vhost": "/", "name": "", "type": "direct"}, {"vhost": "/", "name": "amq.topic", "type": "x"}],
            "queues": [{"vhost": "/", "name": "q"}],
            "bindings": [{"vhost": "/", "source": "", "destination": "q", "destination_type": "queue", "routing_key": "q"}]}"#,
    ] {
        assert_eq!(skipped(text), [""; 0], "{text}");
    }
}

#[test]
fn cluster_export_goes_into_one_virtual_host() {
    let definitions = read(CLUSTER.as_bytes(), Some("copy")).expect("valid");
    assert_eq!(definitions.skipped, []);
    for definition in &definitions.list {
        assert_eq!(&*definition.request.vhost, "copy", "{definition:?}");
    }
    let mut topology = empty();
    apply_all(&mut topology, &parse(r#"{"vhosts": [{"name": "copy"}]}"#));
    apply_all(&mut topology, &definitions.list);
    let copy = topology.vhost("copy").expect("there");
    assert_eq!((copy.queue_count(), copy.bindings().count()), (2, 2));
    assert!(topology.user("bob").is_none());
}

#[test]
fn entries_for_missing_features_are_no_errors() {
    for (text, expected) in [
        (
            r#"{"vhosts": [{"name": "v", "tracing": true}]}"#,
            "vhost 'v' (vhosts[0]): applied without tracing: Warren has no message tracing",
        ),
        (
            r#"{"vhosts": [{"name": "v", "limits": {"max-fun": 1}}]}"#,
            "vhost 'v' (vhosts[0]): applied without limit 'max-fun': the known limits are max-connections, max-queues, max-stored-bytes and max-published-bytes-per-second",
        ),
        (
            r#"{"parameters": [{"component": "federation-upstream", "name": "s", "vhost": "/", "value": {}}]}"#,
            "parameter 's' of 'federation-upstream' in vhost '/' (parameters[0]): skipped: 'federation-upstream' belongs to a plugin of RabbitMQ that \
             Warren does not have",
        ),
        (
            r#"{"policies": [{"name": "ha", "pattern": "", "definition": {"ha-mode": "all", "ha-sync-mode": "automatic"}}]}"#,
            "policy 'ha' in vhost '/' (policies[0]): applied without ha-mode, ha-sync-mode: Warren does not support this RabbitMQ feature. \
             A policy with such a key never matches quorum queues or streams",
        ),
        (
            r#"{"queues": [{"vhost": "/", "name": "amq.gen-1"}]}"#,
            "queue 'amq.gen-1' in vhost '/' (queues[0]): skipped: names with the prefix 'amq.' are reserved",
        ),
        // An export has the bindings of exclusive queues without the queues.
        (
            r#"{"bindings": [{"vhost": "/", "source": "amq.fanout", "destination": "q", "destination_type": "queue"}]}"#,
            "binding from 'amq.fanout' to 'q' in vhost '/' (bindings[0]): skipped: no queue 'q' in vhost '/'",
        ),
    ] {
        let skipped = check(text.as_bytes()).expect(text);
        let [skipped] = &skipped[..] else {
            panic!("{text}: {skipped:?}");
        };
        assert_eq!(
            (skipped.to_string().as_str(), skipped.is_error),
            (expected, false)
        );
    }
}

#[test]
fn wrong_entries_are_skipped_with_a_reason() {
    let queue =
        |arguments: &str| format!(r#"{{"queues": [{{"name": "q", "arguments": {arguments}}}]}}"#);
    let nested = "[".repeat(20) + &"]".repeat(20);
    for (text, expected) in [
        (
            r#"{"users": "bob"}"#,
            "users: prevents the whole import: this is not a list",
        ),
        (
            r#"{"users": [5]}"#,
            "users[0]: prevents the whole import: this is not an object",
        ),
        (
            r#"{"users": [{"name": 5}]}"#,
            "user '' (users[0]): prevents the whole import: name: invalid type: integer `5`, expected a string",
        ),
        (
            r#"{"users": [{"name": "u", "password_hash": "?"}]}"#,
            "user 'u' (users[0]): applied without a password: password_hash is not Base64 (",
        ),
        (
            r#"{"users": [{"name": "u", "password_hash": "AA==", "hashing_algorithm": "rot13"}]}"#,
            "user 'u' (users[0]): applied without a password: unknown hashing_algorithm 'rot13'; the known algorithms are rabbit_password_hashing_",
        ),
        (
            r#"{"users": [{"name": "u", "password_hash": "AA==", "password": "x"}]}"#,
            "user 'u' (users[0]): prevents the whole import: it has both password and password_hash",
        ),
        (
            r#"{"permissions": [{"user": "u", "vhost": "/", "configure": "", "write": "", "read": ""}]}"#,
            "permissions of user 'u' in vhost '/' (permissions[0]): skipped: no user 'u'; add it to the definitions",
        ),
        (
            r#"{"policies": [{"vhost": "/", "name": "p", "pattern": "", "definition": {"max-lenght": 5}}]}"#,
            "policy 'p' in vhost '/' (policies[0]): prevents the whole import: 'max-lenght' is not a recognised policy setting",
        ),
        (
            r#"{"policies": [{"name": "p", "pattern": "", "apply-to": "all queues", "definition": {}}]}"#,
            "policy 'p' in vhost '/' (policies[0]): prevents the whole import: apply-to 'all queues' is not one of all, queues, classic_queues, \
             quorum_queues, streams, exchanges",
        ),
        (
            &queue(r#"{"n": 18446744073709551615}"#),
            "queue 'q' in vhost '/' (queues[0]): skipped: the number 18446744073709551615 is too large",
        ),
        (
            &queue(&format!(r#"{{"n": {nested}}}"#)),
            "queue 'q' in vhost '/' (queues[0]): skipped: ",
        ),
        (
            &queue(&format!(r#"{{"{}": 1}}"#, "x".repeat(256))),
            "queue 'q' in vhost '/' (queues[0]): skipped: the name of an argument is longer than 255",
        ),
        (
            r#"{"exchanges": [{"vhost": "/", "name": "x", "type": "x-recent-history"}]}"#,
            "exchange 'x' in vhost '/' (exchanges[0]): skipped: unknown exchange type 'x-recent-history'",
        ),
        (
            r#"{"queues": [{"name": "q", "vhost": "v\nv"}]}"#,
            "queue 'q' in vhost 'v v' (queues[0]): skipped: vhost v v not found",
        ),
        (
            r#"{"bindings": [{"source": "x", "destination": "q", "destination_type": "stream"}]}"#,
            "binding from 'x' to 'q' in vhost '/' (bindings[0]): skipped: destination_type 'stream' is neither queue nor exchange",
        ),
    ] {
        let skipped = check(text.as_bytes()).expect(text);
        let [skipped] = &skipped[..] else {
            panic!("{text}: {skipped:?}");
        };
        assert!(skipped.to_string().starts_with(expected), "{skipped}");
        assert!(skipped.is_error, "{skipped}");
    }
}

#[test]
fn other_entries_are_applied_if_one_is_skipped() {
    let text = r#"{"queues": [{"name": ""}, {"name": "q"}], "users": [{}, {"name": "u"}]}"#;
    assert_eq!(
        skipped(text),
        [
            "user '' (users[0]): prevents the whole import: missing field `name`",
            "queue '' in vhost '/' (queues[0]): skipped: the queue has no name",
        ]
    );
    let definitions = read(text.as_bytes(), None).expect("valid");
    let mut topology = empty();
    apply_all(&mut topology, &definitions.list);
    assert!(topology.queue("/", "q").is_some() && topology.user("u").is_some());
}

#[test]
fn existing_queue_with_other_arguments_stays() {
    let text = r#"{"queues": [{"name": "q", "arguments": {"x-max-length": 5}}, {"name": "q"}]}"#;
    assert_eq!(
        skipped(text),
        [
            "queue 'q' in vhost '/' (queues[1]): skipped: inequivalent arg 'x-max-length' for queue 'q' in vhost '/': received \
             none but current is the value '5' of type 'long'; to replace what exists, delete it and import again"
        ]
    );
}

#[test]
fn file_is_read_up_to_its_maximum_size() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("definitions.json");
    let error = load(&path).expect_err("not there yet").to_string();
    assert!(
        error.starts_with(&format!(
            "cannot use the definitions in {}: ",
            path.display()
        )),
        "{error}"
    );
    std::fs::write(&path, CLUSTER).expect("written");
    let loaded = load(&path).expect("valid");
    assert_eq!(loaded.list.len(), parse(CLUSTER).len());
    let file = std::fs::File::options()
        .append(true)
        .open(&path)
        .expect("there");
    file.set_len(DEFINITIONS_BYTES).expect("a sparse file");
    let error = load(&path).expect_err("zeros are no JSON").to_string();
    assert!(error.contains("trailing characters"), "{error}");
    file.set_len(DEFINITIONS_BYTES + 1).expect("a sparse file");
    let error = load(&path).expect_err("too large").to_string();
    assert!(
        error.contains("the file is larger than 67108864 bytes"),
        "{error}"
    );
}

#[test]
fn files_of_a_directory_apply_in_the_order_of_their_names() {
    let directory = tempfile::tempdir().expect("a directory");
    let write =
        |name: &str, text: &str| std::fs::write(directory.path().join(name), text).expect(name);
    write(
        "01-users.json",
        r#"{"users": [{"name": "bob", "password_hash": ""}]}"#,
    );
    let permissions = r#"{"permissions": [
        {"user": "bob", "vhost": "/", "configure": "", "write": "", "read": ".*"},
        {"user": "eve", "vhost": "/", "configure": "", "write": "", "read": ".*"}]}"#;
    write("02-permissions.json", permissions);
    std::fs::create_dir(directory.path().join("..2026_01_01")).expect("a directory");
    write(".definitions.json.swp", "no JSON");
    let skipped = check_files(directory.path()).expect("valid");
    let skipped: Vec<_> = skipped.iter().map(ToString::to_string).collect();
    let expected = "02-permissions.json: permissions of user 'eve' in vhost '/' (permissions[1]): skipped: \
                    no user 'eve'; add it to the definitions";
    assert_eq!(skipped, [expected]);

    write("03-wrong.json", "{");
    let error = check_files(directory.path())
        .expect_err("no JSON")
        .to_string();
    assert!(error.contains("03-wrong.json: EOF"), "{error}");
}

#[test]
fn permissions_of_the_built_in_user_need_no_user_entry() {
    let permissions = r#""permissions": [{"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}]"#;
    assert_eq!(skipped(&format!("{{{permissions}}}")), [""; 0]);
    // The first stored user replaces the built-in one.
    let with_user =
        format!(r#"{{{permissions}, "users": [{{"name": "u", "password_hash": ""}}]}}"#);
    assert_eq!(skipped(&with_user).len(), 1);
}
