//! A chunk holds the slots for a run of consecutive positions in a store.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use warren_model::Location;
use warren_model::command::Message;

use super::slots::Slots;
use super::transient::TransientMessages;
use super::{AckMode, Body, Extra, FoundMessage, Held, Recipient, StopReason, Transition};
use crate::dead_letters::HELD_BY_ROUTER;
use crate::keys::{KeyId, Stage};
use crate::paging::Pager;
use crate::settlement_log::SettlementLog;

/// Slots per chunk, which use 4 to 12 KiB.
pub(super) const CHUNK_SLOTS: usize = 512;

/// From this many slots on, starting a new chunk is cheaper than copying one that a snapshot shares.
const COPIED_SLOTS: usize = 16;

/// State of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// Ready for delivery.
    Ready,
    /// [Assigned](crate::assignment) to a consumer, and not sent yet.
    Assigned,
    /// Held by a client or by the dead-letter router.
    Held,
    /// Returned by a client, and waiting for its retry delay to end.
    RetryDelay,
    /// A dead letter that is waiting to be sent to the router.
    DeadLetter,
    /// A rejected publish, which stays until its rejection is committed.
    Refused,
    /// Removed.
    Removed,
}

/// Flag of messages in the log, which have a sequence number.
pub(super) const LOGGED: u8 = 1;
/// Flag of messages that were requeued.
const REDELIVERED: u8 = 1 << 1;
/// Flag of messages whose publish command has other target queues too.
pub(super) const SHARED: u8 = 1 << 2;
/// Flag of transient messages on disk.
pub(super) const PAGED: u8 = 1 << 3;

/// Slot of a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot {
    /// Location of the publish command. Transient messages reuse the fields: `len` is the size, and either `segment` is
    /// the index in memory or `offset` is the offset in the page.
    pub(super) location: Location,
    /// Size of the body in bytes, which length limits count. At most the length of `location`.
    pub(super) body_len: u32,
    /// Sequence number relative to the chunk. A transient message has the number of the next logged
    /// one.
    pub(super) sequence: u16,
    /// Token of the holder, valid only in the state [`State::Held`].
    pub(super) holder: u32,
    pub(super) state: State,
    pub(super) flags: u8,
}

const _: () = assert!(size_of::<Slot>() == 24);

impl Slot {
    /// The slot of a message that no client holds.
    pub(super) fn ready(location: Location, body_len: u32, sequence: u16, flags: u8) -> Self {
        Self {
            location,
            body_len,
            sequence,
            holder: 0,
            state: State::Ready,
            flags,
        }
    }

    pub(super) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the message's stage for the key index, or `None` if it is removed.
    pub(super) fn stage(&self) -> Option<Stage> {
        match self.state {
            State::Ready => Some(Stage::Ready),
            State::Held if self.holder == HELD_BY_ROUTER => Some(Stage::Leaving),
            State::Held | State::Assigned => Some(Stage::Unacked),
            State::RetryDelay => Some(Stage::Delayed),
            State::DeadLetter | State::Refused => Some(Stage::Leaving),
            State::Removed => None,
        }
    }
}

/// Parameters of a dispatch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scan {
    /// Smallest position that may be ready.
    pub(super) cursor: u64,
    /// Exclusive upper bound on the positions to deliver.
    pub(super) end: u64,
    /// Messages with smaller sequence numbers may have been delivered in an earlier epoch.
    pub(super) redelivered_below: u64,
    /// Current time. Expired messages before `batch_start` are not delivered.
    pub(super) now_ms: u64,
    pub(super) batch_start: u64,
}

/// Number and size of messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    /// Number of messages.
    pub messages: u64,
    /// Size of their bodies in bytes.
    pub bytes: u64,
}

impl Amount {
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            messages: self.messages + other.messages,
            bytes: self.bytes + other.bytes,
        }
    }

    pub(crate) fn add(&mut self, bytes: u32) {
        self.messages += 1;
        self.bytes += u64::from(bytes);
    }

    pub(crate) fn subtract(&mut self, bytes: u32) {
        self.messages -= 1;
        self.bytes -= u64::from(bytes);
    }
}

/// Up to [`CHUNK_SLOTS`] consecutive positions.
#[derive(Debug)]
pub(super) struct Chunk {
    /// Position of the first slot.
    pub(super) position: u64,
    /// Base of the slots' sequence numbers.
    pub(super) sequence: u64,
    /// Number of ready slots (`ready`), and of slots that are not removed (`live`).
    pub(super) ready: u16,
    pub(super) live: u16,
    /// True if a message has ever been in a state other than ready. This decides whether snapshots [share](super::shared) the chunk.
    pub(super) had_unready: bool,
    /// Size of the bodies of ready messages.
    pub(super) ready_bytes: u64,
    /// Size of all messages that are not removed, with their properties and names.
    pub(super) stored_bytes: u64,
    pub(super) slots: Slots,
    /// Attributes by slot. `None` until a message has attributes.
    pub(super) extras: Option<Arc<Vec<Extra>>>,
    /// Keys by slot, up to the last indexed message. `None` until a message is indexed.
    pub(super) keys: Option<Arc<Vec<Option<KeyId>>>>,
    pub(super) transient: TransientMessages,
}

impl Chunk {
    pub(super) fn new(position: u64, sequence: u64, capacity: usize) -> Self {
        Self {
            position,
            sequence,
            ready: 0,
            live: 0,
            had_unready: false,
            ready_bytes: 0,
            stored_bytes: 0,
            slots: Slots::with_capacity(capacity),
            extras: None,
            keys: None,
            transient: TransientMessages::default(),
        }
    }

    /// Reuses an empty chunk at another position.
    pub(super) fn rewind(&mut self, position: u64, sequence: u64) {
        self.slots.clear();
        match self.extras.as_mut().map(Arc::get_mut) {
            Some(Some(extras)) => extras.clear(),
            _ => self.extras = None,
        }
        self.keys = None;
        self.transient.clear();
        self.had_unready = false;
        self.position = position;
        self.sequence = sequence;
    }

    /// Returns true if the chunk has a free slot and `sequence` fits in a 16-bit delta.
    ///
    /// A chunk shared with a snapshot counts as full unless it is tiny. Otherwise one message sent to thousands of
    /// queues would make them all copy a chunk, doubling their memory.
    pub(super) fn has_room_for(&self, sequence: u64) -> bool {
        let len = self.slots.len();
        len < CHUNK_SLOTS
            && (len < COPIED_SLOTS || !self.slots.is_shared())
            && sequence
                .checked_sub(self.sequence)
                .is_some_and(|distance| distance <= u16::MAX.into())
    }

    /// Adds a ready message. The caller has checked [`Self::has_room_for`].
    pub(super) fn push(&mut self, sequence: u64, body: Body, body_len: u32, extra: Extra) {
        let (location, flags) = match body {
            Body::Log {
                location,
                shared: true,
            } => (location, LOGGED | SHARED),
            Body::Log {
                location,
                shared: false,
            } => (location, LOGGED),
            Body::Memory(message) => (self.transient.push(message, body_len), 0),
            Body::Paged(_) => unreachable!("a new message is in memory or in the log"),
        };
        if extra != Extra::default() || self.extras.is_some() {
            self.extras_mut().push(extra);
        }
        let sequence = (sequence - self.sequence) as u16;
        let slot = Slot::ready(location, body_len, sequence, flags);
        self.slots.to_mut().push(slot);
        self.ready += 1;
        self.live += 1;
        self.ready_bytes += u64::from(body_len);
        self.stored_bytes += u64::from(location.len);
    }

    /// Returns the attributes of all current slots.
    fn extras_mut(&mut self) -> &mut Vec<Extra> {
        let slots = self.slots.len();
        let capacity = self.slots.capacity();
        let extras = self
            .extras
            .get_or_insert_with(|| Arc::new(Vec::with_capacity(capacity)));
        let extras = Arc::make_mut(extras);
        if extras.len() < slots {
            extras.resize(slots, Extra::default());
        }
        extras
    }

    pub(super) fn extra(&self, index: usize) -> Extra {
        self.extras
            .as_ref()
            .and_then(|extras| extras.get(index))
            .copied()
            .unwrap_or_default()
    }

    /// Returns the key of an indexed message.
    pub(super) fn key(&self, index: usize) -> Option<KeyId> {
        *self.keys.as_ref()?.get(index)?
    }

    /// Records the key of a message. Messages are indexed in order, so no later one has a key.
    pub(super) fn set_key(&mut self, index: usize, key: KeyId) {
        let keys = Arc::make_mut(self.keys.get_or_insert_default());
        keys.resize(index, None);
        keys.push(Some(key));
    }

    /// Returns the slots of the messages that have no key yet.
    pub(super) fn unindexed(&self) -> impl Iterator<Item = usize> {
        let indexed = self.keys.as_ref().map_or(0, |keys| keys.len());
        (indexed..self.slots.len()).filter(|index| self.contains(*index))
    }

    /// Returns the holder token of an unacknowledged message.
    pub(super) fn token_mut(&mut self, index: usize) -> Option<&mut u32> {
        self.slots
            .to_mut()
            .get_mut(index)
            .filter(|slot| slot.state == State::Held)
            .map(|slot| &mut slot.holder)
    }

    pub(super) fn set_count(&mut self, index: usize, count: u32) {
        self.extras_mut()[index].count = count;
    }

    /// Postpones expiry times by `millis`. Returns whether any message had one.
    pub(super) fn postpone_expiry(&mut self, millis: u64) -> bool {
        let Some(extras) = &mut self.extras else {
            return false;
        };
        let mut has_changed = false;
        for extra in Arc::make_mut(extras) {
            if extra.time_ms != 0 {
                extra.time_ms = extra.time_ms.saturating_add(millis);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Size of the bodies of messages that are not ready.
    pub(super) fn unready_bytes(&self) -> u64 {
        if self.live == self.ready {
            return 0;
        }
        self.slots
            .iter()
            .filter(|slot| !matches!(slot.state, State::Ready | State::Removed))
            .map(|slot| u64::from(slot.body_len))
            .sum()
    }

    /// Bytes of memory that the chunk uses, without transient messages.
    pub(super) fn memory_bytes(&self) -> usize {
        let extras = self
            .extras
            .as_ref()
            .map_or(0, |extras| extras.capacity() * size_of::<Extra>());
        let keys = self
            .keys
            .as_ref()
            .map_or(0, |keys| keys.capacity() * size_of::<KeyId>());
        size_of::<Self>()
            + self.slots.memory_bytes()
            + extras
            + keys
            + self.transient.memory_bytes()
    }

    pub(super) fn end(&self) -> u64 {
        self.position + self.slots.len() as u64
    }

    /// Returns the slots of the positions from `first` up to `end`.
    pub(super) fn indices(&self, first: u64, end: u64) -> Range<usize> {
        let index =
            |position: u64| (position.saturating_sub(self.position) as usize).min(self.slots.len());
        index(first)..index(end)
    }

    /// Delivers ready messages. Returns the position of the first message that was not delivered
    /// and the reason, or `None` if all were delivered.
    pub(super) fn deliver(
        &mut self,
        scan: &Scan,
        recipient: &mut impl Recipient,
        settlements: &mut SettlementLog,
    ) -> Option<(u64, StopReason)> {
        if self.ready == 0 {
            return None;
        }
        let Range { start, end } = self.indices(scan.cursor, scan.end);
        let extras = self
            .extras
            .as_ref()
            .map(|extras| &extras[..])
            .unwrap_or_default();
        let slots = self.slots.to_mut();
        for (index, slot) in (start..end).zip(&mut slots[start..]) {
            if slot.state != State::Ready {
                continue;
            }
            let position = self.position + index as u64;
            let extra = extras.get(index).copied().unwrap_or_default();
            if extra.is_expired(scan.now_ms) && position < scan.batch_start {
                return Some((position, StopReason::Expired));
            }
            let sequence = self.sequence + u64::from(slot.sequence);
            let logged = slot.has(LOGGED).then_some((slot.location, sequence));
            let Some(ack_mode) = recipient.next(slot.location.len, logged) else {
                return Some((position, StopReason::NoRecipient));
            };
            let redelivered =
                slot.has(REDELIVERED) || slot.has(LOGGED) && sequence < scan.redelivered_below;
            let bytes = slot.body_len;
            self.ready -= 1;
            self.ready_bytes -= u64::from(bytes);
            match ack_mode {
                AckMode::Hold(holder) => (slot.state, slot.holder) = (State::Held, holder),
                AckMode::Later => slot.state = State::Assigned,
                AckMode::Automatic => {
                    slot.state = State::Removed;
                    self.live -= 1;
                    self.stored_bytes -= u64::from(slot.location.len);
                }
            }
            let body = if slot.has(LOGGED) {
                if ack_mode == AckMode::Automatic {
                    settlements.push(sequence);
                }
                Body::Log {
                    location: slot.location,
                    shared: slot.has(SHARED),
                }
            } else {
                let body = if ack_mode == AckMode::Automatic {
                    self.transient.remove(index, slot)
                } else {
                    self.transient.get(index, slot)
                };
                body.expect("the chunk keeps a transient message until it is settled")
            };
            recipient.take(FoundMessage {
                position,
                redelivered,
                delivery_count: extra.count,
                bytes,
                body,
            });
            if self.ready == 0 {
                return None;
            }
        }
        None
    }

    /// Returns the first ready message from `cursor` on.
    pub(super) fn head(&self, cursor: u64) -> Option<u64> {
        if self.ready == 0 {
            return None;
        }
        let Range { start, .. } = self.indices(cursor, u64::MAX);
        let found = (start..self.slots.len()).find(|index| self.is_ready(*index))?;
        Some(self.position + found as u64)
    }

    /// See [`Store::oldest`](super::Store::oldest).
    pub(super) fn oldest(&self, ignored_holder: u32) -> Option<(u64, Body)> {
        let position = self.oldest_position(ignored_holder)?;
        Some((position, self.body((position - self.position) as usize)?))
    }

    /// Returns the position of the [oldest](Self::oldest) message.
    pub(super) fn oldest_position(&self, ignored_holder: u32) -> Option<u64> {
        if self.live == 0 {
            return None;
        }
        let index = self.slots.iter().position(|slot| match slot.state {
            State::Ready | State::Assigned => true,
            State::Held => slot.holder != ignored_holder,
            State::RetryDelay | State::DeadLetter | State::Refused | State::Removed => false,
        })?;
        Some(self.position + index as u64)
    }

    /// Returns the position of the first message that is not removed.
    pub(super) fn first_position(&self) -> Option<u64> {
        let mut slots = self.slots.iter();
        let index = slots.position(|slot| slot.state != State::Removed)?;
        Some(self.position + index as u64)
    }

    /// Indices of the ready messages from `position` on.
    pub(super) fn ready_indices(&self, position: u64) -> impl Iterator<Item = usize> {
        let end = if self.ready == 0 { 0 } else { u64::MAX };
        self.indices(position, end)
            .filter(|index| self.is_ready(*index))
    }

    pub(super) fn is_ready(&self, index: usize) -> bool {
        self.slots
            .get(index)
            .is_some_and(|slot| slot.state == State::Ready)
    }

    /// Returns a message without changing its state.
    pub(super) fn peek(&self, index: usize, redelivered_below: u64) -> Option<FoundMessage> {
        let slot = self.slots.get(index)?;
        let extra = self.extra(index);
        let is_older = slot.has(LOGGED) && self.sequence_of(&slot) < redelivered_below;
        Some(FoundMessage {
            position: self.position + index as u64,
            redelivered: slot.has(REDELIVERED) || is_older,
            delivery_count: extra.count,
            bytes: slot.body_len,
            body: self.body(index)?,
        })
    }

    /// Returns whether the slot holds a message that has not been removed.
    pub(super) fn contains(&self, index: usize) -> bool {
        self.slots
            .get(index)
            .is_some_and(|slot| slot.state != State::Removed)
    }

    /// Returns the body of a message.
    pub(super) fn body(&self, index: usize) -> Option<Body> {
        let slot = self.slots.get(index)?;
        if slot.has(LOGGED) {
            return Some(Body::Log {
                location: slot.location,
                shared: slot.has(SHARED),
            });
        }
        self.transient.get(index, &slot)
    }

    /// Changes the state of a message if its state is `from`. Returns the message.
    pub(super) fn transition(
        &mut self,
        index: usize,
        from: State,
        to: Transition,
        settlements: &mut SettlementLog,
    ) -> Option<FoundMessage> {
        let extra = self.extra(index);
        let slot = self
            .slots
            .to_mut()
            .get_mut(index)
            .filter(|slot| slot.state == from)?;
        let sequence = self.sequence + u64::from(slot.sequence);
        let bytes = slot.body_len;
        if from == State::Ready {
            self.ready -= 1;
            self.ready_bytes -= u64::from(bytes);
        }
        let redelivered = slot.has(REDELIVERED);
        match to {
            Transition::Ready { redelivered } => {
                slot.state = State::Ready;
                slot.flags |= if redelivered { REDELIVERED } else { 0 };
                self.ready += 1;
                self.ready_bytes += u64::from(bytes);
            }
            Transition::RetryDelay => {
                slot.state = State::RetryDelay;
                slot.flags |= REDELIVERED;
            }
            Transition::DeadLetter => slot.state = State::DeadLetter,
            Transition::Refused => slot.state = State::Refused,
            Transition::Held(holder) => (slot.state, slot.holder) = (State::Held, holder),
            Transition::Removed => {
                slot.state = State::Removed;
                self.live -= 1;
                self.stored_bytes -= u64::from(slot.location.len);
            }
        }
        let body = if slot.has(LOGGED) {
            if slot.state == State::Removed {
                settlements.push(sequence);
            }
            Body::Log {
                location: slot.location,
                shared: slot.has(SHARED),
            }
        } else if slot.state == State::Removed {
            self.transient.remove(index, slot)?
        } else {
            self.transient.get(index, slot)?
        };
        let position = self.position + index as u64;
        Some(FoundMessage {
            position,
            redelivered,
            delivery_count: extra.count,
            bytes,
            body,
        })
    }

    /// Removes unacknowledged messages for which `release` returns true.
    pub(super) fn finish(
        &mut self,
        first: u64,
        end: u64,
        settlements: &mut SettlementLog,
        release: &mut impl FnMut(u64, u32) -> bool,
    ) {
        if self.live == self.ready {
            return;
        }
        let range = self.indices(first, end);
        for (index, slot) in range.clone().zip(&mut self.slots.to_mut()[range]) {
            if slot.state != State::Held || !release(self.position + index as u64, slot.holder) {
                continue;
            }
            slot.state = State::Removed;
            self.live -= 1;
            self.stored_bytes -= u64::from(slot.location.len);
            if slot.has(LOGGED) {
                settlements.push(self.sequence + u64::from(slot.sequence));
            } else {
                self.transient.remove(index, slot);
            }
        }
    }

    /// Requeues unacknowledged messages for which `returns` returns true. Returns the first
    /// position.
    pub(super) fn requeue(
        &mut self,
        first: u64,
        end: u64,
        redelivered: bool,
        mut returns: impl FnMut(u32) -> bool,
    ) -> Option<u64> {
        if self.live == self.ready {
            return None;
        }
        let range = self.indices(first, end);
        let mut first = None;
        for (index, slot) in range.clone().zip(&mut self.slots.to_mut()[range]) {
            if slot.state == State::Held && returns(slot.holder) {
                slot.state = State::Ready;
                slot.flags |= if redelivered { REDELIVERED } else { 0 };
                self.ready += 1;
                self.ready_bytes += u64::from(slot.body_len);
                first = first.or(Some(self.position + index as u64));
            }
        }
        first
    }

    /// Unacknowledged messages between two positions.
    pub(super) fn held(&self, first: u64, end: u64) -> impl Iterator<Item = Held> {
        let range = if self.live == self.ready {
            0..0
        } else {
            self.indices(first, end)
        };
        range.filter_map(|index| {
            let slot = self.slots.get(index)?;
            (slot.state == State::Held).then(|| Held {
                position: self.position + index as u64,
                holder: slot.holder,
                sequence: slot.has(LOGGED).then(|| self.sequence_of(&slot)),
                delivery_count: self.extra(index).count,
            })
        })
    }

    /// Removes ready messages by sequence number.
    pub(super) fn forget(&mut self, first: u64, end: u64) {
        let sequence = self.sequence;
        for index in self.slots_below(first)..self.slots.len() {
            let slot = &mut self.slots.to_mut()[index];
            if sequence + u64::from(slot.sequence) >= end {
                return;
            }
            if slot.state == State::Ready && slot.has(LOGGED) {
                slot.state = State::Removed;
                self.ready -= 1;
                self.live -= 1;
                self.ready_bytes -= u64::from(slot.body_len);
                self.stored_bytes -= u64::from(slot.location.len);
            }
        }
    }

    fn sequence_of(&self, slot: &Slot) -> u64 {
        self.sequence + u64::from(slot.sequence)
    }

    /// Returns the sequence number of a logged message that is not removed.
    pub(super) fn sequence_at(&self, index: usize) -> Option<u64> {
        let slot = self.slots.get(index)?;
        let is_logged = slot.has(LOGGED) && slot.state != State::Removed;
        is_logged.then(|| self.sequence_of(&slot))
    }

    /// Returns the number of slots with smaller sequence numbers.
    pub(super) fn slots_below(&self, sequence: u64) -> usize {
        self.slots
            .count_below(sequence.saturating_sub(self.sequence))
    }

    /// Returns the slot of a logged message that is not removed.
    pub(super) fn index_of(&self, sequence: u64) -> Option<usize> {
        let start = self.slots_below(sequence);
        let mut same = (start..self.slots.len()).map_while(|index| {
            let slot = self.slots.get(index)?;
            (self.sequence_of(&slot) == sequence).then_some((index, slot))
        });
        // Transient messages before the logged one have the same sequence number.
        same.find(|(_, slot)| slot.has(LOGGED) && slot.state != State::Removed)
            .map(|(index, _)| index)
    }

    pub(super) fn set_location(&mut self, sequence: u64, location: Location) {
        if let Some(index) = self.index_of(sequence) {
            // The copy has the length of the original.
            let slot = &mut self.slots.to_mut()[index];
            slot.location.segment = location.segment;
            slot.location.offset = location.offset;
            // Compaction moves messages in order, so the chunk can be repacked after its last slot.
            if index + 1 == self.slots.len() {
                self.slots.pack();
            }
        }
    }

    /// Returns the transient messages from `position` on that still point into their batch's buffer.
    pub(super) fn memory_from(&mut self, position: u64) -> impl Iterator<Item = &mut Message> {
        let Range { start, .. } = self.indices(position, u64::MAX);
        let mut slots = (start..self.slots.len()).filter_map(|index| self.slots.get(index));
        let first = slots.find(|slot| !slot.has(LOGGED));
        self.transient.unshared_from(first)
    }

    /// Pages out in-memory messages from the front until `bytes` is reached. Returns false if the pager refuses them.
    pub(super) fn page_out(&mut self, bytes: u64, pager: &mut dyn Pager) -> bool {
        let mut indices = Vec::new();
        let mut messages = Vec::new();
        let mut size = 0;
        for (index, slot) in self.slots.iter().enumerate() {
            if size >= bytes {
                break;
            }
            if !slot.has(LOGGED | PAGED)
                && slot.state != State::Removed
                && let Some(Body::Memory(message)) = self.transient.get(index, &slot)
            {
                size += message.size() as u64;
                indices.push(index);
                messages.push(message);
            }
        }
        let Some(paged) = pager.write(&messages) else {
            return false;
        };
        for (index, paged) in indices.into_iter().zip(paged) {
            let slot = &mut self.slots.to_mut()[index];
            self.transient.replace(index, slot, paged);
        }
        if self.slots.len() == CHUNK_SLOTS {
            self.slots.pack();
        }
        true
    }
}
