//! Messages that a client moves from another queue to this broker.
//!
//! The client sends `warren-keep-addresses` in the reserved field of `channel.open`, and declares the queue for the messages. They
//! go there whatever their exchange and routing key are, and consumers see both as they were first published.
//! The queue does not deduplicate them.
//!
//! With `warren-keep-addresses=<id>`, a message of a stream arrives once, even if the client starts again at the beginning of the
//! stream. Its number is the header `x-stream-offset`.
//!
//! Consumers get a message with the flag `redelivered` if it has the header `x-redelivered`. With
//! `warren-keep-addresses;redelivered`, they get all messages with the flag.

use alloc::format;

use warren_amqp::{ReplyCode, Table, Value};

use super::publish_once::parse_id;
use crate::command::PublishNumber;
use crate::error::Exception;
use crate::topology::{Identity, Topology};

/// The text with which a channel keeps the exchange and the routing key of each message.
pub const KEEP_ADDRESSES: &str = "warren-keep-addresses";

/// The end of that text if consumers may have received any of the messages before.
pub const ALL_REDELIVERED: &str = ";redelivered";

/// The header of a moved message that a consumer or the destination may have received before.
pub const REDELIVERED_HEADER: &str = "x-redelivered";

/// The settings of a channel that publishes moved messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct KeptAddresses {
    /// The publisher of numbered messages.
    publisher: Option<u128>,
    are_all_redelivered: bool,
    /// The channel belongs to the migration of this node.
    pub(super) is_migration: bool,
}

impl KeptAddresses {
    /// Parses the reserved field of `channel.open`. Returns `None` for other text.
    ///
    /// # Errors
    /// 502 for a malformed id, and 530 for a user who may not publish messages of others.
    pub(super) fn parse(
        text: &str,
        vhost: &str,
        identity: &Identity,
        topology: &Topology,
    ) -> Result<Option<Self>, Exception> {
        let Some(rest) = text.strip_prefix(KEEP_ADDRESSES) else {
            return Ok(None);
        };
        let are_all_redelivered = rest.ends_with(ALL_REDELIVERED);
        let rest = rest.strip_suffix(ALL_REDELIVERED).unwrap_or(rest);
        let publisher = match rest.strip_prefix('=') {
            None if rest.is_empty() => None,
            id => {
                let Some(id) = id.and_then(parse_id) else {
                    let text = format!(
                        "{KEEP_ADDRESSES} needs an id of 32 lowercase hex digits, not '{rest}'"
                    );
                    return Err(Exception::connection(ReplyCode::SyntaxError, text));
                };
                Some(PublishNumber::publisher(vhost, id))
            }
        };
        if !topology.may_impersonate(identity) {
            let text = format!("{KEEP_ADDRESSES} needs a user with the tag 'impersonator'");
            return Err(Exception::connection(ReplyCode::NotAllowed, text));
        }
        Ok(Some(Self {
            publisher,
            are_all_redelivered,
            is_migration: identity.is_migration(),
        }))
    }

    /// Returns whether consumers get the message with these headers with the flag `redelivered`.
    pub(super) fn is_redelivered(self, headers: Option<Table<'_>>) -> bool {
        let header = headers.and_then(|headers| headers.get(REDELIVERED_HEADER).ok()?);
        self.are_all_redelivered || header == Some(Value::Bool(true))
    }

    /// Returns the number of a message from a stream.
    pub(super) fn number(self, headers: Option<Table<'_>>) -> Option<PublishNumber> {
        let publisher = self.publisher?;
        let offset = headers?.get("x-stream-offset").ok()??.as_integer()?;
        let number = u64::try_from(offset).ok()?.checked_add(1)?;
        Some(PublishNumber { publisher, number })
    }
}
