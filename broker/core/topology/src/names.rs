//! Validates exchange and queue names, and formats them for error messages.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

use warren_amqp::ReplyCode;
use warren_model::Exception;

use super::access_control::Resource;
use crate::limits;

/// Kind of a named object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entity {
    Exchange,
    Queue,
}

impl Entity {
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Exchange => "exchange",
            Self::Queue => "queue",
        }
    }

    pub(super) const fn resource(self) -> Resource {
        match self {
            Self::Exchange => Resource::Exchange,
            Self::Queue => Resource::Queue,
        }
    }

    /// Formats a name for error messages, such as `queue 'orders' in vhost '/'`.
    pub(super) fn named(self, name: &str, vhost: &str) -> String {
        format!("{} '{name}' in vhost '{vhost}'", self.word())
    }
}

/// Removes carriage returns and line feeds, as RabbitMQ does in declared names.
pub(super) fn without_line_breaks(name: &str) -> Arc<str> {
    if name.contains(['\r', '\n']) {
        Arc::from(name.replace(['\r', '\n'], ""))
    } else {
        Arc::from(name)
    }
}

/// Checks the name of a new queue or exchange.
pub(super) fn check(entity: Entity, name: &str) -> Result<(), Exception> {
    let word = entity.word();
    if name.starts_with("amq.") {
        let text = format!("{word} name '{name}' contains reserved prefix 'amq.*'");
        return Err(Exception::channel(ReplyCode::AccessRefused, text));
    }
    if name.len() > limits::NAME_BYTES {
        let text = format!(
            "{word} name of {} bytes is longer than {}",
            name.len(),
            limits::NAME_BYTES
        );
        return Err(Exception::channel(ReplyCode::PreconditionFailed, text));
    }
    if name.chars().any(char::is_control) {
        let text = format!(
            "{word} name '{}' contains control characters",
            name.escape_debug()
        );
        return Err(Exception::channel(ReplyCode::PreconditionFailed, text));
    }
    Ok(())
}
