//! The background task that syncs one MessageQueue's users and topology.
//!
//! Every five seconds, [`Worker::run`] does the following:
//!
//! 1. Reads the backup or restore state, if one is configured.
//! 2. Reads alarms, health issues and migration progress (usually only every 15 seconds).
//! 3. During a password rotation, tests the default user's next password.
//! 4. Polls Secrets and ConfigMaps, rate-limited. If a mounted one changed, annotates the pods so the kubelet refreshes it at
//!    once.
//! 5. Syncs the broker, unless the inputs and its topology version are unchanged since the last clean sync.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use http::Method;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, ServiceAccount};
use kube::api::{Patch, PatchParams};
use kube::runtime::reflector::ObjectRef;
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{debug, info, warn};

use super::backup::{self, BackupReport, ReportLimiter};
use super::definitions::{Definitions, Import};
use super::desired::{DesiredState, DesiredUser, Login};
use super::migration::{self, MigrationReport, continue_migration, end_migration};
use super::object::BrokerObject;
use super::password::Password;
use super::read_limiter::ReadQuota;
use super::sync::{SyncCache, SyncReport, synchronize};
use super::tasks::{DeclarationSpec, DeclarationStatus, SharedOutput, lock};
use super::tenant_migration::{TenantMigration, has_moving_object};
use crate::platform::api_server::{KubernetesObject, error_message, with_timeout};
use crate::platform::backoff::jittered;
use warren_client::credentials::Credentials;
use warren_client::{Alarm, BrokerApi, BrokerError, Endpoint};
use warren_contract::migration::SourceSettings;
use warren_contract::problems::Problem as BrokerProblem;
use warren_crds::names::{FIELD_MANAGER, MessageQueueKey};
use warren_crds::{
    Auth, MessageQueueMeta, MigrationPhase, MigrationSpec, MigrationStatus, MigrationStep,
    ObjectProblem, ObjectReason, SecretKey, SecretRef, Topology,
};

/// Time between two checks of the broker, and of Secrets if there are few of them.
const PERIOD: Duration = Duration::from_secs(5);

/// Time between two checks of the broker's alarms and problems.
const ALARM_PERIOD: Duration = Duration::from_secs(15);

/// Longest time between two attempts to log in with the next password.
const LOGIN_DELAY_MAX: Duration = Duration::from_secs(60);

/// Time limit for a request to the API server.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Annotation of a pod: versions of the Secrets and the configuration that it mounts. The kubelet
/// updates volumes about once a minute, and at once when the pod changes.
const MOUNTED_ANNOTATION: &str = "warrenmq.dev/mounted";

/// Connections between a worker and the reconciles of its MessageQueue.
pub(super) struct Channels {
    pub(super) specs: watch::Receiver<DeclarationSpec>,
    pub(super) output: SharedOutput,
    /// Requests for reconciles.
    pub(super) changed: UnboundedSender<ObjectRef<MessageQueueMeta>>,
}

pub(super) struct Worker {
    client: Client,
    queue: MessageQueueKey,
    channels: Channels,
    quota: ReadQuota,
    /// Time of the next read of Secrets and ConfigMaps. A new input causes a read at once.
    next_read: Instant,
    /// Versions of all mounted objects at the last check.
    mounted_versions: Option<Vec<Option<String>>>,
    /// Passwords from Secrets.
    passwords: HashMap<SecretKey, Login>,
    /// Version of the Secret in `spec.auth.defaultUserSecretRef` at the last read.
    default_user_version: Option<String>,
    definitions: Option<Definitions>,
    /// Users whose ServiceAccounts did not exist at the last read.
    missing_accounts: BTreeSet<String>,
    /// Client of the broker, and the endpoint that it uses.
    broker: Option<(Endpoint, BrokerApi)>,
    cache: SyncCache,
    /// Version of the broker's objects at which all of them matched their declaration.
    synced_version: Option<String>,
    /// True if the declaration is empty, and all earlier objects are deleted.
    is_empty: bool,
    next_login: LoginAttempt,
    /// Time of the next check of the broker's alarms.
    next_alarm_check: Instant,
    /// True if there is no Migration, and the broker has no leftovers of one.
    has_no_migration: bool,
    backup_reports: ReportLimiter,
    /// True if the last synchronization failed.
    has_failed: bool,
}

/// Time of the next attempt to log in with the next password, and the delay after it.
struct LoginAttempt {
    at: Instant,
    delay: Duration,
}

impl LoginAttempt {
    fn now() -> Self {
        Self {
            at: Instant::now(),
            delay: PERIOD,
        }
    }

    /// Returns whether an attempt is due. Each attempt doubles the delay, because the broker counts
    /// failed logins as guesses.
    fn is_due(&mut self) -> bool {
        let now = Instant::now();
        if now < self.at {
            return false;
        }
        self.at = now + self.delay;
        self.delay = (2 * self.delay).min(LOGIN_DELAY_MAX);
        true
    }
}

impl Worker {
    pub(super) fn new(
        client: Client,
        queue: MessageQueueKey,
        channels: Channels,
        quota: ReadQuota,
    ) -> Self {
        Self {
            client,
            queue,
            channels,
            quota,
            next_read: Instant::now(),
            mounted_versions: None,
            passwords: HashMap::new(),
            default_user_version: None,
            definitions: None,
            missing_accounts: BTreeSet::new(),
            broker: None,
            cache: SyncCache::default(),
            synced_version: None,
            is_empty: false,
            next_login: LoginAttempt::now(),
            next_alarm_check: Instant::now(),
            has_no_migration: false,
            backup_reports: ReportLimiter::default(),
            has_failed: false,
        }
    }

    /// Runs until the sender of the input is dropped.
    pub(super) async fn run(mut self) {
        let mut tick = interval(PERIOD);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let specs = &mut self.channels.specs;
            let is_new = tokio::select! {
                _ = tick.tick() => specs.has_changed().unwrap_or(false),
                result = specs.changed() => match result {
                    Ok(()) => true,
                    Err(_) => return,
                },
            };
            let spec = specs.borrow_and_update().clone();
            if is_new {
                self.synced_version = None;
                self.is_empty = false;
                self.has_no_migration = false;
                self.next_read = Instant::now();
                self.next_alarm_check = Instant::now();
            }
            self.check_backup(&spec).await;
            let Some(endpoint) = spec.endpoint.clone() else {
                self.publish_alarms(BTreeSet::new());
                self.publish_problems(Vec::new());
                if spec.migration.is_none() {
                    // A lost broker's stale report would stop its tenants from returning to the source.
                    self.publish_migration(None);
                }
                continue;
            };
            self.check_alarms(&spec, &endpoint).await;
            self.test_next_password(&spec, &endpoint).await;
            // Round to the nearest tick.
            if self.next_read <= Instant::now() + PERIOD / 2 {
                self.read_objects(&spec).await;
            }
            match self.synchronize(&spec, endpoint).await {
                Ok(()) => self.has_failed = false,
                Err(error) => self.handle_failure(&spec, &error),
            }
        }
    }

    /// Reads all Secrets, ConfigMaps and ServiceAccounts, and sets the time of the next read.
    async fn read_objects(&mut self, spec: &DeclarationSpec) {
        self.check_mounted_objects(spec).await;
        self.check_copied_config_maps(spec).await;
        self.check_default_user(&spec.auth).await;
        if let Err(error) = self.read_definitions(&spec.topology).await {
            warn!(object = %self.queue, error = error_message(&error), "failed to read the definitions ConfigMap; retrying");
        }
        self.read_passwords(&spec.auth).await;
        self.check_service_accounts(&spec.auth).await;
        let secrets: BTreeSet<&str> = spec
            .auth
            .users
            .iter()
            .map(|user| user.password_secret_ref.name.as_str())
            .collect();
        let count = secrets.len()
            + spec.auth.service_accounts.len()
            + usize::from(spec.external_secret.is_some())
            + usize::from(spec.auth.default_user_secret_ref.is_some())
            + usize::from(spec.topology.definitions_config_map_ref.is_some())
            + spec.copied_config_maps.len();
        let period = self
            .quota
            .set_objects(u32::try_from(count).unwrap_or(u32::MAX));
        let has_error = self
            .passwords
            .values()
            .any(|login| matches!(login, Login::Unknown(_)));
        self.next_read = Instant::now();
        // An unreadable Secret is read again at the next tick.
        if !has_error {
            self.next_read += jittered(period);
        }
    }

    /// Handles a failed sync. The first failure stays out of the status, since the broker may just be restarting.
    fn handle_failure(&mut self, spec: &DeclarationSpec, error: &BrokerError) {
        warn!(object = %self.queue, %error, "failed to sync users and topology to the broker; retrying");
        // The next attempt uses a new connection.
        self.broker = None;
        self.synced_version = None;
        if !std::mem::replace(&mut self.has_failed, true) {
            return;
        }
        let problem = ObjectProblem {
            object: "broker".into(),
            reason: ObjectReason::BrokerUnresponsive,
            message: error.to_string(),
        };
        // Token issuers are part of the broker's configuration and need no call.
        let has_users = !spec.auth.users.is_empty() || !spec.auth.service_accounts.is_empty();
        let mut report = SyncReport::default();
        if has_users {
            report.users.push(problem.clone());
        }
        if spec.topology != Topology::default() {
            report.topology.push(problem);
        }
        self.publish(report);
    }

    /// Makes the kubelet update the volumes of the pods if a mounted object has changed.
    async fn check_mounted_objects(&mut self, spec: &DeclarationSpec) {
        let mut versions = spec.mounted_versions.clone();
        if let Some(name) = &spec.external_secret {
            match self.read_version::<Secret>(name).await {
                Ok(version) => versions.push(version),
                Err(_) => return,
            }
        }
        let annotation: Vec<&str> = versions.iter().flatten().map(String::as_str).collect();
        let annotation = annotation.join("-");
        let before = self.mounted_versions.replace(versions);
        if before.is_none() || before == self.mounted_versions {
            return;
        }
        for pod in &spec.pods {
            if let Err(error) = self.annotate_pod(pod, &annotation).await {
                debug!(pod, %error, "failed to annotate the pod; the kubelet will still refresh the pod's volumes within a minute");
            }
        }
        if spec.external_secret.is_some() {
            self.request_reconcile();
        }
    }

    async fn annotate_pod(&self, pod: &str, versions: &str) -> Result<(), kube::Error> {
        let api: Api<Pod> = self.api();
        let patch = json!({"metadata": {"annotations": {MOUNTED_ANNOTATION: versions}}});
        let parameters = PatchParams {
            field_manager: Some(FIELD_MANAGER.into()),
            ..PatchParams::default()
        };
        let patch = Patch::Merge(patch);
        with_timeout(TIMEOUT, api.patch_metadata(pod, &parameters, &patch)).await?;
        Ok(())
    }

    /// Requests a reconcile if a copied ConfigMap has changed.
    async fn check_copied_config_maps(&self, spec: &DeclarationSpec) {
        for (name, copied) in &spec.copied_config_maps {
            match self.read_version::<ConfigMap>(name).await {
                Ok(version) if version == *copied => {}
                Ok(_) => return self.request_reconcile(),
                Err(_) => return,
            }
        }
    }

    /// Requests a reconcile if the user's Secret with the default user has changed.
    async fn check_default_user(&mut self, auth: &Auth) {
        if let Some(secret) = &auth.default_user_secret_ref
            && let Ok(version) = self.read_version::<Secret>(&secret.name).await
            && version != self.default_user_version
        {
            self.default_user_version = version;
            self.request_reconcile();
        }
    }

    /// Reads the definitions if their ConfigMap has changed, so that the next synchronization imports them.
    async fn read_definitions(&mut self, topology: &Topology) -> Result<(), kube::Error> {
        let Some(source) = &topology.definitions_config_map_ref else {
            self.definitions = None;
            return Ok(());
        };
        let version = self.read_version::<ConfigMap>(&source.name).await?;
        let known = self.definitions.as_ref();
        if known.is_some_and(|it| it.is_from(source, version.as_deref())) {
            return Ok(());
        }
        let api: Api<ConfigMap> = self.api();
        let config_map = with_timeout(TIMEOUT, api.get_opt(&source.name)).await?;
        self.definitions = Some(Definitions::new(source, config_map));
        self.synced_version = None;
        self.is_empty = false;
        Ok(())
    }

    /// Resource version of an object, or `None` if it does not exist.
    async fn read_version<K: KubernetesObject>(
        &self,
        name: &str,
    ) -> Result<Option<String>, kube::Error> {
        self.quota.wait().await;
        let api: Api<K> = self.api();
        let object = with_timeout(TIMEOUT, api.get_metadata_opt(name)).await?;
        Ok(object.and_then(|object| object.resource_version()))
    }

    /// Logs in with the next password of the default user, and requests a reconcile if the broker
    /// accepts it.
    async fn test_next_password(&mut self, spec: &DeclarationSpec, endpoint: &Endpoint) {
        let accepted = lock(&self.channels.output).accepted_password.clone();
        let Some(next) = spec
            .next_password
            .clone()
            .filter(|next| accepted.as_ref() != Some(next))
        else {
            self.next_login = LoginAttempt::now();
            return;
        };
        if !self.next_login.is_due() {
            return;
        }
        let Ok(api) = BrokerApi::new(&Endpoint {
            credentials: Credentials {
                password: next.0.clone(),
                ..endpoint.credentials.clone()
            },
            ..endpoint.clone()
        }) else {
            return;
        };
        match api.call(Method::GET, "/api/whoami", None).await {
            Ok(answer) if answer.status.is_success() => {
                lock(&self.channels.output).accepted_password = Some(next);
                self.request_reconcile();
            }
            Ok(answer) => {
                debug!(object = %self.queue, status = %answer.status, "failed to check whether the broker accepts the new password")
            }
            Err(error) => {
                debug!(object = %self.queue, %error, "the broker does not accept the new password yet")
            }
        }
    }

    async fn read_passwords(&mut self, auth: &Auth) {
        let mut keys: BTreeMap<&str, Vec<&SecretKey>> = BTreeMap::new();
        for user in &auth.users {
            let key = &user.password_secret_ref;
            keys.entry(&key.name).or_default().push(key);
        }
        self.passwords.retain(|known, _| {
            keys.get(known.name.as_str())
                .is_some_and(|keys| keys.contains(&known))
        });
        for (name, keys) in keys {
            let secret = self.read_secret(name).await;
            for key in keys {
                let login = match &secret {
                    Ok(secret) => password_login(secret.as_ref(), key),
                    // The last known password stays in use.
                    Err(_) if self.passwords.contains_key(key) => continue,
                    Err(error) => Login::Unknown(format!(
                        "failed to read Secret {name}: {}",
                        error_message(error)
                    )),
                };
                if self.passwords.get(key) != Some(&login) {
                    self.synced_version = None;
                    self.passwords.insert(key.clone(), login);
                }
            }
        }
    }

    /// Finds the declared ServiceAccounts that do not exist.
    async fn check_service_accounts(&mut self, auth: &Auth) {
        let home = &self.queue.namespace;
        let mut missing = BTreeSet::new();
        for account in &auth.service_accounts {
            let user = account.user(home);
            let api: Api<ServiceAccount> =
                Api::namespaced(self.client.clone(), account.namespace_or(home));
            self.quota.wait().await;
            let is_missing = match with_timeout(TIMEOUT, api.get_metadata_opt(&account.name)).await
            {
                Ok(found) => found.is_none(),
                // With `watchNamespaces`, the operator may not read the accounts of other namespaces.
                Err(_) => self.missing_accounts.contains(&user),
            };
            if is_missing {
                missing.insert(user);
            }
        }
        if missing != self.missing_accounts {
            self.missing_accounts = missing;
            // The next synchronization publishes the status.
            self.synced_version = None;
        }
    }

    /// Reads a Secret, or returns `None` if it does not exist.
    async fn read_secret(&self, name: &str) -> Result<Option<Secret>, kube::Error> {
        self.quota.wait().await;
        let api: Api<Secret> = self.api();
        with_timeout(TIMEOUT, api.get_opt(name)).await
    }

    /// Reads the alarms, the problems and the migration of the broker, if that is due. They stay the same while it does not respond.
    async fn check_alarms(&mut self, spec: &DeclarationSpec, endpoint: &Endpoint) {
        let step = spec.migration.as_ref().map(|it| it.spec.step);
        if Instant::now() >= self.next_alarm_check {
            self.next_alarm_check = Instant::now() + jittered(ALARM_PERIOD);
            if let Err(error) = self.read_alarms(endpoint).await {
                debug!(object = %self.queue, %error, "failed to read the broker's alarms and health issues");
            }
        } else if !matches!(
            step,
            Some(MigrationStep::Cutover | MigrationStep::Abort | MigrationStep::Finish)
        ) {
            return;
        }
        match self.check_migration(spec, endpoint).await {
            Ok(mut report) => {
                if let Some(report) = &mut report {
                    report.release_returned_tenants(step);
                }
                self.publish_migration(report);
            }
            Err(error) => {
                debug!(object = %self.queue, %error, "failed to check the migration status")
            }
        }
    }

    async fn read_alarms(&self, endpoint: &Endpoint) -> Result<(), BrokerError> {
        let api = BrokerApi::new(endpoint)?;
        self.publish_alarms(api.alarms().await?);
        self.publish_problems(api.problems().await?);
        Ok(())
    }

    /// Writes the state of the backup or restore to the output.
    async fn check_backup(&mut self, spec: &DeclarationSpec) {
        if spec.endpoint.is_none() && spec.backup.restores() {
            // A standby is never ready, but learns of its promotion from the mounted configuration.
            self.check_mounted_objects(spec).await;
        }
        let checked = backup::check(&self.queue, &spec.backup, spec.endpoint.as_ref()).await;
        let has_expired = self
            .backup_reports
            .has_expired(checked.is_ok(), Instant::now());
        let report = match checked {
            Ok(report) => report,
            Err(_) if has_expired => Some(BackupReport::Unreachable),
            Err(error) => {
                return debug!(object = %self.queue, %error, "failed to check the backup status");
            }
        };
        let mut output = lock(&self.channels.output);
        let is_new = match &report {
            Some(report) => self.backup_reports.accepts(output.backup.as_ref(), report),
            None => output.backup.is_some(),
        };
        if is_new {
            output.backup = report;
            drop(output);
            self.request_reconcile();
        }
    }

    /// Continues or ends the migration, and returns its state.
    async fn check_migration(
        &mut self,
        spec: &DeclarationSpec,
        endpoint: &Endpoint,
    ) -> Result<Option<MigrationReport>, BrokerError> {
        if self.has_no_migration {
            return Ok(None);
        }
        let api = BrokerApi::new(endpoint)?;
        let Some(wanted) = &spec.migration else {
            let mut report = end_migration(&api).await?;
            if let Some(MigrationReport { status, .. }) = &report
                && self.is_migration_over(status).await
            {
                report = None;
            }
            self.has_no_migration = report.is_none();
            return Ok(report);
        };
        let migration = &wanted.spec;
        let tenants = migration
            .source
            .message_queue
            .as_ref()
            .map(|source| TenantMigration {
                client: &self.client,
                source: MessageQueueKey::new(&self.queue.namespace, &source.name),
                destination: &self.queue,
                spec,
                migration,
            });
        let source = match &tenants {
            Some(tenants) => tenants.settings().await,
            None => {
                self.source_in_secret(migration, &spec.service_aliases)
                    .await
            }
        };
        let alias_problem = spec.alias_problem.as_deref();
        let mut report =
            continue_migration(&api, migration, source, alias_problem, tenants.as_ref()).await?;
        report.revision = Some(wanted.revision.clone());
        Ok(Some(report))
    }

    /// Returns whether a migration is finished, and the objects of its tenants have recorded that. After a forced finish, they
    /// would otherwise stay with the lost source.
    async fn is_migration_over(&self, status: &MigrationStatus) -> bool {
        if status.phase != MigrationPhase::Finished {
            return false;
        }
        for namespace in status.tenants.iter().flat_map(|it| &it.namespaces) {
            // After an error, the next check asks again.
            if has_moving_object(&self.client, namespace, &self.queue)
                .await
                .unwrap_or(true)
            {
                return false;
            }
        }
        true
    }

    /// Returns the source that `spec.source.secretRef` names, or the reason why it is unusable.
    async fn source_in_secret(
        &self,
        spec: &MigrationSpec,
        aliases: &[String],
    ) -> Result<SourceSettings, String> {
        let Some(SecretRef { name }) = &spec.source.secret_ref else {
            return Err("spec.source needs secretRef or messageQueue".to_owned());
        };
        let secret = self
            .read_secret(name)
            .await
            .map_err(|error| format!("failed to read Secret {name}: {}", error_message(&error)))?;
        let source = migration::settings(spec, name, secret.as_ref())?;
        migration::check_addresses(&source, aliases, &self.queue.namespace)?;
        Ok(source)
    }

    /// Writes the state of the migration to the output. Requests a reconcile if it has changed.
    fn publish_migration(&self, report: Option<MigrationReport>) {
        let mut output = lock(&self.channels.output);
        if output.migration != report {
            output.migration = report;
            drop(output);
            self.request_reconcile();
        }
    }

    /// Writes the problems to the output. Requests a reconcile if they have changed.
    fn publish_problems(&self, problems: Vec<BrokerProblem>) {
        let mut output = lock(&self.channels.output);
        if output.problems != problems {
            output.problems = problems;
            drop(output);
            self.request_reconcile();
        }
    }

    /// Writes the alarms to the output. Requests a reconcile if they have changed.
    fn publish_alarms(&self, alarms: BTreeSet<Alarm>) {
        let before = std::mem::replace(&mut lock(&self.channels.output).alarms, alarms.clone());
        if before != alarms {
            info!(object = %self.queue, ?alarms, "broker alarms changed");
            self.request_reconcile();
        }
    }

    /// Makes the objects in the broker match the declaration, unless they are known to match.
    async fn synchronize(
        &mut self,
        spec: &DeclarationSpec,
        endpoint: Endpoint,
    ) -> Result<(), BrokerError> {
        if self.is_empty {
            return Ok(());
        }
        let api = match &self.broker {
            Some((known, api)) if *known == endpoint => api.clone(),
            _ => BrokerApi::new(&endpoint)?,
        };
        let default_user = endpoint.credentials.username.clone();
        self.broker = Some((endpoint, api.clone()));
        // Read the version first, so the next tick notices any change made during this sync.
        let version = Some(api.topology_version().await?);
        if version == self.synced_version {
            return Ok(());
        }
        let desired = self.desired_state(spec);
        let mut report =
            synchronize(&api, &spec.uid, &desired, &mut self.cache, Instant::now()).await?;
        // The lists come first because an existing queue can't be changed, and again afterwards because a policy or user can.
        let import = match &self.definitions {
            Some(definitions) => definitions.import(&api, &default_user).await?,
            None => Import::default(),
        };
        if import.is_new {
            self.cache.forget_rejections();
            let again =
                synchronize(&api, &spec.uid, &desired, &mut self.cache, Instant::now()).await?;
            if import.problem.is_none() {
                report.written.push("the definitions file".to_owned());
            }
            (report.users, report.topology) = (again.users, again.topology);
        }
        let is_synced = report.users.is_empty() && report.topology.is_empty();
        // Remember only a clean sync, so that problems are retried.
        self.synced_version = if is_synced { version } else { None };
        report.topology.extend(import.problem);
        self.is_empty = is_synced && desired.objects().is_empty() && self.definitions.is_none();
        // Drop the connection: there is nothing to sync until the spec changes.
        if self.is_empty {
            self.broker = None;
        }
        for user in &self.missing_accounts {
            report.users.push(ObjectProblem {
                object: BrokerObject::User(user.clone()).to_string(),
                reason: ObjectReason::ServiceAccountMissing,
                message: "the ServiceAccount does not exist: create it, or correct its name and namespace".to_owned(),
            });
        }
        self.publish(report);
        Ok(())
    }

    fn desired_state(&self, spec: &DeclarationSpec) -> DesiredState {
        let mut users = Vec::new();
        for user in &spec.auth.users {
            let login = self.passwords.get(&user.password_secret_ref);
            users.push(DesiredUser {
                name: user.name.clone(),
                login: login.cloned().unwrap_or(Login::Unknown(String::new())),
                rights: user.rights.clone(),
            });
        }
        for account in &spec.auth.service_accounts {
            users.push(DesiredUser {
                name: account.user(&self.queue.namespace),
                login: Login::Token,
                rights: account.rights.clone(),
            });
        }
        DesiredState {
            users,
            password_overlap: spec.auth.password_overlap(),
            topology: spec.topology.clone(),
        }
    }

    /// Writes the result of a synchronization to the output. Requests a reconcile if it is new.
    fn publish(&self, report: SyncReport) {
        let SyncReport {
            users,
            topology,
            written,
            deleted,
            inherited,
            retained: _,
        } = report;
        let has_changes = !written.is_empty() || !deleted.is_empty();
        if has_changes {
            info!(object = %self.queue, ?written, ?deleted, "updated users and topology in the broker");
        }
        let status = DeclarationStatus { users, topology };
        let is_new = {
            let mut output = lock(&self.channels.output);
            let is_new = output.status.as_ref() != Some(&status) || has_changes;
            // Discard the status if the spec changed during the sync.
            if !self.channels.specs.has_changed().unwrap_or(true) {
                output.status = Some(status);
            }
            output.changes.written.extend(written);
            output.changes.deleted.extend(deleted);
            is_new
        };
        if is_new {
            if !inherited.is_empty() {
                let inherited: Vec<String> = inherited.iter().map(ToString::to_string).collect();
                warn!(object = %self.queue, ?inherited, "keeping users and topology that only an earlier MessageQueue declared");
            }
            self.request_reconcile();
        }
    }

    fn request_reconcile(&self) {
        // The receiver is dropped on shutdown.
        let _ = self.channels.changed.send(self.queue.object_ref());
    }

    fn api<K>(&self) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        Api::namespaced(self.client.clone(), &self.queue.namespace)
    }
}

fn password_login(secret: Option<&Secret>, SecretKey { name, key }: &SecretKey) -> Login {
    let Some(secret) = secret else {
        return Login::Missing(format!(
            "cannot create or update the user: Secret {name} does not exist. Create it with the user's password"
        ));
    };
    match secret.data.as_ref().and_then(|data| data.get(key)) {
        Some(bytes) if !bytes.0.is_empty() => Login::Password(Password(bytes.0.clone())),
        _ => Login::Missing(format!(
            "cannot create or update the user: key {key} in Secret {name} is missing or empty. Set it to the user's password"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;

    fn login(secret: Option<&Secret>, key: &str) -> Login {
        let key = SecretKey {
            name: "s".into(),
            key: key.into(),
        };
        password_login(secret, &key)
    }

    #[test]
    fn a_password_is_an_entry_to_the_last_byte() {
        let entries = [("password", "secret\n"), ("empty", "")];
        let data =
            entries.map(|(key, text)| (key.to_owned(), ByteString(text.as_bytes().to_vec())));
        let secret = Secret {
            data: Some(data.into()),
            ..Secret::default()
        };
        assert_eq!(
            login(Some(&secret), "password"),
            Login::Password(Password(b"secret\n".to_vec()))
        );
        for (secret, entry) in [
            (None, "password"),
            (Some(&secret), "other"),
            (Some(&secret), "empty"),
        ] {
            assert!(
                matches!(login(secret, entry), Login::Missing(text) if text.contains("Secret s")),
                "{entry}"
            );
        }
    }
}
