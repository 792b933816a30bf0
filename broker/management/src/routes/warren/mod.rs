//! Warren's own routes under `/api/warren`, one file per feature.

pub(crate) mod backup;
pub(super) mod binding_pages;
pub(super) mod dead_letters;
mod death;
pub(super) mod declared;
pub(super) mod diagnosed_queues;
pub(super) mod drains;
pub(super) mod history;
pub(super) mod members;
pub(super) mod memory;
mod message_filter;
pub(super) mod migration;
mod missing_definitions;
mod mover;
pub(super) mod moves;
pub(super) mod peek;
pub(super) mod problems;
pub(super) mod queue_restore;
pub(super) mod scaling;
pub(super) mod search;
mod selected_messages;
pub(super) mod session;
pub(super) mod statistics;
pub(super) mod tail;
pub(super) mod topology_version;
pub(super) mod vhost_metrics;
