//! Creates, updates and deletes broker objects until they match the desired state.
//!
//! [`synchronize`] records the objects in the inventory, declares virtual hosts, topology and users in that order, then deletes
//! leftovers. The broker decides whether an existing object matches, by rejecting changes to immutable properties. [`SyncCache`]
//! fingerprints each declared object, so it is only redeclared after a change.

mod deletion;
mod limits;
pub mod namespace;
mod policies;
mod subscriptions;
mod users;

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use http::{Method, StatusCode};
use serde_json::{Map, Value, json};

use super::desired::{Declaration, DesiredState, DesiredUser, Login};
use super::inventory::{self, Inventory, Records};
use super::object::BrokerObject;
use super::password::{self, Password};
use crate::platform::fingerprint::fingerprint;
pub(crate) use deletion::DELAYED_EXCHANGE;
use warren_client::{Answer, BrokerApi, BrokerError};
use warren_crds::{ObjectProblem, ObjectReason};

/// Delay before retrying a rejected declaration. A missing dependency may exist by then.
const REJECTION_PERIOD: Duration = Duration::from_secs(20);

/// Remedy for an existing queue or exchange that differs from `spec.topology`.
const DIFFERENCE_REMEDY: &str =
    "delete it in the broker so that the operator recreates it, or change the declaration to match";

/// Explanation of an inherited object, with the remedy.
const INHERITED: &str = "not deleted, because only an earlier MessageQueue declared it. Declare it again, or delete it in the broker";

/// Result of a synchronization.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SyncReport {
    /// Users that differ from their declaration.
    pub users: Vec<ObjectProblem>,
    /// Other objects that differ from their declaration.
    pub topology: Vec<ObjectProblem>,
    /// Objects that were created or changed.
    pub written: Vec<String>,
    /// Objects that were deleted.
    pub deleted: Vec<String>,
    /// Undeclared objects that stay, because they were declared only for an earlier MessageQueue.
    pub inherited: Vec<BrokerObject>,
    /// Names of a tenant's queues that stay after their Queue was deleted, because they are still in use.
    pub retained: Vec<String>,
}

/// State carried between syncs to save requests.
#[derive(Default)]
pub struct SyncCache {
    /// Declared objects, by [`key`].
    objects: HashMap<String, DeclaredObject>,
    /// Hashes in the broker, and the passwords that belong to them, by user.
    passwords: HashMap<String, KnownHash>,
}

impl SyncCache {
    /// Makes the next synchronization send all rejected declarations again.
    pub(crate) fn forget_rejections(&mut self) {
        self.objects.retain(|_, object| object.rejection.is_none());
    }
}

/// An object after its last declaration.
struct DeclaredObject {
    /// Fingerprint of the object and the declaration.
    fingerprint: String,
    rejection: Option<Rejection>,
}

struct Rejection {
    reason: String,
    at: Instant,
}

#[derive(PartialEq)]
struct KnownHash {
    hash: String,
    password: Password,
}

/// Makes the objects in the broker match `desired`. `owner` is the UID of the MessageQueue.
///
/// # Errors
/// The broker does not respond. The next synchronization continues.
pub async fn synchronize(
    api: &BrokerApi,
    owner: &str,
    desired: &DesiredState,
    cache: &mut SyncCache,
    now: Instant,
) -> Result<SyncReport, BrokerError> {
    let mut sync = Sync {
        api,
        cache,
        now,
        password_overlap: desired.password_overlap,
        difference_remedy: DIFFERENCE_REMEDY,
        withheld: Vec::new(),
        reads: Mutex::default(),
        report: SyncReport::default(),
    };
    let (listed, too_long): (Vec<_>, Vec<_>) = desired
        .objects()
        .into_iter()
        .partition(inventory::has_room_for);
    let needed: HashSet<String> = listed.iter().map(key).collect();
    let inventory = Inventory::of_message_queue(owner);
    let stored = inventory.extend(api, listed).await?;
    // All other objects need their virtual host.
    for declaration in desired.vhosts() {
        sync.declare(&declaration).await?;
    }
    for vhost in &desired.topology.vhosts {
        if let Some(limits) = &vhost.limits {
            sync.declare_limits(&vhost.name, limits).await?;
        }
    }
    let mut declarations = Vec::new();
    for declaration in desired.topology() {
        if too_long.contains(&declaration.object) {
            let message = "the arguments are too long for the operator to declare: create the object directly in the broker";
            sync.add_problem(
                &declaration.object,
                ObjectReason::SizeLimitExceeded,
                message.to_owned(),
            );
        } else {
            declarations.push(declaration);
        }
    }
    sync.declare_all(&declarations).await?;
    // Users come last, so an application's queues exist by the time it can log in.
    for user in &desired.users {
        sync.declare_user(user).await?;
    }
    let (mut own, leftovers): (Vec<_>, Vec<_>) = stored
        .own
        .iter()
        .cloned()
        .partition(|object| needed.contains(&key(object)));
    own.extend(
        sync.delete_leftovers(leftovers, &stored.inherited, desired)
            .await?,
    );
    // With `deletionPolicy: Retain`, undeclared objects are dropped from the inventory instead of being reported.
    let mut inherited = stored.inherited.clone();
    inherited.retain(|object| desired.deletes(object));
    let inherited = sync.keep_inherited(&inherited).await?;
    for object in &inherited {
        sync.add_problem(object, ObjectReason::Inherited, INHERITED.to_owned());
    }
    let kept = Records { own, inherited };
    if kept.all().count() < stored.all().count() {
        inventory.write(api, &kept).await?;
    }
    sync.cache.objects.retain(|key, _| needed.contains(key));
    Ok(sync.report)
}

struct Sync<'a> {
    api: &'a BrokerApi,
    cache: &'a mut SyncCache,
    now: Instant,
    /// Time for which a replaced password stays valid.
    password_overlap: Duration,
    /// Remedy for an existing queue or exchange that differs from its declaration.
    difference_remedy: &'static str,
    /// Objects that aren't created because their Queue is refused.
    withheld: Vec<BrokerObject>,
    /// The declarations read since the last write, by path. Several checks look at each object, and all tenants of a broker
    /// share one rate limit.
    reads: Mutex<HashMap<String, Option<Value>>>,
    report: SyncReport,
}

impl Sync<'_> {
    /// Declares an object, unless nothing has changed since the last time.
    async fn declare(&mut self, declaration: &Declaration) -> Result<(), BrokerError> {
        let query = match declaration.object {
            // Reject misspelt arguments, which would go unnoticed and can't be fixed once the queue or exchange exists.
            BrokerObject::Queue(..) | BrokerObject::Exchange(..) | BrokerObject::Binding { .. } => {
                "?strict=true"
            }
            _ => "",
        };
        self.declare_with(declaration, query).await
    }

    /// Like [`Self::declare`], with a query for the request that writes the object.
    async fn declare_with(
        &mut self,
        declaration: &Declaration,
        query: &str,
    ) -> Result<(), BrokerError> {
        let Declaration { object, body } = declaration;
        let found = self.read(object).await?;
        if found.is_some() && body.as_object().is_some_and(Map::is_empty) {
            return Ok(());
        }
        let fingerprint = fingerprint_of(found.as_ref(), body);
        if let Some(known) = self.cache.objects.get(&key(object))
            && known.fingerprint == fingerprint
        {
            match &known.rejection {
                None => return Ok(()),
                Some(rejection) if self.now.duration_since(rejection.at) < REJECTION_PERIOD => {
                    let reason = rejection.reason.clone();
                    self.add_rejection(object, found.is_some(), reason);
                    return Ok(());
                }
                Some(_) => {}
            }
        }
        let method = match object {
            BrokerObject::Binding { .. } => Method::POST,
            _ => Method::PUT,
        };
        let request = request_body(declaration, found.as_ref());
        let path = format!("{}{query}", object.path());
        let answer = self.call(method, &path, Some(&request)).await?;
        let declared = if answer.status.is_success() {
            let current = self.read(object).await?;
            if current != found {
                self.report.written.push(object.to_string());
            }
            DeclaredObject {
                fingerprint: fingerprint_of(current.as_ref(), body),
                rejection: None,
            }
        } else {
            let reason = answer.reason();
            self.add_rejection(object, found.is_some(), reason.clone());
            DeclaredObject {
                fingerprint,
                rejection: Some(Rejection {
                    reason,
                    at: self.now,
                }),
            }
        };
        self.cache.objects.insert(key(object), declared);
        Ok(())
    }

    /// Returns whether the broker would refuse to create a queue or exchange, which is then reported. Creates nothing.
    async fn is_invalid(&mut self, declaration: &Declaration) -> Result<bool, BrokerError> {
        let Declaration { object, body } = declaration;
        let path = format!("{}?strict=true&dry-run=true", object.path());
        let answer = self.call(Method::PUT, &path, Some(body)).await?;
        if !answer.status.is_success() {
            self.add_rejection(object, false, answer.reason());
        }
        Ok(!answer.status.is_success())
    }

    /// Returns whether the broker refuses a declaration, which is then reported. Creates nothing.
    async fn refuses(&mut self, declaration: &Declaration) -> Result<bool, BrokerError> {
        let object = &declaration.object;
        let Some(found) = self.read(object).await? else {
            return self.is_invalid(declaration).await;
        };
        if self.was_accepted(declaration, &found) {
            return Ok(false);
        }
        self.declare(declaration).await?;
        Ok(self.has_problem(object))
    }

    /// Returns whether the broker accepted this declaration earlier, and the object hasn't changed since.
    fn was_accepted(&self, declaration: &Declaration, found: &Value) -> bool {
        let Some(known) = self.cache.objects.get(&key(&declaration.object)) else {
            return false;
        };
        known.rejection.is_none()
            && known.fingerprint == fingerprint_of(Some(found), &declaration.body)
    }

    /// Reads the fields of an object that a declaration determines. Returns `None` if the object
    /// does not exist.
    async fn read(&self, object: &BrokerObject) -> Result<Option<Value>, BrokerError> {
        let path = format!("{}?columns={}", object.path(), object.fields());
        let Some(found) = self.get_once(path).await? else {
            return Ok(None);
        };
        let BrokerObject::Binding { key, arguments, .. } = object else {
            return Ok(Some(found));
        };
        let arguments = json!(arguments);
        for binding in list(found) {
            if binding["routing_key"] == **key && binding["arguments"] == arguments {
                return Ok(Some(binding));
            }
        }
        Ok(None)
    }

    /// Like [`Self::get`], but reuses the response until the next write. Not for message counts, which clients change.
    async fn get_once(&self, path: String) -> Result<Option<Value>, BrokerError> {
        if let Some(found) = self.reads().get(&path) {
            return Ok(found.clone());
        }
        let found = self.get(&path).await?;
        self.reads().insert(path, found.clone());
        Ok(found)
    }

    fn reads(&self) -> MutexGuard<'_, HashMap<String, Option<Value>>> {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads `path`. Returns `None` if the object does not exist.
    async fn get(&self, path: &str) -> Result<Option<Value>, BrokerError> {
        let answer = self.call(Method::GET, path, None).await?;
        match answer.status {
            StatusCode::NOT_FOUND => Ok(None),
            status if status.is_success() => Ok(Some(answer.body)),
            _ => Err(BrokerError::Unavailable(answer.reason())),
        }
    }

    /// Sends a request, turning transient failures such as overload into errors.
    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Answer, BrokerError> {
        if method != Method::GET && !path.contains("dry-run=true") {
            self.reads().clear();
        }
        let answer = self.api.call(method, path, body).await?;
        if answer.is_temporary_failure() {
            Err(BrokerError::Unavailable(answer.reason()))
        } else {
            Ok(answer)
        }
    }

    /// Reports a declaration that the broker has rejected with `reason`.
    fn add_rejection(&mut self, object: &BrokerObject, exists: bool, reason: String) {
        match object {
            BrokerObject::Queue(..) | BrokerObject::Exchange(..) if exists => {
                let remedy = self.difference_remedy;
                let message =
                    format!("{reason}. An existing queue or exchange cannot be changed: {remedy}");
                self.add_problem(object, ObjectReason::ArgumentsDiffer, message);
            }
            _ => self.add_problem(object, ObjectReason::Refused, reason),
        }
    }

    fn add_problem(&mut self, object: &BrokerObject, reason: ObjectReason, message: String) {
        let problem = ObjectProblem {
            object: object.to_string(),
            reason,
            message,
        };
        if object.is_user() {
            self.report.users.push(problem);
        } else if !self.report.topology.contains(&problem) {
            self.report.topology.push(problem);
        }
    }
}

/// Returns the body of the request that declares an object. `found`: its present fields.
fn request_body(declaration: &Declaration, found: Option<&Value>) -> Value {
    let mut body = declaration.body.clone();
    // The broker resets each field of a virtual host that the request omits.
    if let (BrokerObject::Vhost(_), Some(Value::Object(found)), Value::Object(body)) =
        (&declaration.object, found, &mut body)
    {
        for (name, value) in found {
            body.entry(name).or_insert_with(|| value.clone());
        }
    }
    body
}

pub(super) fn key(object: &BrokerObject) -> String {
    json!(object).to_string()
}

fn fingerprint_of(found: Option<&Value>, body: &Value) -> String {
    fingerprint([json!(found).to_string().as_str(), body.to_string().as_str()])
}

fn list(value: Value) -> Vec<Value> {
    match value {
        Value::Array(list) => list,
        _ => Vec::new(),
    }
}
