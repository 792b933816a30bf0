//! Publishes messages to one queue, and isolates those that the broker rejects.

use anyhow::Result;
use tokio::time::timeout;
use warren_amqp::{Header, Table, TableBuilder, ToServer, Value, content, exchange, queue};
use warren_amqp_client::{CHANNEL, ClientError, durable_queue};
use warren_session::KEEP_ADDRESSES;
use warren_topology::QUARANTINE_PREFIX;
use warren_topology::limits::NAME_BYTES;
use warren_transfer::message::{Changes, Message, STREAM_OFFSET};
use warren_transfer::publisher::{Answer, Publisher, Rewrite};

use super::addresses::{Address, Addresses, return_exchange};
use super::reader::Round;
use super::{Link, Side, in_time, no_answer};
use crate::limits::MIGRATION_TIMEOUT;

/// Header on a copied stream message, with the ID of the copy and the original offset. Consumers use it to translate a
/// stored offset. An abort uses it to skip messages that came from the source, and to resume after an interruption.
const ORIGIN_HEADER: &str = "x-migration-offset";

/// Headers that hold a message's address while it is quarantined.
const EXCHANGE_HEADER: &str = "x-migration-exchange";
const ROUTING_KEY_HEADER: &str = "x-migration-routing-key";

/// Gives a quarantined message its original exchange and routing key back.
pub(super) fn restore_address(message: &mut Message) -> Result<(), ClientError> {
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
    let changes = Changes {
        removed_headers: vec![EXCHANGE_HEADER, ROUTING_KEY_HEADER],
        ..Changes::default()
    };
    changes.apply(message)
}

/// Returns the offset in the other broker, if the copy with this id has brought the message from there.
pub(super) fn origin_offset(message: &Message, copy: u128) -> Option<i64> {
    let text = message.header_value(ORIGIN_HEADER)?.as_str()?;
    text.strip_prefix(&format!("{copy:x}:"))?.parse().ok()
}

/// A published message and, if the broker refused it, the reason.
pub(super) type Written = (Message, Option<String>);

/// A connection that publishes to one queue at a time.
pub(super) struct Writer<'a> {
    pub(super) link: Link<'a>,
    target: Target<'a>,
    /// Whether the channel has declared the queue.
    is_declared: bool,
    /// Whether a message needed [`Address::ReturnExchange`], which is then bound to the queue.
    pub(super) has_return_exchange: bool,
    publisher: Publisher,
}

/// The queue that a [`Writer`] publishes to.
struct Target<'a> {
    addresses: Addresses<'a>,
    side: Side,
    is_warren: bool,
    vhost: String,
    queue: String,
    /// The ID of the copy, if the messages come from a stream.
    stream_copy: Option<u128>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(link: Link<'a>, addresses: Addresses<'a>) -> Self {
        Self {
            target: Target {
                addresses,
                side: link.side,
                is_warren: true,
                vhost: String::new(),
                queue: String::new(),
                stream_copy: None,
            },
            link,
            is_declared: false,
            has_return_exchange: false,
            publisher: Publisher::default(),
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
        self.target.side = side;
        vhost.clone_into(&mut self.target.vhost);
        queue.clone_into(&mut self.target.queue);
        self.target.stream_copy = stream_copy;
        self.has_return_exchange = false;
        self.is_declared = false;
    }

    /// Drops the connection after an error, along with any unconfirmed messages. They are still in their origin.
    pub(super) fn abandon(&mut self) {
        self.link.abandon();
        self.publisher = Publisher::default();
    }

    /// Connects, and checks that the queue exists. Declares a quarantine queue.
    pub(super) async fn open(&mut self) -> Result<()> {
        if self.link.client.is_none() {
            self.publisher.reconnect();
            self.is_declared = false;
            let client = self.link.client().await?;
            self.target.is_warren = client.is_warren();
            in_time(client.confirm_publishes()).await?;
        }
        if !self.is_declared {
            // A classic queue has no delivery limit.
            let arguments = TableBuilder::build(|table| {
                table.put("x-queue-type", "classic");
            });
            let declare = queue::Declare {
                passive: !self.target.queue.starts_with(QUARANTINE_PREFIX),
                ..durable_queue(&self.target.queue, Table::new(&arguments))
            };
            in_time(self.link.client().await?.declare_queue(declare)).await?;
            self.is_declared = true;
        }
        Ok(())
    }

    /// Publishes messages, and returns them in order with the broker's verdict.
    pub(super) async fn write(&mut self, messages: Vec<Message>) -> Result<Vec<Written>> {
        self.open().await?;
        self.declare_return_exchange(&messages).await?;
        for message in messages {
            self.publisher.push(message);
        }
        let mut written = Vec::new();
        while self.publisher.pending() > 0 {
            self.open().await?;
            let Err(error) = self.step(&mut written).await else {
                continue;
            };
            if !error
                .downcast_ref()
                .is_some_and(ClientError::is_about_content)
            {
                return Err(error);
            }
            self.link.abandon();
            if let Some(message) = self.publisher.take_culprit() {
                written.push((message, Some(error.to_string())));
            }
        }
        // A queue whose node is shutting down nacks everything. Check that it is still there, so that those messages wait
        // in order instead of being quarantined.
        if written.iter().any(|(_, refusal)| refusal.is_some()) {
            self.is_declared = false;
            self.open().await?;
        }
        Ok(written)
    }

    /// Publishes a message while its body is still arriving, so that it needn't fit in memory.
    pub(super) async fn relay(
        &mut self,
        message: Message,
        round: &mut Round<'_>,
    ) -> Result<Vec<Written>> {
        self.open().await?;
        self.declare_return_exchange(std::slice::from_ref(&message))
            .await?;
        let client = self.link.client().await?;
        let mut frames = Vec::new();
        self.target
            .changes(&message)?
            .encode_head(&message, &mut frames)?;
        while let Some(part) = round.body_part().await? {
            content::encode_body_frames(CHANNEL, &part, client.frame_max(), &mut frames);
            timeout(MIGRATION_TIMEOUT, client.send(&frames))
                .await
                .map_err(|_| no_answer())?;
            frames.clear();
        }
        self.publisher.push_published(message);
        let mut written = Vec::new();
        while written.is_empty() {
            self.step(&mut written).await?;
        }
        Ok(written)
    }

    /// Makes one step of the publisher, and appends the messages that have been answered.
    async fn step(&mut self, written: &mut Vec<Written>) -> Result<()> {
        let client = self.link.client().await?;
        in_time(self.publisher.step(client, &self.target)).await?;
        while let Some((message, answer)) = self.publisher.pop() {
            let refusal = match answer {
                Answer::Confirmed => None,
                Answer::Nacked => Some("the queue is full or unavailable".to_owned()),
            };
            written.push((message, refusal));
        }
        Ok(())
    }

    /// Declares and binds the exchange for [`Address::ReturnExchange`], if one of the messages needs it.
    async fn declare_return_exchange(&mut self, messages: &[Message]) -> Result<()> {
        if self.has_return_exchange {
            return Ok(());
        }
        let mut is_needed = false;
        for message in messages {
            is_needed |= self.target.address(message)? == Address::ReturnExchange;
        }
        if !is_needed {
            return Ok(());
        }
        let name = return_exchange(&self.target.queue);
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
            queue: &self.target.queue,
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
}

impl Target<'_> {
    fn address(&self, message: &Message) -> Result<Address, ClientError> {
        if self.is_warren {
            return Ok(Address::Original);
        }
        Ok(self.addresses.find(
            &self.vhost,
            &self.queue,
            &message.exchange,
            &message.routing_key,
            Header::decode(&message.header)?.properties,
        ))
    }
}

impl Rewrite for Target<'_> {
    fn changes<'a>(&'a self, message: &'a Message) -> Result<Changes<'a>, ClientError> {
        let mut changes = match self.address(message)? {
            Address::Original => Changes::default(),
            Address::QueueName => Changes::to_queue(&self.queue),
            Address::ReturnExchange => Changes {
                exchange: Some(return_exchange(&self.queue).into()),
                ..Changes::default()
            },
        };
        if !self.is_warren {
            // RabbitMQ would copy the message to those queues a second time.
            changes.removed_headers.extend(["CC", "BCC"]);
        }
        let mut origin = None;
        if let Some(id) = self.stream_copy {
            let offset = message.offset().ok_or(ClientError::Malformed)?;
            origin = Some(format!("{id:x}:{offset}"));
            // This broker uses the header to ignore a message that it already has.
            if self.side == Side::Source {
                changes.removed_headers.push(STREAM_OFFSET);
            }
        }
        changes.added_headers = TableBuilder::build(|table| {
            if let Some(origin) = &origin {
                table.put(ORIGIN_HEADER, origin.as_str());
            }
            if self.queue.starts_with(QUARANTINE_PREFIX) {
                table.put(EXCHANGE_HEADER, message.exchange.as_str());
                table.put(ROUTING_KEY_HEADER, Value::LongString(&message.routing_key));
            }
        });
        Ok(changes)
    }
}
