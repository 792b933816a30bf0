//! Queue arguments that exports of RabbitMQ 4.2 and earlier can have, and that a declaration refuses since 4.3.

use serde_json::Value as Json;

use crate::entries::QueueEntry;

const TYPE: &str = "x-queue-type";
const VERSION: &str = "x-queue-version";
const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";

/// Moves the type of a queue into its arguments, and removes outdated ones. Returns their names and the reasons.
pub(crate) fn update(queue: &mut QueueEntry) -> Vec<(&'static str, &'static str)> {
    let arguments = &mut queue.arguments;
    // RabbitMQ has stored this type for classic queues in virtual hosts without a default type.
    if arguments.get(TYPE).is_some_and(|kind| kind == "undefined") {
        let kind = queue.kind.as_deref().unwrap_or("classic");
        arguments.insert(TYPE.to_owned(), kind.into());
    }
    if let Some(kind) = queue.kind.take() {
        arguments
            .entry(TYPE.to_owned())
            .or_insert(Json::String(kind));
    }
    let mut removed = Vec::new();
    if arguments.get(VERSION).is_some_and(|version| version == 1) {
        arguments.remove(VERSION);
        removed.push((
            VERSION,
            "there is one storage format; remove the argument from applications, too",
        ));
    }
    let is_quorum = arguments.get(TYPE).is_some_and(|kind| kind == "quorum");
    if !is_quorum && arguments.remove(CONSUMER_TIMEOUT).is_some() {
        removed.push((CONSUMER_TIMEOUT, "it needs the x-queue-type quorum; set that type, or remove the argument from applications, too"));
    }
    removed
}
