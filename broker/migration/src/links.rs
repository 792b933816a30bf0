//! Finds the source's shovels and federation links.
//!
//! The lockout can't stop a link that connects inside the source: a shovel whose URI has no host, or the downstream end of a
//! federation link. If one of them publishes, the virtual host is in use on both brokers. Its messages then miss the queues that
//! clients bind here, and expire or overflow there.

use std::collections::BTreeSet;

use serde_json::Value as Json;
use warren_topology::{ApplyTo, Vhost};
use warren_transfer::shovel::BrokerUri;

use crate::names::label;

/// Replacing a link safely takes more steps than fit into a message.
pub(crate) const SEE_GUIDE: &str = "see 'Migrating shovels and federation' in the documentation";

/// The labels of the links that use the migrated virtual hosts.
#[derive(Debug, Default)]
pub(crate) struct Links {
    /// The shovels that publish inside the source.
    pub(crate) inbound: Vec<String>,
    /// The shovels with the protocol `local` of RabbitMQ 4.2, which ignores the host of a URI, and has no connection.
    pub(crate) local: Vec<String>,
    /// The other links of virtual hosts that stay, whose URIs name one that moves.
    pub(crate) outside: Vec<String>,
}

impl Links {
    /// `parameters`: those of all virtual hosts, in RabbitMQ's export format.
    pub(crate) fn find<'a>(
        parameters: impl Iterator<Item = &'a Json>,
        vhosts: &BTreeSet<String>,
    ) -> Self {
        let moves = |uri: &BrokerUri| vhosts.contains(&uri.vhost);
        let mut links = Self::default();
        for parameter in parameters {
            let vhost = text(parameter, "vhost");
            let label = label(vhost, text(parameter, "name"));
            let [from, to, mut upstream] =
                ["src-uri", "dest-uri", "uri"].map(|field| uris(&parameter["value"][field]));
            // Without a path, an upstream has the virtual host of its link.
            upstream.retain(|it| it.matches('/').count() > 2);
            let is_local = |protocol: &str, uris: &[&str]| {
                parameter["value"][protocol] == "local" && parsed(uris).any(|it| moves(&it))
            };
            if is_local("src-protocol", &from) || is_local("dest-protocol", &to) {
                links.local.push(label);
            } else if parsed(&to).any(|it| it.server.is_none() && moves(&it)) {
                links.inbound.push(label);
            } else if !vhosts.contains(vhost)
                && parsed(&[from, to, upstream].concat()).any(|it| moves(&it))
            {
                links.outside.push(label);
            }
        }
        links
    }
}

/// Reads a URI, or a list of them. It omits the queries, in which RabbitMQ accepts more parameters than Warren.
fn uris(value: &Json) -> Vec<&str> {
    let all = match value {
        Json::Array(list) => list.as_slice(),
        one => std::slice::from_ref(one),
    };
    all.iter()
        .filter_map(|uri| uri.as_str()?.split('?').next())
        .collect()
}

fn parsed(uris: &[&str]) -> impl Iterator<Item = BrokerUri> {
    uris.iter().filter_map(|it| BrokerUri::parse(it).ok())
}

/// Returns a string field of a JSON object, or an empty string.
pub(crate) fn text<'a>(entry: &'a Json, field: &str) -> &'a str {
    entry[field].as_str().unwrap_or_default()
}

/// Returns the labels of the exchanges that a federation policy applies to.
pub(crate) fn federated_exchanges(vhost: &Vhost) -> BTreeSet<String> {
    // RabbitMQ federates neither the default exchange nor internal ones.
    vhost
        .exchanges()
        .filter(|it| !it.name.is_empty() && !it.internal && may_be_federated(vhost, &it.name))
        .map(|it| label(&it.vhost, &it.name))
        .collect()
}

/// Returns whether one of the exchange's policies with the highest priority names an upstream. RabbitMQ selects any of them.
fn may_be_federated(vhost: &Vhost, exchange: &str) -> bool {
    let Some(selected) = vhost.policy_of_exchange(exchange).policy else {
        return false;
    };
    vhost
        .policies()
        .filter(|it| matches!(it.apply_to, ApplyTo::All | ApplyTo::Exchanges))
        .filter(|it| it.priority == selected.priority && it.pattern.matches(exchange))
        .any(|it| it.names_upstream())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::snapshot::Snapshot;

    #[test]
    fn links_are_found_by_their_uris() {
        let shovel = |vhost, name, from, to| json!({"vhost": vhost, "name": name, "value": {"src-uri": [from], "dest-uri": to}});
        let parameters = [
            shovel("a", "remote", "amqp://site/a", "amqp:///a"),
            shovel("b", "neighbour", "amqp:///b", "amqp://user@/a"),
            shovel("a", "within", "amqp:///a", "amqp:///a"),
            shovel("a", "client", "amqp://site", "amqp://user:secret@old/a"),
            shovel("b", "from", "amqps://old/a?verify=verify_none", "amqp:///b"),
            shovel("b", "unrelated", "amqp:///c", "amqp:///b"),
            json!({"vhost": "b", "name": "upstream", "value": {"uri": "amqp:///a"}}),
            json!({"vhost": "b", "name": "same", "value": {"uri": "amqp://site"}}),
        ];
        let links = Links::find(parameters.iter(), &["a", "/"].map(String::from).into());
        assert_eq!(
            links.inbound,
            ["'remote' in 'a'", "'neighbour' in 'b'", "'within' in 'a'"]
        );
        assert_eq!(links.outside, ["'from' in 'b'", "'upstream' in 'b'"]);
    }

    #[test]
    fn each_policy_with_the_highest_priority_can_federate_an_exchange() {
        for (name, priority, expected) in [("a", 1, true), ("z", 1, true), ("a", 0, false)] {
            let export = json!({
                "vhosts": [{"name": "/"}],
                "policies": [
                    {"vhost": "/", "name": "mirrors", "pattern": "", "priority": 1, "definition": {"ha-mode": "all"}},
                    {"vhost": "/", "name": name, "pattern": "", "priority": priority, "definition": {"federation-upstream": "site"}},
                ],
            });
            let snapshot = Snapshot::of_export(export, &BTreeSet::new()).unwrap();
            let vhost = snapshot.topology.vhost("/").unwrap();
            assert_eq!(may_be_federated(vhost, "amq.topic"), expected, "{name}");
        }
    }
}
