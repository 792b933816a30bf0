//! A copy-on-write view of a store's messages, for snapshots.
//!
//! A snapshot shares most chunks, and the store copies a shared chunk before changing it. A message's [memory
//! reserve](crate::memory_use) covers either that copy or its growth on delivery, but not both, so one
//! `basic.nack` could double the memory of a delivered backlog. Chunks with delivered messages are therefore encoded
//! immediately instead of shared, which blocks the shard meanwhile.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::chunk::{Chunk, LOGGED, SHARED, State};
use super::slots::Slots;
use super::{Extra, LoggedMessage};
use crate::keys::KeyId;
use crate::snapshot::DeltaBase;

/// Chunks of a store at the time of a snapshot.
#[derive(Debug, Clone)]
pub(crate) struct SharedStore(Vec<SnapshotChunk>);

#[derive(Debug, Clone)]
enum SnapshotChunk {
    Shared(SharedChunk),
    /// The logged messages in the format of a snapshot.
    Encoded {
        bytes: Box<[u8]>,
        has_keys: bool,
    },
}

#[derive(Debug, Clone)]
struct SharedChunk {
    sequence: u64,
    slots: Slots,
    extras: Option<Arc<Vec<Extra>>>,
    keys: Option<Arc<Vec<Option<KeyId>>>>,
}

impl SharedStore {
    pub(super) fn new<'a>(chunks: impl Iterator<Item = &'a Chunk>) -> Self {
        Self(chunks.map(SnapshotChunk::new).collect())
    }

    /// Logged messages, ascending by sequence number.
    pub(crate) fn logged(&self) -> impl Iterator<Item = LoggedMessage> {
        self.0.iter().flat_map(SnapshotChunk::logged)
    }
}

impl SnapshotChunk {
    fn new(chunk: &Chunk) -> Self {
        let shared = SharedChunk {
            sequence: chunk.sequence,
            slots: chunk.slots.clone(),
            extras: chunk.extras.clone(),
            keys: chunk.keys.clone(),
        };
        if !chunk.had_unready || chunk.slots.is_packed() {
            return Self::Shared(shared);
        }
        let has_keys = chunk.keys.is_some();
        let mut base = DeltaBase::new(has_keys);
        let mut bytes = Vec::new();
        for message in shared.logged() {
            base.encode(message, &mut bytes);
        }
        Self::Encoded {
            bytes: bytes.as_slice().into(),
            has_keys,
        }
    }

    fn logged(&self) -> impl Iterator<Item = LoggedMessage> {
        let (mut shared, mut bytes, has_keys) = match self {
            Self::Shared(shared) => (Some(shared.logged()), &[][..], false),
            Self::Encoded { bytes, has_keys } => (None, &**bytes, *has_keys),
        };
        let mut base = DeltaBase::new(has_keys);
        core::iter::from_fn(move || match &mut shared {
            Some(messages) => messages.next(),
            None if bytes.is_empty() => None,
            None => Some(base.decode(&mut bytes).expect("`new` wrote these bytes")),
        })
    }
}

impl SharedChunk {
    fn logged(&self) -> impl Iterator<Item = LoggedMessage> {
        let extras = self
            .extras
            .as_ref()
            .map(|extras| &extras[..])
            .unwrap_or_default();
        let keys = self.keys.as_deref().map_or(&[][..], Vec::as_slice);
        let live = self
            .slots
            .iter()
            .enumerate()
            .filter(|(_, slot)| slot.has(LOGGED) && slot.state != State::Removed);
        live.map(|(index, slot)| LoggedMessage {
            sequence: self.sequence + u64::from(slot.sequence),
            location: slot.location,
            body_len: slot.body_len,
            shared: slot.has(SHARED),
            extra: extras.get(index).copied().unwrap_or_default(),
            key: keys.get(index).copied().flatten(),
        })
    }
}
