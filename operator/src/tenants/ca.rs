//! Copies a broker's CA certificates into a tenant's namespace for the sidecar to mount.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ObjectMeta, Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};

use super::{Tenant, TenantsOptions};
use crate::message_queue::resources::config_map::SERVER_NAME_ENTRY;
use crate::message_queue::resources::secret::CA_ENTRY;
use crate::platform::api_server::{REQUEST_TIMEOUT, error_message, with_timeout};
use warren_crds::QueueAccess;
use warren_crds::names::{FIELD_MANAGER, MANAGED_BY_LABEL};

/// Annotation with the image of the broker, for the relay pod of `kubectl warren`. A tenant cannot read the MessageQueue.
const IMAGE_ANNOTATION: &str = "warrenmq.dev/broker-image";

/// Keeps `entries` in the ConfigMap `<name>.<namespace>-ca`. Its owners are the QueueAccesses,
/// so Kubernetes deletes it with the last of them.
///
/// # Errors
/// A message for the user.
pub(super) async fn copy(
    options: &TenantsOptions,
    tenant: &Tenant,
    accesses: &[Arc<QueueAccess>],
    entries: &BTreeMap<String, String>,
    image: &str,
) -> Result<(), String> {
    let mut desired = config_map(tenant, accesses, entries);
    desired
        .annotations_mut()
        .insert(IMAGE_ANNOTATION.into(), image.into());
    let name = desired.name_any();
    let failed = |error| format!("cannot write ConfigMap {name}: {}", error_message(&error));
    let api: Api<ConfigMap> = Api::namespaced(options.client.clone(), &tenant.namespace);
    let found = with_timeout(REQUEST_TIMEOUT, api.get_opt(&name)).await;
    match found.map_err(failed)? {
        Some(found) if !is_managed(&found) => {
            return Err(format!(
                "ConfigMap {name} is not managed by Warren: delete it, so that the operator can write the CA certificates there"
            ));
        }
        Some(found) if contains(&found, &desired) => return Ok(()),
        _ => {}
    }
    let parameters = PatchParams::apply(FIELD_MANAGER).force();
    let patch = Patch::Apply(&desired);
    let written = with_timeout(REQUEST_TIMEOUT, api.patch(&name, &parameters, &patch)).await;
    written.map_err(failed)?;
    options
        .metrics
        .writes
        .with_label_values(&["ConfigMap"])
        .inc();
    Ok(())
}

fn config_map(
    tenant: &Tenant,
    accesses: &[Arc<QueueAccess>],
    entries: &BTreeMap<String, String>,
) -> ConfigMap {
    ConfigMap {
        metadata: ObjectMeta {
            name: Some(format!("{}-ca", tenant.queue.qualified_name())),
            labels: Some([(MANAGED_BY_LABEL.into(), FIELD_MANAGER.into())].into()),
            owner_references: Some(accesses.iter().filter_map(|it| it.owner_ref(&())).collect()),
            ..ObjectMeta::default()
        },
        data: Some(entries.clone()),
        ..ConfigMap::default()
    }
}

fn is_managed(found: &ConfigMap) -> bool {
    let manager = found.labels().get(MANAGED_BY_LABEL);
    manager.is_some_and(|manager| manager == FIELD_MANAGER)
}

fn contains(found: &ConfigMap, desired: &ConfigMap) -> bool {
    let mut owners = desired.owner_references().iter();
    // Compare only our own entries, so those a user added are left alone.
    let is_same = |key| entry(found, key) == entry(desired, key);
    is_same(CA_ENTRY)
        && is_same(SERVER_NAME_ENTRY)
        && found.annotations().get(IMAGE_ANNOTATION) == desired.annotations().get(IMAGE_ANNOTATION)
        && owners.all(|owner| found.owner_references().contains(owner))
}

fn entry<'a>(config_map: &'a ConfigMap, key: &str) -> Option<&'a String> {
    config_map.data.as_ref()?.get(key)
}
