//! Objects as the API server stored them when the operator applied them last.
//!
//! The operator applies an object again only if the object or its manifest has changed since then. An
//! admission webhook may change an applied object, so the operator cannot compare the object with its
//! manifest.
//!
//! After a restart, the operator applies each object once. The API server stores nothing if that
//! changes no field.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use serde_json::Value;

use crate::platform::fingerprint::fingerprint;
use warren_crds::names::QueueRef;

/// The applied objects of all MessageQueues.
#[derive(Default)]
pub struct AppliedObjects {
    /// Fingerprints by MessageQueue, and by kind and name of the object.
    known: Mutex<HashMap<QueueRef, HashMap<String, String>>>,
}

impl AppliedObjects {
    /// Remembers that the API server stored `manifest` as `stored`. `object` is kind and name of
    /// the object.
    pub(crate) fn remember(
        &self,
        queue: &QueueRef,
        object: &str,
        manifest: &Value,
        stored: &Value,
    ) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let of_queue = known.entry(queue.clone()).or_default();
        of_queue.insert(object.to_owned(), fingerprint_of(manifest, stored));
    }

    /// Returns whether `manifest` was applied last and the cluster still has the result, `found`.
    pub(crate) fn is_current(
        &self,
        queue: &QueueRef,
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
    pub fn retain(&self, exists: impl Fn(&QueueRef) -> bool) {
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
        let queue = QueueRef::new("a", "hello");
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
