//! The task that drives one AMQP connection. It moves bytes between the socket and the session, and
//! inputs and events between the session and the shards.

mod accounting;
mod liveness;
mod login;
mod memory;
mod output;
mod publisher_pause;
mod rates;
mod read_gate;
mod read_turn;
mod space;
mod unacked_memory;
mod unread;

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, error, info, warn};
use warren_amqp::ReplyCode;
use warren_amqp091::Amqp091;
use warren_auth::{Authenticated, LoginError};
use warren_engine::connections::info::ConnectionInfo;
use warren_engine::connections::{
    ConnectionCommand, ConnectionInbox, ConnectionMessage, UnreadOutput,
};
use warren_engine::limits::UNSENT_BYTES_MIN;
use warren_engine::mailbox::inbox::ShardMessage;
use warren_engine::mailbox::metadata::MetadataResult;
use warren_engine::paging::PageOutError;
use warren_model::{ConnectionId, Exception};
use warren_net::client_stream::ClientStream;
use warren_net::limits::STALL;
use warren_platform::limits::CLOSE_TIMEOUT;
use warren_platform::random::random;
use warren_platform::socket::buffers::{self, with_read_buffer};
use warren_platform::socket::{Socket, SocketEvent};
use warren_platform::timer::Timer;
use warren_queue::ShardInput;
use warren_resources::alarms::AlarmSet;
use warren_resources::clock::lease::Lease;
use warren_session::{
    Client, MetadataRequest, PasswordMechanisms, Phase, Session, SessionContext, SessionOptions,
    SessionOutput,
};
use warren_telemetry::traces::Tracer;
use warren_topology::{Action, Identity, Request};

use crate::AmqpServer;
use crate::limits::{PARTIAL_FRAME_PAUSE, PARTIAL_SLACK_BYTES};
use crate::listener::HandshakeGuard;
use accounting::ConnectionAccounting;
use publisher_pause::{LaggingMessages, LaggingQueue};
pub use read_gate::HoldReason;
use read_gate::Pause;
use read_turn::ReadTurn;
use unacked_memory::UnackedMemory;
use unread::{PagedOutput, next_output};

/// Serves a connection until it ends, and releases its resources even after a panic.
pub(crate) async fn serve<S>(facts: ConnectionInfo, stream: S, handshake: HandshakeGuard)
where
    S: ClientStream,
{
    let server = Arc::clone(handshake.server());
    let id = facts.id;
    let facts = Arc::new(facts);
    let mailbox = server.connections.insert(id, Some(Arc::clone(&facts)));
    if facts.can_be_drained() {
        server.drains.joined(id, &facts.client());
    }
    let connection = Connection::new(facts, stream, handshake, mailbox);
    // Contain any panic triggered by this client's input, so that other connections are unaffected.
    if AssertUnwindSafe(connection.run())
        .catch_unwind()
        .await
        .is_err()
    {
        error!("the connection's task panicked; releasing its resources");
        release_resources(id, &server).await;
    }
    server.connections.remove(id);
}

/// Releases the connection's resources in all shards and in the topology.
async fn release_resources(connection: ConnectionId, server: &AmqpServer) {
    for shard in &server.shards[1..] {
        let detach = ShardInput::Detach {
            connection,
            queue: None,
        };
        // A shard that has stopped holds no resources.
        let _ = shard.send(ShardMessage::Inputs(vec![detach])).await;
    }
    let identity = Identity::Node(Arc::from("node"));
    let release = Request {
        connection,
        identity,
        vhost: Arc::from("/"),
        action: Action::ReleaseConnection,
    };
    drop(server.metadata.request(MetadataRequest::Topology(release)));
}

struct Connection<S> {
    socket: Socket<S>,
    facts: Arc<ConnectionInfo>,
    server: Arc<AmqpServer>,
    session: Session<Amqp091>,
    mailbox: ConnectionInbox,
    answer: Option<oneshot::Receiver<MetadataResult>>,
    login: Option<BoxFuture<'static, Result<Authenticated, LoginError>>>,
    /// Closes the connection when its token is revoked.
    watch: Option<AbortOnDropHandle<()>>,
    /// The user name that the client claims, until it is authenticated.
    user: Option<Box<str>>,
    stopping: watch::Receiver<bool>,
    /// The leader lease, which must be valid for the node to send data to the client.
    lease: Lease,
    /// True if the output contains only `connection.close`, which needs no lease.
    is_farewell: bool,
    alarms: watch::Receiver<AlarmSet>,
    /// True if the client has published. At the memory hard stop, the node does not read from
    /// publishers.
    publishes: bool,
    /// Whether the client has ever consumed or received a direct reply. If so, its unread output
    /// can be paged to disk.
    consumes: bool,
    output: SessionOutput,
    paged: Option<Box<PagedOutput>>,
    /// A pending [`ConnectionCommand::FreeUnread`].
    unread: Option<UnreadOutput>,
    /// The error of the last attempt to write output to disk.
    page_error: Option<PageOutError>,
    /// Received bytes. The session has consumed those before `taken`.
    partial: Vec<u8>,
    taken: usize,
    /// True if the session has stopped reading. `partial` may then contain whole frames.
    held: bool,
    read_turn: ReadTurn,
    /// The most recent timed pause, which may have expired.
    pause: Option<Pause>,
    /// The queue whose lagging consumers are applying backpressure to this connection.
    lagging: Option<LaggingQueue>,
    lagging_messages: LaggingMessages,
    unacked: UnackedMemory,
    /// Whether returned messages were added to the output since its memory was last checked.
    has_returns: bool,
    /// When to next check that the client is alive. `None` while the node is reading from it.
    check_at: Option<Instant>,
    /// When the client was last probed, or `None` if it hasn't been since the last read.
    probed_at: Option<Instant>,
    timer: Timer,
    is_shut_down: bool,
    /// Arrival time of the publish whose confirm latency is being measured.
    watched_at: Instant,
    accounting: ConnectionAccounting,
    /// Spans of sampled messages. `None` if traces are disabled.
    tracer: Option<Box<Tracer>>,
}

/// The event that woke a connection's task.
enum WakeReason {
    Socket(SocketEvent),
    ConnectionMessage(ConnectionMessage),
    CommandQueue(Vec<ConnectionCommand>),
    MetadataResult(MetadataResult),
    Login(Result<Authenticated, LoginError>),
    Deadline,
    Alarm,
    Stopping,
    /// The lease lapsed or was renewed, which changes what the task waits for.
    LeaseChanged,
    /// Another node may serve clients now.
    LeadershipEnded,
    /// In-transit publishes are over budget, so the connection must pause.
    Busy,
    /// The connection was evicted from its pre-login slot.
    Shed,
}

impl<S: ClientStream> Connection<S> {
    fn new(
        facts: Arc<ConnectionInfo>,
        stream: S,
        handshake: HandshakeGuard,
        mailbox: ConnectionInbox,
    ) -> Self {
        let server = Arc::clone(handshake.server());
        let mut alarms = server.alarms.subscribe();
        // Make sure that the session learns of alarms that are already active.
        alarms.mark_changed();
        // The node's own clients, such as shovels, have no certificate and use PLAIN.
        let passwords = match facts.inside {
            Some(_) => PasswordMechanisms::ALL,
            None => server.password_mechanisms,
        };
        let options = SessionOptions {
            message_limits: server.message_limits,
            proposed_heartbeat_secs: server.heartbeat_secs,
            passwords,
            certified_user: facts
                .tls
                .as_ref()
                .and_then(|tls| tls.certified_user.clone()),
            rabbitmq_version: server.rabbitmq_version,
            is_internal: facts.inside.is_some(),
            is_mover: facts.is_mover,
        };
        let client = Client::new(facts.id, handshake.accepted, options)
            .with_tracing(server.traces.as_ref().map(|traces| traces.one_in));
        Self {
            alarms,
            publishes: false,
            session: Amqp091::session(client),
            accounting: ConnectionAccounting::new(
                handshake,
                Arc::clone(&facts),
                stream.tls_bytes(),
            ),
            tracer: server
                .traces
                .clone()
                .map(|traces| Box::new(Tracer::new(traces))),
            stopping: server.stopping.subscribe(),
            lease: server.lease.clone(),
            is_farewell: false,
            socket: Socket::new(stream),
            facts,
            server,
            mailbox,
            answer: None,
            login: None,
            watch: None,
            user: None,
            consumes: false,
            output: SessionOutput::default(),
            paged: None,
            unread: None,
            page_error: None,
            partial: Vec::new(),
            taken: 0,
            held: false,
            read_turn: ReadTurn::default(),
            pause: None,
            lagging: None,
            lagging_messages: LaggingMessages::default(),
            unacked: UnackedMemory::default(),
            has_returns: false,
            check_at: None,
            probed_at: None,
            timer: Timer::new(),
            is_shut_down: false,
            watched_at: Instant::now(),
        }
    }

    async fn run(mut self) {
        while !(self.session.client.is_closed() && self.unsent() == 0) {
            let wake = self.wait().await;
            // Skip the large buffer while output is paged out, since a single heartbeat would pin
            // it.
            if self.output.frames.capacity() == 0 && self.paged.is_none() {
                self.output.frames = buffers::write_buffer();
            }
            if !self.wake(wake) {
                break;
            }
            // Box this rarely used future to keep every connection's task small.
            let is_paging = self.unread.is_some() || self.paged.is_some();
            if is_paging && !Box::pin(self.page_output()).await {
                break;
            }
            self.perform_output().await;
            if std::mem::take(&mut self.has_returns) && !self.has_memory_for_returns() {
                break;
            }
            self.release_buffers();
        }
        self.end().await;
    }

    /// Handles the event that woke the task. Returns false if the connection has to end.
    fn wake(&mut self, wake: WakeReason) -> bool {
        match wake {
            WakeReason::Socket(event) => return self.handle_socket_event(event),
            WakeReason::ConnectionMessage(message) => self.handle_messages(message),
            WakeReason::CommandQueue(commands) => return self.run_commands(commands),
            WakeReason::MetadataResult(answer) => {
                self.answer = None;
                self.session
                    .handle_metadata_answer(answer, &mut self.output);
            }
            WakeReason::Login(result) => self.finish_login(result),
            WakeReason::Deadline => return self.deadline_passed(),
            WakeReason::Alarm => self.apply_alarms(),
            WakeReason::Stopping if self.lease.is_valid() => self.shut_down(),
            WakeReason::Stopping | WakeReason::LeadershipEnded => return self.end_service(),
            WakeReason::Busy | WakeReason::LeaseChanged => {}
            WakeReason::Shed => {
                debug!(
                    "closing a connection before login to free its slot or memory for other clients"
                );
                return false;
            }
        }
        true
    }

    fn shut_down(&mut self) {
        self.is_shut_down = true;
        let text = "broker forced connection closure with reason 'shutdown'";
        self.session
            .shut_down(ReplyCode::ConnectionForced, text, &mut self.output);
    }

    /// Returns whether there is output that must not be sent because the lease has lapsed. Another
    /// leader may have delivered or deleted those messages.
    fn has_stale_output(&self) -> bool {
        self.unsent() > 0 && !self.is_farewell && !self.lease.is_valid()
    }

    /// Discards unsent output and starts closing the connection. Returns false if it must be
    /// dropped without sending `connection.close`.
    fn end_service(&mut self) -> bool {
        if self.paged.is_some() || !self.socket.discard_unsent(&mut self.output.frames) {
            return false;
        }
        self.shut_down();
        self.is_farewell = true;
        self.unsent() > 0
    }

    fn return_delivery_credit(&mut self) {
        if self.unsent() == 0 {
            self.session.client.handle_flush(&mut self.output);
        }
    }

    /// Handles a socket event. Returns false if the connection has to end.
    fn handle_socket_event(&mut self, event: SocketEvent) -> bool {
        match event {
            SocketEvent::Read(len) => {
                // Commands go first. The client may have sent these bytes after the API confirmed a
                // change, such as a new quota or a deleted user, and that change must apply to them.
                if !self.run_commands(self.mailbox.commands.take()) {
                    return false;
                }
                self.facts.meter.received(len);
                self.read_turn.record_read(len);
                // A read can happen before the pause's timer fires.
                self.lagging = None;
                if self.has_alarm() {
                    // The user may no longer count as a low-volume publisher.
                    self.apply_alarms();
                }
                self.read(len);
                self.pause = None;
                if let Some(until) = self.consume_rates(len) {
                    self.pause_until(HoldReason::RateLimit, until);
                }
                if self.has_alarm() {
                    self.return_delivery_credit();
                }
            }
            SocketEvent::Wrote(len) => {
                self.facts.meter.sent(len);
                let bytes = next_output(&mut self.paged, &mut self.output.frames);
                self.socket.remove_written(len, bytes);
                self.return_delivery_credit();
                self.record_unsent();
            }
            SocketEvent::Lost(error) => {
                debug!(%error, "the socket is closed");
                return false;
            }
        }
        true
    }

    /// Handles an expired deadline. Returns false if the connection must close.
    fn deadline_passed(&mut self) -> bool {
        if self.has_stale_output() {
            return true;
        }
        let now = self.server.now();
        if self.deadline().is_some_and(|at| at.elapsed() > STALL) {
            // The client, or the follower that forwards it, may have stalled together with this node.
            self.session.client.extend_deadline(now);
            if self.socket.deadline().is_some() {
                self.socket.restart_deadline();
            }
        }
        self.check_at = None;
        self.session.close_if_expired(now, &mut self.output);
        if self.active_pause().is_none() {
            self.renew_pause();
        }
        // The client may have sent its heartbeat in time while this task was delayed. Read the
        // socket before the session checks its deadline.
        let max_bytes = self.read_bytes();
        if max_bytes.is_none() {
            if self.has_alarm() && self.has_client_died() {
                info!("closing the connection: the client disconnected while it was blocked");
                return false;
            }
            // We aren't reading, so the client's heartbeats are stuck in the socket.
            self.session.client.extend_deadline(now);
        }
        if self.session.client.is_blocked() {
            self.apply_alarms();
        }
        let Self {
            socket,
            output,
            paged,
            partial,
            taken,
            ..
        } = self;
        let reading = max_bytes.map(|max_bytes| (&partial[*taken..], max_bytes));
        let bytes = next_output(paged, &mut output.frames);
        let event = poll_fn(|context| socket.poll(bytes, reading, context)).now_or_never();
        let had_event = event.is_some();
        if event.is_some_and(|event| !self.handle_socket_event(event)) {
            return false;
        }
        if self
            .socket
            .deadline()
            .is_some_and(|deadline| deadline <= Instant::now())
        {
            self.log_unread("the client is not reading, or is reading too slowly");
            return false;
        }
        if !had_event {
            self.session.tick(self.server.now(), &mut self.output);
        }
        true
    }

    /// Ends an expired pause, and starts another if one of its causes persists.
    fn renew_pause(&mut self) {
        // Another connection may have exhausted a common rate limit in the meantime.
        let rate_until = self.rates_exhausted_until();
        self.pause = None;
        if let Some(until) = rate_until {
            self.pause_until(HoldReason::RateLimit, until);
        }
        if self.accounting.waits_for_input_memory() {
            self.pause(HoldReason::InputMemory, PARTIAL_FRAME_PAUSE);
        }
        self.pause_if_queues_are_busy();
        self.wait_for_consumers();
    }

    /// Returns the bytes that the socket has not accepted, in memory and on disk.
    fn unsent(&self) -> usize {
        let paged = self
            .paged
            .as_ref()
            .map_or(0, |paged| self.socket.unsent(&paged.part) + paged.on_disk);
        paged + self.unsent_frames()
    }

    /// Returns the unsent bytes in the buffer of the session.
    fn unsent_frames(&self) -> usize {
        match self.paged {
            Some(_) => self.output.frames.len(),
            None => self.socket.unsent(&self.output.frames),
        }
    }

    async fn wait(&mut self) -> WakeReason {
        if self.has_stale_output() {
            // Box this rarely used future to keep every connection's task small.
            return Box::pin(self.wait_for_lease()).await;
        }
        if let Some(event) = self.write_now() {
            return WakeReason::Socket(event);
        }
        self.read_turn.yield_if_over().await;
        self.pause_if_queues_are_busy();
        let has_room = self.has_room();
        let max_bytes = self.read_bytes();
        let handles_stop = !self.is_shut_down;
        self.schedule_check(max_bytes.is_some());
        let deadline = self.deadline();
        let Self {
            socket,
            mailbox,
            answer,
            login,
            stopping,
            alarms,
            output,
            paged,
            partial,
            taken,
            timer,
            accounting,
            lease,
            is_farewell,
            read_turn,
            ..
        } = self;
        let bytes = next_output(paged, &mut output.frames);
        let poll_socket = |context: &mut Context<'_>| {
            // Recheck the lease, which may have lapsed while the client wasn't reading.
            if socket.unsent(bytes) > 0 && !*is_farewell && !lease.is_valid() {
                return Poll::Ready(WakeReason::LeaseChanged);
            }
            // Other connections may have used up the publish budget while this task slept.
            if max_bytes.is_some() && accounting.waits_for_publishes() {
                return Poll::Ready(WakeReason::Busy);
            }
            let reading = max_bytes
                .map(|max_bytes| (&partial[*taken..], max_bytes.min(accounting.read_bytes())));
            let event = socket.poll(bytes, reading, context);
            if event.is_pending() && reading.is_some() {
                read_turn.record_wait();
            }
            event.map(WakeReason::Socket)
        };
        tokio::select! {
            wake = poll_fn(poll_socket) => wake,
            commands = poll_fn(|context| mailbox.commands.poll_take(context)) => WakeReason::CommandQueue(commands),
            Some(message) = mailbox.messages.recv(), if has_room => WakeReason::ConnectionMessage(message),
            answer = async { answer.as_mut()?.await.ok() }, if answer.is_some() => {
                WakeReason::MetadataResult(answer.unwrap_or_else(|| Err(stopped())))
            }
            Some(result) = async { Some(login.as_mut()?.await) }, if login.is_some() => WakeReason::Login(result),
            () = timer.wait_until(deadline) => WakeReason::Deadline,
            _ = alarms.changed() => WakeReason::Alarm,
            _ = stopping.wait_for(|stopping| *stopping), if handles_stop => WakeReason::Stopping,
            () = poll_fn(|context| accounting.poll_shed(context)) => WakeReason::Shed,
        }
    }

    /// Pauses the connection while the leader waits for a majority. The task reads no requests and takes no messages from the
    /// queues meanwhile, so its memory does not grow.
    async fn wait_for_lease(&mut self) -> WakeReason {
        HoldReason::report(&self.facts, Some(HoldReason::NoQuorum));
        self.record_unsent();
        tokio::select! {
            is_renewed = self.lease.clone().wait() => {
                if is_renewed {
                    WakeReason::LeaseChanged
                } else {
                    WakeReason::LeadershipEnded
                }
            }
            _ = self.stopping.wait_for(|stopping| *stopping) => WakeReason::LeadershipEnded,
            () = poll_fn(|context| self.accounting.poll_shed(context)) => WakeReason::Shed,
        }
    }

    /// Tries to write without waiting. Returns `None` if there is no output or the socket is full.
    fn write_now(&mut self) -> Option<SocketEvent> {
        if self.unsent() == 0 {
            return None;
        }
        let bytes = next_output(&mut self.paged, &mut self.output.frames);
        let event = self.socket.write_now(bytes);
        if event.is_none() {
            if self.server.connections.output_memory.is_half_full() {
                self.socket.shrink(bytes);
            }
            self.record_unsent();
        }
        event
    }

    /// Charges returned messages as output. Returns false if they are large and output is over
    /// budget: unlike deliveries, they have no queue to wait in.
    fn has_memory_for_returns(&mut self) -> bool {
        let bytes = self.unsent_frames();
        if bytes <= UNSENT_BYTES_MIN {
            return true;
        }
        let has_memory = !self.server.connections.output_memory.is_exceeded();
        if has_memory {
            self.record_unsent();
        } else {
            warn!(
                bytes,
                "closing the connection: cannot return its unroutable messages, because too much output is waiting for other \
                 clients to read it"
            );
        }
        has_memory
    }

    fn record_unsent(&mut self) {
        self.facts.meter.leaves(self.unsent());
        let frames = if self.unsent_frames() == 0 {
            0
        } else {
            self.output.frames.capacity()
        };
        let part = self.paged.as_ref().map_or(0, |paged| paged.part.capacity());
        if let Some(memory) = &mut self.accounting.memory {
            memory.unsent.set((frames + part) as u64);
        }
    }

    /// Returns the earliest of the session's and socket's deadlines, the end of a pause, and the
    /// next liveness check.
    fn deadline(&self) -> Option<Instant> {
        let session = self.session.client.next_deadline().map(|at| {
            let origin = Instant::from_std(self.server.started);
            origin + Duration::from_millis(at.0)
        });
        session
            .into_iter()
            .chain(self.socket.deadline())
            .chain(self.pause.map(|pause| pause.until))
            .chain(self.check_at)
            .min()
    }

    /// Returns whether the connection may buffer more output.
    fn has_room(&self) -> bool {
        let output_memory = &self.server.connections.output_memory;
        output_memory.accepts(self.unsent_frames())
    }

    /// Passes the leftover input and the `len` bytes just read to the session.
    fn read(&mut self, len: usize) {
        // The confirm latency is measured for one publish at a time.
        if !self.session.client.is_watching_confirm() {
            self.watched_at = Instant::now();
            self.session.client.watch_confirm();
        }
        let Self {
            server,
            accounting,
            session,
            output,
            partial,
            ..
        } = self;
        with_read_buffer(|scratch| {
            let bytes = &scratch[..partial.len() - self.taken + len];
            let taken = receive(server, accounting, session, bytes, output);
            partial.clear();
            partial.extend_from_slice(&bytes[taken..]);
        });
        self.taken = 0;
        self.held = !self.session.client.is_reading() || self.output.is_full();
        self.record_held();
    }

    /// Charges the input that a paused session hasn't processed. One request can leave a whole read
    /// waiting, on each of thousands of connections.
    fn record_held(&mut self) {
        let bytes = if self.held { self.partial.len() } else { 0 };
        if let Some(memory) = &mut self.accounting.memory {
            memory.unprocessed.set(bytes as u64);
        }
    }

    /// Passes the unconsumed bytes to the session again.
    fn resume(&mut self) {
        let Self {
            server,
            accounting,
            session,
            output,
            partial,
            ..
        } = self;
        self.taken += receive(server, accounting, session, &partial[self.taken..], output);
        self.held = !self.session.client.is_reading() || self.output.is_full();
    }

    /// Frees empty buffers and shrinks large ones.
    fn release_buffers(&mut self) {
        if self.taken == self.partial.len() {
            self.partial = Vec::new();
            self.taken = 0;
        }
        self.partial
            .shrink_to(self.partial.len() + PARTIAL_SLACK_BYTES);
        self.record_held();
        self.release_empty_output();
    }

    fn release_empty_output(&mut self) {
        if self.output.frames.is_empty() && self.output.frames.capacity() > 0 {
            buffers::return_write_buffer(std::mem::take(&mut self.output.frames));
        }
    }

    /// Frees the write buffer if it is empty, or charges it as output if it is large.
    fn release_or_record_output(&mut self) {
        self.release_empty_output();
        if self.output.frames.capacity() > UNSENT_BYTES_MIN {
            self.record_unsent();
        }
    }

    /// Handles all pending messages, so that their output is batched into one write.
    fn handle_messages(&mut self, first: ConnectionMessage) {
        let mut next = Some(first);
        while let Some(message) = next {
            match message {
                ConnectionMessage::Events {
                    shard,
                    events,
                    charge,
                } => {
                    for event in events {
                        self.session
                            .handle_shard_event(shard, event, &mut self.output);
                    }
                    if charge
                        .as_ref()
                        .is_some_and(|it| it.bytes() > UNSENT_BYTES_MIN as u64)
                    {
                        // Charge it now, so that shards hold back other large messages until this
                        // one is sent.
                        self.record_unsent();
                        self.accounting
                            .record_deferred(self.session.client.deferred_bytes());
                    }
                }
                ConnectionMessage::Reply(reply, _charge) => {
                    self.consumes = true;
                    self.mailbox.waiting.remove(&reply);
                    self.session.deliver_direct_reply(&reply, &mut self.output);
                }
            }
            next = if self.has_room() {
                self.mailbox.messages.try_recv().ok()
            } else {
                None
            };
        }
    }

    /// Runs commands in order. Returns false if the connection has to end.
    fn run_commands(&mut self, commands: Vec<ConnectionCommand>) -> bool {
        commands
            .into_iter()
            .all(|command| self.run_command(command))
    }

    /// Runs a command. Returns false if the connection has to end.
    fn run_command(&mut self, command: ConnectionCommand) -> bool {
        match command {
            ConnectionCommand::FreeUnread(unread) => self.unread = Some(unread),
            ConnectionCommand::ReturnDeferred => {
                self.session.client.return_deferred(&mut self.output)
            }
            ConnectionCommand::Abandon => {
                info!("closing the connection: the follower that forwards it is not responding");
                return false;
            }
            ConnectionCommand::Close(reason) => {
                self.session
                    .shut_down(ReplyCode::ConnectionForced, &reason, &mut self.output);
            }
            ConnectionCommand::CloseForMemory(reason) => {
                self.session
                    .shut_down(ReplyCode::ResourceError, &reason, &mut self.output);
                // Other connections are waiting for this memory, and the client may never finish
                // its frame.
                self.socket.finish_within(CLOSE_TIMEOUT);
            }
            ConnectionCommand::ApplyQuota => {
                self.accounting.quota = self.server.quotas.get(self.facts.vhost());
                self.apply_alarms();
            }
            ConnectionCommand::DeletedOwners(ended) => {
                self.session
                    .close_if_deleted(&ended.users, &ended.vhosts, &mut self.output)
            }
            ConnectionCommand::Describe(reply) => {
                self.count_exchanges();
                // The requester may have stopped waiting.
                let _ = reply.send(self.statistics());
            }
        }
        true
    }

    /// Returns the bytes to charge as incomplete input: partly received messages, unacknowledged
    /// deliveries and open transactions. Input that a paused session hasn't processed is charged
    /// separately.
    fn input_bytes(&self) -> u64 {
        let partial = if self.held {
            0
        } else {
            self.partial.len() as u64
        };
        self.session.client.input_bytes() + partial + self.unacked.bytes()
    }

    /// Releases the connection's resources. The task does not wait for the answer to its last
    /// request.
    async fn end(mut self) {
        self.count_exchanges();
        let client_closes = self.session.client.phase() == Phase::Left;
        self.session.disconnect(&mut self.output);
        self.trace();
        self.send_shard_inputs().await;
        if let Some(request) = self.output.request.take() {
            drop(self.server.metadata.request(request));
        }
        self.count();
        // Release memory first, because a client that isn't reading can delay closing the socket.
        drop((self.output, self.paged, self.mailbox));
        if let Some(memory) = &mut self.accounting.memory {
            memory.unsent.set(0);
            memory.deferred.set(0);
        }
        self.socket.close(client_closes).await;
    }
}

/// Feeds bytes to a session and returns how many it consumed.
fn receive(
    server: &AmqpServer,
    accounting: &mut ConnectionAccounting,
    session: &mut Session<Amqp091>,
    bytes: &[u8],
    output: &mut SessionOutput,
) -> usize {
    let topology = server.topology.load();
    let connections = &*server.connections;
    let mut context = SessionContext {
        now: server.now(),
        topology: &topology,
        random: &mut random,
        accepts_replies: &|address| connections.accepts_replies(address),
        connection_counter: accounting,
    };
    session.receive(&mut context, bytes, output)
}

/// Returns the error for a request after the metadata task has stopped.
fn stopped() -> Exception {
    Exception::connection(ReplyCode::ConnectionForced, "the node is stopping")
}
