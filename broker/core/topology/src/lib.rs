//! The broker's metadata: virtual hosts, exchanges, queues, bindings, users and policies.
//!
//! A single task handles all requests in order. It validates each one with [`Topology::prepare`],
//! logs the resulting changes for which [`Change::is_logged`] is true, and then passes every
//! [`Change`] to [`Topology::apply`]. Replaying the log applies the same changes again.
//!
//! All data lives in persistent maps, so [`Topology::clone`] gives a cheap, immutable snapshot. The
//! task publishes one after each change, and connections use it to route messages
//! ([`Vhost::route`]) without locking. They cache routes until [`Topology::version`] changes.
//!
//! Messages and consumers are not part of the topology. All permission checks are in
//! `access_control`.

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod limits;

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync, VectorSync};
use warren_amqp::table::TableBuilder;
use warren_model::queue_settings::QueueKind;
use warren_model::{ConnectionId, QueueId, ShardId};

use crate::limits::{CONSUMER_TIMEOUT_MILLIS, TopologyLimits};

// Requests and their validation.
mod administration;
mod bind;
mod dead_letter_routes;
mod memory;
mod names;
mod predeclared;
mod prepare;
mod replace;
mod request;

// Stored objects and their log format.
mod administration_change;
mod change;
mod migration;
mod records;
mod shovel;
mod snapshot;
mod vhost;

// Arguments and policies, which determine a queue's settings.
mod arguments;
mod effective_settings;
mod policy;
mod policy_keys;
mod queue_arguments;
mod queue_type;

// Routing.
mod binding;
mod exchange;
mod federation;
mod hash_exchange;
mod header_index;
mod headers;
mod routes;
mod subscriptions;
mod topic;
mod topic_tail;

// Users and their permissions.
mod access_control;
mod permission_records;
mod scope_pattern;
mod token;
mod users;

// Patterns and maps of names.
mod pattern;
mod queue_selector;
mod trie;

#[cfg(test)]
mod tests;

pub use access_control::{Identity, OpenConnections, Resource, Verb};
pub use administration::{Administration, PolicyDeclaration};
pub use administration_change::AdministrationChange;
pub use arguments::equivalence::is_inequivalent_declaration;
pub use arguments::exchange::EXCHANGE_ARGUMENTS;
pub use change::kind::QUARANTINE as QUARANTINE_KIND;
pub use change::{Change, ChangeError};
pub use migration::{MigrationRecord, MigrationStage, QUARANTINE_PREFIX};
pub use pattern::{Pattern, PatternError};
pub use permission_records::{Permission, PermissionsRecord, TopicPermissionsRecord};
pub use policy::{ApplyTo, EffectivePolicy, Policy};
pub use policy_keys::{is_ignored_policy_key, policy_key_applies};
pub use queue_arguments::{is_queue_argument, queue_arguments_page};
pub use queue_selector::{QueueNames, QueueSelector};
pub use queue_type::QueueType;
pub use records::{
    BindingRecord, Destination, ExchangeKind, ExchangeRecord, QueueRecord, VhostLimits, VhostRecord,
};
pub use replace::REPLACED;
pub use request::{
    Action, Bind, ExchangeDeclaration, Outcome, Prepared, QueueDeclaration, Request,
};
pub use routes::{Envelope, Logging, Route, RouteError, Routes, SubscriberCopies};
pub use scope_pattern::ScopePattern;
pub use shovel::{SecretJson, Shovel};
pub use subscriptions::{SOURCE_VHOST, SUBSCRIBERS};
pub use token::{TokenIdentity, TooManyScopes};
pub use users::{HashingAlgorithm, PasswordHash, PreviousPassword, UserLimits, UserRecord};
pub use vhost::Vhost;

use binding::{Binding, BindingTarget};
use trie::Trie;
use users::Users;
use vhost::route_to;

/// Name of the default virtual host.
pub const DEFAULT_VHOST: &str = "/";

/// First id for queues that aren't logged. They don't survive a restart, so numbering restarts
/// here. After 2³¹ queues it wraps around and reuses free ids.
const FIRST_UNLOGGED_ID: u32 = 1 << 31;

/// Delivery mode of persistent messages (AMQP 0-9-1, `basic.delivery-mode`).
pub const PERSISTENT: u8 = 2;

/// The topology of a node.
#[derive(Debug, Clone)]
pub struct Topology {
    version: u64,
    limits: TopologyLimits,
    vhosts: RedBlackTreeMapSync<Arc<str>, Vhost>,
    users: Users,
    queues: Trie<QueueId, Arc<QueueRecord>>,
    exclusive: RedBlackTreeMapSync<ConnectionId, RedBlackTreeSetSync<QueueId>>,
    /// Queues whose deliveries are paused.
    paused: Arc<RedBlackTreeSetSync<QueueId>>,
    /// JSON values by name.
    global_parameters: RedBlackTreeMapSync<Arc<str>, Arc<str>>,
    migration: Option<Arc<MigrationRecord>>,
    /// Number of queues in each shard, starting with shard 1.
    loads: VectorSync<u32>,
    next_logged_id: u32,
    next_unlogged_id: u32,
    /// Estimated memory of exchanges, queues and bindings in bytes.
    memory_bytes: u64,
    logs_all_messages: bool,
    /// See [`Self::with_consumer_timeout`].
    consumer_timeout: Option<u64>,
    /// See [`Self::with_default_queue_type`].
    default_queue_type: QueueType,
}

impl Topology {
    /// Makes logged queues log every message, regardless of delivery mode. Otherwise a cluster
    /// would lose confirmed transient messages on every leader change.
    #[must_use]
    pub fn with_all_messages_logged(self) -> Self {
        Self {
            logs_all_messages: true,
            ..self
        }
    }

    /// Sets the default consumer timeout for quorum queues in milliseconds, or `None` for no
    /// timeout. Arguments and policies override it. This is node configuration, so it is neither
    /// logged nor included in snapshots.
    #[must_use]
    pub fn with_consumer_timeout(self, consumer_timeout: Option<u64>) -> Self {
        Self {
            consumer_timeout,
            ..self
        }
    }

    /// Sets the default queue type for virtual hosts that don't set their own. This is node
    /// configuration, so it is neither logged nor included in snapshots.
    #[must_use]
    pub fn with_default_queue_type(self, default_queue_type: QueueType) -> Self {
        Self {
            default_queue_type,
            ..self
        }
    }

    /// Returns the default queue type for virtual hosts that don't set their own.
    pub fn default_queue_type(&self) -> QueueType {
        self.default_queue_type
    }

    /// Returns the type given to queues declared in `vhost` without an explicit one.
    pub fn default_queue_type_of(&self, vhost: &Vhost) -> QueueType {
        let own = vhost.record().default_queue_type.as_deref();
        own.and_then(QueueType::from_name)
            .unwrap_or(self.default_queue_type)
    }

    /// Returns whether a logged queue logs messages with this delivery mode.
    pub fn logs_delivery_mode(&self, mode: Option<u8>) -> bool {
        self.logs_all_messages || mode == Some(PERSISTENT)
    }

    /// Changes the limits for future requests. Existing objects are kept.
    pub fn set_limits(&mut self, limits: TopologyLimits) {
        self.limits = limits;
    }

    /// Creates the topology of a fresh node: just the virtual host `/` and its predeclared
    /// exchanges. New queues are spread over shards 1 to `shards`.
    pub fn new(shards: core::num::NonZeroU16, limits: TopologyLimits) -> Self {
        let vhost = Arc::new(VhostRecord::default_vhost());
        let vhost = Vhost::new(vhost);
        let memory_bytes = vhost.memory_bytes();
        let vhosts = RedBlackTreeMapSync::new_sync().insert(Arc::clone(vhost.name()), vhost);
        Self {
            version: 0,
            limits,
            vhosts,
            users: Users::new(),
            queues: Trie::new(),
            exclusive: RedBlackTreeMapSync::new_sync(),
            paused: Arc::new(RedBlackTreeSetSync::new_sync()),
            global_parameters: RedBlackTreeMapSync::new_sync(),
            migration: None,
            loads: (0..shards.get()).map(|_| 0).collect(),
            next_logged_id: 1,
            next_unlogged_id: FIRST_UNLOGGED_ID,
            memory_bytes,
            logs_all_messages: false,
            consumer_timeout: Some(CONSUMER_TIMEOUT_MILLIS),
            default_queue_type: QueueType::Classic,
        }
    }

    /// Returns the estimated memory of exchanges, queues and bindings in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Version of the topology, which increases with each change. Two clones with the same version
    /// are equal.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns a virtual host by name.
    pub fn vhost(&self, name: &str) -> Option<&Vhost> {
        self.vhosts.get(name)
    }

    /// Returns all virtual hosts, sorted by name.
    pub fn vhosts(&self) -> impl Iterator<Item = &Vhost> {
        self.vhosts.values()
    }

    /// Returns a user by name. The built-in user from the configuration is not included.
    pub fn user(&self, name: &str) -> Option<&Arc<UserRecord>> {
        self.users.get(name).map(|user| &user.record)
    }

    /// Returns true if a user was ever created or deleted, even if there is none now. The broker
    /// then creates no default user.
    pub fn has_had_users(&self) -> bool {
        self.users.has_had_any
    }

    /// Returns all users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = &Arc<UserRecord>> {
        self.users.iter().map(|user| &user.record)
    }

    /// Returns all permissions, sorted by user and virtual host.
    pub fn permissions(&self) -> impl Iterator<Item = &Arc<PermissionsRecord>> {
        self.users.iter().flat_map(|user| user.permissions.values())
    }

    /// Returns all topic permissions, sorted by user, virtual host and exchange.
    pub fn topic_permissions(&self) -> impl Iterator<Item = &Arc<TopicPermissionsRecord>> {
        self.users.iter().flat_map(|user| user.topics.values())
    }

    /// Returns a queue by virtual host and name.
    pub fn queue(&self, vhost: &str, name: &str) -> Option<&Arc<QueueRecord>> {
        self.vhost(vhost)?.queue(name)
    }

    /// Returns a queue by id.
    pub fn queue_by_id(&self, id: QueueId) -> Option<&Arc<QueueRecord>> {
        self.queues.get(&id)
    }

    /// Returns the queues of all virtual hosts, in no particular order.
    pub fn queues(&self) -> impl Iterator<Item = &Arc<QueueRecord>> {
        self.queues.values()
    }

    /// Returns true if deliveries from the queue are paused.
    pub fn is_paused(&self, queue: QueueId) -> bool {
        self.paused.contains(&queue)
    }

    /// Returns the names and JSON values of all global parameters.
    pub fn global_parameters(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<str>)> {
        self.global_parameters.iter()
    }

    /// Applies a change. Does nothing if an object it needs is missing, or if the object it creates
    /// already exists.
    pub fn apply(&mut self, change: &Change) {
        self.version += 1;
        match change {
            Change::CreateExchange(record) => self.change_vhost(&record.vhost, |vhost| {
                vhost.insert_exchange(Arc::clone(record));
            }),
            Change::DeleteExchange { vhost, name, .. } => self.change_vhost(vhost, |vhost| {
                vhost.remove_exchange(name);
            }),
            Change::CreateQueue(record) => self.create_queue(record),
            Change::DeleteQueue { id, .. } => self.delete_queue(*id),
            Change::RenameQueue { id, name } => self.rename_queue(*id, name),
            Change::Bind(record) => {
                if let Some(binding) = self.resolve(record) {
                    self.change_vhost(&record.vhost, |vhost| vhost.insert_binding(binding));
                }
            }
            Change::Unbind(record) => {
                if let Some(binding) = self.resolve(record) {
                    self.change_vhost(&record.vhost, |vhost| vhost.remove_binding(&binding));
                }
            }
            Change::QueueIds { next } => self.next_logged_id = self.next_logged_id.max(*next),
            Change::PauseQueue { id, paused, .. } => {
                if *paused && self.queue_by_id(*id).is_some() {
                    Arc::make_mut(&mut self.paused).insert_mut(*id);
                } else {
                    self.resume(*id);
                }
            }
            Change::Administration(change) => self.apply_administration(change),
        }
    }

    /// Recreates a queue whose declaration was lost, as `recovered-<id>` in the virtual host `/`.
    /// Also recreates that virtual host if it was deleted.
    pub fn restore_queue(&mut self, id: QueueId, shard: ShardId, kind: QueueKind) {
        if self.vhost(DEFAULT_VHOST).is_none() {
            let vhost = Arc::new(VhostRecord::default_vhost());
            self.apply_administration(&AdministrationChange::PutVhost(vhost));
        }
        let queue_type = match kind {
            QueueKind::Classic | QueueKind::Delayed => QueueType::Classic,
            QueueKind::Quorum => QueueType::Quorum,
            QueueKind::Stream => QueueType::Stream,
        };
        let arguments = TableBuilder::build(|table| {
            table.put(QueueType::ARGUMENT, queue_type.name());
        });
        self.create_queue(&Arc::new(QueueRecord {
            id,
            shard,
            vhost: Arc::from(DEFAULT_VHOST),
            name: Arc::from(format!("recovered-{}", id.0)),
            durable: true,
            auto_delete: false,
            exclusive_owner: None,
            arguments: arguments.into(),
        }));
    }

    fn apply_administration(&mut self, change: &AdministrationChange) {
        match change {
            AdministrationChange::PutVhost(record) => match self.vhosts.get_mut(&record.name) {
                Some(vhost) => vhost.set_record(Arc::clone(record)),
                None => {
                    let vhost = Vhost::new(Arc::clone(record));
                    self.memory_bytes += vhost.memory_bytes();
                    self.vhosts.insert_mut(Arc::clone(&record.name), vhost);
                }
            },
            AdministrationChange::DeleteVhost { name } => self.remove_vhost(name),
            AdministrationChange::PutUser(record) => self.users.put(record),
            AdministrationChange::DeleteUser { name } => self.users.delete(name),
            AdministrationChange::PutPermissions(record) => self.users.put_permissions(record),
            AdministrationChange::DeletePermissions { user, vhost } => {
                self.users.delete_permissions(user, vhost)
            }
            AdministrationChange::PutTopicPermissions(record) => {
                self.users.put_topic_permissions(record)
            }
            AdministrationChange::DeleteTopicPermissions {
                user,
                vhost,
                exchange,
            } => {
                self.users.delete_topic_permissions(user, vhost, exchange);
            }
            AdministrationChange::PutPolicy(policy) => {
                self.change_vhost(&policy.vhost, |vhost| vhost.policies.put(policy));
            }
            AdministrationChange::DeletePolicy {
                vhost,
                name,
                operator,
            } => {
                self.change_vhost(vhost, |vhost| vhost.policies.delete(*operator, name));
            }
            AdministrationChange::PutShovel(shovel) => {
                self.change_vhost(&shovel.vhost, |vhost| vhost.put_shovel(shovel));
            }
            AdministrationChange::DeleteShovel { vhost, name } => {
                self.change_vhost(vhost, |vhost| vhost.delete_shovel(name));
            }
            AdministrationChange::SetMigration(record) => self.migration.clone_from(record),
            AdministrationChange::PutGlobalParameter { name, value } => {
                self.global_parameters
                    .insert_mut(Arc::clone(name), Arc::clone(value));
            }
            AdministrationChange::DeleteGlobalParameter { name } => {
                self.global_parameters.remove_mut(name);
            }
        }
    }

    fn remove_vhost(&mut self, name: &Arc<str>) {
        let ids: Vec<_> = self
            .vhost(name)
            .into_iter()
            .flat_map(Vhost::queues)
            .map(|queue| queue.id)
            .collect();
        ids.into_iter().for_each(|id| self.delete_queue(id));
        self.memory_bytes -= self.vhost(name).map_or(0, Vhost::memory_bytes);
        self.vhosts.remove_mut(name);
        self.users.delete_vhost_permissions(name);
    }

    fn change_vhost(&mut self, name: &str, change: impl FnOnce(&mut Vhost)) {
        if let Some(vhost) = self.vhosts.get_mut(name) {
            let before = vhost.memory_bytes();
            change(vhost);
            self.memory_bytes += vhost.memory_bytes();
            self.memory_bytes -= before;
        }
    }

    fn create_queue(&mut self, record: &Arc<QueueRecord>) {
        let Some(vhost) = self.vhost(&record.vhost) else {
            return;
        };
        if vhost.queue(&record.name).is_some() || self.queue_by_id(record.id).is_some() {
            return;
        }
        let mut record = Arc::clone(record);
        if !Arc::ptr_eq(&record.vhost, vhost.name()) {
            // A record from the log has its own copy of the virtual host's name. Share the name to
            // save memory.
            Arc::make_mut(&mut record).vhost = Arc::clone(vhost.name());
        }
        self.queues.insert(record.id, Arc::clone(&record));
        self.change_vhost(&record.vhost, |vhost| {
            vhost.insert_queue(Arc::clone(&record))
        });
        if let Some(owner) = record.exclusive_owner {
            let queues = self
                .exclusive
                .get(&owner)
                .cloned()
                .unwrap_or_else(RedBlackTreeSetSync::new_sync);
            self.exclusive.insert_mut(owner, queues.insert(record.id));
        }
        if let Some(load) = self.load_mut(record.shard) {
            *load += 1;
        }
        if record.is_logged() {
            self.next_logged_id = self.next_logged_id.max(record.id.0.saturating_add(1));
        } else {
            self.next_unlogged_id = record.id.0.checked_add(1).unwrap_or(FIRST_UNLOGGED_ID);
        }
    }

    fn resume(&mut self, id: QueueId) {
        if self.is_paused(id) {
            Arc::make_mut(&mut self.paused).remove_mut(&id);
        }
    }

    fn delete_queue(&mut self, id: QueueId) {
        let Some(record) = self.queue_by_id(id).map(Arc::clone) else {
            return;
        };
        self.queues.remove(&id);
        self.resume(id);
        self.change_vhost(&record.vhost, |vhost| vhost.remove_queue(&record));
        if let Some(owner) = record.exclusive_owner
            && let Some(queues) = self.exclusive.get_mut(&owner)
        {
            queues.remove_mut(&id);
            if queues.is_empty() {
                self.exclusive.remove_mut(&owner);
            }
        }
        if let Some(load) = self.load_mut(record.shard) {
            *load -= 1;
        }
    }

    /// Returns the number of queues in a shard, or `None` for a shard that no longer gets queues.
    fn load_mut(&mut self, shard: ShardId) -> Option<&mut u32> {
        self.loads.get_mut(usize::from(shard.0).checked_sub(1)?)
    }

    /// Resolves a record to a binding that shares the existing name allocations. Returns `None` if
    /// the source or destination doesn't exist.
    fn resolve(&self, record: &BindingRecord) -> Option<Binding> {
        let vhost = self.vhost(&record.vhost)?;
        let source = Arc::clone(&vhost.exchange(&record.source)?.name);
        let target = match &record.destination {
            Destination::Queue(id) => BindingTarget::Queue(route_to(self.queue_by_id(*id)?)),
            Destination::Exchange(name) => {
                BindingTarget::Exchange(Arc::clone(&vhost.exchange(name)?.name))
            }
        };
        Some(Binding::new(
            target,
            source,
            Arc::clone(&record.routing_key),
            record.arguments.clone(),
            record.logged,
        ))
    }

    fn exclusive_queues(
        &self,
        connection: ConnectionId,
    ) -> impl Iterator<Item = &Arc<QueueRecord>> {
        self.exclusive
            .get(&connection)
            .into_iter()
            .flat_map(RedBlackTreeSetSync::iter)
            .filter_map(|id| self.queue_by_id(*id))
    }

    /// Returns an unused queue id, or `None` if all ids for logged queues are used.
    fn free_queue_id(&self, logged: bool) -> Option<QueueId> {
        if logged {
            return (self.next_logged_id < FIRST_UNLOGGED_ID)
                .then_some(QueueId(self.next_logged_id));
        }
        let mut id = QueueId(self.next_unlogged_id);
        while self.queues.get(&id).is_some() {
            id = QueueId(id.0.checked_add(1).unwrap_or(FIRST_UNLOGGED_ID));
        }
        Some(id)
    }

    /// Returns the shard with the fewest queues, preferring the lowest id on a tie.
    fn least_loaded_shard(&self) -> ShardId {
        (1..=u16::MAX)
            .zip(self.loads.iter())
            .min_by_key(|(_, load)| **load)
            .map_or(ShardId(1), |(shard, _)| ShardId(shard))
    }
}
