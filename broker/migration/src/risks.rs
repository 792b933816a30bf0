//! Finds the ways in which migrating a source could lose or skip messages. The user has to accept each one by name.

use std::collections::BTreeSet;

use warren_amqp::{RabbitMqVersion, Table, Value};
use warren_contract::migration::{Risk, RiskFinding};
use warren_queue::{QueueKind, QueueSettings};
use warren_topology::{ExchangeKind, QueueRecord, Topology};
use warren_transfer::capacity::{Capacity, DropRule};

use crate::links::SEE_GUIDE;
use crate::names::{label, list};
use crate::snapshot::Snapshot;
use crate::source::{Overview, SourceConnection};

/// A delivery limit below this one could be used up by the cutover and a few lost connections.
const LOW_DELIVERY_LIMIT: u32 = 5;

/// Everything that the risks depend on.
pub(crate) struct Facts<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) overview: &'a Overview,
    /// The connections to the migrated virtual hosts.
    pub(crate) connections: &'a [SourceConnection],
    /// The names of the shovels in the source's configuration file, as far as its API reveals them.
    pub(crate) static_shovels: &'a [String],
    /// This broker's `rabbitmq_compatibility`.
    pub(crate) compatibility: RabbitMqVersion,
}

/// Collects the risks that affect at least one object.
#[derive(Default)]
struct Risks(Vec<RiskFinding>);

impl Risks {
    fn add(&mut self, risk: Risk, affected: BTreeSet<String>, description: &str) {
        if !affected.is_empty() {
            self.0.push(RiskFinding {
                name: risk.to_string(),
                description: format!("{description}. This affects {}", list(affected)),
            });
        }
    }
}

impl Facts<'_> {
    /// Returns the risks, sorted by name. A name can appear more than once.
    pub(crate) fn risks(&self) -> Vec<RiskFinding> {
        let mut risks = Risks::default();
        self.add_queue_risks(&mut risks);
        self.add_delivery_limit_risks(&mut risks);
        self.add_routing_risks(&mut risks);
        risks.0.sort_by(|one, other| one.name.cmp(&other.name));
        risks.0
    }

    /// Returns a warning if `basic.nack` counts towards delivery limits at the source, but wouldn't here. The opposite is a risk.
    pub(crate) fn nack_warning(&self) -> Option<String> {
        let queues = self.queues(|_, it| self.counts_nack_at_source(it) && !self.counts_nack(it));
        if queues.is_empty() {
            return None;
        }
        Some(format!(
            "basic.nack counts as a failed delivery at the source but not here, so a message that is always nacked would loop \
             forever. To keep counting, give the queues an explicit delivery-limit and set rabbitmq_compatibility to 3.13. \
             This affects {}",
            list(queues)
        ))
    }

    fn add_queue_risks(&self, risks: &mut Risks) {
        risks.add(
            Risk::StreamOffsets,
            self.queues(|_, it| it.kind == QueueKind::Stream),
            "streams are renumbered from 0 and get new timestamps, so a consumer that resumes from a stored offset can skip \
             messages. Stop such consumers first, and find their new positions with the x-migration-offset header",
        );
        if !self.snapshot.is_of_warren {
            risks.add(
                Risk::StreamRetention,
                self.queues(|_, it| {
                    it.kind == QueueKind::Stream
                        && (it.max_age.is_some() || it.max_length_bytes.is_some())
                }),
                "RabbitMQ keeps up to one segment (500 MB by default) beyond a stream's retention limit, and Warren doesn't. \
                 Raise the limit first if consumers need that history",
            );
        }
        risks.add(
            Risk::AutoDeleteQueues,
            self.queues(|queue, _| queue.auto_delete),
            "the source deletes auto-delete queues with their messages when the cutover disconnects their consumers, as in a restart",
        );
        risks.add(
            Risk::TransientQueues,
            self.queues(|queue, _| !queue.durable && !queue.auto_delete),
            "queues that aren't durable lose their messages if either broker restarts during the transfer",
        );
        risks.add(
            Risk::MessageTtl,
            self.queues(|_, it| it.message_ttl.is_some()),
            "messages that are older than their queue's TTL can expire: unacknowledged ones, such as Celery tasks with a \
             countdown, and those published before the TTL policy existed. For all others, the TTL starts again",
        );
        risks.add(
            Risk::ExpiringQueues,
            self.queues(|_, it| it.expires.is_some()),
            "the source deletes a queue with its messages if the cutover keeps its consumers away for longer than x-expires",
        );
        risks.add(
            Risk::LengthLimits,
            self.queues(|_, it| Capacity::of(it).has(DropRule::DropHead)),
            "a nearly full queue drops its oldest messages when unacknowledged ones are requeued or a failure causes duplicates. \
             Drain it first, or set overflow to reject-publish",
        );
        risks.add(
            Risk::Deduplication,
            self.queues(|_, it| it.deduplication.is_some()),
            "Warren drops messages with a repeated x-deduplication-header, also from the backlog and even if the source lacks \
             that plugin. It won't recognise duplicates of messages consumed before the cutover",
        );
    }

    fn add_delivery_limit_risks(&self, risks: &mut Risks) {
        risks.add(
            Risk::DeliveryLimits,
            self.queues(|_, it| it.delivery_limit.is_some_and(|it| it < LOW_DELIVERY_LIMIT)),
            "the cutover and each interrupted transfer count as a failed delivery, which can exhaust a low delivery limit",
        );
        if !self.overview.is_at_least([4, 0, 0]) {
            risks.add(
                Risk::DeliveryLimits,
                self.queues(|_, it| it.delivery_limit.is_some() && !it.has_explicit_delivery_limit),
                "quorum queues will drop or dead-letter a message after 20 failed deliveries, as in RabbitMQ 4. To prevent \
                 that, set a higher delivery-limit with a policy",
            );
        }
        risks.add(
            Risk::DeliveryLimits,
            self.queues(|_, it| self.counts_nack(it) && !self.counts_nack_at_source(it)),
            "basic.nack counts as a failed delivery here but not at the source, so messages would reach their delivery limit \
             sooner. To match the source, set rabbitmq_compatibility to 4.3",
        );
    }

    fn counts_nack(&self, queue: &QueueSettings) -> bool {
        self.compatibility == RabbitMqVersion::V3_13 && has_explicit_limit(queue)
    }

    fn counts_nack_at_source(&self, queue: &QueueSettings) -> bool {
        match self.overview.rabbitmq_compatibility.as_deref() {
            Some(of_warren) => of_warren == "3.13" && has_explicit_limit(queue),
            None if self.overview.is_at_least([4, 3, 0]) => false,
            // RabbitMQ 4.0 introduced the default limit.
            None if self.overview.is_at_least([4, 0, 0]) => queue.delivery_limit.is_some(),
            None => has_explicit_limit(queue),
        }
    }

    fn add_routing_risks(&self, risks: &mut Risks) {
        let topology = &self.snapshot.topology;
        let external = self.connections.iter().filter(|it| !it.is_internal());
        risks.add(
            Risk::ExternalUsers,
            external
                .filter(|it| !self.snapshot.is_of_warren && topology.user(&it.user).is_none())
                .map(|it| format!("user '{}'", it.user))
                .collect(),
            "users from LDAP or OAuth are neither copied nor locked out, and what they publish at the source after the cutover \
             can miss queues. Set up their login here, and point their applications at this broker first",
        );
        // Without the shovel management plugin, an internal connection is the only sign of a static shovel.
        let internal = self.connections.iter().filter(|it| it.is_internal());
        let mut shovels: BTreeSet<_> = internal
            .filter(|_| !self.snapshot.is_of_warren)
            .map(|it| format!("internal connections in '{}'", it.vhost))
            .collect();
        shovels.extend(
            self.static_shovels
                .iter()
                .map(|it| format!("shovel '{it}'")),
        );
        risks.add(
            Risk::StaticShovels,
            shovels,
            "shovels in the source's configuration file keep using the source after the cutover, so their messages can miss \
             queues. Point them at the address that your applications use",
        );
        let mut federated = BTreeSet::new();
        for vhost in topology.vhosts() {
            let policies = vhost.policies().filter(|it| it.names_upstream());
            federated.extend(policies.map(|it| format!("policy {}", label(&it.vhost, &it.name))));
        }
        federated.extend(self.snapshot.links.outside.iter().cloned());
        risks.add(
            Risk::Federation,
            federated,
            &format!(
                "Warren doesn't federate, and links that point at the source's own address stop receiving messages; {SEE_GUIDE}"
            ),
        );
        risks.add(
            Risk::HeaderBindings,
            exchanges_with_inexact_bindings(topology),
            "the source doesn't export binary or nested binding arguments exactly, so such bindings may match nothing until \
             their applications declare them again",
        );
    }

    /// Returns the labels of the queues that `is_affected` selects.
    pub(crate) fn queues(
        &self,
        is_affected: impl Fn(&QueueRecord, &QueueSettings) -> bool,
    ) -> BTreeSet<String> {
        let topology = &self.snapshot.topology;
        topology
            .queues()
            .filter(|queue| is_affected(queue, &topology.settings(queue)))
            .map(|queue| label(&queue.vhost, &queue.name))
            .collect()
    }
}

fn has_explicit_limit(queue: &QueueSettings) -> bool {
    queue.delivery_limit.is_some() && queue.has_explicit_delivery_limit
}

fn exchanges_with_inexact_bindings(topology: &Topology) -> BTreeSet<String> {
    let mut exchanges = BTreeSet::new();
    for vhost in topology.vhosts() {
        for binding in vhost.bindings() {
            let exchange = vhost.exchange(&binding.source);
            if exchange.is_some_and(|it| it.kind == ExchangeKind::Headers)
                && has_inexact_value(&binding.arguments)
            {
                exchanges.insert(format!("exchange {}", label(vhost.name(), &binding.source)));
            }
        }
    }
    exchanges
}

fn has_inexact_value(arguments: &[u8]) -> bool {
    Table::new(arguments)
        .iter()
        .flatten()
        .any(|(name, value)| match value {
            _ if name.starts_with("x-") => false,
            Value::Array(_) | Value::Table(_) => true,
            other => other.as_str().is_some_and(|it| {
                it.starts_with("Not UTF-8") || it.contains(char::REPLACEMENT_CHARACTER)
            }),
        })
}

#[cfg(test)]
mod tests {
    use RabbitMqVersion::{V3_13, V4_3};
    use serde_json::{Value as Json, json};

    use super::*;

    /// Returns the names of the risks for one queue, followed by `nack` if there is that warning.
    fn findings(version: &str, compatibility: RabbitMqVersion, arguments: Json) -> String {
        let queue = json!({"vhost": "/", "name": "jobs", "durable": true, "auto_delete": false, "arguments": arguments});
        let export = json!({"vhosts": [{"name": "/"}], "queues": [queue]});
        let facts = Facts {
            snapshot: &Snapshot::of_export(export, &BTreeSet::new()).unwrap(),
            overview: &serde_json::from_value(json!({"rabbitmq_version": version})).unwrap(),
            connections: &[],
            static_shovels: &[],
            compatibility,
        };
        let mut names: Vec<_> = facts.risks().into_iter().map(|it| it.name).collect();
        names.extend(facts.nack_warning().map(|_| "nack".to_owned()));
        names.join(" ")
    }

    #[test]
    fn only_settings_that_can_lose_messages_are_risks() {
        for (arguments, expected) in [
            (json!({}), ""),
            (json!({"x-queue-type": "quorum"}), ""),
            (
                json!({"x-max-length": 5, "x-overflow": "reject-publish"}),
                "",
            ),
            (json!({"x-max-length": 5}), "length-limits"),
            (json!({"x-expires": 60_000}), "expiring-queues"),
            (json!({"x-message-ttl": 60_000}), "message-ttl"),
            (json!({"x-queue-type": "stream"}), "stream-offsets"),
            (
                json!({"x-queue-type": "stream", "x-max-age": "1D"}),
                "stream-offsets stream-retention",
            ),
        ] {
            assert_eq!(findings("4.3.6", V3_13, arguments), expected);
        }
    }

    #[test]
    fn counting_more_nacks_is_a_risk_and_counting_fewer_a_warning() {
        let explicit = json!({"x-queue-type": "quorum", "x-delivery-limit": 10});
        let default = json!({"x-queue-type": "quorum"});
        for (version, compatibility, arguments, expected) in [
            ("3.10.8", V3_13, &explicit, ""),
            ("3.10.8", V4_3, &explicit, "nack"),
            ("3.10.8", V3_13, &default, "delivery-limits"),
            ("4.1.0", V3_13, &explicit, ""),
            ("4.1.0", V3_13, &default, "nack"),
            ("4.3.6", V3_13, &explicit, "delivery-limits"),
            ("4.3.6", V4_3, &explicit, ""),
        ] {
            let found = findings(version, compatibility, arguments.clone());
            assert_eq!(found, expected, "{version} {compatibility:?} {arguments}");
        }
    }
}
