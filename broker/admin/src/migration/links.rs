//! The shovels and federation links of the source, which the plan checks.
//!
//! They connect inside the source unless their URI has a host, so the lockout cannot stop them. One that publishes would keep a
//! virtual host in use on both brokers. Its messages would miss the queues that clients bind here, and expire or overflow there.

use std::collections::BTreeSet;

use serde_json::Value as Json;
use warren_core::topology::Vhost;

use super::plan::Plan;
use super::snapshot::{Parameter, Snapshot, text};
use super::source::SourceConnection;
use super::status::names;
use crate::shovel::BrokerUri;

/// The links that use the virtual hosts of a migration, each as `NAME in VHOST`.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// The shovels that bring messages from elsewhere, and publish them inside the source.
    inbound: Vec<String>,
    /// The other links of virtual hosts that stay, whose URIs name one that moves.
    outside: Vec<String>,
}

impl Links {
    /// `parameters`: those of all virtual hosts, in RabbitMQ's export format.
    pub(super) fn find<'a>(
        parameters: impl Iterator<Item = &'a Json>,
        vhosts: &BTreeSet<String>,
    ) -> Self {
        let moves = |uri: &BrokerUri| vhosts.contains(&uri.vhost);
        let is_inside = |uri: &BrokerUri| uri.server.is_none() && moves(uri);
        let mut links = Self::default();
        for parameter in parameters {
            let vhost = text(parameter, "vhost");
            let label = format!("{} in {vhost}", text(parameter, "name"));
            let [from, to, upstream] =
                ["src-uri", "dest-uri", "uri"].map(|field| uris(&parameter["value"][field]));
            if to.iter().any(is_inside) && !from.iter().any(is_inside) {
                links.inbound.push(label);
            } else if !vhosts.contains(vhost) && [from, to, upstream].iter().flatten().any(moves) {
                links.outside.push(label);
            }
        }
        links
    }
}

/// Reads a URI, or a list of them.
fn uris(value: &Json) -> Vec<BrokerUri> {
    let all = match value {
        Json::Array(list) => list.as_slice(),
        one => std::slice::from_ref(one),
    };
    // RabbitMQ has more query parameters than Warren.
    all.iter()
        .filter_map(|uri| BrokerUri::parse(uri.as_str()?.split('?').next()?).ok())
        .collect()
}

impl Plan {
    pub(super) fn check_links(&mut self, snapshot: &Snapshot, connections: &[SourceConnection]) {
        let Links { inbound, outside } = &snapshot.links;
        if !inbound.is_empty() {
            self.blockers.push(format!(
                "the shovels {} would still publish inside the source after the switch, and their messages could be lost; give their \
                 dest-uri a user and the address of your applications, so that they change the broker like any client",
                names(inbound)
            ));
        }
        if !outside.is_empty() {
            self.warnings.push(format!(
                "the shovels or federation upstreams {} stay at the source, and name a virtual host that moves; give them the address \
                 of your applications. If one has a src-exchange, first give it a durable src-queue instead, or it misses messages meanwhile",
                names(outside)
            ));
        }
        let internal = connections.iter().filter(|it| it.is_internal());
        let used: BTreeSet<_> = internal.map(|it| &it.vhost).collect();
        if !used.is_empty() {
            self.warnings.push(format!(
                "the source has internal connections to the virtual hosts {}. The plan cannot see static shovels; if its \
                 configuration file has some, give them the address of your applications, or their messages can be lost",
                names(used)
            ));
        }
        for vhost in snapshot.topology.vhosts() {
            self.check_federation(snapshot, vhost);
        }
        self.warnings
            .extend(snapshot.parameters.iter().map(plugin_warning));
    }

    fn check_federation(&mut self, snapshot: &Snapshot, vhost: &Vhost) {
        let name = vhost.name();
        for policy in vhost.policies().filter(|it| it.names_upstream()) {
            self.warnings.push(format!(
                "the policy '{}' in virtual host '{name}' will not federate. Replace each federated queue with a shovel from the upstream's queue. \
                 For each federated exchange, bind a durable queue at the upstream, and shovel it to the exchange. \
                 A shovel counts no hops, so messages would circle if the upstream also federates from here",
                policy.name
            ));
        }
        let has_upstream = snapshot
            .parameters
            .iter()
            .any(|it| *it.vhost == **name && it.component == "federation-upstream");
        let is_federated = |exchange: &str| {
            let policy = vhost.policy_of_exchange(exchange).policy;
            policy.is_some_and(|it| it.names_upstream())
        };
        // RabbitMQ federates neither the default exchange nor internal ones.
        let federated: BTreeSet<_> = vhost
            .exchanges()
            .filter(|it| !it.name.is_empty() && !it.internal && is_federated(&it.name))
            .map(|it| &it.name)
            .collect();
        if has_upstream && !federated.is_empty() {
            self.blockers.push(format!(
                "in virtual host '{name}', the federation links of the exchanges {} would still publish at the source after the switch, \
                 and their messages could be lost. Bind a durable queue at the upstream, and shovel it to the exchange at the address of \
                 your applications; then remove the federation from the policy",
                names(federated)
            ));
        }
    }
}

fn plugin_warning(
    Parameter {
        vhost,
        component,
        name,
    }: &Parameter,
) -> String {
    let remedy = match component.as_str() {
        "shovel" => {
            "from the switch on, it works only if it uses the address of your applications. Before the finish, create it in this \
             broker, and delete it there. If it has a src-exchange, first give it a durable src-queue instead, or it misses messages meanwhile"
        }
        "federation-upstream" => "delete it there when shovels have replaced it",
        _ => "Warren lacks its plugin",
    };
    format!("the {component} '{name}' in virtual host '{vhost}' stays at the source; {remedy}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn links_are_found_by_their_uris() {
        let shovel = |vhost, name, from, to| json!({"vhost": vhost, "name": name, "value": {"src-uri": [from], "dest-uri": to}});
        let parameters = [
            shovel("a", "remote", "amqp://site/a", "amqp:///a"),
            shovel("b", "neighbour", "amqp:///b", "amqp://user@/a"),
            shovel("a", "within", "amqp:///a", "amqp:///a"),
            shovel("a", "client", "amqp://site", "amqp://user:secret@old/a"),
            shovel("b", "from", "amqps://old/a?verify=verify_none", "amqp:///b"),
            shovel("b", "unrelated", "amqp://", "amqp:///b"),
            json!({"vhost": "b", "name": "upstream", "value": {"uri": "amqp:///a"}}),
        ];
        let links = Links::find(parameters.iter(), &["a".to_owned()].into());
        assert_eq!(links.inbound, ["remote in a", "neighbour in b"]);
        assert_eq!(links.outside, ["from in b", "upstream in b"]);
    }
}
