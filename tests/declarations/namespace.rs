//! The virtual host and the users of a namespace that shares a broker.

use std::collections::BTreeSet;

use warren_crds::{ObjectReason, Rights};
use warren_operator::declarations::inventory::{Inventory, Records};
use warren_operator::declarations::object::BrokerObject;
use warren_operator::declarations::sync::namespace::{
    DesiredNamespace, MessageStore, NamespaceSync,
};

use super::*;

impl ManagedBroker {
    pub(super) async fn declare(&mut self, desired: &DesiredNamespace) -> Result<SyncReport> {
        let mut sync = NamespaceSync::new(&self.api, &self.uid, "shop", &mut self.cache);
        sync.declare("uid", desired).await?;
        Ok(sync.into_report())
    }

    pub(super) async fn release(&mut self, deleted: &BTreeSet<MessageStore>) -> Result<bool> {
        let mut sync = NamespaceSync::new(&self.api, &self.uid, "shop", &mut self.cache);
        Ok(sync.release(deleted).await?)
    }
}

pub(super) fn namespace(users: &[&str], mut topology: Value) -> Result<DesiredNamespace> {
    topology["deletionPolicy"] = json!("Delete");
    let mut state = declared(json!([]), "", topology)?;
    state.users.extend(users.iter().map(|&name| DesiredUser {
        name: name.into(),
        login: Login::Token,
        rights: Rights::default(),
    }));
    Ok(DesiredNamespace {
        state,
        ..DesiredNamespace::default()
    })
}

fn inventory() -> Inventory {
    Inventory::named("warren_namespace_shop".into(), UID)
}

/// Objects that each need a part of the inventory.
fn long_objects(count: usize) -> Vec<BrokerObject> {
    let object = |number| BrokerObject::Exchange("shop".into(), format!("{number:012260}"));
    (0..count).map(object).collect()
}

#[tokio::test]
async fn broker_understands_the_inventory() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let topology = json!({
        "queues": [{"vhost": "shop", "name": "q", "policy": {"max-length": 9}, "bindings": [{"exchange": "x"}]}],
        "exchanges": [{"vhost": "shop", "name": "x", "type": "topic"}],
    });
    managed.declare(&namespace(&["app"], topology)?).await?;
    for kind in ["vhost", "user", "policy", "exchange", "queue", "binding"] {
        let path = format!("/api/warren/declared?kind={kind}");
        let found = managed
            .request_by_user(Method::GET, &path, Value::Null)
            .await?;
        assert_eq!(found[0]["namespace"], "shop", "{kind}");
    }
    Ok(())
}

#[tokio::test]
async fn leftovers_count_against_the_limit_but_stop_no_user() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let leftovers = Records {
        own: long_objects(22),
        inherited: Vec::new(),
    };
    inventory().write(&managed.api, &leftovers).await?;
    let mut desired = namespace(
        &["app"],
        json!({"queues": [{"vhost": "shop", "name": "q"}]}),
    )?;
    desired.keeps_topology = true;
    let report = managed.declare(&desired).await?;
    assert_eq!(
        reasons(&report.topology),
        [("queue q in shop", ObjectReason::SizeLimitExceeded)]
    );
    assert!(!managed.exists("/api/queues/shop/q").await?);
    assert!(managed.exists("/api/users/app").await?);
    let records = inventory().read(&managed.api).await?;
    assert!(records.own.iter().any(BrokerObject::is_user));
    Ok(())
}

#[tokio::test]
async fn users_are_revoked_although_the_inventory_cannot_grow() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    managed.declare(&namespace(&["old"], json!({}))?).await?;
    let mut full = inventory().read(&managed.api).await?;
    full.own.extend(long_objects(63));
    inventory().write(&managed.api, &full).await?;
    let names: Vec<String> = (0..100).map(|number| format!("{number:0200}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let result = managed.declare(&namespace(&names, json!({}))?).await;
    let error = result.err().context("the inventory has room")?;
    ensure!(error.to_string().contains("the limit is 64"), "{error}");
    assert!(!managed.exists("/api/users/old").await?);
    assert!(!managed.exists(&format!("/api/users/{}", names[0])).await?);
    Ok(())
}

fn queue_with_policy(type_: &str, definition: &Value) -> Result<DesiredNamespace> {
    let queue = json!({"vhost": "shop", "name": "q", "type": type_, "policy": definition});
    namespace(&[], json!({"queues": [queue]}))
}

#[tokio::test]
async fn policy_for_another_type_of_queue_is_reported() -> Result<()> {
    let suitable = json!({"max-length": 9});
    let quorum_only = json!({"delivery-limit": 3});
    let mut managed = ManagedBroker::new()?;
    let report = managed
        .declare(&queue_with_policy("classic", &suitable)?)
        .await?;
    assert_eq!(report.topology, []);

    let report = managed
        .declare(&queue_with_policy("quorum", &quorum_only)?)
        .await?;
    assert_eq!(
        reasons(&report.topology),
        [("queue q in shop", ObjectReason::ArgumentsDiffer)]
    );
    let queue = managed
        .request_by_user(Method::GET, "/api/queues/shop/q", Value::Null)
        .await?;
    assert_eq!(queue["effective_policy_definition"], suitable);

    let report = managed
        .declare(&queue_with_policy("classic", &quorum_only)?)
        .await?;
    assert_eq!(
        reasons(&report.topology),
        [("policy q in shop", ObjectReason::Refused)]
    );
    let queue = managed
        .request_by_user(Method::GET, "/api/queues/shop/q", Value::Null)
        .await?;
    assert_eq!(queue["effective_policy_definition"], suitable);
    Ok(())
}

#[tokio::test]
async fn policies_apply_to_quorum_queues_and_streams() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    for type_ in ["quorum", "stream"] {
        let desired = queue_with_policy(type_, &json!({"max-length-bytes": 1_000_000}))?;
        for _ in 0..2 {
            assert_eq!(managed.declare(&desired).await?.topology, []);
            managed
                .request_by_user(Method::DELETE, "/api/policies/shop/q", Value::Null)
                .await?;
        }
        managed
            .request_by_user(Method::DELETE, "/api/queues/shop/q", Value::Null)
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn disposable_queue_and_delayed_exchange_are_deleted_only_with_their_queue_object()
-> Result<()> {
    let exchange = json!({"vhost": "shop", "name": "x", "type": "x-delayed-message", "arguments": {"x-delayed-type": "direct"}});
    let mut desired = namespace(
        &[],
        json!({"queues": [{"vhost": "shop", "name": "q"}], "exchanges": [exchange]}),
    )?;
    desired.disposable = [
        MessageStore::Queue("q".into()),
        MessageStore::Exchange("x".into()),
    ]
    .into();
    let message =
        json!({"properties": {}, "routing_key": "q", "payload": "x", "payload_encoding": "string"});
    let mut managed = ManagedBroker::new()?;
    assert_eq!(managed.declare(&desired).await?.topology, []);
    managed
        .request_by_user(
            Method::POST,
            "/api/exchanges/shop/amq.default/publish",
            message,
        )
        .await?;
    // The Queue has disappeared without its finalizer, so a later one with the same name can't delete these messages either.
    for deleted in [&BTreeSet::new(), &desired.disposable] {
        assert!(!managed.release(deleted).await?);
        assert!(managed.exists("/api/queues/shop/q").await?);
        assert!(managed.exists("/api/exchanges/shop/x").await?);
    }
    managed.declare(&desired).await?;
    assert!(managed.release(&desired.disposable).await?);
    assert!(!managed.exists("/api/vhosts/shop").await?);
    Ok(())
}

#[tokio::test]
async fn operator_ends_only_its_own_pauses() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let queues = ["own", "other"].map(|name| json!({"vhost": "shop", "name": name}));
    let running = namespace(&[], json!({ "queues": queues }))?;
    let paused = DesiredNamespace {
        paused: ["own".to_owned(), "other".to_owned()].into(),
        ..running.clone()
    };
    managed.declare(&running).await?;
    managed
        .request_by_user(Method::PUT, "/api/queues/shop/other/pause", Value::Null)
        .await?;
    for (desired, own) in [(&paused, "paused"), (&running, "running")] {
        assert_eq!(managed.declare(desired).await?.topology, []);
        for (name, state) in [("own", own), ("other", "paused")] {
            let path = format!("/api/queues/shop/{name}");
            let queue = managed.request_by_user(Method::GET, &path, Value::Null);
            assert_eq!(queue.await?["state"], state, "{name}");
        }
    }
    let list = "/api/global-parameters/warren_paused_shop_0";
    assert!(!managed.exists(list).await?);
    Ok(())
}

#[tokio::test]
async fn queue_that_an_application_has_declared_differently_stays_untouched() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let nothing = namespace(&[], json!({}))?;
    managed.declare(&nothing).await?;
    let path = "/api/queues/shop/q";
    let durable = json!({"durable": true});
    managed.request_by_user(Method::PUT, path, durable).await?;
    let mut desired = queue_with_policy("quorum", &json!({"max-length": 9}))?;
    desired.disposable = [MessageStore::Queue("q".into())].into();
    desired.paused = ["q".to_owned()].into();
    assert_eq!(
        reasons(&managed.declare(&desired).await?.topology),
        [("queue q in shop", ObjectReason::ArgumentsDiffer)]
    );
    let queue = managed
        .request_by_user(Method::GET, path, Value::Null)
        .await?;
    assert_ne!(queue["state"], "paused");
    managed.release(&desired.disposable).await?;
    assert!(managed.exists(path).await?);
    Ok(())
}

#[tokio::test]
async fn dead_letters_for_a_missing_queue_are_reported() -> Result<()> {
    let policy = json!({"dead-letter-exchange": "", "dead-letter-routing-key": "typo"});
    let desired = queue_with_policy("classic", &policy)?;
    assert_eq!(
        reasons(&ManagedBroker::new()?.declare(&desired).await?.topology),
        [("policy q in shop", ObjectReason::ExchangeMissing)]
    );
    Ok(())
}

#[tokio::test]
async fn subscription_exchange_changes_its_type_unless_an_application_has_bound_to_it() -> Result<()>
{
    let with_type = |type_: &str| {
        let arguments = json!({"x-source-vhost": "bank"});
        let exchange = json!({"vhost": "shop", "name": "bank/x", "type": type_, "internal": true, "arguments": arguments});
        namespace(&[], json!({"exchanges": [exchange]}))
    };
    let mut managed = ManagedBroker::new()?;
    managed.declare(&with_type("topic")?).await?;
    let queue = "/api/queues/shop/temporary";
    managed
        .request_by_user(Method::PUT, queue, json!({"durable": true}))
        .await?;
    let binding = "/api/bindings/shop/e/bank%2Fx/q/temporary";
    let key = json!({"routing_key": "k"});
    managed.request_by_user(Method::POST, binding, key).await?;
    assert_eq!(
        reasons(&managed.declare(&with_type("direct")?).await?.topology),
        [("exchange bank/x in shop", ObjectReason::ArgumentsDiffer)]
    );
    managed
        .request_by_user(Method::DELETE, queue, Value::Null)
        .await?;
    assert_eq!(managed.declare(&with_type("direct")?).await?.topology, []);
    let exchange = "/api/exchanges/shop/bank%2Fx";
    let exchange = managed
        .request_by_user(Method::GET, exchange, Value::Null)
        .await?;
    assert_eq!(exchange["type"], "direct");
    Ok(())
}

#[tokio::test]
async fn withdrawn_virtual_host_closes_the_connections_to_it() -> Result<()> {
    let with_vhosts = |vhosts: &[&str]| {
        let permissions: Vec<_> = vhosts.iter().map(|vhost| json!({"vhost": vhost})).collect();
        let users = json!([{"name": "app", "permissions": permissions}]);
        declared(users, "secret", json!({"vhosts": [{"name": "bank"}]}))
    };
    let mut managed = ManagedBroker::new()?;
    managed.synchronize(&with_vhosts(&["/", "bank"])?).await?;
    let open = |vhost| Connection::open_as(managed.broker.address, "app", "secret", vhost);
    let _connections = (open("/")?, open("bank")?);
    wait_for_connections(&managed, json!([{"vhost": "/"}, {"vhost": "bank"}])).await?;
    managed.synchronize(&with_vhosts(&["/"])?).await?;
    wait_for_connections(&managed, json!([{"vhost": "/"}])).await
}

async fn wait_for_connections(managed: &ManagedBroker, expected: Value) -> Result<()> {
    let path = "/api/connections?columns=vhost&sort=vhost";
    let listed = async {
        while managed
            .request_by_user(Method::GET, path, Value::Null)
            .await?
            != expected
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    };
    tokio::time::timeout(HANG, listed).await?
}

#[tokio::test]
async fn objects_that_an_application_has_declared_first_outlast_their_queue() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let nothing = namespace(&[], json!({}))?;
    managed.declare(&nothing).await?;
    let binding = "/api/bindings/shop/e/x/q/q";
    for (method, path, body) in [
        (
            Method::PUT,
            "/api/exchanges/shop/x",
            json!({"type": "topic", "durable": true}),
        ),
        (Method::PUT, "/api/queues/shop/q", json!({"durable": true})),
        (Method::POST, binding, json!({"routing_key": "k"})),
    ] {
        managed.request_by_user(method, path, body).await?;
    }
    let queue = json!({"vhost": "shop", "name": "q", "type": "classic", "bindings": [{"exchange": "x", "routingKey": "k"}]});
    let exchange = json!({"vhost": "shop", "name": "x", "type": "topic"});
    let desired = namespace(&[], json!({"queues": [queue], "exchanges": [exchange]}))?;
    assert_eq!(managed.declare(&desired).await?.topology, []);
    managed.declare(&nothing).await?;
    let bindings = managed
        .request_by_user(Method::GET, binding, Value::Null)
        .await?;
    assert_eq!(bindings[0]["routing_key"], "k");
    Ok(())
}

#[tokio::test]
async fn retained_queue_keeps_its_policy_and_messages_beside_a_queue_that_differs() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let policy = json!({"max-length": 9});
    let nothing = namespace(&[], json!({}))?;
    managed
        .declare(&queue_with_policy("quorum", &policy)?)
        .await?;
    let message =
        json!({"properties": {}, "routing_key": "q", "payload": "x", "payload_encoding": "string"});
    let publish = "/api/exchanges/shop/amq.default/publish";
    managed
        .request_by_user(Method::POST, publish, message)
        .await?;
    let mut differing = queue_with_policy("classic", &json!({}))?;
    differing.disposable = [MessageStore::Queue("q".into())].into();
    for desired in [&nothing, &differing, &nothing] {
        managed.declare(desired).await?;
        let queue = managed
            .request_by_user(Method::GET, "/api/queues/shop/q", Value::Null)
            .await?;
        assert_eq!(queue["effective_policy_definition"], policy);
    }
    Ok(())
}

/// The queue `q` with one binding from `exchange`.
fn bound_queue(exchange: &str) -> Value {
    json!({"vhost": "shop", "name": "q", "bindings": [{"exchange": exchange, "routingKey": "k"}]})
}

#[tokio::test]
async fn binding_stays_until_its_replacement_exists() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    for (exchange, expected) in [
        ("amq.topic", "amq.topic"),
        ("amq.dierct", "amq.topic"),
        ("amq.direct", "amq.direct"),
    ] {
        let desired = namespace(&[], json!({"queues": [bound_queue(exchange)]}))?;
        managed.declare(&desired).await?;
        let path = "/api/queues/shop/q/bindings?columns=source";
        let bindings = managed
            .request_by_user(Method::GET, path, Value::Null)
            .await?;
        assert_eq!(bindings, json!([{"source": ""}, {"source": expected}]));
    }
    Ok(())
}

#[tokio::test]
async fn misspelt_argument_of_an_exchange_is_refused() -> Result<()> {
    let exchange = json!({"vhost": "shop", "name": "x", "type": "topic", "arguments": {"alternate-exchang": "amq.fanout"}});
    let desired = namespace(&[], json!({"exchanges": [exchange]}))?;
    assert_eq!(
        reasons(&ManagedBroker::new()?.declare(&desired).await?.topology),
        [("exchange x in shop", ObjectReason::Refused)]
    );
    Ok(())
}

#[tokio::test]
async fn permissions_are_withdrawn_although_the_tenant_makes_its_bindings_unreadable() -> Result<()>
{
    let mut managed = ManagedBroker::new()?;
    let withdrawn = namespace(&["app"], json!({"queues": [bound_queue("amq.topic")]}))?;
    let mut granted = withdrawn.clone();
    granted.state.users[0].rights =
        serde_json::from_value(json!({"permissions": [{"vhost": "/", "write": ".*"}]}))?;
    managed.declare(&granted).await?;
    assert!(managed.exists("/api/permissions/%2F/app").await?);
    for number in 0..100 {
        let binding =
            json!({"routing_key": number.to_string(), "arguments": {"note": "n".repeat(15_000)}});
        managed
            .request_by_user(Method::POST, "/api/bindings/shop/e/amq.topic/q/q", binding)
            .await?;
    }
    assert!(managed.declare(&withdrawn).await.is_err());
    assert!(!managed.exists("/api/permissions/%2F/app").await?);
    Ok(())
}

#[tokio::test]
async fn missing_dead_letter_queue_is_found_across_arguments_and_policy() -> Result<()> {
    let queue = json!({"vhost": "shop", "name": "q", "arguments": {"x-dead-letter-exchange": ""}, "policy": {"dead-letter-routing-key": "typo"}});
    let desired = namespace(&[], json!({"queues": [queue]}))?;
    assert_eq!(
        reasons(&ManagedBroker::new()?.declare(&desired).await?.topology),
        [("policy q in shop", ObjectReason::ExchangeMissing)]
    );
    Ok(())
}

#[tokio::test]
async fn subscription_replaces_an_exchange_without_its_source() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    managed.declare(&namespace(&[], json!({}))?).await?;
    let path = "/api/exchanges/shop/bank%2Fx";
    let mut exchange = json!({"vhost": "shop", "name": "bank/x", "type": "topic", "durable": true, "internal": true});
    managed
        .request_by_user(Method::PUT, path, exchange.clone())
        .await?;
    exchange["arguments"] = json!({"x-source-vhost": "bank"});
    let desired = namespace(&[], json!({"exchanges": [exchange]}))?;
    assert_eq!(managed.declare(&desired).await?.topology, []);
    let found = managed
        .request_by_user(Method::GET, path, Value::Null)
        .await?;
    assert_eq!(found["arguments"], exchange["arguments"]);
    Ok(())
}

#[tokio::test]
async fn routing_key_for_dead_letters_needs_an_exchange() -> Result<()> {
    let desired = queue_with_policy("quorum", &json!({"dead-letter-routing-key": "dead"}))?;
    assert_eq!(
        reasons(&ManagedBroker::new()?.declare(&desired).await?.topology),
        [("policy q in shop", ObjectReason::ExchangeMissing)]
    );
    Ok(())
}

#[tokio::test]
async fn binding_with_an_ignored_argument_is_refused() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    for (arguments, expected) in [
        (
            json!({"x-mach": "any", "a": "1"}),
            Some(ObjectReason::Refused),
        ),
        (json!({"x-match": "any", "a": "1"}), None),
        (json!({"x-match": "any-with-x", "x-tenant": "1"}), None),
    ] {
        let queue = json!({"vhost": "shop", "name": "q", "bindings": [{"exchange": "amq.headers", "arguments": arguments}]});
        let report = managed
            .declare(&namespace(&[], json!({"queues": [queue]}))?)
            .await?;
        assert_eq!(
            report.topology.first().map(|it| it.reason),
            expected,
            "{arguments}"
        );
    }
    Ok(())
}

/// Publishes a message, which a delayed exchange keeps for an hour. Returns whether it was routed.
async fn publish(managed: &ManagedBroker, exchange: &str, key: &str) -> Result<bool> {
    let properties = json!({"headers": {"x-delay": 3_600_000}});
    let message = json!({"properties": properties, "routing_key": key, "payload": "x", "payload_encoding": "string"});
    let path = format!("/api/exchanges/shop/{exchange}/publish");
    let answer = managed
        .request_by_user(Method::POST, &path, message)
        .await?;
    Ok(answer["routed"] == true)
}

#[tokio::test]
async fn retained_queue_gets_the_bindings_of_a_queue_that_differs() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let mut topology = json!({
        "queues": [{"vhost": "shop", "name": "q"}],
        "bindings": [{"vhost": "shop", "source": "amq.topic", "destination": "q", "routingKey": "k"}],
    });
    managed.declare(&namespace(&[], topology.clone())?).await?;
    assert!(publish(&managed, "amq.topic", "k").await?);
    managed.declare(&namespace(&[], json!({}))?).await?;
    topology["queues"][0]["arguments"] = json!({"x-max-length": 9});
    let report = managed.declare(&namespace(&[], topology)?).await?;
    assert_eq!(
        reasons(&report.topology),
        [("queue q in shop", ObjectReason::ArgumentsDiffer)]
    );
    assert!(publish(&managed, "amq.topic", "k").await?);
    Ok(())
}

#[tokio::test]
async fn empty_queue_stays_while_retained_messages_are_on_their_way_to_it() -> Result<()> {
    let retry = |name: &str, exchange: &str, key: &str| json!({"vhost": "shop", "name": name, "policy": {"dead-letter-exchange": exchange, "dead-letter-routing-key": key}});
    let topology = json!({
        "exchanges": [{"vhost": "shop", "name": "x", "type": "x-delayed-message", "arguments": {"x-delayed-type": "direct"}}],
        "queues": [bound_queue("x"), retry("by-name", "", "q"), retry("by-exchange", "x", "k")],
    });
    for (exchange, key, store, is_bound) in [
        ("x", "k", "amq.delayed.x", true),
        ("amq.default", "by-exchange", "by-exchange", true),
        ("amq.default", "by-name", "by-name", false),
    ] {
        let mut managed = ManagedBroker::new()?;
        managed.declare(&namespace(&[], topology.clone())?).await?;
        publish(&managed, exchange, key).await?;
        managed.release(&BTreeSet::new()).await?;
        assert!(managed.exists("/api/queues/shop/q").await?, "{store}");
        assert_eq!(
            managed.exists("/api/bindings/shop/e/x/q/q/k").await?,
            is_bound,
            "{store}"
        );

        let contents = format!("/api/queues/shop/{store}/contents");
        managed
            .request_by_user(Method::DELETE, &contents, Value::Null)
            .await?;
        managed.release(&BTreeSet::new()).await?;
        assert!(!managed.exists("/api/queues/shop/q").await?, "{store}");
    }
    Ok(())
}

#[tokio::test]
async fn queue_for_dead_letters_stays_while_the_next_policy_is_refused() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let queue = json!({"vhost": "shop", "name": "q", "type": "classic", "deadLetters": {}});
    managed
        .declare(&namespace(&[], json!({"queues": [queue]}))?)
        .await?;
    for (policy, stays) in [
        (json!({"delivery-limit": 5}), true),
        (json!({"max-length": 5}), false),
    ] {
        managed
            .declare(&queue_with_policy("classic", &policy)?)
            .await?;
        assert_eq!(
            managed.exists("/api/queues/shop/q.dead-letters").await?,
            stays
        );
    }
    Ok(())
}

#[tokio::test]
async fn queue_with_a_refused_policy_is_not_applied_in_part() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let with = |policy: Value, key: &str| {
        let bindings = json!([{"exchange": "amq.direct", "routingKey": key}]);
        let queue = json!({"vhost": "shop", "name": "q", "policy": policy, "bindings": bindings});
        namespace(&[], json!({"queues": [queue]}))
    };
    let misspelt = with(json!({"mesage-ttl": 1_000}), "new")?;
    let refused = [("policy q in shop", ObjectReason::Refused)];
    assert_eq!(
        reasons(&managed.declare(&misspelt).await?.topology),
        refused
    );
    assert!(!managed.exists("/api/queues/shop/q").await?);

    let valid = with(json!({"message-ttl": 1_000}), "old")?;
    assert_eq!(managed.declare(&valid).await?.topology, []);
    assert_eq!(
        reasons(&managed.declare(&misspelt).await?.topology),
        refused
    );
    let get = async |path| {
        managed
            .request_by_user(Method::GET, path, Value::Null)
            .await
    };
    let bindings = get("/api/bindings/shop/e/amq.direct/q/q?columns=routing_key").await?;
    assert_eq!(bindings, json!([{"routing_key": "old"}]));
    let policy = get("/api/policies/shop/q").await?;
    assert_eq!(policy["definition"]["message-ttl"], 1_000);
    Ok(())
}

#[tokio::test]
async fn queue_with_any_invalid_part_creates_nothing() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    for (part, value) in [
        ("/queues/0/policy", json!({"max-lenght": 5})),
        ("/queues/0/arguments", json!({"x-foo": 5})),
        ("/queues/0/arguments", json!({"x-message-ttl": "abc"})),
        ("/exchanges/0/arguments", json!({"nope": 1})),
    ] {
        let mut topology = json!({
            "exchanges": [{"vhost": "shop", "name": "e", "type": "direct", "arguments": {}}],
            "queues": [{
                "vhost": "shop", "name": "q", "policy": {}, "arguments": {}, "deadLetters": {},
                "bindings": [{"exchange": "e", "routingKey": "q"}],
            }],
        });
        *topology.pointer_mut(part).unwrap() = value;
        let mut desired = namespace(&[], topology)?;
        desired.exchanges_by_queue = [("q".into(), vec!["e".into()])].into();
        let problems = managed.declare(&desired).await?.topology;
        assert_eq!(problems.len(), 1, "{part}: {problems:?}");
        for path in [
            "queues/shop/q",
            "queues/shop/q.dead-letters",
            "exchanges/shop/e",
            "policies/shop/q",
        ] {
            assert!(
                !managed.exists(&format!("/api/{path}")).await?,
                "{part}: {path}"
            );
        }
    }
    Ok(())
}

#[tokio::test]
async fn backlog_is_dead_lettered_only_when_its_route_exists() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let mut queue = json!({"vhost": "shop", "name": "q", "type": "classic"});
    managed
        .declare(&namespace(&[], json!({"queues": [queue]}))?)
        .await?;
    for _ in 0..10 {
        publish(&managed, "amq.default", "q").await?;
    }
    queue["deadLetters"] = json!({});
    queue["policy"] = json!({"max-length": 1});
    let mut desired = namespace(&[], json!({"queues": [queue]}))?;
    desired.limits.queues = Some(1);
    let report = managed.declare(&desired).await?;
    assert_eq!(
        reasons(&report.topology),
        [
            ("queue q.dead-letters in shop", ObjectReason::Refused),
            ("policy q in shop", ObjectReason::ExchangeMissing),
        ]
    );

    desired.limits.queues = Some(2);
    managed.cache = SyncCache::default();
    assert_eq!(managed.declare(&desired).await?.topology, []);
    tasks::wait_for("nine dead letters", async || {
        let path = "/api/queues/shop/q.dead-letters";
        let queue = managed
            .request_by_user(Method::GET, path, Value::Null)
            .await;
        queue.is_ok_and(|queue| queue["messages"] == 9)
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn policy_waits_for_its_target_unless_its_dead_letters_do() -> Result<()> {
    let mut target = bound_queue("amq.direct");
    target["arguments"] = json!({"x-misspelt": 1});
    for (strategy, applies) in [("at-most-once", false), ("at-least-once", true)] {
        let mut managed = ManagedBroker::new()?;
        let mut source = json!({"vhost": "shop", "name": "source", "type": "quorum"});
        managed
            .declare(&namespace(&[], json!({"queues": [source]}))?)
            .await?;
        source["policy"] = json!({
            "message-ttl": 1, "dead-letter-exchange": "amq.direct", "dead-letter-strategy": strategy, "overflow": "reject-publish",
        });
        managed
            .declare(&namespace(&[], json!({"queues": [source, target]}))?)
            .await?;
        let policy = managed
            .request_by_user(Method::GET, "/api/policies/shop/source", Value::Null)
            .await?;
        assert_eq!(policy["definition"]["message-ttl"] == 1, applies);
    }
    Ok(())
}

/// The queue `q` sends dead letters to `retry`, which returns them through the exchange `x`.
fn retry_loop() -> Value {
    let mut work = bound_queue("x");
    work["policy"] = json!({"dead-letter-exchange": "", "dead-letter-routing-key": "retry"});
    let retry = json!({"vhost": "shop", "name": "retry", "policy": {"dead-letter-exchange": "x", "dead-letter-routing-key": "k"}});
    json!({"exchanges": [{"vhost": "shop", "name": "x"}], "queues": [work, retry]})
}

#[tokio::test]
async fn retry_loop_stays_whole_until_it_is_empty_in_any_order_of_deletions() -> Result<()> {
    for (last_declared, with_message) in [(0, "q"), (0, "retry"), (1, "q"), (1, "retry")] {
        let mut managed = ManagedBroker::new()?;
        managed.declare(&namespace(&[], retry_loop())?).await?;
        let rest = json!({"queues": [retry_loop()["queues"][last_declared]]});
        managed.declare(&namespace(&[], rest)?).await?;
        assert!(publish(&managed, "amq.default", with_message).await?);
        managed.release(&BTreeSet::new()).await?;
        for path in [
            "queues/shop/retry",
            "policies/shop/retry",
            "policies/shop/q",
            "bindings/shop/e/x/q/q/k",
        ] {
            let exists = managed.exists(&format!("/api/{path}")).await?;
            assert!(exists, "{path} {last_declared} {with_message}");
        }

        let contents = format!("/api/queues/shop/{with_message}/contents");
        managed
            .request_by_user(Method::DELETE, &contents, Value::Null)
            .await?;
        assert!(managed.release(&BTreeSet::new()).await?);
    }
    Ok(())
}

#[tokio::test]
async fn other_input_of_a_hash_exchange_is_reported() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let differs = vec![("exchange x in shop", ObjectReason::ArgumentsDiffer)];
    for (header, expected) in [
        ("customer", vec![]),
        ("order", differs),
        ("customer", vec![]),
    ] {
        let exchange = json!({"vhost": "shop", "name": "x", "type": "x-consistent-hash", "arguments": {"hash-header": header}});
        let report = managed
            .declare(&namespace(&[], json!({"exchanges": [exchange]}))?)
            .await?;
        assert_eq!(reasons(&report.topology), expected);
    }
    Ok(())
}

#[tokio::test]
async fn subscribers_outlast_the_users_of_their_source() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let policy = json!({"vhost": "shop", "name": "amq.subscribers.x", "pattern": "^x$", "applyTo": "exchanges", "definition": {"subscribers": ["billing"]}});
    let desired = namespace(&["app"], json!({"policies": [policy]}))?;
    managed.declare(&desired).await?;
    let mut sync = NamespaceSync::new(&managed.api, &managed.uid, "shop", &mut managed.cache);
    sync.revoke_users().await?;
    assert_eq!(sync.into_report().deleted, ["user app"]);

    managed.declare(&desired).await?;
    let mut sync = NamespaceSync::new(&managed.api, &managed.uid, "shop", &mut managed.cache);
    sync.revoke().await?;
    assert_eq!(
        sync.into_report().deleted,
        ["user app", "policy amq.subscribers.x in shop"]
    );
    Ok(())
}

#[tokio::test]
async fn route_stays_for_the_retries_of_an_application_and_for_an_alternate_exchange() -> Result<()>
{
    let route =
        json!({"exchanges": [{"vhost": "shop", "name": "x"}], "queues": [bound_queue("x")]});
    let binding = "/api/bindings/shop/e/x/q/q/k";
    let mut managed = ManagedBroker::new()?;
    managed.declare(&namespace(&[], route)?).await?;
    let source =
        json!({"vhost": "shop", "name": "source", "arguments": {"alternate-exchange": "x"}});
    managed
        .declare(&namespace(&[], json!({"exchanges": [source]}))?)
        .await?;
    assert!(managed.exists(binding).await?);

    let retry = json!({"durable": true, "arguments": {"x-dead-letter-exchange": "x"}});
    managed
        .request_by_user(Method::PUT, "/api/queues/shop/retry", retry)
        .await?;
    publish(&managed, "amq.default", "retry").await?;
    managed.release(&BTreeSet::new()).await?;
    assert!(managed.exists(binding).await?);

    managed
        .request_by_user(
            Method::DELETE,
            "/api/queues/shop/retry/contents",
            Value::Null,
        )
        .await?;
    managed.release(&BTreeSet::new()).await?;
    assert!(!managed.exists("/api/queues/shop/q").await?);
    Ok(())
}

#[tokio::test]
async fn queue_of_an_application_keeps_its_dead_letters_while_it_is_in_use() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let nothing = namespace(&[], json!({}))?;
    managed.declare(&nothing).await?;
    managed
        .request_by_user(Method::PUT, "/api/queues/shop/q", json!({"durable": true}))
        .await?;
    assert!(publish(&managed, "amq.default", "q").await?);
    let queue = json!({"vhost": "shop", "name": "q", "type": "classic", "deadLetters": {}});
    managed
        .declare(&namespace(&[], json!({"queues": [queue]}))?)
        .await?;
    for has_messages in [true, false] {
        managed.declare(&nothing).await?;
        for path in ["/api/policies/shop/q", "/api/queues/shop/q.dead-letters"] {
            assert_eq!(managed.exists(path).await?, has_messages, "{path}");
        }
        managed
            .request_by_user(Method::DELETE, "/api/queues/shop/q/contents", Value::Null)
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn operator_policy_cannot_drop_the_messages_of_a_tenant() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    managed.declare(&namespace(&[], json!({}))?).await?;
    for (vhost, target, definition, is_refused) in [
        ("shop", "queues", json!({"max-length": 5}), true),
        ("shop", "queues", json!({"max-length-bytes": 5}), true),
        (
            "shop",
            "queues",
            json!({"max-length": 5, "overflow": "reject-publish"}),
            false,
        ),
        ("shop", "queues", json!({"overflow": "drop-head"}), true),
        ("shop", "queues", json!({"expires": 20_000}), true),
        ("shop", "queues", json!({"message-ttl": 20_000}), true),
        ("shop", "streams", json!({"max-length-bytes": 5}), false),
        ("%2F", "queues", json!({"max-length": 5}), false),
    ] {
        let path = format!("/api/operator-policies/{vhost}/limit");
        let policy = json!({"pattern": ".*", "apply-to": target, "definition": definition});
        match managed.request_by_user(Method::PUT, &path, policy).await {
            Ok(_) => assert!(!is_refused, "{definition}"),
            Err(error) => assert!(
                is_refused && error.to_string().contains("would drop a tenant"),
                "{error}"
            ),
        }
    }
    Ok(())
}
