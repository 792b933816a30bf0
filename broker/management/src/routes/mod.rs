//! RabbitMQ's management API routes, one file per resource. Warren's extensions are in [`warren`].
//!
//! Each file contains a `ROUTES` table and its handlers. Register new files in [`all`].

mod bindings;
mod cluster_parameters;
mod connections;
mod definitions;
mod exchanges;
mod health;
pub(crate) mod messages;
mod nodes;
mod overview;
mod parameters;
mod permissions;
mod policies;
mod queues;
mod shovels;
mod user_and_vhost_limits;
pub(crate) mod users;
mod vhosts;
pub(crate) mod warren;

use crate::route_types::Route;

/// Returns all routes.
pub(crate) fn all() -> impl Iterator<Item = &'static Route> {
    let tables: &[&'static [Route]] = &[
        cluster_parameters::ROUTES,
        warren::members::ROUTES,
        warren::problems::ROUTES,
        warren::backup::ROUTES,
        warren::queue_restore::ROUTES,
        vhosts::ROUTES,
        warren::vhost_metrics::ROUTES,
        users::ROUTES,
        warren::session::ROUTES,
        permissions::ROUTES,
        exchanges::ROUTES,
        queues::ROUTES,
        warren::diagnosed_queues::ROUTES,
        bindings::ROUTES,
        warren::binding_pages::ROUTES,
        messages::ROUTES,
        warren::peek::ROUTES,
        warren::search::ROUTES,
        warren::tail::ROUTES,
        warren::dead_letters::ROUTES,
        warren::moves::ROUTES,
        policies::ROUTES,
        parameters::ROUTES,
        shovels::ROUTES,
        warren::migration::ROUTES,
        user_and_vhost_limits::ROUTES,
        nodes::ROUTES,
        overview::ROUTES,
        warren::history::ROUTES,
        warren::memory::ROUTES,
        connections::ROUTES,
        warren::statistics::ROUTES,
        warren::drains::ROUTES,
        warren::scaling::ROUTES,
        warren::topology_version::ROUTES,
        warren::declared::ROUTES,
        health::ROUTES,
        definitions::ROUTES,
    ];
    tables.iter().copied().flatten()
}
