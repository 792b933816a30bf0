//! Reads what a dead letter's `x-death` and `x-last-failure` headers say about its origin.

use warren_amqp::{Failure, Header, Table};
use warren_contract::messages::{Death, DeathReason};
use warren_model::Message;

/// The headers that the broker adds to a dead letter.
pub(super) const DEATH_HEADERS: [&str; 8] = [
    "x-death",
    "x-first-death-exchange",
    "x-first-death-queue",
    "x-first-death-reason",
    "x-last-death-exchange",
    "x-last-death-queue",
    "x-last-death-reason",
    Failure::HEADER,
];

/// The broker never writes a longer `x-last-failure`, and a search keeps every distinct value in memory.
const FAILURE_BYTES: usize = 64;

/// Describes the newest entry of `x-death`, or returns `None` if there is no well-formed one.
///
/// Any client can write that header, so the result is only trustworthy if it is `replayable`.
pub(super) fn death_of(message: &Message) -> Option<Death> {
    let entry = newest_entry(message)?;
    let reason = DeathReason::from_name(text(entry, "reason")?)?;
    let source = text(entry, "queue").filter(|name| name.len() <= usize::from(u8::MAX))?;
    let time = match entry.get("time") {
        Ok(Some(warren_amqp::Value::Timestamp(seconds))) => seconds,
        _ => 0,
    };
    // A message that cycles through a retry queue is dead-lettered once per attempt, and `count` adds those up.
    let final_attempts = match reason {
        DeathReason::Rejected => count(entry).unwrap_or(1),
        // The failed deliveries include the last one.
        DeathReason::DeliveryLimit => count(entry).unwrap_or(1).saturating_sub(1),
        DeathReason::Expired | DeathReason::Maxlen | DeathReason::Unknown => 0,
    };
    let failure = text(headers(message)?, Failure::HEADER).filter(|it| it.len() <= FAILURE_BYTES);
    Some(Death {
        reason,
        source: source.to_owned(),
        time,
        attempts: final_attempts.saturating_add(message.extensions().failed_deliveries()),
        failure: failure.map(str::to_owned),
        replayable: message.is_dead_letter(),
    })
}

/// Returns the exchange and routing key that a dead letter had in its source queue. An entry with a count above 1 may
/// have come from the publisher, so it isn't trusted.
pub(super) fn original_address(message: &Message) -> Option<(&str, &str)> {
    let entry = newest_entry(message).filter(|entry| count(*entry) == Some(1))?;
    let keys = entry.get("routing-keys").ok()??.as_array()?;
    Some((
        text(entry, "exchange")?,
        keys.iter().next()?.ok()?.as_str()?,
    ))
}

fn headers(message: &Message) -> Option<Table<'_>> {
    let header = Header::decode(message.header()).ok()?;
    header.properties.headers().ok()?
}

fn newest_entry(message: &Message) -> Option<Table<'_>> {
    let entries = headers(message)?.get("x-death").ok()??.as_array()?;
    entries.iter().next()?.ok()?.as_table()
}

fn text<'a>(entry: Table<'a>, name: &str) -> Option<&'a str> {
    entry.get(name).ok()??.as_str()
}

fn count(entry: Table<'_>) -> Option<u64> {
    entry.get("count").ok()??.as_integer()?.try_into().ok()
}
