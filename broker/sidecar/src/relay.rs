//! The IO loop for one connection: moves bytes between the application's socket, the state machine
//! and the broker.

use std::future::pending;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};
use warren_amqp_client::Stream;
use warren_platform::random::random;
use warren_platform::socket::SocketEvent;
use warren_platform::socket::peer::{Peer, poll_peer};
use warren_platform::timer::Timer;
use warren_sidecar_protocol::{Connection, Output, PROTOCOL_HEADER, Settings, UsedMemory};

use crate::buffer::{Buffer, Full};
use crate::upstream::{Connected, Upstream};

/// Initial reconnect backoff. It doubles with each failed attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(50);

/// Maximum reconnect backoff.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Reconnect backoff after the broker has refused a connection.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// Socket read size. Kept small because a pod has little memory and many connections may have
/// unsent output.
const READ_BYTES: usize = 64 << 10;

/// Socket read size while the buffer is full, which is still enough for confirms.
const SMALL_READ_BYTES: usize = 4 << 10;

/// State that all relays share.
pub(crate) struct Shared {
    settings: Arc<Settings>,
    upstream: Upstream,
    buffer: Buffer,
    started: Instant,
}

impl Shared {
    /// `buffer_bytes` is the memory limit, applied separately to publishes and deliveries.
    pub(crate) fn new(settings: Settings, upstream: Upstream, buffer_bytes: usize) -> Self {
        Self {
            settings: Arc::new(settings),
            upstream,
            buffer: Buffer::new(buffer_bytes),
            started: Instant::now(),
        }
    }
}

/// Serves one application connection.
pub(crate) struct Relay {
    shared: Arc<Shared>,
    connection: Connection,
    output: Output,
    application: Option<Peer<Box<dyn Stream>>>,
    broker: Broker,
    replacement: Option<Replacement>,
    attempts: u32,
    is_stopping: watch::Receiver<bool>,
    timer: Timer,
    token: watch::Receiver<Arc<[u8]>>,
    share: UsedMemory,
    full: watch::Receiver<Full>,
    turn: Option<OwnedSemaphorePermit>,
}

/// The connection to the broker.
enum Broker {
    Disconnected,
    Connecting(BoxFuture<'static, Result<Connected, String>>),
    Connected(Peer<Box<dyn Stream>>),
}

/// A second broker connection, opened while the first is unresponsive.
enum Replacement {
    Connecting(BoxFuture<'static, Connected>),
    /// A broker has answered the protocol header.
    Answered(Connected),
}

/// The event that woke a relay.
enum WakeReason {
    Application(SocketEvent),
    Broker(SocketEvent),
    Connected(Result<Connected, String>),
    ReplacementAnswered(Connected),
    Token,
    /// The shared buffer filled up or has space again.
    Buffer,
    /// This relay may finish a message even though the buffer is full.
    Turn(OwnedSemaphorePermit),
    Deadline,
    Stopping,
}

impl Relay {
    pub(crate) async fn new(
        shared: Arc<Shared>,
        application: Box<dyn Stream>,
        is_stopping: watch::Receiver<bool>,
    ) -> Self {
        let version = shared.upstream.rabbitmq_version().await;
        let now = millis_since(shared.started);
        Self {
            connection: Connection::new(Arc::clone(&shared.settings), random(), now)
                .with_rabbitmq_version(version),
            output: Output::default(),
            application: Some(Peer::new(application)),
            broker: Broker::Disconnected,
            replacement: None,
            attempts: 0,
            is_stopping,
            timer: Timer::new(),
            token: shared.upstream.token_renewals(),
            share: UsedMemory::default(),
            full: {
                let mut full = shared.buffer.subscribe();
                full.mark_changed();
                full
            },
            turn: None,
            shared,
        }
    }

    pub(crate) async fn run(mut self) {
        while !self.connection.is_finished() || !self.is_flushed() {
            let wake = self.wait().await;
            self.wake(wake);
            self.resume();
            self.follow_up();
            let bytes = self.connection.used_memory(&self.output);
            if !self.shared.buffer.update(&mut self.share, bytes) {
                self.connection.refuse_declarations(&mut self.output);
            }
            if self.connection.end_turn(&self.output) {
                self.turn = None;
            }
        }
        self.turn = None;
        let none = UsedMemory::default();
        self.shared.buffer.update(&mut self.share, none);
        if let Some(application) = self.application {
            application.socket.close(true).await;
        }
    }

    /// Returns true if all output has been written to the application, or it has disconnected.
    fn is_flushed(&self) -> bool {
        self.application.is_none() || self.output.application.is_empty()
    }

    async fn wait(&mut self) -> WakeReason {
        let is_full = *self.full.borrow() != Full::default() && self.turn.is_none();
        let most = if is_full {
            SMALL_READ_BYTES
        } else {
            READ_BYTES
        };
        let application_reads = self
            .connection
            .reads_application(&self.output)
            .then_some(most);
        let broker_reads = self.connection.reads_broker(&self.output).then_some(most);
        let needs_turn = self.connection.needs_turn(&self.output);
        let deadline = self
            .connection
            .next_deadline()
            .map(|at| self.shared.started + Duration::from_millis(at));
        let Self {
            application,
            broker,
            replacement,
            output,
            is_stopping,
            token,
            full,
            timer,
            shared,
            ..
        } = self;
        let other = async {
            tokio::select! {
                event = poll_peer(application.as_mut(), output.application.first(), application_reads) => WakeReason::Application(event),
                wake = wait_for_broker(broker, output.broker.first(), broker_reads) => wake,
                wake = wait_for_replacement(replacement.as_mut()) => wake,
                Ok(()) = token.changed() => WakeReason::Token,
                turn = shared.buffer.turn(), if needs_turn => WakeReason::Turn(turn),
                () = timer.wait_until(deadline) => WakeReason::Deadline,
                Ok(()) = is_stopping.changed() => WakeReason::Stopping,
            }
        };
        tokio::select! {
            // Check the buffer first, so that every relay stops reading as soon as it is full.
            biased;
            Ok(()) = full.changed() => WakeReason::Buffer,
            wake = other => wake,
        }
    }

    fn wake(&mut self, wake: WakeReason) {
        let now = millis_since(self.shared.started);
        match wake {
            WakeReason::Application(event) => self.application_event(event, now),
            WakeReason::Broker(event) => self.broker_event(event, now),
            WakeReason::Connected(Ok(connected)) => self.use_connection(connected),
            WakeReason::Connected(Err(reason)) => {
                // Log only once per outage.
                if self.attempts == 1 {
                    warn!(reason, "the broker is unreachable; retrying");
                }
                self.connection.connect_failed(&reason, now);
                self.broker = Broker::Disconnected;
            }
            WakeReason::ReplacementAnswered(connected) => {
                self.connection.replacement_answered(now);
                self.replacement = Some(Replacement::Answered(connected));
            }
            WakeReason::Token => {
                let token = self.token.borrow_and_update();
                self.connection.renew_token(&token, &mut self.output);
            }
            WakeReason::Buffer => {
                let full = *self.full.borrow_and_update();
                self.connection
                    .set_buffer_full(full.publishes, &mut self.output);
                self.connection.set_deliveries_full(full.deliveries);
            }
            WakeReason::Turn(turn) => {
                self.turn = Some(turn);
                self.connection.begin_turn(now);
            }
            WakeReason::Deadline => {
                self.connection.discount_stall(now);
                self.connection.tick(now, &mut self.output);
            }
            WakeReason::Stopping => {
                self.is_stopping.mark_unchanged();
                self.connection.stop();
                if let publishes @ 1.. = self.connection.entrusted_publishes() {
                    warn!(
                        publishes,
                        "waiting for the broker to accept publishes; they will be lost if the pod's grace period ends first"
                    );
                }
            }
        }
    }

    fn application_event(&mut self, event: SocketEvent, now: u64) {
        let Some(application) = &mut self.application else {
            return;
        };
        match event {
            SocketEvent::Wrote(len) => {
                application.socket.mark_written();
                self.output.application.remove(len);
            }
            SocketEvent::Read(len) => {
                let connection = &mut self.connection;
                let output = &mut self.output;
                application.consume(len, |bytes| connection.read_application(bytes, now, output));
                application.is_held = !connection.reads_application(output);
            }
            SocketEvent::Lost(error) => {
                debug!(%error, "the application closed its socket");
                self.application = None;
                self.output.application.clear();
                self.connection.application_left(&mut self.output);
            }
        }
    }

    fn broker_event(&mut self, event: SocketEvent, now: u64) {
        let Broker::Connected(broker) = &mut self.broker else {
            return;
        };
        match event {
            SocketEvent::Wrote(len) => {
                broker.socket.mark_written();
                self.output.broker.remove(len);
            }
            SocketEvent::Read(len) => {
                let connection = &mut self.connection;
                let output = &mut self.output;
                broker.consume(len, |bytes| connection.read_broker(bytes, now, output));
            }
            SocketEvent::Lost(error) => {
                let reason = match error.kind() {
                    ErrorKind::UnexpectedEof => "the broker closed its socket".into(),
                    _ => error.to_string(),
                };
                self.output.close_broker.get_or_insert(reason);
            }
        }
    }

    /// Processes application data that was left over when the state machine paused reading.
    fn resume(&mut self) {
        if let Some(application) = &mut self.application
            && application.is_held
            && self.connection.reads_application(&self.output)
        {
            let now = millis_since(self.shared.started);
            let connection = &mut self.connection;
            let output = &mut self.output;
            let bytes = std::mem::take(&mut application.partial);
            let consumed = connection.read_application(&bytes, now, output);
            application.partial = bytes[consumed..].to_vec();
            application.is_held = !connection.reads_application(output);
        }
    }

    /// Acts on the state machine's output: logs its warnings, and opens or closes broker
    /// connections as needed.
    fn follow_up(&mut self) {
        for notice in self.output.notices.drain(..) {
            warn!("{notice}");
        }
        if self.connection.has_application_left() {
            self.application = None;
        }
        if self.application.is_none() {
            // Discard output that nobody will read, or backpressure would hold up the confirms for
            // the last publishes.
            self.output.application.clear();
        }
        if let Some(reason) = self.output.close_broker.take() {
            self.close_broker(&reason);
        }
        // Reset the backoff only after a full restore. Otherwise a broker that accepts and
        // immediately closes connections would be retried in a tight loop.
        if self.connection.is_restored() {
            self.attempts = 0;
        }
        if matches!(self.broker, Broker::Disconnected) && self.connection.needs_broker() {
            if let Some(Replacement::Answered(connected)) = self.replacement.take() {
                self.use_connection(connected);
            } else {
                self.broker = Broker::Connecting(self.connect());
            }
        }
        if !self.connection.needs_replacement() {
            self.replacement = None;
        } else if self.replacement.is_none() {
            warn!(
                "the broker is unresponsive; waiting for it to recover or for another node to take over"
            );
            let connecting = connect_replacement(Arc::clone(&self.shared));
            self.replacement = Some(Replacement::Connecting(Box::pin(connecting)));
        }
    }

    fn use_connection(&mut self, connected: Connected) {
        let now = millis_since(self.shared.started);
        self.connection
            .broker_connected(&connected.token, now, &mut self.output);
        // `Upstream::connect` has already sent the protocol header.
        self.output.broker.remove(PROTOCOL_HEADER.len());
        self.broker = Broker::Connected(Peer::new(connected.stream));
    }

    fn close_broker(&mut self, reason: &str) {
        if let Broker::Connected(mut broker) =
            std::mem::replace(&mut self.broker, Broker::Disconnected)
        {
            // Make a best-effort attempt to send a pending `connection.close-ok`.
            broker.socket.write_now(self.output.broker.first());
        }
        let now = millis_since(self.shared.started);
        self.connection.broker_lost(now, &mut self.output);
        if self.connection.needs_broker() && self.attempts <= 1 {
            info!(reason, "lost the connection to the broker; reconnecting");
            if self.attempts == 0 && self.connection.has_temporary_queues() {
                warn!("messages in the application's temporary queues may have been lost");
            }
        }
    }

    /// Connects to the broker with exponential backoff.
    fn connect(&mut self) -> BoxFuture<'static, Result<Connected, String>> {
        let pause = if self.connection.is_refused() {
            REFUSED_PAUSE
        } else {
            pause_before(self.attempts, random())
        };
        self.attempts = self.attempts.saturating_add(1);
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            sleep(pause).await;
            shared.upstream.connect().await
        })
    }
}

async fn wait_for_broker(broker: &mut Broker, output: &[u8], reads: Option<usize>) -> WakeReason {
    match broker {
        Broker::Disconnected => pending().await,
        Broker::Connecting(connecting) => WakeReason::Connected(connecting.await),
        Broker::Connected(peer) => WakeReason::Broker(poll_peer(Some(peer), output, reads).await),
    }
}

async fn wait_for_replacement(replacement: Option<&mut Replacement>) -> WakeReason {
    match replacement {
        Some(Replacement::Connecting(connecting)) => {
            WakeReason::ReplacementAnswered(connecting.await)
        }
        Some(Replacement::Answered(_)) | None => pending().await,
    }
}

/// Keeps connecting until a broker answers.
async fn connect_replacement(shared: Arc<Shared>) -> Connected {
    let mut attempts = 0;
    loop {
        if let Ok(connected) = shared.upstream.connect().await {
            return connected;
        }
        attempts += 1;
        sleep(pause_before(attempts, random())).await;
    }
}

/// Returns the backoff before a connection attempt. Half of it is jitter, so that sidecars don't
/// all reconnect at once.
fn pause_before(attempts: u32, random: u128) -> Duration {
    if attempts == 0 {
        return Duration::ZERO;
    }
    let pause = (FIRST_PAUSE * 2_u32.saturating_pow(attempts - 1)).min(LONGEST_PAUSE);
    // The cast is lossless because the remainder is below 1,000.
    pause / 2 + pause * (random % 1_000) as u32 / 2_000
}

fn millis_since(started: Instant) -> u64 {
    u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX)
}
