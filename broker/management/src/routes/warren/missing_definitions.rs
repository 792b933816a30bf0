//! Works out which objects a queue restore must redeclare.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::{Value as Json, json};
use warren_topology::{Topology, Vhost};

use crate::routes::bindings::BindingView;
use crate::routes::{bindings, definitions, permissions, policies, queues};

/// Maximum number of omitted bindings in a report.
const SHOWN_BINDINGS: usize = 100;

/// Returns a definitions document with the objects in `stored` that are missing from `current`.
///
/// A deleted queue comes back with its bindings, their exchanges, and the bindings to those exchanges. A deleted
/// virtual host comes back with all its exchanges and policies, and the permissions of users that still exist. Shovels
/// are never restored, since they would start moving messages.
pub(super) fn missing_definitions(
    stored: &Topology,
    current: &Topology,
    vhost: &str,
    queue: Option<&str>,
) -> Json {
    let Some(old) = stored.vhost(vhost) else {
        return json!({});
    };
    let now = current.vhost(vhost);
    let lacks_queue = |name: &str| {
        queue.is_none_or(|wanted| wanted == name) && now.and_then(|now| now.queue(name)).is_none()
    };
    let lacks_exchange =
        |name: &str| definitions::is_own(name) && now.and_then(|now| now.exchange(name)).is_none();

    let mut bindings = bindings::explicit(old, stored);
    match queue {
        Some(name) if lacks_queue(name) => bindings = routes_to(name, bindings, lacks_exchange),
        Some(_) => bindings.clear(),
        None => bindings.retain(|binding| {
            let lacks_destination = if binding.to_queue {
                lacks_queue(&binding.destination)
            } else {
                lacks_exchange(&binding.destination)
            };
            lacks_destination || lacks_exchange(&binding.source)
        }),
    }
    let is_needed =
        |name: &str| queue.is_none() || bindings.iter().any(|binding| binding.source == name);
    let exchanges = old
        .exchanges()
        .filter(|it| lacks_exchange(&it.name) && is_needed(&it.name));
    let queues = queues::records(old)
        .into_iter()
        .filter(|it| lacks_queue(&it.name));

    let mut document = json!({
        "original_vhost_name": vhost,
        "exchanges": exchanges.map(|it| definitions::exchange(it)).collect::<Json>(),
        "queues": queues.map(|it| definitions::queue(it)).collect::<Json>(),
        "bindings": bindings.iter().map(definitions::binding).collect::<Json>(),
    });
    if now.is_none() {
        add_vhost(&mut document, old, stored, current);
    }
    document
}

/// Returns up to [`SHOWN_BINDINGS`] bindings that are in `stored` but not `current`, limited to those leading to
/// `queue` if one is given.
pub(super) fn omitted_bindings(
    stored: &Topology,
    current: &Topology,
    vhost: &str,
    queue: Option<&str>,
) -> Vec<Json> {
    let existing: BTreeSet<String> = bindings_of(current, vhost)
        .iter()
        .map(|binding| definitions::binding(binding).to_string())
        .collect();
    let mut selected = bindings_of(stored, vhost);
    if let Some(name) = queue {
        selected = routes_to(name, selected, |_| true);
    }
    selected
        .iter()
        .map(definitions::binding)
        .filter(|binding| !existing.contains(&binding.to_string()))
        .take(SHOWN_BINDINGS)
        .collect()
}

fn bindings_of(topology: &Topology, vhost: &str) -> Vec<BindingView> {
    topology
        .vhost(vhost)
        .map_or_else(Vec::new, |vhost| bindings::explicit(vhost, topology))
}

/// Returns the bindings that lead to a queue, directly or through exchanges that `passes` accepts.
fn routes_to(
    queue: &str,
    bindings: Vec<BindingView>,
    passes: impl Fn(&str) -> bool,
) -> Vec<BindingView> {
    let mut pending = VecDeque::new();
    let mut to_exchange: BTreeMap<String, Vec<BindingView>> = BTreeMap::new();
    for binding in bindings {
        if !binding.to_queue {
            to_exchange
                .entry(binding.destination.clone())
                .or_default()
                .push(binding);
        } else if binding.destination == queue {
            pending.push_back(binding);
        }
    }
    let mut routes = Vec::new();
    while let Some(binding) = pending.pop_front() {
        if passes(&binding.source) {
            pending.extend(to_exchange.remove(&binding.source).unwrap_or_default());
        }
        routes.push(binding);
    }
    routes
}

/// Adds a virtual host with its policies and permissions.
fn add_vhost(document: &mut Json, vhost: &Vhost, stored: &Topology, current: &Topology) {
    let applies = |name: &str, user: &str| name == &**vhost.name() && current.user(user).is_some();
    let resources = stored
        .permissions()
        .filter(|it| applies(&it.vhost, &it.user));
    let topics = stored
        .topic_permissions()
        .filter(|it| applies(&it.vhost, &it.user));
    let policies = policies::records(vhost, false).into_iter();
    let mut parameters = crate::routes::parameters::exported(vhost);
    parameters.retain(|parameter| parameter["component"] != "shovel");
    document["vhosts"] = json!([definitions::vhost(current, vhost)]);
    document["policies"] = policies.map(definitions::policy).collect();
    document["parameters"] = parameters.into();
    document["permissions"] = resources.map(|it| permissions::to_json(it)).collect();
    document["topic_permissions"] = topics.map(|it| permissions::topic_to_json(it)).collect();
}
