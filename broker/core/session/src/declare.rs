//! Requests that change the topology.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;

use warren_model::Exception;
use warren_queue::DeleteConditions;
use warren_topology::{Action, Outcome, QueueDeclaration, Request};

use crate::client::Waiting;
use crate::direct_reply::is_reply_name;
use crate::{
    Answer, Client, MetadataAnswer, MetadataRequest, SessionContext, SessionOutput, base64url,
};

/// Prefix of server-generated queue names.
const GENERATED_PREFIX: &str = "amq.gen-";

fn is_generated_name(name: &str) -> bool {
    let key = name.strip_prefix(GENERATED_PREFIX);
    key.is_some_and(|key| key.len() == base64url::KEY_LEN && base64url::decode(key).is_some())
}

impl Client {
    /// Requests a change to an exchange or a binding. The answer is [`Answer::Done`].
    pub fn change_topology(&mut self, channel: u16, action: Action, out: &mut SessionOutput) {
        out.request = Some(self.topology_request(action));
        self.waiting = Some(Waiting::Metadata { channel });
    }

    /// Requests a queue. The answer is [`Answer::Queue`]. This method fills in `generated_name`.
    ///
    /// # Errors
    /// 404 for a direct reply address that nobody consumes from.
    pub fn declare_queue(
        &mut self,
        context: &mut SessionContext<'_>,
        channel: u16,
        mut declaration: QueueDeclaration,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        if is_reply_name(&declaration.name) {
            return self.declare_replies(context, &declaration.name, out);
        }
        let restores = self.checked_channel(channel)?.restores_names;
        declaration.generated_name = if restores && is_generated_name(&declaration.name) {
            declaration.name.clone()
        } else {
            let key = base64url::encode((context.random)(), base64url::KEY_LEN);
            format!("{GENERATED_PREFIX}{key}")
        };
        // Set this now, because the connection may be lost before the answer arrives.
        self.owns_queues |= declaration.exclusive;
        self.change_topology(channel, Action::DeclareQueue(declaration), out);
        Ok(())
    }

    /// Requests the deletion of a queue. The answer is [`Answer::Deleted`].
    pub fn delete_queue(
        &mut self,
        channel: u16,
        name: &str,
        conditions: DeleteConditions,
        out: &mut SessionOutput,
    ) {
        out.request = Some(MetadataRequest::DeleteQueue {
            connection: self.id,
            identity: self.identity.clone(),
            vhost: Arc::clone(&self.vhost),
            name: name.to_string(),
            conditions,
        });
        self.waiting = Some(Waiting::Metadata { channel });
    }

    pub(crate) fn topology_request(&self, action: Action) -> MetadataRequest {
        MetadataRequest::Topology(Request {
            connection: self.id,
            identity: self.identity.clone(),
            vhost: Arc::clone(&self.vhost),
            action,
        })
    }

    pub(crate) fn handle_metadata_answer(
        &mut self,
        answer: Result<MetadataAnswer, Exception>,
        out: &mut SessionOutput,
    ) {
        match self.waiting.take() {
            Some(Waiting::Deletions(deletions)) => self.exclusive_queues_deleted(deletions, out),
            Some(Waiting::Metadata { channel }) => self.declared(channel, answer, out),
            other => self.waiting = other,
        }
    }

    fn declared(
        &mut self,
        number: u16,
        answer: Result<MetadataAnswer, Exception>,
        out: &mut SessionOutput,
    ) {
        // The channel may have closed in the meantime, and then there is nobody to reply to.
        let Some(channel) = self.channel(number) else {
            return;
        };
        match answer {
            Ok(MetadataAnswer::Outcome(Outcome::Queue(queue))) => {
                channel.last_queue = queue.name.as_ref().to_owned();
                self.count(number, queue, out);
            }
            Ok(MetadataAnswer::Outcome(_)) => out.answer(Ok(Answer::Done)),
            Ok(MetadataAnswer::Deleted(count)) => out.answer(Ok(Answer::Deleted(count))),
            Err(exception) => out.answer(Err(exception)),
        }
    }
}
