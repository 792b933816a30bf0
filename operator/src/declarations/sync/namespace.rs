//! Syncs one tenant's virtual host and users.
//!
//! Check `NamespaceSync::owner` first, then call `declare`, `revoke` or `release`, and finish with
//! [`NamespaceSync::into_report`].
//!
//! The virtual host is tagged with its namespace's UID, and the operator won't use it without that tag. A namespace therefore
//! never sees the messages of a deleted namesake, or of the MessageQueue's own users.
//!
//! A restore in another cluster changes every UID, so a second tag holds the UID of the MessageQueue's namespace. If that differs
//! too, the virtual host goes to the namespace with the same name.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Sync, SyncCache, SyncReport, key, list};
use crate::declarations::desired::DesiredState;
use crate::declarations::inventory::{self, Inventory, Records};
use crate::declarations::object::BrokerObject;
use warren_client::{BrokerApi, BrokerError};
use warren_crds::{DEAD_LETTERS_SUFFIX, DestinationType, ObjectReason, VhostLimits};

/// Prefix of the tag that holds the namespace's UID.
pub(crate) const OWNER_TAG: &str = "namespace-uid:";

/// Prefix of the tag that holds the UID of the MessageQueue's namespace.
const HOME_TAG: &str = "broker-namespace-uid:";

/// Tag with which the broker lets applications repeat the declarations of existing objects.
const PREDECLARED_TAG: &str = "predeclared";

/// Limit for the names of all objects of a namespace, in bytes of JSON. The broker stores them in
/// global parameters, which all namespaces share.
pub(crate) const INVENTORY_LENGTH_MAX: usize = 256 << 10;

/// Remedy for an existing queue or exchange that differs from its Queue. An application may have declared it first.
const DIFFERENCE_REMEDY: &str = "if it is durable and not auto-delete, set type and arguments to match it. Otherwise use another name, or have an application delete it";

/// An object that can contain messages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageStore {
    /// Name of a queue.
    Queue(String),
    /// Name of a delayed exchange.
    Exchange(String),
}

/// The objects that a namespace should have in a broker.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DesiredNamespace {
    /// Users, and objects in the virtual host.
    pub state: DesiredState,
    /// For the queue of each Queue, the names of the exchanges that this Queue declares.
    pub exchanges_by_queue: BTreeMap<String, Vec<String>>,
    /// Limits of the virtual host.
    pub limits: VhostLimits,
    /// Declared objects that are deleted with their messages when their Queue is deleted.
    pub disposable: BTreeSet<MessageStore>,
    /// The objects of Queues that are being deleted with `deletionPolicy: Delete`. They lose their messages if an earlier
    /// synchronization has recorded them as disposable.
    pub deleted: BTreeSet<MessageStore>,
    /// Objects that are neither created nor deleted.
    pub kept: Vec<BrokerObject>,
    /// Names of the queues whose deliveries are paused.
    pub paused: BTreeSet<String>,
    /// If set, only users and subscriber policies are cleaned up as leftovers, because a refused Queue may still own objects or a
    /// migration is still transferring messages.
    pub keeps_topology: bool,
    /// UID of the MessageQueue's namespace.
    pub home: String,
}

impl DesiredNamespace {
    /// Leaves a queue, its `recorded` settings and its dead-letter queue untouched. New bindings apply only if the queue is
    /// recorded.
    fn leave_queue(&mut self, name: &str, recorded: &[BrokerObject]) {
        let names = [name.to_owned(), format!("{name}{DEAD_LETTERS_SUFFIX}")];
        let own = recorded.iter().filter(|object| match object {
            BrokerObject::Queue(_, queue)
            | BrokerObject::Policy(_, queue)
            | BrokerObject::Binding {
                destination: queue, ..
            } => names.contains(queue),
            _ => false,
        });
        self.kept.extend(own.cloned());
        let topology = &mut self.state.topology;
        let is_other = |queue: &String| {
            // The dead-letter queue can have a Queue of its own.
            !names.contains(queue) || (queue != name && self.exchanges_by_queue.contains_key(queue))
        };
        topology.queues.retain(|it| is_other(&it.name));
        topology.policies.retain(|it| it.name != name);
        // A replaced Queue's retained queue has lost its bindings, and its consumers still need them restored.
        let is_own = recorded
            .iter()
            .any(|it| matches!(it, BrokerObject::Queue(_, queue) if queue == name));
        if !is_own {
            self.remove_bindings_to(name);
        }
        for name in names {
            self.disposable.remove(&MessageStore::Queue(name));
        }
    }

    /// Removes the exchanges that only refused Queues need. Without their bindings, they would drop messages.
    fn remove_unused_exchanges(&mut self) {
        let topology = &mut self.state.topology;
        let (mut used, mut unused) = (HashSet::new(), HashSet::new());
        used.extend(topology.bindings.iter().map(|it| &it.source));
        for (queue, exchanges) in &self.exchanges_by_queue {
            if topology.queues.iter().any(|it| it.name == *queue) {
                used.extend(exchanges);
            } else {
                unused.extend(exchanges);
            }
        }
        topology
            .exchanges
            .retain(|it| used.contains(&it.name) || !unused.contains(&it.name));
    }

    fn remove_bindings_to(&mut self, queue: &str) {
        let bindings = &mut self.state.topology.bindings;
        bindings
            .retain(|it| it.destination != queue || it.destination_type != DestinationType::Queue);
    }
}

/// Owner of the virtual host with the name of a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum VhostOwner {
    /// The virtual host does not exist.
    None,
    /// The namespace with this UID.
    Namespace(String),
    /// An administrator has created the virtual host.
    Other,
}

/// Synchronizes one namespace with a broker.
pub struct NamespaceSync<'a> {
    sync: Sync<'a>,
    namespace: &'a str,
    /// All objects that the operator has declared for the namespace.
    declared: Inventory,
    /// The objects among them that are deleted with their messages.
    disposable: Inventory,
    /// The queues among them that the operator has paused.
    paused: Inventory,
    /// The objects of `spec.auth` and `spec.topology`.
    message_queue: Inventory,
}

impl<'a> NamespaceSync<'a> {
    /// Prepares a synchronization. It sends no call yet. `owner` is the UID of the MessageQueue.
    pub fn new(
        api: &'a BrokerApi,
        owner: &str,
        namespace: &'a str,
        cache: &'a mut SyncCache,
    ) -> Self {
        Self {
            sync: Sync {
                api,
                cache,
                now: Instant::now(),
                password_overlap: Duration::ZERO,
                difference_remedy: DIFFERENCE_REMEDY,
                withheld: Vec::new(),
                reads: Mutex::default(),
                report: SyncReport::default(),
            },
            namespace,
            declared: declared_objects(namespace, owner),
            disposable: Inventory::named(format!("warren_disposable_{namespace}"), owner),
            paused: Inventory::named(format!("warren_paused_{namespace}"), owner),
            message_queue: Inventory::of_message_queue(owner),
        }
    }

    /// Changes and problems of all steps.
    pub fn into_report(self) -> SyncReport {
        self.sync.report
    }

    /// Returns whether the last step has kept an inherited user.
    pub(crate) fn has_inherited_users(&self) -> bool {
        self.sync.report.inherited.iter().any(BrokerObject::is_user)
    }

    /// Reads the owner of the virtual host.
    ///
    /// # Errors
    /// The broker does not respond.
    pub(crate) async fn owner(&self) -> Result<VhostOwner, BrokerError> {
        let Some(vhost) = self.read_vhost().await? else {
            return Ok(VhostOwner::None);
        };
        Ok(match tag_value(&vhost, OWNER_TAG) {
            Some(uid) => VhostOwner::Namespace(uid.to_owned()),
            None => VhostOwner::Other,
        })
    }

    /// Returns whether the virtual host comes from another Kubernetes cluster. `home`: see [`DesiredNamespace::home`].
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn is_from_elsewhere(&self, home: &str) -> Result<bool, BrokerError> {
        let vhost = self.read_vhost().await?.unwrap_or_default();
        Ok(tag_value(&vhost, HOME_TAG).is_some_and(|stored| stored != home))
    }

    /// Removes the home tag, so that a restore in another cluster can't hand the virtual host to a namespace locked out here.
    ///
    /// # Errors
    ///
    /// The broker does not respond.
    pub async fn lock_out(&mut self) -> Result<(), BrokerError> {
        let vhost = self.read_vhost().await?.unwrap_or_default();
        if let (Some(owner), Some(_)) = (tag_value(&vhost, OWNER_TAG), tag_value(&vhost, HOME_TAG))
        {
            self.put_vhost(&[PREDECLARED_TAG.to_owned(), format!("{OWNER_TAG}{owner}")])
                .await?;
        }
        Ok(())
    }

    /// Makes the broker match `desired`. The virtual host belongs to `uid` afterwards.
    ///
    /// # Errors
    /// The broker does not respond. The next synchronization continues.
    pub async fn declare(
        &mut self,
        uid: &str,
        desired: &DesiredNamespace,
    ) -> Result<(), BrokerError> {
        let objects = desired.state.objects();
        let mut needed: HashSet<String> = objects.iter().chain(&desired.kept).map(key).collect();
        let stored = self.declared.read(self.sync.api).await?;
        let mut records = stored.clone();
        records.adopt(&objects);
        records.adopt(&settings_of_queues(&stored.inherited, &objects));
        // Revoke and update access first. A tenant could otherwise keep its permissions by making a later step fail.
        self.delete_users(&mut records.own, &needed).await?;
        records.inherited = self.keep_inherited(&records.inherited).await?;
        if !self.declare_vhost(uid, &desired.home).await? {
            return Ok(());
        }
        let mut known_grants = records.own.clone();
        known_grants.retain(BrokerObject::grants_access);
        self.declare_among(&desired.state, &known_grants).await?;
        self.sync
            .declare_limits(self.namespace, &desired.limits)
            .await?;
        let desired = &self.without_refused_queues(desired, &records).await?;
        needed.extend(desired.kept.iter().map(key));
        let is_needed = |object: &BrokerObject| needed.contains(&key(object));
        let foreign = self.foreign_objects(desired, &records).await?;
        let mut objects = desired.state.objects();
        objects.retain(|object| !foreign.contains(object));
        self.add_new(&mut records, objects);
        if records != stored {
            self.declared.write(self.sync.api, &records).await?;
        }
        self.declare_among(&desired.state, &[&records.own[..], &foreign].concat())
            .await?;
        self.declare_pauses(desired).await?;
        let (mut kept, leftovers): (Vec<_>, Vec<_>) = records
            .own
            .iter()
            .cloned()
            .partition(|object| object.is_user() || is_needed(object));
        kept.extend(self.delete(leftovers, &records.inherited, desired).await?);
        if kept.len() < records.own.len() {
            records.own = kept;
            self.declared.write(self.sync.api, &records).await?;
        }
        let cached = &mut self.sync.cache.objects;
        cached.retain(|key, _| needed.contains(key));
        Ok(())
    }

    /// Validates each queue before any part of it is applied, and leaves the refused ones as they are. A queue is refused if
    /// it exists with another type or other arguments, or if it, its policy or one of its new exchanges is invalid.
    async fn without_refused_queues(
        &mut self,
        desired: &DesiredNamespace,
        records: &Records,
    ) -> Result<DesiredNamespace, BrokerError> {
        let mut accepted = desired.clone();
        let declarations = desired.state.topology();
        let mut invalid_exchanges = HashSet::new();
        for declaration in &declarations {
            if let BrokerObject::Exchange(_, name) = &declaration.object
                && self.sync.read(&declaration.object).await?.is_none()
                && self.sync.is_invalid(declaration).await?
            {
                invalid_exchanges.insert(name);
            }
        }
        for declaration in &declarations {
            let BrokerObject::Queue(_, name) = &declaration.object else {
                continue;
            };
            let mut exchanges = desired.exchanges_by_queue.get(name).into_iter().flatten();
            let has_invalid_exchange = exchanges.any(|it| invalid_exchanges.contains(it));
            if self.sync.refuses(declaration).await? {
                accepted.leave_queue(name, &records.own);
                accepted.paused.remove(name);
            } else if has_invalid_exchange
                || self.sync.refuses_policy(declaration, &declarations).await?
            {
                accepted.leave_queue(name, &records.own);
                // Without the policy, messages from a new binding would be stored with no TTL.
                accepted.remove_bindings_to(name);
            }
        }
        accepted.remove_unused_exchanges();
        let exchanges = &mut accepted.state.topology.exchanges;
        exchanges.retain(|it| !invalid_exchanges.contains(&it.name));
        let present: HashSet<String> = accepted
            .state
            .objects()
            .iter()
            .chain(&accepted.kept)
            .map(key)
            .collect();
        self.sync.withheld = desired.state.objects();
        self.sync.withheld.retain(|it| !present.contains(&key(it)));
        Ok(accepted)
    }

    /// Returns the desired objects that an application declared first. They must outlive the Queue, so they stay out of the
    /// inventory unless they are disposable.
    async fn foreign_objects(
        &self,
        desired: &DesiredNamespace,
        records: &Records,
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        let disposable = desired.disposable.iter().map(|it| key(&self.object(it)));
        let owned: HashSet<String> = records.all().map(key).chain(disposable).collect();
        let mut foreign = Vec::new();
        for object in desired.state.objects() {
            let is_declarable = matches!(
                object,
                BrokerObject::Queue(..) | BrokerObject::Exchange(..) | BrokerObject::Binding { .. }
            );
            if is_declarable
                && !owned.contains(&key(&object))
                && self.sync.read(&object).await?.is_some()
            {
                foreign.push(object);
            }
        }
        Ok(foreign)
    }

    /// Deletes the users and subscribers in `objects` whose keys are not in `needed`, and removes them from `objects`.
    async fn delete_users(
        &mut self,
        objects: &mut Vec<BrokerObject>,
        needed: &HashSet<String>,
    ) -> Result<(), BrokerError> {
        let (users, mut kept): (Vec<_>, Vec<_>) = objects
            .iter()
            .cloned()
            .partition(|object| object.grants_access() && !needed.contains(&key(object)));
        kept.extend(self.sync.delete_all(users, &DesiredState::empty()).await?);
        *objects = kept;
        Ok(())
    }

    /// Reports and returns the inherited objects that still exist.
    async fn keep_inherited(
        &mut self,
        inherited: &[BrokerObject],
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        let mut inherited = inherited.to_vec();
        if inherited.iter().any(BrokerObject::is_user) {
            // Skip ServiceAccounts that `spec.auth` has since taken over.
            let taken = self.message_queue.read(self.sync.api).await?.own;
            inherited.retain(|object| !taken.contains(object));
        }
        for object in &inherited {
            // Otherwise another tenant could never revoke what it once granted through `openTo`.
            if let BrokerObject::User(name) = object {
                self.sync.confine_user(name, self.namespace).await?;
            }
        }
        self.sync.keep_inherited(&inherited).await
    }

    /// Adds new `objects` to the inventory. If it would exceed its size limit, leftovers included, only users are added.
    fn add_new(&mut self, records: &mut Records, mut objects: Vec<BrokerObject>) {
        let mut known: HashSet<String> = records.own.iter().map(key).collect();
        objects.retain(|object| known.insert(key(object)));
        let length: usize = records.all().chain(&objects).map(inventory::length).sum();
        for object in objects {
            if object.is_user() || length <= INVENTORY_LENGTH_MAX {
                records.own.push(object);
                continue;
            }
            let message = format!(
                "the names declared in this namespace exceed the limit of {} KiB, which includes queues and delayed exchanges retained \
                 from deleted Queues. Remove some of them",
                INVENTORY_LENGTH_MAX >> 10
            );
            self.sync
                .add_problem(&object, ObjectReason::SizeLimitExceeded, message);
        }
    }

    /// Declares the desired objects that are in `owned`. Users come last, so that a new one finds its queues.
    async fn declare_among(
        &mut self,
        desired: &DesiredState,
        owned: &[BrokerObject],
    ) -> Result<(), BrokerError> {
        let owned: HashSet<String> = owned.iter().map(key).collect();
        let mut declarations = desired.topology();
        declarations.retain(|it| owned.contains(&key(&it.object)));
        self.sync.declare_all(&declarations).await?;
        for user in &desired.users {
            if owned.contains(&key(&BrokerObject::User(user.name.clone()))) {
                self.sync.declare_user(user).await?;
            }
        }
        Ok(())
    }

    /// Pauses the desired queues and resumes the others we paused earlier. An administrator's pauses are left alone.
    async fn declare_pauses(&mut self, desired: &DesiredNamespace) -> Result<(), BrokerError> {
        let api = self.sync.api;
        let mut paused = Vec::new();
        for name in &desired.paused {
            let queue = self.object(&MessageStore::Queue(name.clone()));
            let path = format!("{}?columns=state", queue.path());
            let found = self.sync.get(&path).await?;
            if found.is_some_and(|found| found["state"] != "paused") {
                // Record the pause first, since we only resume queues we have recorded.
                self.paused.extend(api, vec![queue.clone()]).await?;
                self.set_pause(&queue, "pause").await?;
            }
            paused.push(queue);
        }
        if desired.keeps_topology {
            return Ok(());
        }
        let listed = self.paused.read(api).await?;
        let mut kept = listed.clone();
        kept.adopt(&desired.state.objects());
        for queue in std::mem::take(&mut kept.own) {
            if paused.contains(&queue) || !self.set_pause(&queue, "resume").await? {
                kept.own.push(queue);
            }
        }
        if kept != listed {
            self.paused.write(api, &kept).await?;
        }
        Ok(())
    }

    /// Sends `pause` or `resume` for a queue. Returns false if the broker refuses it.
    async fn set_pause(&mut self, queue: &BrokerObject, action: &str) -> Result<bool, BrokerError> {
        let path = format!("{}/{action}", queue.path());
        let answer = self.sync.call(Method::PUT, &path, None).await?;
        if answer.status.is_success() {
            self.sync
                .report
                .written
                .push(format!("{action} of {queue}"));
        } else if answer.status != StatusCode::NOT_FOUND {
            self.sync
                .add_problem(queue, ObjectReason::Refused, answer.reason());
            return Ok(false);
        }
        Ok(true)
    }

    /// Deletes the users and subscribers of the namespace, also inherited ones. All other objects stay.
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn revoke(&mut self) -> Result<(), BrokerError> {
        self.revoke_if(BrokerObject::grants_access).await
    }

    /// Like [`Self::revoke`], but subscribers stay. They need their copies as long as any client can publish.
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn revoke_users(&mut self) -> Result<(), BrokerError> {
        self.revoke_if(BrokerObject::is_user).await
    }

    async fn revoke_if(
        &mut self,
        is_revoked: fn(&BrokerObject) -> bool,
    ) -> Result<(), BrokerError> {
        let mut records = self.declared.read(self.sync.api).await?;
        if !records.all().any(is_revoked) {
            return Ok(());
        }
        let kept = records
            .all()
            .filter(|it| !is_revoked(it))
            .map(key)
            .collect();
        self.delete_users(&mut records.own, &kept).await?;
        self.delete_users(&mut records.inherited, &kept).await?;
        self.sync.report.inherited.retain(|it| !is_revoked(it));
        self.declared.write(self.sync.api, &records).await
    }

    /// Deletes all objects and the virtual host, except inherited objects and queues whose messages
    /// must stay. Returns whether the virtual host is gone. `deleted` is as in [`DesiredNamespace::deleted`].
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn release(&mut self, deleted: &BTreeSet<MessageStore>) -> Result<bool, BrokerError> {
        let api = self.sync.api;
        let stored = self.declared.read(api).await?;
        let mut own = stored.own.clone();
        self.delete_users(&mut own, &HashSet::new()).await?;
        let inherited = self.keep_inherited(&stored.inherited).await?;
        let nothing = DesiredNamespace {
            state: DesiredState::empty(),
            deleted: deleted.clone(),
            ..DesiredNamespace::default()
        };
        self.declare_pauses(&nothing).await?;
        let own = self.delete(own, &inherited, &nothing).await?;
        let kept = Records { own, inherited };
        if kept.all().count() < stored.all().count() {
            self.declared.write(api, &kept).await?;
        }
        let vhost = vec![BrokerObject::Vhost(self.namespace.to_owned())];
        Ok(kept.all().next().is_none()
            && self
                .sync
                .delete_all(vhost, &nothing.state)
                .await?
                .is_empty())
    }

    /// Creates the virtual host, or adds a missing tag. Returns whether it exists.
    async fn declare_vhost(&mut self, uid: &str, home: &str) -> Result<bool, BrokerError> {
        let found = list(self.read_vhost().await?.unwrap_or_default()["tags"].clone());
        let tags = [
            PREDECLARED_TAG.to_owned(),
            format!("{OWNER_TAG}{uid}"),
            format!("{HOME_TAG}{home}"),
        ];
        if tags.iter().all(|tag| found.contains(&json!(tag))) {
            return Ok(true);
        }
        self.put_vhost(&tags).await
    }

    async fn put_vhost(&mut self, tags: &[String]) -> Result<bool, BrokerError> {
        let object = BrokerObject::Vhost(self.namespace.to_owned());
        let body = json!({
            "description": format!("Queues of the namespace {}", self.namespace),
            "tags": tags,
        });
        let path = object.path();
        let answer = self.sync.call(Method::PUT, &path, Some(&body)).await?;
        if answer.status.is_success() {
            self.sync.report.written.push(object.to_string());
        } else {
            self.sync
                .add_problem(&object, ObjectReason::Refused, answer.reason());
        }
        Ok(answer.status.is_success())
    }

    async fn read_vhost(&self) -> Result<Option<Value>, BrokerError> {
        let path = BrokerObject::Vhost(self.namespace.to_owned()).path();
        self.sync
            .get(&format!("{path}?disable_stats=true&columns=tags"))
            .await
    }

    /// Deletes objects that are no longer declared. Returns the objects that stay.
    async fn delete(
        &mut self,
        leftovers: Vec<BrokerObject>,
        inherited: &[BrokerObject],
        desired: &DesiredNamespace,
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        self.delete_disposable(&leftovers, inherited, desired)
            .await?;
        if desired.keeps_topology {
            return Ok(leftovers);
        }
        let mut staying = self.foreign_queues_in_use(&leftovers, desired).await?;
        staying.extend_from_slice(inherited);
        let sync = &mut self.sync;
        let kept = sync
            .delete_leftovers(leftovers, &staying, &desired.state)
            .await?;
        for object in &kept {
            if let BrokerObject::Queue(_, name) = object {
                sync.report.retained.push(name.clone());
            }
        }
        Ok(kept)
    }

    /// Returns the queues with messages or consumers that an application has declared first, and whose deleted Queue has left a policy.
    async fn foreign_queues_in_use(
        &self,
        leftovers: &[BrokerObject],
        desired: &DesiredNamespace,
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        let mut queues = Vec::new();
        for object in leftovers {
            let BrokerObject::Policy(vhost, name) = object else {
                continue;
            };
            let queue = BrokerObject::Queue(vhost.clone(), name.clone());
            let is_declared = desired
                .state
                .topology
                .queues
                .iter()
                .any(|it| it.name == *name);
            if !is_declared && !leftovers.contains(&queue) && self.sync.is_in_use(&queue).await? {
                queues.push(queue);
            }
        }
        Ok(queues)
    }

    /// Deletes the disposable objects among `leftovers`, and updates their list.
    async fn delete_disposable(
        &mut self,
        leftovers: &[BrokerObject],
        inherited: &[BrokerObject],
        desired: &DesiredNamespace,
    ) -> Result<(), BrokerError> {
        let listed = self.disposable.read(self.sync.api).await?;
        let disposable: Vec<_> = desired
            .disposable
            .iter()
            .map(|it| self.object(it))
            .collect();
        let deleted: Vec<_> = desired.deleted.iter().map(|it| self.object(it)).collect();
        // Ignore inherited entries: an earlier MessageQueue's deletion policy doesn't apply.
        let mut due: Vec<_> = listed.own.iter().collect();
        due.retain(|object| leftovers.contains(object) && deleted.contains(object));
        // Delete delayed exchanges only along with a queue, because editing a Queue must not delete messages. Also keep them if a
        // refused Queue, or the missing Queue of an inherited queue, might declare them.
        let is_queue = |object: &BrokerObject| matches!(object, BrokerObject::Queue(..));
        let deletes_exchanges = !desired.keeps_topology
            && !inherited.iter().any(is_queue)
            && due.iter().copied().any(is_queue);
        let bindings = &desired.state.topology.bindings;
        for object in due {
            if let BrokerObject::Exchange(_, name) = object
                && (!deletes_exchanges || bindings.iter().any(|it| it.source == *name))
            {
                continue;
            }
            self.delete_with_messages(object).await?;
        }
        let disposable = Records {
            own: disposable,
            inherited: Vec::new(),
        };
        if !disposable.has_objects_of(&listed) {
            self.disposable.write(self.sync.api, &disposable).await?;
        }
        Ok(())
    }

    /// Deletes a queue or delayed exchange with its messages. A refusal is an error, so that the Queue keeps its finalizer.
    async fn delete_with_messages(&mut self, object: &BrokerObject) -> Result<(), BrokerError> {
        let answer = self.sync.call(Method::DELETE, &object.path(), None).await?;
        if answer.status.is_success() {
            self.sync.report.deleted.push(object.to_string());
        } else if answer.status != StatusCode::NOT_FOUND {
            return Err(BrokerError::Unavailable(answer.reason()));
        }
        Ok(())
    }

    fn object(&self, store: &MessageStore) -> BrokerObject {
        let vhost = self.namespace.to_owned();
        match store {
            MessageStore::Queue(name) => BrokerObject::Queue(vhost, name.clone()),
            MessageStore::Exchange(name) => BrokerObject::Exchange(vhost, name.clone()),
        }
    }
}

/// The inventory of a namespace in the MessageQueue with the UID `owner`.
fn declared_objects(namespace: &str, owner: &str) -> Inventory {
    Inventory::named(format!("warren_namespace_{namespace}"), owner)
}

/// Adds the inventory of a namespace in one broker to that in another. Each has the UID of its MessageQueue.
///
/// The operator would otherwise take the copied objects for those of applications, and never delete them.
///
/// # Errors
/// A broker does not respond.
pub(crate) async fn copy_inventory(
    namespace: &str,
    (source, source_uid): (&BrokerApi, &str),
    (destination, destination_uid): (&BrokerApi, &str),
) -> Result<(), BrokerError> {
    let copied = declared_objects(namespace, source_uid).read(source).await?;
    let inventory = declared_objects(namespace, destination_uid);
    let mut records = inventory.extend(destination, copied.own).await?;
    let known: HashSet<String> = records.all().map(key).collect();
    let inherited = copied.inherited.into_iter();
    records
        .inherited
        .extend(inherited.filter(|it| !known.contains(&key(it))));
    inventory.write(destination, &records).await
}

/// Names of the virtual hosts that belong to namespaces.
///
/// # Errors
/// The broker does not respond.
pub(crate) async fn namespaces(api: &BrokerApi) -> Result<BTreeSet<String>, BrokerError> {
    let path = "/api/vhosts?disable_stats=true&columns=name,tags";
    let answer = api.call(Method::GET, path, None).await?;
    if !answer.status.is_success() {
        return Err(BrokerError::Unavailable(answer.reason()));
    }
    let vhosts = list(answer.body);
    let owned = vhosts
        .iter()
        .filter(|vhost| tag_value(vhost, OWNER_TAG).is_some());
    let names = owned.filter_map(|vhost| vhost["name"].as_str());
    // These names end up in API server paths and the broker image is user-supplied, so validate them.
    let names = names.filter(|name| is_namespace(name));
    Ok(names.map(ToOwned::to_owned).collect())
}

/// Returns the policies and bindings among `inherited` whose queue is `declared`.
///
/// A Queue lists all settings of its queue. An old policy that it lacks would otherwise go on to expire or drop messages.
fn settings_of_queues(inherited: &[BrokerObject], declared: &[BrokerObject]) -> Vec<BrokerObject> {
    let mut queues = HashSet::new();
    for object in declared {
        // A dead-letter queue is declared implicitly, and a Queue with its settings may still arrive.
        if let BrokerObject::Queue(_, name) = object
            && !name.ends_with(DEAD_LETTERS_SUFFIX)
        {
            queues.insert(name);
        }
    }
    let mut settings = inherited.to_vec();
    settings.retain(|object| match object {
        // The owner of an exchange could otherwise never withdraw its earlier subscribers.
        BrokerObject::Policy(vhost, _) if object.grants_access() => {
            let name = object.subscribed_exchange().unwrap_or_default();
            declared.contains(&BrokerObject::Exchange(vhost.clone(), name.to_owned()))
        }
        BrokerObject::Policy(_, queue)
        | BrokerObject::Binding {
            destination: queue, ..
        } => queues.contains(queue),
        _ => false,
    });
    settings
}

fn is_namespace(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&name.len()) && name.bytes().all(is_valid)
}

/// Returns the rest of the tag that begins with `start`.
pub(crate) fn tag_value<'a>(vhost: &'a Value, start: &str) -> Option<&'a str> {
    let mut tags = vhost["tags"].as_array()?.iter();
    tags.find_map(|tag| tag.as_str()?.strip_prefix(start))
}
