//! Policies, which apply settings to every queue or exchange whose name matches a pattern.
//!
//! Only the highest-priority matching policy applies, with ties broken by name (RabbitMQ's
//! tie-break depends on a hash). Operator policies are selected separately by the same rules, and
//! `policy_keys` merges any key that both set. As in RabbitMQ, a policy doesn't match a queue if it
//! contains a key that the queue's type doesn't support.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_amqp::{Table, Value};
use warren_model::QueueId;

use super::Topology;
use super::pattern::Pattern;
use super::policy_keys;
use super::queue_type::QueueType;
use super::records::QueueRecord;
use super::subscriptions::SUBSCRIBERS;
use super::vhost::Vhost;

/// A policy or an operator policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The virtual host.
    pub vhost: Arc<str>,
    /// Name, unique among the policies or operator policies of the virtual host.
    pub name: Arc<str>,
    /// True for an operator policy.
    pub operator: bool,
    /// Pattern for the names of queues and exchanges.
    pub pattern: Pattern,
    /// Types of objects that the policy applies to.
    pub apply_to: ApplyTo,
    /// Priority. The highest one applies.
    pub priority: i64,
    /// The definition as an encoded field table, without the length prefix.
    pub definition: Bytes,
}

impl Policy {
    /// Returns the memory of the pattern and the definition in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.pattern.memory_bytes() + self.definition.len()
    }

    /// Returns the value of a key in the definition.
    pub fn get(&self, key: &str) -> Option<Value<'_>> {
        Table::new(&self.definition).get(key).ok().flatten()
    }

    /// Checks that a policy is safe for a tenant's virtual host. Operator policies override the
    /// tenant's own settings, so they must not drop messages, except through stream retention. No
    /// policy may set `expires`, because dead-letter queues always look unused.
    ///
    /// # Errors
    /// Returns a user-facing message that says how to fix the policy.
    pub(super) fn check_for_tenant(&self) -> Result<(), String> {
        let has = |key| self.get(key).is_some();
        let drops_when_full = match self.get("overflow") {
            Some(overflow) => overflow.as_str() != Some("reject-publish"),
            None => {
                self.apply_to != ApplyTo::Streams && (has("max-length") || has("max-length-bytes"))
            }
        };
        let fix = if has("expires") {
            "remove expires, and limit the number of queues instead"
        } else if self.operator && has("message-ttl") {
            "remove message-ttl, and limit the stored bytes instead"
        } else if self.operator && drops_when_full {
            "set overflow to reject-publish"
        } else {
            return Ok(());
        };
        Err(format!(
            "policy '{}' would drop a tenant's messages and dead letters: {fix}",
            self.name
        ))
    }

    fn matches(&self, target: PolicyTarget, name: &str) -> bool {
        self.apply_to.includes(target) && self.pattern.matches(name) && self.supports(target)
    }

    /// Returns false if the definition has a key that RabbitMQ does not apply to this type of
    /// object.
    fn supports(&self, target: PolicyTarget) -> bool {
        Table::new(&self.definition)
            .iter()
            .map_while(Result::ok)
            .all(|(name, _)| policy_keys::applies_to(name, target))
    }
}

/// Types of objects that a policy applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplyTo {
    /// Queues and exchanges.
    All,
    /// Queues of all types.
    Queues,
    /// Classic queues.
    ClassicQueues,
    /// Quorum queues.
    QuorumQueues,
    /// Streams.
    Streams,
    /// Exchanges.
    Exchanges,
}

impl ApplyTo {
    /// All values, in the order of their codes in the log.
    pub const ALL: [Self; 6] = [
        Self::All,
        Self::Queues,
        Self::ClassicQueues,
        Self::QuorumQueues,
        Self::Streams,
        Self::Exchanges,
    ];

    /// Returns the name used in definitions.
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Queues => "queues",
            Self::ClassicQueues => "classic_queues",
            Self::QuorumQueues => "quorum_queues",
            Self::Streams => "streams",
            Self::Exchanges => "exchanges",
        }
    }

    /// Parses the name used in definitions.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|apply_to| apply_to.name() == name)
    }

    fn includes(self, target: PolicyTarget) -> bool {
        match self {
            Self::All => true,
            Self::Queues => target != PolicyTarget::Exchange,
            Self::ClassicQueues => target == PolicyTarget::Queue(QueueType::Classic),
            Self::QuorumQueues => target == PolicyTarget::Queue(QueueType::Quorum),
            Self::Streams => target == PolicyTarget::Queue(QueueType::Stream),
            Self::Exchanges => target == PolicyTarget::Exchange,
        }
    }
}

/// A queue or exchange that a policy may match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PolicyTarget {
    Queue(QueueType),
    Exchange,
}

/// Policies of a virtual host, sorted by descending priority and by name.
#[derive(Debug, Clone, Default)]
pub(super) struct Policies {
    users: Arc<Vec<Arc<Policy>>>,
    operators: Arc<Vec<Arc<Policy>>>,
    /// Whether any policy sets `subscribers`. If none does, routing can skip matching policies for
    /// each message.
    have_subscribers: bool,
}

impl Policies {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Policy>> {
        self.users.iter().chain(self.operators.iter())
    }

    pub(super) fn len(&self) -> usize {
        self.users.len() + self.operators.len()
    }

    pub(super) fn get(&self, operator: bool, name: &str) -> Option<&Arc<Policy>> {
        let list = if operator {
            &self.operators
        } else {
            &self.users
        };
        list.iter().find(|policy| *policy.name == *name)
    }

    pub(super) fn put(&mut self, policy: &Arc<Policy>) {
        self.delete(policy.operator, &policy.name);
        let list = Arc::make_mut(self.list_mut(policy.operator));
        let at = list.partition_point(|other| {
            (-i128::from(other.priority), &other.name)
                < (-i128::from(policy.priority), &policy.name)
        });
        list.insert(at, Arc::clone(policy));
        self.have_subscribers |= policy.get(SUBSCRIBERS).is_some();
    }

    pub(super) fn delete(&mut self, operator: bool, name: &str) {
        if self.get(operator, name).is_some() {
            Arc::make_mut(self.list_mut(operator)).retain(|policy| *policy.name != *name);
            self.have_subscribers = self.have_subscribers
                && self.iter().any(|policy| policy.get(SUBSCRIBERS).is_some());
        }
    }

    pub(super) fn have_subscribers(&self) -> bool {
        self.have_subscribers
    }

    /// Returns true if no policy has changed between the two clones.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.users, &other.users) && Arc::ptr_eq(&self.operators, &other.operators)
    }

    fn list_mut(&mut self, operator: bool) -> &mut Arc<Vec<Arc<Policy>>> {
        if operator {
            &mut self.operators
        } else {
            &mut self.users
        }
    }

    fn effective(&self, target: PolicyTarget, name: &str) -> EffectivePolicy {
        EffectivePolicy {
            policy: first_match(&self.users, target, name),
            operator: first_match(&self.operators, target, name),
        }
    }
}

fn first_match(policies: &[Arc<Policy>], target: PolicyTarget, name: &str) -> Option<Arc<Policy>> {
    policies
        .iter()
        .find(|policy| policy.matches(target, name))
        .cloned()
}

/// The policies that apply to a queue or exchange.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EffectivePolicy {
    /// The policy with the highest priority.
    pub policy: Option<Arc<Policy>>,
    /// The operator policy with the highest priority.
    pub operator: Option<Arc<Policy>>,
}

impl EffectivePolicy {
    /// Returns the effective value of a key.
    pub fn get(&self, key: &str) -> Option<Value<'_>> {
        let user = self.policy.as_ref().and_then(|policy| policy.get(key));
        let operator = self.operator.as_ref().and_then(|policy| policy.get(key));
        let (Some(user), Some(operator)) = (user, operator) else {
            return user.or(operator);
        };
        Some(policy_keys::merge(key, user, operator))
    }

    /// Returns all keys and their effective values, sorted by key.
    pub fn values(&self) -> Vec<(&str, Value<'_>)> {
        let policies = self.policy.iter().chain(&self.operator);
        let entries =
            policies.flat_map(|policy| Table::new(&policy.definition).iter().map_while(Result::ok));
        let mut keys: Vec<_> = entries.map(|(key, _)| key).collect();
        keys.sort_unstable();
        keys.dedup();
        keys.into_iter()
            .filter_map(|key| Some((key, self.get(key)?)))
            .collect()
    }
}

impl Vhost {
    /// Returns the policies that apply to a queue.
    pub fn policy_of_queue(&self, queue: &QueueRecord) -> EffectivePolicy {
        self.policies.effective(
            PolicyTarget::Queue(QueueType::of(&queue.arguments)),
            queue.original_name(),
        )
    }

    /// Returns the policies that apply to an exchange.
    pub fn policy_of_exchange(&self, name: &str) -> EffectivePolicy {
        self.policies.effective(PolicyTarget::Exchange, name)
    }

    /// Returns all policies, then all operator policies, both sorted by descending priority.
    pub fn policies(&self) -> impl Iterator<Item = &Arc<Policy>> {
        self.policies.iter()
    }
}

impl Topology {
    /// Returns the policies that apply to a queue.
    pub fn policy_of(&self, queue: &QueueRecord) -> EffectivePolicy {
        self.vhost(&queue.vhost)
            .map(|vhost| vhost.policy_of_queue(queue))
            .unwrap_or_default()
    }

    /// Returns existing queues that were paused or resumed since `before`.
    pub fn queues_toggled_since(&self, before: &Self) -> Vec<Arc<QueueRecord>> {
        // The sets are usually identical and may be large, so compare their pointers first.
        if Arc::ptr_eq(&self.paused, &before.paused) {
            return Vec::new();
        }
        let both = self.paused.iter().chain(before.paused.iter());
        both.filter(|id| self.is_paused(**id) != before.is_paused(**id))
            .filter_map(|id| self.queue_by_id(*id))
            .map(Arc::clone)
            .collect()
    }

    /// Returns the queues of all virtual hosts whose policies or migration stage have changed since `before`. Each of them
    /// may have new settings, see [`Self::reconfigured_queue`].
    pub fn queues_with_changed_policies(&self, before: &Self) -> Vec<QueueId> {
        self.vhosts()
            .filter(|vhost| {
                before
                    .vhost(vhost.name())
                    .is_some_and(|earlier| !earlier.policies.is_same(&vhost.policies))
                    || before.migration_stage(vhost.name()) != self.migration_stage(vhost.name())
            })
            .flat_map(Vhost::queues)
            .map(|queue| queue.id)
            .collect()
    }

    /// Returns the queue if it still exists and its settings have changed since `before`.
    pub fn reconfigured_queue(&self, id: QueueId, before: &Self) -> Option<&Arc<QueueRecord>> {
        self.queue_by_id(id)
            .filter(|queue| self.has_new_settings(queue, before))
    }

    fn has_new_settings(&self, queue: &QueueRecord, before: &Self) -> bool {
        before
            .queue_by_id(queue.id)
            .is_some_and(|earlier| before.settings(earlier) != self.settings(queue))
    }
}
