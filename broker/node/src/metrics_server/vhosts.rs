//! Metrics of virtual hosts that have limits of bytes or belong to teams.

use super::MonitoringHandles;
use super::selection::Selection;
use super::text::{Family, TextWriter};
use crate::overload::vhost_quotas::VhostQuota;

/// A metric of quotas. A quota without a value has no sample.
type QuotaFamily = (Family, fn(&VhostQuota) -> Option<u64>);

const FAMILIES: [QuotaFamily; 5] = [
    (
        Family::gauge(
            "stored_bytes",
            "Size of all messages in bytes, by virtual host with a limit of bytes",
        ),
        |quota| Some(quota.stored_bytes()),
    ),
    (
        Family::gauge("max_stored_bytes", "Limit of stored bytes, by virtual host"),
        |quota| quota.limits.max_stored_bytes,
    ),
    (
        Family::counter(
            "published_bytes_total",
            "Published bytes, by virtual host with a limit of bytes",
        ),
        |quota| Some(quota.published_bytes()),
    ),
    (
        Family::gauge(
            "max_published_bytes_per_second",
            "Limit of published bytes per second, by virtual host",
        ),
        |quota| quota.limits.max_published_bytes_per_second,
    ),
    (
        Family::gauge(
            "blocked",
            "1 while a limit of bytes blocks publishers, by virtual host",
        ),
        |quota| Some(quota.alarm().is_some().into()),
    ),
];

const TEAM: Family = Family::gauge(
    "predeclared",
    "1 for each virtual host with the tag predeclared, which belongs to the namespace of its name",
);

const DROPPED_COPIES: Family = Family::counter(
    "dropped_copies_total",
    "Copies of subscribed messages that were dropped at a limit, by virtual host of the subscriber",
);

/// Writes the metrics of the selected virtual hosts in Prometheus' text format.
pub(super) fn write(text: &mut TextWriter, handles: &MonitoringHandles, selection: &Selection) {
    let mut own = TextWriter::new("warren_vhost_");
    let mut quotas = handles.quotas.all();
    quotas.retain(|vhost, _| selection.takes_vhost(vhost));
    if !quotas.is_empty() {
        for (family, of) in FAMILIES {
            own.family(&family);
            for (vhost, quota) in &quotas {
                if let Some(value) = of(quota) {
                    own.sample(family.name, &[("vhost", vhost)], value as f64);
                }
            }
        }
    }
    let topology = handles.topology.load();
    let selected = || {
        topology
            .vhosts()
            .filter(|vhost| selection.takes_vhost(vhost.name()))
    };
    own.family(&TEAM);
    for vhost in selected().filter(|vhost| vhost.belongs_to_team()) {
        own.sample(TEAM.name, &[("vhost", vhost.name())], 1.0);
    }
    own.family(&DROPPED_COPIES);
    for vhost in selected() {
        let dropped = handles.quotas.dropped_copies(vhost.name());
        // Prometheus sees the first increase only if the series has existed before.
        if dropped > 0 || vhost.belongs_to_team() {
            own.sample(
                DROPPED_COPIES.name,
                &[("vhost", vhost.name())],
                dropped as f64,
            );
        }
    }
    text.append(&own.take());
}
