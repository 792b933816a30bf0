//! Scaling of several targets, with an API server and a broker in the test.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body as Lines;
use axum::extract::RawQuery;
use axum::routing::get;
use futures::stream;
use http::{Request, Response};
use kube::client::Body;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{sleep, timeout};
use tower::service_fn;

use super::*;
use crate::auth::credentials::Credentials;

/// Only a task that hangs takes this long.
const HANG: Duration = Duration::from_secs(120);

/// Requested pods by Deployment, or waiting messages by queue.
type Numbers = Arc<Mutex<BTreeMap<String, u64>>>;

/// An API server with Deployments and their scale, and without pods.
fn cluster(sizes: &Numbers) -> Client {
    let sizes = Arc::clone(sizes);
    let service = service_fn(move |request: Request<Body>| {
        let sizes = Arc::clone(&sizes);
        async move {
            let path = request.uri().path().to_owned();
            let octets = request
                .into_body()
                .collect_bytes()
                .await
                .map_err(std::io::Error::other)?;
            let body: Value = if octets.is_empty() {
                Value::Null
            } else {
                serde_json::from_slice(&octets)?
            };
            let answer = match path
                .strip_suffix("/scale")
                .and_then(|path| path.rsplit('/').next())
            {
                None => json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": []}),
                Some(name) => {
                    let mut sizes = sizes.lock().unwrap();
                    let size = sizes.entry(name.to_owned()).or_default();
                    *size = body["spec"]["replicas"].as_u64().unwrap_or(*size);
                    let metadata = json!({"name": name, "resourceVersion": "1"});
                    json!({"metadata": metadata, "spec": {"replicas": *size}, "status": {"replicas": 0, "selector": "a=b"}})
                }
            };
            Ok::<_, std::io::Error>(Response::new(Body::from(serde_json::to_vec(&answer)?)))
        }
    });
    Client::new(service, "shop")
}

/// A broker that sends the figures of a queue ten times per second, and does not answer requests
/// for drains.
async fn broker(waiting: &Numbers) -> Endpoint {
    let waiting = Arc::clone(waiting);
    let say = move |RawQuery(query): RawQuery| async move {
        let name = query
            .unwrap_or_default()
            .rsplit("%2F")
            .next()
            .unwrap_or_default()
            .to_owned();
        let lines = stream::unfold(1_u64, move |number| {
            let (name, waiting) = (name.clone(), Arc::clone(&waiting));
            async move {
                sleep(Duration::from_millis(100)).await;
                let ready = waiting.lock().unwrap()[&name];
                let line = json!({
                    "kind": "queue", "vhost": "/", "name": name, "at_ms": number * 100, "since_ms": 1, "ready": ready,
                    "unacked": 0, "published": ready, "delivered": 0, "redelivered": 0, "completed": 0,
                    "unacked_message_ms": 0, "single_active_consumer": false, "stream": false, "peers": [],
                });
                Some((Ok::<_, Infallible>(format!("{line}\n")), number + 1))
            }
        });
        Lines::from_stream(lines)
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let router = axum::Router::new()
        .route("/api/warren/statistics", get(say))
        .route("/api/warren/drains", get(std::future::pending::<String>));
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
    Endpoint {
        address,
        ca_certificates: None,
        credentials: Credentials {
            username: "u".into(),
            password: "p".into(),
        },
    }
}

fn consumer(queue: &str, target: &str) -> Consumer {
    let target = json!({"kind": "Deployment", "name": target});
    let consumer = json!({"name": "c", "queue": queue, "target": target, "maxReplicas": 10, "depthPerReplica": 100});
    serde_json::from_value(consumer).unwrap()
}

/// The scaling tasks with their cluster and broker.
struct World {
    tasks: ScalingTasks,
    sizes: Numbers,
    waiting: Numbers,
    endpoint: Endpoint,
}

impl World {
    async fn new() -> Self {
        let sizes = Numbers::default();
        let waiting = Numbers::new(Mutex::new(
            [("few".to_owned(), 300), ("many".to_owned(), 700)].into(),
        ));
        let tasks = ScalingTasks::new(
            cluster(&sizes),
            unbounded_channel().0,
            ConsumerMetrics::new().unwrap(),
        );
        Self {
            tasks,
            sizes,
            endpoint: broker(&waiting).await,
            waiting,
        }
    }

    fn scale(&self, queue: &str, target: &str) {
        let spec = ScalingSpec {
            endpoint: self.endpoint.clone(),
            is_ready: true,
            consumers: vec![consumer(queue, target)],
        };
        self.tasks.set(&QueueRef::new("shop", "hello"), spec, &[]);
    }

    async fn until(&self, target: &str, size: u64) {
        while self.sizes.lock().unwrap().get(target) != Some(&size) {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test]
async fn a_new_target_or_queue_starts_a_new_scaler() {
    let world = World::new().await;
    for (queue, target, size) in [("few", "one", 3), ("few", "two", 3), ("many", "two", 7)] {
        world.scale(queue, target);
        let scaled = timeout(HANG, world.until(target, size)).await;
        assert!(
            scaled.is_ok(),
            "{queue} {target}: {:?}",
            world.sizes.lock().unwrap()
        );
    }
    assert_eq!(
        world.sizes.lock().unwrap()["one"],
        3,
        "no entry scales it any more"
    );
}

#[tokio::test]
async fn growing_does_not_wait_for_drains() {
    let world = World::new().await;
    world.scale("few", "one");
    world.until("one", 3).await;
    world.waiting.lock().unwrap().insert("few".into(), 900);
    let grown = timeout(HANG, world.until("one", 9)).await;
    assert!(grown.is_ok(), "the scaler waits for the request for drains");
}

#[tokio::test]
async fn sets_with_shared_claims_do_not_scale_the_same_target() {
    let (first, mut second) = (World::new().await, World::new().await);
    second.tasks = second.tasks.with_claims(first.tasks.context.claims.clone());
    first.scale("few", "one");
    timeout(HANG, first.until("one", 3)).await.unwrap();
    let (queue, consumer) = (QueueRef::new("shop", "other"), consumer("many", "one"));
    let spec = ScalingSpec {
        endpoint: second.endpoint.clone(),
        is_ready: true,
        consumers: vec![consumer.clone()],
    };
    second.tasks.set(&queue, spec, &[]);
    let is_taken = |status: ConsumerStatus| json!(status)["reason"] == "TargetTaken";
    let reported = async {
        while !second
            .tasks
            .status(&queue, &consumer.name)
            .is_some_and(is_taken)
        {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(HANG, reported).await.unwrap();
    assert_ne!(second.sizes.lock().unwrap().get("one"), Some(&7));
}
