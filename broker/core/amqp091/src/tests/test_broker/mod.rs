//! A test broker without input and output. It connects sessions, the metadata and shards as the
//! real broker does.

mod methods;
mod sent_frame;
mod wiring;

use core::num::NonZeroU16;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::vec::Vec;
use std::{format, vec};

use bytes::Bytes;
use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::limits::FRAME_OVERHEAD;
use warren_amqp::{
    BasicProperties, Frame, ReplyCode, Table, ToClient, ToServer, basic, channel, confirm,
    connection, decode_frame, queue,
};
use warren_model::command::{Attributes, PublishHead};
use warren_model::{ConnectionId, ConsumerKey, Instant, ShardId};
use warren_queue::fake_log::FakeLog;
use warren_queue::{Delivery, Event, PublishBatch, Settlement, Shard, ShardInput};
use warren_session::limits::{CHANNEL_MAX, FRAME_MAX, MessageLimits};
use warren_session::{
    Counts, MetadataRequest, ReplyAddress, Session, SessionOptions, SessionOutput,
};
use warren_topology::limits::TopologyLimits;
use warren_topology::{Action, Administration, Identity, QueueRecord, Request, Topology, Verb};

use crate::Amqp091;

pub(super) use methods::*;
pub(super) use sent_frame::*;

pub(super) const ME: usize = 0;
pub(super) const OTHER: usize = 1;
pub(super) const NO_ARGUMENTS: Table<'static> = Table::new(&[]);
const SHARDS: NonZeroU16 = NonZeroU16::new(4).unwrap();

/// The test broker. Clients are numbered from [`ME`] and [`OTHER`] on.
pub(super) struct TestBroker {
    pub(super) now: Instant,
    pub(super) topology: Topology,
    /// If false, entries are not committed before [`TestBroker::commit`].
    pub(super) commits: bool,
    pub(super) clients: Vec<Client>,
    /// If false, metadata requests are not answered.
    metadata_answers: bool,
    /// Metadata requests without an answer, and their clients.
    requests: VecDeque<(usize, MetadataRequest)>,
    shards: BTreeMap<ShardId, Shard>,
    log: FakeLog,
    random: u128,
    /// Addresses with a consumer for direct replies.
    reply_addresses: Vec<ReplyAddress>,
    /// All publish batches that shards have received.
    pub(super) batches: Vec<PublishBatch>,
    /// All inputs that shards have received.
    shard_inputs: Vec<ShardInput>,
}

pub(super) struct Client {
    id: ConnectionId,
    pub(super) session: Session<Amqp091>,
    pub(super) output: SessionOutput,
    /// Bytes that the session has not read yet.
    pub(super) unread: Vec<u8>,
    events: VecDeque<(ShardId, Vec<Event>)>,
    /// If false, the session receives no events from shards.
    receives_events: bool,
}

fn new_session(id: ConnectionId, now: Instant, options: SessionOptions) -> Session<Amqp091> {
    Amqp091::session(warren_session::Client::new(id, now, options))
}

impl TestBroker {
    /// Creates two open connections with channel 1.
    pub(super) fn new() -> Self {
        let mut broker = Self::empty();
        for client in [ME, OTHER] {
            assert_eq!(broker.connect(), client);
            broker.log_in(client);
            broker.open_channel(client, 1);
        }
        broker
    }

    pub(super) fn empty() -> Self {
        Self {
            now: Instant(1_000),
            topology: Topology::new(SHARDS, TopologyLimits::default()),
            commits: true,
            clients: vec![],
            metadata_answers: true,
            requests: VecDeque::new(),
            shards: (1..=SHARDS.get())
                .map(|id| (ShardId(id), Shard::new()))
                .collect(),
            log: FakeLog::default(),
            random: 0,
            reply_addresses: vec![],
            batches: vec![],
            shard_inputs: vec![],
        }
    }

    /// Replaces the connection of `client` with a new one that has these options and an open channel 1.
    pub(super) fn reconnect_with(&mut self, client: usize, options: SessionOptions) {
        self.disconnect(client);
        self.clients[client].session = new_session(self.clients[client].id, self.now, options);
        self.log_in(client);
        self.open_channel(client, 1);
    }

    /// Adds a connection before its handshake.
    pub(super) fn connect(&mut self) -> usize {
        let id = ConnectionId(self.clients.len() as u64 + 1);
        let session = new_session(id, self.now, SessionOptions::default());
        let output = SessionOutput::default();
        let unread = vec![];
        let events = VecDeque::new();
        self.clients.push(Client {
            id,
            session,
            output,
            unread,
            events,
            receives_events: true,
        });
        self.clients.len() - 1
    }

    /// Completes the handshake like the client library pika, without heartbeats.
    pub(super) fn log_in(&mut self, client: usize) {
        let capabilities = ["authentication_failure_close", "consumer_cancel_notify"];
        self.log_in_with(client, &capabilities, 0);
    }

    /// Logs in as a user whose password is the user name.
    pub(super) fn log_in_as(&mut self, client: usize, user: &str) {
        self.open_connection(client, &[], 0, format!("\0{user}\0{user}").as_bytes(), "/");
    }

    /// Logs in and opens a virtual host.
    pub(super) fn open_vhost(&mut self, client: usize, vhost: &str) {
        self.open_connection(client, &[], 0, b"\0guest\0guest", vhost);
    }

    /// Logs in with a token that expires at `expires` milliseconds. `scopes` are separated by
    /// spaces.
    pub(super) fn log_in_by_token(
        &mut self,
        client: usize,
        name: &str,
        expires: u64,
        scopes: &str,
    ) {
        let response = format!("\0whoever\0token {name} {expires} {scopes}");
        self.open_connection(
            client,
            &["consumer_cancel_notify"],
            0,
            response.as_bytes(),
            "/",
        );
    }

    pub(super) fn log_in_with(&mut self, client: usize, capabilities: &[&str], heartbeat: u16) {
        self.open_connection(client, capabilities, heartbeat, b"\0guest\0guest", "/");
    }

    fn open_connection(
        &mut self,
        client: usize,
        capabilities: &[&str],
        heartbeat: u16,
        response: &[u8],
        virtual_host: &str,
    ) {
        let properties = client_properties(capabilities);
        self.send_bytes(client, &PROTOCOL_HEADER);
        self.send(
            client,
            0,
            ToServer::ConnectionStartOk(start_ok(Table::new(&properties), "PLAIN", response)),
        );
        let tune_ok = connection::TuneOk {
            channel_max: CHANNEL_MAX,
            frame_max: FRAME_MAX,
            heartbeat,
        };
        self.send(client, 0, ToServer::ConnectionTuneOk(tune_ok));
        self.received(client);
        let open = ToServer::ConnectionOpen(connection::Open { virtual_host });
        assert_eq!(
            self.call(client, 0, open).method(),
            ToClient::ConnectionOpenOk(connection::OpenOk)
        );
    }

    pub(super) fn open_channel(&mut self, client: usize, number: u16) {
        let sent_frame = self.call(
            client,
            number,
            ToServer::ChannelOpen(channel::Open { out_of_band: "" }),
        );
        assert_eq!(
            (sent_frame.channel, sent_frame.method()),
            (number, ToClient::ChannelOpenOk(channel::OpenOk))
        );
    }

    /// Reconnects this client with other maximum sizes of messages.
    pub(super) fn set_message_limits(&mut self, client: usize, limits: MessageLimits) {
        let options = SessionOptions {
            message_limits: limits,
            ..SessionOptions::default()
        };
        self.reconnect_with(client, options);
    }

    pub(super) fn send_bytes(&mut self, client: usize, bytes: &[u8]) {
        self.clients[client].unread.extend_from_slice(bytes);
        self.read(client);
        self.run();
    }

    pub(super) fn send(&mut self, client: usize, number: u16, method: ToServer<'_>) {
        let mut bytes = vec![];
        method.encode(number, &mut bytes);
        self.send_bytes(client, &bytes);
    }

    /// Sends a method and returns its answer, which must be a single frame.
    #[track_caller]
    pub(super) fn call(&mut self, client: usize, number: u16, method: ToServer<'_>) -> SentFrame {
        self.send(client, number, method);
        let mut received = self.received(client);
        assert_eq!(
            received.len(),
            1,
            "{} was answered by {received:?}",
            method.name()
        );
        received.remove(0)
    }

    /// Publishes a message on channel 1 with the given properties.
    pub(super) fn publish_with(
        &mut self,
        client: usize,
        publish: basic::Publish<'_>,
        properties: &BasicProperties<'_>,
        body: &str,
    ) {
        let mut bytes = vec![];
        ToServer::BasicPublish(publish).encode(1, &mut bytes);
        encode_header(1, body.len() as u64, properties, &mut bytes);
        encode_body_frames(1, body.as_bytes(), FRAME_MAX, &mut bytes);
        self.send_bytes(client, &bytes);
    }

    /// Publishes a persistent message to a queue, on any channel.
    pub(super) fn publish_on(&mut self, client: usize, number: u16, queue: &str, body: &str) {
        let mut bytes = vec![];
        ToServer::BasicPublish(to_queue(queue)).encode(number, &mut bytes);
        encode_header(number, body.len() as u64, &persistent(), &mut bytes);
        encode_body_frames(number, body.as_bytes(), FRAME_MAX, &mut bytes);
        self.send_bytes(client, &bytes);
    }

    /// Publishes a persistent message to a queue, on channel 1.
    pub(super) fn publish(&mut self, client: usize, queue: &str, body: &str) {
        self.publish_with(client, to_queue(queue), &persistent(), body);
    }

    pub(super) fn publish_all(&mut self, client: usize, queue: &str, bodies: &[&str]) {
        bodies
            .iter()
            .for_each(|body| self.publish(client, queue, body));
    }

    /// Declares a durable queue on channel 1.
    pub(super) fn queue(&mut self, client: usize, name: &str) {
        let declare = queue::Declare {
            durable: true,
            ..declare(name)
        };
        let sent_frame = self.call(client, 1, ToServer::QueueDeclare(declare));
        assert!(
            matches!(sent_frame.method(), ToClient::QueueDeclareOk(_)),
            "{sent_frame:?}"
        );
    }

    /// Returns the numbers of messages and consumers in a queue.
    #[track_caller]
    pub(super) fn count(&mut self, client: usize, name: &str) -> (u32, u32) {
        let passive = queue::Declare {
            passive: true,
            ..declare(name)
        };
        let sent_frame = self.call(client, 1, ToServer::QueueDeclare(passive));
        match sent_frame.method() {
            ToClient::QueueDeclareOk(ok) => (ok.message_count, ok.consumer_count),
            other => panic!("a passive declare was answered by {other:?}"),
        }
    }

    pub(super) fn confirms(&mut self, client: usize, number: u16) {
        let sent_frame = self.call(
            client,
            number,
            ToServer::ConfirmSelect(confirm::Select { no_wait: false }),
        );
        assert_eq!(
            sent_frame.method(),
            ToClient::ConfirmSelectOk(confirm::SelectOk)
        );
    }

    /// Starts a consumer on channel 1 and returns its first deliveries.
    pub(super) fn consume(&mut self, client: usize, queue: &str, tag: &str) -> Vec<Message> {
        self.send(client, 1, ToServer::BasicConsume(consume(queue, tag)));
        let received = self.received(client);
        assert_eq!(
            received[0].method(),
            ToClient::BasicConsumeOk(basic::ConsumeOk { consumer_tag: tag })
        );
        messages(&received[1..])
    }

    /// Gets a message from a queue with manual acknowledgement.
    pub(super) fn get(&mut self, client: usize, queue: &str) -> Option<Message> {
        self.send(client, 1, get(queue, false));
        messages(&self.received(client)).pop()
    }

    /// Returns the frames that the client has received since the last call.
    pub(super) fn received(&mut self, client: usize) -> Vec<SentFrame> {
        let bytes = core::mem::take(&mut self.clients[client].output.frames);
        self.flushed(client);
        let mut rest = &bytes[..];
        let mut received = vec![];
        while !rest.is_empty() {
            let (frame, len) = decode_frame(rest, FRAME_MAX + FRAME_OVERHEAD)
                .expect("the broker sends valid frames")
                .expect("the broker sends complete frames");
            let (kind, payload) = match frame {
                Frame::Method { payload, .. } => (Kind::Method, payload),
                Frame::Header { payload, .. } => (Kind::Header, payload),
                Frame::Body { payload, .. } => (Kind::Body, payload),
                Frame::Heartbeat { .. } => (Kind::Heartbeat, &[][..]),
            };
            received.push(SentFrame {
                channel: frame.channel(),
                kind,
                payload: payload.to_vec(),
            });
            rest = &rest[len..];
        }
        received
    }

    /// Returns the bytes that the client has received since the last call.
    pub(super) fn received_bytes(&mut self, client: usize) -> Vec<u8> {
        core::mem::take(&mut self.clients[client].output.frames)
    }

    fn flushed(&mut self, client: usize) {
        let Client {
            session, output, ..
        } = &mut self.clients[client];
        session.client.handle_flush(output);
        self.run();
    }

    /// Returns the counters of the client's session.
    pub(super) fn counts(&self, client: usize) -> Counts {
        self.clients[client].output.counts
    }

    pub(super) fn session(&mut self, client: usize) -> &mut Session<Amqp091> {
        &mut self.clients[client].session
    }

    pub(super) fn is_closed(&self, client: usize) -> bool {
        self.clients[client].session.client.is_closed()
    }

    pub(super) fn is_reading(&self, client: usize) -> bool {
        self.clients[client].session.client.is_reading()
    }

    pub(super) fn is_waiting(&self, client: usize) -> bool {
        self.clients[client].session.client.is_waiting()
    }

    pub(super) fn next_deadline(&self, client: usize) -> Option<Instant> {
        self.clients[client].session.client.next_deadline()
    }

    /// Advances the clock and runs the session at its deadlines.
    pub(super) fn pass_millis(&mut self, client: usize, millis: u64) {
        let end = self.now.after_millis(millis);
        while let Some(due) = self.next_deadline(client).filter(|due| *due <= end) {
            self.now = self.now.max(due);
            let Client {
                session, output, ..
            } = &mut self.clients[client];
            session.tick(self.now, output);
        }
        self.now = end;
        self.run();
    }

    pub(super) fn deleted(&mut self, client: usize, users: &[Arc<str>], vhosts: &[Arc<str>]) {
        let Client {
            session, output, ..
        } = &mut self.clients[client];
        session.close_if_deleted(users, vhosts, output);
        self.run();
    }

    pub(super) fn shut_down(&mut self, client: usize) {
        let Client {
            session, output, ..
        } = &mut self.clients[client];
        session.shut_down(ReplyCode::ConnectionForced, "stopping", output);
        self.run();
    }

    pub(super) fn return_deferred(&mut self, client: usize) {
        let Client {
            session, output, ..
        } = &mut self.clients[client];
        session.client.return_deferred(output);
        self.run();
    }

    pub(super) fn set_memory_low(&mut self, client: usize) {
        self.clients[client].session.client.set_memory_low(true);
    }

    /// Starts a resource alarm on all connections, or ends it.
    pub(super) fn alarm(&mut self, reason: Option<&'static str>) {
        for client in 0..self.clients.len() {
            let Client {
                session, output, ..
            } = &mut self.clients[client];
            session.set_alarm(reason, output);
            self.read(client);
        }
        self.run();
    }

    /// Returns the inputs that shards have received since the last call.
    pub(super) fn take_shard_inputs(&mut self) -> Vec<ShardInput> {
        core::mem::take(&mut self.shard_inputs)
    }

    /// Returns the settlements and numbers of messages since the last call.
    pub(super) fn settled(&mut self) -> Vec<(Settlement, u64)> {
        let settled = |input| match input {
            ShardInput::Settle {
                ranges, settlement, ..
            } => Some((settlement, ranges.iter().map(|range| range.len).sum())),
            _ => None,
        };
        self.take_shard_inputs()
            .into_iter()
            .filter_map(settled)
            .collect()
    }

    /// Sends an event of a queue's shard to a session, after all pending events.
    pub(super) fn handle_event(&mut self, client: usize, queue: &str, event: Event) {
        let shard = self.record(queue).shard;
        self.clients[client].events.push_back((shard, vec![event]));
        self.run();
    }

    /// Sends an event of a queue's shard to a session, before all pending events.
    pub(super) fn interrupt(&mut self, client: usize, queue: &str, event: Event) {
        let shard = self.record(queue).shard;
        let Client {
            session, output, ..
        } = &mut self.clients[client];
        session.handle_shard_event(shard, event, output);
        session.send_confirms(output);
    }

    /// Returns a queue of the virtual host `/`.
    pub(super) fn record(&self, queue: &str) -> Arc<QueueRecord> {
        let node = Identity::Node(Arc::from("guest"));
        let record =
            self.topology
                .accessible_queue(&node, "/", queue, self.clients[ME].id, Verb::Get);
        record.expect("the test has declared the queue")
    }

    /// Creates a delivery from a queue, although the queue does not have this message.
    pub(super) fn delivery(&self, queue: &str) -> Delivery {
        let mut command = vec![];
        let header = b"\0\x3c\0\0\0\0\0\0\0\0\0\0\0\0";
        let queue = self.record(queue).id;
        PublishHead {
            exchange_len: 0,
            routing_key_len: 0,
            header_len: header.len() as u32,
            body_len: 0,
            attributes: Attributes::default(),
        }
        .encode([queue].into_iter(), &mut command);
        command.extend_from_slice(header);
        let message =
            warren_model::Message::from_publish(Bytes::from(command)).expect("a valid publish");
        Delivery {
            queue,
            position: 1 << 40,
            redelivered: false,
            delivery_count: 0,
            offset: None,
            sequence: None,
            message,
        }
    }

    /// Returns the key of a consumer on channel 1.
    pub(super) fn key(&self, client: usize, serial: u32) -> ConsumerKey {
        ConsumerKey {
            connection: self.clients[client].id,
            channel: 1,
            serial,
        }
    }

    /// Closes the socket.
    pub(super) fn disconnect(&mut self, client: usize) {
        let Client {
            session, output, ..
        } = &mut self.clients[client];
        session.disconnect(output);
        self.deliver_inputs(client);
        self.ask(client);
        let id = self.clients[client].id;
        self.reply_addresses
            .retain(|address| address.connection != id);
        self.run();
    }

    /// Executes an administrative request for the virtual host `/`.
    pub(super) fn administer(&mut self, administration: Administration) {
        self.administer_in("/", administration);
    }

    /// Executes an administrative request for a virtual host.
    pub(super) fn administer_in(&mut self, vhost: &str, administration: Administration) {
        self.execute(vhost, Action::Administer(administration));
    }

    /// Lets a new durable queue take the name of this one.
    pub(super) fn replace_queue(&mut self, name: &str) {
        let declaration = warren_topology::QueueDeclaration {
            name: name.into(),
            generated_name: Default::default(),
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            arguments: Default::default(),
        };
        self.execute("/", Action::ReplaceQueue(declaration));
    }

    fn execute(&mut self, vhost: &str, action: Action) {
        let identity = Identity::Node(Arc::from("guest"));
        let request = Request {
            connection: ConnectionId(0),
            identity,
            vhost: Arc::from(vhost),
            action,
        };
        let prepared = self.topology.prepare(&request).expect("a valid request");
        self.apply(&prepared.changes);
    }

    /// Pauses or resumes the events of a connection.
    pub(super) fn receives_events(&mut self, client: usize, takes: bool) {
        self.clients[client].receives_events = takes;
        self.run();
    }

    /// Pauses or resumes the answers to metadata requests.
    pub(super) fn metadata_answers(&mut self, answers: bool) {
        self.metadata_answers = answers;
        self.run();
    }

    /// Commits all entries, including later ones.
    pub(super) fn commit(&mut self) {
        self.commits = true;
        self.run();
    }

    /// Sends a shard's refusal of publishes to a client.
    pub(super) fn refuse(&mut self, client: usize, channel: u16, first: u64, len: u64) {
        let events = vec![Event::Refused {
            channel,
            first,
            len,
        }];
        self.clients[client].events.push_back((ShardId(1), events));
        self.run();
    }
}
