//! Pure scheduling logic for `renew`: when to rotate CAs and leaf certificates, and which CA signs.
//!
//! CA lists are ordered newest first. The *active* CA is the one that signed the brokers' current certificate.

use super::CertificateRequest;
use super::x509::{Ca, Leaf, rotation_id};

/// How far `notBefore` is backdated to tolerate clock skew.
pub(super) const BACKDATED_SECONDS: i64 = 300;

/// Upper bound for a new certificate to reach all readers: the kubelet refreshes volumes within two minutes, and brokers reload
/// every ten seconds.
const PROPAGATION_SECONDS: i64 = 180;

/// Validity period of a certificate, as Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Validity {
    pub(super) not_before: i64,
    pub(super) not_after: i64,
}

impl Validity {
    fn created(self) -> i64 {
        self.not_before + BACKDATED_SECONDS
    }

    /// Time from creation to expiry.
    fn lifetime(self) -> i64 {
        self.not_after - self.created()
    }

    /// Renewal time, two thirds into the lifetime.
    fn due(self) -> i64 {
        self.created() + self.lifetime() / 3 * 2
    }

    /// Latest time at which a replacement still propagates before expiry.
    fn replacement_deadline(self) -> i64 {
        self.not_after - PROPAGATION_SECONDS
    }

    /// A certificate that isn't valid yet is unusable too: it was issued with a wrong clock.
    fn is_usable(self, now: i64) -> bool {
        (self.not_before..self.replacement_deadline()).contains(&now)
    }
}

impl Ca {
    fn can_sign(&self, now: i64) -> bool {
        self.has_key && self.validity.is_usable(now)
    }

    /// Returns whether this CA can sign, or has already signed a leaf that is still usable.
    fn can_be_active(&self, now: i64) -> bool {
        let has_usable_leaf = self
            .leaf
            .as_ref()
            .is_some_and(|leaf| leaf.validity.is_usable(now));
        self.can_sign(now) || has_usable_leaf
    }

    /// The existing broker certificate, or a new one if that is due and possible.
    pub(super) fn leaf_for(
        &self,
        request: &CertificateRequest<'_>,
    ) -> Result<Leaf, super::CertificateError> {
        match &self.leaf {
            Some(leaf) if self.keeps(leaf, request) => Ok(leaf.clone()),
            _ => self.sign(request),
        }
    }

    fn keeps(&self, leaf: &Leaf, request: &CertificateRequest<'_>) -> bool {
        if !leaf.validity.is_usable(request.now) {
            return false;
        }
        let is_due = leaf.names != request.names || request.now >= leaf.validity.due();
        !is_due || !self.can_sign(request.now)
    }
}

/// Index of the active CA: the newest one that all clients trust, otherwise the oldest one. Returns
/// `None` if all CAs have expired or lost their keys.
pub(super) fn active(cas: &[Ca], request: &CertificateRequest<'_>) -> Option<usize> {
    let mut oldest = None;
    for (index, ca) in cas.iter().enumerate() {
        if !ca.can_be_active(request.now) {
            continue;
        }
        if after_overlaps(1, cas, index, request) <= request.now {
            return Some(index);
        }
        oldest = Some(index);
    }
    oldest
}

/// Returns when `count` overlaps have passed since the CA at `index` was added. After one, all clients trust it; after two, older
/// CAs can go. The overlap is capped so that it can't outlast the previous CA.
fn after_overlaps(count: i64, cas: &[Ca], index: usize, request: &CertificateRequest<'_>) -> i64 {
    let mut overlap = seconds(request.lifetimes.overlap);
    if let Some(previous) = cas.get(index + 1) {
        // The previous CA has a third of its lifetime left when the next one is added.
        overlap = overlap.min(previous.validity.lifetime() / 4);
    }
    cas[index].validity.created() + count * overlap
}

/// Returns whether a new CA must be added.
pub(super) fn needs_new_ca(cas: &[Ca], request: &CertificateRequest<'_>) -> bool {
    let Some(index) = active(cas, request) else {
        return true;
    };
    let active = &cas[index];
    let requested = request.rotate.map(rotation_id);
    let is_requested = requested.is_some() && requested != active.rotation;
    let is_due = request.now >= active.validity.due();
    if !is_requested && !is_due && active.can_sign(request.now) {
        return false;
    }
    let mut newer = cas[..index].iter();
    !newer.any(|ca| ca.can_sign(request.now))
}

/// Removes retired CAs once `leaf`, signed by the active CA, has propagated to all brokers.
pub(super) fn remove_retired(
    cas: &mut Vec<Ca>,
    active: usize,
    leaf: &Leaf,
    request: &CertificateRequest<'_>,
) {
    if request.now < leaf.validity.created() + PROPAGATION_SECONDS {
        return;
    }
    // If the active CA cannot sign, a previous one must sign again.
    let needs_previous =
        request.now < after_overlaps(2, cas, active, request) || !cas[active].can_sign(request.now);
    let previous = cas.split_off(active + 1);
    // A newer CA that can't sign is corrupt.
    cas.retain(|ca| ca.can_be_active(request.now));
    if needs_previous {
        cas.extend(previous);
    }
}

/// Time of the next change that can be due.
pub(super) fn next_change(cas: &[Ca], leaf: &Leaf, request: &CertificateRequest<'_>) -> i64 {
    let mut times = vec![
        leaf.validity.created() + PROPAGATION_SECONDS,
        leaf.validity.due(),
        leaf.validity.replacement_deadline(),
    ];
    for (index, ca) in cas.iter().enumerate() {
        times.extend([
            after_overlaps(1, cas, index, request),
            after_overlaps(2, cas, index, request),
            ca.validity.due(),
            ca.validity.replacement_deadline(),
        ]);
    }
    times
        .into_iter()
        .filter(|time| *time > request.now)
        .min()
        .unwrap_or(request.now)
}

/// Expiry of a certificate whose renewal is overdue by a twelfth of its lifetime.
pub(super) fn overdue(leaf: &Leaf, now: i64) -> Option<i64> {
    let validity = leaf.validity;
    // A quarter of the renewal window (the last third of the lifetime), the same threshold we use for cert-manager.
    (now >= validity.due() + validity.lifetime() / 12).then_some(validity.not_after)
}

/// A duration in whole seconds.
pub(super) fn seconds(duration: std::time::Duration) -> i64 {
    // Callers add two of these durations to a time, which must not overflow.
    i64::try_from(duration.as_secs())
        .unwrap_or(i64::MAX / 4)
        .min(i64::MAX / 4)
}
