//! A leader with real sessions and shards, on a log in memory whose last entries are not committed.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use bytes::Bytes;
use warren_amqp::ReplyCode;
use warren_amqp091::Amqp091;
use warren_model::{ConnectionId, Instant, Location, Message, ShardId};
use warren_queue::{BodyReader, Shard, ShardInput, ShardOutput};
use warren_session::{
    AuthenticatedUser, Client, LoginResult, MetadataAnswer, MetadataRequest, Session,
    SessionContext, SessionOptions, SessionOutput,
};
use warren_storage::Random;
use warren_topology::limits::TopologyLimits;
use warren_topology::{Identity, Topology};

/// Entries with the index of their shard, each in a segment of its own.
#[derive(Default)]
struct Log(Vec<(usize, Bytes)>);

/// The inputs that are on their way from the sessions to each shard.
type Inputs = Vec<Vec<ShardInput>>;

/// A client's connection.
struct Link {
    session: Session<Amqp091>,
    output: SessionOutput,
    unread: Vec<u8>,
}

pub(super) struct Broker {
    topology: Topology,
    shards: Vec<Shard>,
    log: Log,
    committed: usize,
    /// A snapshot of each shard, and the number of entries that they cover.
    snapshot: Option<(Vec<Vec<u8>>, usize)>,
    links: BTreeMap<ConnectionId, Link>,
    connections: u64,
    inputs: Inputs,
    random: Random,
    now: u64,
}

impl Broker {
    pub(super) fn new(seed: u64, now: u64, shards: u16) -> Self {
        Self {
            topology: Topology::new(
                NonZeroU16::new(shards).expect("at least one shard"),
                TopologyLimits::default(),
            ),
            shards: (0..shards).map(|_| Shard::new()).collect(),
            log: Log::default(),
            committed: 0,
            snapshot: None,
            links: BTreeMap::new(),
            connections: 0,
            inputs: (0..shards).map(|_| Vec::new()).collect(),
            random: Random(seed),
            now,
        }
    }

    pub(super) fn connect(&mut self) -> ConnectionId {
        self.connections += 1;
        let id = ConnectionId(self.connections);
        let link = Link {
            session: Amqp091::session(Client::new(
                id,
                Instant(self.now),
                SessionOptions::default(),
            )),
            output: SessionOutput::default(),
            unread: Vec::new(),
        };
        self.links.insert(id, link);
        id
    }

    pub(super) fn is_connected(&self, id: ConnectionId) -> bool {
        self.links.contains_key(&id)
    }

    /// Closes the socket of a connection.
    pub(super) fn disconnect(&mut self, id: ConnectionId) {
        if let Some(mut link) = self.links.remove(&id) {
            link.session.disconnect(&mut link.output);
            take_inputs(&mut link.output, &mut self.inputs);
        }
    }

    /// Sends `connection.close` to all clients, as a leader does before it stops.
    pub(super) fn close_connections(&mut self) {
        for link in self.links.values_mut() {
            link.session
                .shut_down(ReplyCode::ConnectionForced, "shutdown", &mut link.output);
            take_inputs(&mut link.output, &mut self.inputs);
        }
    }

    /// Passes bytes to a session, which reads them unless it waits.
    pub(super) fn receive(&mut self, id: ConnectionId, bytes: &[u8]) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.unread.extend_from_slice(bytes);
        let mut context = SessionContext {
            now: Instant(self.now),
            topology: &self.topology,
            random: &mut || self.random.next_u64().into(),
            accepts_replies: &|_| false,
            connection_counter: &mut (),
        };
        let output = &mut link.output;
        let read = link.session.receive(&mut context, &link.unread, output);
        link.unread.drain(..read);
        take_inputs(output, &mut self.inputs);
        if output.login.take().is_some() {
            let user = AuthenticatedUser {
                identity: Identity::Node("worker".into()),
                expires: None,
            };
            link.session
                .handle_login_result(LoginResult::Accepted(user), &self.topology, output);
        }
        if let Some(MetadataRequest::Topology(request)) = output.request.take() {
            let prepared = self.topology.prepare(&request).expect("a valid request");
            for change in &prepared.changes {
                self.topology.apply(change);
            }
            create_queues(&self.topology, &mut self.inputs);
            let answer = MetadataAnswer::Outcome(prepared.outcome);
            link.session.handle_metadata_answer(Ok(answer), output);
            take_inputs(output, &mut self.inputs);
        }
    }

    /// Takes up to `len` bytes of a session's output.
    pub(super) fn send(&mut self, id: ConnectionId, len: usize) -> Vec<u8> {
        let Some(Link {
            session, output, ..
        }) = self.links.get_mut(&id)
        else {
            return Vec::new();
        };
        let len = len.min(output.frames.len());
        let bytes = output.frames.drain(..len).collect();
        if output.frames.is_empty() {
            session.client.handle_flush(output);
            take_inputs(output, &mut self.inputs);
        }
        bytes
    }

    /// Passes the waiting inputs to their shards.
    pub(super) fn run_shards(&mut self) {
        for index in 0..self.shards.len() {
            let mut out = ShardOutput::default();
            self.shards[index].tick(self.now, &mut self.log, &mut out);
            for input in self.inputs[index].drain(..) {
                self.shards[index].handle(input, &mut self.log, &mut out);
            }
            self.pass_events(index, out);
        }
    }

    /// Appends the next entry of a random shard to the log.
    pub(super) fn append(&mut self) {
        let index = self.random.below(self.shards.len());
        self.append_from(index);
    }

    fn append_from(&mut self, index: usize) {
        if let Some(entry) = self.shards[index].take_entry(self.now) {
            let entry = entry.seal();
            let at = Location {
                segment: self.log.0.len() as u32,
                offset: 0,
                len: entry.len() as u32,
            };
            self.log.0.push((index, entry.place(at).concat().into()));
        }
    }

    /// Commits the next entry.
    pub(super) fn commit(&mut self) {
        if let Some(&(index, _)) = self.log.0.get(self.committed) {
            let at = self.log.location(self.committed);
            self.committed += 1;
            let mut out = ShardOutput::default();
            self.shards[index].committed(at, &mut self.log, &mut out);
            self.pass_events(index, out);
        }
    }

    /// Commits all commands of the shards.
    pub(super) fn commit_all(&mut self) {
        loop {
            (0..self.shards.len()).for_each(|index| self.append_from(index));
            if self.committed == self.log.0.len() {
                return;
            }
            self.commit();
        }
    }

    fn pass_events(&mut self, index: usize, mut out: ShardOutput) {
        let shard = ShardId(index as u16 + 1);
        for (id, events) in out.take_events() {
            let Some(Link {
                session, output, ..
            }) = self.links.get_mut(&id)
            else {
                continue;
            };
            for event in events {
                session.handle_shard_event(shard, event, output);
            }
            session.send_confirms(output);
            take_inputs(output, &mut self.inputs);
        }
    }

    pub(super) fn tick(&mut self, now: u64) {
        self.now = now;
        for link in self.links.values_mut() {
            link.session.tick(Instant(now), &mut link.output);
            take_inputs(&mut link.output, &mut self.inputs);
        }
        self.links
            .retain(|_, link| !link.session.client.is_closed() || !link.output.frames.is_empty());
    }

    /// Tells the shards that no client can reach them for the next `millis` milliseconds.
    pub(super) fn stall(&mut self, millis: u64) {
        for shard in &mut self.shards {
            shard.postpone_client_timeouts(millis);
        }
    }

    pub(super) fn take_snapshot(&mut self) {
        let snapshots = self
            .shards
            .iter_mut()
            .map(|shard| shard.snapshot().encode());
        self.snapshot = Some((snapshots.collect(), self.committed));
    }

    /// Replaces the leader. The next one has all committed entries, and any number of the others.
    pub(super) fn fail_over(&mut self) {
        let uncommitted = self.log.0.len() - self.committed;
        let kept = self.random.below(uncommitted + 1);
        self.start_with(self.committed + kept);
    }

    /// Replaces the leader by one that has only a part of the committed entries, as from a backup.
    pub(super) fn restore_backup(&mut self) {
        self.snapshot = None;
        let lost = self.random.below(self.committed.min(20) + 1);
        self.start_with(self.committed - lost);
    }

    fn start_with(&mut self, entries: usize) {
        self.links.clear();
        self.log.0.truncate(entries);
        self.committed = entries;
        let covered = self.snapshot.as_ref().map_or(0, |(_, covered)| *covered);
        for (index, shard) in self.shards.iter_mut().enumerate() {
            *shard = match &self.snapshot {
                Some((bytes, _)) => Shard::restore(&bytes[index]).expect("a valid snapshot"),
                None => Shard::new(),
            };
        }
        for number in covered..entries {
            let (index, entry) = &self.log.0[number];
            self.shards[*index]
                .replay(self.log.location(number), entry)
                .expect("a valid entry");
        }
        self.shards.iter_mut().for_each(Shard::become_leader);
        self.inputs.iter_mut().for_each(Vec::clear);
        create_queues(&self.topology, &mut self.inputs);
        self.run_shards();
    }

    /// Returns the number of ready and unacknowledged messages.
    pub(super) fn messages(&self) -> u64 {
        self.shards
            .iter()
            .map(|shard| shard.totals().messages.total())
            .sum()
    }
}

/// Adds the inputs that create all queues. They have no effect on existing ones.
fn create_queues(topology: &Topology, inputs: &mut Inputs) {
    for queue in topology.queues() {
        inputs[usize::from(queue.shard.0) - 1].push(ShardInput::Create {
            queue: queue.id,
            settings: topology.settings(queue),
        });
    }
}

fn take_inputs(output: &mut SessionOutput, inputs: &mut Inputs) {
    while let Some((shard, more)) = output.next_shard_inputs() {
        inputs[usize::from(shard.0) - 1].extend(more);
    }
}

impl Log {
    fn location(&self, index: usize) -> Location {
        Location {
            segment: index as u32,
            offset: 0,
            len: self.0[index].1.len() as u32,
        }
    }
}

impl BodyReader for Log {
    fn read(&mut self, at: Location) -> Option<Message> {
        let start = at.offset as usize;
        let bytes = self.0[at.segment as usize]
            .1
            .slice(start..start + at.len as usize);
        Some(Message::from_log(&bytes, at).expect("the location of a publish"))
    }
}
