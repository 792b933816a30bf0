//! Settings of a queue and their encoding in the log.
//!
//! The topology computes the settings from the arguments of the queue and the policies that match
//! it.
//!
//! Entries and snapshots store the settings of logged queues as tagged fields. Fields with default
//! values are omitted.
//!
//! ```text
//! settings  count u8, then the fields
//! field     tag u8 | len u8 | value: little-endian number without leading zero bytes
//! ```
//!
//! Readers skip unknown tags, so adding a setting doesn't require a new machine version:
//!
//! - A newer binary reads older data: the field is missing, and the setting has its default value.
//! - An older binary reads newer data: it skips the field and does not apply the setting.
//!
//! To add a setting, add a field to [`QueueSettings`] and `QueueSettings::DEFAULT`, and a row
//! with a new tag to `FIELDS`. Never reuse the tag of a removed setting.
//!
//! Adding a variant to an existing enum does require a new machine version: older binaries know the
//! tag, so they would reject the new value.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::num::NonZeroU32;
use core::ops::Deref;

use crate::stable_hash::{hash_bytes, hash_name};

/// How a queue behaves: either a type that clients can declare or an
/// internal one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QueueKind {
    /// `classic`
    #[default]
    Classic,
    /// `quorum`: logs transient messages too, and counts deliveries.
    Quorum,
    /// `stream`: keeps delivered messages for other consumers.
    Stream,
    /// The internal queue behind a delayed exchange. It has no consumers and releases each message
    /// when its delay expires.
    Delayed,
}

impl QueueKind {
    /// All kinds, in discriminant order.
    pub const ALL: [Self; 4] = [Self::Classic, Self::Quorum, Self::Stream, Self::Delayed];
}

/// Behaviour of a queue at its length limit (argument `x-overflow`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Overflow {
    /// Drops the oldest messages.
    #[default]
    DropHead,
    /// Rejects new messages with `basic.nack`.
    RejectPublish,
    /// Like [`Self::RejectPublish`], and dead-letters the rejected messages.
    RejectPublishDeadLetter,
}

impl Overflow {
    const ALL: [Self; 3] = [
        Self::DropHead,
        Self::RejectPublish,
        Self::RejectPublishDeadLetter,
    ];
}

/// Dead-letter strategy. The topology resolves the exchange and the routing key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DeadLettering {
    /// Dead letters are discarded.
    #[default]
    None,
    /// Dead letters go to the dead-letter exchange. The router drops unroutable ones.
    AtMostOnce,
    /// Dead letters go to the dead-letter exchange. Unroutable ones stay in the queue for another
    /// attempt.
    AtLeastOnce,
}

impl DeadLettering {
    const ALL: [Self; 3] = [Self::None, Self::AtMostOnce, Self::AtLeastOnce];
}

/// How long a returned message waits before it becomes ready again in a quorum queue (RabbitMQ 4.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RetryDelay {
    /// Which returned messages are delayed.
    pub retry_type: RetryType,
    /// How the delay grows with the number of failed deliveries.
    pub backoff: Backoff,
    /// The delay after the first return, in milliseconds.
    pub min_millis: u64,
    /// The longest delay, in milliseconds.
    pub max_millis: u64,
}

impl RetryDelay {
    /// Returns the delay in milliseconds for a message that has failed `delivery_count` times. The message's `position`
    /// in its queue seeds the jitter, because the core has no source of randomness.
    pub fn millis(self, delivery_count: u32, position: u64) -> u64 {
        let failures = delivery_count.max(1);
        match self.backoff {
            Backoff::Linear => self
                .min_millis
                .saturating_mul(failures.into())
                .min(self.max_millis),
            Backoff::Exponential => {
                let doubled = self
                    .min_millis
                    .saturating_mul(2_u64.saturating_pow(failures - 1));
                // Jitter adds up to half. Near the cap, the range moves down instead of shrinking to a point.
                let longest = doubled.saturating_add(doubled / 2).min(self.max_millis);
                // An operator policy can raise the minimum above the maximum, which then wins.
                let shortest = (longest - longest / 3).max(self.min_millis).min(longest);
                let seed = u128::from(position) << 32 | u128::from(delivery_count);
                shortest + hash_bytes(&seed.to_le_bytes()) % (longest - shortest + 1)
            }
        }
    }
}

/// How a [`RetryDelay`] grows (argument `x-delayed-retry-backoff`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Backoff {
    /// Each failed delivery adds the minimum delay, as in RabbitMQ.
    Linear,
    /// Each failed delivery doubles the delay, and jitter spreads out messages that failed together.
    Exponential,
}

impl Backoff {
    const ALL: [Self; 2] = [Self::Linear, Self::Exponential];
}

/// Which returned messages a [`RetryDelay`] applies to (argument `x-delayed-retry-type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RetryType {
    /// All returned messages.
    All,
    /// Messages whose delivery counted as failed: after `basic.reject`, a closed channel, or a `basic.nack` that counts
    /// towards the delivery limit.
    Failed,
    /// Messages that the consumer requeued.
    Returned,
}

impl RetryType {
    const ALL: [Self; 3] = [Self::All, Self::Failed, Self::Returned];
}

/// Deduplication by the header `x-deduplication-header`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Deduplication {
    /// Maximum number of keys.
    pub cache_size: u32,
    /// How long a key is remembered, in milliseconds. With `None`, keys stay until newer ones evict
    /// them.
    pub cache_millis: Option<u64>,
}

/// Selects the part of a message that serves as its ordering key or fairness key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeySource(
    /// 1 for the routing key, otherwise a hash of the header name, because the log can only store
    /// numeric settings.
    u64,
);

impl KeySource {
    /// The routing key.
    pub const ROUTING_KEY: Self = Self(1);

    /// The value of the header `name`.
    pub fn header(name: &str) -> Self {
        Self(hash_name(name) | 1 << 63)
    }
}

/// A limit on deliveries per period, written like `90/s`, `30/m` or `100/15m`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rate {
    count: NonZeroU32,
    period_seconds: NonZeroU32,
}

impl Rate {
    /// The units of a period with their lengths in seconds, longest first.
    const UNITS: [(char, u32); 4] = [('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];

    /// Parses a count of up to nine digits, a slash and a period. The period is `s`, `m`, `h` or `d`, optionally after
    /// a number of up to four digits. Returns `None` for anything else, and if a number is zero.
    pub fn parse(text: &str) -> Option<Self> {
        let (count, period) = text.split_once('/')?;
        let (units, seconds) = Self::UNITS
            .into_iter()
            .find_map(|(unit, seconds)| Some((period.strip_suffix(unit)?, seconds)))?;
        let units = if units.is_empty() {
            1
        } else {
            digits(units, 4)?
        };
        Some(Self {
            count: NonZeroU32::new(digits(count, 9)?)?,
            period_seconds: NonZeroU32::new(units * seconds)?,
        })
    }

    /// Returns the number of deliveries per second.
    pub fn per_second(self) -> f64 {
        f64::from(self.count.get()) / f64::from(self.period_seconds.get())
    }

    /// Returns the time between two evenly spaced deliveries in nanoseconds, at least 1.
    pub fn interval_nanos(self) -> u64 {
        (u64::from(self.period_seconds.get()) * 1_000_000_000).div_ceil(self.count.get().into())
    }

    /// Encodes the rate as a number for the log. Both halves are stored minus one, so every number is valid.
    fn to_bits(self) -> u64 {
        u64::from(self.period_seconds.get() - 1) << 32 | u64::from(self.count.get() - 1)
    }

    fn from_bits(bits: u64) -> Self {
        Self {
            count: NonZeroU32::MIN.saturating_add(bits as u32),
            period_seconds: NonZeroU32::MIN.saturating_add((bits >> 32) as u32),
        }
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let period = self.period_seconds.get();
        let (unit, seconds) = Self::UNITS
            .into_iter()
            .find(|(_, seconds)| period.is_multiple_of(*seconds))
            .unwrap_or(('s', 1));
        match period / seconds {
            1 => write!(f, "{}/{unit}", self.count),
            units => write!(f, "{}/{units}{unit}", self.count),
        }
    }
}

/// Parses a number of at most `max_len` digits, without a sign.
fn digits(text: &str, max_len: usize) -> Option<u32> {
    if text.len() > max_len || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

/// Limits on the deliveries of a whole queue, or of each of its keys, across all consumers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Limits {
    /// Maximum number of unacknowledged messages, at least 1.
    pub max_unacked: Option<u32>,
    /// Maximum delivery rate. Redeliveries count too.
    pub max_rate: Option<Rate>,
}

impl Limits {
    /// No limits.
    pub const NONE: Self = Self {
        max_unacked: None,
        max_rate: None,
    };
}

/// The effective settings of a queue, after combining its arguments with policies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueSettings {
    /// Whether persistent messages and their settlements are written to the message log.
    pub logged: bool,
    /// Deletes the queue after its last consumer has left.
    pub auto_delete: bool,
    /// Type of the queue.
    pub kind: QueueKind,
    /// Message TTL in milliseconds.
    pub message_ttl: Option<u64>,
    /// Idle time (no consumers, gets or declarations) after which the queue is deleted, in
    /// milliseconds.
    pub expires: Option<u64>,
    /// Maximum number of ready messages.
    pub max_length: Option<u64>,
    /// Maximum total body size of the ready messages in bytes. Streams count all messages.
    pub max_length_bytes: Option<u64>,
    /// Behaviour at the length limits.
    pub overflow: Overflow,
    /// Highest priority; 0 disables priorities.
    pub max_priority: u8,
    /// Dead-letter strategy.
    pub dead_lettering: DeadLettering,
    /// Maximum number of failed deliveries of a message. `None` is unlimited.
    pub delivery_limit: Option<u32>,
    /// Whether `delivery_limit` came from an argument or policy rather than the default.
    pub has_explicit_delivery_limit: bool,
    /// Backoff before returned messages are redelivered.
    pub retry_delay: Option<RetryDelay>,
    /// Acknowledgement timeout in milliseconds.
    pub consumer_timeout: Option<u64>,
    /// Delivers to one consumer at a time.
    pub single_active_consumer: bool,
    /// Drops duplicates.
    pub deduplication: Option<Deduplication>,
    /// Preserves the order of messages that share a key.
    pub ordering_key: Option<KeySource>,
    /// Shares consumers evenly between keys, such as tenants. In a queue that also has an ordering key, it shares them
    /// between the ordering keys instead.
    pub fairness_key: Option<KeySource>,
    /// Limits for the whole queue.
    pub limits: Limits,
    /// Limits for each key. They need a fairness key or an ordering key.
    pub key_limits: Limits,
    /// Retention time of a stream in milliseconds.
    pub max_age: Option<u64>,
    /// Stops deliveries. The queue still accepts messages.
    pub paused: bool,
}

impl QueueSettings {
    /// Returns whether the queue looks like a retry queue, in which messages only wait to expire
    /// into a dead-letter exchange. `has_expired_messages` reveals per-message TTLs, and
    /// `has_had_consumers` covers both current and past consumers.
    pub fn is_retry_queue(&self, has_expired_messages: bool, has_had_consumers: bool) -> bool {
        let expires = self.message_ttl.is_some() || has_expired_messages;
        expires && self.dead_lettering != DeadLettering::None && !has_had_consumers
    }

    /// Returns where the queue's keys come from, or `None` if it has neither an ordering key nor a fairness key.
    pub fn key_source(&self) -> Option<KeySource> {
        self.ordering_key.or(self.fairness_key)
    }

    /// Returns whether the queue refuses `no_ack` consumers, because its guarantees depend on acknowledgements.
    ///
    /// Temporary queues never do. Frameworks such as Celery consume their reply and control queues with `no_ack`, and
    /// would crash as soon as a policy for the work queues happened to match those too.
    pub fn requires_acks(&self) -> bool {
        let counts_unacked = self.ordering_key.is_some()
            || self.limits.max_unacked.is_some()
            || self.key_limits.max_unacked.is_some();
        counts_unacked && self.logged && !self.auto_delete
    }

    /// Settings of a transient classic queue without arguments.
    const DEFAULT: Self = Self {
        logged: false,
        auto_delete: false,
        kind: QueueKind::Classic,
        message_ttl: None,
        expires: None,
        max_length: None,
        max_length_bytes: None,
        overflow: Overflow::DropHead,
        max_priority: 0,
        dead_lettering: DeadLettering::None,
        delivery_limit: None,
        has_explicit_delivery_limit: false,
        retry_delay: None,
        consumer_timeout: None,
        single_active_consumer: false,
        deduplication: None,
        ordering_key: None,
        fairness_key: None,
        limits: Limits::NONE,
        key_limits: Limits::NONE,
        max_age: None,
        paused: false,
    };

    const fn plain(logged: bool, auto_delete: bool) -> Self {
        Self {
            logged,
            auto_delete,
            ..Self::DEFAULT
        }
    }

    /// Returns true if everything except `logged` and `auto_delete` is at its default, in which
    /// case the log omits the settings.
    pub fn is_plain(&self) -> bool {
        *self == PLAIN[usize::from(self.logged)][usize::from(self.auto_delete)]
    }

    /// Encodes the settings. `logged` is omitted, because only the settings of logged queues are
    /// encoded.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let count = out.len();
        out.push(0);
        for field in FIELDS {
            if let Some(value) = (field.get)(self) {
                let bytes = value.to_le_bytes();
                let len = bytes.len() - value.leading_zeros() as usize / 8;
                out.extend([field.tag, len as u8]);
                out.extend_from_slice(&bytes[..len]);
                out[count] += 1;
            }
        }
    }

    /// Decodes the settings of a logged queue, advances `bytes` past them and skips fields with
    /// unknown tags. Returns `None` if the bytes end early or a known field has an invalid value.
    pub fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let (count, mut rest) = bytes.split_first()?;
        let mut settings = Self::plain(true, false);
        for _ in 0..*count {
            let ([tag, len], behind) = rest.split_first_chunk()?;
            let (value, behind) = behind.split_at_checked(usize::from(*len))?;
            rest = behind;
            if let Some(field) = FIELDS.iter().find(|field| field.tag == *tag) {
                (field.set)(&mut settings, number(value)?)?;
            }
        }
        *bytes = rest;
        Some(settings)
    }
}

impl Default for QueueSettings {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Decodes a little-endian number of at most eight bytes.
fn number(value: &[u8]) -> Option<u64> {
    let mut bytes = [0; 8];
    bytes.get_mut(..value.len())?.copy_from_slice(value);
    Some(u64::from_le_bytes(bytes))
}

/// How one setting is encoded.
struct Field {
    /// Identifies the setting on disk. Must never change.
    tag: u8,
    /// Returns the value, or `None` for the default value.
    get: fn(&QueueSettings) -> Option<u64>,
    /// Stores a value. Returns `None` if the value is invalid.
    set: fn(&mut QueueSettings, u64) -> Option<()>,
}

/// The encoding of every setting. A nested struct is created by its first field, so that field must
/// be listed first.
static FIELDS: &[Field] = &[
    Field {
        tag: 1,
        get: |settings| flag(settings.auto_delete),
        set: |settings, value| store(&mut settings.auto_delete, value == 1),
    },
    Field {
        tag: 2,
        get: |settings| nonzero(settings.kind as u64),
        set: |settings, value| store(&mut settings.kind, variant(&QueueKind::ALL, value)?),
    },
    Field {
        tag: 3,
        get: |settings| settings.message_ttl,
        set: |settings, value| store(&mut settings.message_ttl, Some(value)),
    },
    Field {
        tag: 4,
        get: |settings| settings.expires,
        set: |settings, value| store(&mut settings.expires, Some(value)),
    },
    Field {
        tag: 5,
        get: |settings| settings.max_length,
        set: |settings, value| store(&mut settings.max_length, Some(value)),
    },
    Field {
        tag: 6,
        get: |settings| settings.max_length_bytes,
        set: |settings, value| store(&mut settings.max_length_bytes, Some(value)),
    },
    Field {
        tag: 7,
        get: |settings| nonzero(settings.overflow as u64),
        set: |settings, value| store(&mut settings.overflow, variant(&Overflow::ALL, value)?),
    },
    Field {
        tag: 8,
        get: |settings| nonzero(settings.max_priority.into()),
        set: |settings, value| store(&mut settings.max_priority, u8::try_from(value).ok()?),
    },
    Field {
        tag: 9,
        get: |settings| nonzero(settings.dead_lettering as u64),
        set: |settings, value| {
            store(
                &mut settings.dead_lettering,
                variant(&DeadLettering::ALL, value)?,
            )
        },
    },
    Field {
        tag: 10,
        get: |settings| settings.delivery_limit.map(u64::from),
        set: |settings, value| {
            store(
                &mut settings.delivery_limit,
                Some(u32::try_from(value).ok()?),
            )
        },
    },
    Field {
        tag: 11,
        get: |settings| Some(settings.retry_delay?.retry_type as u64),
        set: |settings, value| {
            let delay = RetryDelay {
                retry_type: variant(&RetryType::ALL, value)?,
                backoff: Backoff::Linear,
                min_millis: 0,
                max_millis: 0,
            };
            store(&mut settings.retry_delay, Some(delay))
        },
    },
    Field {
        tag: 12,
        get: |settings| Some(settings.retry_delay?.min_millis),
        set: |settings, value| store(&mut settings.retry_delay.as_mut()?.min_millis, value),
    },
    Field {
        tag: 13,
        get: |settings| Some(settings.retry_delay?.max_millis),
        set: |settings, value| store(&mut settings.retry_delay.as_mut()?.max_millis, value),
    },
    Field {
        tag: 14,
        get: |settings| settings.consumer_timeout,
        set: |settings, value| store(&mut settings.consumer_timeout, Some(value)),
    },
    Field {
        tag: 15,
        get: |settings| flag(settings.single_active_consumer),
        set: |settings, value| store(&mut settings.single_active_consumer, value == 1),
    },
    Field {
        tag: 16,
        get: |settings| Some(settings.deduplication?.cache_size.into()),
        set: |settings, value| {
            let deduplication = Deduplication {
                cache_size: u32::try_from(value).ok()?,
                cache_millis: None,
            };
            store(&mut settings.deduplication, Some(deduplication))
        },
    },
    Field {
        tag: 17,
        get: |settings| settings.deduplication?.cache_millis,
        set: |settings, value| {
            store(
                &mut settings.deduplication.as_mut()?.cache_millis,
                Some(value),
            )
        },
    },
    Field {
        tag: 18,
        get: |settings| settings.max_age,
        set: |settings, value| store(&mut settings.max_age, Some(value)),
    },
    Field {
        tag: 19,
        get: |settings| flag(settings.paused),
        set: |settings, value| store(&mut settings.paused, value == 1),
    },
    Field {
        tag: 20,
        get: |settings| settings.ordering_key.map(|key| key.0),
        set: |settings, value| store(&mut settings.ordering_key, Some(KeySource(value))),
    },
    Field {
        tag: 21,
        get: |settings| flag(settings.has_explicit_delivery_limit),
        set: |settings, value| store(&mut settings.has_explicit_delivery_limit, value == 1),
    },
    Field {
        tag: 22,
        get: |settings| settings.fairness_key.map(|key| key.0),
        set: |settings, value| store(&mut settings.fairness_key, Some(KeySource(value))),
    },
    Field {
        tag: 23,
        get: |settings| settings.limits.max_unacked.map(u64::from),
        set: |settings, value| {
            store(
                &mut settings.limits.max_unacked,
                Some(u32::try_from(value).ok()?),
            )
        },
    },
    Field {
        tag: 24,
        get: |settings| settings.limits.max_rate.map(Rate::to_bits),
        set: |settings, value| store(&mut settings.limits.max_rate, Some(Rate::from_bits(value))),
    },
    Field {
        tag: 25,
        get: |settings| settings.key_limits.max_unacked.map(u64::from),
        set: |settings, value| {
            store(
                &mut settings.key_limits.max_unacked,
                Some(u32::try_from(value).ok()?),
            )
        },
    },
    Field {
        tag: 26,
        get: |settings| settings.key_limits.max_rate.map(Rate::to_bits),
        set: |settings, value| {
            store(
                &mut settings.key_limits.max_rate,
                Some(Rate::from_bits(value)),
            )
        },
    },
    Field {
        tag: 27,
        get: |settings| nonzero(settings.retry_delay?.backoff as u64),
        set: |settings, value| {
            store(
                &mut settings.retry_delay.as_mut()?.backoff,
                variant(&Backoff::ALL, value)?,
            )
        },
    },
];

fn flag(value: bool) -> Option<u64> {
    value.then_some(1)
}

fn nonzero(value: u64) -> Option<u64> {
    Some(value).filter(|value| *value != 0)
}

/// Returns the variant with this number, counted from 0.
fn variant<T: Copy>(all: &[T], number: u64) -> Option<T> {
    all.get(usize::try_from(number).ok()?).copied()
}

fn store<T>(setting: &mut T, value: T) -> Option<()> {
    *setting = value;
    Some(())
}

/// Default settings, indexed by `[logged][auto_delete]`.
static PLAIN: [[QueueSettings; 2]; 2] = [
    [
        QueueSettings::plain(false, false),
        QueueSettings::plain(false, true),
    ],
    [
        QueueSettings::plain(true, false),
        QueueSettings::plain(true, true),
    ],
];

/// Compact in-memory form of the settings. Queues with default settings share a static copy.
#[derive(Debug)]
pub enum SharedSettings {
    /// Defaults for everything except `logged` and `auto_delete`, which need no allocation.
    Plain(&'static QueueSettings),
    /// Settings that differ from the defaults in any other field.
    Custom(Box<QueueSettings>),
}

impl From<QueueSettings> for SharedSettings {
    fn from(settings: QueueSettings) -> Self {
        if settings.is_plain() {
            Self::Plain(&PLAIN[usize::from(settings.logged)][usize::from(settings.auto_delete)])
        } else {
            Self::Custom(Box::new(settings))
        }
    }
}

impl Deref for SharedSettings {
    type Target = QueueSettings;

    fn deref(&self) -> &QueueSettings {
        match self {
            Self::Plain(settings) => settings,
            Self::Custom(settings) => settings,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::string::String;

    use super::*;

    /// Sample settings with every field set, and with each field set individually. Fields of a
    /// nested struct are set along with the ones before them.
    fn samples() -> Vec<QueueSettings> {
        let logged = QueueSettings::plain(true, false);
        let mut all = logged.clone();
        let mut samples = Vec::from([logged.clone()]);
        for field in FIELDS {
            (field.set)(&mut all, 1).expect("1 is valid for every field");
            let mut alone = logged.clone();
            if (field.set)(&mut alone, 1).is_some() {
                samples.push(alone);
            }
        }
        samples.extend([
            all,
            QueueSettings {
                message_ttl: Some(0),
                expires: Some(u64::MAX),
                delivery_limit: Some(u32::MAX),
                ..logged
            },
        ]);
        samples
    }

    #[test]
    fn settings_are_decoded_as_encoded_and_every_cut_is_rejected() {
        for settings in samples() {
            let mut bytes = Vec::new();
            settings.encode(&mut bytes);
            let mut rest = &bytes[..];
            assert_eq!(
                (QueueSettings::decode(&mut rest).as_ref(), rest.len()),
                (Some(&settings), 0)
            );
            for cut in 0..bytes.len() {
                let cut_off = QueueSettings::decode(&mut &bytes[..cut]);
                assert_eq!(cut_off, None, "cut at {cut}");
            }
        }
    }

    #[test]
    fn tags_are_unique_and_every_setting_has_one() {
        let mut all = QueueSettings::plain(true, false);
        for (index, field) in FIELDS.iter().enumerate() {
            (field.set)(&mut all, 1).expect("1 is valid for every field");
            assert!(
                (field.get)(&all).is_some(),
                "tag {} is not written",
                field.tag
            );
            let before = FIELDS[..index].iter();
            assert!(before.clone().all(|other| other.tag != field.tag));
        }
        let unset = top_level(&QueueSettings::plain(true, false));
        for (set, unset) in top_level(&all).into_iter().zip(unset) {
            assert!(
                set != unset || set.starts_with("logged"),
                "{set} has no tag"
            );
        }
    }

    /// Returns each top-level field of the `Debug` output.
    fn top_level(settings: &QueueSettings) -> Vec<String> {
        let mut fields: Vec<String> = Vec::new();
        for line in std::format!("{settings:#?}").lines() {
            match line.strip_prefix("    ") {
                Some(rest) if rest.starts_with([' ', ')', '}']) => {
                    fields.last_mut().expect("a field has begun").push_str(rest);
                }
                Some(start) => fields.push(start.into()),
                None => {}
            }
        }
        fields
    }

    #[test]
    fn rates_are_parsed_and_shown_in_their_largest_unit() {
        for (text, shown, per_second) in [
            ("90/s", "90/s", 90.0),
            ("30/m", "30/m", 0.5),
            ("9/15m", "9/15m", 0.01),
            ("1800/60m", "1800/h", 0.5),
            ("86400/d", "86400/d", 1.0),
        ] {
            let rate = Rate::parse(text).expect(text);
            assert_eq!(
                (&*std::format!("{rate}"), rate.per_second()),
                (shown, per_second)
            );
            assert_eq!(Rate::from_bits(rate.to_bits()), rate);
        }
        assert!(Rate::parse("999999999/9999d").is_some());
    }

    #[test]
    fn malformed_rates_are_rejected() {
        let texts = "30 30/ /m 0/s 1/0s -1/s +1/s 1.5/s 1/ms 1/min 1/é 1/m/s 1000000000/s 1/10000d";
        for text in texts.split(' ').chain(["", "1 / s"]) {
            assert_eq!(Rate::parse(text), None, "{text}");
        }
    }

    /// Returns the shortest and the longest exponential delay among 1,000 messages that fail together.
    fn spread(min_millis: u64, max_millis: u64, delivery_count: u32) -> (u64, u64) {
        let delay = RetryDelay {
            retry_type: RetryType::Failed,
            backoff: Backoff::Exponential,
            min_millis,
            max_millis,
        };
        let delays = (0..1_000).map(|position| delay.millis(delivery_count, position));
        (delays.clone().min().unwrap(), delays.max().unwrap())
    }

    #[test]
    fn exponential_delays_double_and_stay_spread_out_at_the_cap() {
        let spreads = [0, 1, 2, 3, 4, 5, 65, u32::MAX].map(|count| spread(10, 90, count));
        assert_eq!(spreads[..4], [(10, 15), (10, 15), (20, 30), (40, 60)]);
        assert_eq!(spreads[4..], [(60, 90); 4]);
    }

    #[test]
    fn jitter_stays_between_the_minimum_and_the_maximum() {
        assert_eq!(spread(80, 90, 5), (80, 90));
        assert_eq!(spread(90, 90, 5), (90, 90));
        assert_eq!(spread(100, 90, 1), (90, 90));
        assert!(spread(1, u64::MAX, u32::MAX).0 > u64::MAX / 2);
    }

    #[test]
    fn unknown_fields_are_skipped() {
        let known = [3, 1, 60];
        let unknown = [&[200, 9][..], &[7; 9], &[201, 0]].concat();
        let bytes = [&[3], &unknown[..], &known].concat();
        let expected = QueueSettings {
            message_ttl: Some(60),
            ..QueueSettings::plain(true, false)
        };
        assert_eq!(QueueSettings::decode(&mut &bytes[..]), Some(expected));
    }

    #[test]
    fn invalid_values_of_known_fields_are_rejected() {
        let cases: [&[u8]; 7] = [
            &[1, 2, 1, 4],
            &[1, 7, 1, 3],
            &[1, 8, 2, 0, 1],
            &[1, 9, 1, 3],
            &[1, 11, 1, 3],
            // The field that creates the nested struct is missing.
            &[1, 12, 1, 1],
            // The value is nine bytes long.
            &[1, 3, 9, 0, 0, 0, 0, 0, 0, 0, 0, 1],
        ];
        for bytes in cases {
            assert_eq!(QueueSettings::decode(&mut &bytes[..]), None, "{bytes:?}");
        }
    }

    #[test]
    fn queues_with_plain_settings_share_them() {
        for settings in samples() {
            let is_plain = settings == QueueSettings::plain(true, settings.auto_delete);
            let shared = SharedSettings::from(settings.clone());
            assert_eq!(matches!(shared, SharedSettings::Plain(_)), is_plain);
            assert_eq!(*shared, settings);
        }
    }
}
