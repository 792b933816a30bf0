//! Computes a tenant's desired broker state from its Queues and QueueAccesses, without IO.
//!
//! A reconcile checks [`admit`], builds a [`TenantPlan`], applies it, and passes the result to [`TenantPlan::verdicts`].

mod permissions;
mod subscriptions;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::core::{Selector, SelectorExt};
use kube::{Resource, ResourceExt};

use super::cache::{SPEC_LENGTH_MAX, is_too_long};
use super::status::{Reason, Verdict};
use super::{Tenant, TenantInput};
use crate::declarations::desired::{DesiredState, DesiredUser, Login};
use crate::declarations::object::BrokerObject;
use crate::declarations::sync::namespace::{DesiredNamespace, INVENTORY_LENGTH_MAX, MessageStore};
use crate::declarations::sync::{DELAYED_EXCHANGE, SyncReport};
use crate::declarations::{inventory, queues};
use crate::message_queue::shared_brokers::BrokerSettings;
use permissions::Grants;
pub(super) use permissions::PATTERN_LENGTH_MAX;
use subscriptions::LocalBindings;
use warren_crds::names::{FIELD_MANAGER, MessageQueueKey};
use warren_crds::{
    Consumer, DeletionPolicy, Exchange, NamespaceExchange, NamespaceQueue, ObjectProblem,
    ObjectReason, Queue, QueueAccess, QueueBinding, QueueSettings, QueueType,
};

/// Type of a Queue without `spec.type`. In the virtual host of a tenant, the broker ignores the
/// arguments of applications, so this type never conflicts with their declarations.
const DEFAULT_QUEUE_TYPE: QueueType = QueueType::Quorum;

/// Argument that marks a queue or exchange as operator-managed, so the broker ignores the arguments applications declare it with.
const MANAGED_BY: &str = "x-managed-by";

/// Exchanges that each virtual host has.
const BUILT_IN_EXCHANGES: [&str; 6] = [
    "amq.default",
    "amq.direct",
    "amq.fanout",
    "amq.headers",
    "amq.match",
    "amq.topic",
];

/// Checks that the MessageQueue admits a namespace with these labels.
///
/// # Errors
/// The verdict for all objects of the tenant.
pub(super) fn admit(
    tenant: &Tenant,
    broker: &BrokerSettings,
    labels: &BTreeMap<String, String>,
) -> Result<(), Verdict> {
    let Tenant { queue, namespace } = tenant;
    let remedy = match broker.allowed_namespaces.clone().map(Selector::try_from) {
        Some(Ok(selector)) if selector.matches(labels) => None,
        Some(Ok(selector)) => Some(format!("the namespace's labels must match {selector}")),
        Some(Err(error)) => Some(format!("spec.allowedNamespaces is invalid: {error}")),
        None => Some("spec.allowedNamespaces is not set".to_owned()),
    };
    if let Some(remedy) = remedy {
        let message =
            format!("MessageQueue {queue} does not allow namespace {namespace}: {remedy}");
        return Err(Verdict::refused(Reason::NotAllowed, message));
    }
    if broker.own_vhosts.contains(namespace) {
        let message = format!(
            "this namespace cannot use the virtual host {namespace} because MessageQueue {queue} declares it in spec.topology.vhosts"
        );
        return Err(Verdict::refused(Reason::VirtualHostTaken, message));
    }
    Ok(())
}

/// The declarations of a tenant.
pub(super) struct TenantPlan {
    pub(super) desired: DesiredNamespace,
    /// Consumers to scale, with the names of their Queues.
    pub(super) consumers: Vec<Consumer>,
    /// Plans of the objects, by UID.
    objects: HashMap<String, ObjectPlan>,
    vhost: String,
    /// The owning Queue's name, by broker queue name.
    owners: HashMap<String, String>,
    /// The oldest declaring Queue's name, by exchange name.
    exchange_owners: HashMap<String, String>,
    /// Namespaces that may subscribe, by exchange.
    subscribers: BTreeMap<String, BTreeSet<String>>,
    /// The `declare` patterns of all non-management QueueAccesses.
    declarable: Vec<String>,
    inventory_length: usize,
}

/// The part of a plan for one Queue or QueueAccess.
struct ObjectPlan {
    /// Verdict if the broker accepts all declarations.
    verdict: Verdict,
    declared: Vec<BrokerObject>,
}

impl TenantPlan {
    pub(super) fn new(tenant: &Tenant, broker: &BrokerSettings, input: &TenantInput) -> Self {
        let mut plan = Self {
            desired: DesiredNamespace {
                state: DesiredState::empty(),
                limits: broker.limits.clone(),
                deleted: input.deleted_stores(),
                ..DesiredNamespace::default()
            },
            consumers: Vec::new(),
            objects: HashMap::new(),
            vhost: tenant.namespace.clone(),
            owners: HashMap::new(),
            exchange_owners: HashMap::new(),
            subscribers: BTreeMap::new(),
            declarable: input
                .accesses
                .iter()
                .filter(|it| !it.spec.management)
                .flat_map(|it| it.spec.declare.clone())
                .collect(),
            inventory_length: 0,
        };
        let mut accesses: Vec<&QueueAccess> = input.accesses.iter().map(|it| &**it).collect();
        accesses.sort_by_key(|access| {
            let vhost = access
                .status
                .as_ref()
                .and_then(|it| it.virtual_host.as_ref());
            seniority(access.meta(), vhost.is_some())
        });
        // Reserve inventory space for users first, so that oversized Queues can't disconnect applications.
        let accesses = plan.reserve_users(broker, accesses);
        let mut queues: Vec<&NamespaceQueue> = input.queues.iter().map(|it| &**it).collect();
        queues.sort_by_key(|queue| {
            let vhost = queue
                .status
                .as_ref()
                .and_then(|it| it.virtual_host.as_ref());
            seniority(queue.meta(), vhost.is_some())
        });
        let names = queues.iter().map(|queue| queue.queue_name()).collect();
        for queue in &queues {
            let object = plan.add_queue(queue, &names, input);
            plan.objects.insert(queue.uid().unwrap_or_default(), object);
        }
        for queue in &queues {
            let problem = plan
                .missing_exchange(queue)
                .or_else(|| plan.unbound_dead_letter_exchange(queue))
                .or_else(|| input.accessed_instead.as_ref().map(unreachable));
            if let Some(problem) = problem {
                plan.add_problem(queue, problem);
            }
            plan.retain_exchanges(queue);
        }
        for (exchange, subscribers) in &plan.subscribers {
            let policy = subscriptions::policy(&plan.vhost, exchange, subscribers);
            plan.desired.state.topology.policies.push(policy);
        }
        plan.add_users(&accesses, &names, broker, input);
        plan
    }

    /// Verdicts by UID, after a synchronization with this result.
    pub(super) fn verdicts(&self, report: &SyncReport) -> HashMap<String, Verdict> {
        let problems: HashMap<&str, &ObjectProblem> = report
            .users
            .iter()
            .chain(&report.topology)
            .map(|problem| (problem.object.as_str(), problem))
            .collect();
        let vhost = BrokerObject::Vhost(self.vhost.clone());
        let mut verdicts = HashMap::new();
        for (uid, object) in &self.objects {
            let declared = [&vhost].into_iter().chain(&object.declared);
            let refusals = declared.filter_map(|declared| {
                let problem = problems.get(declared.to_string().as_str())?;
                Some(self.refused_by_broker(declared, problem))
            });
            // The most severe verdict wins, and the first one breaks ties.
            let all = [object.verdict.clone()].into_iter().chain(refusals);
            let verdict = all.min_by_key(|it| (!it.is_stalled(), it.is_ready()));
            verdicts.extend(verdict.map(|verdict| (uid.clone(), verdict)));
        }
        verdicts
    }

    /// Adds the objects of a Queue. `names` are the queues of all Queues.
    fn add_queue(
        &mut self,
        queue: &NamespaceQueue,
        names: &BTreeSet<String>,
        input: &TenantInput,
    ) -> ObjectPlan {
        let name = queue.queue_name();
        if let Some(owner) = self.owners.get(&name) {
            let message = format!(
                "Queue {owner} already owns the queue {name}: delete one of the two Queue objects"
            );
            return ObjectPlan::refused(Reason::NameConflict, message);
        }
        // A refused edit must not end the subscriptions of other tenants.
        let exchanges = queue.spec.exchanges.iter();
        let subscribed = exchanges.filter(|it| !it.subscribers.is_empty());
        for exchange in subscribed.clone() {
            let subscribers = self.subscribers.entry(exchange.name.clone()).or_default();
            subscribers.extend(exchange.subscribers.iter().cloned());
        }
        if is_too_long(queue) {
            self.desired.keeps_topology = true;
            let message = format!(
                "the specification exceeds the limit of {} KiB as JSON: remove or shorten bindings and arguments",
                SPEC_LENGTH_MAX >> 10
            );
            return ObjectPlan::refused(Reason::SizeLimitExceeded, message);
        }
        let bindings = LocalBindings::of(&self.vhost, queue, &input.offered);
        let mut own = declarations(&self.vhost, queue, names, &bindings);
        let mut declared = own.objects();
        for exchange in subscribed {
            let policy = subscriptions::policy_name(&exchange.name);
            declared.push(BrokerObject::Policy(self.vhost.clone(), policy));
        }
        if !self.reserve(&declared) {
            self.desired.keeps_topology = true;
            return ObjectPlan::too_long();
        }
        self.desired.kept.extend(bindings.kept);
        if queue.spec.paused {
            self.desired.paused.insert(name.clone());
        }
        let exchanges = own.topology.exchanges.iter().map(|it| it.name.clone());
        let by_queue = &mut self.desired.exchanges_by_queue;
        by_queue.insert(name.clone(), exchanges.collect());
        self.owners.insert(name, queue.name_any());
        if queue.spec.deletion_policy == DeletionPolicy::Delete {
            let queues = own.topology.queues.iter().map(|it| it.name.clone());
            let stores = queues
                .map(MessageStore::Queue)
                .chain(delayed_exchanges(queue));
            self.desired.disposable.extend(stores);
        }
        self.consumers.extend(queue.consumers());
        let topology = &mut self.desired.state.topology;
        topology.queues.append(&mut own.topology.queues);
        topology.policies.append(&mut own.topology.policies);
        topology.bindings.append(&mut own.topology.bindings);
        let mut verdict = self.add_exchanges(queue, own.topology.exchanges);
        if verdict.is_ready() {
            verdict = bindings.problem.unwrap_or(verdict);
        }
        ObjectPlan { verdict, declared }
    }

    /// Adds the exchanges that no earlier Queue has declared.
    fn add_exchanges(&mut self, queue: &NamespaceQueue, exchanges: Vec<Exchange>) -> Verdict {
        let known = &mut self.desired.state.topology.exchanges;
        let mut verdict = Verdict::ready();
        for exchange in exchanges {
            let owner = self
                .exchange_owners
                .entry(exchange.name.clone())
                .or_insert_with(|| queue.name_any());
            match known.iter().find(|known| known.name == exchange.name) {
                None => known.push(exchange),
                Some(known) if *known == exchange => {}
                Some(Exchange { name, type_, .. }) => {
                    let message = format!(
                        "Queue {owner} already declares exchange {name} with type {type_}, and both Queues must use the same type and \
                         arguments. Fix {owner} if it reports ArgumentsDiffer; otherwise fix this Queue"
                    );
                    verdict = Verdict::accepted(Reason::ExchangeConflict, message);
                }
            }
        }
        verdict
    }

    /// Keeps a delayed exchange if one of its Queues has the policy Retain.
    fn retain_exchanges(&mut self, queue: &NamespaceQueue) {
        if queue.spec.deletion_policy == DeletionPolicy::Retain {
            for exchange in delayed_exchanges(queue) {
                self.desired.disposable.remove(&exchange);
            }
        }
    }

    /// Reports a binding to an exchange that neither a Queue nor an application can declare.
    fn missing_exchange(&self, queue: &NamespaceQueue) -> Option<Verdict> {
        let bindings = queue.spec.settings.bindings.iter();
        let own = bindings.filter(|it| subscriptions::source(&self.vhost, it).is_none());
        let mut exchanges = own.map(|it| &it.exchange);
        let missing =
            exchanges.find(|name| !self.has_exchange(name) && !self.is_declarable(name))?;
        Some(exchange_missing(missing))
    }

    /// Reports a dead-letter exchange to which neither a Queue nor an application binds a queue.
    fn unbound_dead_letter_exchange(&self, queue: &NamespaceQueue) -> Option<Verdict> {
        // The bindings of a refused Queue are unknown.
        if self.desired.keeps_topology {
            return None;
        }
        let QueueSettings {
            arguments, policy, ..
        } = &queue.spec.settings;
        let setting = |key: &str| {
            let argument = arguments.get(&format!("x-{key}"));
            argument.or_else(|| policy.get(key))?.as_str()
        };
        let name = setting("dead-letter-exchange")?;
        let key = setting("dead-letter-routing-key");
        let topology = &self.desired.state.topology;
        let is_bound = topology
            .bindings
            .iter()
            .any(|it| it.source == name && key.is_none_or(|key| self.may_route(it, key)));
        let has_alternate = topology
            .exchanges
            .iter()
            .any(|it| it.name == name && it.arguments.contains_key("alternate-exchange"));
        // A missing exchange is reported during the sync instead.
        if !self.has_exchange(name) || is_bound || has_alternate || self.is_declarable(name) {
            return None;
        }
        let with_key = key
            .map(|key| format!(" with the routing key '{key}'"))
            .unwrap_or_default();
        let message = format!(
            "no Queue in this namespace is bound to the dead-letter exchange {name}{with_key}, so dead letters may be dropped: bind \
             one, or use deadLetters"
        );
        Some(Verdict::accepted(Reason::QueueMissing, message))
    }

    /// Returns false if `binding` cannot match a message with this routing key. Wildcards count as a match.
    fn may_route(&self, binding: &QueueBinding, key: &str) -> bool {
        let exchanges = &self.desired.state.topology.exchanges;
        let declared = exchanges.iter().find(|it| it.name == binding.source);
        let built_in = binding.source.strip_prefix("amq.");
        match declared.map(|it| it.type_.as_str()).or(built_in) {
            Some("direct") => binding.routing_key == key,
            Some("topic") => binding.routing_key == key || binding.routing_key.contains(['*', '#']),
            _ => true,
        }
    }

    /// Gives a verdict to a Queue that has no problem yet.
    fn add_problem(&mut self, queue: &NamespaceQueue, problem: Verdict) {
        let object = self.objects.get_mut(&queue.uid().unwrap_or_default());
        if let Some(object) = object.filter(|object| object.verdict.is_ready()) {
            object.verdict = problem;
        }
    }

    /// Counts the users against the limit of the inventory. Returns the accepted QueueAccesses.
    fn reserve_users<'a>(
        &mut self,
        broker: &BrokerSettings,
        accesses: Vec<&'a QueueAccess>,
    ) -> Vec<&'a QueueAccess> {
        let mut accepted = Vec::new();
        let mut reserved = BTreeSet::new();
        for access in accesses {
            let user = self.user(access);
            let refusal = if broker.own_users.contains(&user) {
                let message = format!(
                    "the MessageQueue already sets the permissions of ServiceAccount {} in spec.auth.serviceAccounts: use another \
                     ServiceAccount",
                    access.spec.service_account
                );
                ObjectPlan::refused(Reason::NameConflict, message)
            } else if reserved.contains(&user) || self.reserve(&[BrokerObject::User(user.clone())])
            {
                reserved.insert(user);
                accepted.push(access);
                continue;
            } else {
                ObjectPlan::too_long()
            };
            self.objects
                .insert(access.uid().unwrap_or_default(), refusal);
        }
        accepted
    }

    /// Adds a user for each ServiceAccount, with the permissions of all its QueueAccesses. `names` are
    /// the queues of all Queues.
    fn add_users(
        &mut self,
        accesses: &[&QueueAccess],
        names: &BTreeSet<String>,
        broker: &BrokerSettings,
        input: &TenantInput,
    ) {
        let mut queues = names.clone();
        queues.extend(
            self.desired
                .state
                .topology
                .queues
                .iter()
                .map(|it| it.name.clone()),
        );
        // An application can declare a queue with any of these names.
        let published = accesses.iter().flat_map(|it| &it.spec.publish);
        queues.extend(
            published
                .filter(|name| self.is_declarable(name) && !self.has_exchange(name))
                .cloned(),
        );
        let mut users: BTreeMap<String, Grants> = BTreeMap::new();
        let mut too_long = Vec::new();
        for &access in accesses {
            let user = self.user(access);
            let grants = users.entry(user.clone()).or_default();
            let mut extended = grants.clone();
            let verdict = if extended.add(&access.spec, &self.vhost, &queues, &input.opened) {
                *grants = extended;
                self.check_access(access, broker, input)
            } else {
                too_long.push(access);
                Verdict::accepted(Reason::SizeLimitExceeded, permissions::too_long_message())
            };
            let declared = vec![BrokerObject::User(user)];
            let uid = access.uid().unwrap_or_default();
            self.objects.insert(uid, ObjectPlan { verdict, declared });
        }
        // Oversized QueueAccesses get whatever pattern length their ServiceAccount has left.
        for access in too_long {
            let grants = users.entry(self.user(access)).or_default();
            grants.add(&access.spec, &self.vhost, &queues, &input.opened);
        }
        for (name, grants) in users {
            self.desired.state.users.push(DesiredUser {
                name,
                login: Login::Token,
                rights: grants.rights(&self.vhost),
            });
        }
    }

    fn user(&self, access: &QueueAccess) -> String {
        let account = &access.spec.service_account;
        format!("system:serviceaccount:{}:{account}", self.vhost)
    }

    /// Reports the first part of an accepted QueueAccess that has no effect.
    fn check_access(
        &self,
        access: &QueueAccess,
        broker: &BrokerSettings,
        input: &TenantInput,
    ) -> Verdict {
        let spec = &access.spec;
        if let Some(problem) = &broker.login_problem {
            let message = format!(
                "the broker cannot use the TokenReview API, so no ServiceAccount can log in: {problem}"
            );
            return Verdict::accepted(Reason::TokenReviewForbidden, message);
        }
        let mut names = spec.consume.iter().chain(&spec.publish);
        if let Some(name) = names.find(|name| {
            !self.has_queue(name)
                && !self.has_exchange(name)
                && !self.is_declarable(name)
                && !spec
                    .declare
                    .iter()
                    .any(|entry| permissions::permits(entry, name))
        }) {
            let message = format!(
                "no Queue in this namespace declares a queue or exchange named {name}: create it, or correct the name"
            );
            return Verdict::accepted(Reason::QueueMissing, message);
        }
        for target in &spec.publish_to {
            let message = match input.opened.get(target) {
                Some(offer) if offer.is_declared => continue,
                // Keep the permission, or every edit of that Queue would close the sender's connections.
                Some(_) => format!(
                    "the Queue in namespace {} that declares exchange {} is not ready, so messages may not reach any queue",
                    target.namespace, target.exchange
                ),
                // Use the same message whether or not the exchange exists, to avoid leaking names.
                None => format!(
                    "no Queue in namespace {} declares an exchange {} that lists {} in openTo",
                    target.namespace, target.exchange, self.vhost
                ),
            };
            return Verdict::accepted(Reason::ExchangeNotShared, message);
        }
        Verdict::ready()
    }

    /// Counts objects against the limit of the inventory. Returns whether they fit.
    fn reserve(&mut self, objects: &[BrokerObject]) -> bool {
        let length = self.inventory_length + objects.iter().map(inventory::length).sum::<usize>();
        let fits = length <= INVENTORY_LENGTH_MAX && objects.iter().all(inventory::has_room_for);
        if fits {
            self.inventory_length = length;
        }
        fits
    }

    fn refused_by_broker(&self, object: &BrokerObject, problem: &ObjectProblem) -> Verdict {
        if let BrokerObject::Binding { source, .. } = object
            && !self.has_exchange(source)
        {
            return exchange_missing(source);
        }
        let message = problem.message.clone();
        match problem.reason {
            ObjectReason::SizeLimitExceeded => {
                Verdict::accepted(Reason::SizeLimitExceeded, message)
            }
            ObjectReason::ArgumentsDiffer => Verdict::accepted(Reason::ArgumentsDiffer, message),
            ObjectReason::ExchangeMissing => {
                Verdict::accepted(Reason::ExchangeMissing, format!("{object}: {message}"))
            }
            _ => Verdict::accepted(Reason::Refused, format!("{object}: {message}")),
        }
    }

    /// Returns whether an application may declare a queue or exchange with this name.
    fn is_declarable(&self, name: &str) -> bool {
        self.declarable
            .iter()
            .any(|entry| permissions::permits(entry, name))
    }

    fn has_queue(&self, name: &str) -> bool {
        let queues = &self.desired.state.topology.queues;
        queues.iter().any(|queue| queue.name == name)
    }

    fn has_exchange(&self, name: &str) -> bool {
        let exchanges = &self.desired.state.topology.exchanges;
        BUILT_IN_EXCHANGES.contains(&name) || exchanges.iter().any(|it| it.name == name)
    }
}

impl ObjectPlan {
    fn refused(reason: Reason, message: String) -> Self {
        Self {
            verdict: Verdict::refused(reason, message),
            declared: Vec::new(),
        }
    }

    fn too_long() -> Self {
        let message = format!(
            "the queue, exchange, binding and user names in this namespace exceed the total limit of {} KiB. Remove some of these \
             objects or shorten their names",
            INVENTORY_LENGTH_MAX >> 10
        );
        Self::refused(Reason::SizeLimitExceeded, message)
    }
}

/// Sort key, oldest first. Timestamps have one-second resolution, so ties go to the already accepted object.
fn seniority(metadata: &ObjectMeta, is_accepted: bool) -> (Option<Time>, bool) {
    (metadata.creation_timestamp.clone(), !is_accepted)
}

/// The objects of a Queue that can contain messages.
pub(super) fn message_stores(queue: &NamespaceQueue) -> impl Iterator<Item = MessageStore> {
    let queues = [queue.queue_name(), queue.dead_letter_name()].map(MessageStore::Queue);
    queues.into_iter().chain(delayed_exchanges(queue))
}

fn delayed_exchanges(queue: &NamespaceQueue) -> impl Iterator<Item = MessageStore> {
    let exchanges = queue.spec.exchanges.iter();
    let delayed = exchanges.filter(|it| it.type_ == DELAYED_EXCHANGE);
    delayed.map(|it| MessageStore::Exchange(it.name.clone()))
}

/// Returns the verdict for a Queue that no application of its namespace can use, as after a move to `other`.
fn unreachable(other: &MessageQueueKey) -> Verdict {
    let message = format!(
        "The applications in this namespace use MessageQueue {other}, so they can't reach this queue. Recreate the Queue \
         there, or add a QueueAccess for this MessageQueue."
    );
    Verdict::accepted(Reason::QueueAccessMissing, message)
}

fn exchange_missing(name: &str) -> Verdict {
    let message =
        format!("no Queue in this namespace declares exchange {name}: add it to spec.exchanges");
    Verdict::accepted(Reason::ExchangeMissing, message)
}

/// The objects of one Queue. Another Queue in `names` can own the queue for its dead letters.
fn declarations(
    vhost: &str,
    queue: &NamespaceQueue,
    names: &BTreeSet<String>,
    bindings: &LocalBindings,
) -> DesiredState {
    let settings = QueueSettings {
        bindings: bindings.bindings.clone(),
        ..queue.spec.settings.clone()
    };
    let declared = Queue {
        vhost: vhost.to_owned(),
        name: queue.queue_name(),
        durable: true,
        auto_delete: false,
        settings: settings.clone(),
    };
    let type_ = settings.type_.unwrap_or(DEFAULT_QUEUE_TYPE);
    let has_declared_dead_letters = names.contains(&queue.dead_letter_name());
    let mut state = DesiredState::default();
    queues::add_queue(
        &mut state.topology,
        &declared,
        Some(type_),
        has_declared_dead_letters,
    );
    state.topology.exchanges = queue
        .spec
        .exchanges
        .iter()
        .map(|it| exchange(vhost, it))
        .chain(bindings.exchanges.clone())
        .collect();
    let queues = state
        .topology
        .queues
        .iter_mut()
        .map(|it| &mut it.settings.arguments);
    let exchanges = state
        .topology
        .exchanges
        .iter_mut()
        .map(|it| &mut it.arguments);
    for arguments in queues.chain(exchanges) {
        arguments.insert(MANAGED_BY.to_owned(), FIELD_MANAGER.into());
    }
    state
}

fn exchange(vhost: &str, exchange: &NamespaceExchange) -> Exchange {
    Exchange {
        vhost: vhost.to_owned(),
        name: exchange.name.clone(),
        type_: exchange.type_.clone(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: exchange.arguments.clone(),
    }
}

#[cfg(test)]
mod tests;
