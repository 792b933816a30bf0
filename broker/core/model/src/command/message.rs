//! The in-memory form of a message, which keeps the content header as the publisher encoded it.

use alloc::borrow::Cow;
use alloc::string::String;

use bytes::Bytes;

use super::{EntryError, Extensions, Publish};
use crate::encoding::bit_if;
use crate::limits::DEAD_LETTER_DOUBLINGS;
use crate::location::Place;

/// A routed message. A single reference-counted buffer holds the extensions (if any), exchange
/// name, routing key, content header payload and body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    bytes: Bytes,
    exchange_len: u8,
    routing_key_len: u16,
    /// [`DEAD_LETTER`], [`EXTENSIONS`], [`SHARED`] and [`DOUBLINGS`], packed into one byte because
    /// queues hold a `Message` for every transient message.
    marks: u8,
    header_len: u32,
}

const _: () = assert!(size_of::<Message>() == size_of::<Bytes>() + 8);

const DEAD_LETTER: u8 = 1 << 7;
const EXTENSIONS: u8 = 1 << 6;
const SHARED: u8 = 1 << 5;
const DOUBLINGS: u8 = SHARED - 1;

const _: () = assert!(DEAD_LETTER_DOUBLINGS < DOUBLINGS);

impl Message {
    /// Extracts the message from a publish command (see [`crate::command`]) that did not come from
    /// the message log, without copying.
    ///
    /// # Errors
    /// Fails if the checksum doesn't match, if `command` isn't exactly one publish containing a
    /// message, or if the exchange name isn't UTF-8.
    pub fn from_publish(command: Bytes) -> Result<Self, EntryError> {
        let publish = Publish::decode(&command)?;
        publish.check_unplaced()?;
        Self::of_whole(&command, &publish)
    }

    /// Extracts the message from a publish command read from the message log at `at`, without
    /// copying.
    ///
    /// # Errors
    /// Fails like [`Self::from_publish`], and also if `command` was written for a different place.
    pub fn from_log(command: &Bytes, at: impl Into<Place>) -> Result<Self, EntryError> {
        let publish = Publish::decode(command)?;
        publish.check_at(at)?;
        Self::of_whole(command, &publish)
    }

    fn of_whole(command: &Bytes, publish: &Publish<'_>) -> Result<Self, EntryError> {
        if publish.len() != command.len() || publish.link().is_some() {
            return Err(EntryError::Message);
        }
        publish.check_exchange()?;
        Ok(Self::within(command, 0, publish))
    }

    /// Extracts the message from the publish at offset `from` in `commands`. The exchange name must
    /// already have been validated.
    #[inline(always)]
    pub fn within(commands: &Bytes, from: usize, publish: &Publish<'_>) -> Self {
        let message = publish.message();
        Self {
            bytes: commands.slice(from + message.start..from + message.end),
            exchange_len: publish.exchange_len,
            routing_key_len: publish.routing_key_len,
            marks: bit_if(DEAD_LETTER, publish.is_dead_letter())
                | bit_if(EXTENSIONS, publish.has_extensions())
                | publish.doublings().min(DOUBLINGS),
            header_len: publish.header_len,
        }
    }

    /// Marks the buffer as holding only this message and being shared between queues.
    pub(crate) fn shared(mut self) -> Self {
        self.marks |= SHARED;
        self
    }

    /// Returns true if the message has a dedicated buffer shared between queues, so copying it
    /// would only waste memory.
    pub fn is_shared(&self) -> bool {
        self.marks & SHARED != 0
    }

    /// Returns this message backed by the copy at the front of `bytes`, and advances `bytes` past
    /// it.
    pub fn moved_to(&self, bytes: &mut Bytes) -> Self {
        Self {
            bytes: bytes.split_to(self.bytes.len()),
            ..*self
        }
    }

    /// Returns a copy in a buffer of its own, with at most `body_bytes` of the body.
    pub fn truncated_copy(&self, body_bytes: usize) -> Self {
        let len = self.size() - self.body().len().saturating_sub(body_bytes);
        Self {
            bytes: Bytes::copy_from_slice(&self.bytes[..len]),
            ..*self
        }
    }

    /// Returns whether anything else references this message's buffer.
    pub fn has_clones(&self) -> bool {
        !self.bytes.is_unique()
    }

    /// Returns the metadata that [`Self::from_layout`] needs to rebuild the message from
    /// [`Self::as_bytes`]. The format is only valid within this process.
    pub fn layout(&self) -> [u8; 8] {
        let [k0, k1] = self.routing_key_len.to_le_bytes();
        let [h0, h1, h2, h3] = self.header_len.to_le_bytes();
        [
            self.marks & !SHARED,
            self.exchange_len,
            k0,
            k1,
            h0,
            h1,
            h2,
            h3,
        ]
    }

    /// Rebuilds a message from its [layout](Self::layout) and bytes. Returns `None` if the two are
    /// inconsistent.
    pub fn from_layout(layout: [u8; 8], bytes: Bytes) -> Option<Self> {
        let [marks, exchange_len, k0, k1, header_len @ ..] = layout;
        let message = Self {
            bytes,
            exchange_len,
            routing_key_len: u16::from_le_bytes([k0, k1]),
            marks,
            header_len: u32::from_le_bytes(header_len),
        };
        let before_body = message.names_len() + message.header_len as usize;
        (before_body <= message.parts().len()).then_some(message)
    }

    /// All parts, concatenated.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Exchange to which the message was published.
    #[inline]
    pub fn exchange(&self) -> &str {
        if self.exchange_len == 0 {
            return "";
        }
        // Already validated by the session or the log reader.
        core::str::from_utf8(&self.parts()[..usize::from(self.exchange_len)]).unwrap_or_default()
    }

    /// The routing key, which can be up to 65,535 bytes long and need not be valid UTF-8.
    #[inline]
    pub fn routing_key(&self) -> &[u8] {
        &self.parts()[usize::from(self.exchange_len)..self.names_len()]
    }

    /// The routing key truncated to the 255 bytes that AMQP 0-9-1 allows. A UTF-8 key is truncated
    /// at a character boundary.
    #[inline]
    pub fn short_routing_key(&self) -> &[u8] {
        short_key(self.routing_key())
    }

    /// Payload of the content header frame.
    #[inline]
    pub fn header(&self) -> &[u8] {
        let start = self.names_len();
        &self.parts()[start..start + self.header_len as usize]
    }

    /// The body.
    #[inline]
    pub fn body(&self) -> &[u8] {
        &self.parts()[self.names_len() + self.header_len as usize..]
    }

    /// Returns true if the broker dead-lettered this message and wrote its `x-death` header.
    pub fn is_dead_letter(&self) -> bool {
        self.marks & DEAD_LETTER != 0
    }

    /// Extra data, such as the message's properties in another protocol's format.
    #[inline]
    pub fn extensions(&self) -> Extensions<'_> {
        if self.marks & EXTENSIONS == 0 {
            return Extensions::default();
        }
        // `Publish::decode` has already validated the length.
        Extensions::decode(&mut &self.bytes[..]).unwrap_or_default()
    }

    /// Base-2 logarithm of the number of copies that dead-lettering has made of the message.
    pub fn doublings(&self) -> u8 {
        self.marks & DOUBLINGS
    }

    /// Size in bytes, including the body.
    #[inline]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the bytes after the extensions.
    #[inline]
    fn parts(&self) -> &[u8] {
        let mut parts = &self.bytes[..];
        if self.marks & EXTENSIONS != 0 {
            Extensions::decode(&mut parts);
        }
        parts
    }

    #[inline]
    fn names_len(&self) -> usize {
        usize::from(self.exchange_len) + usize::from(self.routing_key_len)
    }
}

/// See [`Message::short_routing_key`].
#[inline]
pub fn short_key(key: &[u8]) -> &[u8] {
    let max = usize::from(u8::MAX);
    if key.len() <= max {
        return key;
    }
    // Clients decode the key as text, and some fail on a truncated character.
    let len = core::str::from_utf8(key).map_or(max, |text| text.floor_char_boundary(max));
    &key[..len]
}

/// Converts a routing key to the string used for bindings, hashing and permission checks.
///
/// Each invalid UTF-8 byte maps to a distinct private-use character (U+100080 to U+1000FF), so
/// different binary keys still hash differently.
#[inline]
pub fn routing_text(key: &[u8]) -> Cow<'_, str> {
    core::str::from_utf8(key).map_or_else(|_| Cow::Owned(escape_invalid(key)), Cow::Borrowed)
}

#[cold]
fn escape_invalid(key: &[u8]) -> String {
    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        text.push_str(chunk.valid());
        let invalid = chunk.invalid().iter();
        text.extend(invalid.filter_map(|byte| char::from_u32(0x10_0000 + u32::from(*byte))));
    }
    text
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::QueueId;
    use crate::command::{Attributes, PublishHead};

    fn publish(names: (&[u8], &[u8]), header: &[u8], body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let exchange_len = names.0.len() as u8;
        let key_len = names.1.len() as u16;
        let queues = [QueueId(1), QueueId(2)].into_iter();
        PublishHead {
            exchange_len,
            routing_key_len: key_len,
            header_len: header.len() as u32,
            body_len: body.len() as u32,
            attributes: Attributes::default(),
        }
        .encode(queues, &mut out);
        [names.0, names.1, header, body]
            .iter()
            .for_each(|part| out.extend_from_slice(part));
        out
    }

    #[test]
    fn message_returns_its_parts() {
        let bytes = publish((b"ex", b"key"), b"HDR", b"body");
        let message =
            Message::from_publish(Bytes::from(bytes)).expect("the bytes are one publish command");
        assert_eq!(
            (message.exchange(), message.routing_key()),
            ("ex", &b"key"[..])
        );
        assert_eq!(
            (message.header(), message.body()),
            (&b"HDR"[..], &b"body"[..])
        );
        assert_eq!(message.size(), 12);
    }

    #[test]
    fn long_routing_key_is_kept_and_cut_for_amqp_0_9_1() {
        let ascii = "k".repeat(65_535);
        let accented = "é".repeat(200);
        for (key, short_len) in [
            (&ascii.as_bytes()[..255], 255),
            (&ascii.as_bytes()[..256], 255),
            (ascii.as_bytes(), 255),
            (accented.as_bytes(), 254),
            (&[0xff; 300][..], 255),
        ] {
            let bytes = publish((b"ex", key), b"HDR", b"body");
            let message = Message::from_publish(Bytes::from(bytes)).expect("a publish");
            assert_eq!(message.routing_key(), key);
            assert_eq!(message.short_routing_key(), &key[..short_len]);
            assert_eq!(message.body(), b"body");
        }
    }

    #[test]
    fn only_a_single_publish_is_a_message() {
        let whole = publish((b"ex", b"key"), b"HDR", b"body");
        for cut in 0..whole.len() {
            assert!(
                Message::from_publish(Bytes::copy_from_slice(&whole[..cut])).is_err(),
                "cut at {cut}"
            );
        }
        let longer = [&whole[..], b"x"].concat();
        assert_eq!(
            Message::from_publish(Bytes::from(longer)),
            Err(EntryError::Message)
        );
    }

    #[test]
    fn different_binary_keys_have_different_texts() {
        let keys = (0..=u16::MAX).map(|key| routing_text(&key.to_be_bytes()).into_owned());
        let texts: alloc::collections::BTreeSet<_> = keys.collect();
        assert_eq!(texts.len(), 1 << 16);
        assert_eq!(routing_text(b"a.\xe9.b"), "a.\u{1000e9}.b");
    }

    #[test]
    fn invalid_utf8_in_the_exchange_is_rejected() {
        for names in [(&b"\xff"[..], &b"k"[..]), (b"\xc3", b"\xa4")] {
            let bytes = Bytes::from(publish(names, b"", b""));
            assert_eq!(Message::from_publish(bytes), Err(EntryError::Message));
        }
    }
}
