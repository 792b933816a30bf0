//! The headers `x-death`, `x-first-death-*` and `x-last-death-*`, as in RabbitMQ, and Warren's
//! `x-last-failure`.
//!
//! `x-death` is an array of tables, one for each queue and reason, the newest first. Each table
//! counts repetitions; its other fields describe the first time.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use warren_amqp::table::ArrayBuilder;
use warren_amqp::{Array, Failure, PropertyChanges, Table, TableBuilder, Value};
use warren_model::header;
use warren_queue::DeadLetterReason;

use crate::limits::{FRAME_MAX, X_DEATH_BYTES};

const X_DEATH: &str = "x-death";

/// Maximum size of the other headers of a dead letter: their names, and four values of up to 255
/// bytes.
const DESCRIPTION_BYTES: usize = 2_048;

/// An entry of `x-death`.
#[derive(Debug, Clone, Copy)]
pub(super) struct XDeathEntry<'a> {
    pub(super) queue: &'a str,
    pub(super) reason: DeadLetterReason,
    /// Why the last attempt failed. It gets a header of its own, because a repeated entry keeps the
    /// fields of the first time.
    pub(super) failure: Option<Failure>,
    /// Time in seconds since the Unix epoch.
    pub(super) time_secs: u64,
    /// Exchange to which the message was published.
    pub(super) exchange: &'a str,
    /// Routing keys of the publish, including those in the header `CC`.
    pub(super) routing_keys: &'a [&'a [u8]],
    /// Property `expiration` of the message.
    pub(super) expiration: Option<&'a str>,
}

/// The array `x-death` of a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct XDeath {
    /// The encoded array.
    bytes: Vec<u8>,
    /// Set if the oldest entries were removed to limit the size.
    is_truncated: bool,
}

impl XDeathEntry<'_> {
    /// Returns the content header with this entry added, and the new array. `is_dead_letter` is set
    /// if the broker wrote the headers of an earlier entry.
    pub(super) fn add_to(
        &self,
        payload: &[u8],
        is_dead_letter: bool,
        before: &XDeath,
    ) -> (Vec<u8>, XDeath) {
        // The headers of a delivery have to fit into a frame.
        let others = payload.len().saturating_sub(before.bytes.len());
        let room = (FRAME_MAX as usize).saturating_sub(others + DESCRIPTION_BYTES);
        let x_death = before.with(self, room.min(X_DEATH_BYTES));
        let with = TableBuilder::build(|table| {
            table.put(X_DEATH, Value::Array(x_death.array()));
            if !is_dead_letter {
                self.describe("x-first-death", table);
            }
            self.describe("x-last-death", table);
            if let Some(failure) = self.failure {
                table.put(Failure::HEADER, failure.to_string().as_str());
            }
        });
        let changes = PropertyChanges {
            without: &["BCC", Failure::HEADER],
            with: Table::new(&with),
            without_expiration: true,
            ..PropertyChanges::default()
        };
        (header::with_changes(payload, &changes), x_death)
    }

    /// Returns true if `entry` has the same queue and reason.
    fn is_counted_by(&self, entry: Table<'_>) -> bool {
        text(entry, "queue") == Some(self.queue) && text(entry, "reason") == Some(name(self.reason))
    }

    fn describe(&self, prefix: &str, table: &mut TableBuilder<'_>) {
        for (field, value) in [
            ("exchange", self.exchange),
            ("queue", self.queue),
            ("reason", name(self.reason)),
        ] {
            let mut full = String::from(prefix);
            full.push('-');
            full.push_str(field);
            table.put(&full, value);
        }
    }

    /// Writes the fields in RabbitMQ's order.
    fn write(&self, table: &mut TableBuilder<'_>) {
        if let Some(expiration) = self.expiration {
            table.put("original-expiration", expiration);
        }
        table
            .put("count", 1_i64)
            .put("reason", name(self.reason))
            .put("queue", self.queue);
        table
            .put("time", Value::Timestamp(self.time_secs))
            .put("exchange", self.exchange);
        table.array("routing-keys", |keys| {
            self.routing_keys.iter().for_each(|key| {
                keys.push(Value::LongString(key));
            });
        });
    }
}

/// Returns the routing keys in an array, such as the header `CC`. Other values than long strings are skipped.
pub(super) fn routing_keys_in(array: Array<'_>) -> impl Iterator<Item = &[u8]> {
    array.iter().filter_map(|key| match key {
        Ok(Value::LongString(key)) => Some(key),
        _ => None,
    })
}

impl XDeath {
    /// Reads the array from the headers of a message.
    pub(super) fn of(headers: Table<'_>) -> Self {
        let array = headers
            .get(X_DEATH)
            .ok()
            .flatten()
            .and_then(|value| value.as_array());
        Self {
            bytes: array
                .map(|array| array.as_bytes().to_vec())
                .unwrap_or_default(),
            is_truncated: false,
        }
    }

    /// Returns true if the message must not go to `queue`, because it was dead-lettered there and
    /// not rejected since.
    ///
    /// If the oldest entries were removed and no remaining entry is a rejection, this returns true
    /// for every queue. Otherwise a cycle longer than the header would never end.
    pub(super) fn is_cycle(&self, queue: &str) -> bool {
        for death in self.iter() {
            if text(death, "reason") == Some(name(DeadLetterReason::Rejected)) {
                return false;
            }
            if text(death, "queue") == Some(queue) {
                return true;
            }
        }
        self.is_truncated
    }

    /// Routing keys of the newest entry.
    pub(super) fn newest_routing_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.iter()
            .next()
            .and_then(|death| death.get("routing-keys").ok().flatten()?.as_array())
            .into_iter()
            .flat_map(routing_keys_in)
    }

    fn array(&self) -> Array<'_> {
        Array::new(&self.bytes)
    }

    fn iter(&self) -> impl Iterator<Item = Table<'_>> {
        self.array()
            .iter()
            .filter_map(|value| value.ok()?.as_table())
    }

    /// Returns the array with `death` added or counted. Removes the oldest entries beyond
    /// `max_bytes`.
    fn with(&self, death: &XDeathEntry<'_>, max_bytes: usize) -> Self {
        let mut bytes = Vec::new();
        let mut is_truncated = false;
        let mut array = ArrayBuilder::new(&mut bytes);
        match self.iter().find(|entry| death.is_counted_by(*entry)) {
            Some(before) => array.table(|table| count_up(before, table)),
            None => array.table(|table| death.write(table)),
        };
        for other in self.iter().filter(|other| !death.is_counted_by(*other)) {
            let len = bytes.len();
            ArrayBuilder::new(&mut bytes).push(Value::Table(other));
            if bytes.len() > max_bytes {
                bytes.truncate(len);
                is_truncated = true;
                break;
            }
        }
        Self {
            bytes,
            is_truncated,
        }
    }
}

/// Copies an entry with its count increased by one. A client may have written the entry, so it never gets the count 1 of a new one.
fn count_up(death: Table<'_>, table: &mut TableBuilder<'_>) {
    for (field, value) in death.iter().filter_map(Result::ok) {
        match (field, value.as_integer()) {
            ("count", Some(count)) => table.put(field, count.max(1).saturating_add(1)),
            _ => table.put(field, value),
        };
    }
}

fn text<'a>(entry: Table<'a>, field: &str) -> Option<&'a str> {
    entry.get(field).ok().flatten()?.as_str()
}

/// Returns RabbitMQ's name of the reason.
const fn name(reason: DeadLetterReason) -> &'static str {
    match reason {
        DeadLetterReason::Rejected => "rejected",
        DeadLetterReason::Expired => "expired",
        DeadLetterReason::MaxLength => "maxlen",
        DeadLetterReason::DeliveryLimit => "delivery_limit",
        // Not a dead letter, so the name does not appear in headers.
        DeadLetterReason::DelayElapsed => "due",
    }
}
