//! Validates queue arguments against the table in `queue_arguments/mod.rs`.
//!
//! Values are checked in table order first, and only then are arguments rejected that the queue
//! type doesn't accept. RabbitMQ uses the same order, so clients see the same first error.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use warren_amqp::{ReplyCode, Table, TableBuilder, Value};
use warren_model::Exception;
use warren_model::value_text::{printable, shown};

use super::super::queue_arguments::{
    ArgumentValue, DEAD_LETTER_EXCHANGE, DEDUPLICATION_HEADER, MAX_AGE, QUEUE_ARGUMENTS,
    QueueArgument, age_millis, check_keys, key_source, max_unacked, rate,
};
use super::super::queue_type::QueueType;
use super::equivalence::{check_same_value, inequivalent};
use super::{check_size, lookup, precondition, wrong_type};
use crate::limits;

/// Adds `x-queue-type` if it is missing and the default isn't classic, so that the queue keeps its
/// type if the virtual host's default changes later.
pub(in super::super) fn with_type(arguments: &Bytes, default: QueueType) -> Bytes {
    let named =
        lookup(arguments, QueueType::ARGUMENT).is_some_and(|value| value != Value::LongString(b""));
    if named || default == QueueType::Classic {
        return arguments.clone();
    }
    let entries = Table::new(arguments)
        .iter()
        .map_while(Result::ok)
        .filter(|(name, _)| *name != QueueType::ARGUMENT);
    let bytes = TableBuilder::build(|table| {
        table.put(QueueType::ARGUMENT, default.name());
        for (name, value) in entries {
            table.put(name, value);
        }
    });
    Bytes::from(bytes)
}

/// Validates the arguments of a new queue. `queue` names it in error messages.
pub(in super::super) fn check(queue: &str, arguments: &[u8]) -> Result<(), Exception> {
    check_size(queue, arguments)?;
    if let Some(value) = lookup(arguments, DEAD_LETTER_EXCHANGE)
        && !matches!(value, Value::LongString(_))
    {
        return Err(wrong_type(value, DEAD_LETTER_EXCHANGE, queue));
    }
    let queue_type = check_type(queue, arguments)?;
    for argument in arguments_of(queue_type) {
        if let Some(value) = lookup(arguments, argument.name) {
            argument.check(queue, value, arguments)?;
        }
    }
    for (name, _) in Table::new(arguments).iter().map_while(Result::ok) {
        if QueueArgument::named(name).is_some_and(|found| !found.types.contains(queue_type)) {
            let module = queue_type.module();
            return Err(precondition(format!(
                "invalid arg '{name}' for {queue} of queue type {module}"
            )));
        }
    }
    check_keys(arguments, "x-")
        .map_err(|conflict| invalid(queue, &conflict.name, &format!("\"{}\"", conflict.reason)))?;
    check_stream_layout(arguments)
}

fn check_type(queue: &str, arguments: &[u8]) -> Result<QueueType, Exception> {
    let reason = match lookup(arguments, QueueType::ARGUMENT) {
        None | Some(Value::LongString(b"")) => return Ok(QueueType::Classic),
        Some(Value::LongString(name)) => {
            if let Some(queue_type) = core::str::from_utf8(name)
                .ok()
                .and_then(QueueType::from_name)
            {
                return Ok(queue_type);
            }
            format!("\"unsupported queue type '{}'\"", printable(name))
        }
        Some(other) => unacceptable(other),
    };
    Err(invalid(queue, QueueType::ARGUMENT, &reason))
}

/// Checks the limits of stream arguments, which RabbitMQ checks last.
fn check_stream_layout(arguments: &[u8]) -> Result<(), Exception> {
    let segment_size = lookup(arguments, "x-stream-max-segment-size-bytes");
    if segment_size
        .and_then(|value| value.as_integer())
        .is_some_and(|size| size > limits::STREAM_SEGMENT_BYTES)
    {
        return Err(precondition(String::from(
            "Exceeded max value for x-stream-max-segment-size-bytes",
        )));
    }
    let filter_size = lookup(arguments, "x-stream-filter-size-bytes");
    if filter_size
        .and_then(|value| value.as_integer())
        .is_some_and(|size| !(16..=255).contains(&size))
    {
        return Err(precondition(String::from(
            "Invalid value for x-stream-filter-size-bytes",
        )));
    }
    Ok(())
}

/// Returns the arguments that a queue type accepts, in the order of the table.
fn arguments_of(queue_type: QueueType) -> impl Iterator<Item = &'static QueueArgument> {
    QUEUE_ARGUMENTS
        .iter()
        .filter(move |argument| argument.types.contains(queue_type))
}

impl QueueArgument {
    /// Validates this argument's value. `queue` names the queue in error messages, and `arguments`
    /// is the declaration's full argument table.
    fn check(&self, queue: &str, value: Value<'_>, arguments: &[u8]) -> Result<(), Exception> {
        if matches!(self.value, ArgumentValue::DeduplicationHeader)
            && value != Value::from(DEDUPLICATION_HEADER)
        {
            let text =
                format!("{queue} can deduplicate by the header '{DEDUPLICATION_HEADER}' only");
            return Err(Exception::channel(ReplyCode::NotImplemented, text));
        }
        self.value
            .check(value, arguments)
            .map_err(|reason| invalid(queue, self.name, &reason))
    }
}

impl ArgumentValue {
    /// Checks a value.
    ///
    /// # Errors
    /// RabbitMQ's reason for the rejection.
    fn check(self, value: Value<'_>, arguments: &[u8]) -> Result<(), String> {
        match self {
            Self::Any(_) | Self::DeduplicationHeader => Ok(()),
            Self::Boolean => value.as_bool().map(drop).ok_or_else(|| unacceptable(value)),
            Self::Count => count(value).map(drop),
            Self::Positive => positive(value).map(drop),
            Self::Millis => expiry(count(value)?),
            Self::PositiveMillis => expiry(positive(value)?),
            Self::DeadLetterRoutingKey => dead_letter_routing_key(value, arguments),
            Self::Priority => match count(value)? {
                0..=255 => Ok(()),
                more => Err(format!("{{max_value_exceeded,{more}}}")),
            },
            Self::Age => match age_millis(text(value)?) {
                Some(_) => Ok(()),
                None => Err("invalid_max_age".into()),
            },
            Self::Version => match count(value)? {
                2 => Ok(()),
                other => Err(format!("\"unsupported queue version '{other}'\"")),
            },
            Self::OneOf(values, error) => {
                let text = text(value)?;
                if values.iter().any(|value| value.as_bytes() == text) {
                    Ok(())
                } else {
                    Err(error.into())
                }
            }
            Self::FairnessKey => key(value),
            Self::MaxUnacked => match max_unacked(value) {
                Some(_) => Ok(()),
                None => Err(format!("\"expected an integer from 1 to {}\"", u32::MAX)),
            },
            Self::Rate => match rate(value) {
                Some(_) => Ok(()),
                None => {
                    Err("\"expected a count per s, m, h or d, such as 30/m or 100/15m\"".into())
                }
            },
            Self::OrderingKey => {
                key(value)?;
                match lookup(arguments, "x-max-priority").and_then(|value| value.as_integer()) {
                    None | Some(0) => Ok(()),
                    Some(_) => Err("\"cannot be combined with x-max-priority\"".into()),
                }
            }
            Self::CacheSize => {
                let size = positive(value)?;
                if usize::try_from(size)
                    .is_ok_and(|size| size <= warren_model::limits::DEDUPLICATION_KEYS)
                {
                    Ok(())
                } else {
                    Err(format!("{{max_value_exceeded,{size}}}"))
                }
            }
        }
    }
}

fn integer(value: Value<'_>) -> Result<i64, String> {
    value
        .as_integer()
        .ok_or_else(|| format!("\"expected integer, got {}\"", value.type_name()))
}

fn count(value: Value<'_>) -> Result<i64, String> {
    match integer(value)? {
        negative if negative < 0 => Err(format!("{{value_negative,{negative}}}")),
        count => Ok(count),
    }
}

fn positive(value: Value<'_>) -> Result<i64, String> {
    match count(value)? {
        0 => Err("{value_zero,0}".into()),
        count => Ok(count),
    }
}

fn expiry(millis: i64) -> Result<(), String> {
    if millis <= limits::EXPIRATION_MILLIS as i64 {
        return Ok(());
    }
    Err(format!("{{value_too_large,{millis}}}"))
}

fn text<'a>(value: Value<'a>) -> Result<&'a [u8], String> {
    match value {
        Value::LongString(text) => Ok(text),
        other => Err(unacceptable(other)),
    }
}

fn key(value: Value<'_>) -> Result<(), String> {
    let source = core::str::from_utf8(text(value)?).ok();
    match source.and_then(key_source) {
        Some(_) => Ok(()),
        None => Err("\"expected routing-key or header:NAME\"".into()),
    }
}

fn unacceptable(value: Value<'_>) -> String {
    format!("{{unacceptable_type,{}}}", value.type_name())
}

fn dead_letter_routing_key(value: Value<'_>, arguments: &[u8]) -> Result<(), String> {
    text(value)?;
    if lookup(arguments, DEAD_LETTER_EXCHANGE).is_some() {
        return Ok(());
    }
    Err("routing_key_but_no_dlx_defined".into())
}

/// Checks that a redeclaration doesn't change the arguments. Only those that the queue type
/// supports are compared.
pub(in super::super) fn check_same_arguments(
    queue: &str,
    received: &[u8],
    current: &[u8],
) -> Result<(), Exception> {
    let queue_type = QueueType::of(current);
    for argument in arguments_of(queue_type) {
        let received = lookup(received, argument.name);
        let current = lookup(current, argument.name);
        match argument.name {
            QueueType::ARGUMENT => check_same_type(queue, received, queue_type)?,
            MAX_AGE => check_same_age(queue, received, current)?,
            // `60/m` equals `1/s`.
            _ if matches!(argument.value, ArgumentValue::Rate)
                && is_same_rate(received, current) => {}
            name => check_same_value(name, queue, received, current, shown)?,
        }
    }
    Ok(())
}

fn check_same_type(
    queue: &str,
    received: Option<Value<'_>>,
    current: QueueType,
) -> Result<(), Exception> {
    let received = received
        .filter(|value| *value != Value::LongString(b""))
        .map_or_else(|| QueueType::Classic.name().into(), shown);
    if received == current.name() {
        return Ok(());
    }
    Err(inequivalent(
        QueueType::ARGUMENT,
        queue,
        &format!("'{received}'"),
        &format!("'{}'", current.name()),
    ))
}

/// Compares two ages by duration, so that `60m` equals `1h`.
fn check_same_age(
    queue: &str,
    received: Option<Value<'_>>,
    current: Option<Value<'_>>,
) -> Result<(), Exception> {
    let received_millis = received.and_then(millis);
    if received_millis.is_some() && received_millis == current.and_then(millis) {
        return Ok(());
    }
    check_same_value(MAX_AGE, queue, received, current, shown_age)
}

fn is_same_rate(received: Option<Value<'_>>, current: Option<Value<'_>>) -> bool {
    match (received.and_then(rate), current.and_then(rate)) {
        (Some(received), Some(current)) => received.interval_nanos() == current.interval_nanos(),
        _ => false,
    }
}

fn millis(value: Value<'_>) -> Option<u64> {
    match value {
        Value::LongString(age) => age_millis(age),
        _ => None,
    }
}

/// Formats an age in milliseconds, as RabbitMQ's error messages do.
fn shown_age(value: Value<'_>) -> String {
    millis(value).map_or_else(|| shown(value), |millis| format!("{millis}"))
}

fn invalid(queue: &str, name: &str, reason: &str) -> Exception {
    precondition(format!("invalid arg '{name}' for {queue}: {reason}"))
}
