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
use crate::declarations::inventory::Inventory;
use crate::declarations::object::BrokerObject;

/// Start of the tag with the UID of the namespace.
pub const OWNER_TAG: &str = "namespace-uid:";

/// Tag with which the broker lets programs repeat the declarations of existing objects.
const PREDECLARED_TAG: &str = "predeclared";

/// The objects that a namespace should have in a broker.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DesiredNamespace {
    /// Users, and objects in the virtual host.
    pub state: DesiredState,
    /// Limits of the virtual host.
    pub limits: VhostLimits,
    /// Declared queues that are deleted with their messages when their Queue is deleted.
    pub disposable: BTreeSet<String>,
    /// Queues whose Queue exists. They never lose messages.
    pub protected: BTreeSet<String>,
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
    /// The queues among them that are deleted with their messages.
    disposable: Inventory,
}

impl<'a> NamespaceSync<'a> {
    /// Prepares a synchronization. It sends no call yet.
    pub fn new(api: &'a BrokerApi, namespace: &'a str, cache: &'a mut SyncCache) -> Self {
        Self {
            sync: Sync {
                api,
                cache,
                now: Instant::now(),
                password_overlap: Duration::ZERO,
                report: SyncReport::default(),
            },
            namespace,
            declared: Inventory::named(format!("warren_namespace_{namespace}")),
            disposable: Inventory::named(format!("warren_disposable_{namespace}")),
        }
    }

    /// Changes and problems of all steps.
    pub fn into_report(self) -> SyncReport {
        self.sync.report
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

    /// Makes the broker match `desired`. The virtual host must be absent or belong to `uid`.
    ///
    /// # Errors
    /// The broker does not respond. The next synchronization continues.
    pub async fn declare(
        &mut self,
        uid: &str,
        desired: &DesiredNamespace,
    ) -> Result<(), BrokerError> {
        if !self.declare_vhost(uid).await? {
            return Ok(());
        }
        let objects = desired.state.objects();
        let needed: HashSet<String> = objects.iter().map(key).collect();
        let owned = self.declared.extend(self.sync.api, objects).await?;
        let (mut kept, leftovers): (Vec<_>, Vec<_>) = owned
            .iter()
            .cloned()
            .partition(|object| needed.contains(&key(object)));
        let (users, leftovers): (Vec<_>, Vec<_>) =
            leftovers.into_iter().partition(BrokerObject::is_user);
        // Revoked access must not wait for other objects.
        kept.extend(self.sync.delete_all(users, &desired.state).await?);
        self.sync
            .declare_limits(self.namespace, &desired.limits)
            .await?;
        for declaration in desired.state.topology() {
            self.sync.declare(&declaration).await?;
        }
        for user in &desired.state.users {
            self.sync.declare_user(user).await?;
        }
        kept.extend(self.delete(leftovers, desired).await?);
        if kept.len() < owned.len() {
            self.declared.write(self.sync.api, &kept).await?;
        }
        self.sync
            .cache
            .objects
            .retain(|key, _| needed.contains(key));
        Ok(())
    }

    /// Deletes the users of the namespace. All other objects stay.
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn revoke(&mut self) -> Result<(), BrokerError> {
        let owned = self.declared.read(self.sync.api).await?;
        let (users, mut kept): (Vec<_>, Vec<_>) =
            owned.into_iter().partition(BrokerObject::is_user);
        if users.is_empty() {
            return Ok(());
        }
        kept.extend(self.sync.delete_all(users, &DesiredState::empty()).await?);
        self.declared.write(self.sync.api, &kept).await
    }

    /// Deletes all objects and the virtual host, except queues whose messages must stay. Returns
    /// whether the virtual host is gone. `protected`: the queues of the Queues that exist now, for
    /// example in a namespace that was restored from a backup.
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn release(&mut self, protected: &BTreeSet<String>) -> Result<bool, BrokerError> {
        let api = self.sync.api;
        self.revoke().await?;
        let owned = self.declared.read(api).await?;
        let nothing = DesiredNamespace {
            state: DesiredState::empty(),
            protected: protected.clone(),
            ..DesiredNamespace::default()
        };
        let kept = self.delete(owned.clone(), &nothing).await?;
        if kept.len() < owned.len() {
            self.declared.write(api, &kept).await?;
        }
        let vhost = vec![BrokerObject::Vhost(self.namespace.to_owned())];
        Ok(kept.is_empty()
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
        let path = format!("{path}?disable_stats=true&columns=tags");
        let answer = self.sync.call(Method::GET, &path, None).await?;
        match answer.status {
            StatusCode::NOT_FOUND => Ok(None),
            status if status.is_success() => Ok(Some(answer.body)),
            _ => Err(BrokerError::Unavailable(answer.reason())),
        }
    }

    /// Deletes objects that are no longer declared, and updates the list of disposable queues.
    /// Returns the objects that stay.
    async fn delete(
        &mut self,
        leftovers: Vec<BrokerObject>,
        desired: &DesiredNamespace,
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        let api = self.sync.api;
        let listed = self.disposable.read(api).await?;
        let mut disposable: Vec<_> = desired.disposable.iter().map(|it| self.queue(it)).collect();
        let protected: Vec<_> = desired.protected.iter().map(|it| self.queue(it)).collect();
        for queue in &listed {
            if protected.contains(queue) || !leftovers.contains(queue) {
                continue;
            }
            if !self.delete_with_messages(queue).await? {
                disposable.push(queue.clone());
            }
        }
        if disposable != listed {
            self.disposable.write(api, &disposable).await?;
        }
        if desired.keeps_topology {
            return Ok(leftovers);
        }
        // Consumers of a queue that stays can still reject its messages.
        let (later, first): (Vec<_>, Vec<_>) = leftovers
            .iter()
            .cloned()
            .partition(|object| serves_one_of(object, &leftovers));
        let mut kept = self.sync.delete_all(first, &desired.state).await?;
        let (needed, unused): (Vec<_>, Vec<_>) = later
            .into_iter()
            .partition(|object| serves_one_of(object, &kept));
        kept.extend(needed);
        kept.extend(self.sync.delete_all(unused, &desired.state).await?);
        Ok(kept)
    }

    /// Returns whether the queue is gone.
    async fn delete_with_messages(&mut self, queue: &BrokerObject) -> Result<bool, BrokerError> {
        let answer = self.sync.call(Method::DELETE, &queue.path(), None).await?;
        if answer.status.is_success() {
            self.sync.report.deleted.push(queue.to_string());
        }
        Ok(answer.status.is_success() || answer.status == StatusCode::NOT_FOUND)
    }

    fn queue(&self, name: &str) -> BrokerObject {
        BrokerObject::Queue(self.namespace.to_owned(), name.to_owned())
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

fn is_namespace(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&name.len()) && name.bytes().all(is_valid)
}

fn owner_uid(vhost: &Value) -> Option<&str> {
    let mut tags = vhost["tags"].as_array()?.iter();
    tags.find_map(|tag| tag.as_str()?.strip_prefix(OWNER_TAG))
}
