//! Plays a script against a broker and records its visible answers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::{
    Table, ToClient, ToServer, basic, channel, confirm, connection, exchange, queue, tx,
};
use warren_testkit::{Connection, Event, Message, request_as};

use crate::script::{Action, Arguments, CONNECTIONS, ChannelId, QUEUES, Settlement, Step, Target};
use crate::text;
use crate::values::{self, Names};

const FRAME_MAX: u32 = 131_072;

/// A client's state of a channel.
#[derive(Debug, Default)]
struct ChannelState {
    /// Delivery tags of unacknowledged messages, oldest first.
    held: Vec<u64>,
    /// Tags of consumers without acknowledgements.
    no_ack: BTreeSet<String>,
    /// Number of confirmed publishes, if the channel has confirms.
    confirmed: Option<u64>,
}

/// A connection and its open channels.
struct ConnectionState {
    connection: Connection,
    channels: BTreeMap<u16, ChannelState>,
}

/// The addresses of a broker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Addresses {
    pub(crate) amqp: SocketAddr,
    pub(crate) management: SocketAddr,
}

/// A run of a script.
pub(crate) struct Player {
    addresses: Addresses,
    names: Names,
    connections: [Option<ConnectionState>; CONNECTIONS],
    observer: Connection,
    /// Whether queues have dead letters, which the broker moves later.
    has_dead_letters: bool,
    /// Time without changes after which the queues are stable.
    settle_time: Duration,
    recorded: BTreeMap<ChannelId, Vec<String>>,
    published: u64,
}

impl Player {
    /// Creates a run whose names begin with `prefix`.
    ///
    /// # Errors
    /// The broker does not accept connections.
    pub(crate) fn new(
        addresses: Addresses,
        prefix: &str,
        script: &[Step],
        settle_time: Duration,
    ) -> Result<Self> {
        Ok(Self {
            addresses,
            names: Names::new(prefix),
            connections: [const { None }; CONNECTIONS],
            observer: Connection::with_channel(addresses.amqp)?,
            has_dead_letters: script
                .iter()
                .any(|step| declares_dead_letters(&step.action)),
            settle_time,
            recorded: BTreeMap::new(),
            published: 0,
        })
    }

    /// Performs one step, waits for all its effects, and returns the recorded lines.
    ///
    /// # Errors
    /// The broker does not answer.
    pub(crate) fn perform(&mut self, step: &Step) -> Result<Vec<String>> {
        self.open_if_closed(step.channel_id)?;
        self.perform_action(step.channel_id, &step.action)?;
        let queues = self.wait_until_stable()?;
        let lines = std::mem::take(&mut self.recorded).into_iter().flat_map(
            |(
                ChannelId {
                    connection,
                    channel,
                },
                mut lines,
            )| {
                // The order of `basic.cancel` and the answer to the client that deleted the queue
                // is random.
                lines.sort_by_key(|lines| lines.starts_with("BasicCancel("));
                text::sort_confirms_after_deliveries(&mut lines);
                lines
                    .into_iter()
                    .map(move |lines| format!("{connection}.{channel} {lines}"))
            },
        );
        Ok(lines
            .chain(queues)
            .map(|line| self.names.strip(&line))
            .collect())
    }

    /// Opens connection and channel if they are closed.
    fn open_if_closed(&mut self, channel_id: ChannelId) -> Result<()> {
        let connection_state = &mut self.connections[channel_id.connection];
        let connection_state = match connection_state {
            Some(connection_state) => connection_state,
            None => connection_state.insert(ConnectionState {
                connection: Connection::open(self.addresses.amqp)?,
                channels: BTreeMap::new(),
            }),
        };
        if connection_state.channels.contains_key(&channel_id.channel) {
            return Ok(());
        }
        connection_state
            .channels
            .insert(channel_id.channel, ChannelState::default());
        self.call_unrecorded(
            channel_id,
            &ToServer::ChannelOpen(channel::Open { out_of_band: "" }),
        )
    }

    fn perform_action(&mut self, channel_id: ChannelId, action: &Action) -> Result<()> {
        match action {
            Action::CloseChannel => {
                let close = channel::Close {
                    reply_code: 200,
                    reply_text: "",
                    class_id: 0,
                    method_id: 0,
                };
                self.call(channel_id, &ToServer::ChannelClose(close))?;
                self.remove_channel(channel_id);
                Ok(())
            }
            Action::CloseConnection => {
                let close = connection::Close {
                    reply_code: 200,
                    reply_text: "",
                    class_id: 0,
                    method_id: 0,
                };
                self.call(
                    ChannelId {
                        channel: 0,
                        ..channel_id
                    },
                    &ToServer::ConnectionClose(close),
                )?;
                self.connections[channel_id.connection] = None;
                Ok(())
            }
            Action::DeclareQueue { .. } | Action::DeleteQueue { .. } | Action::Purge { .. } => {
                self.queue_method(channel_id, action)
            }
            Action::DeclareExchange { .. } | Action::DeleteExchange { .. } => {
                self.exchange_method(channel_id, action)
            }
            Action::Bind { .. } | Action::BindExchange { .. } => self.bind(channel_id, action),
            Action::Publish { .. } => self.publish(channel_id, action),
            Action::ConfirmSelect => {
                self.call(
                    channel_id,
                    &ToServer::ConfirmSelect(confirm::Select { no_wait: false }),
                )?;
                if let Some(channel_state) = self.channel_state(channel_id) {
                    channel_state.confirmed.get_or_insert(0);
                }
                Ok(())
            }
            Action::Get { queue, no_ack } => {
                let name = self.names.queue(*queue);
                if let (Some(channel_state), true) = (self.channel_state(channel_id), *no_ack) {
                    channel_state.no_ack.insert(String::new());
                }
                self.call(
                    channel_id,
                    &ToServer::BasicGet(basic::Get {
                        queue: &name,
                        no_ack: *no_ack,
                    }),
                )?;
                if let Some(channel_state) = self.channel_state(channel_id) {
                    channel_state.no_ack.remove("");
                }
                Ok(())
            }
            Action::Settle { target, settlement } => self.settle(channel_id, *target, *settlement),
            Action::Consume { .. }
            | Action::Cancel { .. }
            | Action::Qos { .. }
            | Action::Recover { .. } => self.consumer_method(channel_id, action),
            Action::TxSelect => self.call(channel_id, &ToServer::TxSelect(tx::Select)),
            Action::TxCommit => self.call(channel_id, &ToServer::TxCommit(tx::Commit)),
            Action::TxRollback => self.call(channel_id, &ToServer::TxRollback(tx::Rollback)),
            Action::SetPolicy { queue, definition } => self.set_policy(*queue, *definition),
        }
    }

    fn set_policy(&self, queue: usize, definition: Arguments) -> Result<()> {
        // All runs use the same names, so that their policies do not add up.
        let path = format!("/api/policies/%2F/q{queue}");
        let policy = json!({
            "pattern": format!("^{}$", self.names.queue(queue)),
            "definition": values::policy_definition(&self.names, definition)?,
            "apply-to": "queues",
        });
        let (method, body) = match definition {
            Arguments::None => ("DELETE", None),
            _ => ("PUT", Some(&policy)),
        };
        let management = self.addresses.management;
        let (status, answer) = request_as("guest:guest", management, method, &path, body)?;
        ensure!(
            status < 300 || body.is_none() && status == 404,
            "{method} {path}: {status} {answer}"
        );
        Ok(())
    }

    fn queue_method(&mut self, channel_id: ChannelId, action: &Action) -> Result<()> {
        match *action {
            Action::DeclareQueue {
                queue,
                passive,
                durable,
                exclusive,
                auto_delete,
                arguments,
            } => {
                let name = self.names.queue(queue);
                let table = values::queue_arguments(&self.names, arguments);
                let arguments = Table::new(&table);
                let declare = queue::Declare {
                    queue: &name,
                    passive,
                    durable,
                    exclusive,
                    auto_delete,
                    no_wait: false,
                    arguments,
                };
                self.call(channel_id, &ToServer::QueueDeclare(declare))
            }
            Action::DeleteQueue {
                queue,
                if_unused,
                if_empty,
            } => {
                let name = self.names.queue(queue);
                let delete = queue::Delete {
                    queue: &name,
                    if_unused,
                    if_empty,
                    no_wait: false,
                };
                self.call(channel_id, &ToServer::QueueDelete(delete))
            }
            Action::Purge { queue } => {
                let name = self.names.queue(queue);
                self.call(
                    channel_id,
                    &ToServer::QueuePurge(queue::Purge {
                        queue: &name,
                        no_wait: false,
                    }),
                )
            }
            _ => Ok(()),
        }
    }

    fn exchange_method(&mut self, channel_id: ChannelId, action: &Action) -> Result<()> {
        match *action {
            Action::DeclareExchange {
                exchange,
                kind,
                passive,
                auto_delete,
                internal,
                alternate,
            } => {
                let name = self.names.exchange(exchange);
                let table = values::exchange_arguments(&self.names, alternate);
                let arguments = Table::new(&table);
                let declare = exchange::Declare {
                    exchange: &name,
                    kind,
                    passive,
                    durable: false,
                    auto_delete,
                    internal,
                    no_wait: false,
                    arguments,
                };
                self.call(channel_id, &ToServer::ExchangeDeclare(declare))
            }
            Action::DeleteExchange {
                exchange,
                if_unused,
            } => {
                let name = self.names.exchange(exchange);
                let delete = exchange::Delete {
                    exchange: &name,
                    if_unused,
                    no_wait: false,
                };
                self.call(channel_id, &ToServer::ExchangeDelete(delete))
            }
            _ => Ok(()),
        }
    }

    fn bind(&mut self, channel_id: ChannelId, action: &Action) -> Result<()> {
        match *action {
            Action::Bind {
                queue,
                exchange,
                key,
                headers,
                unbind,
            } => {
                let queue = self.names.queue(queue);
                let exchange = self.names.exchange(exchange);
                let table = values::binding_arguments(headers);
                let queue = queue.as_str();
                let exchange = exchange.as_str();
                let arguments = Table::new(&table);
                let method = if unbind {
                    ToServer::QueueUnbind(queue::Unbind {
                        queue,
                        exchange,
                        routing_key: key,
                        arguments,
                    })
                } else {
                    ToServer::QueueBind(queue::Bind {
                        queue,
                        exchange,
                        routing_key: key,
                        no_wait: false,
                        arguments,
                    })
                };
                self.call(channel_id, &method)
            }
            Action::BindExchange {
                destination,
                source,
                key,
                unbind,
            } => {
                let destination = self.names.exchange(destination);
                let source = self.names.exchange(source);
                let destination = destination.as_str();
                let source = source.as_str();
                let arguments = Table::new(&[]);
                let routing_key = key;
                let no_wait = false;
                let method = if unbind {
                    let unbind = exchange::Unbind {
                        destination,
                        source,
                        routing_key,
                        no_wait,
                        arguments,
                    };
                    ToServer::ExchangeUnbind(unbind)
                } else {
                    ToServer::ExchangeBind(exchange::Bind {
                        destination,
                        source,
                        routing_key,
                        no_wait,
                        arguments,
                    })
                };
                self.call(channel_id, &method)
            }
            _ => Ok(()),
        }
    }

    fn consumer_method(&mut self, channel_id: ChannelId, action: &Action) -> Result<()> {
        match *action {
            Action::Consume {
                queue,
                tag,
                no_ack,
                exclusive,
                priority,
            } => {
                let queue = self.names.queue(queue);
                let tag = format!("t{tag}");
                let table = values::consumer_arguments(priority);
                if let (Some(channel_state), true) = (self.channel_state(channel_id), no_ack) {
                    channel_state.no_ack.insert(tag.clone());
                }
                let queue = queue.as_str();
                let consumer_tag = tag.as_str();
                let arguments = Table::new(&table);
                let no_local = false;
                let no_wait = false;
                let consume = basic::Consume {
                    queue,
                    consumer_tag,
                    no_local,
                    no_ack,
                    exclusive,
                    no_wait,
                    arguments,
                };
                self.call(channel_id, &ToServer::BasicConsume(consume))
            }
            Action::Cancel { tag } => {
                let tag = format!("t{tag}");
                self.call(
                    channel_id,
                    &ToServer::BasicCancel(basic::Cancel {
                        consumer_tag: &tag,
                        no_wait: false,
                    }),
                )?;
                if let Some(channel_state) = self.channel_state(channel_id) {
                    channel_state.no_ack.remove(&tag);
                }
                Ok(())
            }
            Action::Qos { count } => {
                let qos = basic::Qos {
                    prefetch_size: 0,
                    prefetch_count: count,
                    global: false,
                };
                self.call(channel_id, &ToServer::BasicQos(qos))
            }
            Action::Recover { requeue } => {
                if let (Some(channel_state), true) = (self.channel_state(channel_id), requeue) {
                    channel_state.held.clear();
                }
                self.call(
                    channel_id,
                    &ToServer::BasicRecover(basic::Recover { requeue }),
                )
            }
            _ => Ok(()),
        }
    }

    fn publish(&mut self, channel_id: ChannelId, action: &Action) -> Result<()> {
        let Action::Publish {
            exchange,
            queue,
            key,
            mandatory,
            properties,
        } = *action
        else {
            return Ok(());
        };
        let to = exchange
            .map(|exchange| self.names.exchange(exchange))
            .unwrap_or_default();
        let key = if exchange.is_some() {
            key.to_owned()
        } else {
            self.names.queue(queue)
        };
        let publish = basic::Publish {
            exchange: &to,
            routing_key: key.as_bytes(),
            mandatory,
            immediate: false,
        };
        self.published += 1;
        let body = format!("message {}", self.published);
        let mut bytes = Vec::new();
        ToServer::BasicPublish(publish).encode(channel_id.channel, &mut bytes);
        values::with_properties(&self.names, properties, |properties| {
            encode_header(
                channel_id.channel,
                body.len() as u64,
                properties,
                &mut bytes,
            );
        });
        encode_body_frames(channel_id.channel, body.as_bytes(), FRAME_MAX, &mut bytes);
        let Some(connection_state) = &mut self.connections[channel_id.connection] else {
            return Ok(());
        };
        connection_state.connection.send_bytes(&bytes)?;
        let Some(due) = self
            .channel_state(channel_id)
            .and_then(|channel_state| channel_state.confirmed)
            .map(|confirmed| confirmed + 1)
        else {
            return Ok(());
        };
        while self.channel_state(channel_id).is_some_and(|channel_state| {
            channel_state
                .confirmed
                .is_some_and(|confirmed| confirmed < due)
        }) {
            self.read_event(channel_id.connection)?;
        }
        Ok(())
    }

    fn settle(
        &mut self,
        channel_id: ChannelId,
        target: Target,
        settlement: Settlement,
    ) -> Result<()> {
        let Some(channel_state) = self.channel_state(channel_id) else {
            return Ok(());
        };
        let multiple = matches!(
            settlement,
            Settlement::Ack { multiple: true } | Settlement::Nack { multiple: true, .. }
        );
        let delivery_tag = match target {
            Target::Unknown => 4_711,
            Target::Zero => 0,
            Target::Held(_) if channel_state.held.is_empty() => return Ok(()),
            Target::Held(number) => channel_state.held[number % channel_state.held.len()],
        };
        channel_state.held.retain(|tag| {
            let settled =
                *tag == delivery_tag || multiple && (*tag < delivery_tag || delivery_tag == 0);
            !settled
        });
        let method = match settlement {
            Settlement::Ack { multiple } => ToServer::BasicAck(basic::Ack {
                delivery_tag,
                multiple,
            }),
            Settlement::Nack { multiple, requeue } => ToServer::BasicNack(basic::Nack {
                delivery_tag,
                multiple,
                requeue,
            }),
            Settlement::Reject { requeue } => ToServer::BasicReject(basic::Reject {
                delivery_tag,
                requeue,
            }),
        };
        let Some(connection_state) = &mut self.connections[channel_id.connection] else {
            return Ok(());
        };
        connection_state
            .connection
            .send(channel_id.channel, method)
            .context("settle")
    }

    /// Waits until the broker has handled all earlier methods, and returns the state of the queues.
    fn wait_until_stable(&mut self) -> Result<Vec<String>> {
        let mut last = Vec::new();
        let mut since = Instant::now();
        loop {
            self.synchronize_channels()?;
            let queues = self.inspect_queues()?;
            self.synchronize_channels()?;
            if queues != last {
                last = queues;
                since = Instant::now();
            } else if !self.has_dead_letters || since.elapsed() >= self.settle_time {
                return Ok(last);
            }
        }
    }

    /// Sends a passive declare on each channel. The broker answers it after all earlier methods.
    fn synchronize_channels(&mut self) -> Result<()> {
        let channel_ids: Vec<ChannelId> = self.channel_ids().collect();
        for channel_id in channel_ids {
            let declare = exchange::Declare {
                exchange: "amq.direct",
                kind: "direct",
                passive: true,
                durable: true,
                auto_delete: false,
                internal: false,
                no_wait: false,
                arguments: Table::new(&[]),
            };
            // An answer to an earlier method may have closed the channel.
            if self.channel_state(channel_id).is_some() {
                self.call_unrecorded(channel_id, &ToServer::ExchangeDeclare(declare))?;
            }
        }
        Ok(())
    }

    fn channel_ids(&self) -> impl Iterator<Item = ChannelId> {
        self.connections
            .iter()
            .enumerate()
            .filter_map(|(number, connection_state)| Some((number, connection_state.as_ref()?)))
            .flat_map(|(connection, connection_state)| {
                connection_state
                    .channels
                    .keys()
                    .map(move |channel| ChannelId {
                        connection,
                        channel: *channel,
                    })
            })
    }

    /// The state of the queues from another connection.
    fn inspect_queues(&mut self) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        for queue in 0..QUEUES {
            let name = self.names.queue(queue);
            let declare = queue::Declare {
                queue: &name,
                passive: true,
                durable: false,
                exclusive: false,
                auto_delete: false,
                no_wait: false,
                arguments: Table::new(&[]),
            };
            let answer = self.observer.call(1, ToServer::QueueDeclare(declare))?;
            lines.push(match ToClient::decode(&answer)? {
                ToClient::QueueDeclareOk(ok) => {
                    format!(
                        "queue {queue}: {} ready, {} consumers",
                        ok.message_count, ok.consumer_count
                    )
                }
                ToClient::ChannelClose(close) => {
                    let line = format!("queue {queue}: {}", close.reply_code);
                    self.observer
                        .send(1, ToServer::ChannelCloseOk(channel::CloseOk))?;
                    self.observer.open_channel(1)?;
                    line
                }
                other => format!("queue {queue}: {other:?}"),
            });
        }
        Ok(lines)
    }

    /// Calls a method and records all events up to its answer.
    fn call(&mut self, channel_id: ChannelId, method: &ToServer<'_>) -> Result<()> {
        if let Some(answer) = self.answer(channel_id, method)? {
            self.record(channel_id, answer);
        }
        Ok(())
    }

    /// [`Self::call`] without recording the answer.
    fn call_unrecorded(&mut self, channel_id: ChannelId, method: &ToServer<'_>) -> Result<()> {
        self.answer(channel_id, method).map(drop)
    }

    /// Returns the answer as text, or `None` if the broker closed the channel instead.
    fn answer(&mut self, channel_id: ChannelId, method: &ToServer<'_>) -> Result<Option<String>> {
        let Some(connection_state) = &mut self.connections[channel_id.connection] else {
            return Ok(None);
        };
        let mut bytes = Vec::new();
        method.encode(channel_id.channel, &mut bytes);
        connection_state.connection.send_bytes(&bytes)?;
        loop {
            if channel_id.channel != 0 && self.channel_state(channel_id).is_none() {
                return Ok(None);
            }
            if let Some((channel, answer)) = self.read_event(channel_id.connection)?
                && channel == channel_id.channel
            {
                return Ok(Some(answer));
            }
        }
    }

    /// Reads one event of a connection. Returns answers and records other events.
    fn read_event(&mut self, number: usize) -> Result<Option<(u16, String)>> {
        let Some(connection_state) = &mut self.connections[number] else {
            return Ok(Some((0, String::from("the connection is closed"))));
        };
        match connection_state.connection.receive()? {
            Event::Message(message) => Ok(self.message(number, &message)?),
            Event::End => {
                self.connections[number] = None;
                self.record(
                    ChannelId {
                        connection: number,
                        channel: 0,
                    },
                    String::from("end of the connection"),
                );
                Ok(None)
            }
            Event::Method { channel, payload } => {
                let channel_id = ChannelId {
                    connection: number,
                    channel,
                };
                match ToClient::decode(&payload)? {
                    ToClient::ChannelClose(close) => {
                        self.record(channel_id, text::channel_close(&close));
                        open_connection(&mut self.connections, number)?
                            .connection
                            .send(channel, ToServer::ChannelCloseOk(channel::CloseOk))?;
                        self.remove_channel(channel_id);
                    }
                    ToClient::ConnectionClose(close) => {
                        self.record(channel_id, text::connection_close(&close));
                        self.connections[number] = None;
                        return Ok(Some((channel, String::from("connection closed"))));
                    }
                    ToClient::BasicAck(ack) => {
                        self.confirmed(channel_id, "ack", ack.delivery_tag, ack.multiple)
                    }
                    ToClient::BasicNack(nack) => {
                        self.confirmed(channel_id, "nack", nack.delivery_tag, nack.multiple)
                    }
                    method @ ToClient::BasicCancel(_) => {
                        self.record(channel_id, format!("{method:?}"))
                    }
                    method => return Ok(Some((channel, format!("{method:?}")))),
                }
                Ok(None)
            }
        }
    }

    fn message(&mut self, number: usize, message: &Message) -> Result<Option<(u16, String)>> {
        let channel_id = ChannelId {
            connection: number,
            channel: message.channel,
        };
        let lines = text::message(message)?;
        let method = ToClient::decode(&message.method)?;
        let (tag, is_answer) = match &method {
            ToClient::BasicDeliver(deliver) => (deliver.consumer_tag, false),
            ToClient::BasicGetOk(_) => ("", true),
            _ => {
                self.record(channel_id, lines);
                return Ok(None);
            }
        };
        if let Some(channel_state) = self.channel_state(channel_id)
            && !channel_state.no_ack.contains(tag)
        {
            channel_state.held.push(message.delivery_tag);
        }
        if is_answer {
            return Ok(Some((message.channel, lines)));
        }
        self.record(channel_id, lines);
        Ok(None)
    }

    /// Records confirms one by one, because a broker may combine any number of them.
    fn confirmed(&mut self, channel_id: ChannelId, settlement: &str, tag: u64, multiple: bool) {
        let first = match self
            .channel_state(channel_id)
            .and_then(|channel_state| channel_state.confirmed)
        {
            Some(confirmed) if multiple => confirmed + 1,
            _ => tag,
        };
        (first..=tag).for_each(|tag| self.record(channel_id, format!("{settlement} {tag}")));
        if let Some(channel_state) = self.channel_state(channel_id) {
            channel_state.confirmed = Some(tag);
        }
    }

    fn channel_state(&mut self, channel_id: ChannelId) -> Option<&mut ChannelState> {
        self.connections[channel_id.connection]
            .as_mut()?
            .channels
            .get_mut(&channel_id.channel)
    }

    fn remove_channel(&mut self, channel_id: ChannelId) {
        if let Some(connection_state) = &mut self.connections[channel_id.connection] {
            connection_state.channels.remove(&channel_id.channel);
        }
    }

    fn record(&mut self, channel_id: ChannelId, line: String) {
        self.recorded.entry(channel_id).or_default().push(line);
    }
}

fn open_connection(
    connections: &mut [Option<ConnectionState>],
    number: usize,
) -> Result<&mut ConnectionState> {
    connections[number]
        .as_mut()
        .context("the connection is there")
}

fn declares_dead_letters(action: &Action) -> bool {
    matches!(
        action.arguments(),
        Arguments::DeadLetters | Arguments::DeadLettersOfShortQueue | Arguments::DeadLettersAtOnce
    )
}
