//! Metrics for virtual hosts that have limits or belong to tenants.

use warren_engine::overload::dropped_messages::Drops;
use warren_engine::overload::vhost_quotas::VhostQuota;
use warren_topology::Vhost;

use super::MonitoringHandles;
use super::families::{Families, Family};
use super::selection::Selection;

/// A metric of quotas. A quota without a value has no sample.
type QuotaFamily = (Family, fn(&VhostQuota) -> Option<u64>);

const QUOTA_FAMILIES: [QuotaFamily; 5] = [
    (
        Family::gauge(
            "stored_bytes",
            "Size of all stored messages in bytes, for virtual hosts with a byte quota",
        ),
        |quota| Some(quota.stored_bytes()),
    ),
    (
        Family::gauge(
            "max_stored_bytes",
            "Storage quota of the virtual host in bytes",
        ),
        |quota| quota.limits.max_stored_bytes,
    ),
    (
        Family::counter(
            "published_bytes_total",
            "Bytes published, for virtual hosts with a byte quota",
        ),
        |quota| Some(quota.published_bytes()),
    ),
    (
        Family::gauge(
            "max_published_bytes_per_second",
            "Publish rate limit of the virtual host in bytes per second",
        ),
        |quota| quota.limits.max_published_bytes_per_second,
    ),
    (
        Family::gauge(
            "blocked",
            "1 while a byte quota is blocking publishers in the virtual host",
        ),
        |quota| Some(quota.alarm().is_some().into()),
    ),
];

/// A metric of virtual hosts. A virtual host without a value has no sample.
type VhostFamily = (Family, fn(&Vhost, &MonitoringHandles) -> Option<u64>);

const VHOST_FAMILIES: [VhostFamily; 12] = [
    (
        Family::gauge(
            "predeclared",
            "1 for each virtual host tagged predeclared, meaning it belongs to the tenant namespace of the same name",
        ),
        |vhost, _| vhost.belongs_to_tenant().then_some(1),
    ),
    (
        Family::gauge(
            "declarations_not_ready",
            "1 while any of the tenant's Queue or QueueAccess resources is not ready",
        ),
        |vhost, _| {
            vhost
                .belongs_to_tenant()
                .then(|| vhost.has_unready_declarations().into())
        },
    ),
    (
        Family::counter(
            "dropped_copies_total",
            "Subscription messages dropped because a limit was reached, by subscriber virtual host",
        ),
        |vhost, handles| Some(dropped_copies(vhost, handles)?.count),
    ),
    (
        Family::gauge(
            "last_dropped_copy_timestamp_seconds",
            "Unix time of the last dropped subscription message, by subscriber virtual host; 0 if none",
        ),
        |vhost, handles| dropped_copies(vhost, handles)?.last_at.try_into().ok(),
    ),
    (
        Family::counter(
            "dropped_dead_letters_total",
            "Dead letters that were unroutable, rejected by the target queue or dropped at a delivery limit, by virtual host",
        ),
        |vhost, handles| Some(dropped_dead_letters(vhost, handles)?.count),
    ),
    (
        Family::gauge(
            "last_dropped_dead_letter_timestamp_seconds",
            "Unix time of the last dropped dead letter, by virtual host; 0 if none",
        ),
        |vhost, handles| {
            dropped_dead_letters(vhost, handles)?
                .last_at
                .try_into()
                .ok()
        },
    ),
    (
        Family::gauge(
            "queues_with_undeliverable_dead_letters",
            "Queues holding dead letters that no target queue has accepted yet, by virtual host",
        ),
        |vhost, handles| {
            let rates = handles.statistics.rates();
            let count = rates
                .undeliverable_dead_letters
                .get(vhost.name())
                .map_or(0, |queues| queues.len() as u64);
            (count > 0 || vhost.belongs_to_tenant()).then_some(count)
        },
    ),
    (
        Family::counter(
            "unroutable_messages_total",
            "Unroutable messages from AMQP clients and delayed exchanges, by virtual host",
        ),
        |vhost, handles| Some(unroutable(vhost, handles)?.count),
    ),
    (
        Family::gauge(
            "queues",
            "Number of queues, for virtual hosts with a queue limit",
        ),
        |vhost, _| {
            let is_limited = vhost.record().limits.max_queues.is_some();
            is_limited.then(|| vhost.queue_count() as u64)
        },
    ),
    (
        Family::gauge("max_queues", "Queue limit of the virtual host"),
        |vhost, _| vhost.record().limits.max_queues.map(u64::from),
    ),
    (
        Family::gauge(
            "connections",
            "Open connections, for virtual hosts with a connection limit",
        ),
        |vhost, handles| {
            let is_limited = vhost.record().limits.max_connections.is_some();
            is_limited.then(|| handles.connections.count_in_vhost(vhost.name()) as u64)
        },
    ),
    (
        Family::gauge("max_connections", "Connection limit of the virtual host"),
        |vhost, _| vhost.record().limits.max_connections.map(u64::from),
    ),
];

const LAST_UNROUTABLE: Family = Family::gauge(
    "last_unroutable_message_timestamp_seconds",
    "Unix time of the last unroutable message, by exchange; ignores late replies and broadcasts without subscribers",
);

fn dropped_copies(vhost: &Vhost, handles: &MonitoringHandles) -> Option<Drops> {
    exported(vhost, handles.quotas.dropped.of(vhost.name()).copies)
}

fn dropped_dead_letters(vhost: &Vhost, handles: &MonitoringHandles) -> Option<Drops> {
    exported(vhost, handles.quotas.dropped.of(vhost.name()).dead_letters)
}

fn unroutable(vhost: &Vhost, handles: &MonitoringHandles) -> Option<Drops> {
    exported(vhost, handles.quotas.dropped.of(vhost.name()).unroutable)
}

fn exported(vhost: &Vhost, drops: Drops) -> Option<Drops> {
    // Export tenants' series from 0, because Prometheus misses the first increase of a new series.
    (drops.count > 0 || vhost.belongs_to_tenant()).then_some(drops)
}

/// Writes the metrics of the selected virtual hosts in Prometheus' text format.
pub(super) fn write(out: &mut Families, handles: &MonitoringHandles, selection: &Selection) {
    let prefix = out.replace_prefix("warren_vhost_");
    let mut quotas = handles.quotas.all();
    quotas.retain(|vhost, _| selection.takes_vhost(vhost));
    if !quotas.is_empty() {
        for (family, of) in QUOTA_FAMILIES {
            out.family(&family);
            for (vhost, quota) in &quotas {
                if let Some(value) = of(quota) {
                    out.sample(&[("vhost", vhost)], value as f64);
                }
            }
        }
    }
    let topology = handles.topology.load();
    for (family, of) in VHOST_FAMILIES {
        out.family(&family);
        for vhost in topology.vhosts() {
            if selection.takes_vhost(vhost.name())
                && let Some(value) = of(vhost, handles)
            {
                out.sample(&[("vhost", vhost.name())], value as f64);
            }
        }
    }
    out.family(&LAST_UNROUTABLE);
    for vhost in topology.vhosts() {
        if selection.takes_vhost(vhost.name()) {
            for (exchange, at) in handles.quotas.dropped.of(vhost.name()).misrouted_at {
                let labels = [("vhost", &**vhost.name()), ("exchange", &exchange)];
                out.sample(&labels, at as f64);
            }
        }
    }
    out.replace_prefix(prefix);
}
