//! Validates the flags and arguments of a new consumer for the type of the queue.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_amqp::{ReplyCode, Value};
use warren_model::Exception;
use warren_model::time::interval_millis;
use warren_queue::{
    DeadLettering, QueueKind, QueueSettings, StreamOffset, StreamSubscription, Subscription,
};

use super::Subscribe;
use super::prefetch::Prefetch;
use crate::limits::STREAM_FILTERS;

/// Supported `basic.consume` arguments and the queue types that accept them. As in RabbitMQ, they
/// are rejected on other queue types, while unknown arguments are ignored.
const ARGUMENTS: [(&str, &[QueueKind]); 5] = [
    ("x-priority", &[QueueKind::Classic, QueueKind::Quorum]),
    ("x-consumer-timeout", &[QueueKind::Quorum]),
    ("x-stream-offset", &[QueueKind::Stream]),
    ("x-stream-filter", &[QueueKind::Stream]),
    ("x-stream-match-unfiltered", &[QueueKind::Stream]),
];

/// Longest queue name to quote in full when refusing `x-require-dead-letters`, in bytes. A longer
/// one would push the fix out of the reply text.
const QUOTED_NAME_BYTES: usize = 48;

/// A new consumer of an existing queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConsumeRequest<'a> {
    pub(super) consume: &'a Subscribe<'a>,
    pub(super) settings: &'a QueueSettings,
    pub(super) queue: &'a str,
    pub(super) vhost: &'a str,
    pub(super) prefetch: Prefetch,
}

impl ConsumeRequest<'_> {
    /// Returns the subscription for the queue's shard.
    ///
    /// # Errors
    /// Returns 403 if the queue does not allow this consumer, 406 for an invalid argument, and 540
    /// for a feature that streams do not support.
    pub(super) fn subscription(&self) -> Result<Subscription, Exception> {
        let Self {
            consume, settings, ..
        } = self;
        self.check_kind()?;
        let timeout = self.unsigned_integer("x-consumer-timeout")?;
        let stream = if settings.kind == QueueKind::Stream {
            Some(self.stream()?)
        } else {
            None
        };
        // Quorum queues and streams ignore this flag.
        let exclusive = consume.exclusive && settings.kind == QueueKind::Classic;
        if exclusive && settings.single_active_consumer {
            return Err(exclusive_use(self.queue, self.vhost));
        }
        let priority = self
            .integer("x-priority")?
            .unwrap_or(0)
            .clamp(i32::MIN.into(), i32::MAX.into());
        Ok(Subscription {
            no_ack: consume.no_ack,
            exclusive,
            prefetch_count: self.prefetch.of_consumer().into(),
            priority: i32::try_from(priority).unwrap_or(0),
            consumer_timeout: timeout,
            acks_late: self.flag("x-acks-late")?,
            stream,
        })
    }

    /// Applies `x-require-dead-letters`. `has_target` says whether the dead-letter exchange leads to
    /// another queue.
    ///
    /// # Errors
    /// Returns 406 if the argument is set and a message that keeps failing would not end up in a
    /// dead-letter queue.
    pub(super) fn check_dead_letters(
        &self,
        has_target: impl FnOnce() -> bool,
    ) -> Result<(), Exception> {
        if !self.flag("x-require-dead-letters")? {
            return Ok(());
        }
        let reason = if self.settings.kind != QueueKind::Quorum {
            "is not a quorum queue and doesn't count attempts, so a failing message would loop forever"
        } else if self.settings.delivery_limit.is_none() {
            "has no delivery limit, so a failing message would loop forever"
        } else if self.settings.dead_lettering == DeadLettering::None {
            "has no dead-letter exchange, so a failing message would be dropped"
        } else if !has_target() {
            "has a dead-letter exchange that leads to no other queue"
        } else {
            return Ok(());
        };
        let name = &self.queue[..self.queue.floor_char_boundary(QUOTED_NAME_BYTES)];
        let ellipsis = if name == self.queue { "" } else { "..." };
        let text = format!(
            "queue '{name}{ellipsis}' {reason}; declare it with `deadLetters: {{after: 5}}` or `warren create queue --attempts 5`"
        );
        Err(Exception::channel(ReplyCode::PreconditionFailed, text))
    }

    /// Checks that the queue type supports the arguments and flags.
    fn check_kind(&self) -> Result<(), Exception> {
        let kind = self.settings.kind;
        for (name, kinds) in ARGUMENTS {
            if !kinds.contains(&kind)
                && self
                    .consume
                    .arguments
                    .get(name)
                    .is_ok_and(|value| value.is_some())
            {
                return Err(self.invalid(name, &format!(" of queue type {}", type_name(kind))));
            }
        }
        match kind {
            QueueKind::Delayed => Err(no_consumers(self.queue, self.vhost)),
            QueueKind::Stream if self.consume.no_ack => Err(Exception::connection(
                ReplyCode::NotImplemented,
                format!(
                    "automatic acknowledgement not supported by stream queue '{}' in vhost '{}'",
                    self.queue, self.vhost
                ),
            )),
            QueueKind::Stream if self.prefetch.of_consumer() == 0 => Err(Exception::channel(
                ReplyCode::PreconditionFailed,
                format!(
                    "consumer prefetch count is not set for stream queue '{}' in vhost '{}'",
                    self.queue, self.vhost
                ),
            )),
            QueueKind::Stream | QueueKind::Classic | QueueKind::Quorum => Ok(()),
        }
    }

    fn stream(&self) -> Result<StreamSubscription, Exception> {
        let from = match self.argument("x-stream-offset") {
            None => StreamOffset::default(),
            Some(value) => offset(value)
                .ok_or_else(|| self.invalid("x-stream-offset", &invalid_offset(value)))?,
        };
        let filter = filters(self.argument("x-stream-filter"));
        if filter.len() > STREAM_FILTERS {
            let reason = format!(
                ": {} values, at most {STREAM_FILTERS} are possible",
                filter.len()
            );
            return Err(self.invalid("x-stream-filter", &reason));
        }
        let match_unfiltered =
            self.argument("x-stream-match-unfiltered") == Some(Value::Bool(true));
        Ok(StreamSubscription {
            from,
            filter,
            match_unfiltered,
        })
    }

    fn argument(&self, name: &str) -> Option<Value<'_>> {
        // The protocol has validated the table.
        self.consume.arguments.get(name).ok().flatten()
    }

    fn flag(&self, name: &str) -> Result<bool, Exception> {
        match self.argument(name) {
            None => Ok(false),
            Some(Value::Bool(value)) => Ok(value),
            Some(value) => {
                let reason = format!(": \"expected bool, got {}\"", value.type_name());
                Err(self.invalid(name, &reason))
            }
        }
    }

    fn integer(&self, name: &str) -> Result<Option<i64>, Exception> {
        let Some(value) = self.argument(name) else {
            return Ok(None);
        };
        value.as_integer().map(Some).ok_or_else(|| {
            let reason = format!(": \"expected integer, got {}\"", value.type_name());
            self.invalid(name, &reason)
        })
    }

    fn unsigned_integer(&self, name: &str) -> Result<Option<u64>, Exception> {
        let Some(value) = self.integer(name)? else {
            return Ok(None);
        };
        u64::try_from(value)
            .map(Some)
            .map_err(|_| self.invalid(name, &format!(": {{value_negative,{value}}}")))
    }

    fn invalid(&self, argument: &str, reason: &str) -> Exception {
        let text = format!(
            "invalid arg '{argument}' for queue '{}' in vhost '{}'{reason}",
            self.queue, self.vhost
        );
        Exception::channel(ReplyCode::PreconditionFailed, text)
    }
}

/// Error for a second consumer on a queue with an exclusive consumer.
pub(super) fn exclusive_use(queue: &str, vhost: &str) -> Exception {
    Exception::channel(
        ReplyCode::AccessRefused,
        format!("queue '{queue}' in vhost '{vhost}' in exclusive use"),
    )
}

/// Error for a consumer on the internal queue of a delayed exchange.
pub(super) fn no_consumers(queue: &str, vhost: &str) -> Exception {
    let text = format!(
        "queue '{queue}' in vhost '{vhost}' stores the messages of a delayed exchange and cannot have consumers"
    );
    Exception::channel(ReplyCode::AccessRefused, text)
}

/// Parses `x-stream-offset`: `first`, `last`, `next`, a number, a timestamp, or an age such as
/// `1h`.
fn offset(value: Value<'_>) -> Option<StreamOffset> {
    match value {
        Value::Timestamp(seconds) => Some(StreamOffset::Timestamp(seconds.saturating_mul(1_000))),
        Value::LongString(b"first") => Some(StreamOffset::First),
        Value::LongString(b"last") => Some(StreamOffset::Last),
        Value::LongString(b"next") => Some(StreamOffset::Next),
        Value::LongString(interval) => interval_millis(interval).map(StreamOffset::Interval),
        // RabbitMQ starts at the first message for negative numbers.
        number => Some(
            u64::try_from(number.as_integer()?).map_or(StreamOffset::First, StreamOffset::Number),
        ),
    }
}

/// Formats an invalid offset as in RabbitMQ's error text.
fn invalid_offset(value: Value<'_>) -> String {
    let kind = value.type_name();
    match value {
        Value::LongString([]) => format!(": {{invalid_stream_offset_arg,{{{kind},<<>>}}}}"),
        Value::LongString(bytes) => {
            format!(
                ": {{invalid_stream_offset_arg,{{{kind},<<\"{}\">>}}}}",
                String::from_utf8_lossy(bytes)
            )
        }
        _ => format!(": {{invalid_stream_offset_arg,{kind}}}"),
    }
}

/// Returns the values of `x-stream-filter`, a string or an array of strings. Other types are
/// ignored, as in RabbitMQ.
fn filters(value: Option<Value<'_>>) -> Vec<Bytes> {
    match value {
        Some(Value::Array(values)) => values
            .iter()
            .filter_map(|value| value.ok().and_then(text))
            .collect(),
        value => value.and_then(text).into_iter().collect(),
    }
}

fn text(value: Value<'_>) -> Option<Bytes> {
    match value {
        Value::LongString(bytes) => Some(Bytes::copy_from_slice(bytes)),
        _ => None,
    }
}

/// Returns the queue type's Erlang module name, as it appears in RabbitMQ's error texts.
fn type_name(kind: QueueKind) -> &'static str {
    match kind {
        QueueKind::Classic | QueueKind::Delayed => "rabbit_classic_queue",
        QueueKind::Quorum => "rabbit_quorum_queue",
        QueueKind::Stream => "rabbit_stream_queue",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_amqp::{Table, TableBuilder};

    fn request(arguments: Table<'_>, settings: &QueueSettings) -> Result<Subscription, Exception> {
        let consume = Subscribe {
            channel: 1,
            queue: "q",
            tag: "t",
            no_ack: false,
            exclusive: false,
            arguments,
        };
        ConsumeRequest {
            consume: &consume,
            settings,
            queue: "q",
            vhost: "/",
            prefetch: Prefetch {
                consumer: 10,
                channel: 0,
            },
        }
        .subscription()
    }

    fn with<'v>(
        name: &str,
        value: impl Into<Value<'v>>,
        kind: QueueKind,
    ) -> Result<Subscription, Exception> {
        let table = TableBuilder::build(|table| {
            table.put(name, value);
        });
        request(
            Table::new(&table),
            &QueueSettings {
                kind,
                ..QueueSettings::default()
            },
        )
    }

    fn refused(name: &str, value: Value<'_>, kind: QueueKind, reason: &str) {
        let text = format!("invalid arg '{name}' for queue 'q' in vhost '/'{reason}");
        assert_eq!(
            with(name, value, kind),
            Err(Exception::channel(ReplyCode::PreconditionFailed, text))
        );
    }

    #[test]
    fn acks_late_is_a_boolean() {
        for acks_late in [false, true] {
            let subscription = with("x-acks-late", acks_late, QueueKind::Classic);
            assert_eq!(subscription.map(|it| it.acks_late), Ok(acks_late));
        }
        let reason = ": \"expected bool, got longstr\"";
        refused("x-acks-late", "true".into(), QueueKind::Quorum, reason);
    }

    #[test]
    fn exclusive_consumers_need_a_classic_queue_without_single_active_consumer() {
        let exclusive = Subscribe {
            channel: 1,
            queue: "q",
            tag: "t",
            no_ack: false,
            exclusive: true,
            arguments: Table::EMPTY,
        };
        let asked = |kind, single_active_consumer| {
            let settings = &QueueSettings {
                kind,
                single_active_consumer,
                ..QueueSettings::default()
            };
            let prefetch = Prefetch {
                consumer: 10,
                channel: 0,
            };
            let request = ConsumeRequest {
                consume: &exclusive,
                settings,
                queue: "q",
                vhost: "/",
                prefetch,
            };
            request.subscription().map(|taken| taken.exclusive)
        };
        assert_eq!(asked(QueueKind::Classic, false), Ok(true));
        assert_eq!(
            asked(QueueKind::Classic, true),
            Err(exclusive_use("q", "/"))
        );
        for kind in [QueueKind::Quorum, QueueKind::Stream] {
            assert_eq!(asked(kind, true), Ok(false), "{kind:?}");
        }
        assert_eq!(
            asked(QueueKind::Delayed, false),
            Err(no_consumers("q", "/"))
        );
    }

    #[test]
    fn priority_is_any_integer() {
        let priority = |value| {
            with("x-priority", value, QueueKind::Classic)
                .expect("a valid argument")
                .priority
        };
        assert_eq!(
            [
                priority(Value::I32(-7)),
                priority(Value::U8(5)),
                priority(Value::I64(1 << 40))
            ],
            [-7, 5, i32::MAX]
        );
        refused(
            "x-priority",
            Value::from("a"),
            QueueKind::Quorum,
            ": \"expected integer, got longstr\"",
        );
        refused(
            "x-priority",
            Value::I32(1),
            QueueKind::Stream,
            " of queue type rabbit_stream_queue",
        );
    }

    #[test]
    fn consumer_timeout_needs_a_quorum_queue() {
        let taken = with("x-consumer-timeout", 1_000, QueueKind::Quorum).expect("a valid argument");
        assert_eq!(taken.consumer_timeout, Some(1_000));
        refused(
            "x-consumer-timeout",
            Value::I32(-1),
            QueueKind::Quorum,
            ": {value_negative,-1}",
        );
        refused(
            "x-consumer-timeout",
            Value::I32(1),
            QueueKind::Classic,
            " of queue type rabbit_classic_queue",
        );
    }

    #[test]
    fn stream_offset_accepts_all_documented_values() {
        let from = |value| {
            with("x-stream-offset", value, QueueKind::Stream)
                .map(|taken| taken.stream.map(|it| it.from))
        };
        for (value, offset) in [
            (Value::from("first"), StreamOffset::First),
            (Value::from("last"), StreamOffset::Last),
            (Value::from("next"), StreamOffset::Next),
            (Value::I32(7), StreamOffset::Number(7)),
            (Value::I64(-1), StreamOffset::First),
            (
                Value::Timestamp(1_700_000_000),
                StreamOffset::Timestamp(1_700_000_000_000),
            ),
            (
                Value::Timestamp(u64::MAX),
                StreamOffset::Timestamp(u64::MAX),
            ),
            (Value::from("90s"), StreamOffset::Interval(90_000)),
        ] {
            assert_eq!(from(value), Ok(Some(offset)), "{value:?}");
        }
        let default = request(
            Table::EMPTY,
            &QueueSettings {
                kind: QueueKind::Stream,
                ..QueueSettings::default()
            },
        );
        assert_eq!(
            default.expect("a valid argument").stream,
            Some(StreamSubscription::default())
        );
        let reason = ": {invalid_stream_offset_arg,{longstr,<<\"nope\">>}}";
        refused(
            "x-stream-offset",
            Value::from("nope"),
            QueueKind::Stream,
            reason,
        );
        let reason = ": {invalid_stream_offset_arg,{longstr,<<>>}}";
        refused(
            "x-stream-offset",
            Value::from(""),
            QueueKind::Stream,
            reason,
        );
        refused(
            "x-stream-offset",
            Value::Bool(true),
            QueueKind::Stream,
            ": {invalid_stream_offset_arg,bool}",
        );
        refused(
            "x-stream-offset",
            Value::from("first"),
            QueueKind::Quorum,
            " of queue type rabbit_quorum_queue",
        );
    }

    #[test]
    fn stream_filter_accepts_one_or_several_values() {
        let several = |count| {
            TableBuilder::build(|table| {
                table.array("x-stream-filter", |values| {
                    for _ in 0..count {
                        values.push("a").push(5);
                    }
                });
                table.put("x-stream-match-unfiltered", true);
            })
        };
        let settings = QueueSettings {
            kind: QueueKind::Stream,
            ..QueueSettings::default()
        };
        let stream = request(Table::new(&several(2)), &settings)
            .expect("a valid argument")
            .stream
            .expect("a stream subscription");
        assert_eq!(
            (stream.filter, stream.match_unfiltered),
            ([&b"a"[..]; 2].map(Bytes::from_static).into(), true)
        );
        assert!(request(Table::new(&several(STREAM_FILTERS)), &settings).is_ok());
        assert!(request(Table::new(&several(STREAM_FILTERS + 1)), &settings).is_err());
        let one = with("x-stream-filter", "a", QueueKind::Stream)
            .expect("a valid argument")
            .stream
            .expect("a stream subscription");
        assert_eq!(
            (one.filter, one.match_unfiltered),
            (Vec::from([Bytes::from_static(b"a")]), false)
        );
    }
}
