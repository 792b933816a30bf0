//! Messages stored only once, both in memory and in the message log, however many queues they are
//! routed to.
//!
//! Each target shard receives a [link](Link) and a handle to the message. Shards never wait for
//! each other:
//!
//! 1. The first [entry](super::Entry) with such a link to be sealed also stores the message.
//! 2. The log records the message's location in the handle, and fills it into every link it writes.
//! 3. Once its link is committed, each shard applies it using the location from the handle.
//!
//! This guarantees that a log never contains a link without its message.

use alloc::collections::BTreeMap;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use super::{Attributes, EntryError, Link, Message, Publish, SealedEntry};
use crate::identity::QueueId;
use crate::location::Location;

/// Sentinel position for a message that hasn't been written yet.
const UNPLACED: u64 = u64::MAX;

/// A handle to a message routed to several queues. Clones share the message and its location.
#[derive(Debug, Clone)]
pub struct SharedMessage(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// A publish command without queues.
    command: Bytes,
    /// The message in `command`.
    message: Message,
    /// Set once an entry has taken responsibility for storing the message.
    is_claimed: AtomicBool,
    /// Segment and offset of the command in the log, or [`UNPLACED`].
    position: AtomicU64,
}

impl PartialEq for SharedMessage {
    fn eq(&self, other: &Self) -> bool {
        self.0.command == other.0.command
    }
}

impl Eq for SharedMessage {}

impl SharedMessage {
    /// Wraps a publish `command` for sharing. It must have a checksum, and no queues or publish
    /// number.
    ///
    /// # Errors
    /// `command` is not exactly one publish, lacks a checksum, or has queues, a number or a link.
    pub fn new(command: Bytes) -> Result<Self, EntryError> {
        let publish = Publish::decode(&command)?;
        let only_stores = publish.queues().len() == 0 && !publish.is_numbered();
        let is_whole = publish.len() == command.len() && publish.link().is_none();
        if !only_stores || !is_whole || publish.trailer().is_none() {
            return Err(EntryError::Message);
        }
        Ok(Self(Arc::new(Shared {
            message: Message::within(&command, 0, &publish).shared(),
            command,
            is_claimed: AtomicBool::new(false),
            position: AtomicU64::new(UNPLACED),
        })))
    }

    /// Appends a link that adds the message to `queues`. The caller must also add a clone of this
    /// handle to the batch's `linked`.
    pub fn encode_link(
        &self,
        attributes: Attributes<'_>,
        queues: impl Iterator<Item = QueueId>,
        out: &mut Vec<u8>,
    ) {
        let link = Link {
            // The log fills in the position.
            stored: Location {
                segment: 0,
                offset: 0,
                len: self.0.command.len() as u32,
            },
            body_len: self.0.message.body().len() as u32,
            attributes,
        };
        link.encode(queues, out);
    }

    /// Size in the log, in bytes.
    pub fn size(&self) -> usize {
        self.0.command.len()
    }

    /// Returns the encoded publish command that stores the message in the log. It lists no queues.
    pub fn command(&self) -> &Bytes {
        &self.0.command
    }

    /// Returns the decoded message, which shares its bytes with [`command`](Self::command).
    pub fn message(&self) -> &Message {
        &self.0.message
    }

    /// Returns the message's location in the log, or `None` if it hasn't been written yet.
    pub fn location(&self) -> Option<Location> {
        self.0.location()
    }

    pub(super) fn set_location(&self, at: Location) {
        let position = u64::from(at.segment) << 32 | u64::from(at.offset);
        self.0.position.store(position, Ordering::Release);
    }

    pub(super) fn is_claimed(&self) -> bool {
        self.0.is_claimed.load(Ordering::Acquire)
    }

    /// Returns true for the first caller, whose entry has to store the message.
    pub(super) fn claim(&self) -> bool {
        !self.0.is_claimed.swap(true, Ordering::AcqRel)
    }
}

impl Shared {
    fn location(&self) -> Option<Location> {
        let position = self.position.load(Ordering::Acquire);
        (position != UNPLACED).then(|| Location {
            segment: (position >> 32) as u32,
            offset: position as u32,
            len: self.command.len() as u32,
        })
    }
}

/// Tracks stored messages whose links some shards haven't applied yet. Such a message may not
/// appear in any snapshot, so without this list a checkpoint could delete its segment.
#[derive(Debug, Default)]
pub struct PendingLinks {
    /// Each message stays alive until every shard has applied its link and dropped its handle.
    messages: Vec<Weak<Shared>>,
}

impl PendingLinks {
    /// Adds the messages that `entry` stores. Call this before the log writes the entry.
    pub fn add(&mut self, entry: &SealedEntry) {
        for message in entry.stored() {
            if self.messages.len() == self.messages.capacity() {
                self.messages.retain(|message| message.strong_count() > 0);
                // Leave room for as many messages again, to amortize the cost of pruning.
                self.messages.reserve(self.messages.len());
            }
            self.messages.push(Arc::downgrade(&message.0));
        }
    }

    /// Returns the total size of the pending messages in each segment.
    ///
    /// A checkpoint must call this after choosing its replay start and before requesting snapshots.
    /// That way, every message before the replay start is either counted here or known to the
    /// snapshots of all its queues.
    pub fn live(&self) -> BTreeMap<u32, u64> {
        let mut live = BTreeMap::new();
        let messages = self.messages.iter().filter_map(Weak::upgrade);
        for at in messages.filter_map(|message| message.location()) {
            *live.entry(at.segment).or_default() += u64::from(at.len);
        }
        live
    }
}
