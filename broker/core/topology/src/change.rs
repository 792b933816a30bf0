//! Changes of the topology and their format in the metadata log.
//!
//! A change is a one-byte kind followed by its fields. Numbers are little-endian. A name is up to
//! 255 bytes of UTF-8 with a one-byte length prefix. Arguments are field table entries with a
//! four-byte length prefix. Flags take one byte and are listed from bit 0. The meaning of a kind
//! never changes, so a new format needs a new kind. Unknown kinds are errors.
//!
//! | kind | change | fields |
//! |---|---|---|
//! | 1 | create exchange | vhost name · name · kind u8 (index in [`ExchangeKind::ALL`]) · flags (auto-delete, internal, delayed, not durable) · arguments |
//! | 2 | delete exchange | vhost name · name |
//! | 3 | create queue | id u32 · shard u16 · vhost name · name · arguments |
//! | 4 | delete queue | id u32 |
//! | 5 | bind | vhost name · source name · destination (u8 0 and queue id u32, *or* u8 1 and exchange name) · routing key as a name · arguments |
//! | 6 | unbind | like bind |
//! | 7 | queue ids | lowest unused id of logged queues u32 |
//! | 8–17, 19, 20, 22–24 | administrative changes | see `administration_change` |
//! | 18 | pause queue | id u32 · u8 1 to pause, 0 to resume |
//! | 21 | create auto-delete queue | like create queue |
//! | 25 | rename queue | id u32 · name |
//! | 27 | not a change, but a quarantine record | see `quarantine` in `warren-engine` |
//!
//! Only changes for which [`Change::is_logged`] is true are written. That covers all exchanges,
//! durable non-exclusive queues, and the bindings between them, so the format doesn't need to store
//! whether a queue is durable or exclusive.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_model::encoding::bit_if;
use warren_model::{QueueId, ShardId};

use super::administration_change::AdministrationChange;
use super::records::{BindingRecord, Destination, ExchangeKind, ExchangeRecord, QueueRecord};

/// A change to the topology. Applying one is deterministic and cannot fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Creates an exchange, unless the name is taken.
    CreateExchange(Arc<ExchangeRecord>),
    /// Deletes an exchange and all its bindings.
    DeleteExchange {
        /// The virtual host.
        vhost: Arc<str>,
        /// Name of the exchange.
        name: Arc<str>,
    },
    /// Creates a queue.
    CreateQueue(Arc<QueueRecord>),
    /// Deletes a queue and its bindings.
    DeleteQueue {
        /// The queue.
        id: QueueId,
        /// Whether the queue is logged, and so whether its deletion must be.
        logged: bool,
    },
    /// Renames a logged queue.
    RenameQueue {
        /// The queue.
        id: QueueId,
        /// The new name.
        name: Arc<str>,
    },
    /// Creates a binding. Has no effect if the source or the destination does not exist.
    Bind(BindingRecord),
    /// Deletes a binding.
    Unbind(BindingRecord),
    /// Reserves the ids of deleted logged queues, so that they are never reused.
    QueueIds {
        /// The lowest id that was never used.
        next: u32,
    },
    /// Pauses or resumes deliveries from a queue.
    PauseQueue {
        /// The queue.
        id: QueueId,
        /// True to pause, false to resume.
        paused: bool,
        /// Whether the queue is logged, and so whether this change must be.
        logged: bool,
    },
    /// Administrative change of virtual hosts, users, permissions, policies or parameters.
    Administration(AdministrationChange),
}

/// Why a change could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Unknown kind. The log is corrupt or was written by a newer version.
    #[error("unknown kind of topology change: {0}")]
    UnknownKind(u8),
    /// The data ends inside a change.
    #[error("topology change is cut short")]
    Truncated,
    /// A name is not UTF-8.
    #[error("a name in a topology change is not UTF-8")]
    NotUtf8,
    /// Unknown code for an exchange type, a destination or flags.
    #[error("unknown code in a topology change: {0}")]
    UnknownCode(u8),
}

/// The tag byte that starts each change. All kinds are listed here so that no number is assigned
/// twice.
pub(super) mod kind {
    pub(crate) const CREATE_EXCHANGE: u8 = 1;
    pub(crate) const DELETE_EXCHANGE: u8 = 2;
    pub(crate) const CREATE_QUEUE: u8 = 3;
    pub(crate) const DELETE_QUEUE: u8 = 4;
    pub(crate) const BIND: u8 = 5;
    pub(crate) const UNBIND: u8 = 6;
    pub(crate) const QUEUE_IDS: u8 = 7;
    pub(crate) const PUT_VHOST: u8 = 8;
    pub(crate) const DELETE_VHOST: u8 = 9;
    pub(crate) const PUT_USER: u8 = 10;
    pub(crate) const DELETE_USER: u8 = 11;
    pub(crate) const PUT_PERMISSIONS: u8 = 12;
    pub(crate) const DELETE_PERMISSIONS: u8 = 13;
    pub(crate) const PUT_TOPIC_PERMISSIONS: u8 = 14;
    pub(crate) const DELETE_TOPIC_PERMISSIONS: u8 = 15;
    pub(crate) const PUT_POLICY: u8 = 16;
    pub(crate) const DELETE_POLICY: u8 = 17;
    pub(crate) const PAUSE_QUEUE: u8 = 18;
    pub(crate) const PUT_GLOBAL_PARAMETER: u8 = 19;
    pub(crate) const DELETE_GLOBAL_PARAMETER: u8 = 20;
    pub(crate) const CREATE_AUTO_DELETE_QUEUE: u8 = 21;
    pub(crate) const PUT_SHOVEL: u8 = 22;
    pub(crate) const DELETE_SHOVEL: u8 = 23;
    pub(crate) const DELETE_MIGRATION: u8 = 24;
    pub(crate) const RENAME_QUEUE: u8 = 25;
    pub(crate) const PUT_MIGRATION: u8 = 26;
    /// Starts a quarantine record, which the node handles before the topology sees it.
    pub const QUARANTINE: u8 = 27;
}

// Binding destination tags.
const TO_QUEUE: u8 = 0;
const TO_EXCHANGE: u8 = 1;

// Exchange flags.
const AUTO_DELETE: u8 = 1;
const INTERNAL: u8 = 1 << 1;
const DELAYED: u8 = 1 << 2;
const NOT_DURABLE: u8 = 1 << 3;

impl Change {
    /// Returns true if the change must be in the metadata log before it is applied.
    pub fn is_logged(&self) -> bool {
        match self {
            Self::CreateExchange(_) | Self::DeleteExchange { .. } => true,
            Self::CreateQueue(record) => record.is_logged(),
            Self::DeleteQueue { logged, .. } | Self::PauseQueue { logged, .. } => *logged,
            Self::Bind(record) | Self::Unbind(record) => record.logged,
            Self::QueueIds { .. } | Self::RenameQueue { .. } | Self::Administration(_) => true,
        }
    }

    /// Appends the change in its log format. Only valid if [`Self::is_logged`] is true.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::CreateExchange(record) => encode_exchange(record, out),
            Self::DeleteExchange { vhost, name } => {
                out.push(kind::DELETE_EXCHANGE);
                put_name(out, vhost);
                put_name(out, name);
            }
            Self::CreateQueue(record) => encode_queue(record, out),
            Self::DeleteQueue { id, .. } => {
                out.push(kind::DELETE_QUEUE);
                out.extend_from_slice(&id.0.to_le_bytes());
            }
            Self::RenameQueue { id, name } => {
                out.push(kind::RENAME_QUEUE);
                out.extend_from_slice(&id.0.to_le_bytes());
                put_name(out, name);
            }
            Self::Bind(record) => encode_binding(kind::BIND, record, out),
            Self::Unbind(record) => encode_binding(kind::UNBIND, record, out),
            Self::QueueIds { next } => {
                out.push(kind::QUEUE_IDS);
                out.extend_from_slice(&next.to_le_bytes());
            }
            Self::PauseQueue { id, paused, .. } => {
                out.push(kind::PAUSE_QUEUE);
                out.extend_from_slice(&id.0.to_le_bytes());
                out.push(u8::from(*paused));
            }
            Self::Administration(change) => change.encode(out),
        }
    }

    /// Decodes the first change in `bytes`, returning it with its encoded length.
    ///
    /// # Errors
    /// Returns an error if `bytes` does not start with a valid change.
    pub fn decode(bytes: &[u8]) -> Result<(Self, usize), ChangeError> {
        let mut reader = Reader { rest: bytes };
        let change = match reader.u8()? {
            kind::CREATE_EXCHANGE => Self::CreateExchange(Arc::new(reader.exchange()?)),
            kind::DELETE_EXCHANGE => Self::DeleteExchange {
                vhost: reader.name()?,
                name: reader.name()?,
            },
            kind::CREATE_QUEUE => Self::CreateQueue(Arc::new(reader.queue(false)?)),
            kind::CREATE_AUTO_DELETE_QUEUE => Self::CreateQueue(Arc::new(reader.queue(true)?)),
            kind::DELETE_QUEUE => Self::DeleteQueue {
                id: QueueId(reader.u32()?),
                logged: true,
            },
            kind::BIND => Self::Bind(reader.binding()?),
            kind::UNBIND => Self::Unbind(reader.binding()?),
            kind::QUEUE_IDS => Self::QueueIds {
                next: reader.u32()?,
            },
            kind::RENAME_QUEUE => Self::RenameQueue {
                id: QueueId(reader.u32()?),
                name: reader.name()?,
            },
            kind::PAUSE_QUEUE => Self::PauseQueue {
                id: QueueId(reader.u32()?),
                paused: reader.flag()?,
                logged: true,
            },
            other => Self::Administration(AdministrationChange::decode(other, &mut reader)?),
        };
        Ok((change, bytes.len() - reader.rest.len()))
    }
}

fn encode_exchange(record: &ExchangeRecord, out: &mut Vec<u8>) {
    out.push(kind::CREATE_EXCHANGE);
    put_name(out, &record.vhost);
    put_name(out, &record.name);
    out.push(record.kind as u8);
    out.push(
        bit_if(AUTO_DELETE, record.auto_delete)
            | bit_if(INTERNAL, record.internal)
            | bit_if(DELAYED, record.delayed)
            | bit_if(NOT_DURABLE, !record.durable),
    );
    put_arguments(out, &record.arguments);
}

fn encode_queue(record: &QueueRecord, out: &mut Vec<u8>) {
    out.push(if record.auto_delete {
        kind::CREATE_AUTO_DELETE_QUEUE
    } else {
        kind::CREATE_QUEUE
    });
    out.extend_from_slice(&record.id.0.to_le_bytes());
    out.extend_from_slice(&record.shard.0.to_le_bytes());
    put_name(out, &record.vhost);
    put_name(out, &record.name);
    put_arguments(out, &record.arguments);
}

fn encode_binding(kind: u8, record: &BindingRecord, out: &mut Vec<u8>) {
    out.push(kind);
    put_name(out, &record.vhost);
    put_name(out, &record.source);
    match &record.destination {
        Destination::Queue(id) => {
            out.push(TO_QUEUE);
            out.extend_from_slice(&id.0.to_le_bytes());
        }
        Destination::Exchange(name) => {
            out.push(TO_EXCHANGE);
            put_name(out, name);
        }
    }
    put_name(out, &record.routing_key);
    put_arguments(out, &record.arguments);
}

/// Encodes a name of at most 255 bytes, the limit of AMQP's short strings.
pub(super) fn put_name(out: &mut Vec<u8>, name: &str) {
    let length =
        u8::try_from(name.len()).expect("prepare rejects names and keys of more than 255 bytes");
    out.push(length);
    out.extend_from_slice(name.as_bytes());
}

pub(super) fn put_arguments(out: &mut Vec<u8>, arguments: &[u8]) {
    let length =
        u32::try_from(arguments.len()).expect("prepare rejects arguments above ARGUMENTS_BYTES");
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(arguments);
}

/// Decodes fields of the log format.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, count: usize) -> Result<&'a [u8], ChangeError> {
        let (taken, rest) = self
            .rest
            .split_at_checked(count)
            .ok_or(ChangeError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], ChangeError> {
        let (taken, rest) = self
            .rest
            .split_first_chunk::<N>()
            .ok_or(ChangeError::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }

    pub(super) fn u8(&mut self) -> Result<u8, ChangeError> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn u16(&mut self) -> Result<u16, ChangeError> {
        self.array().map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, ChangeError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(super) fn name(&mut self) -> Result<Arc<str>, ChangeError> {
        let length = self.u8()?;
        let name =
            core::str::from_utf8(self.take(length.into())?).map_err(|_| ChangeError::NotUtf8)?;
        Ok(Arc::from(name))
    }

    pub(super) fn arguments(&mut self) -> Result<Bytes, ChangeError> {
        let length = usize::try_from(self.u32()?).map_err(|_| ChangeError::Truncated)?;
        self.take(length).map(Bytes::copy_from_slice)
    }

    fn exchange(&mut self) -> Result<ExchangeRecord, ChangeError> {
        let vhost = self.name()?;
        let name = self.name()?;
        let code = self.u8()?;
        let kind = *ExchangeKind::ALL
            .get(usize::from(code))
            .ok_or(ChangeError::UnknownCode(code))?;
        let flags = self.u8()?;
        if flags & !(AUTO_DELETE | INTERNAL | DELAYED | NOT_DURABLE) != 0 {
            return Err(ChangeError::UnknownCode(flags));
        }
        Ok(ExchangeRecord {
            vhost,
            name,
            kind,
            delayed: flags & DELAYED != 0,
            durable: flags & NOT_DURABLE == 0,
            auto_delete: flags & AUTO_DELETE != 0,
            internal: flags & INTERNAL != 0,
            arguments: self.arguments()?,
        })
    }

    fn queue(&mut self, auto_delete: bool) -> Result<QueueRecord, ChangeError> {
        Ok(QueueRecord {
            id: QueueId(self.u32()?),
            shard: ShardId(self.u16()?),
            vhost: self.name()?,
            name: self.name()?,
            durable: true,
            auto_delete,
            exclusive_owner: None,
            arguments: self.arguments()?,
        })
    }

    fn binding(&mut self) -> Result<BindingRecord, ChangeError> {
        Ok(BindingRecord {
            vhost: self.name()?,
            source: self.name()?,
            destination: match self.u8()? {
                TO_QUEUE => Destination::Queue(QueueId(self.u32()?)),
                TO_EXCHANGE => Destination::Exchange(self.name()?),
                unknown => return Err(ChangeError::UnknownCode(unknown)),
            },
            routing_key: self.name()?,
            arguments: self.arguments()?,
            logged: true,
        })
    }
}
