//! Synchronization of the virtual host and the users of one namespace.
//!
//! A tag of the virtual host contains the UID of its namespace. The operator uses no virtual
//! host without this tag, so a namespace never gets the messages of an earlier namespace
//! with its name, or those of the MessageQueue's own users.

use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, Instant};

use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Sync, SyncCache, SyncReport, key, list};
use crate::api::{DEAD_LETTERS_SUFFIX, VhostLimits};
use crate::broker_api::{BrokerApi, BrokerError};
use crate::declarations::desired::DesiredState;
use crate::declarations::inventory::{self, Inventory, Records};
use crate::declarations::object::BrokerObject;

/// Start of the tag with the UID of the namespace.
pub const OWNER_TAG: &str = "namespace-uid:";

/// Tag with which the broker lets programs repeat the declarations of existing objects.
const PREDECLARED_TAG: &str = "predeclared";

/// Limit for the names of all objects of a namespace, in bytes of JSON. The broker stores them in
/// global parameters, which all namespaces share.
pub const INVENTORY_LENGTH_MAX: usize = 256 << 10;

/// Reason of the problem of an object beyond [`INVENTORY_LENGTH_MAX`].
pub const TOO_LONG: &str = "TooLong";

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
    /// Limits of the virtual host.
    pub limits: VhostLimits,
    /// Declared objects that are deleted with their messages when their Queue is deleted.
    pub disposable: BTreeSet<MessageStore>,
    /// Objects whose Queue exists, or was last seen with Retain. They never lose messages.
    pub protected: BTreeSet<MessageStore>,
    /// True if a refused Queue may have objects in the broker. Only users are deleted then.
    pub keeps_topology: bool,
}

/// Owner of the virtual host with the name of a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VhostOwner {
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
                report: SyncReport::default(),
            },
            namespace,
            declared: Inventory::named(format!("warren_namespace_{namespace}"), owner),
            disposable: Inventory::named(format!("warren_disposable_{namespace}"), owner),
            message_queue: Inventory::of_message_queue(owner),
        }
    }

    /// Changes and problems of all steps.
    pub fn into_report(self) -> SyncReport {
        self.sync.report
    }

    /// Returns whether the last step has kept an inherited user.
    pub fn has_inherited_users(&self) -> bool {
        self.sync.report.inherited.iter().any(BrokerObject::is_user)
    }

    /// Reads the owner of the virtual host.
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn owner(&self) -> Result<VhostOwner, BrokerError> {
        let Some(vhost) = self.read_vhost().await? else {
            return Ok(VhostOwner::None);
        };
        Ok(match owner_uid(&vhost) {
            Some(uid) => VhostOwner::Namespace(uid.to_owned()),
            None => VhostOwner::Other,
        })
    }

    /// Returns whether a limit of the virtual host blocks its publishers.
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn are_publishers_blocked(&self) -> Result<bool, BrokerError> {
        let vhost = self.read_vhost().await?.unwrap_or_default();
        Ok(vhost["publishers_blocked"] == true)
    }

    /// Makes the broker match `desired`. The virtual host must be absent or belong to `uid`.
    ///
    /// # Errors
    /// The broker does not respond. The next synchronization continues.
    pub async fn declare(
        &mut self,
        uid: &str,
        desired: &DesiredNamespace,
    ) -> Result<(), BrokerError> {
        let objects = desired.state.objects();
        let needed: HashSet<String> = objects.iter().map(key).collect();
        let is_needed = |object: &BrokerObject| needed.contains(&key(object));
        let stored = self.declared.read(self.sync.api).await?;
        let mut records = stored.clone();
        records.adopt(&objects);
        records.adopt(&settings_of_queues(&stored.inherited, &objects));
        // Revoked access must not wait for other objects, or for room in the list.
        self.delete_users(&mut records.own, &needed).await?;
        records.inherited = self.keep_inherited(&records.inherited).await?;
        if !self.declare_vhost(uid).await? {
            return Ok(());
        }
        self.add_new(&mut records, objects);
        if records != stored
            && let Err(error) = self.declared.write(self.sync.api, &records).await
        {
            // Known users can have lost permissions.
            self.declare_users(&desired.state, &stored).await?;
            return Err(error);
        }
        self.sync
            .declare_limits(self.namespace, &desired.limits)
            .await?;
        self.declare_topology(&desired.state, &records.own).await?;
        self.declare_users(&desired.state, &records).await?;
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

    /// Deletes the users in `objects` whose keys are not in `needed`, and removes them from `objects`.
    async fn delete_users(
        &mut self,
        objects: &mut Vec<BrokerObject>,
        needed: &HashSet<String>,
    ) -> Result<(), BrokerError> {
        let (users, mut kept): (Vec<_>, Vec<_>) = objects
            .iter()
            .cloned()
            .partition(|object| object.is_user() && !needed.contains(&key(object)));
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
            // `spec.auth` can declare the ServiceAccount now, and then sets its permissions.
            let taken = self.message_queue.read(self.sync.api).await?.own;
            inherited.retain(|object| !taken.contains(object));
        }
        for object in &inherited {
            // Another team could never withdraw the permission that its `openTo` once gave.
            if let BrokerObject::User(name) = object {
                self.sync.confine_user(name, self.namespace).await?;
            }
        }
        self.sync.keep_inherited(&inherited).await
    }

    /// Adds the missing `objects` to the own ones, whose users come first. If the list with its leftovers
    /// would be too long, only users are added.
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
                "the names of a namespace may have {} KiB, including the retained queues and delayed exchanges of deleted Queues: \
                 remove some",
                INVENTORY_LENGTH_MAX >> 10
            );
            self.sync.add_problem(&object, TOO_LONG, message);
        }
        records.own.sort_by_key(|object| !object.is_user());
    }

    /// Declares the users that are in `records`.
    async fn declare_users(
        &mut self,
        desired: &DesiredState,
        records: &Records,
    ) -> Result<(), BrokerError> {
        for user in &desired.users {
            let object = BrokerObject::User(user.name.clone());
            if records.all().any(|known| *known == object) {
                self.sync.declare_user(user).await?;
            }
        }
        Ok(())
    }

    /// Declares the other objects that are in `owned`, and checks that the policies take effect.
    async fn declare_topology(
        &mut self,
        desired: &DesiredState,
        owned: &[BrokerObject],
    ) -> Result<(), BrokerError> {
        let owned: HashSet<String> = owned.iter().map(key).collect();
        let mut declarations = desired.topology();
        declarations.retain(|it| owned.contains(&key(&it.object)));
        let mut policies = Vec::new();
        for declaration in &declarations {
            if let BrokerObject::Policy(_, queue) = &declaration.object {
                // A policy for another type could end the dead letters of the existing queue.
                if self.has_other_type(queue, desired).await? {
                    continue;
                }
                policies.push(queue);
            }
            self.sync.declare(declaration).await?;
        }
        for queue in policies {
            self.check_policy(queue).await?;
        }
        Ok(())
    }

    /// Returns whether the queue exists with another type than its declaration.
    async fn has_other_type(
        &self,
        name: &str,
        desired: &DesiredState,
    ) -> Result<bool, BrokerError> {
        let declared = desired.topology.queues.iter().find(|it| it.name == name);
        let declared = declared.and_then(|queue| queue.arguments.get("x-queue-type"));
        let found = self.read_queue(name).await?;
        Ok(found
            .zip(declared)
            .is_some_and(|(found, declared)| found["type"] != *declared))
    }

    /// Reports a queue that does not use the policy with its name. The broker accepts a policy with a
    /// key for another type of queue, and then applies none of its keys.
    async fn check_policy(&mut self, name: &str) -> Result<(), BrokerError> {
        let policy = BrokerObject::Policy(self.namespace.to_owned(), name.to_owned());
        let object = policy.to_string();
        if self
            .sync
            .report
            .topology
            .iter()
            .any(|it| it.object == object)
        {
            return Ok(());
        }
        let Some(found) = self.read_queue(name).await? else {
            return Ok(());
        };
        let cause = match found["policy"].as_str() {
            Some(effective) if effective == name => return Ok(()),
            Some(other) if !other.is_empty() => {
                format!("ask an administrator about the policy {other:.255}, or remove")
            }
            _ => "remove".to_owned(),
        };
        let message = format!(
            "it does not apply to the queue, so policy and deadLetters have no effect: {cause} the keys that this type of queue does not support"
        );
        self.sync.add_problem(&policy, "Refused", message);
        Ok(())
    }

    async fn read_queue(&self, name: &str) -> Result<Option<Value>, BrokerError> {
        let queue = BrokerObject::Queue(self.namespace.to_owned(), name.to_owned());
        self.read(&format!("{}?columns=type,policy", queue.path()))
            .await
    }

    /// Deletes the users of the namespace, also inherited ones. All other objects stay.
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn revoke(&mut self) -> Result<(), BrokerError> {
        let mut records = self.declared.read(self.sync.api).await?;
        if !records.all().any(BrokerObject::is_user) {
            return Ok(());
        }
        self.delete_users(&mut records.own, &HashSet::new()).await?;
        self.delete_users(&mut records.inherited, &HashSet::new())
            .await?;
        self.sync.report.inherited.retain(|it| !it.is_user());
        self.declared.write(self.sync.api, &records).await
    }

    /// Deletes all objects and the virtual host, except inherited objects and queues whose messages
    /// must stay. Returns whether the virtual host is gone. `protected`: see
    /// [`DesiredNamespace::protected`]. Queues exist, for example, in a namespace that was restored
    /// from a backup.
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn release(
        &mut self,
        protected: &BTreeSet<MessageStore>,
    ) -> Result<bool, BrokerError> {
        let api = self.sync.api;
        let stored = self.declared.read(api).await?;
        let mut own = stored.own.clone();
        self.delete_users(&mut own, &HashSet::new()).await?;
        let inherited = self.keep_inherited(&stored.inherited).await?;
        let nothing = DesiredNamespace {
            state: DesiredState::empty(),
            protected: protected.clone(),
            ..DesiredNamespace::default()
        };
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
    async fn declare_vhost(&mut self, uid: &str) -> Result<bool, BrokerError> {
        let found = self.read_vhost().await?.unwrap_or_default();
        if list(found["tags"].clone()).contains(&json!(PREDECLARED_TAG)) {
            return Ok(true);
        }
        let object = BrokerObject::Vhost(self.namespace.to_owned());
        let body = json!({
            "description": format!("Queues of the namespace {}", self.namespace),
            "tags": [PREDECLARED_TAG, format!("{OWNER_TAG}{uid}")],
        });
        let path = object.path();
        let answer = self.sync.call(Method::PUT, &path, Some(&body)).await?;
        if answer.status.is_success() {
            self.sync.report.written.push(object.to_string());
        } else {
            self.sync.add_problem(&object, "Refused", answer.reason());
        }
        Ok(answer.status.is_success())
    }

    async fn read_vhost(&self) -> Result<Option<Value>, BrokerError> {
        let path = BrokerObject::Vhost(self.namespace.to_owned()).path();
        self.read(&format!(
            "{path}?disable_stats=true&columns=tags,publishers_blocked"
        ))
        .await
    }

    async fn read(&self, path: &str) -> Result<Option<Value>, BrokerError> {
        let answer = self.sync.call(Method::GET, path, None).await?;
        match answer.status {
            StatusCode::NOT_FOUND => Ok(None),
            status if status.is_success() => Ok(Some(answer.body)),
            _ => Err(BrokerError::Unavailable(answer.reason())),
        }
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
        // Consumers of a queue that stays can still reject its messages.
        let (later, first): (Vec<_>, Vec<_>) = leftovers.iter().cloned().partition(|object| {
            serves_one_of(object, &leftovers) || serves_one_of(object, inherited)
        });
        let mut kept = self.sync.delete_all(first, &desired.state).await?;
        let (needed, unused): (Vec<_>, Vec<_>) = later
            .into_iter()
            .partition(|object| serves_one_of(object, &kept) || serves_one_of(object, inherited));
        kept.extend(needed);
        kept.extend(self.sync.delete_all(unused, &desired.state).await?);
        Ok(kept)
    }

    /// Deletes the disposable objects among `leftovers`, and updates their list.
    async fn delete_disposable(
        &mut self,
        leftovers: &[BrokerObject],
        inherited: &[BrokerObject],
        desired: &DesiredNamespace,
    ) -> Result<(), BrokerError> {
        let listed = self.disposable.read(self.sync.api).await?;
        let mut disposable: Vec<_> = desired
            .disposable
            .iter()
            .map(|it| self.object(it))
            .collect();
        let protected: Vec<_> = desired.protected.iter().map(|it| self.object(it)).collect();
        // A policy that was set for an earlier MessageQueue does not apply.
        let mut due: Vec<_> = listed.own.iter().collect();
        due.retain(|object| leftovers.contains(object) && !protected.contains(object));
        // An edit of a Queue deletes no messages. A refused Queue may declare the exchange, and so may
        // the missing Queue of an inherited queue.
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
            if !self.delete_with_messages(object).await? {
                disposable.push(object.clone());
            }
        }
        let disposable = Records {
            own: disposable,
            inherited: Vec::new(),
        };
        if disposable != listed {
            self.disposable.write(self.sync.api, &disposable).await?;
        }
        Ok(())
    }

    /// Returns whether the object is gone.
    async fn delete_with_messages(&mut self, object: &BrokerObject) -> Result<bool, BrokerError> {
        let answer = self.sync.call(Method::DELETE, &object.path(), None).await?;
        if answer.status.is_success() {
            self.sync.report.deleted.push(object.to_string());
        }
        Ok(answer.status.is_success() || answer.status == StatusCode::NOT_FOUND)
    }

    fn object(&self, store: &MessageStore) -> BrokerObject {
        let vhost = self.namespace.to_owned();
        match store {
            MessageStore::Queue(name) => BrokerObject::Queue(vhost, name.clone()),
            MessageStore::Exchange(name) => BrokerObject::Exchange(vhost, name.clone()),
        }
    }
}

/// Returns whether `object` is the policy or the dead-letter queue of a queue in `others`.
fn serves_one_of(object: &BrokerObject, others: &[BrokerObject]) -> bool {
    let (vhost, queue) = match object {
        BrokerObject::Policy(vhost, name) => (vhost, Some(name.as_str())),
        BrokerObject::Queue(vhost, name) => (vhost, name.strip_suffix(DEAD_LETTERS_SUFFIX)),
        _ => return false,
    };
    queue.is_some_and(|queue| others.contains(&BrokerObject::Queue(vhost.clone(), queue.into())))
}

/// Names of the virtual hosts that belong to namespaces.
///
/// # Errors
/// The broker does not respond.
pub async fn namespaces(api: &BrokerApi) -> Result<BTreeSet<String>, BrokerError> {
    let path = "/api/vhosts?disable_stats=true&columns=name,tags";
    let answer = api.call(Method::GET, path, None).await?;
    if !answer.status.is_success() {
        return Err(BrokerError::Unavailable(answer.reason()));
    }
    let vhosts = list(answer.body);
    let owned = vhosts.iter().filter(|vhost| owner_uid(vhost).is_some());
    let names = owned.filter_map(|vhost| vhost["name"].as_str());
    // The user chooses the broker's image, and the names become paths of the API server.
    let names = names.filter(|name| is_namespace(name));
    Ok(names.map(ToOwned::to_owned).collect())
}

/// Returns the policies and bindings among `inherited` whose queue is `declared`.
///
/// A Queue lists all settings of its queue. An old policy that it lacks would otherwise go on to expire or drop messages.
fn settings_of_queues(inherited: &[BrokerObject], declared: &[BrokerObject]) -> Vec<BrokerObject> {
    let mut queues = HashSet::new();
    for object in declared {
        // A queue for dead letters is declared by its source. A Queue with its settings may still arrive.
        if let BrokerObject::Queue(_, name) = object
            && !name.ends_with(DEAD_LETTERS_SUFFIX)
        {
            queues.insert(name);
        }
    }
    let mut settings = inherited.to_vec();
    settings.retain(|object| match object {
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

fn owner_uid(vhost: &Value) -> Option<&str> {
    let mut tags = vhost["tags"].as_array()?.iter();
    tags.find_map(|tag| tag.as_str()?.strip_prefix(OWNER_TAG))
}
