//! A broker whose records were written for another MessageQueue: after a restore, after the promotion
//! of a standby, or on the retained volume of a deleted MessageQueue.

use std::collections::BTreeSet;

use warren_crds::ObjectReason;
use warren_operator::declarations::sync::namespace::{
    DesiredNamespace, MessageStore, NamespaceSync,
};

use super::namespace::namespace;
use super::*;

impl ManagedBroker {
    /// Gives the broker to a MessageQueue with another UID.
    fn replace_message_queue(&mut self) {
        self.uid.push_str("-next");
        self.cache = SyncCache::default();
    }

    async fn get(&self, path: &str) -> Result<Value> {
        self.request_by_user(Method::GET, path, Value::Null).await
    }

    async fn publish_in_shop(&self, queue: &str) -> Result<()> {
        let message = json!({"properties": {}, "routing_key": queue, "payload": "x", "payload_encoding": "string"});
        let path = "/api/exchanges/shop/amq.default/publish";
        let answer = self.request_by_user(Method::POST, path, message).await?;
        ensure!(answer["routed"] == true, "{answer}");
        Ok(())
    }

    /// Checks that the broker has all objects that [`tenant`] declares for `name`.
    async fn check_intact(&self, name: &str) -> Result<()> {
        for kind in ["queues", "exchanges", "policies", "permissions"] {
            self.get(&format!("/api/{kind}/shop/{name}")).await?;
        }
        let path = format!("/api/bindings/shop/e/{name}/q/{name}");
        let bindings = self.get(&path).await?;
        ensure!(bindings[0]["source"] == name, "{bindings}");
        Ok(())
    }
}

/// For each name: a queue with `deletionPolicy: Delete`, an exchange, a binding, a policy and a user.
fn tenant(names: &[&str]) -> Result<DesiredNamespace> {
    let mut objects = Vec::new();
    let mut bindings = Vec::new();
    let mut policies = Vec::new();
    for name in names {
        objects.push(json!({"vhost": "shop", "name": name}));
        bindings.push(json!({"vhost": "shop", "source": name, "destination": name}));
        policies.push(json!({"vhost": "shop", "name": name, "pattern": format!("^{name}$"), "definition": {"max-length": 9}}));
    }
    let topology = json!({"queues": objects, "exchanges": objects, "bindings": bindings, "policies": policies});
    let mut desired = namespace(names, topology)?;
    for user in &mut desired.state.users {
        user.rights.permissions = serde_json::from_value(json!([{"vhost": "shop", "read": ".*"}]))?;
        let queue = MessageStore::Queue(user.name.clone());
        desired.disposable.insert(queue);
    }
    Ok(desired)
}

/// A broker that has [`tenant`] from an earlier MessageQueue, with a message in each queue.
async fn restored(names: &[&str]) -> Result<ManagedBroker> {
    let mut managed = ManagedBroker::new()?;
    let report = managed.declare(&tenant(names)?).await?;
    ensure!(report.topology.is_empty(), "{report:?}");
    for name in names {
        managed.publish_in_shop(name).await?;
    }
    managed.replace_message_queue();
    Ok(managed)
}

#[tokio::test]
async fn tenant_without_objects_for_the_new_message_queue_loses_nothing() -> Result<()> {
    let mut managed = restored(&["a"]).await?;
    for _ in 0..2 {
        assert!(!managed.release(&BTreeSet::new()).await?);
        managed.check_intact("a").await?;
    }
    Ok(())
}

#[tokio::test]
async fn queues_are_adopted_one_by_one_and_only_adopted_ones_are_deleted() -> Result<()> {
    let mut managed = restored(&["a", "b", "c"]).await?;
    let report = managed.declare(&tenant(&["a"])?).await?;
    assert!(report.deleted.is_empty(), "{report:?}");
    assert_eq!(report.inherited.len(), 10, "{report:?}");
    let report = managed.declare(&tenant(&["a", "b"])?).await?;
    assert_eq!(report.inherited.len(), 5, "{report:?}");
    for name in ["a", "b", "c"] {
        managed.check_intact(name).await?;
    }

    // The tenant deletes its objects while no operator runs.
    managed.cache = SyncCache::default();
    assert!(
        !managed
            .release(&tenant(&["a", "b", "c"])?.disposable)
            .await?
    );
    for path in ["queues/shop/a", "queues/shop/b", "users/a"] {
        assert!(!managed.exists(&format!("/api/{path}")).await?, "{path}");
    }
    managed.check_intact("c").await
}

#[tokio::test]
async fn adopted_queue_loses_the_policy_and_bindings_that_its_declaration_lacks() -> Result<()> {
    let mut managed = restored(&["a", "b"]).await?;
    let topology = json!({"queues": [{"vhost": "shop", "name": "a"}]});
    managed.declare(&namespace(&[], topology)?).await?;
    assert!(!managed.exists("/api/policies/shop/a").await?);
    assert_eq!(managed.get("/api/bindings/shop/e/a/q/a").await?, json!([]));
    assert!(managed.exists("/api/queues/shop/a").await?);
    assert!(managed.exists("/api/exchanges/shop/a").await?);
    managed.check_intact("b").await
}

#[tokio::test]
async fn second_restore_inherits_adopted_and_inherited_objects() -> Result<()> {
    let mut managed = restored(&["a", "b"]).await?;
    managed.declare(&tenant(&["a"])?).await?;
    managed.replace_message_queue();
    let report = managed.declare(&tenant(&[])?).await?;
    assert_eq!(report.inherited.len(), 10, "{report:?}");
    managed.check_intact("a").await?;
    managed.check_intact("b").await
}

#[tokio::test]
async fn earlier_deletion_policy_does_not_apply_to_an_adopted_queue() -> Result<()> {
    let mut managed = restored(&["a"]).await?;
    let mut retaining = tenant(&["a"])?;
    let deleted = std::mem::take(&mut retaining.disposable);
    managed.declare(&retaining).await?;
    assert!(!managed.release(&deleted).await?);
    assert!(managed.exists("/api/queues/shop/a").await?);
    Ok(())
}

#[tokio::test]
async fn adopted_delayed_exchange_stays_for_an_inherited_queue() -> Result<()> {
    let with_queue = |name: &str| {
        let topology = json!({
            "queues": [{"vhost": "shop", "name": name}],
            "exchanges": [{"vhost": "shop", "name": "x", "type": "x-delayed-message", "arguments": {"x-delayed-type": "direct"}}],
            "bindings": [{"vhost": "shop", "source": "x", "destination": name}],
        });
        namespace(&[], topology)
    };
    let mut managed = ManagedBroker::new()?;
    managed.declare(&with_queue("old")?).await?;
    managed.replace_message_queue();
    let mut desired = with_queue("new")?;
    desired.disposable = [
        MessageStore::Queue("new".into()),
        MessageStore::Exchange("x".into()),
    ]
    .into();
    managed.declare(&desired).await?;
    managed.release(&desired.disposable).await?;
    assert!(!managed.exists("/api/queues/shop/new").await?);
    assert!(managed.exists("/api/exchanges/shop/x").await?);
    Ok(())
}

#[tokio::test]
async fn refused_namespace_loses_its_inherited_users_and_keeps_its_queues() -> Result<()> {
    let mut managed = restored(&["a"]).await?;
    let mut sync = NamespaceSync::new(&managed.api, &managed.uid, "shop", &mut managed.cache);
    sync.revoke().await?;
    assert_eq!(sync.into_report().deleted, ["user a"]);
    assert!(!managed.release(&BTreeSet::new()).await?);
    assert!(managed.exists("/api/queues/shop/a").await?);
    Ok(())
}

#[tokio::test]
async fn inherited_user_loses_its_permissions_in_other_namespaces() -> Result<()> {
    let mut managed = restored(&["a"]).await?;
    let publish = json!({"configure": "", "write": "^orders$", "read": ""});
    managed
        .request_by_user(Method::PUT, "/api/vhosts/billing", json!({}))
        .await?;
    managed
        .request_by_user(Method::PUT, "/api/permissions/billing/a", publish)
        .await?;
    managed.release(&BTreeSet::new()).await?;
    assert!(!managed.exists("/api/permissions/billing/a").await?);
    managed.check_intact("a").await
}

#[tokio::test]
async fn message_queue_takes_over_an_inherited_user_of_a_tenant() -> Result<()> {
    let mut managed = restored(&["a"]).await?;
    let users = json!([{"name": "a", "permissions": [{"read": ".*"}]}]);
    managed
        .synchronize(&declared(users, "one", json!({}))?)
        .await?;
    managed.release(&BTreeSet::new()).await?;
    assert!(managed.exists("/api/permissions/%2F/a").await?);
    Ok(())
}

#[tokio::test]
async fn inherited_objects_are_forgotten_after_an_administrator_deletes_them() -> Result<()> {
    let mut managed = restored(&["a"]).await?;
    for path in ["/api/vhosts/shop", "/api/users/a"] {
        managed
            .request_by_user(Method::DELETE, path, Value::Null)
            .await?;
    }
    assert!(managed.release(&BTreeSet::new()).await?);
    for list in ["namespace", "disposable"] {
        let path = format!("/api/global-parameters/warren_{list}_shop_0");
        assert!(!managed.exists(&path).await?, "{path}");
    }
    Ok(())
}

#[tokio::test]
async fn objects_that_the_new_manifest_lacks_stay_and_are_reported() -> Result<()> {
    let mut topology = shop();
    topology["deletionPolicy"] = "Delete".into();
    let all = declared(json!([{"name": "app"}]), "one", topology)?;
    let mut managed = ManagedBroker::new()?;
    managed.synchronize(&all).await?;
    managed.replace_message_queue();
    for _ in 0..2 {
        let report = managed.synchronize(&DesiredState::empty()).await?;
        assert!(report.deleted.is_empty(), "{report:?}");
        assert_eq!(
            reasons(&report.users),
            [("user app", ObjectReason::Inherited)]
        );
        assert_eq!(report.topology.len(), 6, "{report:?}");
    }
    assert_eq!(managed.synchronize(&all).await?, SyncReport::default());
    let report = managed.synchronize(&DesiredState::empty()).await?;
    assert_eq!(report.deleted.len(), 7, "{report:?}");
    Ok(())
}
