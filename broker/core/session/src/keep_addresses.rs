//! Lets a client move messages from another queue into this broker with their original exchange and
//! routing key.
//!
//! The client sends `warren-keep-addresses` in the reserved field of `channel.open` and declares
//! the target queue. Publishes then bypass routing and deduplication and go straight to that queue.
//! Consumers see the original exchange and routing key.
//!
//! With `warren-keep-addresses=<id>`, each message from a stream is stored only once, even if the
//! client restarts from the beginning. Messages are identified by their `x-stream-offset` header.
//!
//! Messages with the `x-redelivered` header are delivered with the `redelivered` flag set.
//! `warren-keep-addresses;redelivered` sets the flag on every message.

use alloc::format;

use warren_amqp::{ReplyCode, Table, Value};
use warren_model::Exception;
use warren_model::command::PublishNumber;
use warren_topology::{Identity, Topology};

use super::publish_once::parse_id;

/// The `channel.open` option that preserves each message's exchange and routing key.
pub const KEEP_ADDRESSES: &str = "warren-keep-addresses";

/// Suffix for [`KEEP_ADDRESSES`] that marks every message as redelivered.
pub const ALL_REDELIVERED: &str = ";redelivered";

/// Header that marks a moved message as possibly already seen by a consumer or the destination.
pub const REDELIVERED_HEADER: &str = "x-redelivered";

/// The settings of a channel that publishes moved messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct KeptAddresses {
    /// Publisher ID under which stream messages are numbered, if the client gave one.
    publisher: Option<u128>,
    are_all_redelivered: bool,
    /// The channel was opened by this node's migration.
    pub(super) is_migration: bool,
}

impl KeptAddresses {
    /// Parses the reserved field of `channel.open`. Returns `None` if it doesn't request this
    /// option.
    ///
    /// # Errors
    /// 502 if the ID is malformed, or 530 if the user may not impersonate other publishers.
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

    /// Returns whether a message with these headers should be flagged as `redelivered`.
    pub(super) fn is_redelivered(self, headers: Option<Table<'_>>) -> bool {
        let header = headers.and_then(|headers| headers.get(REDELIVERED_HEADER).ok()?);
        self.are_all_redelivered || header == Some(Value::Bool(true))
    }

    /// Derives a message's publish number from its `x-stream-offset` header.
    pub(super) fn number(self, headers: Option<Table<'_>>) -> Option<PublishNumber> {
        let publisher = self.publisher?;
        let offset = headers?.get("x-stream-offset").ok()??.as_integer()?;
        let number = u64::try_from(offset).ok()?.checked_add(1)?;
        Some(PublishNumber { publisher, number })
    }
}
