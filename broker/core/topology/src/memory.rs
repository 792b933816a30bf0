//! Memory estimates for exchanges, queues and bindings.
//!
//! A queue's estimate includes its state in the shard. Declarations are checked against a limit on
//! the total, which guarantees that the node has enough memory to restart with all its objects.

use warren_amqp::{Table, Value};
use warren_model::limits::{DEDUPLICATION_KEYS, PRIORITY_BYTES};

use super::headers::MatchMode;
use super::queue_type::QueueType;
use super::records::{ExchangeRecord, QueueRecord};
use crate::limits::{DEDUPLICATION_KEYS_DEFAULT, IDLE_QUEUE_BYTES, IDLE_STREAM_BYTES};

/// Base size of a queue, excluding its name, arguments and shard state.
const QUEUE_BYTES: usize = 300;

/// Base size of an exchange, excluding its bindings.
const EXCHANGE_BYTES: usize = 400;

/// Base size of a binding, excluding its key and arguments.
const BINDING_BYTES: usize = 350;

/// Size of each binding key word in a topic exchange.
const WORD_BYTES: usize = 150;

/// Size of one entry in a headers exchange's index. Match-any bindings need one per argument.
const INDEXED_ARGUMENT_BYTES: usize = 110;

/// Size of a deduplication key. Queues track keys for persistent and transient messages separately.
const KEY_BYTES: usize = 180;

/// Arguments are held twice: in the object, and in the log entry or snapshot that contains it.
const ARGUMENT_COPIES: usize = 2;

impl QueueRecord {
    /// Estimates the memory of the queue in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        let arguments = ARGUMENT_COPIES * self.arguments.len();
        let record = QUEUE_BYTES + 2 * self.name.len() + arguments;
        let state = match QueueType::of(&self.arguments) {
            QueueType::Classic | QueueType::Quorum => IDLE_QUEUE_BYTES,
            QueueType::Stream => IDLE_STREAM_BYTES,
        };
        (record + state + self.key_bytes() + self.priority_bytes()) as u64
    }

    /// Estimates the memory for the declared priority levels, assuming each one holds a message.
    fn priority_bytes(&self) -> usize {
        let highest = self
            .argument("x-max-priority")
            .and_then(|highest| u8::try_from(highest.as_integer()?).ok());
        PRIORITY_BYTES * usize::from(highest.unwrap_or(0))
    }

    /// Estimates the memory for a full deduplication cache, whose keys outlive their messages.
    fn key_bytes(&self) -> usize {
        if self.argument("x-message-deduplication") != Some(Value::Bool(true)) {
            return 0;
        }
        let size = self
            .argument("x-cache-size")
            .and_then(|size| usize::try_from(size.as_integer()?).ok());
        let keys = size.unwrap_or(DEDUPLICATION_KEYS_DEFAULT as usize);
        KEY_BYTES * keys.min(DEDUPLICATION_KEYS)
    }
}

impl ExchangeRecord {
    /// Estimates the memory of the exchange in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        (EXCHANGE_BYTES + 2 * self.name.len() + ARGUMENT_COPIES * self.arguments.len()) as u64
    }
}

/// Estimates the memory of a binding in bytes.
pub(super) fn binding_bytes(routing_key: &str, arguments: &[u8], mode: MatchMode) -> u32 {
    let words = routing_key.split('.').count();
    let key = 2 * routing_key.len() + words * WORD_BYTES;
    let indexed = match mode {
        MatchMode::All | MatchMode::AllWithX => 0,
        MatchMode::Any | MatchMode::AnyWithX => Table::new(arguments).iter().count(),
    };
    let arguments = ARGUMENT_COPIES * arguments.len() + indexed * INDEXED_ARGUMENT_BYTES;
    // Fits in a `u32`: keys and arguments are at most 16 KiB.
    (BINDING_BYTES + key + arguments) as u32
}
