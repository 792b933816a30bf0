//! MessageQueues with several replicas. The pods never run, so their brokers form no cluster.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use kube::runtime::wait::await_condition;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use warren_operator::message_queue::reconcile::reconcile;
use warren_operator::message_queue::status::{DEGRADED, find};

use crate::kubernetes::within;
use crate::test_namespace::{IMAGE, TestNamespace, killed_after};

#[tokio::test]
async fn a_second_reconcile_of_a_stopped_cluster_writes_nothing() {
    let setup = TestNamespace::new("replicas").await;
    for replicas in [3, 0] {
        let spec = json!({"replicas": replicas, "image": IMAGE});
        setup.apply("orders", spec).await.unwrap();
        setup.reconcile("orders").await;
        setup.await_stateful_set("orders", replicas).await;
    }
    setup.reconcile("orders").await;
    assert_eq!(setup.writes_of_reconcile("orders").await, 0);
    let certificate = setup.entry("orders-nodes-tls", "tls.crt").await;
    assert_ne!(certificate, setup.entry("orders-tls", "tls.crt").await);
    setup.end().await;
}

#[tokio::test]
async fn a_cluster_with_unknown_members_keeps_its_pods() {
    let setup = TestNamespace::new("shrink").await;
    let spec = |replicas: i32| json!({"replicas": replicas, "image": IMAGE});
    setup.apply("orders", spec(3)).await.unwrap();
    setup.reconcile("orders").await;
    setup.apply("orders", spec(1)).await.unwrap();
    setup.reconcile("orders").await;
    let set = setup.api::<StatefulSet>().get("orders").await.unwrap();
    assert_eq!(set.spec.unwrap().replicas, Some(3));
    let status = setup.status("orders").await;
    let degraded = find(&status, DEGRADED).unwrap();
    assert_eq!(degraded.reason, "ScaleDownBlocked", "{}", degraded.message);
    setup.apply("orders", spec(0)).await.unwrap();
    setup.reconcile("orders").await;
    setup.await_stateful_set("orders", 0).await;
    let config = setup.api::<ConfigMap>().get("orders-config").await.unwrap();
    assert!(config.data.unwrap().contains_key("orders-2.toml"));
    setup.end().await;
}

#[tokio::test]
async fn a_lost_volume_is_replaced_and_the_others_stay() {
    let setup = TestNamespace::new("lost").await;
    let spec = |class: &str| json!({"replicas": 3, "image": IMAGE, "storage": {"storageClassName": class}});
    setup.apply("orders", spec("gone")).await.unwrap();
    setup.reconcile("orders").await;
    setup.await_stateful_set("orders", 3).await;
    let claims = setup.api::<PersistentVolumeClaim>();
    let volume = Patch::Merge(json!({"spec": {"volumeName": "kept"}}));
    let kept = ["data-orders-1", "data-orders-2"];
    let mut before = Vec::new();
    for name in kept {
        let claim = claims.patch(name, &PatchParams::default(), &volume).await;
        before.push(claim.unwrap().uid());
    }

    setup.apply("orders", spec("new")).await.unwrap();
    within(async { while setup.writes_of_reconcile("orders").await > 0 {} }).await;
    let status = setup.status("orders").await;
    let degraded = find(&status, DEGRADED).unwrap();
    let remedy = "Delete the PVC and its pod";
    assert!(degraded.message.contains(remedy), "{}", degraded.message);

    let now = DeleteParams::default().grace_period(0);
    claims.delete("data-orders-0", &now).await.unwrap();
    let pods = setup.api::<Pod>();
    pods.delete("orders-0", &now).await.unwrap();
    let is_new = |claim: Option<&PersistentVolumeClaim>| {
        let class = claim.and_then(|claim| claim.spec.as_ref()?.storage_class_name.as_deref());
        class == Some("new")
    };
    within(await_condition(claims.clone(), "data-orders-0", is_new))
        .await
        .unwrap();
    for (name, uid) in kept.into_iter().zip(before) {
        let claim = claims.get(name).await.unwrap();
        assert_eq!(claim.uid(), uid, "{name} has lost its messages");
        assert_eq!(claim.metadata.deletion_timestamp, None);
    }
    setup.end().await;
}

#[tokio::test]
async fn outdated_pods_that_do_not_run_are_replaced_at_once() {
    let setup = TestNamespace::new("restart").await;
    let spec = |image: &str| json!({"replicas": 3, "image": image});
    setup.apply("orders", spec(IMAGE)).await.unwrap();
    setup.reconcile("orders").await;
    setup.await_stateful_set("orders", 3).await;
    let pods = setup.api::<Pod>();
    let first = pods.get("orders-1").await.unwrap();
    setup
        .apply("orders", spec("localhost:1/other"))
        .await
        .unwrap();
    let replaced = async {
        loop {
            setup.reconcile("orders").await;
            let pod = pods.get_opt("orders-1").await.unwrap();
            if pod.is_some_and(|pod| pod.uid() != first.uid()) {
                return;
            }
        }
    };
    within(replaced).await;
    setup.end().await;
}

#[tokio::test]
async fn no_pod_restarts_during_an_eviction() {
    let setup = TestNamespace::new("eviction").await;
    let spec = |image: &str| json!({"replicas": 3, "image": image});
    setup.apply("orders", spec(IMAGE)).await.unwrap();
    setup.reconcile("orders").await;
    setup.await_stateful_set("orders", 3).await;
    let pods = setup.api::<Pod>();
    let budgets = setup.api::<PodDisruptionBudget>();
    let evicts = |pods: Value| {
        let status = Patch::Merge(json!({"status": {"disruptedPods": pods}}));
        let budgets = budgets.clone();
        async move {
            budgets
                .patch_status("orders", &PatchParams::default(), &status)
                .await
        }
    };
    evicts(json!({"orders-2": Timestamp::now()})).await.unwrap();
    let other_image = spec("localhost:1/other");
    setup.apply("orders", other_image.clone()).await.unwrap();
    let is_forbidden = async {
        loop {
            setup.reconcile("orders").await;
            let budget = budgets.get("orders").await.unwrap();
            if budget.spec.unwrap().max_unavailable == Some(IntOrString::Int(0)) {
                return;
            }
        }
    };
    let before = uids(&pods).await;
    within(is_forbidden).await;
    assert_eq!(uids(&pods).await, before, "a pod has restarted");
    evicts(Value::Null).await.unwrap();
    check_settled(&setup, "orders", &other_image).await;
    let budget = budgets.get("orders").await.unwrap();
    let allowed = budget.spec.unwrap().max_unavailable;
    assert_eq!(allowed, Some(IntOrString::Int(1)));
    setup.end().await;
}

async fn uids(pods: &Api<Pod>) -> Vec<Option<String>> {
    let pods = pods.list(&ListParams::default()).await.unwrap();
    pods.iter().map(ResourceExt::uid).collect()
}

#[tokio::test]
async fn an_operator_killed_while_a_cluster_changes_converges() {
    let setup = TestNamespace::new("changes-killed").await;
    let spec = |replicas: i32, image: &str| json!({"replicas": replicas, "image": image});
    let other_image = "localhost:1/other";
    let mut kills = 0;
    for (before, after) in [
        (spec(1, IMAGE), spec(3, IMAGE)),
        (spec(3, IMAGE), spec(3, other_image)),
        (spec(3, IMAGE), spec(0, IMAGE)),
    ] {
        for writes in 0.. {
            let name = format!("queue-{kills}");
            kills += 1;
            setup.apply(&name, before.clone()).await.unwrap();
            setup.reconcile(&name).await;
            setup.apply(&name, after.clone()).await.unwrap();
            let killed = killed_after(writes, &setup.admin);
            let completed = reconcile(&killed, &setup.queue(&name)).await.is_ok();
            check_settled(&setup, &name, &after).await;
            if completed {
                break;
            }
        }
    }
    // Each change writes at least the ConfigMap or the StatefulSet, and the status.
    assert!(kills > 3 * 2, "{kills}");
    setup.end().await;
}

/// Repeats the reconcile until it writes no object. The operator replaces outdated pods one after the other.
async fn check_settled(setup: &TestNamespace, name: &str, spec: &Value) {
    let settled = async { while setup.writes_of_reconcile(name).await > 0 {} };
    within(settled).await;
    let set = setup.api::<StatefulSet>().get(name).await.unwrap();
    let set = set.spec.unwrap();
    assert_eq!(set.replicas.map(i64::from), spec["replicas"].as_i64());
    let image = set.template.spec.unwrap().containers.remove(0).image;
    assert_eq!(image.as_deref(), spec["image"].as_str());
}
