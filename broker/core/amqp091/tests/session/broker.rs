//! A session with a topology and one shard, without sockets, a log and time. A meter measures the
//! session's work.

use std::num::NonZeroU16;

use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{ReplyCode, Table, TableBuilder, ToServer, basic, connection, queue};
use warren_amqp091::Amqp091;
use warren_model::{ConnectionId, Exception, Instant, Location, Message, QueueId, ShardId};
use warren_queue::{BodyReader, DeleteConditions, DeleteError, Shard, ShardInput, ShardOutput};
use warren_session::{
    AuthenticatedUser, Client, LoginResult, MetadataAnswer, MetadataRequest, Session,
    SessionContext, SessionOptions, SessionOutput,
};
use warren_topology::limits::TopologyLimits;
use warren_topology::{Change, Identity, Outcome, Request, Topology};

pub(crate) const NO_ARGUMENTS: Table<'static> = Table::new(&[]);

/// A log without messages. The shard applies each message while its body is in memory.
struct NoLog;

impl BodyReader for NoLog {
    fn read(&mut self, at: Location) -> Option<Message> {
        panic!("the shard reads the log at {at:?}");
    }
}

/// Runs a closure and returns its cost, such as its duration.
pub(crate) type Meter = fn(&mut dyn FnMut()) -> u64;

/// A session with a topology and one shard.
pub(crate) struct Broker {
    topology: Topology,
    shard: Shard,
    pub(crate) session: Session<Amqp091>,
    pub(crate) output: SessionOutput,
    unread: Vec<u8>,
    meter: Meter,
    /// Total cost of the session's work.
    pub(crate) cost: u64,
}

impl Broker {
    /// Creates a connection that has not sent any byte.
    pub(crate) fn new(limits: TopologyLimits, meter: Meter) -> Self {
        Self {
            topology: Topology::new(NonZeroU16::MIN, limits),
            shard: Shard::new(),
            session: Amqp091::session(Client::new(
                ConnectionId(1),
                Instant(0),
                SessionOptions::default(),
            )),
            output: SessionOutput::default(),
            unread: Vec::new(),
            meter,
            cost: 0,
        }
    }

    /// Starts the login as `guest`.
    pub(crate) fn start(&mut self) {
        self.receive(&PROTOCOL_HEADER);
        let properties = TableBuilder::build(|table| {
            table.table("capabilities", |table| {
                table
                    .put("authentication_failure_close", true)
                    .put("consumer_cancel_notify", true);
            });
        });
        let start_ok = connection::StartOk {
            client_properties: Table::new(&properties),
            mechanism: "PLAIN",
            response: b"\0guest\0guest",
            locale: "en_US",
        };
        self.send(0, &ToServer::ConnectionStartOk(start_ok));
    }

    /// Opens the virtual host `/`.
    pub(crate) fn open(&mut self) {
        self.send(
            0,
            &ToServer::ConnectionOpen(connection::Open { virtual_host: "/" }),
        );
    }

    /// Passes a method to the session.
    pub(crate) fn send(&mut self, channel: u16, method: &ToServer<'_>) {
        let mut bytes = Vec::new();
        method.encode(channel, &mut bytes);
        self.receive(&bytes);
    }

    /// Passes bytes to the session, and executes all its requests.
    pub(crate) fn receive(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
        loop {
            let Self {
                topology,
                session,
                output,
                unread,
                ..
            } = self;
            let mut context = SessionContext {
                now: Instant(0),
                topology,
                random: &mut || 7,
                accepts_replies: &|_| true,
                connection_counter: &mut (),
            };
            let mut read = 0;
            self.cost += (self.meter)(&mut || read = session.receive(&mut context, unread, output));
            self.unread.drain(..read);
            if !self.execute_requests() && read == 0 {
                return;
            }
        }
    }

    /// Executes the requests of the session. Returns whether there were any.
    pub(crate) fn execute_requests(&mut self) -> bool {
        let mut moved = false;
        if self.output.login.take().is_some() {
            let login = AuthenticatedUser {
                identity: Identity::Node("guest".into()),
                expires: None,
            };
            self.session.handle_login_result(
                LoginResult::Accepted(login),
                &self.topology,
                &mut self.output,
            );
            moved = true;
        }
        if let Some(request) = self.output.request.take() {
            let answer = self.metadata(request);
            self.session
                .handle_metadata_answer(answer, &mut self.output);
            moved = true;
        }
        loop {
            let mut batch = None;
            self.cost += (self.meter)(&mut || batch = self.output.next_shard_inputs());
            let Some((shard, inputs)) = batch else { break };
            self.exchange(shard, inputs);
            moved = true;
        }
        for reply in std::mem::take(&mut self.output.replies) {
            self.session.deliver_direct_reply(&reply, &mut self.output);
        }
        self.cost += (self.meter)(&mut || self.session.client.handle_flush(&mut self.output));
        moved
    }

    /// Passes inputs to the shard, and its events to the session.
    fn exchange(&mut self, shard: ShardId, inputs: Vec<ShardInput>) {
        let mut out = ShardOutput::default();
        for mut input in inputs {
            if let ShardInput::Publish(run) = &mut input {
                run.logged = false;
            }
            self.shard.handle(input, &mut NoLog, &mut out);
        }
        for (connection, events) in out.take_events() {
            if connection != ConnectionId(1) {
                continue;
            }
            let mut events = events.into_iter();
            self.cost += (self.meter)(&mut || {
                for event in events.by_ref() {
                    self.session
                        .handle_shard_event(shard, event, &mut self.output);
                }
                self.session.send_confirms(&mut self.output);
            });
        }
    }

    fn metadata(&mut self, request: MetadataRequest) -> Result<MetadataAnswer, Exception> {
        let (connection, identity, vhost, name, conditions) = match request {
            MetadataRequest::Topology(request) => return self.topology_request(&request),
            MetadataRequest::DeleteQueue {
                connection,
                identity,
                vhost,
                name,
                conditions,
            } => (connection, identity, vhost, name, conditions),
        };
        let found = self
            .topology
            .prepare_delete_queue(&identity, &vhost, &name, connection)?;
        let Some(queue) = found else {
            return Ok(MetadataAnswer::Deleted(0));
        };
        match self.delete(queue.id, conditions) {
            Some(Ok(count)) => {
                self.apply(&self.topology.prepare_removal(queue.id));
                Ok(MetadataAnswer::Deleted(count))
            }
            refused => {
                let in_use = matches!(refused, Some(Err(DeleteError::InUse)));
                let text = if in_use { "in use" } else { "not empty" };
                Err(Exception::channel(ReplyCode::PreconditionFailed, text))
            }
        }
    }

    fn topology_request(&mut self, request: &Request) -> Result<MetadataAnswer, Exception> {
        let prepared = self.topology.prepare(request)?;
        self.apply(&prepared.changes);
        if let Outcome::Released(queues) = &prepared.outcome {
            for queue in queues {
                self.delete(queue.id, DeleteConditions::default());
            }
        }
        Ok(MetadataAnswer::Outcome(prepared.outcome))
    }

    /// Deletes a queue in the shard, and returns its number of messages.
    fn delete(
        &mut self,
        queue: QueueId,
        conditions: DeleteConditions,
    ) -> Option<Result<u64, DeleteError>> {
        let mut out = ShardOutput::default();
        let delete = ShardInput::Delete {
            queue,
            conditions,
            request: 1,
        };
        self.shard.handle(delete, &mut NoLog, &mut out);
        Some(out.deleted.pop()?.1)
    }

    fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            self.topology.apply(change);
            if let Change::CreateQueue(queue) = change {
                let settings = self.topology.settings(queue);
                let create = ShardInput::Create {
                    queue: queue.id,
                    settings,
                };
                self.shard
                    .handle(create, &mut NoLog, &mut ShardOutput::default());
            }
        }
    }
}

/// Declares `queue` without arguments.
pub(crate) fn declare(queue: &str) -> queue::Declare<'_> {
    queue::Declare {
        queue,
        passive: false,
        durable: false,
        exclusive: false,
        auto_delete: false,
        no_wait: false,
        arguments: NO_ARGUMENTS,
    }
}

/// Consumes from `queue` with acknowledgements.
pub(crate) fn consume(queue: &str) -> basic::Consume<'_> {
    basic::Consume {
        queue,
        consumer_tag: "consumer",
        no_local: false,
        no_ack: false,
        exclusive: false,
        no_wait: false,
        arguments: NO_ARGUMENTS,
    }
}
