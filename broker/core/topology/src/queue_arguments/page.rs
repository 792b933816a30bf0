//! Generator of `docs/reference/queue-arguments.md`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::super::queue_type::{QueueType, QueueTypes};
use super::{ArgumentValue, Effect, Precedence, QUEUE_ARGUMENTS, QueueArgument};

const HEAD: &str = "\
# Queue arguments

Queue arguments control TTLs, length limits, dead-lettering, retries and ordering. Set them in `queue.declare`, or use the matching policy key to apply them to every queue that matches a pattern. We recommend policies where possible, because you can change them on a live queue.

Warren accepts the same values as RabbitMQ 4.3. Arguments that aren't listed here are stored and shown in the management API, but have no effect.

";

const BACKLOG: &str = "
## Changing a policy on a queue with a backlog

A new or changed policy takes effect immediately, including on messages already in the queue. **Lowering a length limit with `drop-head` overflow deletes or dead-letters the oldest messages**, and shortening a stream's retention deletes them. These cases behave differently:

| Policy key | Effect on existing messages | In RabbitMQ |
| --- | --- | --- |
| `message-ttl` | None. Messages keep the TTL that applied when they arrived. | The same. |
| `max-length` or `max-length-bytes`, with `reject-publish` or `reject-publish-dlx` | None. The queue rejects publishes until it is below the limit. | Classic queues drop their oldest messages. |
| `max-length-bytes`, with `drop-head` and priorities | Messages are dropped, lowest priority first, until the rest fit. | Drops [different messages](rabbitmq-compatibility.md). |
| `ordering-key`, with priorities | Existing messages keep their priorities, which override key order. | Not supported. |
";

const ORDERING: &str = "
## Ordering keys

These rules apply to queues with `x-ordering-key` or the `ordering-key` policy key. For setup, see [Process messages in order](../guides/ordering.md).

- Keys are compared as text, so the string `1`, the integer 1 and the float 1.0 are the same key. The strings `1` and `01` are different keys. Send IDs above 2⁵³ as strings or integers, not floats.
- A requeued message stays first in line for its key, and blocks the key during a retry delay. A restart or failover ends the delay.
- A dead-lettered message blocks its key until it reaches the dead-letter queue or is dropped.
- A message that is waiting for its key expires only when it reaches the front.
- Priorities on new messages are ignored, and `basic.consume` with `no_ack` fails with 406.
- `basic.get` examines up to 2,000 messages per call, and returns nothing if all of their keys are busy.
- The number of busy keys is [limited by memory](limits.md), including keys in a retry delay. At the limit, deliveries wait for a key to become free, while TTLs and length limits still apply.
- Setting or changing the key by policy pauses deliveries until all unacknowledged and delayed messages are settled or ready again. Removing it releases waiting messages immediately, unordered.
";

const WITHOUT_EFFECT: &str = "
## Arguments without effect

Warren accepts these arguments so that RabbitMQ clients work unchanged, but doesn't act on them.

";

/// Returns the text of `docs/reference/queue-arguments.md`.
pub fn queue_arguments_page() -> String {
    let mut page = String::from(HEAD);
    page.push_str("| Argument | Queue types | Value | Effect | Policy key | If both are set |\n");
    page.push_str("| --- | --- | --- | --- | --- | --- |\n");
    let (with_effect, without_effect): (Vec<_>, Vec<_>) = QUEUE_ARGUMENTS
        .iter()
        .partition(|argument| !matches!(argument.effect, Effect::None));
    for argument in with_effect {
        let (key, precedence) = match argument.policy {
            Some(_) => (
                format!("`{}`", argument.policy_name()),
                argument.precedence.describe(argument.types),
            ),
            None => (String::from("–"), "–"),
        };
        page.push_str(&format!(
            "| `{}` | {} | {} | {} | {key} | {precedence} |\n",
            argument.name,
            types(argument),
            argument.value.describe(),
            argument.description,
        ));
    }
    page.push_str(BACKLOG);
    page.push_str(ORDERING);
    page.push_str(WITHOUT_EFFECT);
    page.push_str("| Argument | Queue types | Value | Reason |\n");
    page.push_str("| --- | --- | --- | --- |\n");
    for argument in without_effect {
        page.push_str(&format!(
            "| `{}` | {} | {} | {} |\n",
            argument.name,
            types(argument),
            argument.value.describe(),
            argument.description,
        ));
    }
    page
}

fn types(argument: &QueueArgument) -> String {
    let names: Vec<&str> = argument
        .types
        .iter()
        .map(|queue_type| queue_type.name())
        .collect();
    names.join(", ")
}

impl ArgumentValue {
    fn describe(self) -> String {
        match self {
            Self::Any(values) => values.to_string(),
            Self::Boolean => "boolean".to_string(),
            Self::Count => "integer from 0".to_string(),
            Self::Positive => "integer from 1".to_string(),
            Self::Millis => "milliseconds from 0 to ten years".to_string(),
            Self::PositiveMillis => "milliseconds from 1 to ten years".to_string(),
            Self::DeadLetterRoutingKey => "string; requires `x-dead-letter-exchange`".to_string(),
            Self::Priority => "integer from 0 to 255".to_string(),
            Self::Age => "a number and a unit: `Y`, `M`, `D`, `h`, `m` or `s`".to_string(),
            Self::Version => "2".to_string(),
            Self::OneOf(values, _) => format!("`{}`", values.join("`, `")),
            Self::CacheSize => format!(
                "integer from 1 to {}",
                warren_model::limits::DEDUPLICATION_KEYS
            ),
            Self::OrderingKey => {
                "`routing-key` or `header:NAME`; excludes `x-max-priority`".to_string()
            }
            Self::DeduplicationHeader => format!("`{}`", super::DEDUPLICATION_HEADER),
        }
    }
}

impl Precedence {
    fn describe(self, types: QueueTypes) -> &'static str {
        match self {
            Self::Argument => "the argument",
            Self::Policy => "the policy",
            Self::PolicyUnlessClassic => "classic: the argument; quorum: the policy",
            Self::Smaller if types.contains(QueueType::Stream) => {
                "the smaller value; stream: the policy"
            }
            Self::Smaller => "the smaller value",
            Self::SmallerLimit => "the smaller limit",
        }
    }
}
