//! Scaling of several targets, with an API server and a broker in the test.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body as Lines;
use axum::extract::RawQuery;
use axum::routing::get;
use futures::stream;
use http::{Request, Response, StatusCode};
use kube::client::Body;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{sleep, timeout};
use tower::service_fn;

use super::*;
use warren_client::credentials::Credentials;

/// Only a task that hangs takes this long.
const HANG: Duration = Duration::from_secs(120);

/// Requested pods by Deployment, or waiting messages by queue.
type Numbers = Arc<Mutex<BTreeMap<String, u64>>>;

/// An API server with Deployments and their scale, and without pods. Requests for the Deployment `broken` fail.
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
                Some("broken") => return Err(std::io::Error::other("timeout")),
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

/// Streams of statistics that a broker serves at once, and the queues and bytes of each request.
const STREAMS_MAX: usize = 128;
const STREAM_QUEUES_MAX: usize = 256;
const QUERY_LENGTH_MAX: usize = 16 << 10;

/// A broker that sends the statistics of the requested queues after each `interval`, and does not answer requests
/// for drains. It has the limits of a real broker.
async fn broker(waiting: &Numbers, interval: Duration) -> Endpoint {
    let waiting = Arc::clone(waiting);
    let readers = Arc::new(Semaphore::new(STREAMS_MAX));
    let say = move |RawQuery(query): RawQuery| async move {
        let query = query.unwrap_or_default();
        let names: Vec<String> = query
            .split('&')
            .filter_map(|queue| queue.rsplit("%2F").next())
            .map(str::to_owned)
            .collect();
        if names.len() > STREAM_QUEUES_MAX || query.len() > QUERY_LENGTH_MAX {
            return Err(StatusCode::BAD_REQUEST);
        }
        let Ok(permit) = readers.try_acquire_owned() else {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        };
        let lines = stream::unfold((1_u128, permit), move |(number, permit)| {
            let names = names.clone();
            let waiting = Arc::clone(&waiting);
            async move {
                if number > 1 {
                    sleep(interval).await;
                }
                let mut lines = String::new();
                for name in names {
                    let ready = waiting.lock().unwrap()[&name];
                    let line = json!({
                        "kind": "queue", "vhost": "/", "name": name, "at_ms": number * interval.as_millis(), "since_ms": 1,
                        "ready": ready, "unacked": 0, "published": ready, "delivered": 0, "redelivered": 0, "completed": 0,
                        "unacked_message_ms": 0, "single_active_consumer": false, "stream": false, "paused": false, "peers": [],
                        "no_ack_consumers": 0, "immediate_first_settlements": 0, "later_first_settlements": 0, "consumer_timeouts": 0,
                        "oldest_redeliveries": 0,
                    });
                    lines += &format!("{line}\n");
                }
                Some((Ok::<_, Infallible>(lines), (number + 1, permit)))
            }
        });
        Ok(Lines::from_stream(lines))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let router = axum::Router::new()
        .route("/api/warren/statistics", get(say))
        .route("/api/warren/drains", get(std::future::pending::<String>));
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
    Endpoint {
        address,
        server_name: None,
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
            endpoint: broker(&waiting, Duration::from_millis(100)).await,
            waiting,
        }
    }

    fn scale(&self, queue: &str, target: &str) {
        let spec = ScalingSpec {
            endpoint: self.endpoint.clone(),
            is_ready: true,
            declared: Vec::new(),
            consumers: vec![consumer(queue, target)],
        };
        self.tasks
            .set(&MessageQueueKey::new("shop", "hello"), spec, &[]);
    }

    async fn until_reason(&self, queue: &MessageQueueKey, reason: &str) {
        while self
            .tasks
            .status(queue, "c")
            .is_none_or(|status| status.reason != reason)
        {
            sleep(Duration::from_millis(10)).await;
        }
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
async fn consumers_of_330_namespaces_scale_with_one_broker() {
    let sizes = Numbers::default();
    let waiting = Numbers::default();
    let endpoint = broker(&waiting, Duration::from_secs(1)).await;
    let metrics = ConsumerMetrics::new().unwrap();
    let tasks =
        ScalingTasks::new(cluster(&sizes), unbounded_channel().0, metrics).without_reports();
    let mut expected = BTreeMap::new();
    for tenant in 0..330 {
        // The first stream reaches the limit of queues, and the long names exceed the length of one request.
        let padding = if tenant < 257 { 0 } else { 240 };
        let name = format!("tenant-{tenant}{}", "x".repeat(padding));
        let pods = 1 + tenant % 7;
        waiting.lock().unwrap().insert(name.clone(), 100 * pods);
        expected.insert(name.clone(), pods);
        let spec = ScalingSpec {
            endpoint: endpoint.clone(),
            is_ready: true,
            declared: Vec::new(),
            consumers: vec![consumer(&name, &name)],
        };
        tasks.set(
            &MessageQueueKey::new(&format!("tenant-{tenant}"), "hello"),
            spec,
            &[],
        );
    }
    let scaled = async {
        while *sizes.lock().unwrap() != expected {
            sleep(Duration::from_millis(10)).await;
        }
    };
    let scaled = timeout(HANG, scaled).await;
    assert!(scaled.is_ok(), "{:?}", sizes.lock().unwrap());
}

#[tokio::test]
async fn entries_with_more_queues_than_one_stream_carries_are_scaled() {
    let world = World::new().await;
    let mut consumers = Vec::new();
    for number in 0..9 {
        let name = format!("target-{number}");
        let queues: Vec<_> = (0..32).map(|queue| format!("{name}-{queue}")).collect();
        let waiting = queues.iter().map(|queue| (queue.clone(), 10));
        world.waiting.lock().unwrap().extend(waiting);
        consumers.push(Consumer {
            name: name.clone(),
            queue: None,
            queues,
            ..consumer("", &name)
        });
    }
    let spec = ScalingSpec {
        endpoint: broker(&world.waiting, Duration::from_secs(1)).await,
        is_ready: true,
        declared: Vec::new(),
        consumers: consumers.clone(),
    };
    world
        .tasks
        .set(&MessageQueueKey::new("shop", "hello"), spec, &[]);
    for consumer in consumers {
        timeout(HANG, world.until(&consumer.name, 4)).await.unwrap();
    }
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
    let first = World::new().await;
    let mut second = World::new().await;
    second.tasks = second.tasks.with_claims(first.tasks.context.claims.clone());
    first.scale("few", "one");
    timeout(HANG, first.until("one", 3)).await.unwrap();
    let queue = MessageQueueKey::new("shop", "other");
    let consumer = consumer("many", "one");
    let spec = ScalingSpec {
        endpoint: second.endpoint.clone(),
        is_ready: true,
        declared: Vec::new(),
        consumers: vec![consumer],
    };
    second.tasks.set(&queue, spec, &[]);
    let reported = second.until_reason(&queue, "TargetTaken");
    timeout(HANG, reported).await.unwrap();
    assert_ne!(second.sizes.lock().unwrap().get("one"), Some(&7));
}

#[tokio::test]
async fn status_reports_a_scale_that_keeps_failing() {
    let world = World::new().await;
    world.scale("few", "broken");
    let queue = MessageQueueKey::new("shop", "hello");
    timeout(HANG, world.until_reason(&queue, "ScaleRefused"))
        .await
        .unwrap();
}
