//! Records the exchanges, queues and bindings that a connection must redeclare after an outage.
//!
//! The broker deletes exclusive queues when their connection closes, and non-durable objects when
//! it restarts. Auto-delete and expiring objects may be gone after an outage too. Other objects are
//! never redeclared, because an administrator may have deleted them on purpose.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use warren_amqp::{ReplyCode, ToServer, exchange, queue};

use crate::error::Refusal;
use crate::limits::DECLARATION_BYTES;

/// Declarations to restore, stored as frames for channel 0. The channel number is patched when they
/// are replayed.
#[derive(Debug, Default)]
pub(crate) struct Declarations {
    exchanges: BTreeMap<String, Box<[u8]>>,
    queues: BTreeMap<String, Box<[u8]>>,
    /// `queue.bind` and `exchange.bind`.
    bindings: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

impl Declarations {
    /// Returns all frames in dependency order.
    pub(crate) fn frames(&self) -> impl Iterator<Item = &[u8]> {
        let named = self.exchanges.values().chain(self.queues.values());
        named.chain(&self.bindings).map(|frame| &**frame)
    }

    /// Records a request that succeeded at the broker. `queue` is the name from `queue.declare-ok`.
    ///
    /// # Errors
    /// Fails if the declarations exceed [`DECLARATION_BYTES`].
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

    /// Total size of the stored frames in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if the queue is both auto-delete and exclusive, so that it disappears with this
    /// connection's last consumer.
    pub(crate) fn ends_with_consumers(&self, name: &str) -> bool {
        let declared = self.queues.get(name).and_then(|frame| decode(frame));
        matches!(declared, Some(ToServer::QueueDeclare(queue)) if queue.exclusive && queue.auto_delete)
    }

    /// Forgets a deleted queue and its bindings.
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
        "this pod's temporary exchanges, queues and bindings and its consumers exceed the sidecar's limit of {DECLARATION_BYTES} bytes; use durable exchanges and queues"
    );
    Refusal::new(ReplyCode::ResourceError, text)
}

/// Returns true if the queue can disappear without anyone explicitly deleting it.
fn can_be_lost(declare: &queue::Declare<'_>) -> bool {
    let expires = || matches!(declare.arguments.get("x-expires"), Ok(Some(_)));
    !declare.passive && (!declare.durable || declare.exclusive || declare.auto_delete || expires())
}

/// Returns the `queue.bind` that this request undoes.
fn queue_binding<'a>(unbind: &queue::Unbind<'a>) -> ToServer<'a> {
    ToServer::QueueBind(queue::Bind {
        queue: unbind.queue,
        exchange: unbind.exchange,
        routing_key: unbind.routing_key,
        no_wait: false,
        arguments: unbind.arguments,
    })
}

/// Returns the `exchange.bind` that this request undoes.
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

/// Returns a frame's payload, without the 7-byte header and the frame-end byte.
pub(crate) fn payload(frame: &[u8]) -> Option<&[u8]> {
    frame.get(7..frame.len().checked_sub(1)?)
}
