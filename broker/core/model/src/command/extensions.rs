//! Optional tag-length-value fields attached to a message.

use alloc::vec::Vec;

use crate::encoding::{put_varint, take_varint};

/// Extra data that queues store with a message without interpreting it.
///
/// Unknown tags are preserved, even through dead-lettering, so adding a tag doesn't require a new
/// [machine version](super::MACHINE_VERSION).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extension<'a> {
    /// Meaning of the value.
    pub tag: u64,
    /// The value.
    pub value: &'a [u8],
}

impl Extension<'_> {
    /// Tag for properties published by an AMQP 1.0 client, in their original encoding.
    pub const AMQP_1_0_PROPERTIES: u64 = 1;
    /// Tag for properties published by an MQTT client.
    pub const MQTT_PROPERTIES: u64 = 2;
    /// Tag for headers published by a STOMP client.
    pub const STOMP_HEADERS: u64 = 3;
    /// Tag marking a message that may already have been delivered before it was moved, restored or
    /// dead-lettered to this queue. Its value is empty.
    pub const REDELIVERED: u64 = 4;
    /// Tag for the number of failed deliveries that a dead letter had in its source queue, as a varint.
    pub const FAILED_DELIVERIES: u64 = 5;

    /// Appends the extension to a list for [`Extensions::new`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(self.tag, out);
        put_varint(self.value.len() as u64, out);
        out.extend_from_slice(self.value);
    }
}

/// A message's encoded extensions. Iteration stops at the first truncated one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Extensions<'a>(&'a [u8]);

impl<'a> Extensions<'a> {
    /// The list with only [`Extension::REDELIVERED`].
    pub const REDELIVERED: Self = Self(&[Extension::REDELIVERED as u8, 0]);

    /// Creates the list from the output of [`Extension::encode`].
    pub fn new(encoded: &'a [u8]) -> Self {
        Self(encoded)
    }

    /// Returns true if the message has no extensions.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the extensions in the order of their encoding.
    pub fn list(&self) -> impl Iterator<Item = Extension<'a>> + use<'a> {
        let mut rest = self.0;
        core::iter::from_fn(move || {
            let tag = take_varint(&mut rest)?;
            let value = take_with_len(&mut rest)?;
            Some(Extension { tag, value })
        })
    }

    /// Returns whether the list has [`Extension::REDELIVERED`].
    #[inline]
    pub fn is_redelivered(&self) -> bool {
        self.list().any(|it| it.tag == Extension::REDELIVERED)
    }

    /// Returns the encoded list, adding [`Extension::REDELIVERED`] if it is missing.
    pub fn with_redelivered(&self) -> Vec<u8> {
        if self.is_redelivered() {
            self.0.to_vec()
        } else {
            [Self::REDELIVERED.0, self.0].concat()
        }
    }

    /// Returns the value of [`Extension::FAILED_DELIVERIES`], or 0.
    pub fn failed_deliveries(&self) -> u64 {
        let found = self
            .list()
            .find(|it| it.tag == Extension::FAILED_DELIVERIES);
        found
            .and_then(|mut it| take_varint(&mut it.value))
            .unwrap_or(0)
    }

    /// Returns the encoded list with a new value for [`Extension::FAILED_DELIVERIES`]. A `count` of 0 removes it.
    pub fn with_failed_deliveries(&self, count: u64) -> Vec<u8> {
        let tag = Extension::FAILED_DELIVERIES;
        let mut encoded = Vec::new();
        for other in self.list().filter(|it| it.tag != tag) {
            other.encode(&mut encoded);
        }
        if count > 0 {
            let mut value = Vec::new();
            put_varint(count, &mut value);
            Extension { tag, value: &value }.encode(&mut encoded);
        }
        encoded
    }

    /// Appends the list with a length prefix.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(self.0.len() as u64, out);
        out.extend_from_slice(self.0);
    }

    /// Decodes the output of [`Self::encode`], and advances `bytes` past it.
    pub(crate) fn decode(bytes: &mut &'a [u8]) -> Option<Self> {
        take_with_len(bytes).map(Self)
    }
}

fn take_with_len<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_varint(bytes)?).ok()?;
    let (value, rest) = bytes.split_at_checked(len)?;
    *bytes = rest;
    Some(value)
}
