//! Ensures that each target has only one scaler, since two would undo each other's changes. The first to claim it wins.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::ConsumerRef;
use warren_crds::Target;

/// How long a target's previous scaler gets to exit before we report a conflict.
pub(super) const HANDOVER_TIME: Duration = Duration::from_secs(3);

/// A target in its namespace.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct TargetKey {
    namespace: String,
    target: Target,
}

/// All claimed targets. Clones share them.
#[derive(Clone, Default)]
pub struct Claims(Arc<Mutex<HashMap<TargetKey, ConsumerRef>>>);

/// The exclusive right to scale a target. It ends when the claim is dropped.
pub(super) struct Claim {
    claims: Claims,
    key: TargetKey,
}

impl Claims {
    /// Claims a target in the namespace of `consumer`.
    ///
    /// # Errors
    /// The consumer that has claimed the target already.
    pub(super) fn claim(
        &self,
        target: &Target,
        consumer: &ConsumerRef,
    ) -> Result<Claim, ConsumerRef> {
        let key = TargetKey {
            namespace: consumer.queue.namespace.clone(),
            target: target.clone(),
        };
        let mut targets = self.targets();
        if let Some(other) = targets.get(&key) {
            return Err(other.clone());
        }
        targets.insert(key.clone(), consumer.clone());
        Ok(Claim {
            claims: self.clone(),
            key,
        })
    }

    fn targets(&self) -> MutexGuard<'_, HashMap<TargetKey, ConsumerRef>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.claims.targets().remove(&self.key);
    }
}
