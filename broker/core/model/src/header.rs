//! Rewriting of content headers.
//!
//! Messages keep the header exactly as the publisher encoded it. The broker only copies a header
//! when it needs to modify it.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use warren_amqp::{Header, PropertyChanges, Table, TableBuilder};

/// Bytes before the property flags: class id, weight and body size.
const FIXED_LEN: usize = 12;

/// Applies `changes` to a content header payload. An invalid header is returned unchanged, since
/// sessions have already rejected those.
pub fn with_changes(payload: &[u8], changes: &PropertyChanges<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(payload.len() + changes.with.as_bytes().len() + 4);
    let change = Header::decode(payload).and_then(|header| {
        out.extend_from_slice(&payload[..FIXED_LEN]);
        header.properties.change(changes, &mut out)
    });
    if change.is_err() {
        out.clear();
        out.extend_from_slice(payload);
    }
    out
}

/// Returns the content header payload to send with a delivery. Adds `x-delivery-count` after failed
/// deliveries, as RabbitMQ's quorum queues do, and `x-stream-offset` for stream messages.
#[inline]
pub fn for_delivery(payload: &[u8], delivery_count: u32, offset: Option<u64>) -> Cow<'_, [u8]> {
    if delivery_count == 0 && offset.is_none() {
        return Cow::Borrowed(payload);
    }
    Cow::Owned(with_delivery_headers(payload, delivery_count, offset))
}

fn with_delivery_headers(payload: &[u8], delivery_count: u32, offset: Option<u64>) -> Vec<u8> {
    let with = TableBuilder::build(|table| {
        if delivery_count > 0 {
            table.put("x-delivery-count", i64::from(delivery_count));
        }
        if let Some(offset) = offset {
            table.put("x-stream-offset", i64::try_from(offset).unwrap_or(i64::MAX));
        }
    });
    with_changes(
        payload,
        &PropertyChanges {
            with: Table::new(&with),
            ..PropertyChanges::default()
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;
    use proptest::prelude::*;
    use warren_amqp::content::encode_header_payload;
    use warren_amqp::{BasicProperties, Value};

    fn payload(properties: &BasicProperties<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        encode_header_payload(7, properties, &mut out);
        out
    }

    fn table(entries: &[(&str, i64)]) -> Vec<u8> {
        TableBuilder::build(|table| {
            for (name, value) in entries {
                table.put(name, *value);
            }
        })
    }

    fn names(payload: &[u8]) -> Option<Vec<String>> {
        let headers = Header::decode(payload)
            .expect("a header")
            .properties
            .headers()
            .expect("readable")?;
        Some(
            headers
                .iter()
                .map(|entry| entry.expect("an entry").0.into())
                .collect(),
        )
    }

    #[test]
    fn changes_replace_headers_and_remove_the_expiration() {
        let headers = table(&[("BCC", 1), ("kept", 2), ("x", 3), ("x", 4), ("BCC", 5)]);
        let before = BasicProperties {
            content_type: Some("text/plain"),
            headers: Some(Table::new(&headers)),
            delivery_mode: Some(2),
            priority: Some(3),
            correlation_id: Some("c"),
            reply_to: Some("amq.rabbitmq.reply-to"),
            expiration: Some("1000"),
            message_id: Some("m"),
            timestamp: Some(9),
            cluster_id: Some("x"),
            ..BasicProperties::default()
        };
        let with = table(&[("x", 6), ("y", 7)]);
        let changes = PropertyChanges {
            without: &["BCC", "absent"],
            with: Table::new(&with),
            without_expiration: true,
            reply_to: Some("token"),
        };
        let expected = table(&[("kept", 2), ("x", 6), ("y", 7)]);
        let after = BasicProperties {
            headers: Some(Table::new(&expected)),
            reply_to: Some("token"),
            expiration: None,
            ..before
        };
        assert_eq!(with_changes(&payload(&before), &changes), payload(&after));
    }

    #[test]
    fn header_table_is_added_on_demand_and_kept_when_empty() {
        let bare = payload(&BasicProperties {
            delivery_mode: Some(2),
            ..BasicProperties::default()
        });
        assert_eq!(
            names(&with_changes(
                &bare,
                &PropertyChanges {
                    without: &["a"],
                    ..PropertyChanges::default()
                }
            )),
            None
        );
        let with = table(&[("a", 1)]);
        let one = with_changes(
            &bare,
            &PropertyChanges {
                with: Table::new(&with),
                ..PropertyChanges::default()
            },
        );
        assert_eq!(names(&one), Some(["a".into()].into()));
        let none = with_changes(
            &one,
            &PropertyChanges {
                without: &["a"],
                ..PropertyChanges::default()
            },
        );
        assert_eq!(names(&none), Some(Vec::new()));
        assert_eq!(
            Header::decode(&none)
                .expect("a header")
                .properties
                .delivery_mode(),
            Ok(Some(2))
        );
    }

    #[test]
    fn reply_to_is_only_replaced() {
        let changes = PropertyChanges {
            reply_to: Some("token"),
            ..PropertyChanges::default()
        };
        let bare = payload(&BasicProperties::default());
        assert_eq!(with_changes(&bare, &changes), bare);
    }

    #[test]
    fn broker_replaces_delivery_count_and_offset_of_the_client() {
        let headers = table(&[("x-delivery-count", 99), ("x-stream-offset", 98)]);
        let properties = BasicProperties {
            headers: Some(Table::new(&headers)),
            ..BasicProperties::default()
        };
        let published = payload(&properties);
        let bytes = for_delivery(&published, 2, Some(5));
        let headers = Header::decode(&bytes)
            .expect("a header")
            .properties
            .headers()
            .expect("readable");
        let headers = headers.expect("a table");
        assert_eq!(headers.get("x-delivery-count"), Ok(Some(Value::I64(2))));
        assert_eq!(headers.get("x-stream-offset"), Ok(Some(Value::I64(5))));
        assert_eq!(headers.iter().count(), 2);
    }

    #[test]
    fn invalid_header_is_unchanged() {
        let good = payload(&BasicProperties {
            expiration: Some("1000"),
            ..BasicProperties::default()
        });
        let changes = PropertyChanges {
            without_expiration: true,
            ..PropertyChanges::default()
        };
        for cut in 0..good.len() {
            assert_eq!(
                with_changes(&good[..cut], &changes),
                &good[..cut],
                "cut at {cut}"
            );
        }
    }

    proptest! {
        #[test]
        fn arbitrary_headers_do_not_panic_and_no_change_is_the_identity(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            let mut payload = Vec::from(&[0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1][..]);
            payload.extend_from_slice(&bytes);
            prop_assert_eq!(&with_changes(&payload, &PropertyChanges::default()), &payload);
            let with = table(&[("n", 1)]);
            let twice = || {
                let changes = PropertyChanges { without: &["a"], with: Table::new(&with), ..PropertyChanges::default() };
                let once = with_changes(&payload, &changes);
                (with_changes(&once, &changes), once)
            };
            let (again, once) = twice();
            prop_assert_eq!(again, once);
        }

        #[test]
        fn changed_table_matches_a_list_of_pairs(
            headers in prop::collection::vec(("[a-d]", 0..9_i64), 0..8),
            without in prop::collection::vec("[a-d]", 0..3),
            with in prop::collection::btree_map("[a-d]", 0..9_i64, 0..3),
        ) {
            let bytes = table(&headers.iter().map(|(name, value)| (name.as_str(), *value)).collect::<Vec<_>>());
            let before = BasicProperties { headers: Some(Table::new(&bytes)), ..BasicProperties::default() };
            let with_bytes = table(&with.iter().map(|(name, value)| (name.as_str(), *value)).collect::<Vec<_>>());
            let without: Vec<&str> = without.iter().map(String::as_str).collect();
            let changes = PropertyChanges { without: &without, with: Table::new(&with_bytes), ..PropertyChanges::default() };
            let kept = headers.iter().filter(|(name, _)| !without.contains(&name.as_str()) && !with.contains_key(name));
            let all: Vec<_> = kept.map(|(name, value)| (name.as_str(), *value)).collect();
            let all = table(&[all, with.iter().map(|(name, value)| (name.as_str(), *value)).collect()].concat());
            let after = BasicProperties { headers: Some(Table::new(&all)), ..before };
            prop_assert_eq!(with_changes(&payload(&before), &changes), payload(&after));
        }
    }
}
