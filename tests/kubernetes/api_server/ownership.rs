//! Objects of other owners, changes by other clients, and objects of deleted MessageQueues.

use super::*;

#[tokio::test]
async fn a_foreign_object_is_left_as_it_is() {
    let setup = TestNamespace::new("foreign").await;
    let foreign = json!({"metadata": {"name": "hello-config"}, "data": {"mine": "yes"}});
    let foreign: ConfigMap = serde_json::from_value(foreign).unwrap();
    let made = setup
        .api::<ConfigMap>()
        .create(&PostParams::default(), &foreign)
        .await
        .unwrap();
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    assert_eq!(setup.reconcile("hello").await, Outcome::Refused);
    assert_eq!(
        setup.api::<ConfigMap>().get("hello-config").await.unwrap(),
        made
    );
    let status = setup.status("hello").await;
    let degraded = find(&status, DEGRADED).unwrap();
    assert_eq!(
        (degraded.status.as_str(), degraded.reason.as_str()),
        ("True", "OwnershipConflict")
    );
    assert!(
        degraded
            .message
            .starts_with("ConfigMap hello-config already exists"),
        "{}",
        degraded.message
    );
    assert_eq!(status.binding, None);
    assert_eq!(setup.writes_of_reconcile("hello").await, 0);
    setup
        .api::<ConfigMap>()
        .delete("hello-config", &DeleteParams::default())
        .await
        .unwrap();
    setup.reconcile("hello").await;
    assert_eq!(
        find(&setup.status("hello").await, DEGRADED).unwrap().status,
        "False"
    );
    setup.end().await;
}

#[tokio::test]
async fn removed_fields_are_deleted_from_the_objects() {
    let setup = TestNamespace::new("removal").await;
    setup
        .apply(
            "hello",
            json!({"replicas": 0, "nodeSelector": {"disk": "fast"}}),
        )
        .await
        .unwrap();
    setup.reconcile("hello").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    assert_eq!(setup.pod("hello").await.node_selector, None);
    setup.end().await;
}

#[tokio::test]
async fn changes_of_other_clients_are_reverted_completely() {
    let setup = TestNamespace::new("drift").await;
    setup
        .apply(
            "hello",
            json!({"replicas": 0, "resources": {"limits": {"cpu": 1}}}),
        )
        .await
        .unwrap();
    setup.reconcile("hello").await;
    let another = PatchParams::default();
    let services = setup.api::<Service>();
    let sets = setup.api::<StatefulSet>();
    let port = json!({"spec": {"ports": [{"name": "amqps", "port": 1234}]}});
    services
        .patch("hello", &another, &Patch::Merge(port))
        .await
        .unwrap();
    let owner = setup.api::<ConfigMap>().get("hello-config").await.unwrap();
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": owner.name_any(), "uid": owner.uid()});
    let owners = Patch::Strategic(json!({"metadata": {"ownerReferences": [owner]}}));
    services.patch("hello", &another, &owners).await.unwrap();
    let intruder = json!({"spec": {"template": {"spec": {"containers": [{"name": "intruder", "image": "x"}]}}}});
    sets.patch("hello", &another, &Patch::Strategic(intruder))
        .await
        .unwrap();
    assert_eq!(setup.pod("hello").await.containers.len(), 2);

    setup.reconcile("hello").await;
    let service = services.get("hello").await.unwrap();
    assert_eq!(
        service.owner_references().len(),
        2,
        "others may own it, too"
    );
    let ports = service.spec.unwrap().ports.unwrap();
    assert_eq!(
        ports.iter().map(|port| port.port).collect::<Vec<_>>(),
        [5671]
    );
    let containers = setup.pod("hello").await.containers;
    assert_eq!(
        containers
            .iter()
            .map(|container| container.name.as_str())
            .collect::<Vec<_>>(),
        ["broker"]
    );

    // The repair owns no fields, so removed fields still disappear.
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    assert_eq!(
        setup.pod("hello").await.containers[0]
            .resources
            .clone()
            .unwrap_or_default()
            .limits,
        None
    );
    setup.check_no_more_writes("hello").await;
    setup.end().await;
}

#[tokio::test]
async fn the_deletion_policy_decides_about_the_volume() {
    let setup = TestNamespace::new("deletion").await;
    for (name, policy) in [("kept", "Retain"), ("removed", "Delete")] {
        setup
            .apply(
                name,
                json!({"storage": {"size": "64Mi", "deletionPolicy": policy}}),
            )
            .await
            .unwrap();
        setup.reconcile(name).await;
        setup.await_stateful_set(name, 1).await;
        setup
            .api::<PersistentVolumeClaim>()
            .get(&format!("data-{name}-0"))
            .await
            .unwrap();
        setup
            .api::<MessageQueue>()
            .delete(name, &DeleteParams::background())
            .await
            .unwrap();
        setup.await_absence::<StatefulSet>(name).await;
        setup
            .await_absence::<Secret>(&format!("{name}-default-user"))
            .await;
        assert_eq!(setup.reconcile(name).await, Outcome::Gone);
    }
    setup
        .await_absence::<PersistentVolumeClaim>("data-removed-0")
        .await;
    let kept = setup
        .api::<PersistentVolumeClaim>()
        .get("data-kept-0")
        .await
        .unwrap();
    assert_eq!(kept.metadata.deletion_timestamp, None);
    setup.end().await;
}

#[tokio::test]
async fn a_message_queue_waits_until_objects_of_its_namesake_are_deleted() {
    let setup = TestNamespace::new("successor").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    // A finalizer keeps the Service, which makes the race certain.
    let held = |finalizers: Value| Patch::Merge(json!({"metadata": {"finalizers": finalizers}}));
    let services = setup.api::<Service>();
    services
        .patch(
            "hello",
            &PatchParams::default(),
            &held(json!(["example.org/held"])),
        )
        .await
        .unwrap();
    setup
        .api::<MessageQueue>()
        .delete("hello", &DeleteParams::background())
        .await
        .unwrap();
    setup.await_absence::<MessageQueue>("hello").await;
    setup.await_absence::<StatefulSet>("hello").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    assert_eq!(setup.reconcile("hello").await, Outcome::Refused);
    services
        .patch("hello", &PatchParams::default(), &held(Value::Null))
        .await
        .unwrap();
    setup.await_absence::<Service>("hello").await;
    assert_ne!(setup.reconcile("hello").await, Outcome::Refused);
    setup.end().await;
}

#[tokio::test]
async fn restored_objects_are_adopted_with_user_and_ca() {
    let setup = TestNamespace::new("restored").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    let secrets = setup.api::<Secret>();
    let entries = async |name: &str| secrets.get(name).await.unwrap().data;
    let before = (
        entries("hello-default-user").await,
        entries("hello-ca").await,
    );
    let set = setup.api::<StatefulSet>().get("hello").await.unwrap().uid();
    // All objects are left without an owner, as after a restore.
    let orphan = DeleteParams {
        propagation_policy: Some(PropagationPolicy::Orphan),
        ..DeleteParams::default()
    };
    setup
        .api::<MessageQueue>()
        .delete("hello", &orphan)
        .await
        .unwrap();
    setup.await_absence::<MessageQueue>("hello").await;
    let uid = setup
        .apply("hello", json!({"replicas": 0}))
        .await
        .unwrap()
        .uid()
        .unwrap();
    assert_ne!(setup.reconcile("hello").await, Outcome::Refused);
    assert_eq!(
        (
            entries("hello-default-user").await,
            entries("hello-ca").await
        ),
        before
    );
    let taken = setup.api::<StatefulSet>().get("hello").await.unwrap();
    assert!(taken.uid() == set && is_controlled_by(&taken.metadata, &uid));
    setup.end().await;
}
