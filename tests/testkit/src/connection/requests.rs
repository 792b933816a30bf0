//! Requests of the test client on channel 1: queues, publishing and consuming.

use std::io::{Read, Write};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::{
    BasicProperties, ReplyCode, Table, TableBuilder, ToClient, ToServer, basic, channel, confirm,
    exchange, queue,
};

use super::{Connection, Event, FRAME_MAX, Message};

const NO_ARGUMENTS: Table<'static> = Table::new(&[]);

impl<S: Read + Write> Connection<S> {
    /// Opens a channel.
    ///
    /// # Errors
    /// The broker closes the connection.
    pub fn open_channel(&mut self, number: u16) -> Result<()> {
        self.send(
            number,
            ToServer::ChannelOpen(channel::Open { out_of_band: "" }),
        )?;
        self.expect(number, |method| {
            matches!(method, ToClient::ChannelOpenOk(_))
        })
    }

    /// Enables publisher confirms on channel 1.
    ///
    /// # Errors
    /// The broker closes the channel.
    pub fn confirm_select(&mut self) -> Result<()> {
        self.send(
            1,
            ToServer::ConfirmSelect(confirm::Select { no_wait: false }),
        )?;
        self.expect(1, |method| matches!(method, ToClient::ConfirmSelectOk(_)))
    }

    /// Declares a queue on channel 1. Returns its numbers of ready messages and consumers.
    ///
    /// # Errors
    /// The broker closes the channel.
    pub fn declare_queue(
        &mut self,
        name: &str,
        durable: bool,
        passive: bool,
    ) -> Result<(u32, u32)> {
        let declare = queue::Declare {
            passive,
            durable,
            ..declare_durable(name)
        };
        let answer = self.call(1, ToServer::QueueDeclare(declare))?;
        match ToClient::decode(&answer)? {
            ToClient::QueueDeclareOk(ok) => Ok((ok.message_count, ok.consumer_count)),
            other => bail!("queue.declare was answered by {other:?}"),
        }
    }

    /// Declares a durable queue with arguments on channel 1.
    ///
    /// # Errors
    /// The broker closes the channel.
    pub fn declare_queue_with(
        &mut self,
        queue: &str,
        write: impl FnOnce(&mut TableBuilder<'_>),
    ) -> Result<()> {
        let arguments = TableBuilder::build(write);
        let declare = queue::Declare {
            arguments: Table::new(&arguments),
            ..declare_durable(queue)
        };
        let answer = self.call(1, ToServer::QueueDeclare(declare))?;
        match ToClient::decode(&answer)? {
            ToClient::QueueDeclareOk(_) => Ok(()),
            other => bail!("queue.declare was answered by {other:?}"),
        }
    }

    /// Declares many durable queues on channel 1 without waiting between them.
    ///
    /// # Errors
    /// The broker closes the channel.
    pub fn declare_queues<'a>(&mut self, names: impl IntoIterator<Item = &'a str>) -> Result<()> {
        let mut bytes = Vec::new();
        for queue in names {
            let declare = queue::Declare {
                no_wait: true,
                ..declare_durable(queue)
            };
            ToServer::QueueDeclare(declare).encode(1, &mut bytes);
        }
        self.send_bytes(&bytes)?;
        // If the broker closes the channel, its `channel.close` comes instead of this answer.
        self.send(
            1,
            ToServer::BasicQos(basic::Qos {
                prefetch_size: 0,
                prefetch_count: 0,
                global: false,
            }),
        )?;
        self.expect(1, |method| matches!(method, ToClient::BasicQosOk(_)))
    }

    /// Deletes a queue on channel 1. Returns the number of deleted messages.
    ///
    /// # Errors
    /// The broker closes the channel.
    pub fn delete_queue(&mut self, queue: &str) -> Result<u32> {
        let delete = queue::Delete {
            queue,
            if_unused: false,
            if_empty: false,
            no_wait: false,
        };
        let answer = self.call(1, ToServer::QueueDelete(delete))?;
        match ToClient::decode(&answer)? {
            ToClient::QueueDeleteOk(ok) => Ok(ok.message_count),
            other => bail!("queue.delete was answered by {other:?}"),
        }
    }

    /// Purges a queue on channel 1. Returns the number of deleted messages.
    ///
    /// # Errors
    /// The broker closes the channel.
    pub fn purge_queue(&mut self, queue: &str) -> Result<u32> {
        let answer = self.call(
            1,
            ToServer::QueuePurge(queue::Purge {
                queue,
                no_wait: false,
            }),
        )?;
        match ToClient::decode(&answer)? {
            ToClient::QueuePurgeOk(ok) => Ok(ok.message_count),
            other => bail!("queue.purge was answered by {other:?}"),
        }
    }

    /// Declares a durable fanout exchange on channel 1 and binds `queues` to it.
    ///
    /// # Errors
    /// The broker closes the channel.
    pub fn declare_fanout(&mut self, name: &str, queues: &[&str]) -> Result<()> {
        let declare = exchange::Declare {
            exchange: name,
            kind: "fanout",
            passive: false,
            durable: true,
            auto_delete: false,
            internal: false,
            no_wait: false,
            arguments: NO_ARGUMENTS,
        };
        self.send(1, ToServer::ExchangeDeclare(declare))?;
        self.expect(1, |method| matches!(method, ToClient::ExchangeDeclareOk(_)))?;
        for queue in queues {
            let bind = queue::Bind {
                queue,
                exchange: name,
                routing_key: "",
                no_wait: false,
                arguments: NO_ARGUMENTS,
            };
            self.send(1, ToServer::QueueBind(bind))?;
            self.expect(1, |method| matches!(method, ToClient::QueueBindOk(_)))?;
        }
        Ok(())
    }

    /// Publishes on channel 1.
    ///
    /// # Errors
    /// The socket is lost.
    pub fn publish(
        &mut self,
        publish: basic::Publish<'_>,
        persistent: bool,
        body: &[u8],
    ) -> std::io::Result<()> {
        self.publish_with(publish, &delivery_mode(persistent), body)
    }

    /// Publishes a message with these properties on channel 1.
    ///
    /// # Errors
    /// The socket is lost.
    pub fn publish_with(
        &mut self,
        publish: basic::Publish<'_>,
        properties: &BasicProperties<'_>,
        body: &[u8],
    ) -> std::io::Result<()> {
        let mut bytes = Vec::new();
        encode_publish(publish, properties, body, &mut bytes);
        self.send_bytes(&bytes)
    }

    /// Publishes many messages on channel 1 with one write.
    ///
    /// # Errors
    /// The socket is lost.
    pub fn publish_all<'a>(
        &mut self,
        messages: impl IntoIterator<Item = (basic::Publish<'a>, bool, Vec<u8>)>,
    ) -> std::io::Result<()> {
        let mut bytes = Vec::new();
        for (publish, persistent, body) in messages {
            encode_publish(publish, &delivery_mode(persistent), &body, &mut bytes);
        }
        self.send_bytes(&bytes)
    }

    /// Reads confirms of channel 1 until publish number `last` is confirmed. Ignores
    /// `connection.blocked`.
    ///
    /// # Errors
    /// Another event comes first. Returns the number of the newest confirm otherwise.
    pub fn wait_for_confirms(&mut self, last: u64) -> Result<u64> {
        self.wait_for_confirms_after(0, last)
    }

    /// [`Self::wait_for_confirms`] after the confirms up to `confirmed` have been read.
    ///
    /// # Errors
    /// As for [`Self::wait_for_confirms`].
    pub fn wait_for_confirms_after(&mut self, mut confirmed: u64, last: u64) -> Result<u64> {
        while confirmed < last {
            let event = self.receive()?;
            let Event::Method { payload, .. } = event else {
                bail!("expected a confirm, got {event:?}")
            };
            let ack = match ToClient::decode(&payload)? {
                ToClient::BasicAck(ack) => ack,
                ToClient::ConnectionBlocked(_) | ToClient::ConnectionUnblocked(_) => continue,
                other => bail!("expected a confirm, got {other:?}"),
            };
            ensure!(
                ack.multiple || ack.delivery_tag == confirmed + 1,
                "{} came after {confirmed}",
                ack.delivery_tag
            );
            confirmed = ack.delivery_tag;
        }
        Ok(confirmed)
    }

    /// Starts a consumer on channel 1.
    ///
    /// # Errors
    /// The broker closes the channel.
    pub fn consume(&mut self, queue: &str, no_ack: bool, prefetch_count: u16) -> Result<()> {
        self.send_consume(queue, no_ack, false, prefetch_count, NO_ARGUMENTS)?;
        self.expect(1, |method| matches!(method, ToClient::BasicConsumeOk(_)))
    }

    /// Starts a consumer with arguments and manual acknowledgements on channel 1.
    ///
    /// # Errors
    /// The broker closes the channel.
    pub fn consume_with(
        &mut self,
        queue: &str,
        prefetch_count: u16,
        write: impl FnOnce(&mut TableBuilder<'_>),
    ) -> Result<()> {
        let arguments = TableBuilder::build(write);
        self.send_consume(queue, false, false, prefetch_count, Table::new(&arguments))?;
        self.expect(1, |method| matches!(method, ToClient::BasicConsumeOk(_)))
    }

    /// Starts an exclusive consumer on channel 1, as soon as the queue has no other consumer.
    ///
    /// # Errors
    /// The broker closes the channel for another reason.
    pub fn consume_exclusively(&mut self, queue: &str, prefetch_count: u16) -> Result<()> {
        const ACCESS_REFUSED: u16 = ReplyCode::AccessRefused.code();
        const RETRY_INTERVAL: Duration = Duration::from_millis(1);
        loop {
            self.send_consume(queue, false, true, prefetch_count, NO_ARGUMENTS)?;
            let mut is_refused = false;
            self.expect(1, |method| {
                is_refused = matches!(method, ToClient::ChannelClose(close) if close.reply_code == ACCESS_REFUSED);
                is_refused || matches!(method, ToClient::BasicConsumeOk(_))
            })?;
            if !is_refused {
                return Ok(());
            }
            self.send(1, ToServer::ChannelCloseOk(channel::CloseOk))?;
            sleep(RETRY_INTERVAL);
            self.open_channel(1)?;
        }
    }

    fn send_consume(
        &mut self,
        queue: &str,
        no_ack: bool,
        exclusive: bool,
        prefetch_count: u16,
        arguments: Table<'_>,
    ) -> Result<()> {
        let qos = basic::Qos {
            prefetch_size: 0,
            prefetch_count,
            global: false,
        };
        self.send(1, ToServer::BasicQos(qos))?;
        self.expect(1, |method| matches!(method, ToClient::BasicQosOk(_)))?;
        let consume = basic::Consume {
            queue,
            consumer_tag: queue,
            no_local: false,
            no_ack,
            exclusive,
            no_wait: false,
            arguments,
        };
        Ok(self.send(1, ToServer::BasicConsume(consume))?)
    }

    /// Gets a message on channel 1 without acknowledgement.
    ///
    /// # Errors
    /// The broker closes the channel.
    pub fn get(&mut self, queue: &str) -> Result<Option<Message>> {
        self.get_message(queue, true)
    }

    /// Gets a message on channel 1 that needs an acknowledgement.
    ///
    /// # Errors
    /// The broker closes the channel.
    pub fn get_to_acknowledge(&mut self, queue: &str) -> Result<Option<Message>> {
        self.get_message(queue, false)
    }

    fn get_message(&mut self, queue: &str, no_ack: bool) -> Result<Option<Message>> {
        self.send(1, ToServer::BasicGet(basic::Get { queue, no_ack }))?;
        match self.receive()? {
            Event::Message(message) => Ok(Some(message)),
            Event::Method { payload, .. }
                if matches!(ToClient::decode(&payload)?, ToClient::BasicGetEmpty(_)) =>
            {
                Ok(None)
            }
            other => bail!("basic.get was answered by {other:?}"),
        }
    }

    /// Requeues a message of channel 1, or with `multiple` all messages up to it.
    ///
    /// # Errors
    /// The socket is lost.
    pub fn requeue(&mut self, delivery_tag: u64, multiple: bool) -> std::io::Result<()> {
        self.send(
            1,
            ToServer::BasicNack(basic::Nack {
                delivery_tag,
                multiple,
                requeue: true,
            }),
        )
    }

    /// Acknowledges a message of channel 1, or with `multiple` all messages up to it.
    ///
    /// # Errors
    /// The socket is lost.
    pub fn ack(&mut self, delivery_tag: u64, multiple: bool) -> std::io::Result<()> {
        self.send(
            1,
            ToServer::BasicAck(basic::Ack {
                delivery_tag,
                multiple,
            }),
        )
    }
}

/// Returns a publish to the default exchange, which is neither mandatory nor immediate.
pub fn to_queue(queue: &str) -> basic::Publish<'_> {
    to_exchange("", queue)
}

/// Returns a publish that is neither mandatory nor immediate.
pub fn to_exchange<'a>(exchange: &'a str, routing_key: &'a str) -> basic::Publish<'a> {
    basic::Publish {
        exchange,
        routing_key: routing_key.as_bytes(),
        mandatory: false,
        immediate: false,
    }
}

fn declare_durable(queue: &str) -> queue::Declare<'_> {
    queue::Declare {
        queue,
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        no_wait: false,
        arguments: NO_ARGUMENTS,
    }
}

fn delivery_mode(persistent: bool) -> BasicProperties<'static> {
    BasicProperties {
        delivery_mode: persistent.then_some(2),
        ..BasicProperties::default()
    }
}

/// Appends the frames of a publish on channel 1.
fn encode_publish(
    publish: basic::Publish<'_>,
    properties: &BasicProperties<'_>,
    body: &[u8],
    out: &mut Vec<u8>,
) {
    ToServer::BasicPublish(publish).encode(1, out);
    encode_header(1, body.len() as u64, properties, out);
    encode_body_frames(1, body, FRAME_MAX, out);
}
