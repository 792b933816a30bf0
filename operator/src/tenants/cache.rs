//! Trims watched objects before caching them. Any namespace can create them, even one that no MessageQueue allows, so their size
//! must be bounded.

use std::collections::HashSet;

use kube::{Resource, ResourceExt};
use serde::Serialize;

use super::finalizer;
use super::plan::PATTERN_LENGTH_MAX;
use warren_crds::{NamespaceQueue, QueueAccess, QueueSettings};

/// Limit for the specification of a Queue, in bytes of JSON.
pub(super) const SPEC_LENGTH_MAX: usize = 8 << 10;

/// Marks a cached Queue whose oversized spec was trimmed.
const TOO_LONG: &str = "too-long";

/// Strips metadata of user-controlled size.
pub(super) fn shrink_metadata(object: &mut impl Resource) {
    let metadata = object.meta_mut();
    metadata.managed_fields = None;
    metadata.owner_references = None;
    metadata.annotations = None;
    metadata.labels = None;
    if let Some(finalizers) = &mut metadata.finalizers {
        finalizers.retain(|name| name == finalizer::NAME);
    }
}

/// Marks a Queue beyond [`SPEC_LENGTH_MAX`], and removes its settings and exchanges. Subscribers and senders stay if
/// they fit, because a refused edit must not cut off other tenants.
pub(super) fn shrink_queue(queue: &mut NamespaceQueue) {
    shrink_metadata(queue);
    let spec = &mut queue.spec;
    if fits(spec) {
        return;
    }
    spec.settings = QueueSettings::default();
    spec.exchanges
        .retain(|it| !it.subscribers.is_empty() || !it.open_to.is_empty());
    for exchange in &mut spec.exchanges {
        exchange.arguments.clear();
    }
    if !fits(&spec.exchanges) {
        spec.exchanges.clear();
    }
    spec.exchanges.shrink_to_fit();
    queue
        .annotations_mut()
        .insert(TOO_LONG.into(), String::new());
}

fn fits(value: &impl Serialize) -> bool {
    serde_json::to_vec(value).is_ok_and(|json| json.len() <= SPEC_LENGTH_MAX)
}

/// Returns whether [`shrink_queue`] has marked the Queue.
pub(super) fn is_too_long(queue: &NamespaceQueue) -> bool {
    queue.annotations().contains_key(TOO_LONG)
}

/// Truncates each name list just past [`PATTERN_LENGTH_MAX`], so an oversized QueueAccess is still reported as too long.
pub(super) fn shrink_access(access: &mut QueueAccess) {
    shrink_metadata(access);
    let spec = &mut access.spec;
    for names in [&mut spec.consume, &mut spec.publish, &mut spec.declare] {
        let mut known = HashSet::new();
        let mut length = 0;
        names.retain(|name| {
            let is_kept = length <= PATTERN_LENGTH_MAX && known.insert(name.clone());
            length += if is_kept { name.len() } else { 0 };
            is_kept
        });
        names.shrink_to_fit();
    }
}
