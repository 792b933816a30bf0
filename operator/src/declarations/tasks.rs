//! Owns the declaration workers, one per MessageQueue.
//!
//! A reconcile calls [`DeclarationTasks::set`], then reads the latest results, such as [`DeclarationTasks::status`]. A worker
//! requests another reconcile when its results change.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::Client;
use kube::runtime::reflector::ObjectRef;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::backup::{BackupReport, BackupSpec};
use super::migration::{MigrationReport, WantedMigration};
use super::read_limiter::{ReadLimiter, ReadQuota};
use super::sync::SyncReport;
use super::worker::{Channels, Worker};
use warren_client::credentials::NextPassword;
use warren_client::{Alarm, Endpoint};
use warren_contract::problems::Problem as BrokerProblem;
use warren_crds::names::MessageQueueKey;
use warren_crds::{
    Auth, MessageQueue, MessageQueueMeta, MigrationPhase, ObjectProblem, Topology, VhostLimits,
};

/// Input of a task: the declarations and the broker's address.
#[derive(Clone, Debug, PartialEq)]
pub struct DeclarationSpec {
    /// UID of the MessageQueue that has `auth` and `topology`.
    pub uid: String,
    /// Management API of the broker, if the broker is ready.
    pub endpoint: Option<Endpoint>,
    /// Names of the broker pods.
    pub pods: Vec<String>,
    /// Resource versions of the operator's own Secrets and ConfigMap that the pods mount.
    pub mounted_versions: Vec<Option<String>>,
    /// Name of a mounted Secret that the operator does not own.
    pub external_secret: Option<String>,
    /// Next password of the default user, during a rotation.
    pub next_password: Option<NextPassword>,
    /// Resource versions of the ConfigMaps that the operator copied for the broker, by name.
    pub copied_config_maps: BTreeMap<String, Option<String>>,
    /// Users, and ServiceAccounts that can log in.
    pub auth: Auth,
    /// Virtual hosts, exchanges, queues, bindings and policies.
    pub topology: Topology,
    /// The Migration into this MessageQueue that is running.
    pub migration: Option<WantedMigration>,
    /// Namespaces whose tenants a migration may bring.
    pub allowed_namespaces: Option<LabelSelector>,
    /// Limits that these tenants get.
    pub namespace_limits: Option<VhostLimits>,
    /// Reason why the broker cannot use the TokenReview API, which these tenants need.
    pub login_problem: Option<String>,
    /// Services that a migration's cutover redirects.
    pub service_aliases: Vec<String>,
    /// Reason why the clients of one of them would not reach the brokers.
    pub alias_problem: Option<String>,
    /// The backup of the broker, and the one that it restores.
    pub backup: BackupSpec,
}

/// Objects in the broker that differ from their declaration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DeclarationStatus {
    /// Problems with users.
    pub users: Vec<ObjectProblem>,
    /// Problems with other objects.
    pub topology: Vec<ObjectProblem>,
}

/// The tasks of all MessageQueues.
pub struct DeclarationTasks {
    client: Client,
    limiter: Arc<ReadLimiter>,
    tasks: Mutex<HashMap<MessageQueueKey, Task>>,
    /// Requests for reconciles.
    changed: UnboundedSender<ObjectRef<MessageQueueMeta>>,
}

/// A running task. It ends when this handle is dropped.
struct Task {
    spec: watch::Sender<DeclarationSpec>,
    output: SharedOutput,
    handle: AbortHandle,
}

/// Output of a task, which the worker writes and reconciles read.
pub(super) type SharedOutput = Arc<Mutex<Output>>;

#[derive(Default)]
pub(super) struct Output {
    /// Result of the last synchronization of the current declarations.
    pub(super) status: Option<DeclarationStatus>,
    /// Changes in the broker that no Event has reported yet.
    pub(super) changes: SyncReport,
    /// Last next password that the broker accepted.
    pub(super) accepted_password: Option<NextPassword>,
    /// Active alarms of the broker at the last check.
    pub(super) alarms: BTreeSet<Alarm>,
    /// State of the migration at the last check.
    pub(super) migration: Option<MigrationReport>,
    /// State of the backup or restore at the last check.
    pub(super) backup: Option<BackupReport>,
    /// Problems of the brokers at the last check.
    pub(super) problems: Vec<BrokerProblem>,
}

pub(super) fn lock(output: &SharedOutput) -> MutexGuard<'_, Output> {
    output.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

impl Task {
    /// Replaces the input. A stale status is cleared under the same lock the worker writes it with.
    fn update(&self, spec: DeclarationSpec) {
        let mut output = lock(&self.output);
        self.spec.send_if_modified(|known| {
            if (&known.auth, &known.topology) != (&spec.auth, &spec.topology) {
                output.status = None;
            }
            // A finished migration must not satisfy the next one, not even until the broker answers.
            if let Some(wanted) = &spec.migration
                && let Some(report) = &mut output.migration
                && report
                    .revision
                    .as_ref()
                    .is_none_or(|it| it.uid != wanted.revision.uid)
                && report.status.phase == MigrationPhase::Finished
            {
                *report = MigrationReport::default();
            }
            let is_new = *known != spec;
            *known = spec;
            is_new
        });
    }
}

impl DeclarationTasks {
    /// Creates an empty set. Tasks send MessageQueues that must be reconciled to `changed`.
    pub fn new(client: Client, changed: UnboundedSender<ObjectRef<MessageQueueMeta>>) -> Self {
        Self {
            client,
            limiter: ReadLimiter::new(),
            tasks: Mutex::default(),
            changed,
        }
    }

    /// Starts or updates the task of a MessageQueue. A task starts as soon as the broker is ready, or
    /// before that if it restores a backup.
    pub fn set(&self, queue: &MessageQueueKey, spec: DeclarationSpec) {
        let mut tasks = self.tasks();
        if let Some(task) = tasks.get(queue) {
            task.update(spec);
            return;
        }
        if spec.endpoint.is_none() && (!spec.backup.restores() || spec.pods.is_empty()) {
            return;
        }
        let (sender, specs) = watch::channel(spec);
        let output = SharedOutput::default();
        let channels = Channels {
            specs,
            output: output.clone(),
            changed: self.changed.clone(),
        };
        let quota = ReadQuota::new(&self.limiter);
        let worker = Worker::new(self.client.clone(), queue.clone(), channels, quota);
        let task = Task {
            spec: sender,
            output,
            handle: tokio::spawn(worker.run()).abort_handle(),
        };
        tasks.insert(queue.clone(), task);
    }

    /// Updates everything but the declarations. Used while the spec is refused, so the last valid declarations stay in force.
    pub(crate) fn update_endpoint(&self, queue: &MessageQueueKey, spec: DeclarationSpec) {
        let known = self
            .tasks()
            .get(queue)
            .map(|task| task.spec.borrow().clone());
        if let Some(DeclarationSpec {
            uid,
            auth,
            topology,
            migration,
            service_aliases,
            alias_problem,
            ..
        }) = known
        {
            let spec = DeclarationSpec {
                uid,
                auth,
                topology,
                migration,
                service_aliases,
                alias_problem,
                ..spec
            };
            self.set(queue, spec);
        }
    }

    /// Stops the task of every MessageQueue for which `exists` returns false.
    pub fn retain(&self, exists: impl Fn(&MessageQueueKey) -> bool) {
        self.tasks().retain(|queue, _| exists(queue));
    }

    /// Stops the task of a MessageQueue.
    pub fn remove(&self, queue: &MessageQueueKey) {
        self.tasks().remove(queue);
    }

    /// Objects that differ from their declaration, or `None` before the first synchronization.
    pub fn status(&self, queue: &MessageQueue) -> Option<DeclarationStatus> {
        let output = self.output(&MessageQueueKey::of(queue))?;
        lock(&output).status.clone()
    }

    /// Next password of the default user that the broker accepted.
    pub fn accepted_password(&self, queue: &MessageQueueKey) -> Option<NextPassword> {
        let output = self.output(queue)?;
        lock(&output).accepted_password.clone()
    }

    /// Active alarms of the broker.
    pub(crate) fn alarms(&self, queue: &MessageQueue) -> BTreeSet<Alarm> {
        self.output(&MessageQueueKey::of(queue))
            .map(|output| lock(&output).alarms.clone())
            .unwrap_or_default()
    }

    /// Problems of the brokers that a user has to solve.
    pub(crate) fn problems(&self, queue: &MessageQueue) -> Vec<BrokerProblem> {
        self.output(&MessageQueueKey::of(queue))
            .map(|output| lock(&output).problems.clone())
            .unwrap_or_default()
    }

    /// State of the migration from another broker, if it is known.
    pub(crate) fn migration(&self, queue: &MessageQueue) -> Option<MigrationReport> {
        let output = self.output(&MessageQueueKey::of(queue))?;
        lock(&output).migration.clone()
    }

    /// State of the backup or restore, if it is known.
    pub fn backup(&self, queue: &MessageQueue) -> Option<BackupReport> {
        let output = self.output(&MessageQueueKey::of(queue))?;
        lock(&output).backup.clone()
    }

    /// Changes in the broker since the last call.
    pub(crate) fn take_changes(&self, queue: &MessageQueue) -> SyncReport {
        let output = self.output(&MessageQueueKey::of(queue));
        output
            .map(|output| std::mem::take(&mut lock(&output).changes))
            .unwrap_or_default()
    }

    fn output(&self, queue: &MessageQueueKey) -> Option<SharedOutput> {
        self.tasks().get(queue).map(|task| task.output.clone())
    }

    fn tasks(&self) -> MutexGuard<'_, HashMap<MessageQueueKey, Task>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::declarations::read_limiter::READ_INTERVAL;
    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::{Value, json};
    use std::time::Instant;
    use tokio::sync::mpsc::unbounded_channel;
    use tower::service_fn;
    use warren_client::credentials::Credentials;

    /// Declares `auth` in a broker that cannot be reached.
    fn spec(password: &str, auth: Value) -> DeclarationSpec {
        DeclarationSpec {
            uid: "uid".into(),
            endpoint: Some(Endpoint {
                address: "127.0.0.1:1".into(),
                server_name: None,
                ca_certificates: None,
                credentials: Credentials {
                    username: "u".into(),
                    password: password.into(),
                },
            }),
            pods: Vec::new(),
            mounted_versions: Vec::new(),
            external_secret: None,
            next_password: None,
            copied_config_maps: BTreeMap::new(),
            auth: serde_json::from_value(auth).unwrap(),
            topology: Topology::default(),
            migration: None,
            allowed_namespaces: None,
            namespace_limits: None,
            login_problem: None,
            service_aliases: Vec::new(),
            alias_problem: None,
            backup: BackupSpec::default(),
        }
    }

    fn with_silent_api_server(
        changed: UnboundedSender<ObjectRef<MessageQueueMeta>>,
    ) -> DeclarationTasks {
        let silent = service_fn(|_: Request<Body>| {
            std::future::pending::<Result<Response<Body>, std::io::Error>>()
        });
        DeclarationTasks::new(Client::new(silent, "default"), changed)
    }

    fn moving(tenant: &str) -> DeclarationSpec {
        let source = json!({"messageQueue": {"name": "old"}});
        let migration =
            json!({"messageQueue": {"name": "hello"}, "source": source, "vhosts": [tenant]});
        let migration = json!({"metadata": {"uid": tenant}, "spec": migration});
        DeclarationSpec {
            migration: Some(
                (&serde_json::from_value::<warren_crds::Migration>(migration).unwrap()).into(),
            ),
            ..spec("p", json!({}))
        }
    }

    /// Starts a task whose broker has last reported this phase for the tenant `shop`.
    fn start_in_phase(
        tasks: &DeclarationTasks,
        queue: &MessageQueueKey,
        phase: MigrationPhase,
    ) -> SharedOutput {
        tasks.set(queue, moving("shop"));
        let output = tasks.output(queue).unwrap();
        lock(&output).migration.get_or_insert_default().status.phase = phase;
        output
    }

    #[tokio::test]
    async fn report_of_a_finished_migration_ends_with_its_specification() {
        let tasks = with_silent_api_server(unbounded_channel().0);
        let queue = MessageQueueKey::new("a", "hello");
        let output = start_in_phase(&tasks, &queue, MigrationPhase::Finished);
        tasks.set(&queue, moving("billing"));
        assert_eq!(lock(&output).migration, Some(MigrationReport::default()));
    }

    #[tokio::test]
    async fn migration_of_a_lost_broker_is_forgotten_with_its_specification() {
        let (changed, mut reconciles) = unbounded_channel();
        let tasks = with_silent_api_server(changed);
        let queue = MessageQueueKey::new("a", "hello");
        let output = start_in_phase(&tasks, &queue, MigrationPhase::Drained);
        let lost = DeclarationSpec {
            endpoint: None,
            ..spec("p", json!({}))
        };
        tasks.set(&queue, lost);
        while lock(&output).migration.is_some() {
            reconciles.recv().await.unwrap();
        }
    }

    #[tokio::test]
    async fn declarations_stay_while_a_specification_is_refused_and_the_endpoint_is_updated() {
        let tasks = with_silent_api_server(unbounded_channel().0);
        let queue = MessageQueueKey::new("a", "hello");
        let account = |name: &str| json!({"serviceAccounts": [{"name": name}]});
        tasks.update_endpoint(&queue, spec("old", account("before")));
        assert!(
            tasks.tasks().is_empty(),
            "the last valid declarations are unknown"
        );
        tasks.set(&queue, spec("old", account("before")));
        tasks.update_endpoint(&queue, spec("new", account("refused")));
        let kept = tasks.tasks()[&queue].spec.borrow().clone();
        assert_eq!(kept, spec("new", account("before")));
    }

    #[tokio::test]
    async fn all_message_queues_share_the_rate_limit_for_secrets() {
        let (read, mut reads) = unbounded_channel();
        let server = service_fn(move |_: Request<Body>| {
            read.send(()).ok();
            async { Err::<Response<Body>, _>(std::io::Error::other("it is busy")) }
        });
        let tasks = DeclarationTasks::new(Client::new(server, "default"), unbounded_channel().0);
        let begun = Instant::now();
        for queue in 0..10 {
            let user = |number| json!({"name": format!("u{number}"), "passwordSecretRef": {"name": format!("s{number}")}});
            let auth = json!({"users": (0..6).map(user).collect::<Vec<_>>()});
            tasks.set(
                &MessageQueueKey::new("default", &format!("queue-{queue}")),
                spec("p", auth),
            );
        }
        for _ in 0..51 {
            reads.recv().await.unwrap();
        }
        assert!(
            begun.elapsed() >= 49 * READ_INTERVAL,
            "{:?}",
            begun.elapsed()
        );
    }
}
