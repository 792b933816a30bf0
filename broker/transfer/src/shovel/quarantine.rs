//! Messages that the destination will never accept, for example because of their size.
//!
//! The shovel publishes such a message to a queue beside its source, and goes on with the next one.

use warren_amqp::{BasicProperties, Header, Table, TableBuilder, Value, content};
use warren_contract::names::set_aside_queue;

use super::connect::Stream;
use super::definition::Place;
use super::message::Message;
use crate::amqp_client::{AmqpClient, CHANNEL, ClientError, durable_queue};

/// The header with the reason, and with the exchange and the routing key that the message had for the destination.
const HEADER: &str = "x-set-aside";

/// The longest expiration in milliseconds, which is ten years. The queue has no dead-letter exchange for expired messages.
const NEVER: &str = "315360000000";

/// Returns the name of the queue for the refused messages of a shovel.
pub(super) fn queue_name(source: &Place, shovel: &str) -> String {
    match source {
        Place::Queue { name, .. } => set_aside_queue(name),
        Place::Exchange { .. } => set_aside_queue(shovel),
    }
}

/// Publishes a message to this queue of the source, and waits for the confirm.
pub(super) async fn publish(
    mut source: AmqpClient<Box<dyn Stream>>,
    queue: &str,
    message: &Message,
    reason: &str,
) -> Result<(), ClientError> {
    if !source.has_queue(queue).await? {
        source
            .declare_queue(durable_queue(queue, Table::EMPTY))
            .await?;
    }
    let (address, header, body) = message.parts()?;
    let original = Header::decode(header)?;
    let headers = original.properties.headers()?.unwrap_or_default();
    let expiration = original.properties.expiration()?;
    let headers = TableBuilder::build(|table| {
        // With `CC`, the source would copy the message to further queues again.
        table.copy(headers, |name| name != "CC" && name != HEADER);
        table.table(HEADER, |fields| {
            fields.put("reason", reason);
            if let Some(expiration) = expiration {
                fields.put("expiration", expiration);
            }
            fields.put("exchange", address.exchange);
            fields.put("routing-key", Value::LongString(address.routing_key));
        });
    });
    let changed = BasicProperties {
        headers: Some(Table::new(&headers)),
        // A quorum queue or a stream has kept even a transient message on disk.
        delivery_mode: Some(2),
        expiration: expiration.and(Some(NEVER)),
        ..BasicProperties::default()
    };
    let mut frame = Vec::new();
    content::encode_changed_header(CHANNEL, &original, &changed, true, &mut frame)?;
    if !source.publish_with_header("", queue, &frame, body).await? {
        return Err(ClientError::Refused);
    }
    source.close().await
}
