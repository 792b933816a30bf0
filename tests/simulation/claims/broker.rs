//! A leader with real sessions and one real shard, on a log in memory whose last entries are not committed.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use bytes::Bytes;
use warren_amqp::ReplyCode;
use warren_core::limits::TopologyLimits;
use warren_core::queue::{Shard, ShardInput, ShardOutput};
use warren_core::session::{
    AuthenticatedUser, MetadataAnswer, MetadataRequest, Session, SessionContext, SessionOutput,
};
use warren_core::topology::{Identity, Topology};
use warren_core::{BodyReader, ConnectionId, Instant, Location, Message, ShardId};
use warren_storage::Random;

const SHARD: ShardId = ShardId(1);

/// Entries, each in a segment of its own.
#[derive(Default)]
struct Log(Vec<Bytes>);

/// A client's connection.
struct Link {
    session: Session,
    output: SessionOutput,
    unread: Vec<u8>,
}

pub(super) struct Broker {
    topology: Topology,
    shard: Shard,
    log: Log,
    committed: usize,
    /// A snapshot, and the number of entries that it covers.
    snapshot: Option<(Vec<u8>, usize)>,
    links: BTreeMap<ConnectionId, Link>,
    connections: u64,
    /// Inputs on their way from the sessions to the shard.
    inputs: Vec<ShardInput>,
    random: Random,
    now: u64,
}

impl Broker {
    pub(super) fn new(seed: u64, now: u64) -> Self {
        Self {
            topology: Topology::new(NonZeroU16::MIN, TopologyLimits::default()),
            shard: Shard::new(),
            log: Log::default(),
            committed: 0,
            snapshot: None,
            links: BTreeMap::new(),
            connections: 0,
            inputs: Vec::new(),
            random: Random(seed),
            now,
        }
    }

    pub(super) fn connect(&mut self) -> ConnectionId {
        self.connections += 1;
        let id = ConnectionId(self.connections);
        let link = Link {
            session: Session::new(id, Instant(self.now)),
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
                .handle_login_result(Some(user), &self.topology, output);
        }
        if let Some(MetadataRequest::Topology(request)) = output.request.take() {
            let prepared = self.topology.prepare(&request).expect("a valid request");
            for change in &prepared.changes {
                self.topology.apply(change);
            }
            self.inputs.extend(creations(&self.topology));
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
            session.handle_flush(output);
            take_inputs(output, &mut self.inputs);
        }
        bytes
    }

    /// Passes the waiting inputs to the shard.
    pub(super) fn run_shard(&mut self) {
        let mut out = ShardOutput::default();
        self.shard.tick(self.now, &mut self.log, &mut out);
        for input in self.inputs.drain(..) {
            self.shard.handle(input, &mut self.log, &mut out);
        }
        self.pass_events(out);
    }

    /// Appends the next entry to the log.
    pub(super) fn append(&mut self) {
        if let Some(entry) = self.shard.take_entry(self.now) {
            let entry = entry.seal();
            let at = Location {
                segment: self.log.0.len() as u32,
                offset: 0,
                len: entry.len() as u32,
            };
            self.log.0.push(entry.place(at).concat().into());
        }
    }

    /// Commits the next entry.
    pub(super) fn commit(&mut self) {
        if self.committed < self.log.0.len() {
            let at = self.log.location(self.committed);
            self.committed += 1;
            let mut out = ShardOutput::default();
            self.shard.committed(at, &mut self.log, &mut out);
            self.pass_events(out);
        }
    }

    /// Commits all commands of the shard.
    pub(super) fn commit_all(&mut self) {
        self.append();
        while self.committed < self.log.0.len() {
            self.commit();
            self.append();
        }
    }

    fn pass_events(&mut self, mut out: ShardOutput) {
        for (id, events) in out.take_events() {
            let Some(Link {
                session, output, ..
            }) = self.links.get_mut(&id)
            else {
                continue;
            };
            for event in events {
                session.handle_shard_event(SHARD, event, output);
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
            .retain(|_, link| !link.session.is_closed() || !link.output.frames.is_empty());
    }

    /// Tells the shard that no client can reach it for the next `millis` milliseconds.
    pub(super) fn stall(&mut self, millis: u64) {
        self.shard.postpone_client_timeouts(millis);
    }

    pub(super) fn take_snapshot(&mut self) {
        self.snapshot = Some((self.shard.snapshot().encode(), self.committed));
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
        let covered;
        (self.shard, covered) = match &self.snapshot {
            Some((bytes, covered)) => (Shard::restore(bytes).expect("a valid snapshot"), *covered),
            None => (Shard::new(), 0),
        };
        for index in covered..entries {
            self.shard
                .replay(self.log.location(index), &self.log.0[index])
                .expect("a valid entry");
        }
        self.shard.become_leader();
        self.inputs = creations(&self.topology).collect();
        self.run_shard();
    }

    /// Returns the number of ready and unacknowledged messages.
    pub(super) fn messages(&self) -> u64 {
        let totals = self.shard.totals();
        totals.messages.total()
    }
}

/// Returns the inputs that create all queues. They have no effect on existing ones.
fn creations(topology: &Topology) -> impl Iterator<Item = ShardInput> {
    topology.queues().map(|queue| ShardInput::Create {
        queue: queue.id,
        settings: topology.settings(queue),
    })
}

fn take_inputs(output: &mut SessionOutput, inputs: &mut Vec<ShardInput>) {
    while let Some((_, more)) = output.next_shard_inputs() {
        inputs.extend(more);
    }
}

impl Log {
    fn location(&self, index: usize) -> Location {
        Location {
            segment: index as u32,
            offset: 0,
            len: self.0[index].len() as u32,
        }
    }
}

impl BodyReader for Log {
    fn read(&mut self, at: Location) -> Option<Message> {
        let start = at.offset as usize;
        let bytes = self.0[at.segment as usize].slice(start..start + at.len as usize);
        Some(Message::from_log(&bytes, at).expect("the location of a publish"))
    }
}
