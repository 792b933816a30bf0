//! Narrows a document down to what a set of queues needs.

use std::collections::BTreeSet;

use warren_topology::{Action, Request, Topology};

use crate::Definitions;

impl Definitions {
    /// Keeps only the given `(vhost, name)` queues, their bindings and the bound exchanges, plus everything but shovels
    /// in virtual hosts missing from `topology`.
    ///
    /// Applying anything else would resurrect objects that applications have since deleted.
    pub fn retain_for_queues(&mut self, queues: &BTreeSet<(String, String)>, topology: &Topology) {
        let exchanges: BTreeSet<_> = self
            .list
            .iter()
            .filter_map(|it| bound_exchange(&it.request, queues))
            .collect();
        self.list.retain(|definition| {
            let request = &definition.request;
            match &request.action {
                _ if topology.vhost(&request.vhost).is_none() => !definition.is_shovel(),
                Action::DeclareQueue(queue) => queues.contains(&key(request, &queue.name)),
                Action::DeclareExchange(exchange) => {
                    exchanges.contains(&key(request, &exchange.name))
                }
                _ => bound_exchange(request, queues).is_some(),
            }
        });
    }
}

/// Returns the virtual host and the name of the exchange, if the request binds one of `queues`.
fn bound_exchange(
    request: &Request,
    queues: &BTreeSet<(String, String)>,
) -> Option<(String, String)> {
    match &request.action {
        Action::BindQueue(bind) if queues.contains(&key(request, &bind.destination)) => {
            Some(key(request, &bind.source))
        }
        _ => None,
    }
}

fn key(request: &Request, name: &str) -> (String, String) {
    (request.vhost.to_string(), name.to_owned())
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use serde_json::json;
    use warren_topology::limits::TopologyLimits;

    use super::*;
    use crate::read;

    #[test]
    fn new_queue_brings_back_no_other_objects() {
        let named = |name| json!({"vhost": "/", "name": name, "type": "fanout", "durable": true});
        let binding = |name| json!({"vhost": "/", "source": name, "destination": name, "destination_type": "queue", "routing_key": ""});
        let document = json!({
            "vhosts": [{"name": "/"}, {"name": "new"}],
            "queues": [{"vhost": "/", "name": "new"}, {"vhost": "/", "name": "old"}],
            "exchanges": [named("new"), named("old")],
            "bindings": [binding("new"), binding("old")],
        });
        let mut definitions = read(document.to_string().as_bytes(), None).unwrap();
        let queues = BTreeSet::from([("/".to_owned(), "new".to_owned())]);
        let topology = Topology::new(NonZeroU16::MIN, TopologyLimits::default());
        definitions.retain_for_queues(&queues, &topology);
        let entries: Vec<_> = definitions.list.iter().map(|it| &*it.entry).collect();
        assert_eq!(entries.len(), 4, "{entries:?}");
        assert!(
            entries.iter().all(|entry| entry.contains("'new'")),
            "{entries:?}"
        );
    }
}
