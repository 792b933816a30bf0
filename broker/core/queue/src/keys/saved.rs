//! The table of keys in a snapshot. Messages in the snapshot refer to it by [`KeyId`].
//!
//! ```text
//! table  count varint | count × (id varint | hash u64, little-endian | length of the name + 1, or 0 for none, varint | name)
//! ```

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::num::NonZeroU32;

use warren_model::encoding::{put_varint, take_varint};

use super::{KeyId, KeyIndex, KeyLabel};

/// A decoded table.
#[derive(Debug, Default)]
pub(crate) struct SavedKeys(BTreeMap<KeyId, KeyLabel>);

impl KeyIndex {
    /// Returns the encoded table.
    pub(crate) fn save(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(self.keys.len() as u64, &mut out);
        for (slot, key) in &self.keys {
            put_varint(KeyId::from_slot(slot).0.get().into(), &mut out);
            out.extend_from_slice(&key.label.hash.to_le_bytes());
            match &key.label.name {
                Some(name) => {
                    put_varint(name.len() as u64 + 1, &mut out);
                    out.extend_from_slice(name.as_bytes());
                }
                None => put_varint(0, &mut out),
            }
        }
        out
    }
}

impl SavedKeys {
    /// Decodes a table and advances `bytes` past it. Returns `None` if it is malformed.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut labels = BTreeMap::new();
        for _ in 0..take_varint(bytes)? {
            let id = NonZeroU32::new(take_varint(bytes)?.try_into().ok()?)?;
            let hash = u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?);
            let name = match take_varint(bytes)?.checked_sub(1) {
                Some(len) => {
                    let name = bytes.split_off(..usize::try_from(len).ok()?)?;
                    Some(str::from_utf8(name).ok()?.into())
                }
                None => None,
            };
            labels.insert(KeyId(id), KeyLabel { hash, name });
        }
        Some(Self(labels))
    }

    pub(crate) fn get(&self, id: KeyId) -> Option<&KeyLabel> {
        self.0.get(&id)
    }
}
