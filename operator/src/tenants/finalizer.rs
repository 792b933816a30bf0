//! The finalizer that lets the operator delete a Queue's messages.
//!
//! Only a Queue with `deletionPolicy: Delete` has one. The operator deletes messages only while it can see such a Queue being
//! deleted, so the policy that counts is always the last one, even if the broker was down or the operator has restarted.
//! A Queue that simply disappears keeps its messages.

use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use warren_crds::{DeletionPolicy, NamespaceQueue};

use crate::platform::api_server::{REQUEST_TIMEOUT, with_timeout};

/// Name of the finalizer.
pub(super) const NAME: &str = "warrenmq.dev/delete-messages";

/// Returns whether a user has deleted `queue` and asked for its messages to go with it.
pub(super) fn is_deleting(queue: &NamespaceQueue) -> bool {
    queue.metadata.deletion_timestamp.is_some()
        && queue.spec.deletion_policy == DeletionPolicy::Delete
}

/// Returns whether `queue` has the finalizer.
pub(super) fn is_present(queue: &NamespaceQueue) -> bool {
    queue.finalizers().iter().any(|name| name == NAME)
}

/// Adds or removes the finalizer, unless `queue` has changed since the watch reported it. In that case another reconcile follows.
///
/// # Errors
/// The API server is unavailable or refuses the change.
pub(super) async fn set(
    client: &Client,
    queue: &NamespaceQueue,
    is_wanted: bool,
) -> Result<(), kube::Error> {
    if is_present(queue) == is_wanted {
        return Ok(());
    }
    let api: Api<NamespaceQueue> =
        Api::namespaced(client.clone(), &queue.namespace().unwrap_or_default());
    let name = queue.name_any();
    // The cache drops the finalizers of other controllers, and a patch replaces the whole list.
    let Some(current) = with_timeout(REQUEST_TIMEOUT, api.get_metadata_opt(&name)).await? else {
        return Ok(());
    };
    let mut finalizers = current.finalizers().to_vec();
    finalizers.retain(|name| name != NAME);
    if is_wanted {
        finalizers.push(NAME.to_owned());
    }
    let metadata = json!({"finalizers": finalizers, "resourceVersion": queue.resource_version()});
    let patch = Patch::Merge(json!({ "metadata": metadata }));
    let parameters = PatchParams::default();
    let request = api.patch_metadata(&name, &parameters, &patch);
    match with_timeout(REQUEST_TIMEOUT, request).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => Ok(()),
        Err(error) => Err(error),
    }
}
