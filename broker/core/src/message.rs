//! A message with the encoded header of its publisher.

use alloc::borrow::Cow;
use alloc::string::String;

use bytes::Bytes;

use crate::command::{EntryError, Publish};

/// A routed message. One shared buffer contains the exchange name, routing key, payload of the
/// content header, and body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    bytes: Bytes,
    exchange_len: u8,
    routing_key_len: u8,
    dead_letter: bool,
    doublings: u8,
    header_len: u32,
}

impl Message {
    /// Creates the message of a publish command (see [`crate::command`]) without copying it.
    ///
    /// # Errors
    /// `command` does not match its checksum, is not exactly one publish command, or the name of
    /// its exchange is not UTF-8.
    pub fn from_publish(command: Bytes) -> Result<Self, EntryError> {
        let publish = Publish::decode(&command)?;
        if publish.len() != command.len() {
            return Err(EntryError::Message);
        }
        publish.check()?;
        publish.check_exchange()?;
        Ok(Self::within(&command, 0, &publish))
    }

    /// Creates the message of the publish at offset `from` of `commands`. The name of its exchange
    /// was checked before.
    pub(crate) fn within(commands: &Bytes, from: usize, publish: &Publish<'_>) -> Self {
        let message = publish.message();
        Self {
            bytes: commands.slice(from + message.start..from + message.end),
            exchange_len: publish.exchange_len,
            routing_key_len: publish.routing_key_len,
            dead_letter: publish.is_dead_letter(),
            doublings: publish.doublings(),
            header_len: publish.header_len,
        }
    }

    /// Returns the message with its bytes in the front part of `bytes`, and advances `bytes`.
    pub(crate) fn moved_to(&self, bytes: &mut Bytes) -> Self {
        Self {
            bytes: bytes.split_to(self.bytes.len()),
            ..*self
        }
    }

    /// All parts, concatenated.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Exchange to which the message was published.
    pub fn exchange(&self) -> &str {
        // The session or the log reader has checked the name.
        core::str::from_utf8(&self.bytes[..usize::from(self.exchange_len)]).unwrap_or_default()
    }

    /// Routing key of the publish. May be invalid UTF-8.
    pub fn routing_key(&self) -> &[u8] {
        &self.bytes[usize::from(self.exchange_len)..self.names_len()]
    }

    /// Payload of the content header frame.
    pub fn header(&self) -> &[u8] {
        let start = self.names_len();
        &self.bytes[start..start + self.header_len as usize]
    }

    /// The body.
    pub fn body(&self) -> &[u8] {
        &self.bytes[self.names_len() + self.header_len as usize..]
    }

    /// Returns true for a dead letter, whose header `x-death` the broker wrote.
    pub fn is_dead_letter(&self) -> bool {
        self.dead_letter
    }

    /// Binary logarithm of the number of copies that dead-lettering has made of the message.
    pub(crate) fn doublings(&self) -> u8 {
        self.doublings
    }

    /// Size in bytes, including the body.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    fn names_len(&self) -> usize {
        usize::from(self.exchange_len) + usize::from(self.routing_key_len)
    }
}

/// Returns a routing key as the text that bindings, hashes and permissions use.
///
/// Each byte of invalid UTF-8 becomes its own character of a private use area, from U+100080 to U+1000FF. Binary keys
/// therefore have different hashes.
#[inline]
pub(crate) fn routing_text(key: &[u8]) -> Cow<'_, str> {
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
        let (exchange_len, key_len) = (names.0.len() as u8, names.1.len() as u8);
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
