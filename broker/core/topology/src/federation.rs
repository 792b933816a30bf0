//! The `x-federation-upstream` exchange type, which a downstream RabbitMQ declares on this broker
//! to federate one of its exchanges.
//!
//! It routes like a fanout exchange, but drops messages that would loop between brokers. Loops are
//! detected through the `x-received-from` header, to which each federation link adds an entry (see
//! RabbitMQ's "Federated Exchanges" guide).

use alloc::sync::Arc;

use warren_amqp::{Table, Value};

use super::arguments::lookup;
use super::policy::Policy;

/// The argument that limits how many federation links a message may cross.
pub(super) const MAX_HOPS: &str = "x-max-hops";

impl Policy {
    /// Returns whether the policy asks this broker to federate from an upstream, which Warren
    /// doesn't support.
    pub fn names_upstream(&self) -> bool {
        [
            "federation-upstream",
            "federation-upstream-set",
            "federation-upstream-pattern",
        ]
        .iter()
        .any(|key| self.get(key).is_some())
    }
}

/// The downstream broker that a federation exchange feeds.
#[derive(Debug, Clone)]
pub(super) struct Downstream {
    max_hops: usize,
    cluster: Option<Arc<str>>,
    vhost: Option<Arc<str>>,
}

impl Downstream {
    /// Reads the arguments of the exchange.
    pub(super) fn of(arguments: &[u8]) -> Self {
        let text = |name| lookup(arguments, name)?.as_str().map(Arc::from);
        let max_hops = lookup(arguments, MAX_HOPS).and_then(|value| value.as_integer());
        Self {
            max_hops: max_hops
                .and_then(|hops| usize::try_from(hops).ok())
                .unwrap_or_default(),
            cluster: text("x-downstream-name"),
            vhost: text("x-downstream-vhost"),
        }
    }

    /// Returns false if the message has crossed too many links or has already visited this
    /// downstream.
    pub(super) fn accepts(&self, headers: Table<'_>) -> bool {
        let Ok(Some(Value::Array(hops))) = headers.get("x-received-from") else {
            return true;
        };
        hops.iter().count() < self.max_hops
            && !hops.iter().flatten().any(|hop| self.is_origin_of(hop))
    }

    fn is_origin_of(&self, hop: Value<'_>) -> bool {
        let (Value::Table(hop), Some(cluster), Some(vhost)) = (hop, &self.cluster, &self.vhost)
        else {
            return false;
        };
        let text = |name| hop.get(name).ok()??.as_str();
        text("cluster-name") == Some(cluster) && text("vhost") == Some(vhost)
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp::TableBuilder;

    use super::*;

    #[test]
    fn message_neither_exceeds_its_hops_nor_returns_to_its_origin() {
        let downstream = Downstream::of(&TableBuilder::build(|table| {
            table
                .put(MAX_HOPS, 2)
                .put("x-downstream-name", "east")
                .put("x-downstream-vhost", "/");
        }));
        assert!(downstream.accepts(Table::EMPTY));
        for (hops, expected) in [
            (&[("west", "/")][..], true),
            (&[("east", "other")], true),
            (&[("east", "/")], false),
            (&[("west", "/"), ("north", "/")], false),
        ] {
            let headers = TableBuilder::build(|table| {
                table.array("x-received-from", |array| {
                    for (cluster, vhost) in hops {
                        array.table(|hop| {
                            hop.put("cluster-name", *cluster).put("vhost", *vhost);
                        });
                    }
                });
            });
            assert_eq!(
                downstream.accepts(Table::new(&headers)),
                expected,
                "{hops:?}"
            );
        }
    }
}
