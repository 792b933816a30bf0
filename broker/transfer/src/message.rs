//! A message in transit, and the changes that a transfer makes to it.

use std::borrow::Cow;

use warren_amqp::{
    BasicProperties, Header, Table, TableBuilder, ToClient, ToServer, Value, basic, content,
};
use warren_amqp_client::{AmqpClient, CHANNEL, ClientError, ReceivedFrame};
use warren_session::REDELIVERED_HEADER;

/// The header, and the consumer argument, that holds a position in a stream.
pub const STREAM_OFFSET: &str = "x-stream-offset";

/// A message that was read from a queue or a backup.
#[derive(Debug, Default)]
pub struct Message {
    /// The delivery tag at the source. Tags increase from one message to the next.
    pub tag: u64,
    /// Whether a consumer or the destination may have seen the message before.
    pub is_redelivered: bool,
    /// The exchange it was published to.
    pub exchange: String,
    /// The routing key it was published with.
    pub routing_key: Vec<u8>,
    /// The payload of the content header frame.
    pub header: Vec<u8>,
    /// The part of the body that has been read so far.
    pub body: Vec<u8>,
}

impl Message {
    /// Creates a message to publish.
    pub fn new(
        exchange: &str,
        routing_key: &str,
        properties: &BasicProperties<'_>,
        body: Vec<u8>,
    ) -> Self {
        let mut header = Vec::new();
        content::encode_header_payload(body.len() as u64, properties, &mut header);
        Self {
            exchange: exchange.to_owned(),
            routing_key: routing_key.into(),
            header,
            body,
            ..Self::default()
        }
    }

    /// Copies everything but the body from a message in the log.
    pub fn head_of(stored: &warren_model::Message) -> Self {
        Self {
            exchange: stored.exchange().to_owned(),
            routing_key: stored.routing_key().to_vec(),
            header: stored.header().to_vec(),
            ..Self::default()
        }
    }

    /// Fetches a queue's next message with `basic.get`, along with the number of messages left. Returns `None` if the
    /// queue is empty.
    ///
    /// The body is left unread so that the caller can reserve memory before calling [`Self::receive_body`]. Any other
    /// request discards it.
    pub async fn get(
        client: &mut AmqpClient,
        queue: &str,
    ) -> Result<Option<(Self, u32)>, ClientError> {
        let get = ToServer::BasicGet(basic::Get {
            queue,
            no_ack: false,
        });
        let is_answer = |answer: &ToClient<'_>| {
            matches!(answer, ToClient::BasicGetOk(_) | ToClient::BasicGetEmpty(_))
        };
        let payload = client.request(CHANNEL, get, is_answer).await?;
        let method = ToClient::decode(&payload)?;
        let (ToClient::BasicGetOk(got), Some(mut message)) = (&method, Self::announced_by(&method))
        else {
            return Ok(None);
        };
        message.receive_header(client).await?;
        Ok(Some((message, got.message_count)))
    }

    /// Starts a message from `basic.deliver` or `basic.get-ok`. Returns `None` for any other method.
    pub fn announced_by(method: &ToClient<'_>) -> Option<Self> {
        let (tag, is_redelivered, exchange, routing_key) = match method {
            ToClient::BasicDeliver(it) => {
                (it.delivery_tag, it.redelivered, it.exchange, it.routing_key)
            }
            ToClient::BasicGetOk(it) => {
                (it.delivery_tag, it.redelivered, it.exchange, it.routing_key)
            }
            _ => return None,
        };
        Some(Self {
            tag,
            is_redelivered,
            exchange: exchange.to_owned(),
            routing_key: routing_key.to_vec(),
            ..Self::default()
        })
    }

    /// Receives the content header, which must be the client's next frame.
    pub async fn receive_header(&mut self, client: &mut AmqpClient) -> Result<(), ClientError> {
        let ReceivedFrame::Header(header) = client.receive().await? else {
            return Err(ClientError::Malformed);
        };
        self.header = header.to_vec();
        Ok(())
    }

    /// Receives the body, which must follow next.
    pub async fn receive_body(&mut self, client: &mut AmqpClient) -> Result<(), ClientError> {
        let length = self.body_size()?;
        self.body.reserve_exact(length);
        while self.body.len() < length {
            let ReceivedFrame::Body(part) = client.receive().await? else {
                return Err(ClientError::Malformed);
            };
            self.body.extend_from_slice(&part);
        }
        Ok(())
    }

    /// Returns the body size declared in the content header, in bytes.
    pub fn body_size(&self) -> Result<usize, ClientError> {
        let size = Header::decode(&self.header)?.body_size;
        usize::try_from(size).map_err(|_| ClientError::Malformed)
    }

    /// Returns the application headers, or an empty table if they are missing or malformed.
    pub fn headers(&self) -> Table<'_> {
        match Header::decode(&self.header).and_then(|header| header.properties.headers()) {
            Ok(Some(headers)) => headers,
            Ok(None) | Err(_) => Table::EMPTY,
        }
    }

    /// Returns the value of one application header.
    pub fn header_value(&self, name: &str) -> Option<Value<'_>> {
        self.headers().get(name).ok()?
    }

    /// Returns the offset of a message that came from a stream.
    pub fn offset(&self) -> Option<i64> {
        self.header_value(STREAM_OFFSET)?.as_integer()
    }

    /// Returns the memory used in bytes, including space allocated for the rest of the body.
    pub fn memory_bytes(&self) -> usize {
        let address = self.exchange.capacity() + self.routing_key.capacity();
        // Count the struct twice, since the collection holding it may be half empty.
        2 * size_of::<Self>() + address + self.header.capacity() + self.body.capacity()
    }
}

/// How a published message differs from the original. The default changes nothing.
///
/// A redelivered message always gets the header `x-redelivered` as well.
#[derive(Debug, Default)]
pub struct Changes<'a> {
    /// A different exchange to publish to.
    pub exchange: Option<Cow<'a, str>>,
    /// A different routing key.
    pub routing_key: Option<&'a [u8]>,
    /// Publishes without `mandatory`, so that the broker confirms a message even if no queue gets it.
    pub may_be_unroutable: bool,
    /// Names of application headers to remove.
    pub removed_headers: Vec<&'a str>,
    /// An encoded table of application headers to add or replace.
    pub added_headers: Vec<u8>,
    /// Properties to add or replace. Its `headers` are ignored.
    pub properties: BasicProperties<'a>,
    /// Removes `user_id`, which brokers only accept if it matches the publishing user.
    pub removes_user_id: bool,
}

impl<'a> Changes<'a> {
    /// Addresses the message to `queue` through the default exchange.
    pub fn to_queue(queue: &'a str) -> Self {
        Self {
            exchange: Some("".into()),
            routing_key: Some(queue.as_bytes()),
            ..Self::default()
        }
    }

    /// Returns the exchange and routing key that the message is published with.
    pub(crate) fn address<'m>(&'m self, message: &'m Message) -> (&'m str, &'m [u8]) {
        (
            self.exchange.as_deref().unwrap_or(&message.exchange),
            self.routing_key.unwrap_or(&message.routing_key),
        )
    }

    /// Applies the changes to the message itself.
    ///
    /// # Errors
    /// Fails if the message's properties are malformed.
    pub fn apply(&self, message: &mut Message) -> Result<(), ClientError> {
        if let Cow::Owned(header) = self.header(message)? {
            message.header = header;
        }
        if let Some(exchange) = &self.exchange {
            message.exchange = exchange.to_string();
        }
        if let Some(routing_key) = self.routing_key {
            message.routing_key = routing_key.to_vec();
        }
        Ok(())
    }

    /// Appends the `basic.publish` and content header frames of the changed message, leaving the original as it is.
    ///
    /// # Errors
    /// Fails if the message's properties are malformed.
    pub fn encode_head(&self, message: &Message, out: &mut Vec<u8>) -> Result<(), ClientError> {
        let header = self.header(message)?;
        let (exchange, routing_key) = self.address(message);
        let publish = ToServer::BasicPublish(basic::Publish {
            exchange,
            routing_key,
            mandatory: !self.may_be_unroutable,
            immediate: false,
        });
        publish.encode(CHANNEL, out);
        content::encode_header_raw(CHANNEL, &header, out);
        Ok(())
    }

    /// Returns the payload of the changed content header. It keeps its exact bytes if there is nothing to change.
    fn header<'m>(&self, message: &'m Message) -> Result<Cow<'m, [u8]>, ClientError> {
        let original = Header::decode(&message.header)?;
        let removes_user_id = self.removes_user_id && original.properties.user_id() != Ok(None);
        let changes_headers = message.is_redelivered
            || !self.added_headers.is_empty()
            || !self.removed_headers.is_empty();
        if !changes_headers && !removes_user_id && self.properties == BasicProperties::default() {
            return Ok(Cow::Borrowed(&message.header));
        }
        let old_headers = original.properties.headers()?;
        let new_headers = self.headers(old_headers.unwrap_or_default(), message.is_redelivered);
        let headers = if new_headers.is_empty() {
            // Keep a table that was empty to begin with, since some clients expect one.
            old_headers.filter(|table| table.is_empty())
        } else {
            Some(Table::new(&new_headers))
        };
        let changed = BasicProperties {
            headers,
            ..self.properties
        };
        let payload = content::changed_header_payload(&original, &changed, removes_user_id)?;
        Ok(Cow::Owned(payload))
    }

    fn headers(&self, original: Table<'_>, is_redelivered: bool) -> Vec<u8> {
        let added = Table::new(&self.added_headers);
        TableBuilder::build(|table| {
            table.copy(original, |name| {
                let is_replaced = matches!(added.get(name), Ok(Some(_)))
                    || (is_redelivered && name == REDELIVERED_HEADER);
                !is_replaced && !self.removed_headers.contains(&name)
            });
            table.copy(added, |_| true);
            if is_redelivered {
                table.put(REDELIVERED_HEADER, true);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(headers: &[(&str, i64)]) -> Message {
        let table = table(headers);
        let properties = BasicProperties {
            headers: Some(Table::new(&table)),
            user_id: Some("alice"),
            ..BasicProperties::default()
        };
        Message::new("events", "paid", &properties, b"body".into())
    }

    fn table(headers: &[(&str, i64)]) -> Vec<u8> {
        TableBuilder::build(|table| {
            for (name, value) in headers {
                table.put(name, *value);
            }
        })
    }

    #[test]
    fn added_headers_replace_those_of_the_same_name() {
        let mut changed = message(&[("kept", 1), ("removed", 2), ("replaced", 3)]);
        let changes = Changes {
            removed_headers: vec!["removed"],
            added_headers: table(&[("replaced", 4)]),
            ..Changes::to_queue("orders")
        };
        changes.apply(&mut changed).unwrap();
        assert_eq!(
            changed.header,
            message(&[("kept", 1), ("replaced", 4)]).header
        );
        assert_eq!(
            (&*changed.exchange, &*changed.routing_key),
            ("", &b"orders"[..])
        );
    }

    #[test]
    fn empty_table_survives_other_changes() {
        let mut changed = message(&[]);
        let changes = Changes {
            removes_user_id: true,
            ..Changes::default()
        };
        changes.apply(&mut changed).unwrap();
        let properties = Header::decode(&changed.header).unwrap().properties;
        assert_eq!(properties.user_id(), Ok(None));
        assert!(properties.headers().unwrap().is_some());
    }

    #[test]
    fn redelivered_message_is_flagged_once() {
        let mut changed = message(&[]);
        changed.is_redelivered = true;
        for _ in 0..2 {
            Changes::default().apply(&mut changed).unwrap();
        }
        assert_eq!(changed.headers().into_iter().count(), 1);
        assert_eq!(
            changed.header_value(REDELIVERED_HEADER),
            Some(Value::Bool(true))
        );
    }
}
