//! A namespace for each test, and clients that count their requests or lose their connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, Request};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PodSpec, Secret};
use kube::client::Body;
use kube::runtime::events::Recorder;
use kube::runtime::wait::await_condition;
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tower::service_fn;
use warren_crds::names::MessageQueueKey;
use warren_crds::{ConsumerStatus, MessageQueue, MessageQueueStatus};
use warren_operator::declarations::tasks::DeclarationTasks;
use warren_operator::message_queue::apply::applied_objects::AppliedObjects;
use warren_operator::message_queue::auth::token_reviews::TokenReviews;
use warren_operator::message_queue::context::Context;
use warren_operator::message_queue::controller::{self, ControllerOptions};
use warren_operator::message_queue::managing_operator::Requests;
use warren_operator::message_queue::reconcile::{Outcome, reconcile};
use warren_operator::message_queue::settings::Settings;
use warren_operator::message_queue::shared_brokers::SharedBrokers;
use warren_operator::message_queue::watch::Watches;
use warren_operator::message_queue::watch::optional_apis::InstalledApis;
use warren_operator::metrics::Metrics;
use warren_operator::platform::scope::Scope;
use warren_operator::scaling::tasks::ScalingTasks;
use warren_operator::scaling::{Claims, JobRole};

use crate::kubernetes::{
    self, HANG, administrator, make_namespace, operator_client, remove_namespace, within,
};

pub(crate) const IMAGE: &str = "localhost:1/warren/nowhere:test";

/// A namespace for one test, and a client that counts its write requests.
pub(crate) struct TestNamespace {
    pub(crate) admin: Client,
    pub(crate) namespace: String,
    pub(crate) writes: Arc<AtomicUsize>,
    pub(crate) context: Context,
}

impl TestNamespace {
    /// The future is in a box, because the stack of a test thread has little space left.
    pub(crate) fn new(test: &str) -> BoxFuture<'_, Self> {
        Box::pin(async move {
            let admin = administrator().await;
            let namespace = make_namespace(&admin, test).await;
            let writes = Arc::new(AtomicUsize::new(0));
            let client = metered(&operator_client(&admin).await, writes.clone(), None);
            Self {
                namespace,
                writes,
                context: context(client),
                admin,
            }
        })
    }

    pub(crate) fn queue(&self, name: &str) -> MessageQueueKey {
        MessageQueueKey::new(&self.namespace, name)
    }

    pub(crate) fn api<K>(&self) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        Api::namespaced(self.admin.clone(), &self.namespace)
    }

    /// Applies a MessageQueue as a user does.
    pub(crate) async fn apply(&self, name: &str, spec: Value) -> Result<MessageQueue, kube::Error> {
        kubernetes::apply(&self.admin, &self.namespace, name, spec).await
    }

    /// Reconciles a MessageQueue. As in the controller, a reconcile starts again if a busy cluster exceeds the limit for a
    /// request or a deletion.
    pub(crate) async fn reconcile(&self, name: &str) -> Outcome {
        let end = Instant::now() + HANG;
        loop {
            match reconcile(&self.context, &self.queue(name)).await {
                Ok(reconciled) => return reconciled.outcome,
                Err(error) => {
                    let text = error.to_string();
                    let is_late = [
                        "did not respond within",
                        "waiting for the old one to be deleted",
                    ]
                    .iter()
                    .any(|late| text.contains(late));
                    assert!(is_late && Instant::now() < end, "{error:?}");
                }
            }
        }
    }

    /// Write requests of one reconcile.
    pub(crate) async fn writes_of_reconcile(&self, name: &str) -> usize {
        let before = self.writes.load(Ordering::SeqCst);
        self.reconcile(name).await;
        self.writes.load(Ordering::SeqCst) - before
    }

    /// Checks that a reconcile of a stopped broker sends no write request. Waits for the StatefulSet's controller first,
    /// because a new status of the StatefulSet changes the status of the MessageQueue.
    pub(crate) async fn check_no_more_writes(&self, name: &str) {
        self.await_stateful_set(name, 0).await;
        self.reconcile(name).await;
        assert_eq!(self.writes_of_reconcile(name).await, 0, "{name}");
    }

    pub(crate) async fn status(&self, name: &str) -> MessageQueueStatus {
        self.api::<MessageQueue>()
            .get(name)
            .await
            .unwrap()
            .status
            .unwrap()
    }

    /// Waits for the StatefulSet's controller to have seen the newest specification and reached
    /// `replicas`.
    pub(crate) async fn await_stateful_set(&self, name: &str, replicas: i32) {
        let seen = move |set: Option<&StatefulSet>| {
            set.is_some_and(|set| {
                let status = set.status.clone().unwrap_or_default();
                status.observed_generation == set.metadata.generation && status.replicas == replicas
            })
        };
        within(await_condition(self.api::<StatefulSet>(), name, seen))
            .await
            .unwrap();
    }

    /// Waits until the consumer of `queue` has this reason.
    pub(crate) async fn until_reason(&self, queue: &MessageQueue, reason: &str) -> ConsumerStatus {
        let end = Instant::now() + HANG;
        loop {
            let statuses = self.context.scaling.statuses(queue, &[]);
            if let Some(status) = statuses.into_iter().find(|status| status.reason == reason) {
                return status;
            }
            assert!(Instant::now() < end, "it never becomes {reason}");
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Pod specification in the StatefulSet.
    pub(crate) async fn pod(&self, name: &str) -> PodSpec {
        self.api::<StatefulSet>()
            .get(name)
            .await
            .unwrap()
            .spec
            .unwrap()
            .template
            .spec
            .unwrap()
    }

    /// Text of an entry of a Secret.
    pub(crate) async fn entry(&self, secret: &str, key: &str) -> String {
        let mut data = self
            .api::<Secret>()
            .get(secret)
            .await
            .unwrap()
            .data
            .unwrap();
        String::from_utf8(data.remove(key).unwrap().0).unwrap()
    }

    pub(crate) async fn await_absence<K>(&self, name: &str)
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
        K: Clone + std::fmt::Debug + DeserializeOwned + Send + 'static,
    {
        within(await_condition(
            self.api::<K>(),
            name,
            |object: Option<&K>| object.is_none(),
        ))
        .await
        .unwrap();
    }

    pub(crate) async fn end(self) {
        remove_namespace(&self.admin, &self.namespace).await;
    }
}

/// A controller for the namespace of one test.
pub(crate) struct Controller {
    pub(crate) metrics: Arc<Metrics>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Controller {
    /// Starts the controller, and waits until its watches know all existing objects.
    pub(crate) async fn start(setup: &TestNamespace) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let (synced, in_sync) = oneshot::channel::<()>();
        let shutdown = stopped.map(|_| ()).boxed().shared();
        let client = operator_client(&setup.admin).await;
        let metrics = Arc::new(Metrics::new().unwrap());
        let options = ControllerOptions {
            scope: Scope::Namespace(setup.namespace.clone()),
            recorder: Recorder::new(client.clone(), "warren-operator".into()),
            shared_brokers: SharedBrokers::default(),
            claims: Claims::default(),
            token_reviews: TokenReviews::new(client.clone(), metrics.clone(), None, Vec::new()),
            settings: settings(),
            metrics: metrics.clone(),
            client,
        };
        let task = tokio::spawn(controller::run(
            options,
            || synced.send(()).expect("the test waits for it"),
            shutdown,
        ));
        within(in_sync).await.unwrap();
        Self {
            metrics,
            stop,
            task,
        }
    }

    /// Stops the controller, and waits until it has ended.
    pub(crate) async fn end(self) {
        self.stop.send(()).unwrap();
        within(self.task).await.unwrap();
    }
}

fn settings() -> Settings {
    Settings {
        broker_image: IMAGE.into(),
        broker_image_pull_secrets: Vec::new(),
        cluster_domain: "cluster.local".into(),
        operator_namespace: Some("warren".into()),
        operator_name: "warren/warren".into(),
        has_assigned_ids: false,
        uses_ipv6: false,
        runbook_url: None,
        job_role: JobRole::default(),
    }
}

/// A context for single reconciles, without watches.
pub(crate) fn context(client: Client) -> Context {
    let metrics = Arc::new(Metrics::new().unwrap());
    Context {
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
        settings: settings(),
        metrics,
        client,
    }
}

/// An operator that is killed after this number of write requests. The state of the cluster is then the same as just
/// before the next one.
pub(crate) fn killed_after(writes: usize, admin: &Client) -> Context {
    context(metered(admin, Arc::default(), Some(writes)))
}

/// A client that counts its write requests, and loses its connection after `end` of them.
pub(crate) fn metered(inner: &Client, writes: Arc<AtomicUsize>, end: Option<usize>) -> Client {
    let inner = inner.clone();
    let service = service_fn(move |request: Request<Body>| {
        let inner = inner.clone();
        let writes = writes.clone();
        async move {
            let number = if request.method() == Method::GET {
                writes.load(Ordering::SeqCst)
            } else {
                writes.fetch_add(1, Ordering::SeqCst)
            };
            if end.is_some_and(|end| number >= end) {
                return Err(std::io::Error::other("the connection is lost"));
            }
            inner.send(request).await.map_err(std::io::Error::other)
        }
    });
    Client::new(service, "default")
}
