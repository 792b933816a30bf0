//! Messages whose contents follow from their number and length, so that each byte can be checked.

use bytes::Bytes;
use warren_model::command::{Attributes, PublishHead, SharedMessage, add_checksum};
use warren_model::{Message, QueueId};
use warren_storage::Random;

/// A message's number. The upper half is the publisher, the lower half counts that publisher's
/// messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageId(pub(crate) u64);

impl MessageId {
    pub(crate) fn new(publisher: u64, number: u64) -> Self {
        Self(publisher << 32 | number)
    }
}

const EXCHANGE: &[u8] = b"orders";

/// Appends the publish command of a message to `out`. `len` is the length of the body, at least 8
/// bytes.
pub(crate) fn encode(id: MessageId, len: usize, queues: &[u32], out: &mut Vec<u8>) {
    let key = format!("k{}", id.0 % 1_000);
    let header = (id.0 ^ 0xffff).to_le_bytes();
    let ids = queues.iter().map(|queue| QueueId(*queue));
    let start = out.len();
    PublishHead {
        exchange_len: EXCHANGE.len() as u8,
        routing_key_len: key.len() as u16,
        header_len: header.len() as u32,
        body_len: len as u32,
        attributes: Attributes::default(),
    }
    .encode(ids, out);
    for part in [EXCHANGE, key.as_bytes(), &header, &body(id, len)] {
        out.extend_from_slice(part);
    }
    add_checksum(out, start);
}

/// Returns a message for several queues.
pub(crate) fn share(id: MessageId, len: usize) -> SharedMessage {
    let mut command = Vec::new();
    encode(id, len, &[], &mut command);
    SharedMessage::new(Bytes::from(command)).expect("it has no queues")
}

/// Appends a link to a shared message to `out`.
pub(crate) fn encode_link(message: &SharedMessage, queues: &[u32], out: &mut Vec<u8>) {
    let ids = queues.iter().map(|queue| QueueId(*queue));
    message.encode_link(Attributes::default(), ids, out);
}

fn body(id: MessageId, len: usize) -> Vec<u8> {
    let mut body = id.0.to_be_bytes().to_vec();
    let mut random = Random(id.0);
    while body.len() < len {
        body.extend_from_slice(&random.next_u64().to_le_bytes());
    }
    body.truncate(len);
    body
}

/// Reads the number from a message's body.
pub(crate) fn id(message: &Message) -> MessageId {
    let head = message
        .body()
        .first_chunk()
        .expect("bodies begin with their number");
    MessageId(u64::from_be_bytes(*head))
}

/// Checks each byte of a message.
pub(crate) fn check(message: &Message, len: usize) {
    let id = id(message);
    let mut command = Vec::new();
    encode(id, len, &[], &mut command);
    let published = Message::from_publish(Bytes::from(command)).expect("it is a publish");
    let parts = |message: &Message| {
        let names = [
            message.exchange().to_owned(),
            String::from_utf8_lossy(message.routing_key()).into_owned(),
        ];
        (names, message.header().to_vec(), message.body().to_vec())
    };
    assert_eq!(
        parts(message),
        parts(&published),
        "{id:?} differs from the published message"
    );
}
