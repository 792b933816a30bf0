//! Scaling of consumers by the statistics of a broker in the test.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::routing::{get, put};
use futures::{StreamExt, stream};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::runtime::wait::await_condition;
use kube::runtime::{WatchStreamExt, watcher};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use warren_client::Endpoint;
use warren_client::credentials::Credentials;
use warren_crds::{Consumer, ConsumerStatus, MessageQueue};
use warren_operator::scaling::tasks::ScalingSpec;
use warren_testkit::services::prometheus::{Programs, Target};

use crate::kubernetes::within;
use crate::test_namespace::TestNamespace;

/// One or more lines of statistics, and the number of unacknowledged messages of each drained address.
#[derive(Clone)]
struct Said {
    statistics: watch::Receiver<Value>,
    unacked: Arc<Mutex<u64>>,
    reported: watch::Sender<Value>,
    drains: watch::Sender<BTreeMap<String, Value>>,
}

struct Broker {
    statistics: watch::Sender<Value>,
    unacked: Arc<Mutex<u64>>,
    /// The last report of the operator about its consumers.
    reported: watch::Sender<Value>,
    /// The last request for a drain of each client.
    drains: watch::Sender<BTreeMap<String, Value>>,
    endpoint: Endpoint,
    server: JoinHandle<()>,
}

impl Broker {
    async fn start() -> Self {
        let (statistics, receiver) = watch::channel(statistics(1, 0, 0));
        let unacked = Arc::new(Mutex::new(0));
        let said = Said {
            statistics: receiver,
            unacked: Arc::clone(&unacked),
            reported: watch::Sender::default(),
            drains: watch::Sender::default(),
        };
        let drains = said.drains.clone();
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
            statistics,
            unacked,
            reported,
            drains,
            endpoint: Endpoint {
                address,
                server_name: None,
                ca_certificates: None,
                credentials,
            },
            server,
        }
    }
}

/// Sends a line for each change, and at least every half second.
async fn tell(State(said): State<Said>) -> Body {
    let lines = stream::unfold(
        (said.statistics, 0_u64),
        |(mut statistics, number)| async move {
            if number > 0 {
                // A line follows a change or a timeout.
                timeout(Duration::from_millis(500), statistics.changed())
                    .await
                    .ok();
            }
            let lines = match statistics.borrow_and_update().clone() {
                Value::Array(lines) => lines,
                line => vec![line],
            };
            let mut text = String::new();
            for mut line in lines {
                line["at_ms"] = json!(1_000_000 + number * 500);
                text += &format!("{line}\n");
            }
            Some((Ok::<_, std::io::Error>(text), (statistics, number + 1)))
        },
    );
    Body::from_stream(lines)
}

async fn receive_report(State(said): State<Said>, body: String) {
    let report = serde_json::from_str(&body).unwrap();
    said.reported.send_replace(report);
}

async fn drain(State(said): State<Said>, Path(client): Path<String>, body: String) -> String {
    let request = serde_json::from_str(&body).unwrap();
    said.drains
        .send_modify(|drains| drop(drains.insert(client.clone(), request)));
    let unacked = *said.unacked.lock().unwrap();
    json!({"client": client, "seconds": 60, "renewed": false, "unacked": unacked, "connections": 1, "node_started_ms": 1})
        .to_string()
}

fn statistics(published: u64, ready: u64, unacked: u64) -> Value {
    json!({
        "kind": "queue", "vhost": "/", "name": "work", "at_ms": 0, "since_ms": 1, "ready": ready, "unacked": unacked,
        "published": published, "delivered": 0, "redelivered": 0, "completed": 0, "unacked_message_ms": 0,
        "single_active_consumer": false, "stream": false, "paused": false, "peers": [],
        "no_ack_consumers": 0, "immediate_first_settlements": 0, "later_first_settlements": 0, "consumer_timeouts": 0,
        "oldest_redeliveries": 0,
    })
}

/// The statistics of another queue than `work`.
fn statistics_of(queue: &str, ready: u64) -> Value {
    let mut statistics = statistics(ready, ready, 0);
    statistics["name"] = json!(queue);
    statistics
}

struct Fleet {
    setup: TestNamespace,
    broker: Broker,
    queue: MessageQueue,
}

impl Fleet {
    /// A Deployment with `replicas` pods, and a consumer with `depthPerReplica: 100`.
    async fn of(test: &str, replicas: i32) -> Self {
        let setup = TestNamespace::new(test).await;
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
        setup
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
            "apiVersion": "warrenmq.dev/v1beta1", "kind": "MessageQueue",
            "metadata": {"name": "hello", "namespace": setup.namespace}, "spec": {"consumers": consumers},
        });
        let spec = ScalingSpec {
            endpoint: broker.endpoint.clone(),
            is_ready: true,
            declared: Vec::new(),
            consumers,
        };
        setup.context.scaling.set(&setup.queue("hello"), spec, &[]);
        Self {
            setup,
            broker,
            queue: serde_json::from_value(queue).unwrap(),
        }
    }

    /// Replaces the consumers. Each has the Deployment as its target.
    fn scale_with(&mut self, mut consumers: Value) {
        for consumer in consumers.as_array_mut().unwrap() {
            consumer["target"] = json!({"kind": "Deployment", "name": "workers"});
            consumer["maxReplicas"] = json!(10);
            consumer["depthPerReplica"] = json!(100);
        }
        self.queue.spec.consumers = serde_json::from_value(consumers).unwrap();
        let spec = ScalingSpec {
            endpoint: self.broker.endpoint.clone(),
            is_ready: true,
            declared: Vec::new(),
            consumers: self.queue.spec.consumers.clone(),
        };
        let queue = self.setup.queue("hello");
        self.setup.context.scaling.set(&queue, spec, &[]);
    }

    /// Waits for a pod of the Deployment.
    async fn pod(&self) -> Pod {
        let pods = watcher(self.setup.api::<Pod>(), watcher::Config::default());
        let mut pods = pods.applied_objects().boxed();
        within(pods.next()).await.unwrap().unwrap()
    }

    async fn until_annotations(&self, pod: &Pod, count: usize) -> Value {
        let has_them = |pod: Option<&Pod>| pod.is_some_and(|pod| pod.annotations().len() == count);
        let name = pod.name_any();
        let pod = within(await_condition(self.setup.api::<Pod>(), &name, has_them)).await;
        json!(pod.unwrap().unwrap().annotations())
    }

    async fn until_replicas(&self, replicas: i32) -> Deployment {
        let asks = move |found: Option<&Deployment>| {
            found
                .and_then(|found| found.spec.as_ref())
                .is_some_and(|spec| spec.replicas == Some(replicas))
        };
        within(await_condition(
            self.setup.api::<Deployment>(),
            "workers",
            asks,
        ))
        .await
        .unwrap()
        .unwrap()
    }

    async fn replicas(&self) -> Option<i32> {
        self.setup
            .api::<Deployment>()
            .get("workers")
            .await
            .unwrap()
            .spec
            .unwrap()
            .replicas
    }

    async fn until_reason(&self, reason: &str) -> ConsumerStatus {
        self.setup.until_reason(&self.queue, reason).await
    }
}

#[tokio::test]
async fn pods_are_requested_at_once_and_kept_while_statistics_are_missing() {
    let fleet = Fleet::of("silence", 0).await;
    fleet.until_reason("Idle").await;
    fleet
        .broker
        .statistics
        .send_replace(statistics(250, 250, 0));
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
    drop(fleet.broker.statistics.send_replace(Value::Null));
    let status = fleet.until_reason("StatisticsMissing").await;
    assert_eq!((status.current_replicas, status.desired_replicas), (3, 3));
    assert_eq!(fleet.replicas().await, Some(3));
    fleet.setup.end().await;
}

#[tokio::test]
async fn a_pod_with_unacknowledged_messages_is_removed_after_their_completion() {
    let fleet = Fleet::of("finish", 2).await;
    *fleet.broker.unacked.lock().unwrap() = 1;
    fleet.broker.statistics.send_replace(statistics(5, 0, 1));
    fleet.until_reason("Draining").await;
    assert_eq!(fleet.replicas().await, Some(2));
    *fleet.broker.unacked.lock().unwrap() = 0;
    fleet.until_replicas(1).await;
    fleet.broker.statistics.send_replace(statistics(5, 0, 0));
    fleet.until_replicas(0).await;
    fleet.setup.end().await;
}

/// A lower number would shrink the old ReplicaSet in proportion, and so delete busy pods.
#[tokio::test]
async fn number_stays_during_a_rollout_whose_new_pods_are_refused() {
    let fleet = Fleet::of("stuck", 4).await;
    *fleet.broker.unacked.lock().unwrap() = 1;
    fleet
        .broker
        .statistics
        .send_replace(statistics(400, 400, 0));
    fleet.pod().await;
    let pod = json!({"priorityClassName": "absent"});
    let patch = Patch::Merge(json!({"spec": {"template": {"spec": pod}}}));
    let deployments = fleet.setup.api::<Deployment>();
    deployments
        .patch("workers", &PatchParams::default(), &patch)
        .await
        .unwrap();
    fleet.broker.statistics.send_replace(statistics(400, 0, 1));
    fleet.until_reason("RollingOut").await;
    assert_eq!(fleet.replicas().await, Some(4));
    fleet.setup.end().await;
}

#[tokio::test]
async fn failed_rollout_is_reported_and_keeps_only_one_pod() {
    let fleet = Fleet::of("failed", 4).await;
    let statistics_sender = &fleet.broker.statistics;
    statistics_sender.send_replace(statistics(400, 400, 0));
    fleet.pod().await;
    let pod = json!({"containers": [{"name": "worker", "image": "localhost:1/misspelt"}]});
    let spec = json!({"progressDeadlineSeconds": 1, "template": {"spec": pod}});
    let patch = Patch::Merge(json!({ "spec": spec }));
    let deployments = fleet.setup.api::<Deployment>();
    let parameters = PatchParams::default();
    deployments
        .patch("workers", &parameters, &patch)
        .await
        .unwrap();
    let status = fleet.until_reason("RolloutFailed").await;
    assert!(status.message.unwrap().contains("kubectl rollout undo"));
    statistics_sender.send_replace(statistics(400, 0, 0));
    fleet.until_replicas(1).await;
    fleet.setup.end().await;
}

#[tokio::test]
async fn paused_consumer_stops_its_pods_after_their_jobs() {
    let mut fleet = Fleet::of("paused", 2).await;
    *fleet.broker.unacked.lock().unwrap() = 1;
    let statistics_sender = &fleet.broker.statistics;
    statistics_sender.send_replace(statistics(200, 198, 2));
    fleet.pod().await;
    let consumers =
        |paused| json!([{"name": "workers", "queue": "work", "minReplicas": 1, "paused": paused}]);
    fleet.scale_with(consumers(true));
    fleet.until_reason("Draining").await;
    assert_eq!(fleet.replicas().await, Some(2));
    *fleet.broker.unacked.lock().unwrap() = 0;
    fleet.until_replicas(0).await;
    fleet.until_reason("Paused").await;
    fleet.scale_with(consumers(false));
    fleet.until_replicas(2).await;
    fleet.setup.end().await;
}

#[tokio::test]
async fn a_target_belongs_to_its_first_consumer_until_that_is_removed() {
    let fleet = Fleet::of("taken", 0).await;
    fleet.until_reason("Idle").await;
    let scaling = &fleet.setup.context.scaling;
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
        declared: Vec::new(),
        consumers: other.spec.consumers.clone(),
    };
    scaling.set(&fleet.setup.queue("other"), spec, &[]);
    let status = fleet.setup.until_reason(&other, "TargetTaken").await;
    let message = status.message.unwrap();
    assert!(
        message.contains("hello") && message.contains("Deployment workers"),
        "{message}"
    );
    scaling.remove(&fleet.setup.queue("hello"));
    fleet.setup.until_reason(&other, "Idle").await;
    fleet
        .broker
        .statistics
        .send_replace(statistics(250, 250, 0));
    fleet.until_replicas(3).await;
    fleet.setup.end().await;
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
        declared: Vec::new(),
        consumers: vec![consumer],
    };
    fleet
        .setup
        .context
        .scaling
        .set(&fleet.setup.queue("hello"), spec, &[]);
    fleet
        .broker
        .statistics
        .send_replace(statistics(250, 250, 0));
    let status = fleet.until_reason("Depth").await;
    assert_eq!(
        (
            status.current_replicas,
            status.desired_replicas,
            status.messages_ready
        ),
        (3, 3, Some(250))
    );
    assert_eq!(fleet.replicas().await, Some(1));
    fleet.setup.end().await;
}

#[tokio::test]
async fn entries_with_names_and_a_pattern_scale_one_target_together() {
    let mut fleet = Fleet::of("several", 0).await;
    let pattern = |queues: &[&str]| json!({"kind": "pattern", "vhost": "/", "pattern": "t.*", "queues": queues, "truncated": false});
    let idle = [
        statistics(0, 0, 0),
        statistics_of("t.a", 0),
        pattern(&["t.a"]),
    ];
    fleet.broker.statistics.send_replace(json!(idle));
    fleet.scale_with(json!([{"name": "one", "queue": "work"}, {"name": "two", "queues": ["t.*"]}]));
    fleet.until_reason("Idle").await;
    let mut new = statistics_of("t.new", 250);
    new["oldest_arrival_ms"] = json!(0);
    let busy = [statistics(150, 150, 0), new, pattern(&["t.a", "t.new"])];
    fleet.broker.statistics.send_replace(json!(busy));
    fleet.until_replicas(4).await;
    let mut reported = fleet.broker.reported.subscribe();
    let report = reported.wait_for(|report| report["consumers"][2]["current_replicas"] == 4);
    assert_eq!(
        within(report).await.unwrap()["consumers"][2]["queue"],
        "t.new"
    );
    let statuses = fleet.setup.context.scaling.statuses(&fleet.queue, &[]);
    let ready: Vec<_> = statuses.iter().map(|it| it.messages_ready).collect();
    assert_eq!(ready, [Some(150), Some(250)]);
    assert!(statuses[1].oldest_message_age_seconds >= Some(1_000));
    fleet.setup.end().await;
}

#[tokio::test]
async fn pod_that_an_administrator_deletes_is_drained_from_the_scaled_queues() {
    let fleet = Fleet::of("deleted", 0).await;
    // The node has no kubelet, so a deleted pod stays terminating.
    let pod = json!({"nodeName": "absent", "terminationGracePeriodSeconds": 3_600});
    let patch = Patch::Merge(json!({"spec": {"template": {"spec": pod}}}));
    let deployments = fleet.setup.api::<Deployment>();
    deployments
        .patch("workers", &PatchParams::default(), &patch)
        .await
        .unwrap();
    let is_observed = |deployment: Option<&Deployment>| {
        deployment.and_then(|it| it.status.as_ref()?.observed_generation) >= Some(2)
    };
    within(await_condition(deployments, "workers", is_observed))
        .await
        .unwrap();
    fleet.broker.statistics.send_replace(statistics(1, 1, 0));
    let pod = fleet.pod().await;
    let pods = fleet.setup.api::<Pod>();
    pods.delete(&pod.name_any(), &DeleteParams::default())
        .await
        .unwrap();
    let uid = pod.uid().unwrap();
    let mut drains = fleet.broker.drains.subscribe();
    let drained = within(drains.wait_for(|drains| drains.contains_key(&uid))).await;
    let queues = drained.unwrap()[&uid]["queues"].clone();
    assert_eq!(queues, json!([{"vhost": "/", "name": "work"}]));
    fleet.setup.end().await;
}

#[tokio::test]
async fn pod_is_protected_while_it_holds_a_message() {
    let mut fleet = Fleet::of("protected", 1).await;
    let consumer = |protects| json!([{"name": "workers", "queue": "work", "minReplicas": 1, "protectBusyPods": protects}]);
    fleet.scale_with(consumer(true));
    let pod = fleet.pod().await;
    let mut busy = statistics(1, 0, 1);
    busy["peers"] = json!([{"client": pod.uid(), "consumers": 1, "prefetch": 1, "unacked": 1}]);
    fleet.broker.statistics.send_replace(busy.clone());
    let annotations = fleet.until_annotations(&pod, 3).await;
    assert_eq!(annotations["karpenter.sh/do-not-disrupt"], "true");
    assert_eq!(
        annotations["cluster-autoscaler.kubernetes.io/safe-to-evict"],
        "false"
    );
    fleet.broker.statistics.send_replace(statistics(1, 0, 0));
    fleet.until_annotations(&pod, 0).await;

    fleet.broker.statistics.send_replace(busy);
    fleet.until_annotations(&pod, 3).await;
    fleet.scale_with(consumer(false));
    fleet.until_annotations(&pod, 0).await;
    fleet.scale_with(consumer(true));
    fleet.until_annotations(&pod, 3).await;
    let scaling = &fleet.setup.context.scaling;
    scaling.remove(&fleet.setup.queue("hello"));
    fleet.until_annotations(&pod, 0).await;
    fleet.setup.end().await;
}

// Multi-threaded, because the operator has to keep running while the test waits for Prometheus.
#[tokio::test(flavor = "multi_thread")]
async fn autoscaling_dashboard_shows_the_operators_metrics() {
    let mut fleet = Fleet::of("dashboard", 1).await;
    let consumer = json!({
        "name": "workers", "queue": "work", "target": {"kind": "Deployment", "name": "workers"},
        "maxReplicas": 1, "drainWithin": "30s",
    });
    fleet.queue.spec.consumers = vec![serde_json::from_value(consumer).unwrap()];
    let spec = ScalingSpec {
        endpoint: fleet.broker.endpoint.clone(),
        is_ready: true,
        declared: Vec::new(),
        consumers: fleet.queue.spec.consumers.clone(),
    };
    let context = &fleet.setup.context;
    context.scaling.set(&fleet.setup.queue("hello"), spec, &[]);

    // Each scrape advances the broker: one pod works on a backlog that is far too large for it, and jobs time out.
    let (metrics, broker) = (
        Arc::clone(&context.metrics),
        fleet.broker.statistics.clone(),
    );
    let pod = fleet.pod().await.uid();
    let scrape = move || async move {
        broker.send_modify(|line| {
            let done = line["completed"].as_u64().unwrap() + 1;
            *line = statistics(5_000 + done, 5_000, 1);
            line["peers"] = json!([{"client": pod, "consumers": 1, "prefetch": 1, "unacked": 1}]);
            for counter in ["delivered", "completed", "consumer_timeouts"] {
                line[counter] = json!(done);
            }
            line["unacked_message_ms"] = json!(done * 500);
        });
        String::from_utf8(metrics.encode(true).unwrap()).unwrap()
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = axum::Router::new().route("/metrics", get(scrape));
    let operator = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });

    let target = Target {
        address,
        path: "/metrics",
        labels: &[],
    };
    let prometheus = Programs::of_debian().unwrap().serve(&[target]).unwrap();
    for state in [
        r#"reason{reason="MaxReplicas"}"#,
        r#"warning{reason="ConsumerTimedOut"}"#,
    ] {
        prometheus
            .wait_for_values(&format!("warren_operator_consumer_{state}"))
            .unwrap();
    }
    let figures = prometheus
        .run_dashboard("autoscaling.json", &fleet.setup.namespace, "hello")
        .unwrap();
    for (title, expected) in [
        ("Pods", 1.0),
        ("Waiting", 5_000.0),
        ("At maximum", 1.0),
        ("Jobs at risk", 1.0),
    ] {
        assert_eq!(figures[title], [expected], "{title}");
    }
    operator.abort();
    fleet.setup.end().await;
}
