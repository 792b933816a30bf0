//! The shovels and federation links of the source, which the plan checks.
//!
//! A shovel whose URI has no host connects inside the source, as does the downstream end of a federation link. The lockout cannot
//! stop them. One that publishes would keep a virtual host in use on both brokers. Its messages would miss the queues that clients
//! bind here, and expire or overflow there.

use std::collections::BTreeSet;

use serde_json::Value as Json;
use warren_core::topology::{ApplyTo, Vhost};
use warren_transfer::shovel::BrokerUri;

use crate::plan::Plan;
use crate::snapshot::{Parameter, Snapshot, text};
use crate::source::SourceConnection;
use crate::status::names;

/// Points to the replacement for each kind of link. A shovel in the place of a federated queue can lose messages.
pub(crate) const SEE_GUIDE: &str =
    "as 'Shovels and federation' in the guide 'Migrating from RabbitMQ' describes";

/// The remedy for the link of a federated exchange. Its steps need more room than a warning has.
const REPLACE_LINKS: &str = "Replace each link with a queue and a shovel, as 'Replace a federation link' in the guide 'Migrating from \
                             RabbitMQ' describes. Do not edit its policy or upstream before that, because RabbitMQ then drops the \
                             backlog of all their links";

/// The links that use the virtual hosts of a migration, each as `NAME in VHOST`.
#[derive(Debug, Default)]
pub(crate) struct Links {
    /// The shovels that publish inside the source.
    inbound: Vec<String>,
    /// The shovels with the protocol `local` of RabbitMQ 4.2, which ignores the host of a URI, and has no connection.
    local: Vec<String>,
    /// The other links of virtual hosts that stay, whose URIs name one that moves.
    outside: Vec<String>,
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
            let label = format!("{} in {vhost}", text(parameter, "name"));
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

impl Plan {
    pub(crate) fn check_links(&mut self, snapshot: &Snapshot, connections: &[SourceConnection]) {
        let Links {
            inbound,
            local,
            outside,
        } = &snapshot.links;
        if !local.is_empty() {
            self.blockers.push(format!(
                "the shovels {} have the protocol local, and would keep using the source after the switch, whatever their URIs are. \
                 Change it to amqp091, with a login and the address that your applications use",
                names(local)
            ));
        }
        if !inbound.is_empty() {
            self.blockers.push(format!(
                "the shovels {} would still publish inside the source after the switch, and their messages could be lost. Give them \
                 a durable src-queue and the ack-mode on-confirm, and write a login and the address that your applications use into \
                 their URIs. For messages with a user_id, that user needs the tag impersonator. Check that they run again. Or delete them, \
                 and create them in this broker after the switch",
                names(inbound)
            ));
        }
        if !outside.is_empty() {
            self.warnings.push(format!(
                "the shovels or federation upstreams {} stay at the source, and name a virtual host that moves. If that URI leads \
                 to the source, give a shovel a durable src-queue, and then the address that your applications use. An upstream \
                 cannot follow. {REPLACE_LINKS}",
                names(outside)
            ));
        }
        let internal = connections.iter().filter(|it| it.is_internal());
        let used: BTreeSet<_> = internal.map(|it| &it.vhost).collect();
        if !used.is_empty() && !snapshot.is_of_warren {
            self.warnings.push(format!(
                "the source has internal connections to the virtual hosts {}. The plan cannot see static shovels; if its \
                 configuration file has some, give them the address that your applications use, or their messages can be lost",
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
                "the policy '{}' in virtual host '{name}' will not federate. For each federated queue, let its consumers also consume at the upstream. \
                 A shovel would take all messages, even beyond the queue's length limit or time to live. \
                 For each federated exchange, bind a durable queue at the upstream, and shovel it to the exchange. \
                 A shovel counts no hops, so messages would circle if the upstream also federates from here",
                policy.name
            ));
        }
        let has_upstream = snapshot
            .parameters
            .iter()
            .any(|it| *it.vhost == **name && it.component == "federation-upstream");
        // RabbitMQ federates neither the default exchange nor internal ones.
        let federated: BTreeSet<_> = vhost
            .exchanges()
            .filter(|it| !it.name.is_empty() && !it.internal && may_be_federated(vhost, &it.name))
            .map(|it| &it.name)
            .collect();
        if has_upstream && !federated.is_empty() {
            self.blockers.push(format!(
                "in virtual host '{name}', the federation links of the exchanges {} would still publish at the source after the switch, \
                 and their messages could be lost. {REPLACE_LINKS}. If no exchange needs the policy, apply it only to queues",
                names(federated)
            ));
        }
    }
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

fn plugin_warning(
    Parameter {
        vhost,
        component,
        name,
    }: &Parameter,
) -> String {
    let remedy = match component.as_str() {
        "shovel" => {
            "from the switch on, it works only with the address that your applications use. Before the finish, create it in this \
             broker, and delete it there. Without a durable src-queue and the ack-mode on-confirm, it loses messages in each interruption. \
             For an undo, it needs a dest-exchange or a dest-queue. In this broker, it removes user_id if its dest-uri has a host"
        }
        "federation-upstream" => "delete it there when you have replaced its links",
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
            shovel("b", "unrelated", "amqp:///c", "amqp:///b"),
            json!({"vhost": "b", "name": "upstream", "value": {"uri": "amqp:///a"}}),
            json!({"vhost": "b", "name": "same", "value": {"uri": "amqp://site"}}),
        ];
        let links = Links::find(parameters.iter(), &["a", "/"].map(String::from).into());
        assert_eq!(
            links.inbound,
            ["remote in a", "neighbour in b", "within in a"]
        );
        assert_eq!(links.outside, ["from in b", "upstream in b"]);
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
