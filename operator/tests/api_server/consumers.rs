//! Scaling of consumers by the figures of a broker in the test.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::routing::{get, put};
use futures::stream;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::PostParams;
use kube::runtime::wait::await_condition;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use warren_operator::api::{Consumer, ConsumerStatus, MessageQueue};
use warren_operator::auth::credentials::Credentials;
use warren_operator::broker_api::Endpoint;
use warren_operator::scaling::tasks::ScalingSpec;

use crate::cluster::within;
use crate::world::World;

/// Figures of the queue `work`, and the number of unacknowledged messages of each drained address.
#[derive(Clone)]
struct Said {
    figures: watch::Receiver<Value>,
    unacked: Arc<Mutex<u64>>,
    reported: watch::Sender<Value>,
}

struct Broker {
    figures: watch::Sender<Value>,
    unacked: Arc<Mutex<u64>>,
    /// The last report of the operator about its consumers.
    reported: watch::Sender<Value>,
    endpoint: Endpoint,
    server: JoinHandle<()>,
}

impl Broker {
    async fn start() -> Self {
        let (figures, receiver) = watch::channel(figures(1, 0, 0));
        let unacked = Arc::new(Mutex::new(0));
        let said = Said {
            figures: receiver,
            unacked: Arc::clone(&unacked),
            reported: watch::Sender::default(),
        };
        let reported = said.reported.clone();
        let router = axum::Router::new()
            .route("/api/warren/statistics", get(tell))
            .route("/api/warren/scaling", put(receive_report))
            .route("/api/warren/drains", get(|| async { "[]" }))
            .route(
                "/api/warren/drains/{client}",
                put(drain).delete(|| async {}),
            )
            .with_state(said);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        let credentials = Credentials {
            username: "u".into(),
            password: "p".into(),
        };
        Self {
            figures,
            unacked,
            reported,
            endpoint: Endpoint {
                address,
                ca_certificates: None,
                credentials,
            },
            server,
        }
    }
}

/// Sends a line for each change, and at least every half second.
async fn tell(State(said): State<Said>) -> Body {
    let lines = stream::unfold((said.figures, 0_u64), |(mut figures, number)| async move {
        if number > 0 {
            // A line follows a change or a timeout.
            timeout(Duration::from_millis(500), figures.changed())
                .await
                .ok();
        }
        let mut line = figures.borrow_and_update().clone();
        line["at_ms"] = json!(1_000_000 + number * 500);
        Some((
            Ok::<_, std::io::Error>(format!("{line}\n")),
            (figures, number + 1),
        ))
    });
    Body::from_stream(lines)
}

async fn receive_report(State(said): State<Said>, body: String) {
    let report = serde_json::from_str(&body).unwrap();
    said.reported.send_replace(report);
}

async fn drain(State(said): State<Said>) -> String {
    json!({"unacked": *said.unacked.lock().unwrap()}).to_string()
}

fn figures(published: u64, ready: u64, unacked: u64) -> Value {
    json!({
        "kind": "queue", "vhost": "/", "name": "work", "at_ms": 0, "since_ms": 1, "ready": ready, "unacked": unacked,
        "published": published, "delivered": 0, "redelivered": 0, "completed": 0, "unacked_message_ms": 0,
        "single_active_consumer": false, "stream": false, "peers": [],
    })
}

struct Fleet {
    world: World,
    broker: Broker,
    queue: MessageQueue,
}

impl Fleet {
    /// A Deployment with `replicas` pods, and a consumer with `depthPerReplica: 100`.
    async fn of(test: &str, replicas: i32) -> Self {
        let world = World::new(test).await;
        let broker = Broker::start().await;
        let labels = json!({"app": "workers"});
        let deployment = json!({
            "metadata": {"name": "workers"},
            "spec": {
                "replicas": replicas,
                "selector": {"matchLabels": labels},
                "template": {
                    "metadata": {"labels": labels},
                    "spec": {"containers": [{"name": "worker", "image": "localhost:1/warren/nowhere:test"}]},
                },
            },
        });
        let deployment: Deployment = serde_json::from_value(deployment).unwrap();
        world
            .api()
            .create(&PostParams::default(), &deployment)
            .await
            .unwrap();
        let consumer = json!({
            "name": "workers", "queue": "work", "target": {"kind": "Deployment", "name": "workers"},
            "maxReplicas": 10, "depthPerReplica": 100, "cooldown": "1s",
        });
        let consumers: Vec<Consumer> = vec![serde_json::from_value(consumer).unwrap()];
        let queue = json!({
            "apiVersion": "warrenmq.dev/v1alpha1", "kind": "MessageQueue",
            "metadata": {"name": "hello", "namespace": world.namespace}, "spec": {"consumers": consumers},
        });
        let spec = ScalingSpec {
            endpoint: broker.endpoint.clone(),
            is_ready: true,
            consumers,
        };
        world.context.scaling.set(&world.queue("hello"), spec, &[]);
        Self {
            world,
            broker,
            queue: serde_json::from_value(queue).unwrap(),
        }
    }

    async fn until_replicas(&self, replicas: i32) -> Deployment {
        let asks = move |found: Option<&Deployment>| {
            found
                .and_then(|found| found.spec.as_ref())
                .is_some_and(|spec| spec.replicas == Some(replicas))
        };
        within(await_condition(
            self.world.api::<Deployment>(),
            "workers",
            asks,
        ))
        .await
        .unwrap()
        .unwrap()
    }

    async fn replicas(&self) -> Option<i32> {
        self.world
            .api::<Deployment>()
            .get("workers")
            .await
            .unwrap()
            .spec
            .unwrap()
            .replicas
    }

    async fn until_reason(&self, reason: &str) -> ConsumerStatus {
        self.world.until_reason(&self.queue, reason).await
    }
}

#[tokio::test]
async fn pods_are_requested_at_once_and_kept_while_figures_are_missing() {
    let fleet = Fleet::of("silence", 0).await;
    fleet.until_reason("Idle").await;
    fleet.broker.figures.send_replace(figures(250, 250, 0));
    let scaled = fleet.until_replicas(3).await;
    assert_eq!(scaled.metadata.generation, Some(2), "it was changed once");
    let mut reported = fleet.broker.reported.subscribe();
    let report = reported.wait_for(|report| report["consumers"][0]["current_replicas"] == 3);
    let report = within(report).await.unwrap()["consumers"][0].clone();
    assert_eq!(
        (&report["target"], &report["reason"]),
        (&json!("Deployment workers"), &json!("Depth"))
    );

    fleet.broker.server.abort();
    drop(fleet.broker.figures.send_replace(Value::Null));
    let status = fleet.until_reason("StatisticsMissing").await;
    assert_eq!((status.current_replicas, status.wanted_replicas), (3, 3));
    assert_eq!(fleet.replicas().await, Some(3));
    fleet.world.end().await;
}

#[tokio::test]
async fn a_pod_with_unacknowledged_messages_is_removed_after_their_completion() {
    let fleet = Fleet::of("finish", 2).await;
    *fleet.broker.unacked.lock().unwrap() = 1;
    fleet.broker.figures.send_replace(figures(5, 0, 1));
    fleet.until_reason("Draining").await;
    assert_eq!(fleet.replicas().await, Some(2));
    *fleet.broker.unacked.lock().unwrap() = 0;
    fleet.until_replicas(1).await;
    fleet.broker.figures.send_replace(figures(5, 0, 0));
    fleet.until_replicas(0).await;
    fleet.world.end().await;
}

#[tokio::test]
async fn a_target_belongs_to_its_first_consumer_until_that_is_removed() {
    let fleet = Fleet::of("taken", 0).await;
    fleet.until_reason("Idle").await;
    let scaling = &fleet.world.context.scaling;
    let other = MessageQueue {
        metadata: ObjectMeta {
            name: Some("other".into()),
            ..fleet.queue.metadata.clone()
        },
        ..fleet.queue.clone()
    };
    let spec = ScalingSpec {
        endpoint: fleet.broker.endpoint.clone(),
        is_ready: true,
        consumers: other.spec.consumers.clone(),
    };
    scaling.set(&fleet.world.queue("other"), spec, &[]);
    let status = fleet.world.until_reason(&other, "TargetTaken").await;
    let message = status.message.unwrap();
    assert!(
        message.contains("hello") && message.contains("Deployment workers"),
        "{message}"
    );
    scaling.remove(&fleet.world.queue("hello"));
    fleet.world.until_reason(&other, "Idle").await;
    fleet.broker.figures.send_replace(figures(250, 250, 0));
    fleet.until_replicas(3).await;
    fleet.world.end().await;
}

#[tokio::test]
async fn without_a_target_the_number_is_only_reported() {
    let fleet = Fleet::of("advice", 1).await;
    let consumer = Consumer {
        target: None,
        ..fleet.queue.spec.consumers[0].clone()
    };
    let spec = ScalingSpec {
        endpoint: fleet.broker.endpoint.clone(),
        is_ready: true,
        consumers: vec![consumer],
    };
    fleet
        .world
        .context
        .scaling
        .set(&fleet.world.queue("hello"), spec, &[]);
    fleet.broker.figures.send_replace(figures(250, 250, 0));
    let status = fleet.until_reason("Depth").await;
    assert_eq!(
        (
            status.current_replicas,
            status.wanted_replicas,
            status.messages_ready
        ),
        (3, 3, Some(250))
    );
    assert_eq!(fleet.replicas().await, Some(1));
    fleet.world.end().await;
}
