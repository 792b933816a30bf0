//! Quarantines messages that the destination will never accept, such as oversized ones.
//!
//! The shovel publishes such a message to a separate queue on the source broker and carries on with the next.

use warren_amqp::{BasicProperties, Header, Table, TableBuilder, Value};
use warren_amqp_client::{AmqpClient, ClientError, durable_queue};
use warren_contract::names::quarantine_queue;

use super::definition::Place;
use super::publishing::Publishing;
use crate::message::{Changes, Message};
use crate::publisher::{Publisher, Rewrite};

/// Header recording why the message was rejected, and the exchange and routing key it was destined for.
const HEADER: &str = "x-quarantine";

/// The maximum expiration (ten years, in milliseconds). The quarantine queue has no dead-letter exchange, so an expired
/// message would be lost.
const NEVER: &str = "315360000000";

/// Where one rejected message goes, and why.
pub(super) struct Quarantine {
    pub(super) queue: String,
    pub(super) reason: String,
    /// The exchange and routing key that the message was destined for.
    address: (String, Vec<u8>),
}

impl Quarantine {
    /// Returns the name of a shovel's quarantine queue.
    pub(super) fn queue_name(source: &Place, shovel: &str) -> String {
        match source {
            Place::Queue { name, .. } => quarantine_queue(name),
            Place::Exchange { .. } => quarantine_queue(shovel),
        }
    }

    pub(super) fn new(
        queue: String,
        reason: String,
        message: &Message,
        publishing: &Publishing,
    ) -> Self {
        let changes = publishing.address();
        let (exchange, routing_key) = changes.address(message);
        Self {
            queue,
            reason,
            address: (exchange.to_owned(), routing_key.to_vec()),
        }
    }

    /// Publishes the message in `publisher`, declaring the queue if necessary, and waits for the confirm.
    pub(super) async fn publish(
        &self,
        mut source: AmqpClient,
        publisher: &mut Publisher,
    ) -> Result<(), ClientError> {
        if !source.has_queue(&self.queue).await? {
            source
                .declare_queue(durable_queue(&self.queue, Table::EMPTY))
                .await?;
        }
        source.confirm_publishes().await?;
        publisher.flush(&mut source, self).await?;
        publisher.check_confirmed()?;
        source.close().await
    }
}

impl Rewrite for Quarantine {
    fn changes<'a>(&'a self, message: &'a Message) -> Result<Changes<'a>, ClientError> {
        let expiration = Header::decode(&message.header)?.properties.expiration()?;
        let added_headers = TableBuilder::build(|table| {
            table.table(HEADER, |fields| {
                fields.put("reason", self.reason.as_str());
                if let Some(expiration) = expiration {
                    fields.put("expiration", expiration);
                }
                fields.put("exchange", self.address.0.as_str());
                fields.put("routing-key", Value::LongString(&self.address.1));
            });
        });
        Ok(Changes {
            // The source would route the message to the `CC` queues a second time.
            removed_headers: vec!["CC"],
            added_headers,
            properties: BasicProperties {
                // Always persist: a quorum queue or stream would have kept even a transient message on disk.
                delivery_mode: Some(2),
                expiration: expiration.and(Some(NEVER)),
                ..BasicProperties::default()
            },
            removes_user_id: true,
            ..Changes::to_queue(&self.queue)
        })
    }
}
