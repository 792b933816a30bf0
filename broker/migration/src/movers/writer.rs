//! Publishes messages to one queue, and finds those that the broker refuses.

use anyhow::{Result, bail};
use tokio::time::timeout;
use warren_amqp::{
    BasicProperties, Header, Table, TableBuilder, ToClient, ToServer, Value, basic, content,
    exchange, queue,
};
use warren_core::limits::NAME_BYTES;
use warren_core::session::{KEEP_ADDRESSES, REDELIVERED_HEADER};
use warren_core::topology::QUARANTINE_PREFIX;
use warren_transfer::amqp_client::{CHANNEL, ClientError, ReceivedFrame, durable_queue};
use warren_transfer::limits::SHOVEL_WRITE_BYTES;

use super::addresses::{Address, Addresses, return_exchange};
use super::reader::{Message, Round, STREAM_OFFSET};
use super::{Link, Side, in_time, no_answer};
use crate::limits::MIGRATION_TIMEOUT;

/// The header of a message from a stream, with the id of the copy and the offset in the other broker. Consumers find their
/// stored offset by it. Movers recognise the messages that must not go back, and where an interrupted abort left off.
const ORIGIN_HEADER: &str = "x-migration-offset";

/// The headers with the address of a message while it is quarantined.
const EXCHANGE_HEADER: &str = "x-migration-exchange";
const ROUTING_KEY_HEADER: &str = "x-migration-routing-key";

/// Gives a quarantined message its original exchange and routing key.
pub(super) fn restore_address(message: &mut Message) {
    message.was_quarantined = true;
    if let Some(exchange) = message
        .header_value(EXCHANGE_HEADER)
        .and_then(|it| it.as_str())
        && exchange.len() <= NAME_BYTES
    {
        message.exchange = exchange.to_owned();
    }
    if let Some(Value::LongString(key)) = message.header_value(ROUTING_KEY_HEADER)
        && key.len() <= NAME_BYTES
    {
        message.routing_key = key.to_vec();
    }
}

/// Returns the offset in the other broker, if the copy with this id has brought the message from there.
pub(super) fn origin_offset(message: &Message, copy: u128) -> Option<i64> {
    let text = message.header_value(ORIGIN_HEADER)?.as_str()?;
    text.strip_prefix(&format!("{copy:x}:"))?.parse().ok()
}

/// The answer to a publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    Missing,
    Confirmed,
    /// Contains the reason.
    Refused(String),
}

/// A connection that publishes to one queue at a time.
pub(super) struct Writer<'a> {
    pub(super) link: Link<'a>,
    addresses: Addresses<'a>,
    queue: String,
    /// The id of the copy, if the messages come from a stream.
    stream_copy: Option<u128>,
    /// The channel has declared `queue`.
    is_declared: bool,
    /// A message for `queue` has needed [`Address::ReturnExchange`], and that exchange is bound.
    pub(super) has_return_exchange: bool,
    /// Number of publishes on the channel that have an answer.
    answered: u64,
    output: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(link: Link<'a>, addresses: Addresses<'a>) -> Self {
        Self {
            link,
            addresses,
            queue: String::new(),
            stream_copy: None,
            is_declared: false,
            has_return_exchange: false,
            answered: 0,
            output: Vec::new(),
        }
    }

    /// Selects the queue for the next messages.
    pub(super) async fn select(
        &mut self,
        side: Side,
        vhost: &str,
        queue: &str,
        stream_copy: Option<u128>,
    ) {
        // RabbitMQ ignores these options.
        let options = match (side, stream_copy) {
            (Side::Here, Some(id)) => format!("{KEEP_ADDRESSES}={id:032x}"),
            _ => KEEP_ADDRESSES.to_owned(),
        };
        self.link.lead_to(side, vhost, &options).await;
        queue.clone_into(&mut self.queue);
        self.stream_copy = stream_copy;
        self.has_return_exchange = false;
        self.is_declared = false;
    }

    /// Connects, and checks that the queue exists. Declares a quarantine queue.
    pub(super) async fn open(&mut self) -> Result<()> {
        if self.link.client.is_none() {
            self.answered = 0;
            self.is_declared = false;
            self.output.clear();
            in_time(self.link.client().await?.confirm_publishes()).await?;
        }
        if !self.is_declared {
            // A classic queue has no delivery limit.
            let arguments = TableBuilder::build(|table| {
                table.put("x-queue-type", "classic");
            });
            let declare = queue::Declare {
                passive: !self.queue.starts_with(QUARANTINE_PREFIX),
                ..durable_queue(&self.queue, Table::new(&arguments))
            };
            in_time(self.link.client().await?.declare_queue(declare)).await?;
            self.is_declared = true;
        }
        Ok(())
    }

    /// Publishes messages, and returns an answer for each of them.
    pub(super) async fn write(&mut self, messages: &mut [Message]) -> Result<Vec<Answer>> {
        let mut answers = vec![Answer::Missing; messages.len()];
        self.publish(messages, &mut answers).await?;
        // The broker has closed the channel for one of the messages without an answer.
        for index in 0..messages.len() {
            if answers[index] == Answer::Missing {
                messages[index].is_redelivered = true;
                self.publish(&messages[index..=index], &mut answers[index..=index])
                    .await?;
            }
        }
        // A queue whose node stops refuses all messages. They have to wait in order instead of being quarantined.
        if answers.iter().any(|it| *it != Answer::Confirmed) {
            self.is_declared = false;
            self.open().await?;
        }
        Ok(answers)
    }

    /// Publishes a message while its body arrives, which needs no memory for it.
    pub(super) async fn relay(
        &mut self,
        message: &Message,
        round: &mut Round<'_>,
    ) -> Result<Answer> {
        self.open().await?;
        self.declare_return_exchange(std::slice::from_ref(message))
            .await?;
        self.send_head(message).await?;
        while let Some(part) = round.body_part().await? {
            self.send_body(&part).await?;
        }
        let mut answers = [Answer::Missing];
        self.receive_answers(&mut answers).await?;
        let [answer] = answers;
        Ok(answer)
    }

    async fn publish(&mut self, messages: &[Message], answers: &mut [Answer]) -> Result<()> {
        self.open().await?;
        self.declare_return_exchange(messages).await?;
        for message in messages {
            self.send_head(message).await?;
            for part in &message.body {
                self.send_body(part).await?;
            }
        }
        match self.receive_answers(answers).await {
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(ClientError::is_about_content) =>
            {
                self.link.abandon();
                if let [only] = answers {
                    *only = Answer::Refused(error.to_string());
                }
                Ok(())
            }
            result => result,
        }
    }

    /// Declares and binds the exchange for [`Address::ReturnExchange`], if one of the messages needs it.
    async fn declare_return_exchange(&mut self, messages: &[Message]) -> Result<()> {
        if self.has_return_exchange {
            return Ok(());
        }
        let mut is_needed = false;
        for message in messages {
            is_needed |= self.address(message).await? == Address::ReturnExchange;
        }
        if !is_needed {
            return Ok(());
        }
        let name = return_exchange(&self.queue);
        let declare = ToServer::ExchangeDeclare(exchange::Declare {
            exchange: &name,
            kind: "fanout",
            passive: false,
            durable: true,
            auto_delete: true,
            internal: false,
            no_wait: false,
            arguments: Table::EMPTY,
        });
        let bind = ToServer::QueueBind(queue::Bind {
            queue: &self.queue,
            exchange: &name,
            routing_key: "",
            no_wait: false,
            arguments: Table::EMPTY,
        });
        for method in [declare, bind] {
            in_time(self.link.client().await?.request(CHANNEL, method, |_| true)).await?;
        }
        self.has_return_exchange = true;
        Ok(())
    }

    async fn address(&mut self, message: &Message) -> Result<Address> {
        if self.link.client().await?.is_warren() {
            return Ok(Address::Original);
        }
        Ok(self.addresses.find(
            &self.link.vhost,
            &self.queue,
            &message.exchange,
            &message.routing_key,
            Header::decode(&message.header)?.properties,
        ))
    }

    async fn send_head(&mut self, message: &Message) -> Result<()> {
        let header = Header::decode(&message.header)?;
        let is_warren = self.link.client().await?.is_warren();
        let address = self.address(message).await?;
        let own_exchange;
        let (exchange, routing_key) = match address {
            Address::Original => (message.exchange.as_str(), message.routing_key.as_slice()),
            Address::QueueName => ("", self.queue.as_bytes()),
            Address::ReturnExchange => {
                own_exchange = return_exchange(&self.queue);
                (own_exchange.as_str(), message.routing_key.as_slice())
            }
        };
        let publish = basic::Publish {
            exchange,
            routing_key,
            mandatory: true,
            immediate: false,
        };
        ToServer::BasicPublish(publish).encode(CHANNEL, &mut self.output);
        let changes_headers =
            message.is_redelivered || message.was_quarantined || self.stream_copy.is_some();
        if is_warren && !changes_headers {
            content::encode_header_raw(CHANNEL, &message.header, &mut self.output);
            return Ok(());
        }
        let original = header.properties.headers()?;
        let headers = self.headers(message, original.unwrap_or_default(), is_warren)?;
        let changed = BasicProperties {
            headers: (original.is_some() || !headers.is_empty()).then(|| Table::new(&headers)),
            ..BasicProperties::default()
        };
        Ok(content::encode_changed_header(
            CHANNEL,
            &header,
            &changed,
            false,
            &mut self.output,
        )?)
    }

    fn headers(&self, message: &Message, original: Table<'_>, is_warren: bool) -> Result<Vec<u8>> {
        let origin = match self.stream_copy {
            Some(id) => Some(format!("{id:x}:{}", message.offset()?)),
            None => None,
        };
        Ok(TableBuilder::build(|table| {
            table.copy(original, |name| match name {
                REDELIVERED_HEADER => !message.is_redelivered,
                ORIGIN_HEADER => origin.is_none(),
                // This broker ignores a repeated message by that header.
                STREAM_OFFSET => origin.is_none() || self.link.side == Side::Here,
                EXCHANGE_HEADER | ROUTING_KEY_HEADER => false,
                // RabbitMQ would copy the message to further queues again.
                "CC" | "BCC" => is_warren,
                _ => true,
            });
            if message.is_redelivered {
                table.put(REDELIVERED_HEADER, true);
            }
            if let Some(origin) = &origin {
                table.put(ORIGIN_HEADER, origin.as_str());
            }
            if self.queue.starts_with(QUARANTINE_PREFIX) {
                table.put(EXCHANGE_HEADER, message.exchange.as_str());
                table.put(ROUTING_KEY_HEADER, Value::LongString(&message.routing_key));
            }
        }))
    }

    async fn send_body(&mut self, part: &[u8]) -> Result<()> {
        let frame_max = self.link.client().await?.frame_max();
        content::encode_body_frames(CHANNEL, part, frame_max, &mut self.output);
        if self.output.len() >= SHOVEL_WRITE_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        let client = self.link.client().await?;
        timeout(MIGRATION_TIMEOUT, client.send(&self.output))
            .await
            .map_err(|_| no_answer())?;
        self.output.clear();
        Ok(())
    }

    /// Waits for the answers to the last publishes.
    async fn receive_answers(&mut self, answers: &mut [Answer]) -> Result<()> {
        self.flush().await?;
        let client = self.link.client().await?;
        while answers.contains(&Answer::Missing) {
            let ReceivedFrame::Method(payload) = in_time(client.receive()).await? else {
                continue;
            };
            let (number, multiple, answer) = match ToClient::decode(&payload)? {
                ToClient::BasicAck(ack) => (ack.delivery_tag, ack.multiple, Answer::Confirmed),
                ToClient::BasicNack(nack) => {
                    let reason = "the queue is full or unavailable".to_owned();
                    (nack.delivery_tag, nack.multiple, Answer::Refused(reason))
                }
                ToClient::BasicReturn(_) => bail!("the queue '{}' was deleted", self.queue),
                _ => continue,
            };
            let end = usize::try_from(number.saturating_sub(self.answered))?;
            let start = if multiple { 0 } else { end.saturating_sub(1) };
            for known in answers.get_mut(start..end).ok_or(ClientError::Malformed)? {
                if *known == Answer::Missing {
                    known.clone_from(&answer);
                }
            }
        }
        self.answered += answers.len() as u64;
        Ok(())
    }
}
