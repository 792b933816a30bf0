//! Simulation of a target with its controller and pods, and of a broker with which they consume. It
//! counts the messages that scaling interrupts.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex, MutexGuard};

use http::{Method, Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;
use proptest::prelude::*;
use serde_json::{Value, json};
use tower::service_fn;

use super::*;
use crate::scaling::pods::started_pods;
use warren_autoscaler::Peer;
use warren_crds::Target;

/// Kind of the controller that runs the pods of a target.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Controller {
    Deployment,
    StatefulSet,
    /// A custom resource whose pods a StatefulSet runs.
    Custom,
}

impl Controller {
    /// Pods in `alive` that the controller deletes.
    fn surplus(self, mut alive: Vec<&mut Worker>, replicas: usize, now: u64) -> Vec<&mut Worker> {
        if self != Self::Deployment {
            alive.retain(|worker| worker.number as usize >= replicas);
            return alive;
        }
        let cost = |worker: &Worker| {
            worker
                .cost
                .as_ref()
                .map_or(0, |cost| cost.parse::<i64>().unwrap())
        };
        // Without deletion costs, the newest pods are deleted first.
        alive.sort_by_key(|worker| (worker.told_at <= now, cost(worker), Reverse(worker.number)));
        alive.truncate(alive.len().saturating_sub(replicas));
        alive
    }
}

/// Names of clients, as the broker knows them.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Network {
    Plain,
    /// All clients have the address of the mesh, which no pod has.
    Mesh,
    /// Clients log in with the tokens of their pods, which contain the UID.
    Tokens,
}

#[derive(Clone, Debug)]
struct Worker {
    number: u32,
    /// Time at which the pod starts to consume.
    ready_at: u64,
    /// Time at which the API server reports that the pod runs, with its address.
    told_at: u64,
    /// End times of the pod's jobs.
    jobs: Vec<u64>,
    cost: Option<String>,
    /// End of a pod that the controller deletes.
    ends_at: Option<u64>,
}

struct State {
    controller: Controller,
    network: Network,
    now_ms: u64,
    replicas: u32,
    version: u64,
    workers: Vec<Worker>,
    made: u32,
    /// The ordinal of the worker with the number 0.
    first_ordinal: u32,
    /// Number of pods that fit on the node.
    room: usize,
    ready: u64,
    job_ms: u64,
    prefetch: usize,
    drained: BTreeSet<String>,
    /// Jobs of deleted pods.
    interrupted: usize,
    /// True if the broker rejects drains.
    is_out_of_order: bool,
}

impl State {
    fn client(&self, worker: &Worker) -> String {
        match self.network {
            Network::Plain => address_of(worker),
            Network::Mesh => "10.9.9.9".to_owned(),
            Network::Tokens => uid_of(worker),
        }
    }

    /// Simulates one second: the controller acts, and pods complete and start jobs.
    fn step(&mut self) {
        self.now_ms += 1_000;
        self.control();
        let now = self.now_ms;
        for index in 0..self.workers.len() {
            let is_drained = self.drained.contains(&self.client(&self.workers[index]));
            let worker = &mut self.workers[index];
            worker.jobs.retain(|done_at| *done_at > now);
            // A deleted pod takes no more messages. If the broker can drain it, that is not
            // necessary.
            let takes = !is_drained && (worker.ends_at.is_none() || self.network != Network::Mesh);
            while takes
                && worker.ready_at <= now
                && self.ready > 0
                && worker.jobs.len() < self.prefetch
            {
                self.ready -= 1;
                self.interrupted += usize::from(worker.ends_at.is_some());
                let before = worker.jobs.last().copied().unwrap_or(now);
                worker.jobs.push(before + self.job_ms);
            }
        }
    }

    fn control(&mut self) {
        let now = self.now_ms;
        self.workers
            .retain(|worker| worker.ends_at.is_none_or(|at| at > now));
        let replicas = self.replicas as usize;
        let alive: Vec<&mut Worker> = self
            .workers
            .iter_mut()
            .filter(|worker| worker.ends_at.is_none())
            .collect();
        let count = alive.len();
        for worker in self.controller.surplus(alive, replicas, now) {
            self.interrupted += worker.jobs.len();
            worker.ends_at = Some(now + 3_000);
        }
        let missing: Vec<u32> = match self.controller {
            Controller::Deployment => (self.made..).take(replicas.saturating_sub(count)).collect(),
            Controller::StatefulSet | Controller::Custom => {
                let is_missing =
                    |number: &u32| self.workers.iter().all(|worker| worker.number != *number);
                (0..self.replicas).filter(is_missing).collect()
            }
        };
        for number in missing.into_iter().take(self.room.saturating_sub(count)) {
            self.made += 1;
            let ready_at = now + 2_000;
            let told_at = now + 3_000;
            self.workers.push(Worker {
                number,
                ready_at,
                told_at,
                jobs: Vec::new(),
                cost: None,
                ends_at: None,
            });
        }
    }

    fn statistics(&self) -> Statistics {
        let mut peers: Vec<Peer> = Vec::new();
        for worker in self
            .workers
            .iter()
            .filter(|worker| worker.ready_at <= self.now_ms)
        {
            let client = self.client(worker);
            let unacked = worker.jobs.len() as u64;
            match peers.iter_mut().find(|peer| peer.client == client) {
                Some(peer) => peer.unacked += unacked,
                None => peers.push(Peer {
                    client,
                    consumers: 1,
                    prefetch: self.prefetch as u64,
                    unacked,
                }),
            }
        }
        Statistics {
            ready: self.ready,
            unacked: peers.iter().map(|peer| peer.unacked).sum(),
            peers,
            ..Statistics::default()
        }
    }

    /// Answers a request to the API server or to the broker.
    fn answer(&mut self, method: &Method, path: &str, body: &Value) -> (StatusCode, Value) {
        if let Some(path) = path.strip_prefix("/api/warren/drains") {
            return self.drain(method, path.trim_start_matches('/'));
        }
        if path.ends_with("/scale") {
            return self.scale(body);
        }
        if path == "/apis/example.dev/v1" {
            let crews = json!({"name": "crews", "singularName": "crew", "namespaced": true, "kind": "Crew", "verbs": ["get"]});
            return (
                StatusCode::OK,
                json!({"groupVersion": "example.dev/v1", "resources": [crews]}),
            );
        }
        if path.contains("/statefulsets/") {
            let ordinals = json!({"start": self.first_ordinal});
            let spec = json!({"ordinals": ordinals, "selector": {}, "template": {}});
            return (StatusCode::OK, json!({"metadata": {}, "spec": spec}));
        }
        if path.ends_with("/replicasets") {
            return (StatusCode::OK, json!({"metadata": {}, "items": []}));
        }
        let (_, name) = path.split_once("/pods").unwrap();
        if *method == Method::GET {
            let pods: Vec<Value> = self.workers.iter().map(|worker| self.pod(worker)).collect();
            return (
                StatusCode::OK,
                json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": pods}),
            );
        }
        let worker = self
            .workers
            .iter_mut()
            .find(|worker| name == format!("/{}", name_of(worker)))
            .unwrap();
        let cost = &body["metadata"]["annotations"]["controller.kubernetes.io/pod-deletion-cost"];
        worker.cost = cost.as_str().map(ToOwned::to_owned);
        let metadata = json!({"name": name_of(worker)});
        (
            StatusCode::OK,
            json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata", "metadata": metadata}),
        )
    }

    fn scale(&mut self, body: &Value) -> (StatusCode, Value) {
        if let Some(replicas) = body["spec"]["replicas"].as_u64() {
            assert_eq!(
                body["metadata"]["resourceVersion"],
                json!(self.version.to_string())
            );
            self.replicas = u32::try_from(replicas).unwrap();
            self.version += 1;
        }
        let scale = json!({
            "apiVersion": "autoscaling/v1", "kind": "Scale",
            "metadata": {"name": "workers", "resourceVersion": self.version.to_string()},
            "spec": {"replicas": self.replicas},
            "status": {"replicas": self.workers.len(), "selector": "app=workers"},
        });
        (StatusCode::OK, scale)
    }

    fn drain(&mut self, method: &Method, client: &str) -> (StatusCode, Value) {
        if self.is_out_of_order {
            return (
                StatusCode::SERVICE_UNAVAILABLE,
                json!({"reason": "it is stopping"}),
            );
        }
        match *method {
            Method::GET => {
                let all: Vec<Value> = self
                    .drained
                    .iter()
                    .map(|client| json!({"client": client, "seconds": 60.0}))
                    .collect();
                return (StatusCode::OK, json!(all));
            }
            Method::PUT => drop(self.drained.insert(client.to_owned())),
            _ => drop(self.drained.remove(client)),
        }
        let workers = self
            .workers
            .iter()
            .filter(|worker| self.client(worker) == client);
        (
            StatusCode::OK,
            json!({
                "client": client, "seconds": 60, "renewed": false, "connections": 1, "node_started_ms": 1,
                "unacked": workers.map(|worker| worker.jobs.len()).sum::<usize>(),
            }),
        )
    }

    fn pod(&self, worker: &Worker) -> Value {
        let (kind, owner) = match self.controller {
            Controller::Deployment => ("ReplicaSet", "workers-1a"),
            Controller::StatefulSet => ("StatefulSet", "workers"),
            Controller::Custom => ("StatefulSet", "workers-set"),
        };
        let status = if worker.told_at <= self.now_ms {
            json!({
                "phase": "Running", "podIP": address_of(worker), "podIPs": [{"ip": address_of(worker)}],
                "conditions": [{"type": "Ready", "status": "True"}],
                "containerStatuses": [{
                    "name": "worker", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                    "state": {"running": {}},
                }],
            })
        } else {
            let scheduled = json!({"type": "PodScheduled", "status": "True", "lastTransitionTime": Timestamp::now()});
            json!({"phase": "Pending", "conditions": [scheduled]})
        };
        let mut pod = json!({
            "metadata": {
                "name": format!("workers-{}", self.first_ordinal + worker.number),
                "labels": {"app": "workers", "pod-template-hash": "1a"},
                "ownerReferences": [{"apiVersion": "apps/v1", "kind": kind, "name": owner, "uid": owner, "controller": true}],
                "annotations": {},
            },
            "spec": {"containers": [], "nodeName": "node"},
            "status": status,
        });
        if self.network == Network::Tokens {
            pod["metadata"]["uid"] = json!(uid_of(worker));
        }
        if let Some(cost) = &worker.cost {
            pod["metadata"]["annotations"][super::super::pods::DELETION_COST] = json!(cost);
        }
        if worker.ends_at.is_some() {
            pod["metadata"]["deletionTimestamp"] = json!(Timestamp::now());
        }
        pod
    }
}

fn name_of(worker: &Worker) -> String {
    format!("workers-{}", worker.number)
}

fn uid_of(worker: &Worker) -> String {
    format!("00000000-0000-4000-8000-{:012}", worker.number)
}

fn address_of(worker: &Worker) -> String {
    format!("10.0.{}.{}", worker.number / 256, worker.number % 256)
}

/// The simulated cluster, and the state of the operator.
struct World {
    state: Arc<Mutex<State>>,
    scale: TargetScale,
    broker: BrokerApi,
    drains: Drains,
    acknowledges_early: bool,
    /// The clients that also consume a second queue.
    second_queue: BTreeSet<String>,
}

impl World {
    /// Creates `pods` pods that wait for messages.
    async fn new(controller: Controller, network: Network, replicas: u32) -> Self {
        let state = Arc::new(Mutex::new(State {
            controller,
            network,
            now_ms: 0,
            replicas,
            version: 1,
            workers: Vec::new(),
            made: 0,
            first_ordinal: 0,
            room: usize::MAX,
            ready: 0,
            job_ms: 5_000,
            prefetch: 1,
            drained: BTreeSet::new(),
            interrupted: 0,
            is_out_of_order: false,
        }));
        let client = client_of(&state);
        let (api_version, kind) = match controller {
            Controller::Deployment => ("apps/v1", "Deployment"),
            Controller::StatefulSet => ("apps/v1", "StatefulSet"),
            Controller::Custom => ("example.dev/v1", "Crew"),
        };
        let target = Target {
            api_version: api_version.into(),
            kind: kind.into(),
            name: "workers".into(),
        };
        let broker = BrokerApi::with_client(client.clone());
        let mut scale = TargetScale::new(client, "shop".into(), target);
        scale.get().await.unwrap();
        let mut world = Self {
            state,
            scale,
            broker,
            drains: Drains::new(),
            acknowledges_early: false,
            second_queue: BTreeSet::new(),
        };
        world.pass(3, replicas).await;
        world
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Simulates some seconds in which `wanted` pods are enough.
    async fn pass(&mut self, seconds: u32, wanted: u32) {
        for _ in 0..seconds {
            self.state().step();
            let size = self.scale.last().cloned().unwrap();
            let mut replicas = wanted;
            if wanted <= size.replicas {
                self.drains.retry.succeeded();
                replicas = self.drain(wanted).await.clamp(wanted, size.replicas);
            }
            if replicas != size.replicas {
                assert!(self.scale.set(replicas, &size).await.unwrap());
            }
        }
    }

    /// Checks the pods once. Returns the number that must remain.
    async fn drain(&mut self, wanted: u32) -> u32 {
        let statistics = self.state().statistics();
        let queues = ScaledQueues {
            selectors: &[],
            statistics: &statistics,
            consuming_clients: &[statistics.consuming_clients(), self.second_queue.clone()],
            acknowledges_early: self.acknowledges_early,
            idle_time: Duration::ZERO,
            is_paused: false,
        };
        // The clock of the machine differs from that of the simulation.
        self.drains.make_due();
        self.drains
            .update(&self.scale, Some(&self.broker), queues, wanted)
            .await
            .replicas
    }

    fn replicas(&self) -> u32 {
        self.state().replicas
    }

    fn busy(&self) -> usize {
        self.state()
            .workers
            .iter()
            .filter(|worker| !worker.jobs.is_empty())
            .count()
    }
}

/// Sends requests to the simulated API server and broker.
fn client_of(state: &Arc<Mutex<State>>) -> Client {
    let state = Arc::clone(state);
    let service = service_fn(move |request: Request<Body>| {
        let state = Arc::clone(&state);
        async move {
            let method = request.method().clone();
            let path = request.uri().path().to_owned();
            let octets = request
                .into_body()
                .collect_bytes()
                .await
                .map_err(std::io::Error::other)?;
            let body = if octets.is_empty() {
                Value::Null
            } else {
                serde_json::from_slice(&octets)?
            };
            let (status, answer) = state.lock().unwrap().answer(&method, &path, &body);
            let answer = Response::builder()
                .status(status)
                .body(Body::from(serde_json::to_vec(&answer)?));
            answer.map_err(std::io::Error::other)
        }
    });
    Client::new(service, "shop")
}

const ALL: [Controller; 3] = [
    Controller::Deployment,
    Controller::StatefulSet,
    Controller::Custom,
];

#[tokio::test]
async fn drained_pods_get_no_messages_and_are_removed_when_they_finish() {
    for controller in ALL {
        let mut world = World::new(controller, Network::Plain, 6).await;
        // Longer than any wait for the controller.
        world.state().job_ms = 45_000;
        world.state().ready = 1_000;
        world.pass(3, 6).await;
        assert_eq!(world.busy(), 6);
        world.pass(40, 2).await;
        assert_eq!(
            (world.replicas(), world.state().drained.len()),
            (6, 4),
            "{controller:?}"
        );
        world.pass(10, 2).await;
        assert_eq!(
            (world.replicas(), world.busy(), world.state().interrupted),
            (2, 2, 0),
            "{controller:?}"
        );
        assert_eq!(
            world.state().drained,
            BTreeSet::new(),
            "{controller:?}: those that are gone are forgotten"
        );
    }
}

#[tokio::test]
async fn behind_a_mesh_pods_are_removed_without_unacknowledged_messages() {
    for controller in ALL {
        let mut world = World::new(controller, Network::Mesh, 4).await;
        world.state().ready = 4;
        world.pass(1, 4).await;
        world.pass(4, 1).await;
        assert_eq!((world.replicas(), world.busy()), (4, 4), "{controller:?}");
        world.pass(5, 1).await;
        assert_eq!(
            (world.replicas(), world.state().interrupted),
            (1, 0),
            "{controller:?}"
        );
    }
}

#[tokio::test]
async fn behind_a_mesh_pods_with_tokens_are_drained_one_by_one() {
    for controller in ALL {
        let mut world = World::new(controller, Network::Tokens, 4).await;
        world.state().ready = 1;
        world.state().job_ms = 45_000;
        world.pass(1, 4).await;
        assert_eq!(world.busy(), 1);
        let busy = world
            .state()
            .workers
            .iter()
            .position(|it| !it.jobs.is_empty());
        assert_eq!(busy, Some(0), "the others can be removed");
        world.pass(10, 1).await;
        assert_eq!(
            (world.replicas(), world.busy(), world.state().interrupted),
            (1, 1, 0),
            "{controller:?}"
        );
    }
}

#[tokio::test]
async fn pod_that_another_client_deletes_gets_no_more_messages() {
    let mut world = World::new(Controller::Deployment, Network::Tokens, 2).await;
    world.pass(2, 2).await;
    world.state().workers[0].ends_at = Some(30_000);
    let pods = world.scale.pods().unwrap().list().await.unwrap();
    world.drains.notice_terminating(&pods);
    world.pass(1, 2).await;
    world.state().ready = 1_000;
    world.pass(10, 2).await;
    assert_eq!((world.busy(), world.state().interrupted), (2, 0));
    world.pass(30, 2).await;
    assert_eq!(world.state().drained.len(), 0, "the pod is gone");
}

#[test]
fn terminating_pod_is_not_drained_long_after_its_grace_period() {
    let count = |end: Timestamp| {
        let pod = json!({"metadata": {"deletionTimestamp": end}});
        let pods = [serde_json::from_value(pod).unwrap()];
        terminating_to_drain(&pods, &BTreeSet::new()).len()
    };
    assert_eq!(count(Timestamp::now() + Duration::from_secs(3_600)), 1);
    assert_eq!(count(Timestamp::UNIX_EPOCH), 0);
}

#[tokio::test(start_paused = true)]
async fn pod_that_acknowledges_early_stays_for_its_grace_period_after_its_last_message() {
    let mut world = World::new(Controller::Deployment, Network::Plain, 2).await;
    world.pass(2, 2).await;
    world.acknowledges_early = true;
    for (seconds, replicas) in [(0, 2), (29, 2), (1, 1)] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        world.pass(1, 1).await;
        assert_eq!(world.replicas(), replicas);
        assert_eq!(world.state().drained.len(), 1);
    }
}

#[tokio::test]
async fn idle_pod_is_removed_instead_of_a_drained_one_with_a_long_job() {
    let mut world = World::new(Controller::Deployment, Network::Plain, 2).await;
    world.state().job_ms = 1_000_000;
    world.state().ready = 2;
    world.pass(2, 2).await;
    world.pass(1, 1).await;
    assert_eq!(world.state().drained, ["10.0.0.0".to_owned()].into());
    world.state().workers[1].jobs.clear();
    world.pass(2, 1).await;
    assert_eq!((world.replicas(), world.state().interrupted), (1, 0));
}

#[tokio::test]
async fn surplus_pods_stay_drained_when_their_scaler_ends() {
    let mut world = World::new(Controller::StatefulSet, Network::Plain, 3).await;
    world.pass(1, 1).await;
    assert_eq!(world.replicas(), 1);
    world.drains.end(&world.scale, &world.broker, &[]).await;
    assert_eq!(world.state().drained.len(), 2);
}

#[tokio::test]
async fn running_pod_without_a_consumer_is_noticed_except_behind_a_mesh() {
    for (network, expected) in [
        (Network::Plain, 1),
        (Network::Tokens, 1),
        (Network::Mesh, 2),
    ] {
        let mut world = World::new(Controller::Deployment, network, 2).await;
        world.pass(2, 2).await;
        world.state().workers[0].ready_at = u64::MAX;
        let pods = world.scale.pods().unwrap().list().await.unwrap();
        assert_eq!(consuming_pods(&pods, &world.state().statistics()), expected);
    }
}

#[tokio::test]
async fn pod_without_a_consumer_is_removed_before_an_idle_one() {
    let mut world = World::new(Controller::Deployment, Network::Plain, 2).await;
    world.pass(2, 2).await;
    world.state().workers[1].ready_at = u64::MAX;
    world.pass(10, 1).await;
    assert_eq!(world.replicas(), 1);
    assert_eq!(world.state().workers[0].number, 0);
}

#[tokio::test]
async fn last_consuming_pod_stays_until_all_pods_go() {
    let mut world = World::new(Controller::StatefulSet, Network::Plain, 3).await;
    world.pass(2, 3).await;
    world.state().workers[0].ready_at = u64::MAX;
    world.pass(10, 1).await;
    assert_eq!((world.replicas(), world.state().drained.len()), (2, 0));
    world.pass(1, 0).await;
    assert_eq!(world.replicas(), 0);
}

#[tokio::test]
async fn last_consumer_of_a_second_queue_stays_beside_a_busy_pod() {
    for controller in ALL {
        let mut world = World::new(controller, Network::Plain, 2).await;
        world.pass(2, 2).await;
        world.state().workers[0].jobs.push(u64::MAX);
        world.second_queue.insert("10.0.0.1".into());
        world.pass(5, 1).await;
        assert_eq!((world.replicas(), world.state().drained.len()), (2, 0));
        world.second_queue.insert("10.0.0.0".into());
        world.pass(1, 1).await;
        assert_eq!(world.replicas(), 1);
    }
}

#[tokio::test]
async fn missing_pods_need_no_drain() {
    for controller in ALL {
        let mut world = World::new(controller, Network::Plain, 2).await;
        world.state().job_ms = 1_000_000;
        world.state().room = 2;
        world.state().ready = 2;
        world.pass(2, 10).await;
        assert_eq!((world.replicas(), world.busy()), (10, 2), "{controller:?}");
        world.pass(1, 5).await;
        assert_eq!(
            (world.replicas(), world.state().drained.len()),
            (5, 0),
            "{controller:?}: nobody at work is in the way"
        );
        world.state().workers.clear();
        world.state().room = 0;
        world.pass(1, 0).await;
        assert_eq!(world.replicas(), 0, "{controller:?}");
    }
}

/// Python ignores SIGTERM as the first process of a container until it has a handler. Such a pod
/// once continued to take messages.
#[test]
fn a_starting_pod_is_not_idle() {
    let now = Timestamp::from_second(1_000).unwrap();
    let pod = |address: Option<&str>, scheduled: i64| -> Pod {
        let at = Timestamp::from_second(scheduled).unwrap();
        let conditions =
            json!([{"type": "PodScheduled", "status": "True", "lastTransitionTime": at}]);
        serde_json::from_value(json!({"status": {"podIP": address, "conditions": conditions}}))
            .unwrap()
    };
    assert!(is_starting(&pod(None, 999), now));
    assert!(
        !is_starting(&pod(Some("10.0.0.1"), 999), now),
        "it can be drained"
    );
    assert!(
        !is_starting(&pod(None, 700), now),
        "something keeps it from starting"
    );
    assert!(!is_starting(&Pod::default(), now), "it has no node");
}

#[test]
fn pod_counts_as_started_after_50_seconds_or_a_crash() {
    let container = json!({"state": {"running": {"startedAt": Timestamp::UNIX_EPOCH}}});
    let running = json!({"status": {"containerStatuses": [container]}});
    let crashed = json!({"status": {"containerStatuses": [{"restartCount": 1}]}});
    let pods = [running, crashed, json!({})].map(|pod| serde_json::from_value(pod).unwrap());
    assert_eq!(started_pods(&pods, Timestamp::constant(49, 0)), 1);
    assert_eq!(started_pods(&pods, Timestamp::constant(50, 0)), 2);
}

#[tokio::test]
async fn the_first_pod_of_a_stateful_set_may_be_missing() {
    let mut world = World::new(Controller::StatefulSet, Network::Plain, 3).await;
    world.state().job_ms = 1_000_000;
    world.state().ready = 3;
    world.pass(1, 3).await;
    world.state().room = 2;
    world.state().workers.remove(0);
    world.state().workers[1].jobs.clear();
    world.pass(2, 1).await;
    assert_eq!(
        (world.replicas(), world.state().interrupted),
        (2, 0),
        "workers-1 works"
    );
}

#[tokio::test]
async fn stateful_set_keeps_its_busy_pod_while_the_first_is_missing_and_a_surplus_one_exists() {
    for first_ordinal in [0, 5] {
        let mut world = World::new(Controller::StatefulSet, Network::Plain, 3).await;
        world.state().first_ordinal = first_ordinal;
        world.state().workers[1].jobs.push(u64::MAX);
        world.pass(1, 2).await;
        assert_eq!(world.replicas(), 2);
        // The controller deletes no surplus pod until the first one is ready again.
        world.state().workers.remove(0);
        assert_eq!(world.drain(1).await, 2);
    }
}

#[tokio::test]
async fn only_pods_without_messages_have_a_low_deletion_cost() {
    let mut world = World::new(Controller::Deployment, Network::Plain, 3).await;
    let costs = |world: &World| -> Vec<bool> {
        world
            .state()
            .workers
            .iter()
            .map(|worker| worker.cost.as_deref() == Some("-2147483648"))
            .collect()
    };
    // Another client keeps the number of pods.
    world.state().workers[0].cost = Some("-2147483648".into());
    world.state().job_ms = 10_000;
    world.state().ready = 3;
    world.pass(2, 3).await;
    world.pass(1, 1).await;
    assert_eq!(
        (costs(&world), world.replicas()),
        (vec![false; 3], 3),
        "an attempt before this one has left it cheap"
    );
    world.pass(12, 1).await;
    let state = world.state();
    assert_eq!((state.workers.len(), state.interrupted), (1, 0));
}

#[tokio::test]
async fn a_new_operator_ends_drains_of_pods_that_stay() {
    let mut world = World::new(Controller::Deployment, Network::Plain, 3).await;
    world.state().job_ms = 30_000;
    world.state().ready = 100;
    world.pass(1, 3).await;
    world.pass(1, 1).await;
    assert_eq!(world.state().drained.len(), 2);
    // A new operator has no state.
    world.drains = Drains::new();
    world.pass(1, 3).await;
    assert_eq!(world.state().drained.len(), 0);
    world.pass(1, 1).await;
    assert_eq!(world.state().drained.len(), 2);
    world.drains.end(&world.scale, &world.broker, &[]).await;
    assert_eq!(
        world.state().drained.len(),
        0,
        "nobody scales the target any more"
    );
}

#[tokio::test]
async fn no_pod_is_removed_while_the_broker_cannot_drain() {
    let mut world = World::new(Controller::Deployment, Network::Plain, 3).await;
    world.state().is_out_of_order = true;
    world.pass(3, 1).await;
    assert_eq!(world.replicas(), 3);
    world.state().is_out_of_order = false;
    world.pass(1, 1).await;
    assert_eq!(world.replicas(), 1);
}

#[tokio::test(start_paused = true)]
async fn repeated_failure_of_a_drain_is_reported_until_one_succeeds() {
    let mut world = World::new(Controller::Deployment, Network::Plain, 3).await;
    world.pass(2, 3).await;
    world.state().is_out_of_order = true;
    for _ in 0..REPORTED_FAILURES {
        assert!(world.drains.error().is_none());
        world.drain(1).await;
        tokio::time::advance(2 * RETRY_DELAY_MAX).await;
    }
    assert!(matches!(world.drains.error(), Some(DrainError::Broker(_))));
    world.state().is_out_of_order = false;
    world.drain(1).await;
    assert!(world.drains.error().is_none());
}

#[tokio::test]
async fn more_pods_are_removed_than_the_broker_drains_at_once() {
    let mut world = World::new(Controller::Deployment, Network::Plain, 1_500).await;
    let mut most = 0;
    for _ in 0..60 {
        world.pass(1, 0).await;
        most = most.max(world.state().drained.len());
    }
    assert_eq!((world.replicas(), most), (0, DRAINED_PODS_MAX));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn scaling_in_interrupts_no_job(
        controller in prop::sample::select(&ALL[..]),
        network in prop::sample::select(&[Network::Plain, Network::Mesh, Network::Tokens][..]),
        job_ms in 500_u64..9_000, prefetch in 1_usize..4,
        phases in prop::collection::vec((0_u64..30, 0_u32..8, 1_u32..12), 1..8),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut world = World::new(controller, network, 3).await;
            (world.state().job_ms, world.state().prefetch) = (job_ms, prefetch);
            // Messages arrive, and then fewer pods are enough for some seconds.
            for (messages, wanted, seconds) in phases {
                world.state().ready += messages;
                world.pass(seconds, wanted).await;
            }
            world.state().ready = 0;
            world.pass(60, 0).await;
            let state = world.state();
            prop_assert_eq!((state.interrupted, state.replicas, state.drained.len()), (0, 0, 0));
            Ok::<_, TestCaseError>(())
        })?;
    }
}
