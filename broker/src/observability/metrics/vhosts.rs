//! Metrics of virtual hosts with limits of stored or published bytes.

use super::text::{Family, TextWriter};
use crate::overload::vhost_quotas::{VhostQuota, VhostQuotas};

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

/// Writes the metrics of all quotas in Prometheus' text format.
pub(super) fn write(text: &mut TextWriter, quotas: &VhostQuotas) {
    let quotas = quotas.all();
    if quotas.is_empty() {
        return;
    }
    let mut own = TextWriter::new("warren_vhost_");
    for (family, of) in FAMILIES {
        own.family(&family);
        for (vhost, quota) in &quotas {
            if let Some(value) = of(quota) {
                own.sample(family.name, &[("vhost", vhost)], value as f64);
            }
        }
    }
    text.append(&own.take());
}
