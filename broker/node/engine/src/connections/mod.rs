//! Registry of open connections: routes events, commands and direct replies to them, and counts them for limits.

mod commands;
pub mod info;
pub mod output_memory;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;
use tracing::warn;
use warren_budget::{Budget, Charge, Class};
use warren_model::{ConnectionId, Exception, ShardId};
use warren_net::client_id::ClientId;
use warren_queue::Event;
use warren_replication::NodeId;
use warren_resources::throttling::rate_limiter::ByteRateLimiter;
use warren_session::{DirectReply, ReplyAddress};
use warren_topology::OpenConnections;

use crate::connections::info::ConnectionInfo;
use crate::connections::output_memory::OutputMemory;
use crate::limits::UNSENT_BYTES_MIN;

pub use commands::ConnectionCommand;
pub use commands::{CommandQueue, DeletedOwners, UnreadOutput};

/// A message for a connection's task, which receives it only once the client has read enough of its
/// earlier output.
#[derive(Debug)]
pub enum ConnectionMessage {
    /// Events of one shard, in order.
    Events {
        /// The shard that produced the events.
        shard: ShardId,
        /// Deliveries, confirms and answers for this connection, oldest first.
        events: Vec<Event>,
        /// The memory charge for the deliveries. Boxed because each connection preallocates 32
        /// messages.
        charge: Option<Box<Charge>>,
    },
    /// A direct reply from any connection.
    Reply(Box<DirectReply>, Option<Charge>),
}

/// The registry through which shards and connections reach open connections.
///
/// The channels are unbounded because their contents are bounded elsewhere: deliveries by prefetch
/// windows, confirms by the limit on unconfirmed publishes, answers by allowing one request at a
/// time (see `crate::limits`), and direct replies by the output budget.
#[derive(Debug, Default)]
pub struct Connections {
    live: RwLock<HashMap<ConnectionId, ConnectionEntry>>,
    /// The addresses at which connections consume direct replies. Few connections have any.
    reply_addresses: RwLock<HashMap<ConnectionId, Vec<ReplyAddress>>>,
    opened: Mutex<OpenCounts>,
    /// Limits the output that clients have not read.
    pub output_memory: OutputMemory,
    /// The per-user rate limit on incoming bytes.
    user_bytes_per_second: Option<u64>,
}

/// Connections and channels that have opened a virtual host, by user and virtual host.
#[derive(Debug, Default)]
struct OpenCounts {
    by_user: HashMap<Arc<str>, usize>,
    by_vhost: HashMap<Arc<str>, usize>,
    channels_by_user: HashMap<Arc<str>, usize>,
    /// The rate limiters of connected users, if the rate is limited.
    rates: HashMap<Arc<str>, Weak<ByteRateLimiter>>,
}

/// A connection that has opened a virtual host. It counts against the limits until this value is dropped.
#[derive(Debug)]
pub struct OpenConnection {
    connections: Arc<Connections>,
    user: Arc<str>,
    /// The virtual host against whose limit it counts.
    vhost: Option<Arc<str>>,
    channels: usize,
    /// The user's rate limiter for received bytes.
    pub rate: Option<Arc<ByteRateLimiter>>,
}

/// The sending halves of a connection's channels.
#[derive(Debug)]
struct ConnectionEntry {
    messages: UnboundedSender<ConnectionMessage>,
    commands: Arc<CommandQueue>,
    waiting: ReplyBudget,
    /// Set once a direct reply has been dropped, so that only the first drop is logged.
    has_lost_reply: AtomicBool,
    /// `None` for a task of the node itself.
    facts: Option<Arc<ConnectionInfo>>,
}

impl ConnectionEntry {
    fn charge_output(&self, bytes: u64) -> Option<Charge> {
        if bytes == 0 {
            return None;
        }
        let account = self.facts.as_ref()?.memory()?;
        Some(account.charge(Class::Output, bytes))
    }
}

/// The receiving halves of a connection's channels.
#[derive(Debug)]
pub struct ConnectionInbox {
    /// Shard events and direct replies, received only while there is room for more output.
    pub messages: UnboundedReceiver<ConnectionMessage>,
    /// Out-of-band commands, which must be handled even while the client isn't reading.
    pub commands: Arc<CommandQueue>,
    /// The size of the direct replies in `messages`. Call [`ReplyBudget::remove`] for each reply
    /// handled, or later replies are eventually dropped.
    pub waiting: ReplyBudget,
}

/// Size in bytes of the direct replies that a connection has not handled yet.
#[derive(Debug, Clone, Default)]
pub struct ReplyBudget(Arc<AtomicUsize>);

impl ReplyBudget {
    /// Counts a reply if the pending ones total less than `limit` bytes, so the last one may
    /// overshoot. Returns whether it was counted.
    fn add(&self, bytes: usize, limit: usize) -> bool {
        let has_room = self.0.load(Ordering::Relaxed) < limit;
        if has_room {
            self.0.fetch_add(bytes, Ordering::Relaxed);
        }
        has_room
    }

    /// Removes a reply that the connection has handled.
    pub fn remove(&self, reply: &DirectReply) {
        self.0.fetch_sub(reply_size(reply), Ordering::Relaxed);
    }
}

/// Returns whether a direct reply of `bytes` may be queued when `room` bytes of the output budget
/// are left. The last large reply may overshoot. The check matters because `CC` can name a thousand
/// connections, each of which encodes its own copy.
fn fits_output(bytes: usize, room: u64) -> bool {
    bytes <= UNSENT_BYTES_MIN || room > 0
}

/// Returns the approximate memory that a reply needs, in bytes.
fn reply_size(reply: &DirectReply) -> usize {
    size_of::<DirectReply>() + reply.message.size()
}

/// Returns the approximate memory of the messages in `events`, in bytes.
fn delivery_size(events: &[Event]) -> u64 {
    let messages = events.iter().filter_map(|event| match event {
        Event::Deliver(_, delivery) => Some(delivery.message.size()),
        Event::Got(got) => got.as_ref().map(|got| got.delivery.message.size()),
        _ => None,
    });
    messages
        .map(|bytes| (size_of::<Event>() + bytes) as u64)
        .sum()
}

impl Connections {
    /// Creates the registry. `user_bytes_per_second` limits the bytes that each user may send.
    pub fn new(budget: Arc<Budget>, user_bytes_per_second: Option<u64>) -> Self {
        Self {
            output_memory: OutputMemory(budget),
            user_bytes_per_second,
            ..Self::default()
        }
    }

    /// Returns whether the bytes that each user may send are limited.
    pub fn has_user_rate(&self) -> bool {
        self.user_bytes_per_second.is_some()
    }

    /// Registers a connection. `facts`: `None` for a task of the node itself.
    pub fn insert(
        &self,
        connection: ConnectionId,
        facts: Option<Arc<ConnectionInfo>>,
    ) -> ConnectionInbox {
        let (sender, messages) = unbounded_channel();
        let commands = Arc::<CommandQueue>::default();
        let waiting = ReplyBudget::default();
        let entry = ConnectionEntry {
            messages: sender,
            commands: Arc::clone(&commands),
            waiting: waiting.clone(),
            has_lost_reply: AtomicBool::new(false),
            facts,
        };
        self.live.write().insert(connection, entry);
        ConnectionInbox {
            messages,
            commands,
            waiting,
        }
    }

    pub(crate) fn contains(&self, connection: ConnectionId) -> bool {
        self.live.read().contains_key(&connection)
    }

    /// Unregisters a connection and its direct reply addresses. Events, commands and replies sent to
    /// it afterwards are dropped.
    pub fn remove(&self, connection: ConnectionId) {
        self.live.write().remove(&connection);
        if self.reply_addresses.read().contains_key(&connection) {
            self.reply_addresses.write().remove(&connection);
        }
    }

    /// Sends a shard's events to a connection. If the connection has closed, its detach command
    /// requeues the messages in these events.
    pub(crate) fn send_events(&self, shard: ShardId, connection: ConnectionId, events: Vec<Event>) {
        if let Some(entry) = self.live.read().get(&connection) {
            let charge = entry.charge_output(delivery_size(&events)).map(Box::new);
            let events = ConnectionMessage::Events {
                shard,
                events,
                charge,
            };
            let _ = entry.messages.send(events);
        }
    }

    /// Sends a command to a connection, if it still exists.
    pub fn command(&self, connection: ConnectionId, command: ConnectionCommand) {
        if let Some(entry) = self.live.read().get(&connection) {
            entry.commands.push(command);
        }
    }

    /// Returns a connection's pod or address, or `None` if it is closed or belongs to the node.
    pub fn client(&self, connection: ConnectionId) -> Option<ClientId> {
        let live = self.live.read();
        Some(live.get(&connection)?.facts.as_ref()?.client())
    }

    /// Returns the connections affected by draining a pod or address.
    pub fn of_client(&self, client: &ClientId) -> Vec<ConnectionId> {
        let live = self.live.read();
        let theirs = live.iter().filter(|(_, entry)| {
            let facts = entry.facts.as_ref();
            facts.is_some_and(|facts| facts.can_be_drained() && facts.is_from(client))
        });
        theirs.map(|(connection, _)| *connection).collect()
    }

    /// Returns the connections of all clients, in no order.
    pub fn all(&self) -> Vec<Arc<ConnectionInfo>> {
        let live = self.live.read();
        live.values()
            .filter_map(|entry| entry.facts.clone())
            .collect()
    }

    /// Returns the approximate memory of all connections, channels and consumers, without TLS buffers.
    /// Lists of these objects need a multiple of it.
    pub fn object_bytes(&self) -> u64 {
        let live = self.live.read();
        live.values()
            .filter_map(|entry| entry.facts.as_ref()?.opened.get())
            .map(|opened| {
                let charged = opened.memory.charged(Class::Connections);
                charged.saturating_sub(opened.tls_bytes)
            })
            .sum()
    }

    /// Drops forwarded connections whose follower isn't in `followers`.
    pub fn retain_forwarded(&self, followers: &[NodeId]) {
        let live = self.live.read();
        for entry in live.values() {
            let via = entry.facts.as_ref().and_then(|facts| facts.via);
            if via.is_some_and(|via| !followers.contains(&via)) {
                entry.commands.push(ConnectionCommand::Abandon);
            }
        }
    }

    /// Tells a virtual host's connections to reload its quota.
    pub(crate) fn notify_quota(&self, vhost: &str) {
        for entry in self.live.read().values() {
            if entry
                .facts
                .as_ref()
                .is_some_and(|facts| facts.vhost() == vhost)
            {
                entry.commands.push(ConnectionCommand::ApplyQuota);
            }
        }
    }

    /// Tells all client connections which users and virtual hosts were deleted.
    pub(crate) fn notify_deleted(&self, deleted: DeletedOwners) {
        if deleted.users.is_empty() && deleted.vhosts.is_empty() {
            return;
        }
        let deleted = Arc::new(deleted);
        let live = self.live.read();
        // Tasks of the node itself handle no commands.
        for entry in live.values().filter(|entry| entry.facts.is_some()) {
            entry
                .commands
                .push(ConnectionCommand::DeletedOwners(Arc::clone(&deleted)));
        }
    }

    /// Sends a direct reply. The reply is dropped if the connection has closed or has too many
    /// replies waiting. As in RabbitMQ, replies arrive at most once.
    pub fn send_reply(&self, reply: DirectReply) {
        let live = self.live.read();
        let Some(entry) = live.get(&reply.address.connection) else {
            return;
        };
        let bytes = reply_size(&reply);
        let room = self.output_memory.room();
        let limit = room.max(UNSENT_BYTES_MIN as u64);
        if fits_output(bytes, room) && entry.waiting.add(bytes, limit as usize) {
            let charge = entry.charge_output(bytes as u64);
            let reply = ConnectionMessage::Reply(Box::new(reply), charge);
            let _ = entry.messages.send(reply);
        } else if !entry.has_lost_reply.swap(true, Ordering::Relaxed) {
            warn!(
                connection = entry.facts.as_ref().map(|facts| facts.name()),
                "dropping direct replies for this connection: its unread output exceeds the memory budget; use a reply \
                 queue, or raise the memory limit"
            );
        }
    }

    /// Registers an address for direct replies, or removes it if `waits` is false.
    pub fn set_reply_address(&self, address: ReplyAddress, waits: bool) {
        let mut all = self.reply_addresses.write();
        let addresses = all.entry(address.connection).or_default();
        addresses.retain(|other| *other != address);
        if waits {
            addresses.push(address);
        }
    }

    /// Counts a new connection if `check` accepts the current counts, atomically with the check. If
    /// `vhost` is `None`, the connection counts only against its user.
    ///
    /// # Errors
    /// Returns the error from `check`.
    pub fn open(
        connections: &Arc<Self>,
        user: &str,
        vhost: Option<&str>,
        check: &mut dyn FnMut(OpenConnections) -> Result<(), Exception>,
    ) -> Result<OpenConnection, Exception> {
        let mut counts = connections.counts();
        check(OpenConnections {
            of_user: count_of(&counts.by_user, user),
            in_vhost: vhost.map_or(0, |name| count_of(&counts.by_vhost, name)),
        })?;
        let user = Arc::from(user);
        let vhost = vhost.map(Arc::from);
        *counts.by_user.entry(Arc::clone(&user)).or_default() += 1;
        if let Some(vhost) = &vhost {
            *counts.by_vhost.entry(Arc::clone(vhost)).or_default() += 1;
        }
        let rate = connections
            .user_bytes_per_second
            .map(|per_second| counts.rate(&user, per_second));
        Ok(OpenConnection {
            connections: Arc::clone(connections),
            user,
            vhost,
            channels: 0,
            rate,
        })
    }

    /// Returns the number of connections that count against the limit of a virtual host.
    pub fn count_in_vhost(&self, vhost: &str) -> usize {
        count_of(&self.counts().by_vhost, vhost)
    }

    fn counts(&self) -> MutexGuard<'_, OpenCounts> {
        self.opened.lock()
    }

    /// Returns whether a connection consumes direct replies at this address.
    pub fn accepts_replies(&self, address: &ReplyAddress) -> bool {
        let all = self.reply_addresses.read();
        all.get(&address.connection)
            .is_some_and(|addresses| addresses.contains(address))
    }
}

impl OpenConnection {
    /// Counts a new channel if `check` accepts the user's number of channels on all connections.
    /// `own`: the number of channels on this connection.
    ///
    /// # Errors
    /// The error of `check`.
    pub fn open_channel(
        &mut self,
        own: usize,
        check: &mut dyn FnMut(usize) -> Result<(), Exception>,
    ) -> Result<(), Exception> {
        let mut counts = self.connections.counts();
        let all = counts
            .channels_by_user
            .get(&self.user)
            .copied()
            .unwrap_or_default();
        check(all - self.channels + own)?;
        counts.set_channels(&self.user, self.channels, own + 1);
        drop(counts);
        self.channels = own + 1;
        Ok(())
    }

    /// Updates the number of channels after some have closed.
    pub fn keep_channels(&mut self, channels: usize) {
        if channels != self.channels {
            self.connections
                .counts()
                .set_channels(&self.user, self.channels, channels);
            self.channels = channels;
        }
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        let counts = &mut *self.connections.counts();
        decrease(&mut counts.by_user, &self.user, 1);
        if let Some(vhost) = &self.vhost {
            decrease(&mut counts.by_vhost, vhost, 1);
        }
        counts.set_channels(&self.user, self.channels, 0);
    }
}

impl OpenCounts {
    /// Returns the rate limiter that all connections of the user share.
    fn rate(&mut self, user: &Arc<str>, per_second: u64) -> Arc<ByteRateLimiter> {
        self.rates.retain(|_, rate| rate.strong_count() > 0);
        let shared = self.rates.get(user).and_then(Weak::upgrade);
        shared.unwrap_or_else(|| {
            let rate = Arc::new(ByteRateLimiter::new(per_second, Instant::now()));
            self.rates.insert(Arc::clone(user), Arc::downgrade(&rate));
            rate
        })
    }

    /// Updates the number of channels that one connection adds to its user's total.
    fn set_channels(&mut self, user: &Arc<str>, before: usize, now: usize) {
        *self.channels_by_user.entry(Arc::clone(user)).or_default() += now;
        decrease(&mut self.channels_by_user, user, before);
    }
}

/// Reduces a count, and removes it at 0.
fn decrease(counts: &mut HashMap<Arc<str>, usize>, name: &Arc<str>, by: usize) {
    if let Some(count) = counts.get_mut(name) {
        *count -= by;
        if *count == 0 {
            counts.remove(name);
        }
    }
}

fn count_of(counts: &HashMap<Arc<str>, usize>, name: &str) -> usize {
    counts.get(name).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unhandled_replies_are_bounded() {
        const REPLY_BYTES: usize = 1 << 20;
        let waiting = ReplyBudget::default();
        assert!(waiting.add(REPLY_BYTES - 1, REPLY_BYTES));
        assert!(waiting.add(1_000, REPLY_BYTES), "one byte was free");
        assert!(!waiting.add(1, REPLY_BYTES), "the budget is used up");
        waiting.0.fetch_sub(1_000, Ordering::Relaxed);
        assert!(waiting.add(1, REPLY_BYTES));
    }

    #[test]
    fn open_connections_count_for_their_user_and_vhost_until_they_close() {
        let connections = Arc::new(Connections::default());
        let open = |user, vhost| {
            Connections::open(&connections, user, Some(vhost), &mut |_| Ok(())).expect("no limit")
        };
        let mut first = open("alice", "a");
        let mut second = open("alice", "b");
        let third = open("bob", "b");
        let counts = |user, vhost| {
            let mut found = OpenConnections::default();
            let refusal = Connections::open(&connections, user, Some(vhost), &mut |open| {
                found = open;
                Err(refused())
            });
            assert!(refusal.is_err());
            (found.of_user, found.in_vhost)
        };
        assert_eq!(
            (
                counts("alice", "b"),
                counts("bob", "a"),
                counts("carol", "c")
            ),
            ((2, 2), (1, 1), (0, 0))
        );
        let channels = |user| connections.counts().channels_by_user.get(user).copied();
        (0..3).for_each(|own| first.open_channel(own, &mut |_| Ok(())).expect("no limit"));
        (0..2).for_each(|own| second.open_channel(own, &mut |_| Ok(())).expect("no limit"));
        first.keep_channels(1);
        assert_eq!((channels("alice"), channels("bob")), (Some(3), None));
        drop((first, third));
        assert_eq!(channels("alice"), Some(2));
        assert_eq!((counts("alice", "b"), counts("bob", "a")), ((1, 1), (0, 0)));
        drop(second);
        let OpenCounts {
            by_user,
            by_vhost,
            channels_by_user,
            rates: _,
        } = &*connections.counts();
        assert!(
            by_user.is_empty() && by_vhost.is_empty() && channels_by_user.is_empty(),
            "no count is left"
        );
    }

    const LIMIT: usize = 10;

    fn refused() -> Exception {
        Exception::connection(warren_amqp::ReplyCode::NotAllowed, "the limit is reached")
    }

    /// Accepts fewer than [`LIMIT`], after a short delay.
    fn below_limit(open: usize) -> Result<(), Exception> {
        std::thread::yield_now();
        if open < LIMIT { Ok(()) } else { Err(refused()) }
    }

    /// Runs `open` on several threads at once and returns the results.
    fn at_once<T: Send>(threads: usize, open: impl Fn() -> T + Sync) -> Vec<T> {
        let barrier = std::sync::Barrier::new(threads);
        let run = || {
            barrier.wait();
            open()
        };
        std::thread::scope(|scope| {
            let started: Vec<_> = (0..threads).map(|_| scope.spawn(run)).collect();
            started
                .into_iter()
                .map(|thread| thread.join().expect("no panic"))
                .collect()
        })
    }

    #[test]
    fn connection_limit_holds_for_connections_that_open_at_once() {
        let connections = Arc::new(Connections::default());
        let mut by_user = |open: OpenConnections| below_limit(open.of_user);
        let attempts = at_once(64, || {
            Connections::open(&connections, "bob", Some("/"), &mut by_user.clone())
        });
        assert_eq!(attempts.iter().flatten().count(), LIMIT);
        assert!(Connections::open(&connections, "bob", Some("/"), &mut by_user).is_err());
        drop(attempts);
        assert!(
            Connections::open(&connections, "bob", Some("/"), &mut by_user).is_ok(),
            "closed connections no longer count"
        );
    }

    #[test]
    fn channel_limit_holds_for_channels_that_open_at_once() {
        let connections = Arc::new(Connections::default());
        let attempts = at_once(32, || {
            let mut opened = Connections::open(&connections, "bob", Some("/"), &mut |_| Ok(()))
                .expect("no limit");
            let channels = (0..4)
                .take_while(|own| opened.open_channel(*own, &mut below_limit).is_ok())
                .count();
            (opened, channels)
        });
        assert_eq!(
            attempts.iter().map(|(_, channels)| channels).sum::<usize>(),
            LIMIT
        );
        let has_one = attempts.into_iter().find(|(_, channels)| *channels > 0);
        let (mut opened, channels) = has_one.expect("ten channels are open");
        let mut others = None;
        let closed = opened.open_channel(channels - 1, &mut |open| {
            others = Some(open);
            Ok(())
        });
        assert_eq!(
            (closed, others),
            (Ok(()), Some(channels - 1)),
            "a closed channel no longer counts"
        );
    }
}
