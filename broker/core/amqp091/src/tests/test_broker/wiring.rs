//! Passes inputs and outputs between sessions, metadata and shards until none are left.

use std::format;
use std::sync::Arc;
use std::vec;

use warren_amqp::ReplyCode;
use warren_model::{Exception, Instant, ShardId};
use warren_queue::{DeleteConditions, DeleteError, ShardInput, ShardOutput};
use warren_session::{
    AuthenticatedUser, Login, LoginRequest, LoginResult, MetadataAnswer, MetadataRequest,
    ReplyAddress, SessionContext,
};
use warren_topology::{Change, Identity, Outcome, TokenIdentity};

use super::{Client, TestBroker};

impl TestBroker {
    /// Processes all pending inputs.
    pub(in crate::tests) fn run(&mut self) {
        const STEPS: usize = 1_000;
        assert!(
            (0..STEPS).any(|_| !self.step()),
            "the broker does not become idle"
        );
    }

    fn step(&mut self) -> bool {
        let mut moved = false;
        for client in 0..self.clients.len() {
            moved |= self.step_client(client);
        }
        if self.commits {
            moved |= self.step_log();
        }
        moved | self.step_metadata()
    }

    fn step_metadata(&mut self) -> bool {
        if !self.metadata_answers {
            return false;
        }
        let Some((client, request)) = self.requests.pop_front() else {
            return false;
        };
        let answer = self.answer(request);
        let Client {
            session, output, ..
        } = &mut self.clients[client];
        session.handle_metadata_answer(answer, output);
        self.read(client);
        true
    }

    pub(super) fn ask(&mut self, client: usize) -> bool {
        let request = self.clients[client].output.request.take();
        let asks = request.is_some();
        self.requests
            .extend(request.map(|request| (client, request)));
        asks
    }

    fn step_client(&mut self, client: usize) -> bool {
        let mut moved = false;
        let Client {
            session,
            output,
            events,
            receives_events,
            ..
        } = &mut self.clients[client];
        if *receives_events {
            while let Some((shard, events)) = events.pop_front() {
                moved = true;
                events
                    .into_iter()
                    .for_each(|event| session.handle_shard_event(shard, event, output));
            }
        }
        session.send_confirms(output);
        if let Some(claim) = output.login.take() {
            moved = true;
            let login = match claim {
                LoginRequest::Password(Login { user, password }) => {
                    logged_in(&user, password.expose())
                }
                LoginRequest::Certificate(user) => Some(AuthenticatedUser {
                    identity: Identity::User(user),
                    expires: None,
                }),
            };
            let result = login.map_or(LoginResult::Refused, LoginResult::Accepted);
            session.handle_login_result(result, &self.topology, output);
        }
        moved |= self.deliver_inputs(client);
        moved |= self.ask(client);
        moved |= self.reply(client);
        if moved {
            self.read(client);
        }
        moved
    }

    fn reply(&mut self, client: usize) -> bool {
        for (address, begins) in self.clients[client].output.reply_addresses.drain(..) {
            self.reply_addresses.retain(|known| *known != address);
            self.reply_addresses.extend(begins.then_some(address));
        }
        let replies = core::mem::take(&mut self.clients[client].output.replies);
        for reply in &replies {
            if let Some(client) = self
                .clients
                .iter_mut()
                .find(|client| client.id == reply.address.connection)
            {
                client
                    .session
                    .deliver_direct_reply(reply, &mut client.output);
            }
        }
        !replies.is_empty()
    }

    fn step_log(&mut self) -> bool {
        let mut outputs = vec![];
        let mut moved = false;
        for (id, shard) in &mut self.shards {
            let mut output = ShardOutput::default();
            while let Some(entry) = shard.take_entry(0) {
                let at = self.log.append(&entry);
                shard.committed(at, &mut self.log, &mut output);
                moved = true;
            }
            outputs.push((*id, output));
        }
        outputs
            .into_iter()
            .for_each(|(shard, output)| self.post(shard, output));
        moved
    }

    pub(in crate::tests) fn read(&mut self, client: usize) {
        let Self {
            now,
            topology,
            random,
            reply_addresses,
            ..
        } = self;
        let Client {
            session,
            output,
            unread,
            ..
        } = &mut self.clients[client];
        let mut next = || {
            *random += 1;
            *random
        };
        let accepts_replies = |address: &ReplyAddress| reply_addresses.contains(address);
        let mut view = SessionContext {
            now: *now,
            topology,
            random: &mut next,
            accepts_replies: &accepts_replies,
            connection_counter: &mut (),
        };
        let taken = session.receive(&mut view, unread, output);
        unread.drain(..taken);
    }

    pub(super) fn deliver_inputs(&mut self, client: usize) -> bool {
        let mut moved = core::mem::take(&mut self.clients[client].output.routing_cost) > 0;
        while let Some((shard, inputs)) = self.clients[client].output.next_shard_inputs() {
            moved = true;
            for input in inputs {
                self.shard_inputs.push(input.clone());
                self.send_to_shard(shard, input);
            }
        }
        moved
    }

    /// Sends an input to a shard and returns the answer to a deletion.
    fn send_to_shard(
        &mut self,
        shard: ShardId,
        input: ShardInput,
    ) -> Option<Result<u64, DeleteError>> {
        if let ShardInput::Publish(run) = &input {
            self.batches.push(run.clone());
        }
        let mut output = ShardOutput::default();
        let machine = self
            .shards
            .get_mut(&shard)
            .expect("queues are in shards that exist");
        machine.handle(input, &mut self.log, &mut output);
        let deleted = output.deleted.pop().map(|(_, deleted)| deleted);
        self.post(shard, output);
        deleted
    }

    fn post(&mut self, shard: ShardId, mut output: ShardOutput) {
        for (connection, events) in output.take_events() {
            if let Some(client) = self
                .clients
                .iter_mut()
                .find(|client| client.id == connection)
            {
                client.events.push_back((shard, events));
            }
        }
        for id in output.unused.drain(..) {
            self.apply(&self.topology.prepare_removal(id));
            let conditions = DeleteConditions {
                still_unused: true,
                ..DeleteConditions::default()
            };
            self.send_to_shard(
                shard,
                ShardInput::Delete {
                    queue: id,
                    conditions,
                    request: 0,
                },
            );
        }
    }

    fn answer(&mut self, request: MetadataRequest) -> Result<MetadataAnswer, Exception> {
        match request {
            MetadataRequest::Topology(request) => {
                let prepared = self.topology.prepare(&request)?;
                if let Outcome::Released(queues) = &prepared.outcome {
                    for queue in queues {
                        let conditions = DeleteConditions::default();
                        self.send_to_shard(
                            queue.shard,
                            ShardInput::Delete {
                                queue: queue.id,
                                conditions,
                                request: 0,
                            },
                        );
                    }
                }
                self.apply(&prepared.changes);
                Ok(MetadataAnswer::Outcome(prepared.outcome))
            }
            MetadataRequest::DeleteQueue {
                connection,
                identity,
                vhost,
                name,
                conditions,
            } => {
                let Some(queue) = self
                    .topology
                    .prepare_delete_queue(&identity, &vhost, &name, connection)?
                else {
                    return Ok(MetadataAnswer::Deleted(0));
                };
                let delete = ShardInput::Delete {
                    queue: queue.id,
                    conditions,
                    request: 0,
                };
                match self
                    .send_to_shard(queue.shard, delete)
                    .expect("no uncommitted entries")
                {
                    Ok(count) => {
                        self.apply(&self.topology.prepare_removal(queue.id));
                        Ok(MetadataAnswer::Deleted(count))
                    }
                    Err(refusal) => Err(Exception::channel(
                        ReplyCode::PreconditionFailed,
                        format!("{name} {refusal:?}"),
                    )),
                }
            }
        }
    }

    pub(super) fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            self.topology.apply(change);
            if let Change::CreateQueue(queue) = change {
                let settings = self.topology.settings(queue);
                self.send_to_shard(
                    queue.shard,
                    ShardInput::Create {
                        queue: queue.id,
                        settings,
                    },
                );
            }
        }
    }
}

/// Checks a login. The password is the user name, or `token`, name, expiry and scopes, separated by
/// spaces.
fn logged_in(user: &str, password: &[u8]) -> Option<AuthenticatedUser> {
    let password = std::str::from_utf8(password).ok()?;
    if let Some(token) = password.strip_prefix("token ") {
        let mut words = token.split(' ');
        let name = words.next()?;
        let expires = words.next()?.parse().ok()?;
        let identity = Identity::Token(Arc::new(TokenIdentity::new(name, words).ok()?));
        return Some(AuthenticatedUser {
            identity,
            expires: Some(Instant(expires)),
        });
    }
    let identity = if user == "guest" {
        Identity::Node
    } else {
        Identity::User
    };
    (password == user).then(|| AuthenticatedUser {
        identity: identity(Arc::from(user)),
        expires: None,
    })
}
