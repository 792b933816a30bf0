//! The declarations that follow from the Queues and QueueAccesses of a team, computed without IO.

mod permissions;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::core::{Selector, SelectorExt};
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};

use super::brokers::BrokerSettings;
use super::cache::{SPEC_LENGTH_MAX, is_too_long};
use super::status::{Reason, Verdict};
use super::{Team, TeamInput};
use crate::api::{
    Arguments, Consumer, DeletionPolicy, DestinationType, Exchange, NamespaceExchange,
    NamespaceQueue, ObjectProblem, ObjectStatus, Policy, Queue, QueueAccess, QueueBinding,
    QueueType,
};
use crate::declarations::desired::{DesiredState, DesiredUser, Login};
use crate::declarations::inventory;
use crate::declarations::object::BrokerObject;
use crate::declarations::sync::namespace::{
    DesiredNamespace, INVENTORY_LENGTH_MAX, MessageStore, TOO_LONG,
};
use crate::declarations::sync::{DELAYED_EXCHANGE, SyncReport, UNCHANGEABLE};
use permissions::Grants;
pub(super) use permissions::PATTERN_LENGTH_MAX;

/// Priority of the policy of a Queue.
const POLICY_PRIORITY: i32 = 100;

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
/// The verdict for all objects of the team.
pub(super) fn admit(
    team: &Team,
    broker: &BrokerSettings,
    labels: &BTreeMap<String, String>,
) -> Result<(), Verdict> {
    let Team { queue, namespace } = team;
    let remedy = match broker.allowed_namespaces.clone().map(Selector::try_from) {
        Some(Ok(selector)) if selector.matches(labels) => None,
        Some(Ok(selector)) => Some(format!("the labels of the namespace must match {selector}")),
        Some(Err(error)) => Some(format!("its spec.allowedNamespaces is invalid: {error}")),
        None => Some("it has no spec.allowedNamespaces".to_owned()),
    };
    if let Some(remedy) = remedy {
        let message =
            format!("MessageQueue {queue} does not allow namespace {namespace}: {remedy}");
        return Err(Verdict::refused(Reason::NotAllowed, message));
    }
    if broker.own_vhosts.contains(namespace) {
        let message = format!(
            "MessageQueue {queue} declares the virtual host {namespace} in spec.topology.vhosts, so this namespace cannot have it"
        );
        return Err(Verdict::refused(Reason::VirtualHostTaken, message));
    }
    Ok(())
}

/// The declarations of a team.
pub(super) struct TeamPlan {
    pub(super) desired: DesiredNamespace,
    /// Consumers to scale, with the names of their Queues.
    pub(super) consumers: Vec<Consumer>,
    /// Plans of the objects, by UID.
    objects: HashMap<String, ObjectPlan>,
    vhost: String,
    /// Names of the Queues that own the queues.
    owners: HashMap<String, String>,
    inventory_length: usize,
}

/// The part of a plan for one Queue or QueueAccess.
struct ObjectPlan {
    /// Verdict if the broker accepts all declarations.
    verdict: Verdict,
    declared: Vec<BrokerObject>,
}

impl TeamPlan {
    pub(super) fn new(team: &Team, broker: &BrokerSettings, input: &TeamInput) -> Self {
        let mut plan = Self {
            desired: DesiredNamespace {
                state: DesiredState::empty(),
                limits: broker.limits.clone(),
                ..DesiredNamespace::default()
            },
            consumers: Vec::new(),
            objects: HashMap::new(),
            vhost: team.namespace.clone(),
            owners: HashMap::new(),
            inventory_length: 0,
        };
        let mut accesses: Vec<&QueueAccess> = input.accesses.iter().map(|it| &**it).collect();
        accesses.sort_by_key(|access| seniority(access.meta(), access.status.as_ref()));
        // Users come first, so that long Queues disconnect no program.
        let accesses = plan.reserve_users(broker, accesses);
        let mut queues: Vec<&NamespaceQueue> = input.queues.iter().map(|it| &**it).collect();
        queues.sort_by_key(|queue| seniority(queue.meta(), queue.status.as_ref()));
        let names = queues.iter().map(|queue| queue.queue_name()).collect();
        for queue in &queues {
            let object = plan.add_queue(queue, &names);
            plan.objects.insert(queue.uid().unwrap_or_default(), object);
        }
        for queue in &queues {
            plan.check_bindings(queue);
            plan.retain_exchanges(queue);
        }
        plan.add_users(&accesses, &names, broker, input);
        plan
    }

    /// Verdicts by UID, after a synchronization with this result.
    pub(super) fn verdicts(&self, report: &SyncReport) -> HashMap<String, Verdict> {
        let problems = report.users.iter().chain(&report.topology);
        let problems: HashMap<&str, &ObjectProblem> = problems
            .map(|problem| (problem.object.as_str(), problem))
            .collect();
        let vhost = BrokerObject::Vhost(self.vhost.clone());
        let mut verdicts = HashMap::new();
        for (uid, object) in &self.objects {
            let mut declared = [&vhost].into_iter().chain(&object.declared);
            let refusal = declared.find_map(|declared| {
                let problem = problems.get(declared.to_string().as_str())?;
                Some(refused_by_broker(declared, problem))
            });
            let verdict = refusal.filter(|_| object.verdict.is_ready());
            verdicts.insert(
                uid.clone(),
                verdict.unwrap_or_else(|| object.verdict.clone()),
            );
        }
        verdicts
    }

    /// Adds the objects of a Queue. `names` are the queues of all Queues.
    fn add_queue(&mut self, queue: &NamespaceQueue, names: &BTreeSet<String>) -> ObjectPlan {
        let name = queue.queue_name();
        self.desired.protected.extend(message_stores(queue));
        if let Some(owner) = self.owners.get(&name) {
            let message =
                format!("Queue {owner} owns the queue {name}: delete one of both objects");
            return ObjectPlan::refused(Reason::TakenBy, message);
        }
        if is_too_long(queue) {
            self.desired.keeps_topology = true;
            let message = format!(
                "the specification may have {} KiB as JSON: remove or shorten bindings and arguments",
                SPEC_LENGTH_MAX >> 10
            );
            return ObjectPlan::refused(Reason::TooLong, message);
        }
        let mut own = declarations(&self.vhost, queue, names);
        let declared = own.objects();
        if !self.reserve(&declared) {
            self.desired.keeps_topology = true;
            return ObjectPlan::too_long();
        }
        self.owners.insert(name, queue.name_any());
        if queue.spec.deletion_policy == DeletionPolicy::Delete {
            let queues = own.topology.queues.iter().map(|it| it.name.clone());
            let stores = queues
                .map(MessageStore::Queue)
                .chain(delayed_exchanges(queue));
            self.desired.disposable.extend(stores);
        }
        self.consumers.extend(consumer(&self.vhost, queue));
        let topology = &mut self.desired.state.topology;
        topology.queues.append(&mut own.topology.queues);
        topology.policies.append(&mut own.topology.policies);
        topology.bindings.append(&mut own.topology.bindings);
        let verdict = self.add_exchanges(own.topology.exchanges);
        ObjectPlan { verdict, declared }
    }

    /// Adds the exchanges that no earlier Queue has declared.
    fn add_exchanges(&mut self, exchanges: Vec<Exchange>) -> Verdict {
        let known = &mut self.desired.state.topology.exchanges;
        let mut verdict = Verdict::ready();
        for exchange in exchanges {
            match known.iter().find(|known| known.name == exchange.name) {
                None => known.push(exchange),
                Some(known) if *known == exchange => {}
                Some(Exchange { name, type_, .. }) => {
                    let message = format!(
                        "an older Queue declares exchange {name} differently, with the type {type_}: use the same type and arguments"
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

    /// Reports a binding to an exchange that no Queue declares.
    fn check_bindings(&mut self, queue: &NamespaceQueue) {
        let mut exchanges = queue.spec.bindings.iter().map(|it| &it.exchange);
        let Some(missing) = exchanges.find(|name| !self.has_exchange(name)) else {
            return;
        };
        let object = self.objects.get_mut(&queue.uid().unwrap_or_default());
        if let Some(object) = object.filter(|object| object.verdict.is_ready()) {
            let message = format!(
                "no Queue of this namespace declares exchange {missing}: add it to spec.exchanges"
            );
            object.verdict = Verdict::accepted(Reason::ExchangeMissing, message);
        }
    }

    /// Counts the users against the limit of the inventory. Returns the accepted QueueAccesses.
    fn reserve_users<'a>(
        &mut self,
        broker: &BrokerSettings,
        accesses: Vec<&'a QueueAccess>,
    ) -> Vec<&'a QueueAccess> {
        let (mut accepted, mut reserved) = (Vec::new(), BTreeSet::new());
        for access in accesses {
            let user = self.user(access);
            let refusal = if broker.own_users.contains(&user) {
                let message = format!(
                    "the MessageQueue sets the permissions of ServiceAccount {} in spec.auth.serviceAccounts: use another account",
                    access.spec.service_account
                );
                ObjectPlan::refused(Reason::TakenBy, message)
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
        input: &TeamInput,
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
                Verdict::accepted(Reason::TooLong, permissions::too_long_message())
            };
            let declared = vec![BrokerObject::User(user)];
            let uid = access.uid().unwrap_or_default();
            self.objects.insert(uid, ObjectPlan { verdict, declared });
        }
        // They get the room that the other QueueAccesses of their accounts have left.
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
        input: &TeamInput,
    ) -> Verdict {
        let spec = &access.spec;
        if let Some(problem) = &broker.login_problem {
            let message = format!(
                "the broker cannot use the TokenReview API, so no ServiceAccount can log in: {problem}"
            );
            return Verdict::accepted(Reason::TokenReviewForbidden, message);
        }
        let mut names = spec.consume.iter().chain(&spec.publish);
        if let Some(name) = names.find(|name| !self.has_queue(name) && !self.has_exchange(name)) {
            let message = format!(
                "no Queue of this namespace declares a queue or exchange {name}: create it, or correct the name"
            );
            return Verdict::accepted(Reason::QueueMissing, message);
        }
        // The message is the same for an exchange that does not exist, so it reveals no names.
        if let Some(closed) = spec.publish_to.iter().find(|it| !input.opened.contains(it)) {
            let message = format!(
                "no Queue of namespace {} has an exchange {} with {} in openTo",
                closed.namespace, closed.exchange, self.vhost
            );
            return Verdict::accepted(Reason::NotOpened, message);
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
            "the names of all queues, exchanges, bindings and users of a namespace may have {} KiB: remove some",
            INVENTORY_LENGTH_MAX >> 10
        );
        Self::refused(Reason::TooLong, message)
    }
}

/// Older objects come first. Times are whole seconds, and within one an accepted object stays first.
fn seniority(metadata: &ObjectMeta, status: Option<&ObjectStatus>) -> (Option<Time>, bool) {
    let is_new = status.is_none_or(|status| status.virtual_host.is_none());
    (metadata.creation_timestamp.clone(), is_new)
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

fn refused_by_broker(object: &BrokerObject, problem: &ObjectProblem) -> Verdict {
    let message = &problem.message;
    if problem.reason == TOO_LONG {
        return Verdict::accepted(Reason::TooLong, message.clone());
    }
    match message.strip_suffix(UNCHANGEABLE) {
        Some(difference) => {
            let message = format!(
                "{difference}An existing queue or exchange cannot be changed: restore the earlier value, or use another name"
            );
            Verdict::accepted(Reason::ArgumentsDiffer, message)
        }
        None => Verdict::accepted(Reason::Refused, format!("{object}: {message}")),
    }
}

/// The objects of one Queue. Another Queue in `names` can own the queue for its dead letters.
fn declarations(vhost: &str, queue: &NamespaceQueue, names: &BTreeSet<String>) -> DesiredState {
    let (spec, name) = (&queue.spec, queue.queue_name());
    let mut state = DesiredState::default();
    let topology = &mut state.topology;
    let mut arguments = with_booleans(&spec.arguments);
    arguments.insert("x-queue-type".into(), json!(spec.type_));
    if let Some(key) = &spec.ordering_key {
        arguments.insert("x-ordering-key".into(), json!(key));
    }
    topology
        .queues
        .push(durable_queue(vhost, name.clone(), arguments));
    if spec.dead_letters.is_some() && !names.contains(&queue.dead_letter_name()) {
        // A classic queue has no delivery limit, so an inspection never drops a dead letter.
        let classic = [("x-queue-type".into(), json!(QueueType::Classic))].into();
        topology
            .queues
            .push(durable_queue(vhost, queue.dead_letter_name(), classic));
    }
    topology.policies.extend(policy(vhost, queue));
    topology.exchanges = spec
        .exchanges
        .iter()
        .map(|it| exchange(vhost, it))
        .collect();
    for binding in &spec.bindings {
        topology.bindings.push(QueueBinding {
            vhost: vhost.to_owned(),
            source: binding.exchange.clone(),
            destination: name.clone(),
            destination_type: DestinationType::Queue,
            routing_key: binding.routing_key.clone(),
            arguments: binding.arguments.clone(),
        });
    }
    state
}

fn durable_queue(vhost: &str, name: String, arguments: Arguments) -> Queue {
    Queue {
        vhost: vhost.to_owned(),
        name,
        durable: true,
        auto_delete: false,
        arguments,
    }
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

/// The policy with all settings that can change, if the Queue has some.
fn policy(vhost: &str, queue: &NamespaceQueue) -> Option<Policy> {
    let mut definition = Arguments::new();
    if let Some(dead_letters) = &queue.spec.dead_letters {
        let mut set = |key: &str, value: Value| definition.insert(key.to_owned(), value);
        set("dead-letter-exchange", json!(""));
        set("dead-letter-routing-key", json!(queue.dead_letter_name()));
        if queue.spec.type_ == QueueType::Quorum {
            // The strategy needs this overflow.
            set("dead-letter-strategy", json!("at-least-once"));
            set("overflow", json!("reject-publish"));
        }
        if let Some(after) = dead_letters.after {
            // The limit is the number of failures that a message survives.
            set("delivery-limit", json!(after.saturating_sub(1)));
        }
    }
    definition.extend(queue.spec.policy.clone());
    let name = queue.queue_name();
    (!definition.is_empty()).then(|| Policy {
        vhost: vhost.to_owned(),
        pattern: format!("^{}$", permissions::escaped(&name)),
        name,
        apply_to: "queues".into(),
        priority: POLICY_PRIORITY,
        definition,
    })
}

fn with_booleans(arguments: &Arguments) -> Arguments {
    let mut arguments = arguments.clone();
    for value in arguments.values_mut() {
        if let Some(boolean) = value.as_str().and_then(|text| text.parse().ok()) {
            *value = Value::Bool(boolean);
        }
    }
    arguments
}

fn consumer(vhost: &str, queue: &NamespaceQueue) -> Option<Consumer> {
    let consumers = queue.spec.consumers.clone()?;
    Some(Consumer {
        name: queue.name_any(),
        vhost: vhost.to_owned(),
        queue: queue.queue_name(),
        target: Some(consumers.target),
        scaling: consumers.scaling,
    })
}

#[cfg(test)]
mod tests;
