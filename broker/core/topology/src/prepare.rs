//! Validates requests and turns them into changes. Reply codes and texts match RabbitMQ 4.3.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_amqp::{ReplyCode, Table};
use warren_model::{ConnectionId, Exception, QueueId, ShardId};

use super::Topology;
use super::access_control::{Identity, Resource, Verb};
use super::arguments::{self, precondition};
use super::binding::BindingTarget;
use super::change::Change;
use super::exchange::Exchange;
use super::names::{self, Entity};
use super::queue_type::QueueType;
use super::records::{DELAYED_QUEUE_PREFIX, DELAYED_TYPE, ExchangeRecord, QueueRecord};
use super::request::{Action, ExchangeDeclaration, Outcome, Prepared, QueueDeclaration, Request};
use super::vhost::{Vhost, route_to};
use crate::limits;

impl Topology {
    /// Validates a request and returns the changes it requires. Nothing is modified until they are
    /// passed to [`Topology::apply`].
    ///
    /// # Errors
    /// Returns RabbitMQ's reply code and text. Unsupported arguments cause 540, which closes only
    /// the channel.
    pub fn prepare(&self, request: &Request) -> Result<Prepared, Exception> {
        if let Some(prepared) = self.repeated_declaration(request) {
            self.check_repeated_type(request)?;
            self.check_repeated_dead_letters(request, &prepared.outcome)?;
            return Ok(prepared);
        }
        match &request.action {
            Action::DeclareExchange(declaration) if declaration.passive => {
                self.find_exchange(self.vhost_of(request)?, request, declaration)
            }
            Action::DeclareExchange(declaration) => {
                self.declare_exchange(self.vhost_of(request)?, request, declaration)
            }
            Action::DeleteExchange { name, if_unused } => {
                self.delete_exchange(self.vhost_of(request)?, request, name, *if_unused)
            }
            Action::DeclareQueue(declaration) if declaration.passive => {
                self.find_queue(self.vhost_of(request)?, request, declaration)
            }
            Action::DeclareQueue(declaration) => {
                self.declare_queue(self.vhost_of(request)?, request, declaration)
            }
            Action::ReplaceQueue(declaration) => {
                self.replace_queue(self.vhost_of(request)?, request, declaration)
            }
            Action::BindExchange(bind) => {
                self.bind(self.vhost_of(request)?, request, Entity::Exchange, bind)
            }
            Action::BindQueue(bind) => {
                self.bind(self.vhost_of(request)?, request, Entity::Queue, bind)
            }
            Action::UnbindExchange(bind) => {
                self.unbind(self.vhost_of(request)?, request, Entity::Exchange, bind)
            }
            Action::UnbindQueue(bind) => {
                self.unbind(self.vhost_of(request)?, request, Entity::Queue, bind)
            }
            Action::Administer(asked) => self.administer(request, asked),
            Action::ReleaseConnection => Ok(self.release(request.connection)),
        }
    }

    /// Returns the queue for `basic.consume`, `basic.get` or `queue.purge`.
    ///
    /// # Errors
    /// 403 without permission and for the internal queue of a delayed exchange, 404 if the queue
    /// does not exist, 405 if another connection owns it.
    pub fn accessible_queue(
        &self,
        identity: &Identity,
        vhost: &str,
        name: &str,
        connection: ConnectionId,
        verb: Verb,
    ) -> Result<Arc<QueueRecord>, Exception> {
        self.check(identity, verb, Resource::Queue, vhost, name)?;
        let vhost = self.require_vhost(vhost)?;
        let queue = vhost
            .queue(name)
            .ok_or_else(|| not_found(Entity::Queue, name, vhost))?;
        check_owner(queue, connection)?;
        // The internal queue of a delayed exchange may be purged, to delete messages before they are due.
        if verb != Verb::Purge {
            reject_delayed_queue(Entity::Queue, name, vhost)?;
        }
        Ok(Arc::clone(queue))
    }

    /// Validates `queue.delete` and returns the queue, or `None` if it doesn't exist. Once the
    /// shard has deleted the messages, call [`Topology::prepare_removal`] to get the changes.
    ///
    /// # Errors
    /// 403 without permission and for the internal queue of a delayed exchange, 405 if another
    /// connection owns the queue.
    pub fn prepare_delete_queue(
        &self,
        identity: &Identity,
        vhost: &str,
        name: &str,
        connection: ConnectionId,
    ) -> Result<Option<Arc<QueueRecord>>, Exception> {
        let name = names::without_line_breaks(name);
        self.check(identity, Verb::Delete, Resource::Queue, vhost, &name)?;
        let vhost = self.require_vhost(vhost)?;
        let Some(queue) = vhost.queue(&name) else {
            return Ok(None);
        };
        check_owner(queue, connection)?;
        reject_delayed_queue(Entity::Queue, &name, vhost)?;
        Ok(Some(Arc::clone(queue)))
    }

    /// Returns the changes that delete a queue, along with any auto-delete exchanges left without
    /// bindings. Empty if the queue doesn't exist.
    pub fn prepare_removal(&self, id: QueueId) -> Vec<Change> {
        self.queue_by_id(id)
            .map_or_else(Vec::new, |queue| self.with_auto_deletes([delete_of(queue)]))
    }

    /// Returns the virtual host of a request.
    pub(super) fn vhost_of(&self, request: &Request) -> Result<&Vhost, Exception> {
        self.require_vhost(&request.vhost)
    }

    pub(super) fn require_vhost(&self, name: &str) -> Result<&Vhost, Exception> {
        self.vhost(name).ok_or_else(|| {
            Exception::connection(ReplyCode::NotAllowed, format!("vhost {name} not found"))
        })
    }

    fn release(&self, connection: ConnectionId) -> Prepared {
        let (queues, is_last) = first_to_delete(self.exclusive_queues(connection));
        let changes = self.with_auto_deletes(queues.iter().map(|queue| delete_of(queue)));
        Prepared {
            changes,
            outcome: if is_last {
                Outcome::Released(queues)
            } else {
                Outcome::PartlyReleased(queues)
            },
        }
    }

    pub(super) fn require(
        &self,
        request: &Request,
        verb: Verb,
        resource: Resource,
        name: &str,
    ) -> Result<(), Exception> {
        self.check(&request.identity, verb, resource, &request.vhost, name)
    }

    /// Checks the permissions for the dead-letter or alternate exchange of a new resource.
    pub(super) fn require_rerouting(
        &self,
        request: &Request,
        resource: Resource,
        name: &str,
        to: Option<&str>,
    ) -> Result<(), Exception> {
        let Some(to) = to else {
            return Ok(());
        };
        self.require(request, Verb::RerouteFrom, resource, name)?;
        self.require(request, Verb::RerouteTo, Resource::Exchange, to)
    }

    fn find_exchange(
        &self,
        vhost: &Vhost,
        request: &Request,
        declaration: &ExchangeDeclaration,
    ) -> Result<Prepared, Exception> {
        let name = names::without_line_breaks(&declaration.name);
        reject_default_exchange(&name)?;
        self.require(request, Verb::Find, Resource::Exchange, &name)?;
        vhost
            .exchange(&name)
            .ok_or_else(|| not_found(Entity::Exchange, &name, vhost))?;
        Ok(done())
    }

    fn find_queue(
        &self,
        vhost: &Vhost,
        request: &Request,
        declaration: &QueueDeclaration,
    ) -> Result<Prepared, Exception> {
        let name = names::without_line_breaks(&declaration.name);
        self.require(request, Verb::Find, Resource::Queue, &name)?;
        let queue = vhost
            .queue(&name)
            .ok_or_else(|| not_found(Entity::Queue, &name, vhost))?;
        check_owner(queue, request.connection)?;
        Ok(Prepared {
            changes: Vec::new(),
            outcome: Outcome::Queue(Arc::clone(queue)),
        })
    }

    fn declare_exchange(
        &self,
        vhost: &Vhost,
        request: &Request,
        declaration: &ExchangeDeclaration,
    ) -> Result<Prepared, Exception> {
        let kind = arguments::exchange::kind_of(&declaration.kind, &declaration.arguments)?;
        let name = names::without_line_breaks(&declaration.name);
        reject_default_exchange(&name)?;
        self.require(request, Verb::Declare, Resource::Exchange, &name)?;
        if let Some(current) = vhost.exchange(&name) {
            check_same_exchange(current, declaration)?;
            return Ok(done());
        }
        names::check(Entity::Exchange, &name)?;
        let named = arguments::exchange_named(&name, vhost.name());
        arguments::exchange::check(&named, kind, &declaration.arguments)?;
        let alternate = string_argument(&declaration.arguments, "alternate-exchange");
        self.require_rerouting(request, Resource::Exchange, &name, alternate)?;
        if vhost.exchange_count() >= self.limits.exchanges {
            let limit = self.limits.exchanges;
            return Err(precondition(format!(
                "cannot declare {named}: exchange limit of {limit} is reached"
            )));
        }
        let record = ExchangeRecord {
            vhost: Arc::clone(vhost.name()),
            name,
            kind,
            delayed: declaration.kind == DELAYED_TYPE,
            durable: declaration.durable,
            auto_delete: declaration.auto_delete,
            internal: declaration.internal,
            arguments: declaration.arguments.clone(),
        };
        self.check_memory(vhost, &named, record.memory_bytes())?;
        let mut changes = vec![];
        if let Some(store) = record.delayed_queue_name() {
            changes.push(Change::CreateQueue(Arc::new(
                self.new_delayed_queue(vhost, store)?,
            )));
        }
        changes.push(Change::CreateExchange(Arc::new(record)));
        Ok(Prepared {
            changes,
            outcome: Outcome::Done,
        })
    }

    /// Creates the record of the internal queue of a delayed exchange. The queue is logged, like its exchange.
    fn new_delayed_queue(&self, vhost: &Vhost, name: Arc<str>) -> Result<QueueRecord, Exception> {
        if name.len() > limits::NAME_BYTES {
            let limit = limits::NAME_BYTES - DELAYED_QUEUE_PREFIX.len();
            return Err(precondition(format!(
                "the name of a delayed exchange is at most {limit} bytes long"
            )));
        }
        let (id, shard) = self.place_queue(vhost, &name, true)?;
        Ok(QueueRecord {
            id,
            shard,
            vhost: Arc::clone(vhost.name()),
            name,
            durable: true,
            auto_delete: false,
            exclusive_owner: None,
            arguments: Bytes::new(),
        })
    }

    fn delete_exchange(
        &self,
        vhost: &Vhost,
        request: &Request,
        name: &str,
        if_unused: bool,
    ) -> Result<Prepared, Exception> {
        let name = names::without_line_breaks(name);
        reject_default_exchange(&name)?;
        self.require(request, Verb::Delete, Resource::Exchange, &name)?;
        let named = arguments::exchange_named(&name, vhost.name());
        if name.starts_with("amq.") {
            let text = format!("deletion of system {named} not allowed");
            return Err(Exception::channel(ReplyCode::AccessRefused, text));
        }
        let Some(exchange) = vhost.exchange_table(&name) else {
            return Ok(done());
        };
        if if_unused && exchange.bindings > 0 {
            return Err(precondition(format!("{named} in use")));
        }
        let changes = self.with_auto_deletes([delete_of_exchange(exchange)]);
        Ok(Prepared {
            changes,
            outcome: Outcome::Done,
        })
    }

    fn declare_queue(
        &self,
        vhost: &Vhost,
        request: &Request,
        declaration: &QueueDeclaration,
    ) -> Result<Prepared, Exception> {
        let mut name = names::without_line_breaks(&declaration.name);
        let server_named = name.is_empty();
        let arguments = typed_arguments(self, vhost, declaration);
        if server_named {
            reject_server_named(&arguments)?;
            name = Arc::from(declaration.generated_name.as_str());
            reject_taken(vhost, &name)?;
        }
        let owner = declaration.exclusive.then_some(request.connection);
        let current = vhost.queue(&name);
        // Generated names start with the reserved `amq.` prefix, so they skip name validation.
        let is_generated = *name == *declaration.generated_name;
        if current.is_none() && !is_generated {
            names::check(Entity::Queue, &name)?;
        }
        self.require(request, Verb::Declare, Resource::Queue, &name)?;
        if let Some(current) = current {
            check_same_queue(current, owner, declaration, &arguments)?;
            return Ok(Prepared {
                changes: Vec::new(),
                outcome: Outcome::Queue(Arc::clone(current)),
            });
        }
        let dead_letter = string_argument(&declaration.arguments, "x-dead-letter-exchange");
        self.require_rerouting(request, Resource::Queue, &name, dead_letter)?;
        let record = Arc::new(self.new_queue(vhost, name, owner, declaration, arguments)?);
        Ok(Prepared {
            changes: vec![Change::CreateQueue(Arc::clone(&record))],
            outcome: Outcome::Queue(record),
        })
    }

    pub(super) fn new_queue(
        &self,
        vhost: &Vhost,
        name: Arc<str>,
        owner: Option<ConnectionId>,
        declaration: &QueueDeclaration,
        arguments: Bytes,
    ) -> Result<QueueRecord, Exception> {
        let named = arguments::queue_named(&name, vhost.name());
        arguments::queue::check(&named, &arguments)?;
        // An exclusive queue is deleted with its connection, so there is no point in logging it.
        let durable = declaration.durable && owner.is_none();
        let auto_delete = declaration.auto_delete;
        if QueueType::of(&arguments) != QueueType::Classic {
            let wrong = [
                (auto_delete, "auto-delete"),
                (owner.is_some(), "exclusive-owner"),
                (!durable, "non-durable"),
            ];
            if let Some((_, property)) = wrong.iter().find(|(wrong, _)| *wrong) {
                return Err(precondition(format!(
                    "invalid property '{property}' for {named}"
                )));
            }
        }
        let (id, shard) = self.place_queue(vhost, &name, durable)?;
        let record = QueueRecord {
            id,
            shard,
            vhost: Arc::clone(vhost.name()),
            name,
            durable,
            auto_delete,
            exclusive_owner: owner,
            arguments,
        };
        self.check_memory(vhost, &named, record.memory_bytes())?;
        Ok(record)
    }

    /// Checks that a new object fits in the topology's memory budget.
    ///
    /// # Errors
    /// 406 if exchanges, queues and bindings would exceed [`limits::TopologyLimits::memory_bytes`],
    /// minus the reserve for smaller virtual hosts.
    pub(super) fn check_memory(
        &self,
        vhost: &Vhost,
        named: &str,
        bytes: u64,
    ) -> Result<(), Exception> {
        let used = self.memory_bytes();
        let limit = self.limits.memory_bytes;
        let reserved = self.memory_reserved_for_others(vhost.memory_bytes().saturating_add(bytes));
        if used.saturating_add(bytes) <= limit - reserved {
            return Ok(());
        }
        Err(precondition(format!(
            "cannot declare {named}: exchanges, queues and bindings use {used} of {limit} bytes of memory; \
             delete unused ones or give the broker more memory"
        )))
    }

    /// Returns how much of the topology's memory budget a virtual host using `own` bytes must leave
    /// free.
    ///
    /// The last sixteenth is divided equally, so every virtual host is guaranteed a share even if
    /// the others take all they can.
    fn memory_reserved_for_others(&self, own: u64) -> u64 {
        let limit = self.limits.memory_bytes;
        let vhosts = self.vhosts.size() as u64;
        if vhosts <= 1 || own <= limit / 16 / vhosts {
            0
        } else if own <= limit / 4 {
            limit / 16
        } else {
            limit / 4
        }
    }

    /// Selects the id and the shard of a new queue.
    ///
    /// # Errors
    /// 406 if the virtual host has reached its queue limit, 506 if no id is left.
    fn place_queue(
        &self,
        vhost: &Vhost,
        name: &str,
        logged: bool,
    ) -> Result<(QueueId, ShardId), Exception> {
        let own = vhost
            .record()
            .limits
            .max_queues
            .and_then(|limit| usize::try_from(limit).ok());
        let limit = own.map_or(self.limits.queues, |own| own.min(self.limits.queues));
        if vhost.queue_count() >= limit {
            let vhost = vhost.name();
            let text = format!(
                "cannot declare queue '{name}': queue limit in vhost '{vhost}' ({limit}) is reached"
            );
            return Err(precondition(text));
        }
        let id = self.free_queue_id(logged).ok_or_else(|| {
            let text = "no queue id is left; export the definitions and import them into a new data directory";
            Exception::channel(ReplyCode::ResourceError, text)
        })?;
        Ok((id, self.least_loaded_shard()))
    }

    /// Extends `changes` with the deletions they trigger: auto-delete exchanges that lose their
    /// last binding, and the internal queues of deleted delayed exchanges. The cascade is worked
    /// out on a clone, so that [`Topology::apply`] doesn't need to know these rules.
    pub(super) fn with_auto_deletes(
        &self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Vec<Change> {
        let mut copy = self.clone();
        let mut pending: VecDeque<Change> = changes.into_iter().collect();
        let mut all = Vec::with_capacity(pending.len());
        while let Some(change) = pending.pop_front() {
            let losing = copy.sources_losing_bindings(&change);
            pending.extend(copy.delayed_queue_deletion(&change));
            copy.apply(&change);
            all.push(change);
            for (vhost, source) in losing {
                let exchange = copy
                    .vhost(&vhost)
                    .and_then(|vhost| vhost.exchange_table(&source));
                if let Some(exchange) = exchange
                    && exchange.record.auto_delete
                    && exchange.bindings == 0
                {
                    pending.push_back(delete_of_exchange(exchange));
                }
            }
        }
        all
    }

    /// Returns the deletion of the internal queue if the change deletes a delayed exchange.
    fn delayed_queue_deletion(&self, change: &Change) -> Option<Change> {
        let Change::DeleteExchange { vhost, name, .. } = change else {
            return None;
        };
        let vhost = self.vhost(vhost)?;
        let store = vhost.exchange(name)?.delayed_queue_name()?;
        vhost.queue(&store).map(|queue| delete_of(queue))
    }

    /// Returns the virtual host and name of each exchange that loses bindings through `change`.
    fn sources_losing_bindings(&self, change: &Change) -> BTreeSet<(Arc<str>, Arc<str>)> {
        match change {
            Change::Unbind(record) => {
                BTreeSet::from([(Arc::clone(&record.vhost), Arc::clone(&record.source))])
            }
            Change::DeleteExchange { vhost, name, .. } => {
                self.sources_of(vhost, &BindingTarget::Exchange(Arc::clone(name)))
            }
            Change::DeleteQueue { id, .. } => {
                self.queue_by_id(*id).map_or_else(BTreeSet::new, |queue| {
                    self.sources_of(&queue.vhost, &BindingTarget::Queue(route_to(queue)))
                })
            }
            _ => BTreeSet::new(),
        }
    }

    /// Returns the exchanges with bindings to `target`, by virtual host and name.
    fn sources_of(
        &self,
        vhost: &Arc<str>,
        target: &BindingTarget,
    ) -> BTreeSet<(Arc<str>, Arc<str>)> {
        let bindings = self
            .vhost(vhost)
            .map_or_else(Vec::new, |vhost| vhost.bindings_to(target));
        bindings
            .iter()
            .map(|binding| (Arc::clone(vhost), Arc::clone(&binding.source)))
            .collect()
    }
}

pub(super) fn done() -> Prepared {
    Prepared {
        changes: Vec::new(),
        outcome: Outcome::Done,
    }
}

/// Returns the next batch of queues to delete, and whether it is the last.
pub(super) fn first_to_delete<'a>(
    queues: impl Iterator<Item = &'a Arc<QueueRecord>>,
) -> (Vec<Arc<QueueRecord>>, bool) {
    let count = limits::QUEUES_DELETED_AT_ONCE;
    let mut first: Vec<_> = queues.take(count + 1).map(Arc::clone).collect();
    let is_last = first.len() <= count;
    first.truncate(count);
    (first, is_last)
}

fn delete_of(queue: &QueueRecord) -> Change {
    Change::DeleteQueue {
        id: queue.id,
        logged: queue.is_logged(),
    }
}

fn delete_of_exchange(exchange: &Exchange) -> Change {
    let record = &exchange.record;
    Change::DeleteExchange {
        vhost: Arc::clone(&record.vhost),
        name: Arc::clone(&record.name),
    }
}

/// Returns an argument if it is a string. Other types are validated elsewhere.
pub(super) fn string_argument<'a>(arguments: &'a [u8], name: &str) -> Option<&'a str> {
    Table::new(arguments)
        .get(name)
        .ok()
        .flatten()
        .and_then(|value| value.as_str())
}

fn check_same_exchange(
    current: &ExchangeRecord,
    declaration: &ExchangeDeclaration,
) -> Result<(), Exception> {
    let named = arguments::exchange_named(&current.name, &current.vhost);
    arguments::check_property(
        "type",
        &named,
        declaration.kind.as_str(),
        current.type_name(),
    )?;
    arguments::check_property("durable", &named, declaration.durable, current.durable)?;
    arguments::check_property(
        "auto_delete",
        &named,
        declaration.auto_delete,
        current.auto_delete,
    )?;
    arguments::check_property("internal", &named, declaration.internal, current.internal)?;
    arguments::exchange::check_same_arguments(&named, &declaration.arguments, &current.arguments)
}

fn check_same_queue(
    current: &QueueRecord,
    owner: Option<ConnectionId>,
    declaration: &QueueDeclaration,
    arguments: &[u8],
) -> Result<(), Exception> {
    if current.exclusive_owner != owner {
        return Err(locked(current));
    }
    let named = arguments::queue_named(&current.name, &current.vhost);
    let durable = declaration.durable && owner.is_none();
    arguments::check_property("durable", &named, durable, current.durable)?;
    arguments::check_property(
        "auto_delete",
        &named,
        declaration.auto_delete,
        current.auto_delete,
    )?;
    arguments::queue::check_same_arguments(&named, arguments, &current.arguments)
}

/// Returns the declared arguments with the effective `x-queue-type`. The default type of the
/// virtual host applies only to durable queues that are neither exclusive nor auto-delete, because
/// quorum queues and streams require this.
pub(super) fn typed_arguments(
    topology: &Topology,
    vhost: &Vhost,
    declaration: &QueueDeclaration,
) -> Bytes {
    let stays = declaration.durable && !declaration.exclusive && !declaration.auto_delete;
    let default = if stays {
        topology.default_queue_type_of(vhost)
    } else {
        QueueType::Classic
    };
    arguments::queue::with_type(&declaration.arguments, default)
}

pub(super) fn check_owner(queue: &QueueRecord, connection: ConnectionId) -> Result<(), Exception> {
    match queue.exclusive_owner {
        Some(owner) if owner != connection => Err(locked(queue)),
        _ => Ok(()),
    }
}

fn locked(queue: &QueueRecord) -> Exception {
    let named = arguments::queue_named(&queue.name, &queue.vhost);
    let text = format!(
        "cannot obtain exclusive access to locked {named}. It could be originally declared on another connection or \
         the exclusive property value does not match that of the original declaration."
    );
    Exception::channel(ReplyCode::ResourceLocked, text)
}

pub(super) fn not_found(entity: Entity, name: &str, vhost: &Vhost) -> Exception {
    let named: String = entity.named(name, vhost.name());
    Exception::channel(ReplyCode::NotFound, format!("no {named}"))
}

/// Rejects requests for the internal queue of a delayed exchange.
pub(super) fn reject_delayed_queue(
    entity: Entity,
    name: &str,
    vhost: &Vhost,
) -> Result<(), Exception> {
    match vhost.queue(name).and_then(|queue| queue.delayed_exchange()) {
        Some(exchange) if entity == Entity::Queue => {
            let named = entity.named(name, vhost.name());
            let text =
                format!("{named} is reserved for the delayed messages of exchange '{exchange}'");
            Err(Exception::channel(ReplyCode::AccessRefused, text))
        }
        _ => Ok(()),
    }
}

pub(super) fn reject_default_exchange(name: &str) -> Result<(), Exception> {
    if name.is_empty() {
        let text = "operation not permitted on the default exchange";
        return Err(Exception::channel(ReplyCode::AccessRefused, text));
    }
    Ok(())
}

/// Rejects a generated name that is already taken, so that two connections never share a queue by
/// accident.
fn reject_taken(vhost: &Vhost, generated_name: &str) -> Result<(), Exception> {
    if vhost.queue(generated_name).is_none() {
        return Ok(());
    }
    let text =
        format!("the generated queue name '{generated_name}' exists; declare the queue again");
    Err(Exception::channel(ReplyCode::InternalError, text))
}

fn reject_server_named(arguments: &[u8]) -> Result<(), Exception> {
    match QueueType::of(arguments) {
        QueueType::Classic => Ok(()),
        other => {
            let module = other.module();
            Err(precondition(format!(
                "Cannot declare a server-named queue for type {module}"
            )))
        }
    }
}
