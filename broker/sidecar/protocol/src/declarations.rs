//! Exchanges, queues and bindings of a connection that the broker can lose.
//!
//! The broker deletes exclusive queues when their connection ends, and objects that are not durable
//! when it restarts. Objects that delete themselves or expire may be gone after an outage, too. The
//! sidecar does not declare other objects again, because an administrator may have deleted them.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use warren_amqp::{ReplyCode, ToServer, exchange, queue};

use crate::error::Refusal;
use crate::limits::DECLARATION_BYTES;

/// Declarations to restore, as frames for channel 0. The restoration changes the channel.
#[derive(Debug, Default)]
pub(crate) struct Declarations {
    exchanges: BTreeMap<String, Box<[u8]>>,
    queues: BTreeMap<String, Box<[u8]>>,
    /// `queue.bind` and `exchange.bind`.
    bindings: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

impl Declarations {
    /// Returns all frames in the order of their dependencies.
    pub(crate) fn frames(&self) -> impl Iterator<Item = &[u8]> {
        let named = self.exchanges.values().chain(self.queues.values());
        named.chain(&self.bindings).map(|frame| &**frame)
    }

    /// Applies a request that the broker has answered with success. `queue` is the name from
    /// `queue.declare-ok`.
    ///
    /// # Errors
    /// The declarations exceed [`DECLARATION_BYTES`].
    pub(crate) fn apply(&mut self, request: &ToServer<'_>, queue: &str) -> Result<(), Refusal> {
        match *request {
            ToServer::ExchangeDeclare(declare)
                if !declare.passive && (!declare.durable || declare.auto_delete) =>
            {
                let frame = encode(request);
                self.bytes += frame.len();
                let replaced = self.exchanges.insert(declare.exchange.into(), frame);
                self.forget_bytes(replaced);
            }
            ToServer::QueueDeclare(declare) if can_be_lost(&declare) => {
                let frame = encode(&ToServer::QueueDeclare(queue::Declare { queue, ..declare }));
                self.bytes += frame.len();
                let replaced = self.queues.insert(queue.into(), frame);
                self.forget_bytes(replaced);
            }
            ToServer::QueueBind(bind)
                if self.queues.contains_key(bind.queue)
                    || self.exchanges.contains_key(bind.exchange) =>
            {
                self.bind(request);
            }
            ToServer::ExchangeBind(bind) => {
                let lost = [bind.source, bind.destination];
                if lost.iter().any(|name| self.exchanges.contains_key(*name)) {
                    self.bind(request);
                }
            }
            ToServer::QueueUnbind(unbind) => self.unbind(&queue_binding(&unbind)),
            ToServer::ExchangeUnbind(unbind) => self.unbind(&exchange_binding(&unbind)),
            ToServer::QueueDelete(delete) => self.forget_queue(delete.queue),
            ToServer::ExchangeDelete(delete) => self.forget_exchange(delete.exchange),
            _ => {}
        }
        if self.bytes <= DECLARATION_BYTES {
            return Ok(());
        }
        Err(too_many_declarations())
    }

    pub(crate) fn has_queues(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Returns a queue that the broker deletes when this connection ends, and whose messages the application relies on.
    ///
    /// Celery's control and event queues don't count. Every worker has them and tolerates their loss, and an error would cost
    /// it its running tasks.
    pub(crate) fn connection_bound_queue(&self) -> Option<&str> {
        self.queues.values().find_map(|frame| {
            let ToServer::QueueDeclare(queue) = decode(frame)? else {
                return None;
            };
            let is_celery =
                queue.queue.ends_with(".pidbox") || queue.queue.starts_with("celeryev.");
            ((queue.exclusive || queue.auto_delete) && !is_celery).then_some(queue.queue)
        })
    }

    /// Bytes of all frames.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if the broker deletes the queue after its last consumer, and no other connection can
    /// consume from it.
    pub(crate) fn ends_with_consumers(&self, name: &str) -> bool {
        let declared = self.queues.get(name).and_then(|frame| decode(frame));
        matches!(declared, Some(ToServer::QueueDeclare(queue)) if queue.exclusive && queue.auto_delete)
    }

    /// Removes a queue that does not exist any more.
    pub(crate) fn forget_queue(&mut self, name: &str) {
        let removed = self.queues.remove(name);
        self.forget_bytes(removed);
        self.retain_bindings(
            |binding| !matches!(binding, ToServer::QueueBind(bind) if bind.queue == name),
        );
    }

    fn forget_exchange(&mut self, name: &str) {
        let removed = self.exchanges.remove(name);
        self.forget_bytes(removed);
        self.retain_bindings(|binding| match binding {
            ToServer::QueueBind(bind) => bind.exchange != name,
            ToServer::ExchangeBind(bind) => bind.source != name && bind.destination != name,
            _ => true,
        });
    }

    fn bind(&mut self, binding: &ToServer<'_>) {
        let frame = encode(binding);
        let len = frame.len();
        if self.bindings.insert(frame) {
            self.bytes += len;
        }
    }

    fn unbind(&mut self, binding: &ToServer<'_>) {
        let removed = self.bindings.take(&encode(binding));
        self.forget_bytes(removed);
    }

    fn retain_bindings(&mut self, keep: impl Fn(&ToServer<'_>) -> bool) {
        let bytes = &mut self.bytes;
        self.bindings.retain(|frame| {
            let kept = decode(frame).is_some_and(|binding| keep(&binding));
            *bytes -= if kept { 0 } else { frame.len() };
            kept
        });
    }

    fn forget_bytes(&mut self, removed: Option<Box<[u8]>>) {
        self.bytes -= removed.map_or(0, |frame| frame.len());
    }
}

pub(crate) fn too_many_declarations() -> Refusal {
    let text = alloc::format!(
        "the exchanges, queues, bindings and consumers of this pod exceed {DECLARATION_BYTES} bytes in the sidecar; declare them durable"
    );
    Refusal::new(ReplyCode::ResourceError, text)
}

/// Returns true if the broker may delete the queue without a request of this connection.
fn can_be_lost(declare: &queue::Declare<'_>) -> bool {
    let expires = || matches!(declare.arguments.get("x-expires"), Ok(Some(_)));
    !declare.passive && (!declare.durable || declare.exclusive || declare.auto_delete || expires())
}

/// Returns the request that created the binding.
fn queue_binding<'a>(unbind: &queue::Unbind<'a>) -> ToServer<'a> {
    ToServer::QueueBind(queue::Bind {
        queue: unbind.queue,
        exchange: unbind.exchange,
        routing_key: unbind.routing_key,
        no_wait: false,
        arguments: unbind.arguments,
    })
}

/// Returns the request that created the binding.
fn exchange_binding<'a>(unbind: &exchange::Unbind<'a>) -> ToServer<'a> {
    ToServer::ExchangeBind(exchange::Bind {
        destination: unbind.destination,
        source: unbind.source,
        routing_key: unbind.routing_key,
        no_wait: false,
        arguments: unbind.arguments,
    })
}

fn encode(method: &ToServer<'_>) -> Box<[u8]> {
    let mut frame = Vec::new();
    method.encode(0, &mut frame);
    frame.into()
}

/// Decodes a method frame that this crate has encoded.
pub(crate) fn decode(frame: &[u8]) -> Option<ToServer<'_>> {
    ToServer::decode(payload(frame)?).ok()
}

/// Returns the payload of a frame, which has seven bytes before it and one byte after it.
pub(crate) fn payload(frame: &[u8]) -> Option<&[u8]> {
    frame.get(7..frame.len().checked_sub(1)?)
}
