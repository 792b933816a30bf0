//! The exchange and the routing key with which a message reaches exactly one queue of RabbitMQ.
//!
//! Consumers dispatch on both, and retries, dead letters and federation links publish with them again. So a message keeps its key,
//! and its address always leads to its queue. Warren needs none of this, see [`warren_session::KEEP_ADDRESSES`].

use sha2::{Digest, Sha256};
use warren_amqp::Properties;
use warren_topology::limits::NAME_BYTES;
use warren_topology::{Envelope, ExchangeKind, QUARANTINE_PREFIX, Routes};

use crate::snapshot::Snapshot;

/// The way of a message into its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Address {
    /// The original exchange and routing key.
    Original,
    /// The default exchange and the name of the queue. A quarantined message keeps its address in headers.
    QueueName,
    /// The [exchange of the queue](return_exchange), and the original routing key.
    ReturnExchange,
}

/// The start of the name of a fanout exchange that leads to one queue.
pub(crate) const RETURN_EXCHANGE_PREFIX: &str = "warren-return.";

/// Returns the name of that exchange for a queue. It stays, because applications publish retries to the exchange of a message.
pub(super) fn return_exchange(queue: &str) -> String {
    let mut name = format!("{RETURN_EXCHANGE_PREFIX}{queue}");
    if name.len() > NAME_BYTES {
        let digest = Sha256::digest(queue);
        let suffix = format!(
            ".{:x}",
            u64::from_be_bytes(std::array::from_fn(|i| digest[i]))
        );
        name.truncate(name.floor_char_boundary(NAME_BYTES - suffix.len()));
        name += &suffix;
    }
    name
}

/// The routes of the source.
#[derive(Clone, Copy)]
pub(super) struct Addresses<'a> {
    pub(super) source: &'a Snapshot,
    /// Clients can change the bindings at any time.
    pub(super) has_clients: bool,
}

impl Addresses<'_> {
    pub(super) fn find(
        &self,
        vhost: &str,
        queue: &str,
        exchange: &str,
        routing_key: &[u8],
        properties: Properties<'_>,
    ) -> Address {
        let routing_key = &*String::from_utf8_lossy(routing_key);
        let envelope = Envelope {
            exchange,
            routing_key,
            further_keys: &[],
            headers: None,
            properties,
        };
        if queue.starts_with(QUARANTINE_PREFIX) {
            Address::QueueName
        } else if exchange.is_empty() && routing_key == queue
            || !self.has_clients && self.only_queue_of(vhost, &envelope) == Some(queue)
        {
            Address::Original
        } else {
            Address::ReturnExchange
        }
    }

    /// Returns the queue for a message, if the source is certain to choose it and no other.
    fn only_queue_of(&self, vhost: &str, envelope: &Envelope<'_>) -> Option<&str> {
        let topology = &self.source.topology;
        let exchange = topology.vhost(vhost)?.exchange(envelope.exchange)?;
        let routes_by_key = matches!(
            exchange.kind,
            ExchangeKind::Direct | ExchangeKind::Fanout | ExchangeKind::Topic
        );
        let is_forwarding = self
            .source
            .forwarding_exchanges
            .contains(&(vhost.to_owned(), envelope.exchange.to_owned()));
        if !routes_by_key || exchange.delayed || is_forwarding {
            return None;
        }
        let mut routes = Routes::default();
        topology
            .vhost(vhost)?
            .route(envelope, &mut || 0, &mut routes)
            .ok()?;
        match routes.as_slice() {
            // An alternate exchange may choose by other means than the key.
            [route] if routes.is_cacheable() => Some(&topology.queue_by_id(route.queue)?.name),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use warren_amqp::{BasicProperties, Header, content};

    use super::*;

    #[test]
    fn queues_with_long_names_get_different_exchanges() {
        let [first, second] = ["1", "2"].map(|end| return_exchange(&("ä".repeat(127) + end)));
        assert!(first.len() <= NAME_BYTES);
        assert_ne!(first, second);
    }

    #[test]
    fn message_keeps_its_exchange_if_that_reaches_no_other_queue() {
        let binding = |queue, key| json!({"vhost": "/", "source": "amq.topic", "destination": queue, "destination_type": "queue", "routing_key": key});
        let export = json!({
            "vhosts": [{"name": "/"}],
            "queues": [{"vhost": "/", "name": "billing"}, {"vhost": "/", "name": "audit"}],
            "bindings": [binding("billing", "#"), binding("audit", "refund"), binding("audit", "audit")],
        });
        let source = &Snapshot::of_export(export, &[].into()).unwrap();
        let mut header = Vec::new();
        content::encode_header_payload(0, &BasicProperties::default(), &mut header);
        let properties = Header::decode(&header).unwrap().properties;
        for (exchange, key, has_clients, expected) in [
            ("amq.topic", "paid", false, Address::Original),
            ("amq.topic", "paid", true, Address::ReturnExchange),
            ("amq.topic", "refund", false, Address::ReturnExchange),
            ("deleted", "paid", false, Address::ReturnExchange),
            ("amq.topic", "audit", false, Address::ReturnExchange),
            ("", "audit", false, Address::ReturnExchange),
            ("", "billing", true, Address::Original),
        ] {
            let addresses = Addresses {
                source,
                has_clients,
            };
            let found = addresses.find("/", "billing", exchange, key.as_bytes(), properties);
            assert_eq!(found, expected, "{exchange} {key} {has_clients}");
        }
    }
}
