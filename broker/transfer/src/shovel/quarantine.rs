//! Quarantines messages that the destination will never accept, such as oversized ones.
//!
//! The shovel publishes such a message to a separate queue on the source broker and carries on with the next.

use warren_amqp::{BasicProperties, Header, Table, TableBuilder, Value, content};
use warren_contract::names::set_aside_queue;

use super::connect::Stream;
use super::definition::Place;
use super::message::Message;
use crate::amqp_client::{AmqpClient, CHANNEL, ClientError, durable_queue};

/// Header recording why the message was rejected, and the exchange and routing key it was destined for.
const HEADER: &str = "x-set-aside";

/// The maximum expiration (ten years, in milliseconds). The quarantine queue has no dead-letter exchange, so an expired
/// message would be lost.
const NEVER: &str = "315360000000";

/// Returns the name of a shovel's quarantine queue.
pub(super) fn queue_name(source: &Place, shovel: &str) -> String {
    match source {
        Place::Queue { name, .. } => set_aside_queue(name),
        Place::Exchange { .. } => set_aside_queue(shovel),
    }
}

/// Publishes a message to the quarantine queue, declaring it if necessary, and waits for the confirm.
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
        // Drop `CC`, or the source would route the message to those queues a second time.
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
        // Always persist: a quorum queue or stream would have kept even a transient message on disk.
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
