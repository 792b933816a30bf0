//! The settings of a session, which are fixed when its connection is accepted.

use alloc::sync::Arc;

use warren_amqp::RabbitMqVersion;

use crate::limits::{HEARTBEAT_SECS, MessageLimits};
use crate::sasl::PasswordMechanisms;

/// Settings for [`Client::new`](crate::Client::new). The defaults suit an ordinary client without TLS.
#[derive(Debug, Clone)]
pub struct SessionOptions {
    /// The maximum sizes of a message.
    pub message_limits: MessageLimits,
    /// The heartbeat interval to propose in seconds, or 0 for none. The client has the final say.
    pub proposed_heartbeat_secs: u16,
    /// The password and token mechanisms to accept.
    pub passwords: PasswordMechanisms,
    /// The user name from the client certificate, for the mechanism EXTERNAL.
    pub certified_user: Option<Arc<str>>,
    /// The version to announce. It also decides whether `basic.nack` counts as a failed delivery.
    pub rabbitmq_version: RabbitMqVersion,
    /// The client runs inside the node, as a shovel does. Closing its channel or connection doesn't count as a failed
    /// delivery, so quorum queues won't drop messages that no application has tried to process.
    pub is_internal: bool,
    /// The client is internal and republishes stored messages. This enables [`KEEP_ADDRESSES`](crate::KEEP_ADDRESSES) on
    /// all channels, and accepts any `user-id` regardless of the user's tags.
    pub is_mover: bool,
}

impl Default for SessionOptions {
    fn default() -> Self {
        Self {
            message_limits: MessageLimits::default(),
            proposed_heartbeat_secs: HEARTBEAT_SECS,
            passwords: PasswordMechanisms::ALL,
            certified_user: None,
            rabbitmq_version: RabbitMqVersion::default(),
            is_internal: false,
            is_mover: false,
        }
    }
}
