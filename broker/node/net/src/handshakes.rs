//! Limits connections before login: their number, the bytes that each may send, and the time that
//! each may take.
//!
//! When all [`HANDSHAKES`] slots are taken, a new connection evicts the oldest one from the source
//! that has the most. Connections younger than [`HANDSHAKE_TURN`] are protected; if all are, new
//! ones wait to be accepted.
//!
//! If memory is short, the node closes the newest connections of the sources with the most. Closing
//! the oldest would abort the logins that wait for a password hash, and in a reconnect storm none
//! might ever finish.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep, timeout_at};
use tracing::warn;
use warren_budget::{Candidate, select_victims};
use warren_model::ConnectionId;
use warren_resources::throttling::source_network;
use warren_telemetry::metrics::Metrics;

use crate::client::ClientSocket;
use crate::limits::{
    HANDSHAKE_BYTES, HANDSHAKE_BYTES_PER_SECOND, HANDSHAKE_FRAME_MEMORY, HANDSHAKE_GRACE,
    HANDSHAKE_MEMORY_MIN, HANDSHAKE_TURN, HANDSHAKES,
};

/// Minimum time between two warnings about memory.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The connections of all ports that have not opened a virtual host.
#[derive(Debug, Default)]
pub struct Handshakes {
    /// Ordered by age.
    connections: Mutex<BTreeMap<ConnectionId, Arc<Handshake>>>,
    /// Notified when a connection has logged in or closed.
    ended: Notify,
    last_warning: Mutex<Option<Instant>>,
}

/// The client of a new connection.
#[derive(Debug, Clone, Copy)]
pub struct Peer {
    /// The client's IP address. Its network is the source that the connection counts against for eviction.
    pub address: IpAddr,
    /// Memory that the client can tie up in TLS buffers, including those of the link to a
    /// forwarding follower.
    pub tls_bytes: u64,
}

/// The state of one handshake, shared by its [`Handshakes`] entry and its stream.
#[derive(Debug)]
pub struct Handshake {
    /// The [network](source_network) of the client.
    source: IpAddr,
    /// Memory that the client can tie up before login.
    bytes: u64,
    began: Instant,
    state: AtomicU8,
    /// The connection's task. It may wait for the stream or for the result of the login.
    task: AtomicWaker,
}

/// Handshake state: the client hasn't logged in yet.
const UNDER_WAY: u8 = 0;
/// Handshake state: finished, so the pre-login limits no longer apply.
const OVER: u8 = 1;
/// Handshake state: evicted to free a slot or memory for other connections.
const SHED: u8 = 2;

impl Handshakes {
    /// Registers a connection. Waits until a slot is free or the oldest connection may be replaced.
    pub async fn begin(
        &self,
        connection: ConnectionId,
        peer: Peer,
        metrics: &Metrics,
    ) -> Arc<Handshake> {
        loop {
            match self.try_begin(connection, peer, metrics) {
                Ok(handshake) => return handshake,
                // Retry when a slot is freed or the oldest connection becomes evictable.
                Err(turn_ends) => {
                    let _ = timeout_at(turn_ends, self.ended.notified()).await;
                }
            }
        }
    }

    /// Registers a connection, or returns the time at which the oldest one may be replaced.
    fn try_begin(
        &self,
        connection: ConnectionId,
        peer: Peer,
        metrics: &Metrics,
    ) -> Result<Arc<Handshake>, Instant> {
        let handshake = Arc::new(Handshake::new(peer));
        let mut connections = self.connections();
        if connections.len() >= HANDSHAKES
            && let Some(oldest) = connections.first_entry()
        {
            let turn_ends = oldest.get().began + HANDSHAKE_TURN;
            if turn_ends > handshake.began {
                return Err(turn_ends);
            }
            let replaceable = connections
                .iter()
                .filter(|(_, other)| other.began + HANDSHAKE_TURN <= handshake.began)
                .map(|(id, other)| other.candidate(*id, 1));
            for victim in select_victims(replaceable, 1) {
                shed(&mut connections, victim.item);
                metrics.accepting.shed.inc();
            }
        }
        connections.insert(connection, Arc::clone(&handshake));
        Ok(handshake)
    }

    /// Evicts pre-login connections until the rest can tie up at most `room` bytes, or
    /// [`HANDSHAKE_MEMORY_MIN`] if that is more.
    pub fn limit_memory(&self, room: u64, metrics: &Metrics) {
        let limit = room.max(HANDSHAKE_MEMORY_MIN);
        let mut connections = self.connections();
        let bytes: u64 = connections.values().map(|handshake| handshake.bytes).sum();
        if bytes <= limit {
            return;
        }
        let newest_first = connections
            .iter()
            .rev()
            .map(|(id, handshake)| handshake.candidate(*id, handshake.bytes));
        for victim in select_victims(newest_first, bytes - limit) {
            shed(&mut connections, victim.item);
            metrics.accepting.shed_for_memory.inc();
            self.warn_of_memory(victim.group);
        }
    }

    fn warn_of_memory(&self, source: IpAddr) {
        let mut last = self.last_warning.lock();
        if last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            *last = Some(Instant::now());
            warn!(
                %source,
                "not enough memory for all clients that are logging in; closing the newest connections from the busiest \
                 source address"
            );
        }
    }

    /// Frees the slot of a connection that has logged in or closed.
    pub fn end(&self, connection: ConnectionId, handshake: &Handshake) {
        if self.connections().remove(&connection).is_some() {
            self.ended.notify_one();
        }
        handshake.set_state(OVER);
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<ConnectionId, Arc<Handshake>>> {
        self.connections.lock()
    }
}

fn shed(connections: &mut BTreeMap<ConnectionId, Arc<Handshake>>, victim: ConnectionId) {
    if let Some(handshake) = connections.remove(&victim) {
        handshake.set_state(SHED);
    }
}

impl Handshake {
    fn new(peer: Peer) -> Self {
        Self {
            source: source_network(peer.address),
            bytes: HANDSHAKE_FRAME_MEMORY + peer.tls_bytes,
            began: Instant::now(),
            state: AtomicU8::new(UNDER_WAY),
            task: AtomicWaker::new(),
        }
    }

    fn candidate(&self, id: ConnectionId, weight: u64) -> Candidate<IpAddr, ConnectionId> {
        Candidate {
            group: self.source,
            weight,
            item: id,
        }
    }

    fn set_state(&self, state: u8) {
        self.state.store(state, Ordering::Release);
        self.task.wake();
    }

    /// Ready once the connection has been evicted. A connection that is waiting for authentication
    /// isn't reading its stream, so it must poll this instead.
    pub fn poll_shed(&self, context: &Context<'_>) -> Poll<()> {
        self.task.register(context.waker());
        if self.state.load(Ordering::Acquire) == SHED {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

/// A client's socket. Until its client has logged in, it limits the bytes received and the time spent waiting.
#[derive(Debug)]
pub struct HandshakeStream<S = ClientSocket> {
    stream: S,
    /// `None` after the login.
    limits: Option<Box<HandshakeLimits>>,
}

/// A client's usage of the pre-login limits.
#[derive(Debug)]
struct HandshakeLimits {
    handshake: Arc<Handshake>,
    received: usize,
    /// The total time that the node has waited for the client, without the current wait.
    waited: Duration,
    waits_since: Option<Instant>,
    timer: Pin<Box<Sleep>>,
}

impl<S> HandshakeStream<S> {
    /// Wraps `stream` and enforces the pre-login limits until `handshake` is over.
    pub fn new(stream: S, handshake: Arc<Handshake>) -> Self {
        let timer = Box::pin(sleep(HANDSHAKE_GRACE));
        let limits = HandshakeLimits {
            handshake,
            received: 0,
            waited: Duration::ZERO,
            waits_since: None,
            timer,
        };
        Self {
            stream,
            limits: Some(Box::new(limits)),
        }
    }

    pub(super) fn get_ref(&self) -> &S {
        &self.stream
    }
}

impl HandshakeLimits {
    /// Reads at most the client's remaining bytes. Fails if the client has sent too much or too
    /// slowly.
    fn poll_read(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining().min(HANDSHAKE_BYTES - self.received);
        if room == 0 && buffer.remaining() > 0 {
            let text = format!("the client has sent {HANDSHAKE_BYTES} bytes without logging in");
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::QuotaExceeded, text)));
        }
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(room));
        let result = Pin::new(stream).poll_read(context, &mut part);
        let len = part.filled().len();
        buffer.advance(len);
        self.received += len;
        if result.is_pending() && self.poll_waiting_time(context).is_ready() {
            let text = "timeout: the client is sending too slowly and has not logged in";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, text)));
        }
        if result.is_ready() {
            self.waited += self
                .waits_since
                .take()
                .map(|since| since.elapsed())
                .unwrap_or_default();
        }
        result
    }

    /// Ready when the client has used up its waiting time, which grows with each received byte.
    fn poll_waiting_time(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let received = u32::try_from(self.received).unwrap_or(u32::MAX);
        let allowed =
            HANDSHAKE_GRACE + Duration::from_secs(1) * received / HANDSHAKE_BYTES_PER_SECOND;
        let since = *self.waits_since.get_or_insert_with(Instant::now);
        let end = since + allowed.saturating_sub(self.waited);
        if self.timer.deadline() != end {
            self.timer.as_mut().reset(end);
        }
        self.timer.as_mut().poll(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HandshakeStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, limits } = &mut *self;
        let Some(watch) = limits else {
            return Pin::new(stream).poll_read(context, buffer);
        };
        watch.handshake.task.register(context.waker());
        match watch.handshake.state.load(Ordering::Acquire) {
            UNDER_WAY => watch.poll_read(stream, context, buffer),
            SHED => Poll::Ready(Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "too many connections before login; other clients need the slot or the memory",
            ))),
            _ => {
                *limits = None;
                Pin::new(stream).poll_read(context, buffer)
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HandshakeStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::iter::repeat_n;
    use std::net::Ipv4Addr;
    use std::pin::pin;

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    use super::*;

    /// A client that can fill 64 KiB.
    const PEER: Peer = peer(1);

    const fn peer(host: u32) -> Peer {
        Peer {
            address: IpAddr::V4(Ipv4Addr::from_bits(host)),
            tls_bytes: 48 << 10,
        }
    }

    fn is_shed(handshake: &Handshake) -> bool {
        poll_fn(|context| handshake.poll_shed(context))
            .now_or_never()
            .is_some()
    }

    /// Returns a full set of handshakes with the ids from 0.
    async fn full() -> (Handshakes, Metrics, Vec<Arc<Handshake>>) {
        let handshakes = Handshakes::default();
        let metrics = Metrics::new().expect("metrics");
        let mut all = Vec::new();
        for id in 0..HANDSHAKES as u64 {
            all.push(handshakes.begin(ConnectionId(id), PEER, &metrics).await);
        }
        (handshakes, metrics, all)
    }

    #[tokio::test(start_paused = true)]
    async fn oldest_connection_before_login_is_replaced_without_reading_its_stream() {
        let (handshakes, metrics, all) = full().await;
        assert!(
            !all.iter().any(|handshake| is_shed(handshake)),
            "all of them have a slot"
        );
        handshakes.end(ConnectionId(0), &all[0]);
        let first = handshakes
            .begin(ConnectionId(1_000_000), PEER, &metrics)
            .await;
        let second = handshakes
            .begin(ConnectionId(1_000_001), PEER, &metrics)
            .await;
        assert!(!is_shed(&all[0]), "it has logged in");
        assert!(is_shed(&all[1]), "it is the oldest");
        assert!(
            ![&first, &second]
                .into_iter()
                .chain(&all[2..])
                .any(|handshake| is_shed(handshake))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_not_replaced_before_its_turn_ends() {
        let (handshakes, metrics, all) = full().await;
        let begin = Instant::now();
        handshakes
            .begin(ConnectionId(1_000_000), PEER, &metrics)
            .await;
        assert_eq!(
            begin.elapsed(),
            HANDSHAKE_TURN,
            "no connection is replaced before"
        );
        assert!(is_shed(&all[0]), "it is the oldest");
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_connection_gets_the_slot_of_the_first_login() {
        let (handshakes, metrics, all) = full().await;
        let begin = Instant::now();
        let mut next = pin!(handshakes.begin(ConnectionId(1_000_000), PEER, &metrics));
        assert!(
            next.as_mut().now_or_never().is_none(),
            "all slots are taken"
        );
        handshakes.end(ConnectionId(7), &all[7]);
        next.await;
        assert_eq!(
            begin.elapsed(),
            Duration::ZERO,
            "it does not wait any longer"
        );
        assert!(
            !all.iter().any(|handshake| is_shed(handshake)),
            "no connection is replaced"
        );
    }

    /// Accepts a connection from each of `peers`, and returns the indexes of those that stay open.
    async fn survivors(peers: impl Iterator<Item = Peer>, room: u64) -> Vec<usize> {
        let handshakes = Handshakes::default();
        let metrics = Metrics::new().expect("metrics");
        let mut all = Vec::new();
        for (id, peer) in (0..).zip(peers) {
            all.push(handshakes.begin(ConnectionId(id), peer, &metrics).await);
            handshakes.limit_memory(room, &metrics);
        }
        (0..all.len())
            .filter(|&index| !is_shed(&all[index]))
            .collect()
    }

    #[tokio::test]
    async fn first_logins_of_a_storm_keep_the_free_memory() {
        for (room, slots) in [(0, 128), (16 << 20, 256), (1 << 30, 500)] {
            let first: Vec<_> = (0..slots).collect();
            assert_eq!(survivors(repeat_n(PEER, 500), room).await, first);
            let pods = (1..=500).map(peer);
            assert_eq!(survivors(pods, room).await, first);
        }
    }

    #[tokio::test]
    async fn one_source_cannot_take_the_memory_for_the_logins_of_others() {
        let flood = repeat_n(PEER, 300);
        let peers = flood.clone().chain([peer(2)]).chain(flood);
        let open = survivors(peers, 0).await;
        assert_eq!((open.len(), open.last()), (128, Some(&300)));
    }

    #[tokio::test]
    async fn clients_without_tls_need_less_memory() {
        let plain = Peer {
            tls_bytes: 0,
            ..PEER
        };
        let open = survivors(repeat_n(plain, HANDSHAKES), 32 << 20).await;
        assert_eq!(open.len(), HANDSHAKES);
    }

    #[tokio::test]
    async fn connections_are_closed_when_the_free_memory_has_shrunk() {
        let (handshakes, metrics, all) = full().await;
        handshakes.limit_memory(16 << 20, &metrics);
        let (oldest, newest) = all.split_at(256);
        assert!(!oldest.iter().any(|handshake| is_shed(handshake)));
        assert!(newest.iter().all(|handshake| is_shed(handshake)));
    }

    /// Time after which the node drops a client that sends `piece` bytes before each pause of a
    /// second, `pieces` times.
    async fn time_until_dropped(piece: usize, pieces: u32) -> Duration {
        let (mut client, server) = tokio::io::duplex(HANDSHAKE_BYTES);
        let mut server = HandshakeStream::new(server, Arc::new(Handshake::new(PEER)));
        let begin = Instant::now();
        let sending = async {
            for _ in 0..pieces {
                client.write_all(&vec![0; piece]).await.expect("room");
                sleep(Duration::from_secs(1)).await;
            }
        };
        let mut received = Vec::new();
        let reading = timeout(Duration::from_secs(60), server.read_to_end(&mut received));
        let (_, dropped) = tokio::join!(sending, reading);
        let error = dropped.expect("dropped").expect_err("no login");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        begin.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_sends_too_much_before_its_login_is_dropped() {
        let (mut client, server) = tokio::io::duplex(HANDSHAKE_BYTES + 1);
        let mut server = HandshakeStream::new(server, Arc::new(Handshake::new(PEER)));
        let sent = vec![0; HANDSHAKE_BYTES + 1];
        client.write_all(&sent).await.expect("room");
        let mut received = vec![0; HANDSHAKE_BYTES];
        server.read_exact(&mut received).await.expect("allowed");
        let error = server.read_u8().await.expect_err("one byte too many");
        assert_eq!(error.kind(), io::ErrorKind::QuotaExceeded);
    }

    #[tokio::test(start_paused = true)]
    async fn all_pauses_of_a_client_count_towards_its_login_timeout() {
        assert_eq!(time_until_dropped(0, 0).await, HANDSHAKE_GRACE);
        let bytes = Duration::from_secs(96) / HANDSHAKE_BYTES_PER_SECOND;
        assert_eq!(time_until_dropped(32, 3).await, HANDSHAKE_GRACE + bytes);
    }

    #[tokio::test(start_paused = true)]
    async fn faster_sender_has_more_time_for_its_login() {
        let second = HANDSHAKE_BYTES_PER_SECOND as usize;
        let expected = HANDSHAKE_GRACE + Duration::from_secs(3);
        assert_eq!(time_until_dropped(second, 3).await, expected);
    }
}
