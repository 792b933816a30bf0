//! A MessageQueue that this release cannot read fails alone, and an Event reports it.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::sync::{Arc, Mutex};

use http::{Method, Request, Response};
use kube::Client;
use kube::client::Body;
use kube::runtime::events::Recorder;
use serde_json::{Value, json};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::watch;
use tower::service_fn;
use warren_crds::names::MessageQueueKey;
use warren_operator::declarations::tasks::DeclarationTasks;
use warren_operator::message_queue::apply::applied_objects::AppliedObjects;
use warren_operator::message_queue::auth::token_reviews::TokenReviews;
use warren_operator::message_queue::context::Context;
use warren_operator::message_queue::managing_operator::Requests;
use warren_operator::message_queue::observe::ObserveError;
use warren_operator::message_queue::reconcile::{ReconcileError, reconcile};
use warren_operator::message_queue::settings::Settings;
use warren_operator::message_queue::shared_brokers::SharedBrokers;
use warren_operator::message_queue::watch::Watches;
use warren_operator::message_queue::watch::optional_apis::InstalledApis;
use warren_operator::metrics::Metrics;
use warren_operator::scaling::tasks::ScalingTasks;

/// An API server with one object, which records all writes.
fn server_with(object: Value, written: Arc<Mutex<Vec<Value>>>) -> Client {
    let service = service_fn(move |request: Request<Body>| {
        let object = object.clone();
        let written = written.clone();
        async move {
            let body = match *request.method() {
                Method::GET => object,
                _ => {
                    let bytes = request
                        .into_body()
                        .collect_bytes()
                        .await
                        .map_err(std::io::Error::other)?;
                    let body: Value = serde_json::from_slice(&bytes)?;
                    written.lock().unwrap().push(body.clone());
                    body
                }
            };
            Ok::<_, std::io::Error>(Response::new(Body::from(serde_json::to_vec(&body)?)))
        }
    });
    Client::new(service, "default")
}

#[tokio::test]
async fn a_message_queue_of_another_definition_is_reported_and_left_alone() {
    let written = Arc::default();
    let queue = json!({
        "apiVersion": "warrenmq.dev/v1beta1",
        "kind": "MessageQueue",
        "metadata": {"name": "hello", "namespace": "default", "uid": "1"},
        "spec": {"replicas": "many"},
    });
    let client = server_with(queue, Arc::clone(&written));
    let metrics = Arc::new(Metrics::new().unwrap());
    let context = Context {
        recorder: Recorder::new(client.clone(), "warren-operator".into()),
        applied: AppliedObjects::default(),
        operator_requests: Requests::default(),
        watches: Watches::empty(watch::channel(InstalledApis::default()).1),
        declarations: Arc::new(DeclarationTasks::new(client.clone(), unbounded_channel().0)),
        scaling: Arc::new(ScalingTasks::new(
            client.clone(),
            unbounded_channel().0,
            metrics.consumers.clone(),
        )),
        shared_brokers: SharedBrokers::default(),
        token_reviews: TokenReviews::new(client.clone(), metrics.clone(), None, Vec::new()),
        settings: Settings {
            broker_image: "broker".into(),
            broker_image_pull_secrets: Vec::new(),
            cluster_domain: "cluster.local".into(),
            operator_namespace: Some("warren".into()),
            operator_name: "warren/warren".into(),
            has_assigned_ids: false,
            uses_ipv6: false,
            runbook_url: None,
            job_role: warren_operator::scaling::JobRole::default(),
        },
        metrics,
        client,
    };
    let error = reconcile(&context, &MessageQueueKey::new("default", "hello"))
        .await
        .unwrap_err();
    assert!(
        matches!(
            &error,
            ReconcileError::Observe(ObserveError::Malformed { .. })
        ),
        "{error}"
    );
    let written = written.lock().unwrap();
    assert_eq!(written.len(), 1, "{written:?}");
    assert_eq!(written[0]["reason"], "Malformed");
    assert_eq!(written[0]["regarding"]["name"], "hello");
    assert!(
        written[0]["note"].as_str().unwrap().contains("replicas")
            || written[0]["note"].as_str().unwrap().contains("many")
    );
}
