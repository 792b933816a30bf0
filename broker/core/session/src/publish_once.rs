//! Publish numbering, which lets shards detect publishes retransmitted after a reconnect.
//!
//! The client sends `warren-publisher=<id>;next=<number>` in the reserved field of `channel.open`.
//! The first publish after `confirm.select` gets that number, and later ones count up from it.

use alloc::format;

use warren_amqp::ReplyCode;
use warren_model::Exception;
use warren_model::command::PublishNumber;
use warren_queue::limits::REPEATED_PUBLISHES;

const PREFIX: &str = "warren-publisher=";

/// Upper bound on the first number, which leaves enough headroom to rule out overflow.
const FIRST_MAX: u64 = i64::MAX as u64;

/// Numbering state of a channel whose client numbers its publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NumberedPublisher {
    id: u128,
    /// Number of the first publish after `confirm.select`.
    first: u64,
    /// Numbering is suspended until the channel's publish count reaches this. See
    /// [`Self::refused`].
    numbered_from: u64,
}

impl NumberedPublisher {
    /// Parses the reserved field of `channel.open`. Returns `None` for unrelated text, which is
    /// ignored.
    ///
    /// # Errors
    /// 502 if the text starts with `warren-publisher=` but is malformed.
    pub(super) fn parse(text: &str, vhost: &str) -> Result<Option<Self>, Exception> {
        let Some(settings) = text.strip_prefix(PREFIX) else {
            return Ok(None);
        };
        let publisher = settings.split_once(";next=").and_then(|(id, first)| {
            Some(Self {
                id: PublishNumber::publisher(vhost, parse_id(id)?),
                first: parse_first(first)?,
                numbered_from: 0,
            })
        });
        publisher.map(Some).ok_or_else(|| {
            let text = format!(
                "channel.open needs {PREFIX}<32 lowercase hex digits>;next=<1 to {FIRST_MAX}>, not '{text}'"
            );
            Exception::connection(ReplyCode::SyntaxError, text)
        })
    }

    /// Returns the number for the next publish, unless numbering is suspended. `published` counts
    /// the publishes since `confirm.select`.
    pub(super) fn number(self, published: u64) -> Option<PublishNumber> {
        let number = PublishNumber {
            publisher: self.id,
            number: self.first + published,
        };
        (published >= self.numbered_from).then_some(number)
    }

    /// Records that the session nacked the next publish without involving a shard.
    ///
    /// If that nack is lost, the client retransmits the publish. A shard that had seen a higher
    /// number would then confirm it as a duplicate without storing it. Numbering is therefore
    /// suspended until the publish has left the client's retransmission window.
    pub(super) fn refused(&mut self, published: u64) {
        self.numbered_from = published + REPEATED_PUBLISHES;
    }
}

/// Returns a random number generator seeded by the publish number, so that random exchanges route a
/// retransmission to the same queues, whose shards can recognize it.
pub(super) fn repeatable_random(number: PublishNumber) -> impl FnMut() -> u128 {
    // Multiplier of PCG's 128-bit generator.
    const MULTIPLIER: u128 = 0x2360_ed05_1fc6_5da4_4385_df64_9fcc_f645;
    let mut state = number.publisher ^ u128::from(number.number);
    move || {
        state = state.wrapping_mul(MULTIPLIER).wrapping_add(1);
        state >> 64
    }
}

pub(super) fn parse_id(text: &str) -> Option<u128> {
    // `from_str_radix` alone would also accept a sign and uppercase digits.
    let is_hex = text
        .bytes()
        .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if text.len() != 32 || !is_hex {
        return None;
    }
    u128::from_str_radix(text, 16).ok()
}

fn parse_first(text: &str) -> Option<u64> {
    // `parse` alone would also accept a plus sign.
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse()
        .ok()
        .filter(|first| (1..=FIRST_MAX).contains(first))
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use super::*;

    const ID: &str = "00112233445566778899aabbccddeeff";

    #[test]
    fn publisher_numbers_its_publishes_from_the_first() {
        let text = format!("{PREFIX}{ID};next=42");
        let publisher = NumberedPublisher::parse(&text, "/").expect("the text is valid");
        let number = publisher.and_then(|publisher| publisher.number(2));
        let expected = PublishNumber {
            // The upper half is the 64-bit FNV-1a of `/`.
            publisher: 0xaf63_a24c_8601_89fe_8888_8888_8888_8888,
            number: 44,
        };
        assert_eq!(number, Some(expected));
    }

    #[test]
    fn random_numbers_depend_on_the_publish() {
        let even = |number| {
            let publisher = 7;
            repeatable_random(PublishNumber { publisher, number })() % 2
        };
        assert_eq!(even(1), even(1));
        let count: u128 = (1..=1_000).map(even).sum();
        assert!((450..550).contains(&count), "{count}");
    }

    #[test]
    fn text_of_other_clients_is_ignored() {
        for text in ["", "x", "warren-publisher"] {
            assert_eq!(NumberedPublisher::parse(text, "/"), Ok(None), "{text:?}");
        }
    }

    #[test]
    fn malformed_publisher_is_a_syntax_error() {
        let upper_case = ID.to_uppercase();
        let settings = [
            String::new(),
            String::from(ID),
            format!("{ID};next="),
            format!("{ID};next=0"),
            format!("{ID};next=+1"),
            format!("{ID};next=1;"),
            format!("{ID};next=9223372036854775808"),
            format!("{upper_case};next=1"),
            format!("{};next=1", &ID[1..]),
            format!("{ID}0;next=1"),
            format!("+{};next=1", &ID[1..]),
        ];
        for settings in settings {
            let parsed = NumberedPublisher::parse(&format!("{PREFIX}{settings}"), "/");
            let is_syntax_error = matches!(
                parsed,
                Err(Exception::Connection {
                    code: ReplyCode::SyntaxError,
                    ..
                })
            );
            assert!(is_syntax_error, "{settings}: {parsed:?}");
        }
    }
}
