//! Drives a [`Transfer`] over the source and destination sockets.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;
use warren_amqp::Frame;
use warren_amqp_client::{ClientError, Stream};
use warren_platform::socket::SocketEvent;
use warren_platform::socket::peer::Peer;
use warren_platform::timer::Timer;
use warren_server::limits::INPUT_MEMORY_PAUSE;

use super::connect::{CloseGuard, Connected};
use super::status::Blockage;
use super::transfer::Transfer;
use crate::limits::{READ_BYTES, SHOVEL_BLOCKED_TIME};

/// Backoff after the destination nacks a message.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// How often a blocked shovel polls for memory. Kept slow because a thousand may be waiting.
const BLOCKED_PAUSE: Duration = Duration::from_millis(100);

/// How long a `queue-length` shovel idles before checking whether its source is empty.
const SOURCE_LENGTH_PAUSE: Duration = Duration::from_secs(1);

/// The connections of a running shovel.
pub(super) struct Link {
    pub(super) transfer: Transfer,
    source: Side,
    /// `None` while reconnecting.
    destination: Option<Side>,
    /// The current wait for memory or for the destination.
    wait: Option<Wait>,
    /// When to republish a nacked message.
    resume_at: Option<Instant>,
    /// When to next check the source queue's depth.
    source_length_at: Option<Instant>,
    /// Whether the link ever had to stop reading deliveries for lack of memory.
    pub(super) has_stalled: bool,
    timer: Timer,
}

/// A period in which the link has messages but makes no progress.
#[derive(Debug, Clone, Copy)]
struct Wait {
    /// Messages moved when the wait began.
    moved: u64,
    /// When the shovel starts to count as blocked.
    blocked_at: Instant,
    /// Whether the destination nacked during this wait. Without it, each retry would look like a slow destination.
    is_refused: bool,
}

/// Which connection failed, and why.
#[derive(Debug)]
pub(super) enum LinkError {
    Source(String),
    /// The source connection and its messages are unaffected.
    Destination(String),
}

/// The source or the destination connection.
struct Side {
    peer: Peer<Box<dyn Stream>>,
    /// Half the heartbeat interval, or `None` if heartbeats are off.
    heartbeat: Option<Duration>,
    next_beat: Instant,
    heard_at: Instant,
    name: &'static str,
    _guard: Option<CloseGuard>,
}

enum Event {
    Source(SocketEvent),
    Destination(SocketEvent),
    Timer,
}

impl Link {
    /// Creates a link with no destination yet; call [`Self::set_destination`] next.
    ///
    /// # Errors
    /// Fails if input already buffered from the source is invalid.
    pub(super) fn new(mut transfer: Transfer, source: Connected<'_>) -> Result<Self, ClientError> {
        Ok(Self {
            source: Side::new(source, "source", |bytes| transfer.read_source(bytes))?,
            transfer,
            destination: None,
            wait: None,
            resume_at: None,
            source_length_at: None,
            has_stalled: false,
            timer: Timer::new(),
        })
    }

    /// Attaches a new destination connection.
    ///
    /// # Errors
    /// Fails if input already buffered from it is invalid.
    pub(super) fn set_destination(&mut self, to: Connected<'_>) -> Result<(), ClientError> {
        let transfer = &mut self.transfer;
        transfer.connect_destination(to.client.frame_max());
        let side = Side::new(to, "destination", |bytes| transfer.read_destination(bytes))?;
        self.destination = Some(side);
        Ok(())
    }

    /// Returns why the shovel is blocked, if it is. Brief waits for memory or the destination are normal and don't
    /// count.
    pub(super) fn blockage(&self) -> Option<Blockage> {
        if self.transfer.is_blocked() {
            return Some(Blockage::Alarm);
        }
        if self.transfer.is_paused() {
            return Some(Blockage::Refused);
        }
        let wait = self.wait?;
        if wait.moved != self.transfer.moved() || Instant::now() < wait.blocked_at {
            return None;
        }
        if wait.is_refused {
            return Some(Blockage::Refused);
        }
        if self.transfer.pending() > 0 {
            return Some(Blockage::SlowDestination);
        }
        self.transfer.shortage().map(Blockage::Memory)
    }

    /// Begins or ends the wait that [`Self::blockage`] reports.
    fn update_wait(&mut self, now: Instant) {
        let moved = self.transfer.moved();
        if self.transfer.pending() == 0 && self.transfer.shortage().is_none() {
            self.wait = None;
        } else if self.wait.is_none_or(|wait| wait.moved != moved) {
            let blocked_at = now + SHOVEL_BLOCKED_TIME;
            self.wait = Some(Wait {
                moved,
                blocked_at,
                is_refused: false,
            });
        }
        if let Some(wait) = &mut self.wait {
            wait.is_refused |= self.transfer.is_paused();
        }
    }

    /// Returns when a waiting link should next retry for memory or report itself blocked.
    fn check_at(&self, now: Instant) -> Option<Instant> {
        let blocked_at = self.wait?.blocked_at;
        match (self.transfer.shortage(), now < blocked_at) {
            (Some(_), true) => Some(now + INPUT_MEMORY_PAUSE),
            (Some(_), false) => Some(now + BLOCKED_PAUSE),
            (None, true) => Some(blocked_at),
            (None, false) => None,
        }
    }

    /// Retries frames that were held back for lack of memory. Returns whether any were consumed.
    fn read_held_frames(&mut self) -> Result<bool, ClientError> {
        if self.transfer.shortage().is_none() {
            return Ok(false);
        }
        let held = &mut self.source.peer.partial;
        let consumed = self.transfer.read_source(held)?;
        held.drain(..consumed);
        Ok(consumed > 0)
    }

    /// Waits for and handles one event. Cancel safe.
    ///
    /// # Errors
    /// Fails if either connection ends.
    pub(super) async fn step(&mut self) -> Result<(), LinkError> {
        let invalid = |error: ClientError| LinkError::Source(format!("source: {error}"));
        self.handle_timers()?;
        if self.destination.is_some() {
            self.transfer.publish().map_err(invalid)?;
        }
        self.transfer.write_acks();
        self.transfer.release_memory();
        if self.read_held_frames().map_err(invalid)? {
            return Ok(());
        }
        let event = self.next_event().await;
        let transfer = &mut self.transfer;
        match (event, &mut self.destination) {
            (Event::Source(SocketEvent::Wrote(length)), _) => {
                let socket = &mut self.source.peer.socket;
                socket.remove_written(length, &mut transfer.to_source);
            }
            (Event::Source(event), _) => {
                let read = self.source.read(event, |bytes| transfer.read_source(bytes));
                read.map_err(LinkError::Source)?;
            }
            (Event::Destination(SocketEvent::Wrote(length)), Some(destination)) => {
                let socket = &mut destination.peer.socket;
                socket.remove_written(length, &mut transfer.to_destination);
            }
            (Event::Destination(event), Some(destination)) => {
                let read = destination.read(event, |bytes| transfer.read_destination(bytes));
                read.map_err(|reason| self.lose_destination(reason))?;
            }
            (Event::Destination(_) | Event::Timer, _) => {}
        }
        Ok(())
    }

    fn lose_destination(&mut self, reason: String) -> LinkError {
        self.destination = None;
        LinkError::Destination(reason)
    }

    /// Runs whatever is due: heartbeats, the source depth check, and the retry after a nack.
    fn handle_timers(&mut self) -> Result<(), LinkError> {
        let now = Instant::now();
        let transfer = &mut self.transfer;
        if self.resume_at.take_if(|at| *at <= now).is_some() {
            transfer.resume();
        } else if transfer.is_paused() {
            self.resume_at.get_or_insert(now + REFUSED_PAUSE);
        }
        if !transfer.needs_source_length() {
            self.source_length_at = None;
        } else if self.source_length_at.take_if(|at| *at <= now).is_some() {
            transfer.request_source_length();
        } else {
            self.source_length_at
                .get_or_insert(now + SOURCE_LENGTH_PAUSE);
        }
        if !transfer.source_is_closed {
            let beat = self.source.beat(now, &mut transfer.to_source);
            beat.map_err(LinkError::Source)?;
        }
        match &mut self.destination {
            Some(destination) if !transfer.destination_is_closed => {
                let beat = destination.beat(now, &mut transfer.to_destination);
                beat.map_err(|reason| self.lose_destination(reason))
            }
            _ => Ok(()),
        }
    }

    async fn next_event(&mut self) -> Event {
        let now = Instant::now();
        self.update_wait(now);
        let check_at = self.check_at(now);
        let transfer = &self.transfer;
        let reads_source = transfer.shortage().is_none() && transfer.has_space();
        if !reads_source {
            // We aren't reading the source's heartbeats either, so don't time it out.
            self.source.heard_at = now;
            self.has_stalled = true;
        }
        let mut source = if transfer.source_is_closed {
            None
        } else {
            Some(&mut self.source)
        };
        let mut destination = if transfer.destination_is_closed {
            None
        } else {
            self.destination.as_mut()
        };
        let beats = [&source, &destination].map(|side| side.as_ref()?.beat_at());
        let wake_at = beats
            .into_iter()
            .chain([self.resume_at, self.source_length_at, check_at])
            .flatten()
            .min();
        let sockets = poll_fn(|context| {
            if let Some(Side { peer, .. }) = &mut destination {
                let reads = Some((&*peer.partial, READ_BYTES));
                if let Poll::Ready(event) =
                    peer.socket.poll(&transfer.to_destination, reads, context)
                {
                    return Poll::Ready(Event::Destination(event));
                }
            }
            let Some(Side { peer, .. }) = &mut source else {
                return Poll::Pending;
            };
            let reads = reads_source.then_some((&*peer.partial, READ_BYTES));
            peer.socket
                .poll(&transfer.to_source, reads, context)
                .map(Event::Source)
        });
        tokio::select! {
            biased;
            event = sockets => event,
            () = self.timer.wait_until(wake_at) => Event::Timer,
        }
    }
}

impl Side {
    fn new(
        connected: Connected<'_>,
        name: &'static str,
        read: impl FnOnce(&[u8]) -> Result<usize, ClientError>,
    ) -> Result<Self, ClientError> {
        let heartbeat = connected.heartbeat();
        let (stream, received) = connected.client.into_stream();
        let mut peer = Peer::new(stream);
        let consumed = read(&received)?;
        peer.partial = received[consumed..].to_vec();
        Ok(Self {
            peer,
            heartbeat: (heartbeat > 0).then(|| Duration::from_secs(heartbeat.into()) / 2),
            next_beat: Instant::now(),
            heard_at: Instant::now(),
            name,
            _guard: connected.guard,
        })
    }

    /// Passes received bytes to `read`.
    fn read(
        &mut self,
        event: SocketEvent,
        read: impl FnOnce(&[u8]) -> Result<usize, ClientError>,
    ) -> Result<(), String> {
        let name = self.name;
        let length = match event {
            SocketEvent::Read(length) => length,
            SocketEvent::Wrote(_) => return Ok(()),
            SocketEvent::Lost(error) => {
                return Err(format!("lost the connection to the {name}: {error}"));
            }
        };
        self.heard_at = Instant::now();
        let mut result = Ok(());
        self.peer.consume(length, |bytes| {
            read(bytes).unwrap_or_else(|error| {
                result = Err(format!("{name}: {error}"));
                0
            })
        });
        result
    }

    fn beat_at(&self) -> Option<Instant> {
        self.heartbeat.map(|_| self.next_beat)
    }

    /// Sends a heartbeat if one is due and the output is idle, and checks that the peer is still alive.
    fn beat(&mut self, now: Instant, output: &mut Vec<u8>) -> Result<(), String> {
        let Some(half) = self.heartbeat else {
            return Ok(());
        };
        if now < self.next_beat {
            return Ok(());
        }
        self.next_beat = now + half;
        let name = self.name;
        // Allow two full heartbeat intervals of silence.
        let limit = half * 4;
        if now.saturating_duration_since(self.heard_at) > limit {
            return Err(format!("no heartbeat from the {name} for {limit:?}"));
        }
        if output.is_empty() {
            Frame::Heartbeat { channel: 0 }.encode(output);
        }
        Ok(())
    }
}
