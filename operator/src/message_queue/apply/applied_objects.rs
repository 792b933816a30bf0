//! Fingerprints of the last apply of each object, used to skip no-op writes.
//!
//! Comparing a live object with its manifest doesn't work, because admission webhooks may mutate it. Instead, the writer checks
//! `is_current` before an apply and calls `remember` afterwards. The fingerprints are kept in memory, so every object is applied
//! once after an operator restart; the API server ignores the write if nothing changes.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use serde_json::Value;

use crate::platform::fingerprint::fingerprint;
use warren_crds::names::MessageQueueKey;

/// The applied objects of all MessageQueues.
#[derive(Default)]
pub struct AppliedObjects {
    /// Fingerprints by MessageQueue, and by kind and name of the object.
    known: Mutex<HashMap<MessageQueueKey, HashMap<String, String>>>,
}

impl AppliedObjects {
    /// Records that applying `manifest` produced `stored`. `object` is the kind and name.
    pub(crate) fn remember(
        &self,
        queue: &MessageQueueKey,
        object: &str,
        manifest: &Value,
        stored: &Value,
    ) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let of_queue = known.entry(queue.clone()).or_default();
        of_queue.insert(object.to_owned(), fingerprint_of(manifest, stored));
    }

    /// Returns whether neither `manifest` nor the live object `found` has changed since the last apply.
    pub(crate) fn is_current(
        &self,
        queue: &MessageQueueKey,
        object: &str,
        manifest: &Value,
        found: &Value,
    ) -> bool {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(objects) = known.get(queue) else {
            return false;
        };
        objects
            .get(object)
            .is_some_and(|known| *known == fingerprint_of(manifest, found))
    }

    /// Forgets all MessageQueues that do not exist.
    pub fn retain(&self, exists: impl Fn(&MessageQueueKey) -> bool) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|queue, _| exists(queue));
    }
}

fn fingerprint_of(manifest: &Value, stored: &Value) -> String {
    fingerprint([
        manifest.to_string().as_str(),
        without_server_fields(stored).to_string().as_str(),
    ])
}

/// The object without the fields that the API server and controllers update.
fn without_server_fields(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        for field in ["resourceVersion", "generation", "managedFields"] {
            metadata.remove(field);
        }
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_applied_object_is_current_until_the_object_or_its_manifest_changes() {
        let applied = AppliedObjects::default();
        let queue = MessageQueueKey::new("a", "hello");
        let manifest = json!({"spec": {"image": "ours"}});
        let stored = |image: &str, version: &str| json!({"metadata": {"resourceVersion": version}, "spec": {"image": image}, "status": {"seen": version}});
        let is_current = |object: &str, manifest: &Value, found: &Value| {
            applied.is_current(&queue, object, manifest, found)
        };
        assert!(!is_current(
            "Service hello",
            &manifest,
            &stored("mirror", "1")
        ));
        applied.remember(&queue, "Service hello", &manifest, &stored("mirror", "1"));
        assert!(is_current(
            "Service hello",
            &manifest,
            &stored("mirror", "2")
        ));
        assert!(!is_current(
            "Service hello",
            &manifest,
            &stored("another", "3")
        ));
        assert!(!is_current(
            "Service hello",
            &json!({}),
            &stored("mirror", "2")
        ));
        assert!(!is_current(
            "Service hello-nodes",
            &manifest,
            &stored("mirror", "2")
        ));
        applied.retain(|queue| queue.name != "hello");
        assert!(!is_current(
            "Service hello",
            &manifest,
            &stored("mirror", "2")
        ));
    }
}
