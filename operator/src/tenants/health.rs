//! Exchanges a tenant's health with the broker.
//!
//! [`VhostHealth::read`] fetches the limits the tenant has hit, for its statuses. [`VhostHealth::record_readiness`] then tags the
//! virtual host if any of the tenant's objects isn't ready, which the broker exports for alerting.

use std::collections::HashMap;
use std::sync::Arc;

use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::status::{Reason, Verdict};
use crate::declarations::object::BrokerObject;
use crate::declarations::sync::namespace::{OWNER_TAG, tag_value};
use warren_client::{BrokerApi, BrokerError, encoded};
use warren_crds::{NamespaceQueue, VhostLimits};

/// Tag of a virtual host while a Queue or QueueAccess of its namespace is not ready.
const NOT_READY_TAG: &str = "declarations-not-ready";

const COLUMNS: &str = "description,tags,default_queue_type,publishers_blocked,warnings,migration";

/// A virtual host's role in an unfinished migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum MigrationRole {
    /// Another broker has begun its switch.
    Source,
    /// The virtual host is a copy that refuses clients.
    Copy,
    /// The virtual host admits clients, and an undo is still possible.
    Destination,
}

/// A virtual host as the broker reports it.
pub(super) struct VhostHealth {
    name: String,
    /// The [`COLUMNS`], or null if the virtual host does not exist.
    found: Value,
}

impl VhostHealth {
    /// Reads the virtual host of a namespace.
    ///
    /// # Errors
    /// The broker does not respond.
    pub(super) async fn read(api: &BrokerApi, namespace: &str) -> Result<Self, BrokerError> {
        let path = format!("{}?disable_stats=true&columns={COLUMNS}", path(namespace));
        let answer = api.call(Method::GET, &path, None).await?;
        let found = match answer.status {
            StatusCode::NOT_FOUND => Value::Null,
            status if status.is_success() => answer.body,
            _ => return Err(BrokerError::Unavailable(answer.reason())),
        };
        Ok(Self::new(namespace, found))
    }

    pub(super) fn new(namespace: &str, found: Value) -> Self {
        Self {
            name: namespace.to_owned(),
            found,
        }
    }

    pub(super) fn exists(&self) -> bool {
        !self.found.is_null()
    }

    pub(super) fn migration_role(&self) -> Option<MigrationRole> {
        MigrationRole::deserialize(&self.found["migration"]).ok()
    }

    /// Returns a verdict for an otherwise healthy Queue that has hit a limit or whose messages aren't being delivered.
    pub(super) fn of_queue(&self, queue: &NamespaceQueue, limits: &VhostLimits) -> Option<Verdict> {
        if let Some(limit) = &limits.stored_bytes
            && self.found["publishers_blocked"] == true
        {
            return Some(Verdict::publishers_blocked(&limit.0));
        }
        let name = queue.queue_name();
        let is_own = |queue: &Value| *queue == name;
        let bindings = &queue.spec.settings.bindings;
        let subscribes = bindings
            .iter()
            .flat_map(|it| &it.namespace)
            .any(|source| *source != self.name);
        self.queue_warning("dead_letters_dropped", Reason::MessagesDropped, is_own)
            .or_else(|| {
                self.warning("copies_dropped", Reason::MessagesDropped)
                    .filter(|_| subscribes)
            })
            .or_else(|| {
                self.queue_warning(
                    "undeliverable_dead_letters",
                    Reason::UndeliverableDeadLetters,
                    is_own,
                )
            })
    }

    /// Returns a verdict for an otherwise healthy QueueAccess if its applications have hit a limit, or if a queue outside
    /// `queues` can't deliver its dead letters.
    pub(super) fn of_access(&self, queues: &[Arc<NamespaceQueue>]) -> Option<Verdict> {
        let is_undeclared = |queue: &Value| queues.iter().all(|it| *queue != it.queue_name());
        self.queue_warning(
            "dead_letters_dropped",
            Reason::MessagesDropped,
            is_undeclared,
        )
        .or_else(|| self.warning("connection_limit", Reason::LimitReached))
        .or_else(|| self.warning("queue_limit", Reason::LimitReached))
        .or_else(|| {
            self.queue_warning(
                "undeliverable_dead_letters",
                Reason::UndeliverableDeadLetters,
                is_undeclared,
            )
        })
    }

    /// Like [`Self::warning`], for the queues whose name `is_selected` accepts.
    fn queue_warning(
        &self,
        kind: &str,
        reason: Reason,
        is_selected: impl Fn(&Value) -> bool,
    ) -> Option<Verdict> {
        verdict(
            self.warnings(kind).find(|it| is_selected(&it["queue"]))?,
            reason,
        )
    }

    fn warning(&self, kind: &str, reason: Reason) -> Option<Verdict> {
        verdict(self.warnings(kind).next()?, reason)
    }

    fn warnings(&self, kind: &str) -> impl Iterator<Item = &Value> {
        let all = self.found["warnings"].as_array().into_iter().flatten();
        all.filter(move |it| it["kind"] == kind)
    }

    /// Records whether all objects of the tenant are ready. Writes only a change.
    ///
    /// # Errors
    /// The broker does not respond.
    pub(super) async fn record_readiness(
        &self,
        api: &BrokerApi,
        is_ready: bool,
    ) -> Result<(), BrokerError> {
        let Some(tags) = self.changed_tags(is_ready) else {
            return Ok(());
        };
        // The broker resets each field that the request omits.
        let body = json!({
            "description": self.found["description"],
            "default_queue_type": self.found["default_queue_type"],
            "tags": tags,
        });
        let answer = api
            .call(Method::PUT, &path(&self.name), Some(&body))
            .await?;
        if answer.status.is_success() {
            Ok(())
        } else {
            Err(BrokerError::Unavailable(answer.reason()))
        }
    }

    fn changed_tags(&self, is_ready: bool) -> Option<Vec<Value>> {
        // Leave untagged virtual hosts alone: an administrator's can share a namespace's name.
        tag_value(&self.found, OWNER_TAG)?;
        // A migration gives a copy the tags of its source.
        if self.migration_role() == Some(MigrationRole::Copy) {
            return None;
        }
        let mut tags = self.found["tags"].as_array()?.clone();
        let was_ready = tags.iter().all(|tag| tag != NOT_READY_TAG);
        if is_ready == was_ready {
            return None;
        }
        if is_ready {
            tags.retain(|tag| tag != NOT_READY_TAG);
        } else {
            tags.push(NOT_READY_TAG.into());
        }
        Some(tags)
    }
}

/// Returns the depth of each queue in a virtual host. Depths are informational, so an error yields an empty map.
pub(super) async fn queue_depths(api: &BrokerApi, vhost: &str) -> HashMap<String, i64> {
    #[derive(Deserialize)]
    struct Depth {
        name: String,
        messages: i64,
    }
    let path = format!("/api/queues/{}?columns=name,messages", encoded(vhost));
    let Ok(answer) = api.call(Method::GET, &path, None).await else {
        return HashMap::new();
    };
    let queues = Vec::<Depth>::deserialize(answer.body).unwrap_or_default();
    queues
        .into_iter()
        .map(|it| (it.name, it.messages))
        .collect()
}

fn verdict(warning: &Value, reason: Reason) -> Option<Verdict> {
    let message = warning["message"].as_str()?;
    Some(Verdict::accepted(reason, message.to_owned()))
}

fn path(vhost: &str) -> String {
    BrokerObject::Vhost(vhost.to_owned()).path()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(found: Value) -> VhostHealth {
        VhostHealth::new("shop", found)
    }

    #[test]
    fn tag_is_written_only_for_a_change_in_the_virtual_host_of_a_namespace() {
        let ready = json!(["namespace-uid:1"]);
        let not_ready = json!(["namespace-uid:1", NOT_READY_TAG]);
        for (tags, is_ready, expected) in [
            (&ready, true, &Value::Null),
            (&ready, false, &not_ready),
            (&not_ready, false, &Value::Null),
            (&not_ready, true, &ready),
            (&json!(["production"]), false, &Value::Null),
            (&Value::Null, false, &Value::Null),
        ] {
            let changed = health(json!({ "tags": tags })).changed_tags(is_ready);
            assert_eq!(json!(changed), *expected, "{tags} {is_ready}");
        }
    }

    #[test]
    fn dead_letters_concern_their_queue_or_else_the_accesses() {
        for (kind, name, expected) in [
            ("dead_letters_dropped", "a", Some(Reason::MessagesDropped)),
            ("dead_letters_dropped", "b", None),
            (
                "undeliverable_dead_letters",
                "a",
                Some(Reason::UndeliverableDeadLetters),
            ),
            ("undeliverable_dead_letters", "b", None),
        ] {
            let health =
                health(json!({"warnings": [{"kind": kind, "queue": "a", "message": "the cause"}]}));
            let queue = json!({"metadata": {"name": name}, "spec": {"messageQueue": {"name": "shared", "namespace": "platform"}}});
            let queue = serde_json::from_value(queue).unwrap();
            let verdict = health.of_queue(&queue, &VhostLimits::default());
            assert_eq!(verdict.map(|it| it.reason), expected);
            assert_eq!(
                health.of_access(&[Arc::new(queue)]).is_some(),
                expected.is_none()
            );
        }
    }

    #[test]
    fn dropped_copies_concern_only_queues_that_subscribe() {
        let health =
            health(json!({"warnings": [{"kind": "copies_dropped", "message": "dropped"}]}));
        for (source, expected) in [("billing", Some(Reason::MessagesDropped)), ("shop", None)] {
            let queue = json!({"metadata": {}, "spec": {
                "messageQueue": {"name": "shared", "namespace": "platform"},
                "bindings": [{"namespace": source, "exchange": "orders"}],
            }});
            let queue = serde_json::from_value(queue).unwrap();
            let verdict = health.of_queue(&queue, &VhostLimits::default());
            assert_eq!(verdict.map(|it| it.reason), expected);
        }
        assert_eq!(health.of_access(&[]), None);
    }
}
