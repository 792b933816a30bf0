//! Certificate renewals during other problems, and foreign objects with the names of the
//! operator's.

use http::{Request, Response, StatusCode};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::api::{Patch, PatchParams, PostParams};
use kube::client::Body;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tower::service_fn;
use warren_crds::{MessageQueue, Tls};
use warren_operator::message_queue::reconcile::{Outcome, reconcile};
use warren_operator::message_queue::status::{DEGRADED, TLS_READY, find};
use warren_operator::message_queue::tls::{
    CertificateRequest, Certificates, PemPair, StoredCertificates, renew,
};

use crate::test_namespace::{TestNamespace, context};

const DAY: i64 = 86_400;

impl TestNamespace {
    /// Certificates that were renewed `days_ago`, based on `before`.
    fn renewed(
        &self,
        name: &str,
        days_ago: i64,
        rotate: Option<&str>,
        before: Option<Certificates>,
    ) -> Certificates {
        let stored = match before {
            Some(before) => StoredCertificates {
                trust_bundle: before.ca.certificate.clone(),
                ca: before.ca,
                leaf: before.leaf,
            },
            None => StoredCertificates::default(),
        };
        let request = CertificateRequest {
            names: &self.queue(name).broker_names("cluster.local"),
            is_for_clients: false,
            lifetimes: Tls::default().lifetimes(),
            rotate,
            now: Timestamp::now().as_second() - days_ago * DAY,
        };
        renew(&stored, &request).unwrap()
    }

    /// Writes certificates into the Secrets of a MessageQueue.
    async fn store(&self, name: &str, certificates: &Certificates) {
        let Certificates { ca, leaf, .. } = certificates;
        let mut broker_entries = entries(leaf);
        broker_entries["ca.crt"] = json!(ca.certificate);
        for (secret, entries) in [("ca", entries(ca)), ("tls", broker_entries)] {
            let parameters = PatchParams::default();
            let patch = Patch::Merge(json!({"stringData": entries}));
            self.api::<Secret>()
                .patch(&format!("{name}-{secret}"), &parameters, &patch)
                .await
                .unwrap();
        }
    }

    async fn create<K>(&self, object: Value)
    where
        K: kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>,
        K: Clone + std::fmt::Debug + serde::Serialize + DeserializeOwned,
    {
        let object: K = serde_json::from_value(object).unwrap();
        self.api::<K>()
            .create(&PostParams::default(), &object)
            .await
            .unwrap();
    }
}

fn entries(pair: &PemPair) -> Value {
    json!({"tls.crt": pair.certificate, "tls.key": pair.key})
}

#[tokio::test]
async fn an_interrupted_ca_rotation_continues() {
    let setup = TestNamespace::new("handover").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    setup.await_stateful_set("hello", 0).await;
    let announced = setup.renewed(
        "hello",
        10,
        Some("today"),
        Some(setup.renewed("hello", 11, None, None)),
    );
    setup.store("hello", &announced).await;
    let asked = json!({"metadata": {"annotations": {"warrenmq.dev/rotate-ca": "today"}}});
    setup
        .api::<MessageQueue>()
        .patch("hello", &PatchParams::default(), &Patch::Merge(asked))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    assert_eq!(
        setup.entry("hello-ca", "tls.crt").await,
        announced.ca.certificate,
        "both are trusted"
    );
    assert_ne!(
        setup.entry("hello-tls", "tls.crt").await,
        announced.leaf.certificate,
        "and the next one signs"
    );
    assert_eq!(setup.writes_of_reconcile("hello").await, 0);
    setup.end().await;
}

#[tokio::test]
async fn a_refused_message_queue_keeps_certificates_and_scaling() {
    let setup = TestNamespace::new("upkeep").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    let old = setup.renewed("hello", 80, None, None);
    setup.store("hello", &old).await;
    setup
        .create::<NetworkPolicy>(
            json!({"metadata": {"name": "hello"}, "spec": {"podSelector": {}}}),
        )
        .await;
    let target = json!({"kind": "Deployment", "name": "nowhere"});
    let consumer = json!({"name": "c", "queue": "q", "maxReplicas": 2, "depthPerReplica": 1, "target": target});
    let spec =
        json!({"replicas": 0, "image": "other", "networkPolicy": {}, "consumers": [consumer]});
    let queue = setup.apply("hello", spec).await.unwrap();
    assert_eq!(setup.reconcile("hello").await, Outcome::Refused);
    assert_eq!(
        find(&setup.status("hello").await, DEGRADED).unwrap().reason,
        "OwnershipConflict"
    );
    assert_ne!(
        setup.entry("hello-tls", "tls.crt").await,
        old.leaf.certificate
    );
    assert_eq!(setup.entry("hello-ca", "tls.crt").await, old.ca.certificate);
    assert_ne!(
        setup.pod("hello").await.containers[0].image.as_deref(),
        Some("other")
    );
    setup.until_reason(&queue, "TargetMissing").await;
    setup.end().await;
}

#[tokio::test]
async fn a_missed_renewal_by_cert_manager_is_reported() {
    let setup = TestNamespace::new("overdue").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    let paused = json!({"metadata": {"annotations": {"warrenmq.dev/paused": "true"}}});
    setup
        .api::<MessageQueue>()
        .patch("hello", &PatchParams::default(), &Patch::Merge(paused))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    assert_eq!(
        find(&setup.status("hello").await, TLS_READY)
            .unwrap()
            .status,
        "True"
    );
    setup
        .store("hello", &setup.renewed("hello", 80, None, None))
        .await;
    setup.reconcile("hello").await;
    let condition = find(&setup.status("hello").await, TLS_READY)
        .unwrap()
        .clone();
    assert_eq!(
        (condition.status.as_str(), condition.reason.as_str()),
        ("False", "RenewalOverdue")
    );
    assert_eq!(
        find(&setup.status("hello").await, DEGRADED).unwrap().reason,
        "RenewalOverdue"
    );
    setup.end().await;
}

#[tokio::test]
async fn foreign_objects_are_allowed_if_the_plan_does_not_need_them() {
    let setup = TestNamespace::new("theirs").await;
    let entries = json!({"tls.crt": "certificate", "tls.key": "key", "ca.crt": "authority"});
    // The usual configuration of the webhook of cert-manager.
    setup
        .create::<Secret>(json!({"metadata": {"name": "hello-tls"}, "stringData": entries}))
        .await;
    setup
        .create::<NetworkPolicy>(
            json!({"metadata": {"name": "hello"}, "spec": {"podSelector": {}}}),
        )
        .await;
    setup
        .create::<ServiceAccount>(json!({"metadata": {"name": "hello-broker"}}))
        .await;
    let tls = json!({"mode": "Secret", "secretName": "hello-tls"});
    setup
        .apply("hello", json!({"replicas": 0, "tls": tls}))
        .await
        .unwrap();
    assert_ne!(setup.reconcile("hello").await, Outcome::Refused);
    let told = setup
        .api::<ConfigMap>()
        .get("hello-ca")
        .await
        .unwrap()
        .data
        .unwrap();
    assert_eq!(told["ca.crt"], "authority");
    setup.api::<StatefulSet>().get("hello").await.unwrap();
    setup.end().await;
}

/// A client of an operator that may not read some objects.
fn forbidding(inner: &Client, kind: &'static str) -> Client {
    let inner = inner.clone();
    let service = service_fn(move |request: Request<Body>| {
        let inner = inner.clone();
        async move {
            if !request.uri().path().contains(kind) {
                return inner.send(request).await.map_err(std::io::Error::other);
            }
            let message = format!("{kind} is forbidden");
            let status = json!({"kind": "Status", "status": "Failure", "code": 403, "reason": "Forbidden", "message": message});
            let answer = Response::builder().status(StatusCode::FORBIDDEN);
            answer
                .body(Body::from(status.to_string().into_bytes()))
                .map_err(std::io::Error::other)
        }
    });
    Client::new(service, "default")
}

#[tokio::test]
async fn a_missing_read_permission_is_reported() {
    let setup = TestNamespace::new("blind").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    let before = setup.status("hello").await;
    let client = forbidding(&setup.admin, "networkpolicies");
    let blind = context(client);
    let failure = reconcile(&blind, &setup.queue("hello")).await.unwrap_err();
    assert_eq!(failure.step(), "observe");
    let status = setup.status("hello").await;
    let degraded = find(&status, DEGRADED).unwrap();
    assert_eq!(
        (degraded.status.as_str(), degraded.reason.as_str()),
        ("True", "ReadFailed")
    );
    assert!(
        degraded
            .message
            .starts_with("cannot read NetworkPolicy hello: "),
        "{}",
        degraded.message
    );
    assert_eq!(
        (&status.address, &status.binding),
        (&before.address, &before.binding)
    );
    setup.reconcile("hello").await;
    assert_eq!(
        find(&setup.status("hello").await, DEGRADED).unwrap().status,
        "False"
    );
    setup.end().await;
}
