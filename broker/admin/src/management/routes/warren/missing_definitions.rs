//! The objects that a restore of queues has to declare again.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};
use warren_core::topology::{Topology, Vhost};

use crate::management::routes::{bindings, definitions, permissions, policies, queues};

/// Maximum number of omitted bindings in a report.
const SHOWN_BINDINGS: usize = 100;

/// Returns a definitions document with the objects of `stored` that `current` lacks.
///
/// A deleted queue comes back with its bindings and their exchanges. A deleted virtual host comes back with all its
/// exchanges and policies, and the permissions of users that still exist. Shovels never come back, because they would start.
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
    bindings.retain(|binding| match binding.to_queue {
        true if lacks_queue(&binding.destination) => true,
        true => queue.is_none() && lacks_exchange(&binding.source),
        false => {
            queue.is_none()
                && (lacks_exchange(&binding.source) || lacks_exchange(&binding.destination))
        }
    });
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

/// Returns the first bindings of a queue, or of a virtual host, that `stored` has and `current` lacks.
pub(super) fn omitted_bindings(
    stored: &Topology,
    current: &Topology,
    vhost: &str,
    queue: Option<&str>,
) -> Vec<Json> {
    let existing: BTreeSet<String> = selected_bindings(current, vhost, queue)
        .map(|it| it.to_string())
        .collect();
    selected_bindings(stored, vhost, queue)
        .filter(|binding| !existing.contains(&binding.to_string()))
        .take(SHOWN_BINDINGS)
        .collect()
}

fn selected_bindings(
    topology: &Topology,
    vhost: &str,
    queue: Option<&str>,
) -> impl Iterator<Item = Json> {
    topology
        .vhost(vhost)
        .into_iter()
        .flat_map(|vhost| bindings::explicit(vhost, topology))
        .filter(move |it| queue.is_none_or(|name| it.to_queue && it.destination == name))
        .map(|binding| definitions::binding(&binding))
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
    let mut parameters = crate::management::routes::parameters::exported(vhost);
    parameters.retain(|parameter| parameter["component"] != "shovel");
    document["vhosts"] = json!([definitions::vhost(current, vhost)]);
    document["policies"] = policies.map(definitions::policy).collect();
    document["parameters"] = parameters.into();
    document["permissions"] = resources.map(|it| permissions::to_json(it)).collect();
    document["topic_permissions"] = topics.map(|it| permissions::topic_to_json(it)).collect();
}
