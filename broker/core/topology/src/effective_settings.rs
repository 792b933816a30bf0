//! Computes a queue's effective settings from its declaration and policies.

use alloc::sync::Arc;

use warren_amqp::Value;
use warren_model::queue_settings::{DeadLettering, Overflow, QueueKind, QueueSettings};

use super::Topology;
use super::arguments::lookup;
use super::policy::EffectivePolicy;
use super::queue_arguments::{
    DEAD_LETTER_EXCHANGE, DEAD_LETTER_ROUTING_KEY, Effect, QUEUE_ARGUMENTS, QueueArgument,
};
use super::queue_type::QueueType;
use super::records::QueueRecord;
use super::vhost::Vhost;

/// The default `x-delivery-limit` of quorum queues (RabbitMQ 4.3).
const DELIVERY_LIMIT: u32 = 20;

impl Topology {
    /// Returns the effective settings that the queue's shard should apply.
    pub fn settings(&self, queue: &QueueRecord) -> QueueSettings {
        let settings = QueueSettings {
            logged: queue.is_logged(),
            auto_delete: queue.auto_delete,
            paused: self.is_paused(queue.id),
            ..QueueSettings::default()
        };
        if queue.delayed_exchange().is_some() {
            return QueueSettings {
                kind: QueueKind::Delayed,
                ..settings
            };
        }
        let options = self.options(queue);
        let mut settings = with_defaults(settings, options.queue_type, self.consumer_timeout);
        for argument in QUEUE_ARGUMENTS {
            if let Effect::Setting(apply) = argument.effect
                && let Some(value) = options.effective(argument)
            {
                apply(&mut settings, value);
            }
        }
        // A classic queue's `x-overflow` argument normally overrides policies. But the tenant chose
        // it for their own limit, so it must not make the operator policy's limit drop messages.
        if settings.kind == QueueKind::Classic
            && options.has_limit_of_operator(&settings)
            && self
                .vhost(&queue.vhost)
                .is_some_and(Vhost::belongs_to_tenant)
        {
            settings.overflow = Overflow::RejectPublish;
        }
        resolve_dependencies(&mut settings);
        if let Some(stage) = self.migration_stage(&queue.vhost) {
            stage.suspend(&queue.name, &mut settings);
        }
        settings
    }

    /// Returns the dead-letter exchange of a queue and the optional routing key for dead letters.
    /// Returns `None` if the queue drops its dead letters.
    pub fn dead_letter(&self, queue: &QueueRecord) -> Option<(Arc<str>, Option<Arc<str>>)> {
        let options = self.options(queue);
        let exchange = options.text(DEAD_LETTER_EXCHANGE)?;
        let routing_key = options.text(DEAD_LETTER_ROUTING_KEY);
        Some((Arc::from(exchange), routing_key.map(Arc::from)))
    }

    fn options<'a>(&self, queue: &'a QueueRecord) -> QueueOptions<'a> {
        QueueOptions {
            queue_type: QueueType::of(&queue.arguments),
            arguments: &queue.arguments,
            policy: self.policy_of(queue),
        }
    }
}

/// The arguments of a queue and the policies that match it.
struct QueueOptions<'a> {
    queue_type: QueueType,
    arguments: &'a [u8],
    policy: EffectivePolicy,
}

impl QueueOptions<'_> {
    /// Returns the effective value of an argument, or `None` if it is not set or does not apply to
    /// the queue type.
    fn effective(&self, argument: &QueueArgument) -> Option<Value<'_>> {
        if !argument.types.contains(self.queue_type) {
            return None;
        }
        let declared = lookup(self.arguments, argument.name);
        let policy = argument
            .policy
            .and_then(|_| self.policy.get(argument.policy_name()));
        argument
            .precedence
            .select(self.queue_type, declared, policy)
    }

    /// Returns whether a length limit in `settings` comes from the operator policy.
    fn has_limit_of_operator(&self, settings: &QueueSettings) -> bool {
        let Some(policy) = &self.policy.operator else {
            return false;
        };
        let limits = [
            ("max-length", settings.max_length),
            ("max-length-bytes", settings.max_length_bytes),
        ];
        limits.into_iter().any(|(key, effective)| {
            let limit = policy.get(key).and_then(|value| value.as_integer());
            limit.is_some_and(|limit| u64::try_from(limit).ok() == effective)
        })
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.effective(QueueArgument::named(name)?)?.as_str()
    }
}

fn with_defaults(
    settings: QueueSettings,
    queue_type: QueueType,
    consumer_timeout: Option<u64>,
) -> QueueSettings {
    match queue_type {
        QueueType::Classic => settings,
        QueueType::Quorum => QueueSettings {
            kind: QueueKind::Quorum,
            max_priority: warren_model::limits::QUORUM_PRIORITY_MAX,
            delivery_limit: Some(DELIVERY_LIMIT),
            consumer_timeout,
            ..settings
        },
        QueueType::Stream => QueueSettings {
            kind: QueueKind::Stream,
            ..settings
        },
    }
}

/// Adjusts settings that depend on each other.
fn resolve_dependencies(settings: &mut QueueSettings) {
    // RabbitMQ ignores the strategy `at-least-once` if the queue drops messages when it is full.
    if settings.dead_lettering == DeadLettering::AtLeastOnce
        && settings.overflow != Overflow::RejectPublish
    {
        settings.dead_lettering = DeadLettering::AtMostOnce;
    }
    settings.retry_delay = settings.retry_delay.filter(|delay| delay.min_millis > 0);
    if let Some(delay) = &mut settings.retry_delay
        && delay.max_millis == 0
    {
        delay.max_millis = delay.min_millis;
    }
}
