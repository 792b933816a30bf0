//! Preserves user and vhost limits that an entry doesn't mention, as RabbitMQ does.
//!
//! Administrators block a user or virtual host by setting `max-connections` to 0, and reloading definitions on restart
//! must not lift that block.

use warren_topology::{Action, Administration, Request, Topology, VhostLimits};

/// Fills in every limit other than the `named` ones with its current value.
pub(crate) fn keep_unnamed(request: &mut Request, named: &[String], topology: &Topology) {
    let is_named = |limit: &str| named.iter().any(|name| name == limit);
    match &mut request.action {
        Action::Administer(Administration::SetUserLimits { user, limits }) => {
            let Some(current) = topology.user(user) else {
                return;
            };
            if !is_named("max-connections") {
                limits.max_connections = current.limits.max_connections;
            }
            if !is_named("max-channels") {
                limits.max_channels = current.limits.max_channels;
            }
        }
        Action::Administer(Administration::SetVhostLimits(limits)) => {
            let Some(current) = topology.vhost(&request.vhost) else {
                return;
            };
            let mut values = current.record().limits.values();
            for (index, name) in VhostLimits::NAMES.into_iter().enumerate() {
                if is_named(name) {
                    values[index] = limits.values()[index];
                }
            }
            *limits = VhostLimits::from_values(values);
        }
        _ => {}
    }
}
