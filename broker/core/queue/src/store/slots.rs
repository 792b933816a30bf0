//! The slots of a chunk. A waiting message takes 8 or 10 bytes, and one that a client holds 24 bytes.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_model::Location;

use super::chunk::{Slot, State};

/// Slots in the order of their positions. Clones share their memory until one of them changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Slots {
    /// Empty while the slots are packed.
    open: Arc<Vec<Slot>>,
    packed: Option<Arc<PackedSlots>>,
}

/// Slots of ready messages with the same flags, in one segment of the log.
#[derive(Debug)]
struct PackedSlots {
    segment: u32,
    flags: u8,
    slots: Box<[PackedSlot]>,
    overheads: Overheads,
}

/// Per-message bytes other than the body: properties, names and log framing.
#[derive(Debug)]
enum Overheads {
    /// All messages have this overhead, which is usual for the messages of one application.
    Equal(u16),
    /// The overhead by slot.
    Different(Box<[u16]>),
}

/// The fields of a [`Slot`] that vary within a packed chunk.
#[derive(Debug)]
struct PackedSlot {
    offset: u32,
    len: u16,
    sequence: u16,
}

const _: () = assert!(size_of::<PackedSlot>() == 8);

impl Slots {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self {
            open: Arc::new(Vec::with_capacity(capacity)),
            packed: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        match &self.packed {
            Some(packed) => packed.slots.len(),
            None => self.open.len(),
        }
    }

    /// Number of slots that fit without reallocating.
    pub(super) fn capacity(&self) -> usize {
        self.open.capacity().max(self.len())
    }

    /// Bytes of memory that the slots use.
    pub(super) fn memory_bytes(&self) -> usize {
        let packed = self.packed.as_ref();
        self.open.capacity() * size_of::<Slot>() + packed.map_or(0, |packed| packed.memory_bytes())
    }

    pub(super) fn is_packed(&self) -> bool {
        self.packed.is_some()
    }

    /// Returns true if a snapshot shares the slots, so that a change would have to copy them.
    #[inline]
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.open) > 1
    }

    pub(super) fn get(&self, index: usize) -> Option<Slot> {
        match &self.packed {
            Some(packed) => packed.get(index),
            None => self.open.get(index).copied(),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Slot> {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    /// Returns the number of slots whose [`Slot::sequence`] is below `sequence`.
    pub(super) fn count_below(&self, sequence: u64) -> usize {
        match &self.packed {
            Some(packed) => packed
                .slots
                .partition_point(|slot| u64::from(slot.sequence) < sequence),
            None => self
                .open
                .partition_point(|slot| u64::from(slot.sequence) < sequence),
        }
    }

    /// Returns the slots for modification, unpacking them if necessary.
    #[inline]
    pub(super) fn to_mut(&mut self) -> &mut Vec<Slot> {
        if let Some(packed) = self.packed.take() {
            let slots = (0..packed.slots.len()).map(|index| packed.unpack(index));
            self.open = Arc::new(slots.collect());
        }
        Arc::make_mut(&mut self.open)
    }

    pub(super) fn clear(&mut self) {
        self.packed = None;
        match Arc::get_mut(&mut self.open) {
            Some(slots) => slots.clear(),
            None => self.open = Arc::default(),
        }
    }

    /// Packs the slots if all messages are ready, have the same flags and are in the same segment.
    pub(super) fn pack(&mut self) {
        if let Some(packed) = PackedSlots::new(&self.open) {
            self.open = Arc::default();
            self.packed = Some(Arc::new(packed));
        }
    }
}

impl PackedSlot {
    /// Returns `None` if the slot is not ready, differs from the `first` one in a shared field, or is too long.
    fn new(slot: &Slot, first: &Slot) -> Option<Self> {
        let is_alike = slot.state == State::Ready
            && slot.flags == first.flags
            && slot.location.segment == first.location.segment;
        if !is_alike {
            return None;
        }
        Some(Self {
            offset: slot.location.offset,
            len: slot.location.len.try_into().ok()?,
            sequence: slot.sequence,
        })
    }
}

impl PackedSlots {
    /// Returns `None` if the slots differ too much, or if there are none.
    fn new(slots: &[Slot]) -> Option<Self> {
        let first = slots.first()?;
        Some(Self {
            segment: first.location.segment,
            flags: first.flags,
            slots: slots
                .iter()
                .map(|slot| PackedSlot::new(slot, first))
                .collect::<Option<_>>()?,
            overheads: Overheads::new(slots)?,
        })
    }

    fn memory_bytes(&self) -> usize {
        let overheads = match &self.overheads {
            Overheads::Equal(_) => 0,
            Overheads::Different(overheads) => size_of_val(&**overheads),
        };
        size_of_val(&*self.slots) + overheads
    }

    fn get(&self, index: usize) -> Option<Slot> {
        (index < self.slots.len()).then(|| self.unpack(index))
    }

    fn unpack(&self, index: usize) -> Slot {
        let slot = &self.slots[index];
        let overhead = match &self.overheads {
            Overheads::Equal(overhead) => *overhead,
            Overheads::Different(overheads) => overheads[index],
        };
        let location = Location {
            segment: self.segment,
            offset: slot.offset,
            len: slot.len.into(),
        };
        let body_len = u32::from(slot.len - overhead);
        Slot::ready(location, body_len, slot.sequence, self.flags)
    }
}

impl Overheads {
    /// Returns `None` if an overhead is too large, or if there are no slots.
    fn new(slots: &[Slot]) -> Option<Self> {
        let first = overhead_of(slots.first()?)?;
        if slots.iter().all(|slot| overhead_of(slot) == Some(first)) {
            return Some(Self::Equal(first));
        }
        let overheads = slots.iter().map(overhead_of).collect::<Option<_>>()?;
        Some(Self::Different(overheads))
    }
}

fn overhead_of(slot: &Slot) -> Option<u16> {
    u16::try_from(slot.location.len - slot.body_len).ok()
}
