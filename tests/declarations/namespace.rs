//! The virtual host and the users of a namespace that shares a broker.

use std::collections::BTreeSet;

use warren_operator::api::Rights;
use warren_operator::declarations::inventory::{Inventory, Records};
use warren_operator::declarations::object::BrokerObject;
use warren_operator::declarations::sync::namespace::{
    DesiredNamespace, MessageStore, NamespaceSync,
};

use super::*;

impl World {
    pub(super) async fn declare(&mut self, desired: &DesiredNamespace) -> Result<SyncReport> {
        let mut sync = NamespaceSync::new(&self.api, &self.uid, "shop", &mut self.cache);
        sync.declare("uid", desired).await?;
        Ok(sync.into_report())
    }

    pub(super) async fn release(&mut self, protected: &BTreeSet<MessageStore>) -> Result<bool> {
        let mut sync = NamespaceSync::new(&self.api, &self.uid, "shop", &mut self.cache);
        Ok(sync.release(protected).await?)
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
async fn leftovers_count_against_the_limit_and_users_come_first() -> Result<()> {
    let mut world = World::new()?;
    let leftovers = Records {
        own: long_objects(22),
        inherited: Vec::new(),
    };
    inventory().write(&world.api, &leftovers).await?;
    let mut desired = namespace(
        &["app"],
        json!({"queues": [{"vhost": "shop", "name": "q"}]}),
    )?;
    desired.keeps_topology = true;
    let report = world.declare(&desired).await?;
    assert_eq!(reasons(&report.topology), [("queue q in shop", "TooLong")]);
    assert!(!world.exists("/api/queues/shop/q").await?);
    assert!(world.exists("/api/users/app").await?);
    assert!(inventory().read(&world.api).await?.own[0].is_user());
    Ok(())
}

#[tokio::test]
async fn users_are_revoked_although_the_inventory_cannot_grow() -> Result<()> {
    let mut world = World::new()?;
    world.declare(&namespace(&["old"], json!({}))?).await?;
    let mut full = inventory().read(&world.api).await?;
    full.own.extend(long_objects(63));
    inventory().write(&world.api, &full).await?;
    let names: Vec<String> = (0..100).map(|number| format!("{number:0200}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let result = world.declare(&namespace(&names, json!({}))?).await;
    let error = result.err().context("the inventory has room")?;
    ensure!(error.to_string().contains("the limit is 64"), "{error}");
    assert!(!world.exists("/api/users/old").await?);
    assert!(!world.exists(&format!("/api/users/{}", names[0])).await?);
    Ok(())
}

fn queue_with_policy(type_: &str, definition: &Value) -> Result<DesiredNamespace> {
    let topology = json!({
        "queues": [{"vhost": "shop", "name": "q", "arguments": {"x-queue-type": type_}}],
        "policies": [{"vhost": "shop", "name": "q", "pattern": "^q$", "applyTo": "queues", "definition": definition}],
    });
    namespace(&[], topology)
}

#[tokio::test]
async fn policy_for_another_type_of_queue_is_reported() -> Result<()> {
    let (suitable, quorum_only) = (json!({"max-length": 9}), json!({"delivery-limit": 3}));
    let mut world = World::new()?;
    let report = world
        .declare(&queue_with_policy("classic", &suitable)?)
        .await?;
    assert_eq!(report.topology, []);

    let report = world
        .declare(&queue_with_policy("quorum", &quorum_only)?)
        .await?;
    assert_eq!(reasons(&report.topology), [("queue q in shop", "Refused")]);
    let queue = world
        .request_by_user(Method::GET, "/api/queues/shop/q", Value::Null)
        .await?;
    assert_eq!(queue["effective_policy_definition"], suitable);

    let report = world
        .declare(&queue_with_policy("classic", &quorum_only)?)
        .await?;
    assert_eq!(reasons(&report.topology), [("policy q in shop", "Refused")]);
    Ok(())
}

#[tokio::test]
async fn policies_apply_to_quorum_queues_and_streams() -> Result<()> {
    let mut world = World::new()?;
    for type_ in ["quorum", "stream"] {
        let desired = queue_with_policy(type_, &json!({"max-length-bytes": 1_000_000}))?;
        for _ in 0..2 {
            assert_eq!(world.declare(&desired).await?.topology, []);
            world
                .request_by_user(Method::DELETE, "/api/policies/shop/q", Value::Null)
                .await?;
        }
        world
            .request_by_user(Method::DELETE, "/api/queues/shop/q", Value::Null)
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn disposable_queue_and_delayed_exchange_are_deleted_unless_protected() -> Result<()> {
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
    let mut world = World::new()?;
    assert_eq!(world.declare(&desired).await?.topology, []);
    world
        .request_by_user(
            Method::POST,
            "/api/exchanges/shop/amq.default/publish",
            message,
        )
        .await?;
    for protected in [&desired.disposable, &BTreeSet::new()] {
        assert!(!world.release(protected).await?);
        assert!(world.exists("/api/queues/shop/q").await?);
        assert!(world.exists("/api/exchanges/shop/x").await?);
    }
    world.declare(&desired).await?;
    assert!(world.release(&BTreeSet::new()).await?);
    assert!(!world.exists("/api/vhosts/shop").await?);
    Ok(())
}
