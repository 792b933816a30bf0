//! The table of queue arguments.
//!
//! Each row of [`QUEUE_ARGUMENTS`] has an argument's name, queue types, value rule, policy key, precedence and target
//! setting. Four places read the table:
//!
//! - `arguments/queue.rs` validates declarations,
//! - `policy_keys.rs` validates policies and selects the queues that they apply to,
//! - `effective_settings.rs` computes a queue's effective settings,
//! - `page.rs` writes `docs/reference/queue-arguments.md`.
//!
//! To add an argument, add a row here, add its setting to `queue_settings.rs`, and use the setting where the queue
//! applies it. An argument without effect needs only the row. Then run
//! `WARREN_UPDATE=1 cargo test -p warren-topology --test queue_arguments` to update the page.
//!
//! The policy key of an argument is its name without `x-`.

mod keys;
mod page;

use warren_amqp::Value;
use warren_model::queue_settings::{
    Backoff, DeadLettering, Deduplication, KeySource, Overflow, QueueKind, QueueSettings, Rate,
    RetryDelay, RetryType,
};
use warren_model::time::interval_millis;

use super::queue_type::{QueueType, QueueTypes};
use crate::limits;

pub(super) use keys::check_keys;
pub use page::queue_arguments_page;

/// The argument that names the dead-letter exchange.
pub(super) const DEAD_LETTER_EXCHANGE: &str = "x-dead-letter-exchange";
/// The argument that replaces the routing key of dead letters.
pub(super) const DEAD_LETTER_ROUTING_KEY: &str = "x-dead-letter-routing-key";
/// The argument that limits the age of a stream's messages.
pub(super) const MAX_AGE: &str = "x-max-age";
/// The header that deduplication compares, and the only valid value of the argument with the same name.
pub(super) const DEDUPLICATION_HEADER: &str = "x-deduplication-header";

/// A queue argument.
pub(super) struct QueueArgument {
    /// Name in `queue.declare`.
    pub(super) name: &'static str,
    /// Queue types that accept the argument.
    pub(super) types: QueueTypes,
    /// Valid values in declarations.
    pub(super) value: ArgumentValue,
    /// The corresponding policy key, or `None` if policies cannot set this argument.
    pub(super) policy: Option<PolicyKey>,
    /// Which value wins if both the declaration and a policy set one.
    pub(super) precedence: Precedence,
    /// Effect on the queue.
    pub(super) effect: Effect,
    /// Explains the argument to users, in `docs/reference/queue-arguments.md`.
    pub(super) description: &'static str,
}

impl QueueArgument {
    /// Looks an argument up by its name.
    pub(super) fn named(name: &str) -> Option<&'static Self> {
        QUEUE_ARGUMENTS
            .iter()
            .find(|argument| argument.name == name)
    }

    /// The argument's name in policies.
    pub(super) fn policy_name(&self) -> &'static str {
        self.name.strip_prefix("x-").unwrap_or(self.name)
    }
}

/// Returns whether the broker recognizes a queue argument. Unknown ones are stored but have no
/// effect.
pub fn is_queue_argument(name: &str) -> bool {
    name == super::predeclared::MANAGED_BY || QueueArgument::named(name).is_some()
}

/// Valid values of an argument.
#[derive(Clone, Copy)]
pub(super) enum ArgumentValue {
    /// Any value is accepted. The string tells users which values have an effect.
    Any(&'static str),
    Boolean,
    /// A non-negative integer.
    Count,
    /// A positive integer.
    Positive,
    /// Milliseconds from 0 to ten years.
    Millis,
    /// Milliseconds from 1 to ten years.
    PositiveMillis,
    /// A string; requires [`DEAD_LETTER_EXCHANGE`].
    DeadLetterRoutingKey,
    /// An integer from 0 to 255.
    Priority,
    /// A number and a unit of time.
    Age,
    /// The integer 2.
    Version,
    /// One of these strings. The second field is RabbitMQ's error for other strings.
    OneOf(&'static [&'static str], &'static str),
    /// An integer from 1 to [`warren_model::limits::DEDUPLICATION_KEYS`].
    CacheSize,
    /// [`DEDUPLICATION_HEADER`].
    DeduplicationHeader,
    /// `routing-key` or `header:NAME`. Cannot be combined with `x-max-priority`.
    OrderingKey,
    /// `routing-key` or `header:NAME`.
    FairnessKey,
    /// An integer from 1 to `u32::MAX`.
    MaxUnacked,
    /// A count and a period, such as `30/m`.
    Rate,
}

/// A key in the definition of a policy.
#[derive(Clone, Copy)]
pub(super) struct PolicyKey {
    /// Valid values.
    pub(super) value: PolicyValue,
    /// The end of RabbitMQ's error text for an invalid value.
    pub(super) error: &'static str,
    /// True if a policy with this key also matches queues of types that do not accept the argument. RabbitMQ excludes
    /// such queues for most keys.
    pub(super) matches_all_types: bool,
    /// Which value wins if both a policy and an operator policy set one. `None` if the key isn't
    /// allowed in operator policies.
    pub(super) operator: Option<OperatorMerge>,
}

/// Valid values of a policy key.
#[derive(Clone, Copy)]
pub(super) enum PolicyValue {
    AtLeast(i64),
    Between(i64, i64),
    Integer,
    Text,
    OneOf(&'static [&'static str]),
    /// A list of strings.
    Names,
    /// A number and a unit of time.
    Age,
    /// `routing-key` or `header:NAME`.
    KeySource,
    /// A count and a period, such as `30/m`.
    Rate,
}

/// Which value wins if both a policy and an operator policy set a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OperatorMerge {
    /// The smaller number.
    Smaller,
    /// The smaller number. A negative number means no limit.
    SmallerLimit,
    /// The lower rate.
    LowerRate,
    /// The greater number.
    Greater,
    /// The operator policy's value.
    Operator,
}

/// Which value wins if both the declaration and a policy set one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Precedence {
    /// The argument.
    Argument,
    /// The policy.
    Policy,
    /// The argument for classic queues, the policy for quorum queues.
    PolicyUnlessClassic,
    /// The smaller number; the policy for streams.
    Smaller,
    /// The smaller number. A negative number means no limit.
    SmallerLimit,
    /// The lower rate.
    LowerRate,
}

/// Effect of an argument.
#[derive(Clone, Copy)]
pub(super) enum Effect {
    /// Stores the value in the settings of the queue. Rows apply in the order of the table.
    Setting(fn(&mut QueueSettings, Value<'_>)),
    /// Selects the queue type or the dead-letter target, which are not settings.
    Other,
    /// No effect. Accepted for compatibility with RabbitMQ.
    None,
}

impl Precedence {
    /// The value that takes effect.
    pub(super) fn select<'v>(
        self,
        queue_type: QueueType,
        argument: Option<Value<'v>>,
        policy: Option<Value<'v>>,
    ) -> Option<Value<'v>> {
        let both = [argument, policy].into_iter().flatten();
        match (self, queue_type) {
            (Self::Policy, _)
            | (Self::PolicyUnlessClassic, QueueType::Quorum | QueueType::Stream)
            | (Self::Smaller, QueueType::Stream) => policy.or(argument),
            (Self::Argument | Self::PolicyUnlessClassic, _) => argument.or(policy),
            (Self::Smaller, _) => both
                .filter(|value| number(*value).is_some())
                .min_by_key(|value| number(*value)),
            (Self::SmallerLimit, _) => both
                .filter(|value| value.as_integer().is_some())
                .min_by_key(|value| number(*value).unwrap_or(u64::MAX)),
            (Self::LowerRate, _) => lower_rate(both),
        }
    }
}

const OVERFLOWS: &[&str] = &["drop-head", "reject-publish", "reject-publish-dlx"];
const STRATEGIES: &[&str] = &["at-most-once", "at-least-once"];
const LEADER_LOCATORS: &[&str] = &[
    "client-local",
    "balanced",
    "random",
    "least-leaders",
    "min-masters",
];
const RETRY_TYPES: &[&str] = &["all", "failed", "returned", "disabled"];
const BACKOFFS: &[&str] = &["linear", "exponential"];
const MAX_UNACKED_POLICY: PolicyKey = policy(
    PolicyValue::Between(1, u32::MAX as i64),
    "is not a valid maximum of unacknowledged messages. Must be an integer from 1 to 4294967295",
);
const RATE_POLICY: PolicyKey = policy(
    PolicyValue::Rate,
    "is not a valid delivery rate. Must be a count per s, m, h or d, such as 30/m or 100/15m",
);

const fn policy(value: PolicyValue, error: &'static str) -> PolicyKey {
    PolicyKey {
        value,
        error,
        matches_all_types: false,
        operator: None,
    }
}

impl PolicyKey {
    const fn merged(self, operator: OperatorMerge) -> Self {
        Self {
            operator: Some(operator),
            ..self
        }
    }

    const fn for_all_types(self) -> Self {
        Self {
            matches_all_types: true,
            ..self
        }
    }
}

/// All queue arguments, listed in RabbitMQ 4.3's validation order so that clients see the same
/// first error.
pub(super) static QUEUE_ARGUMENTS: &[QueueArgument] = &[
    QueueArgument {
        name: "x-expires",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::PositiveMillis,
        policy: Some(
            policy(PolicyValue::AtLeast(1), "is not a valid queue expiry")
                .merged(OperatorMerge::Smaller),
        ),
        precedence: Precedence::Smaller,
        effect: Effect::Setting(|settings, value| settings.expires = number(value)),
        description: "Deletes the queue after this long with no consumers, `basic.get`, redeclaration or settings change. A quorum queue is kept while it has unacknowledged messages.",
    },
    QueueArgument {
        name: "x-message-ttl",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::Millis,
        policy: Some(
            policy(PolicyValue::AtLeast(0), "is not a valid message TTL")
                .merged(OperatorMerge::Smaller),
        ),
        precedence: Precedence::Smaller,
        effect: Effect::Setting(|settings, value| settings.message_ttl = number(value)),
        description: "Expires messages that have waited in the queue for this long.",
    },
    QueueArgument {
        name: DEAD_LETTER_EXCHANGE,
        types: QueueTypes::CLASSIC_AND_QUORUM,
        // This value's type is checked separately, before all other arguments.
        value: ArgumentValue::Any("string"),
        policy: Some(policy(
            PolicyValue::Text,
            "is not a valid dead letter exchange name",
        )),
        precedence: Precedence::Argument,
        effect: Effect::Setting(|settings, value| {
            if value.as_str().is_some() {
                settings.dead_lettering = DeadLettering::AtMostOnce;
            }
        }),
        description: "The exchange that receives rejected, expired and dropped messages.",
    },
    QueueArgument {
        name: DEAD_LETTER_ROUTING_KEY,
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::DeadLetterRoutingKey,
        policy: Some(policy(
            PolicyValue::Text,
            "is not a valid dead letter routing key",
        )),
        precedence: Precedence::Argument,
        effect: Effect::Other,
        description: "Replaces the routing keys of dead letters. Consumers see at most its first 255 bytes.",
    },
    QueueArgument {
        name: "x-dead-letter-strategy",
        types: QueueTypes::QUORUM,
        value: ArgumentValue::OneOf(STRATEGIES, "invalid_dlx_strategy"),
        policy: Some(policy(
            PolicyValue::OneOf(STRATEGIES),
            "is not a valid dead letter strategy",
        )),
        precedence: Precedence::Argument,
        effect: Effect::Setting(|settings, value| {
            let has_exchange = settings.dead_lettering != DeadLettering::None;
            if has_exchange && value.as_str() == Some("at-least-once") {
                settings.dead_lettering = DeadLettering::AtLeastOnce;
            }
        }),
        description: "`at-least-once` keeps a dead letter until every target queue has confirmed it. Falls back to `at-most-once` unless `x-overflow` is `reject-publish`.",
    },
    QueueArgument {
        name: "x-max-length",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::Count,
        policy: Some(
            policy(PolicyValue::AtLeast(0), "is not a valid maximum length")
                .merged(OperatorMerge::Smaller),
        ),
        precedence: Precedence::Smaller,
        effect: Effect::Setting(|settings, value| settings.max_length = number(value)),
        description: "Maximum number of ready messages.",
    },
    QueueArgument {
        name: "x-max-length-bytes",
        types: QueueTypes::ALL,
        value: ArgumentValue::Count,
        policy: Some(
            policy(
                PolicyValue::AtLeast(0),
                "is not a valid maximum length in bytes",
            )
            .merged(OperatorMerge::Smaller),
        ),
        precedence: Precedence::Smaller,
        effect: Effect::Setting(|settings, value| settings.max_length_bytes = number(value)),
        description: "Maximum total body size of ready messages, in bytes. A stream counts all messages, including properties and about 40 bytes of overhead each.",
    },
    QueueArgument {
        name: "x-max-in-memory-length",
        types: QueueTypes::QUORUM,
        value: ArgumentValue::Count,
        policy: Some(
            policy(
                PolicyValue::AtLeast(0),
                "is not a valid maximum memory in bytes",
            )
            .merged(OperatorMerge::Smaller),
        ),
        precedence: Precedence::Smaller,
        effect: Effect::None,
        description: "Messages in the message log are kept on disk.",
    },
    QueueArgument {
        name: "x-max-in-memory-bytes",
        types: QueueTypes::QUORUM,
        value: ArgumentValue::Count,
        policy: Some(
            policy(
                PolicyValue::AtLeast(0),
                "is not a valid maximum memory in bytes",
            )
            .merged(OperatorMerge::Smaller),
        ),
        precedence: Precedence::Smaller,
        effect: Effect::None,
        description: "Messages in the message log are kept on disk.",
    },
    QueueArgument {
        name: "x-max-priority",
        types: QueueTypes::CLASSIC,
        value: ArgumentValue::Priority,
        policy: None,
        precedence: Precedence::Argument,
        effect: Effect::Setting(|settings, value| {
            settings.max_priority = number(value)
                .and_then(|priority| u8::try_from(priority).ok())
                .unwrap_or(0);
        }),
        description: "The highest message priority. Quorum queues always support priorities 0 to 31.",
    },
    QueueArgument {
        name: "x-overflow",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::OneOf(OVERFLOWS, "invalid_overflow"),
        policy: Some(
            policy(
                PolicyValue::OneOf(OVERFLOWS),
                "is not a valid overflow value",
            )
            .merged(OperatorMerge::Operator),
        ),
        precedence: Precedence::PolicyUnlessClassic,
        effect: Effect::Setting(|settings, value| {
            settings.overflow = match (value.as_str(), settings.kind) {
                (Some("reject-publish"), _) => Overflow::RejectPublish,
                (Some("reject-publish-dlx"), QueueKind::Classic) => {
                    Overflow::RejectPublishDeadLetter
                }
                _ => Overflow::DropHead,
            };
        }),
        description: "What a full queue does: drop its oldest message, reject publishes with `basic.nack`, or reject \
                      and dead-letter them. Quorum queues treat `reject-publish-dlx` as `drop-head`.",
    },
    QueueArgument {
        name: "x-queue-mode",
        types: QueueTypes::CLASSIC,
        value: ArgumentValue::Any("any"),
        policy: Some(policy(
            PolicyValue::OneOf(&["default", "lazy"]),
            "is not a valid queue-mode value",
        )),
        precedence: Precedence::Argument,
        effect: Effect::None,
        description: "Classic queues always keep logged messages on disk.",
    },
    QueueArgument {
        name: "x-queue-version",
        types: QueueTypes::CLASSIC,
        value: ArgumentValue::Version,
        policy: Some(
            policy(
                PolicyValue::Between(1, 2),
                "is not a valid queue-version value",
            )
            .merged(OperatorMerge::Operator)
            .for_all_types(),
        ),
        precedence: Precedence::Argument,
        effect: Effect::None,
        description: "Warren has only one storage format.",
    },
    QueueArgument {
        name: "x-single-active-consumer",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::Boolean,
        policy: None,
        precedence: Precedence::Argument,
        effect: Effect::Setting(|settings, value| {
            settings.single_active_consumer = value == Value::Bool(true);
        }),
        description: "Delivers to one consumer at a time, and fails over to another when it leaves.",
    },
    QueueArgument {
        name: QueueType::ARGUMENT,
        types: QueueTypes::ALL,
        value: ArgumentValue::Any("`classic`, `quorum`, `stream`"),
        policy: None,
        precedence: Precedence::Argument,
        effect: Effect::Other,
        description: "The queue type. Durable queues that are neither exclusive nor auto-delete use the virtual host's default type if you omit it.",
    },
    QueueArgument {
        name: "x-delivery-limit",
        types: QueueTypes::QUORUM,
        value: ArgumentValue::Any("integer"),
        policy: Some(
            policy(PolicyValue::Integer, "is not a valid delivery limit")
                .merged(OperatorMerge::SmallerLimit),
        ),
        precedence: Precedence::SmallerLimit,
        effect: Effect::Setting(|settings, value| {
            settings.delivery_limit =
                number(value).map(|limit| u32::try_from(limit).unwrap_or(u32::MAX));
            settings.has_explicit_delivery_limit = settings.delivery_limit.is_some();
        }),
        description: "How many failed deliveries a message survives before it is dropped or dead-lettered. Default: 20. A negative number disables the limit, and non-integers are ignored. `basic.nack` counts only if you set a limit and `rabbitmq_compatibility` isn't 4.3.",
    },
    QueueArgument {
        name: "x-delayed-retry-type",
        types: QueueTypes::QUORUM,
        value: ArgumentValue::Any("`all`, `failed`, `returned`, `disabled`"),
        policy: Some(
            policy(
                PolicyValue::OneOf(RETRY_TYPES),
                "is not a valid delayed retry type. Must be one of: all, failed, returned, disabled",
            )
            .for_all_types()
            .merged(OperatorMerge::Operator),
        ),
        precedence: Precedence::Policy,
        effect: Effect::Setting(|settings, value| {
            let retry_type = match value.as_str() {
                Some("all") => RetryType::All,
                Some("failed") => RetryType::Failed,
                Some("returned") => RetryType::Returned,
                _ => return,
            };
            settings.retry_delay = Some(RetryDelay {
                retry_type,
                backoff: Backoff::Linear,
                min_millis: 0,
                max_millis: 0,
            });
        }),
        description: "Which redeliveries to delay: `failed` (`basic.reject`, a closed channel, or a `basic.nack` that counts towards `x-delivery-limit`), `returned` (`basic.nack`) or `all`. Any other value, or omitting `x-delayed-retry-min`, disables the delay.",
    },
    QueueArgument {
        name: "x-delayed-retry-min",
        types: QueueTypes::QUORUM,
        value: ArgumentValue::Any("milliseconds from 1"),
        policy: Some(
            policy(
                PolicyValue::AtLeast(1),
                "is not a valid delayed retry minimum delay. Must be a positive integer",
            )
            .for_all_types()
            .merged(OperatorMerge::Greater),
        ),
        precedence: Precedence::Smaller,
        effect: Effect::Setting(|settings, value| {
            if let (Some(delay), Some(millis)) = (&mut settings.retry_delay, number(value)) {
                delay.min_millis = millis;
            }
        }),
        description: "The delay before the first redelivery. It grows with each failed delivery, as set by `x-delayed-retry-backoff`.",
    },
    QueueArgument {
        name: "x-delayed-retry-max",
        types: QueueTypes::QUORUM,
        value: ArgumentValue::Any("milliseconds from 1"),
        policy: Some(
            policy(
                PolicyValue::AtLeast(1),
                "is not a valid delayed retry maximum delay. Must be a positive integer",
            )
            .for_all_types()
            .merged(OperatorMerge::Smaller),
        ),
        precedence: Precedence::Smaller,
        effect: Effect::Setting(|settings, value| {
            if let (Some(delay), Some(millis)) = (&mut settings.retry_delay, number(value)) {
                delay.max_millis = millis;
            }
        }),
        description: "The longest delay. Default: `x-delayed-retry-min`.",
    },
    QueueArgument {
        name: "x-delayed-retry-backoff",
        types: QueueTypes::QUORUM,
        value: ArgumentValue::OneOf(BACKOFFS, "\"expected linear or exponential\""),
        policy: Some(
            policy(
                PolicyValue::OneOf(BACKOFFS),
                "is not a valid delayed retry backoff. Must be linear or exponential",
            )
            .merged(OperatorMerge::Operator),
        ),
        precedence: Precedence::Policy,
        effect: Effect::Setting(|settings, value| {
            if let Some(delay) = &mut settings.retry_delay
                && value.as_str() == Some("exponential")
            {
                delay.backoff = Backoff::Exponential;
            }
        }),
        description: "How the delay grows. `linear`, the default, adds the minimum for each failed delivery. `exponential` doubles the delay and adds up to 50% of jitter; at the cap, delays vary from two thirds of the maximum to the maximum, but never fall below the minimum. Requires the three settings above. Not in RabbitMQ.",
    },
    QueueArgument {
        name: "x-consumer-timeout",
        types: QueueTypes::QUORUM,
        value: ArgumentValue::Count,
        policy: Some(
            policy(PolicyValue::AtLeast(0), "is not a valid consumer timeout").for_all_types(),
        ),
        precedence: Precedence::Smaller,
        effect: Effect::Setting(|settings, value| settings.consumer_timeout = number(value)),
        description: "How long a consumer has to acknowledge a message, in milliseconds. Default: the `consumer_timeout_ms` setting, normally 1800000 (30 minutes).",
    },
    QueueArgument {
        name: "x-consumer-disconnected-timeout",
        types: QueueTypes::QUORUM,
        value: ArgumentValue::Count,
        policy: Some(
            policy(
                PolicyValue::AtLeast(0),
                "is not a valid consumer disconnected timeout",
            )
            .for_all_types(),
        ),
        precedence: Precedence::Smaller,
        effect: Effect::None,
        description: "The broker requeues a consumer's messages as soon as its connection ends.",
    },
    QueueArgument {
        name: MAX_AGE,
        types: QueueTypes::STREAM,
        value: ArgumentValue::Age,
        policy: Some(policy(PolicyValue::Age, "is not a valid max age")),
        precedence: Precedence::Policy,
        effect: Effect::Setting(|settings, value| {
            settings.max_age = value.as_str().and_then(|age| age_millis(age.as_bytes()));
        }),
        description: "Deletes messages older than this.",
    },
    QueueArgument {
        name: "x-stream-max-segment-size-bytes",
        types: QueueTypes::STREAM,
        value: ArgumentValue::Count,
        policy: Some(policy(
            PolicyValue::AtLeast(0),
            "is not a valid segment size",
        )),
        precedence: Precedence::Policy,
        effect: Effect::None,
        description: "All queues share the message log's segments. Accepts up to 3,000,000,000.",
    },
    QueueArgument {
        name: "x-stream-filter-size-bytes",
        types: QueueTypes::STREAM,
        value: ArgumentValue::Count,
        policy: Some(
            policy(
                PolicyValue::Between(16, 255),
                "is not a valid filter size. Valid range is 16-255",
            )
            .for_all_types(),
        ),
        precedence: Precedence::Policy,
        effect: Effect::None,
        description: "Filters have a fixed size. Accepts 16 to 255.",
    },
    QueueArgument {
        name: "x-initial-cluster-size",
        types: QueueTypes::STREAM,
        value: ArgumentValue::Positive,
        policy: Some(policy(
            PolicyValue::AtLeast(0),
            "is not a valid cluster size",
        )),
        precedence: Precedence::Policy,
        effect: Effect::None,
        description: "Replication is set for the whole cluster, not per queue.",
    },
    QueueArgument {
        name: "x-quorum-initial-group-size",
        types: QueueTypes::QUORUM,
        value: ArgumentValue::Positive,
        policy: None,
        precedence: Precedence::Argument,
        effect: Effect::None,
        description: "Replication is set for the whole cluster, not per queue.",
    },
    QueueArgument {
        name: "x-queue-leader-locator",
        types: QueueTypes::ALL,
        value: ArgumentValue::OneOf(LEADER_LOCATORS, "invalid_queue_locator_arg"),
        policy: Some(policy(
            PolicyValue::OneOf(LEADER_LOCATORS),
            "is not a valid queue leader locator value",
        )),
        precedence: Precedence::Argument,
        effect: Effect::None,
        description: "A new queue goes to the shard with the fewest queues.",
    },
    QueueArgument {
        name: "x-queue-master-locator",
        types: QueueTypes::CLASSIC,
        value: ArgumentValue::Any("any"),
        policy: None,
        precedence: Precedence::Argument,
        effect: Effect::None,
        description: "A new queue goes to the shard with the fewest queues. RabbitMQ 4.3 rejects this argument by default.",
    },
    QueueArgument {
        name: "x-message-deduplication",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::Boolean,
        policy: None,
        precedence: Precedence::Argument,
        effect: Effect::Setting(|settings, value| {
            settings.deduplication = (value == Value::Bool(true)).then_some(Deduplication {
                cache_size: limits::DEDUPLICATION_KEYS_DEFAULT,
                cache_millis: None,
            });
        }),
        description: "Drops a message if its `x-deduplication-header` header matches an earlier message's.",
    },
    QueueArgument {
        name: "x-cache-size",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::CacheSize,
        policy: None,
        precedence: Precedence::Argument,
        effect: Effect::Setting(|settings, value| {
            let size = number(value).and_then(|size| u32::try_from(size).ok());
            if let (Some(deduplication), Some(size)) = (&mut settings.deduplication, size) {
                deduplication.cache_size = size;
            }
        }),
        description: "How many header values deduplication remembers. Default: 128.",
    },
    QueueArgument {
        name: "x-cache-ttl",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::Count,
        policy: None,
        precedence: Precedence::Argument,
        effect: Effect::Setting(|settings, value| {
            if let Some(deduplication) = &mut settings.deduplication {
                deduplication.cache_millis = number(value);
            }
        }),
        description: "How long deduplication remembers a header value, in milliseconds. Default: no limit.",
    },
    QueueArgument {
        name: DEDUPLICATION_HEADER,
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::DeduplicationHeader,
        policy: None,
        precedence: Precedence::Argument,
        effect: Effect::None,
        description: "Deduplication always compares the header `x-deduplication-header`.",
    },
    QueueArgument {
        name: "x-ordering-key",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::OrderingKey,
        policy: Some(policy(
            PolicyValue::KeySource,
            "is not a valid ordering key. Must be routing-key or header:NAME",
        )),
        precedence: Precedence::Argument,
        effect: Effect::Setting(|settings, value| {
            settings.ordering_key = value.as_str().and_then(key_source);
        }),
        description: "Delivers a message only after all earlier ones with the same key are settled. See [Ordering keys](#ordering-keys).",
    },
    QueueArgument {
        name: "x-fairness-key",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::FairnessKey,
        policy: Some(policy(
            PolicyValue::KeySource,
            "is not a valid fairness key. Must be routing-key or header:NAME",
        )),
        precedence: Precedence::Argument,
        effect: Effect::Setting(|settings, value| {
            settings.fairness_key = value.as_str().and_then(key_source);
        }),
        description: "Shares the consumers between keys, so that one key's backlog doesn't hold up the others. See [Fairness and limits](#fairness-and-limits).",
    },
    QueueArgument {
        name: "x-max-unacked",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::MaxUnacked,
        policy: Some(MAX_UNACKED_POLICY.merged(OperatorMerge::Smaller)),
        precedence: Precedence::Smaller,
        effect: Effect::Setting(|settings, value| settings.limits.max_unacked = max_unacked(value)),
        description: "Maximum number of unacknowledged messages, across all consumers.",
    },
    QueueArgument {
        name: "x-max-delivery-rate",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::Rate,
        policy: Some(RATE_POLICY.merged(OperatorMerge::LowerRate)),
        precedence: Precedence::LowerRate,
        effect: Effect::Setting(|settings, value| settings.limits.max_rate = rate(value)),
        description: "Maximum rate of deliveries, across all consumers.",
    },
    QueueArgument {
        name: "x-max-unacked-per-key",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::MaxUnacked,
        policy: Some(MAX_UNACKED_POLICY),
        precedence: Precedence::Smaller,
        effect: Effect::Setting(|settings, value| settings.key_limits.max_unacked = max_unacked(value)),
        description: "Maximum number of unacknowledged messages for each key. Requires a fairness key.",
    },
    QueueArgument {
        name: "x-max-delivery-rate-per-key",
        types: QueueTypes::CLASSIC_AND_QUORUM,
        value: ArgumentValue::Rate,
        policy: Some(RATE_POLICY),
        precedence: Precedence::LowerRate,
        effect: Effect::Setting(|settings, value| settings.key_limits.max_rate = rate(value)),
        description: "Maximum rate of deliveries for each key. Requires a fairness key or an ordering key.",
    },
];

/// Parses an `x-ordering-key` or `x-fairness-key` value, returning `None` if it is invalid.
pub(super) fn key_source(text: &str) -> Option<KeySource> {
    if text == "routing-key" {
        return Some(KeySource::ROUTING_KEY);
    }
    let name = text.strip_prefix("header:")?;
    (!name.is_empty()).then(|| KeySource::header(name))
}

/// Returns the value if it is a valid limit on unacknowledged messages.
pub(super) fn max_unacked(value: Value<'_>) -> Option<u32> {
    let limit = u32::try_from(value.as_integer()?).ok()?;
    (limit > 0).then_some(limit)
}

/// Returns the value if it is a valid delivery rate.
pub(super) fn rate(value: Value<'_>) -> Option<Rate> {
    Rate::parse(value.as_str()?)
}

/// Returns the value with the lowest delivery rate, skipping values that aren't rates.
pub(super) fn lower_rate<'v>(values: impl IntoIterator<Item = Value<'v>>) -> Option<Value<'v>> {
    values
        .into_iter()
        .filter_map(|value| Some((value, rate(value)?.per_second())))
        .min_by(|(_, one), (_, other)| one.total_cmp(other))
        .map(|(value, _)| value)
}

/// Returns the value if it is a non-negative integer.
fn number(value: Value<'_>) -> Option<u64> {
    value
        .as_integer()
        .and_then(|number| u64::try_from(number).ok())
}

/// Parses an `x-max-age` value into milliseconds. Returns `None` if it is invalid or 0.
pub(super) fn age_millis(age: &[u8]) -> Option<u64> {
    interval_millis(age).filter(|millis| *millis > 0)
}
