//! Generator of `docs/reference/queue-arguments.md`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::super::queue_type::{QueueType, QueueTypes};
use super::{ArgumentValue, Effect, Precedence, QUEUE_ARGUMENTS, QueueArgument};

const HEAD: &str = "\
# Queue arguments

Queue arguments control TTLs, length limits, dead-lettering, retries, ordering, fairness and rate limits. Set them in `queue.declare`, or use the matching policy key to apply them to every queue that matches a pattern. We recommend policies where possible, because you can change them on a live queue.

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
| `ordering-key` or `fairness-key` | The backlog is indexed in the background, oldest first. Deliveries pause until the messages that consumers hold are indexed, then choose among those indexed so far. | Not supported. |
| `max-unacked` or `max-unacked-per-key` | None. Consumers keep their messages, and deliveries resume once they hold fewer than the limit. | Not supported. |
| `ordering-key`, with priorities | Existing messages keep their priorities, which override key order. | Not supported. |
";

const ORDERING: &str = "
## Ordering keys

These rules apply to queues with `x-ordering-key` or the `ordering-key` policy key. For setup, see [Process messages in order](../guides/ordering.md).

- Keys are compared as text, so the string `1`, the integer 1 and the float 1.0 are the same key. The strings `1` and `01` are different keys. Send IDs above 2⁵³ as strings or integers, not floats.
- A requeued message stays first in line for its key, and blocks the key during a retry delay.
- A dead-lettered message blocks its key until it reaches the dead-letter queue or is dropped.
- Priorities on new messages are ignored, and `basic.consume` with `no_ack` fails with 406 unless the queue is temporary.
- Removing the key by policy releases waiting messages immediately, unordered.
";

const FAIRNESS: &str = "
## Fairness and limits

With a fairness key, the next message comes from the key with the fewest unacknowledged messages, and ties take turns. Priority still comes first, and each key's messages are delivered in order. Keys are compared like [ordering keys](#ordering-keys), and messages without the key share one default key.

- Limits apply across all consumers and to `basic.get`. A key that is at its limit doesn't hold up other keys.
- Prefetched messages count as unacknowledged. A queue with `x-max-unacked` or `x-max-unacked-per-key` refuses `no_ack` consumers with 406, and cancels existing ones when a policy adds the limit. Temporary queues (non-durable, exclusive or auto-delete) accept them, so a broad policy doesn't break reply and control queues.
- A rate spaces deliveries evenly: `30/m` means one every two seconds, with no burst after an idle period. Redeliveries count. After a restart, a failover or a change of the rate, one message may go out early, for each key if the rate is per key.
- Length limits count all keys together, so one key's backlog can fill the queue.
- Set a per-key limit together with its key. If an argument already sets the key, repeat it in the policy.
- A queue has one key, so declaring different fairness and ordering keys fails. If one comes from an argument and the other from a policy, the ordering key is used for both.
- A queue [indexes a limited number of keys](limits.md) at a time. Once the index is full, later messages wait until a key has no messages left.
- Operator policies accept `max-unacked` and `max-delivery-rate`, and the stricter value wins.
";

const CONSUMERS: &str = "
## Consumer arguments

Set these in `basic.consume`. Unknown arguments are ignored.

| Argument | Queue types | Value | Effect |
| --- | --- | --- | --- |
| `x-priority` | classic, quorum | integer | Consumers with a higher priority are served first. Default: 0. |
| `x-consumer-timeout` | quorum | integer from 0 | Overrides the queue's consumer timeout, in milliseconds. |
| `x-stream-offset` | stream | `first`, `last`, `next`, an offset, a timestamp, or an age such as `1h` | Where to start reading. Default: `next`. |
| `x-stream-filter` | stream | string or array of strings | Delivers only messages with one of these filter values. |
| `x-stream-match-unfiltered` | stream | boolean | Also delivers messages without a filter value. |
| `x-require-dead-letters` | any | boolean | Refuses the consumer with 406 unless the queue is a quorum queue with a delivery limit and a dead-letter exchange that leads to another queue. Without a dead-letter routing key, any binding counts. Checked once, when the consumer starts. Warren only. |
| `x-acks-late` | any | boolean | Declares that the consumer acknowledges only after its work is done. If all of a queue's consumers set it, the autoscaler doesn't mistake short jobs for early acknowledgements. Warren only. |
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
    page.push_str(FAIRNESS);
    page.push_str(CONSUMERS);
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
            Self::FairnessKey => "`routing-key` or `header:NAME`".to_string(),
            Self::MaxUnacked => format!("integer from 1 to {}", u32::MAX),
            Self::Rate => {
                "a count per `s`, `m`, `h` or `d`, such as `30/m` or `100/15m`".to_string()
            }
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
            Self::LowerRate => "the lower rate",
        }
    }
}
