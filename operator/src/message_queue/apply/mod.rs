//! Writes to the API server, mostly with server-side apply.
//!
//! A reconcile calls `Writer::apply` for each stage, `Writer::prune` once the StatefulSet is applied, and [`write_status`] last.

pub mod applied_objects;

use std::fmt::Debug;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, OwnerReference};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::debug;

use crate::message_queue::apply::applied_objects::AppliedObjects;
use crate::message_queue::resources::owned::Stage;
use crate::message_queue::resources::{ALL, Objects};
use crate::message_queue::watch::Leftover;
use crate::metrics::Metrics;
use crate::platform::api_server::{KubernetesObject, REQUEST_TIMEOUT, error_message, is_rejection};
use warren_crds::names::{FIELD_MANAGER, MessageQueueKey};
use warren_crds::{MessageQueue, MessageQueueStatus};

/// Temporary field manager for writes that server-side apply can't express. Its ownership is released straight afterwards.
const REPAIR_MANAGER: &str = "warren-operator-repair";

/// Attempts to release [`REPAIR_MANAGER`]'s fields before leaving it to the next reconcile.
const RELEASE_ATTEMPTS: usize = 5;

/// Error while writing an object.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The API server did not respond, or rejected the object.
    #[error("cannot {verb} {kind} {name}: {}", error_message(.source))]
    Write {
        /// Attempted operation, such as `apply`.
        verb: &'static str,
        /// Kind of the object.
        kind: String,
        /// Name of the object.
        name: String,
        /// Error of the Kubernetes client.
        source: Box<kube::Error>,
    },
    /// An object that must be replaced was deleted, but still exists.
    #[error("cannot recreate {kind} {name} yet: waiting for the old one to be deleted")]
    StillExists {
        /// Kind of the object.
        kind: String,
        /// Name of the object.
        name: String,
    },
    /// An object cannot be encoded as JSON.
    #[error("cannot encode {kind} {name} as JSON: {source}")]
    Encode {
        /// Kind of the object.
        kind: String,
        /// Name of the object.
        name: String,
        /// Error of the encoder.
        source: serde_json::Error,
    },
}

impl ApplyError {
    /// Returns whether the error is permanent, so that retrying won't help until a user intervenes.
    pub(crate) fn is_rejection(&self) -> bool {
        match self {
            Self::Write { source, .. } => is_rejection(source),
            Self::StillExists { .. } => false,
            Self::Encode { .. } => true,
        }
    }

    /// Returns whether another client has changed the object since it was read.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Write { source, .. }
            if matches!(&**source, kube::Error::Api(status) if status.code == 409))
    }

    /// Paths of the fields missing from the installed CRD, such as `.status.volumeSize`.
    pub(crate) fn undeclared_fields(&self) -> Vec<String> {
        match self {
            Self::Write { source, .. } => undeclared_fields(&error_message(source)),
            Self::StillExists { .. } | Self::Encode { .. } => Vec::new(),
        }
    }
}

/// Parses field paths out of a server-side apply error, since the API server reports them only as text. If the wording changes,
/// this finds nothing and the original error surfaces.
fn undeclared_fields(message: &str) -> Vec<String> {
    let mut parts: Vec<&str> = message.split(": field not declared in schema").collect();
    parts.pop();
    let mut paths = Vec::new();
    for part in parts {
        if let Some(start) = part.rfind(".status.") {
            paths.push(part[start..].to_owned());
        }
    }
    paths
}

/// Removes the field at `path`, descending into every element of any list along the way.
fn remove_field(value: &mut Value, path: &[&str]) {
    if let Some(list) = value.as_array_mut() {
        return list.iter_mut().for_each(|value| remove_field(value, path));
    }
    match (value.as_object_mut(), path) {
        (Some(fields), [name]) => drop(fields.remove(*name)),
        (Some(fields), [name, rest @ ..]) => {
            if let Some(value) = fields.get_mut(*name) {
                remove_field(value, rest);
            }
        }
        _ => {}
    }
}

/// Splits a path into field names, dropping list keys such as `[name="a"]`.
fn field_names(path: &str) -> Vec<&str> {
    path.split('[')
        .map(|part| part.rsplit(']').next().unwrap_or(part))
        .flat_map(|part| part.split('.'))
        .filter(|name| !name.is_empty())
        .collect()
}

/// Objects that one reconcile wrote, as `Kind name`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Objects that did not exist before.
    pub(crate) created: Vec<String>,
    /// Objects that were different before.
    pub(crate) updated: Vec<String>,
    /// Objects that the MessageQueue no longer needs.
    pub(crate) deleted: Vec<String>,
    /// Pods that start again with the current template.
    pub(crate) restarted: Vec<String>,
}

/// Writes the objects of one MessageQueue and records the changes.
pub(crate) struct Writer<'a> {
    pub(crate) client: &'a Client,
    metrics: &'a Metrics,
    applied: &'a AppliedObjects,
    queue: &'a MessageQueueKey,
    pub(crate) namespace: &'a str,
    changes: Changes,
}

impl<'a> Writer<'a> {
    /// A writer for objects of the MessageQueue `queue`.
    pub(crate) fn new(
        client: &'a Client,
        metrics: &'a Metrics,
        applied: &'a AppliedObjects,
        queue: &'a MessageQueueKey,
    ) -> Self {
        Self {
            client,
            metrics,
            applied,
            queue,
            namespace: &queue.namespace,
            changes: Changes::default(),
        }
    }

    /// All changes so far.
    pub(crate) fn into_changes(self) -> Changes {
        self.changes
    }

    /// Applies the objects of one stage that have changed, and stores the results in `current`.
    ///
    /// # Errors
    /// The first object that cannot be written. The next reconcile applies the objects after it.
    pub(crate) async fn apply(
        &mut self,
        stage: Stage,
        desired: &Objects,
        current: &mut Objects,
    ) -> Result<(), ApplyError> {
        for resource in ALL.iter().filter(|resource| resource.stage() == stage) {
            resource.apply(self, desired, current).await?;
        }
        Ok(())
    }

    /// Applies the request to cert-manager, if `desired` has one.
    ///
    /// # Errors
    /// The API server rejects the request, or does not respond within [`REQUEST_TIMEOUT`]. It calls
    /// a webhook of cert-manager first, which can be unreachable.
    pub(crate) async fn request_certificate(
        &mut self,
        desired: &Objects,
        current: &mut Objects,
    ) -> Result<(), ApplyError> {
        let Some(certificate) = &desired.certificate else {
            return Ok(());
        };
        let request = self.apply(Stage::CertificateRequest, desired, current);
        if let Ok(result) = timeout(REQUEST_TIMEOUT, request).await {
            return result;
        }
        let message = format!(
            "no response within {REQUEST_TIMEOUT:?}; check that the API server can reach the cert-manager webhook"
        );
        let name = certificate.name_any();
        let error = kube::Error::Service(message.into());
        Err(write_error("apply", "Certificate", &name, error))
    }

    /// Adds `owner` as a non-controlling owner of a Secret that another controller populates, for garbage collection.
    ///
    /// # Errors
    /// The Secret cannot be written.
    pub(crate) async fn adopt(
        &mut self,
        secret: &Secret,
        owner: &OwnerReference,
    ) -> Result<(), ApplyError> {
        let mut owners = secret.owner_references().iter();
        if owners.any(|known| known.uid == owner.uid) {
            return Ok(());
        }
        let kind = Secret::kind(&());
        let name = secret.name_any();
        let owner = OwnerReference {
            controller: None,
            block_owner_deletion: None,
            ..owner.clone()
        };
        let manifest = json!({
            "apiVersion": Secret::api_version(&()),
            "kind": kind,
            "metadata": {
                "name": name,
                // The UID precondition stops the apply from recreating a deleted Secret.
                "uid": secret.uid(),
                "ownerReferences": [owner],
            },
        });
        let api: Api<Secret> = Api::namespaced(self.client.clone(), self.namespace);
        let parameters = PatchParams::apply(FIELD_MANAGER);
        api.patch(&name, &parameters, &Patch::Apply(manifest))
            .await
            .map_err(|source| write_error("adopt", &kind, &name, source))?;
        self.record_update(&kind, &name);
        Ok(())
    }

    /// Deletes objects that the MessageQueue no longer needs.
    ///
    /// # Errors
    /// The first object that cannot be deleted.
    pub(crate) async fn prune(&mut self, leftovers: &[Leftover]) -> Result<(), ApplyError> {
        for leftover in leftovers {
            // The uid prevents the deletion of a new object with the same name.
            let preconditions = Preconditions {
                uid: Some(leftover.uid.clone()),
                resource_version: None,
            };
            let parameters = DeleteParams {
                preconditions: Some(preconditions),
                ..DeleteParams::background()
            };
            let kind = leftover.kind();
            let name = &leftover.name;
            let api = leftover.api(self.client, self.namespace);
            match api.delete(name, &parameters).await {
                Ok(_) => {
                    self.count_write(kind);
                    self.changes.deleted.push(leftover.to_string());
                }
                Err(kube::Error::Api(status)) if status.is_not_found() => {}
                Err(source) => return Err(write_error("delete", kind, name, source)),
            }
        }
        Ok(())
    }

    /// Applies `desired`, unless neither it nor `current` has changed since the last time. Returns
    /// the stored object after a write.
    pub(crate) async fn apply_object<K: KubernetesObject>(
        &mut self,
        desired: &K,
        current: Option<&K>,
    ) -> Result<Option<K>, ApplyError> {
        let kind = K::kind(&()).into_owned();
        let name = desired.name_any();
        let title = format!("{kind} {name}");
        let manifest = encode(desired)?;
        if let Some(current) = current
            && !is_half_written(current)
            && self
                .applied
                .is_current(self.queue, &title, &manifest, &encode(current)?)
        {
            return Ok(None);
        }
        let api: Api<K> = Api::namespaced(self.client.clone(), self.namespace);
        // Boxed to keep one large future per kind off the reconcile's stack.
        let applied = match current {
            None => Box::pin(create(&api, &name, &manifest)).await,
            Some(current) => Box::pin(update(&api, &name, &manifest, current)).await,
        };
        let applied = applied.map_err(|source| write_error("apply", &kind, &name, source))?;
        self.applied
            .remember(self.queue, &title, &manifest, &encode(&applied)?);
        match current {
            None => {
                self.count_write(&kind);
                self.changes.created.push(title);
            }
            Some(current) if current.resource_version() != applied.resource_version() => {
                self.record_update(&kind, &name);
            }
            Some(_) => debug!(object = title, "the object was already up to date"),
        }
        Ok(Some(applied))
    }

    /// Deletes a pod. Its StatefulSet creates it again with the current template.
    ///
    /// # Errors
    /// The pod cannot be deleted.
    pub(crate) fn restart_pod<'b>(
        &'b mut self,
        pod: &'b Pod,
    ) -> BoxFuture<'b, Result<(), ApplyError>> {
        Box::pin(self.delete_pod(pod))
    }

    async fn delete_pod(&mut self, pod: &Pod) -> Result<(), ApplyError> {
        let kind = Pod::kind(&());
        let name = pod.name_any();
        let parameters = DeleteParams {
            preconditions: Some(Preconditions {
                uid: pod.uid(),
                resource_version: None,
            }),
            ..DeleteParams::default()
        };
        let api: Api<Pod> = Api::namespaced(self.client.clone(), self.namespace);
        match api.delete(&name, &parameters).await {
            Ok(_) => {
                self.count_write(&kind);
                self.changes.restarted.push(name);
                Ok(())
            }
            Err(kube::Error::Api(status)) if status.is_not_found() => Ok(()),
            Err(source) => Err(write_error("restart", &kind, &name, source)),
        }
    }

    /// Records that an existing object was changed.
    pub(crate) fn record_update(&mut self, kind: &str, name: &str) {
        self.count_write(kind);
        self.changes.updated.push(format!("{kind} {name}"));
    }

    /// Counts a write request in the metrics.
    pub(crate) fn count_write(&self, kind: &str) {
        self.metrics.writes.with_label_values(&[kind]).inc();
    }
}

fn encode<K: Resource<DynamicType = ()> + Serialize>(object: &K) -> Result<Value, ApplyError> {
    serde_json::to_value(object).map_err(|source| ApplyError::Encode {
        kind: K::kind(&()).into_owned(),
        name: object.name_any(),
        source,
    })
}

/// Returns whether this kind holds generated secrets, on which two concurrent operators would disagree.
fn has_random_data<K: Resource<DynamicType = ()>>() -> bool {
    K::kind(&()) == Secret::kind(&())
}

/// Returns whether an operator was interrupted in [`create`] or [`update`].
fn is_half_written<K: Resource>(object: &K) -> bool {
    object.managed_fields().iter().any(is_of_repair)
}

fn is_of_repair(entry: &ManagedFieldsEntry) -> bool {
    entry.manager.as_deref() == Some(REPAIR_MANAGER)
}

/// Creates an object. For Secrets, losing a creation race is a conflict rather than an overwrite.
async fn create<K>(api: &Api<K>, name: &str, manifest: &Value) -> Result<K, kube::Error>
where
    K: Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned,
{
    if !has_random_data::<K>() {
        // Racing is harmless here: another operator would apply the same manifest as the same field manager.
        let parameters = PatchParams::apply(FIELD_MANAGER);
        return api.patch(name, &parameters, &Patch::Apply(manifest)).await;
    }
    let object = serde_json::from_value(manifest.clone()).map_err(kube::Error::SerdeError)?;
    let parameters = PostParams {
        field_manager: Some(REPAIR_MANAGER.into()),
        ..PostParams::default()
    };
    let created = api.create(&parameters, &object).await?;
    update(api, name, manifest, &created).await
}

/// Applies an existing object. Server-side apply keeps list items added by other clients, and fails if they clash with the
/// manifest (two ports with the same name, say). In either case, fall back to replacing the lists.
async fn update<K>(
    api: &Api<K>,
    name: &str,
    manifest: &Value,
    current: &K,
) -> Result<K, kube::Error>
where
    K: Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned,
{
    let patch = Patch::Apply(in_place_of(current, manifest));
    let parameters = PatchParams::apply(FIELD_MANAGER).force();
    let written = match api.patch(name, &parameters, &patch).await {
        Ok(written) if has_foreign_items(&written) => {
            replace_lists(api, name, manifest, &written).await?
        }
        Ok(written) => written,
        Err(kube::Error::Api(status)) if status.code == 422 => {
            replace_lists(api, name, manifest, current).await?
        }
        Err(error) => return Err(error),
    };
    release_repair(api, name, written).await
}

/// Returns whether another client has added items to lists in the spec.
fn has_foreign_items<K: Resource>(object: &K) -> bool {
    let of_others = object.managed_fields().iter().filter(|entry| {
        let manager = entry.manager.as_deref();
        ![Some(FIELD_MANAGER), Some(REPAIR_MANAGER)].contains(&manager)
            && entry.subresource.is_none()
    });
    of_others
        .filter_map(|entry| entry.fields_v1.as_ref())
        .any(|fields| has_item(&fields.0["f:spec"]))
}

/// Returns whether a `FieldsV1` set owns a whole list item: a key such as `k:{"name":"broker"}` that contains `.`.
fn has_item(fields: &Value) -> bool {
    let mut fields = fields.as_object().into_iter().flatten();
    fields.any(|(key, inner)| key.starts_with("k:") && inner.get(".").is_some() || has_item(inner))
}

/// The manifest with preconditions, so that it can only overwrite `current`.
fn in_place_of<K: Resource<DynamicType = ()>>(current: &K, manifest: &Value) -> Value {
    let mut manifest = manifest.clone();
    // The UID precondition fails if the object was recreated in the meantime.
    manifest["metadata"]["uid"] = json!(current.uid());
    if has_random_data::<K>() {
        manifest["metadata"]["resourceVersion"] = json!(current.resource_version());
    }
    manifest
}

/// Merges the manifest into the object. A merge patch replaces whole lists (RFC 7396).
async fn replace_lists<K>(
    api: &Api<K>,
    name: &str,
    manifest: &Value,
    current: &K,
) -> Result<K, kube::Error>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    let mut merged = in_place_of(current, manifest);
    if let Some(metadata) = merged["metadata"].as_object_mut() {
        // Preserve other owners. The MessageQueue is already one, or we wouldn't be writing.
        metadata.remove("ownerReferences");
    }
    api.patch(name, &as_repair(), &Patch::Merge(merged)).await
}

/// Drops [`REPAIR_MANAGER`]'s ownership. Otherwise, co-owned fields would linger after [`FIELD_MANAGER`] stops applying them.
async fn release_repair<K>(api: &Api<K>, name: &str, mut latest: K) -> Result<K, kube::Error>
where
    K: Resource + Clone + Debug + DeserializeOwned,
{
    let mut attempt = 1;
    while is_half_written(&latest) {
        let kept: Vec<_> = latest
            .managed_fields()
            .iter()
            .filter(|entry| !is_of_repair(entry))
            .collect();
        let release = json!({"metadata": {"managedFields": kept, "resourceVersion": latest.resource_version()}});
        latest = match api.patch(name, &as_repair(), &Patch::Merge(release)).await {
            // A controller has written the status meanwhile.
            Err(kube::Error::Api(status)) if status.code == 409 && attempt < RELEASE_ATTEMPTS => {
                api.get(name).await?
            }
            released => return released,
        };
        attempt += 1;
    }
    Ok(latest)
}

fn as_repair() -> PatchParams {
    PatchParams {
        field_manager: Some(REPAIR_MANAGER.into()),
        ..PatchParams::default()
    }
}

/// Writes the status of `queue` without the fields at the paths `omitted`, unless it is up to date.
///
/// # Errors
/// The API server does not respond, or rejects the status. If the MessageQueue has changed since it was read,
/// the error is a [conflict](ApplyError::is_conflict), because another operator may have written a newer status.
pub async fn write_status(
    client: &Client,
    metrics: &Metrics,
    queue: &MessageQueue,
    status: &MessageQueueStatus,
    omitted: &[String],
) -> Result<(), ApplyError> {
    let degraded = status
        .conditions
        .iter()
        .find(|it| it.type_ == "Degraded" && it.status == "True");
    metrics.record_degradation(
        &MessageQueueKey::of(queue),
        degraded.map(|it| it.reason.as_str()),
    );
    if queue.status.as_ref() == Some(status) {
        return Ok(());
    }
    let kind = MessageQueue::kind(&());
    let name = queue.name_any();
    let api: Api<MessageQueue> =
        Api::namespaced(client.clone(), &queue.namespace().unwrap_or_default());
    let mut manifest = json!({
        "apiVersion": MessageQueue::api_version(&()),
        "kind": kind,
        "metadata": {"name": name, "uid": queue.uid(), "resourceVersion": queue.resource_version()},
        "status": status,
    });
    for path in omitted {
        remove_field(&mut manifest, &field_names(path));
    }
    let parameters = PatchParams::apply(FIELD_MANAGER).force();
    api.patch_status(&name, &parameters, &Patch::Apply(manifest))
        .await
        .map_err(|source| write_error("apply the status of", &kind, &name, source))?;
    metrics
        .writes
        .with_label_values(&["MessageQueueStatus"])
        .inc();
    Ok(())
}

pub(crate) fn write_error(
    verb: &'static str,
    kind: &str,
    name: &str,
    source: kube::Error,
) -> ApplyError {
    ApplyError::Write {
        verb,
        kind: kind.into(),
        name: name.into(),
        source: Box::new(source),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_that_other_clients_added_are_found() {
        let entry = |manager: &str, fields: Value| json!({"manager": manager, "operation": "Update", "fieldsV1": {"f:spec": {"f:ports": fields}}});
        let has_foreign = |entry: Value| {
            let pod = json!({"metadata": {"managedFields": [entry]}});
            has_foreign_items(&serde_json::from_value::<Pod>(pod).unwrap())
        };
        let item = json!({"k:{\"port\":1234}": {".": {}, "f:port": {}}});
        assert!(has_foreign(entry("kubectl-edit", item.clone())));
        assert!(!has_foreign(entry(FIELD_MANAGER, item)));
        let field_of_an_item = json!({"k:{\"port\":5671}": {"f:appProtocol": {}}});
        assert!(!has_foreign(entry("kubectl-edit", field_of_an_item)));
    }

    #[test]
    fn fields_that_an_older_definition_lacks_are_left_out() {
        let message = "failed to create typed patch object (a/hello; warrenmq.dev/v1beta1, Kind=MessageQueue): errors:\n  \
                       .status.volumeSize: field not declared in schema\n  \
                       .status.consumers[name=\"a.b\"].message: field not declared in schema";
        let fields = undeclared_fields(message);
        let expected = [
            ".status.volumeSize",
            ".status.consumers[name=\"a.b\"].message",
        ];
        assert_eq!(fields, expected);
        let mut manifest = json!({"status": {"volumeSize": "1Gi", "replicas": 1, "consumers": [{"name": "a.b", "message": "x"}]}});
        for path in &fields {
            remove_field(&mut manifest, &field_names(path));
        }
        let rest = json!({"status": {"replicas": 1, "consumers": [{"name": "a.b"}]}});
        assert_eq!(manifest, rest);
        assert!(undeclared_fields("the server is busy").is_empty());
    }
}
