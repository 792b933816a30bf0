//! Validation and comparison of the arguments of queues, exchanges and bindings.
//!
//! Unknown arguments are stored and returned by the management API, but never compared.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_amqp::{ReplyCode, Table, TableBuilder, Value};
use warren_model::Exception;

use super::headers::sorted_entries;
use super::names::Entity;
use crate::limits;

pub(super) mod equivalence;
pub(super) mod exchange;
pub(super) mod queue;

pub(super) use equivalence::{check_property, check_same};

/// Returns the value of an argument.
pub(super) fn lookup<'a>(arguments: &'a [u8], name: &str) -> Option<Value<'a>> {
    Table::new(arguments).get(name).ok().flatten()
}

/// Checks the size of encoded arguments.
pub(super) fn check_size(of: &str, arguments: &[u8]) -> Result<(), Exception> {
    if arguments.len() <= limits::ARGUMENTS_BYTES {
        return Ok(());
    }
    let size = arguments.len();
    let limit = limits::ARGUMENTS_BYTES;
    Err(precondition(format!(
        "arguments of {of} are {size} bytes, more than {limit}"
    )))
}

/// Returns the arguments sorted by name and without duplicates, so that equal arguments have equal
/// bytes.
pub(super) fn canonical(arguments: &Bytes) -> Bytes {
    let entries = sorted_entries(Table::new(arguments));
    let bytes: Vec<u8> = TableBuilder::build(|table| {
        for (name, value) in entries {
            table.put(name, value);
        }
    });
    if bytes == *arguments {
        arguments.clone()
    } else {
        Bytes::from(bytes)
    }
}

/// Creates an exception with the reply code 406, which closes the channel.
pub(super) fn precondition(text: String) -> Exception {
    Exception::channel(ReplyCode::PreconditionFailed, text)
}

/// Formats a queue name for error messages.
pub(super) fn queue_named(name: &str, vhost: &str) -> String {
    Entity::Queue.named(name, vhost)
}

/// Formats an exchange name for error messages.
pub(super) fn exchange_named(name: &str, vhost: &str) -> String {
    Entity::Exchange.named(name, vhost)
}

/// Builds the error for an argument of the wrong type. `of` names the queue or exchange.
pub(super) fn wrong_type(value: Value<'_>, name: &str, of: &str) -> Exception {
    precondition(format!(
        "invalid type '{}' for arg '{name}' in {of}",
        value.type_name()
    ))
}
