//! Queues that were last seen with the policy Retain.
//!
//! The broker stores the policy Delete. If a user changes it to Retain and deletes the Queue while the
//! broker is down, only the watch knows that the messages must stay.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kube::ResourceExt;

use super::plan::message_stores;
use super::{Tenant, TenantInput};
use crate::declarations::sync::namespace::MessageStore;
use warren_crds::{DeletionPolicy, NamespaceQueue, TenantObject};

/// Limit for the Queues of all tenants. Beyond it, the oldest one is forgotten.
const QUEUES_MAX: usize = 4_096;

/// Edited Queues whose policy Retain the broker may not know. Clones share them.
#[derive(Clone, Default)]
pub(super) struct RetainedQueues(Arc<Mutex<VecDeque<Arc<RetainedQueue>>>>);

struct RetainedQueue {
    tenant: Tenant,
    uid: Option<String>,
    stores: Vec<MessageStore>,
}

/// The retained Queues of one tenant at the start of a synchronization.
pub(super) struct Snapshot(Vec<Arc<RetainedQueue>>);

impl RetainedQueues {
    /// Records the policy in an event of the watch, which can be a deletion.
    pub(super) fn observe(&self, queue: &NamespaceQueue) {
        // A Queue without an edit had no other policy.
        if queue.metadata.generation == Some(1) {
            return;
        }
        let mut queues = self.lock();
        queues.retain(|known| known.uid != queue.metadata.uid);
        if queue.spec.deletion_policy == DeletionPolicy::Retain {
            queues.push_back(Arc::new(RetainedQueue {
                tenant: Tenant::new(queue.location().current().clone(), queue.namespace()),
                uid: queue.uid(),
                stores: message_stores(queue).collect(),
            }));
        }
        if queues.len() > QUEUES_MAX {
            queues.pop_front();
        }
    }

    pub(super) fn snapshot(&self, tenant: &Tenant) -> Snapshot {
        let queues = self.lock();
        Snapshot(
            queues
                .iter()
                .filter(|it| it.tenant == *tenant)
                .cloned()
                .collect(),
        )
    }

    /// Forgets the Queues of `snapshot` after the broker has accepted `input`.
    pub(super) fn forget(&self, mut snapshot: Snapshot, input: &TenantInput) {
        // The input can be older than the snapshot.
        for queue in &input.queues {
            if queue.spec.deletion_policy == DeletionPolicy::Delete {
                snapshot.0.retain(|it| it.uid != queue.metadata.uid);
            }
        }
        self.lock()
            .retain(|known| !snapshot.0.iter().any(|it| Arc::ptr_eq(it, known)));
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<RetainedQueue>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Snapshot {
    /// Objects that must keep their messages.
    pub(super) fn stores(&self) -> BTreeSet<MessageStore> {
        self.0.iter().flat_map(|it| it.stores.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn edited(policy: &str) -> NamespaceQueue {
        let queue = json!({
            "metadata": {"name": "q", "namespace": "shop", "uid": "1", "generation": 2},
            "spec": {"messageQueue": {"name": "shared", "namespace": "platform"}, "deletionPolicy": policy},
        });
        serde_json::from_value(queue).unwrap()
    }

    #[test]
    fn last_policy_is_remembered_until_the_broker_knows_it() {
        let retained = RetainedQueues::default();
        let deleting = edited("Delete");
        let tenant = Tenant::new(deleting.location().named, deleting.namespace());
        let is_retained = || {
            retained
                .snapshot(&tenant)
                .stores()
                .contains(&MessageStore::Queue("q".into()))
        };
        retained.observe(&edited("Retain"));
        retained.observe(&deleting);
        assert!(!is_retained());

        retained.observe(&edited("Retain"));
        let outdated = TenantInput {
            queues: vec![Arc::new(deleting)],
            ..TenantInput::default()
        };
        retained.forget(retained.snapshot(&tenant), &outdated);
        assert!(is_retained());
        retained.forget(retained.snapshot(&tenant), &TenantInput::default());
        assert!(!is_retained());
    }
}
