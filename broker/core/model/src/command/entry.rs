//! Builds log entries and prepares them for writing.
//!
//! A shard fills an [`Entry`]. [`Entry::seal`] fixes its order in the message log, and
//! [`SealedEntry::place`] produces the final bytes once the location is known.

use alloc::vec::Vec;

use bytes::Bytes;

use super::placement::PlacedParts;
use super::{ENTRY_HEADER_LEN, EntryHeader, Publish, SharedMessage};
use crate::location::Place;

/// The commands of one entry, from `Shard::take_entry`.
#[derive(Debug, Clone)]
pub struct Entry {
    header: EntryHeader,
    parts: Vec<Part>,
    /// Total size of the header and parts in bytes.
    len: usize,
}

/// A run of commands that contains either only publishes or none.
#[derive(Debug, Clone)]
struct Part {
    commands: Bytes,
    /// The messages that the links in `commands` refer to, in order.
    linked: Vec<SharedMessage>,
}

/// An entry whose order in the message log has been fixed.
#[derive(Debug)]
pub struct SealedEntry {
    entry: Entry,
    /// Linked messages that no earlier entry stores. They are written after the commands.
    stored: Vec<SharedMessage>,
}

impl Entry {
    /// Creates an entry without commands.
    pub fn new(header: EntryHeader) -> Self {
        Self {
            header: EntryHeader {
                commands: 0,
                ..header
            },
            parts: Vec::new(),
            len: ENTRY_HEADER_LEN,
        }
    }

    /// Appends `count` commands, and returns their offset in the entry.
    pub fn push(&mut self, commands: Bytes, count: u32, linked: Vec<SharedMessage>) -> u32 {
        let offset = self.len as u32;
        self.len += commands.len();
        self.header.commands += count;
        self.parts.push(Part { commands, linked });
        offset
    }

    /// Returns the number of commands pushed so far.
    pub fn command_count(&self) -> u32 {
        self.header.commands
    }

    /// Returns the maximum length of the sealed entry in bytes.
    pub fn max_len(&self) -> usize {
        let unclaimed = self.linked().filter(|message| !message.is_claimed());
        self.len + unclaimed.map(SharedMessage::size).sum::<usize>()
    }

    /// Seals the entry, making it responsible for storing any linked messages that no other entry
    /// stores yet. Entries from all shards must be appended in the order they were sealed.
    pub fn seal(self) -> SealedEntry {
        let stored = self.linked().filter(|message| message.claim());
        SealedEntry {
            stored: stored.cloned().collect(),
            entry: self,
        }
    }

    fn linked(&self) -> impl Iterator<Item = &SharedMessage> {
        self.parts.iter().flat_map(|part| &part.linked)
    }
}

impl SealedEntry {
    /// Length in bytes.
    #[expect(clippy::len_without_is_empty, reason = "an entry has a header")]
    pub fn len(&self) -> usize {
        self.entry.len + self.stored.iter().map(SharedMessage::size).sum::<usize>()
    }

    /// The shared messages that this entry stores.
    pub fn stored(&self) -> &[SharedMessage] {
        &self.stored
    }

    /// Returns the payload to write at `at`. The entry's timestamp becomes the arrival time of each
    /// message.
    ///
    /// # Panics
    /// If a linked message is stored by an earlier sealed entry that hasn't been placed yet.
    pub fn place(&self, at: impl Into<Place>) -> Vec<Bytes> {
        let place = at.into();
        let mut offset = self.entry.len as u32;
        for message in &self.stored {
            let len = message.size() as u32;
            if let Some(at) = place.at.part(offset, len) {
                message.set_location(at);
            }
            offset += len;
        }
        let header = EntryHeader {
            commands: self.entry.header.commands + self.stored.len() as u32,
            ..self.entry.header
        };
        let mut placed = PlacedParts::new(place);
        placed.add_header(&header.encode());
        for part in &self.entry.parts {
            placed.add_commands(&part.with_locations(), header.now_ms);
        }
        for message in &self.stored {
            placed.add_commands(message.command(), header.now_ms);
        }
        placed.finish()
    }
}

impl Part {
    /// Returns the commands with the locations in their links filled in.
    fn with_locations(&self) -> Bytes {
        if self.linked.is_empty() {
            return self.commands.clone();
        }
        let mut commands = Vec::with_capacity(self.commands.len());
        let mut linked = self.linked.iter();
        let mut rest = &self.commands[..];
        while let Ok(publish) = Publish::decode(rest) {
            let message = publish.link().and_then(|_| linked.next());
            match message.map(SharedMessage::location) {
                Some(stored) => {
                    let stored =
                        stored.expect("entries are appended in the order of their sealing");
                    publish.encode_link_to(stored, &mut commands);
                }
                None => commands.extend_from_slice(&rest[..publish.len()]),
            }
            rest = &rest[publish.len()..];
        }
        Bytes::from(commands)
    }
}
