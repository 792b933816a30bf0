//! Upgrades queue arguments that appear in exports from RabbitMQ 4.2 and earlier but are rejected since 4.3.

use serde_json::Value as Json;

use crate::entries::QueueEntry;

const TYPE: &str = "x-queue-type";
const VERSION: &str = "x-queue-version";
const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";

/// Moves the queue type into the arguments and removes obsolete ones. Returns each removed name with an explanation.
pub(crate) fn update(queue: &mut QueueEntry) -> Vec<(&'static str, &'static str)> {
    let arguments = &mut queue.arguments;
    // RabbitMQ stored this value for classic queues in virtual hosts with no default queue type.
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
            "Warren has a single storage format; remove the argument from your applications too",
        ));
    }
    let is_quorum = arguments.get(TYPE).is_some_and(|kind| kind == "quorum");
    if !is_quorum && arguments.remove(CONSUMER_TIMEOUT).is_some() {
        removed.push((CONSUMER_TIMEOUT, "only quorum queues support it; set x-queue-type to quorum, or remove the argument from your applications too"));
    }
    removed
}
