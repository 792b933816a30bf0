//! Discovery of optional APIs: the Prometheus operator, cert-manager and the Gateway API.
//!
//! Their CRDs can be installed or removed at any time, so the controller runs `discover`, which polls every 20 seconds.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::{self, Stream};
use kube::core::ApiResource;
use kube::{Client, Resource};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::message_queue::resources::ALL;
use crate::platform::api_server::{REQUEST_TIMEOUT, error_message, with_timeout};

const DISCOVERY_PERIOD: Duration = Duration::from_secs(20);

/// Delay before the discovery of OpenShift is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The optional APIs that the cluster has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstalledApis {
    /// API version and kind, such as `cert-manager.io/v1` and `Certificate`.
    kinds: BTreeSet<(String, String)>,
}

impl InstalledApis {
    /// All optional APIs of owned objects.
    pub fn all() -> Self {
        optional_apis().iter().collect()
    }

    /// Returns whether the cluster has the API of `K`.
    pub(crate) fn has<K: Resource<DynamicType = ()>>(&self) -> bool {
        self.has_api(&ApiResource::erase::<K>(&()))
    }

    /// Returns whether the cluster has `api`.
    pub(crate) fn has_api(&self, api: &ApiResource) -> bool {
        self.kinds.contains(&key(api))
    }

    /// Adds an API that the cluster is known to have.
    pub fn insert(&mut self, api: &ApiResource) {
        self.kinds.insert(key(api));
    }
}

impl<'a> FromIterator<&'a ApiResource> for InstalledApis {
    fn from_iter<T: IntoIterator<Item = &'a ApiResource>>(apis: T) -> Self {
        Self {
            kinds: apis.into_iter().map(key).collect(),
        }
    }
}

fn key(api: &ApiResource) -> (String, String) {
    (api.api_version.clone(), api.kind.clone())
}

fn optional_apis() -> Vec<ApiResource> {
    ALL.iter()
        .filter(|resource| resource.has_optional_api())
        .map(|resource| resource.api())
        .collect()
}

/// Keeps `installed` up to date until all its receivers are dropped.
pub(crate) async fn discover(client: &Client, installed: watch::Sender<InstalledApis>) {
    while !installed.is_closed() {
        match installed_apis(client).await {
            Ok(found) => update(&installed, found),
            Err(error) => warn!(
                error = error_message(&error),
                "failed to discover the Prometheus operator, cert-manager and Gateway APIs"
            ),
        }
        sleep(DISCOVERY_PERIOD).await;
    }
}

fn update(installed: &watch::Sender<InstalledApis>, found: InstalledApis) {
    installed.send_if_modified(|known| {
        if *known == found {
            return false;
        }
        info!(apis = ?found.kinds, "the set of optional APIs in the cluster changed");
        *known = found;
        true
    });
}

async fn installed_apis(client: &Client) -> Result<InstalledApis, kube::Error> {
    let mut optional = optional_apis();
    let versions: BTreeSet<String> = optional.iter().map(|api| api.api_version.clone()).collect();
    for version in versions {
        let served = served_kinds(client, &version).await?;
        optional.retain(|api| api.api_version != version || served.contains(&api.kind));
    }
    Ok(optional.iter().collect())
}

/// Returns whether the cluster is OpenShift, retrying until the API server responds. Pod templates depend on the answer
/// (OpenShift assigns UIDs and GIDs), so finding out later would restart the brokers.
pub(crate) async fn wait_for_openshift(client: &Client) -> bool {
    loop {
        match served_kinds(client, "security.openshift.io/v1").await {
            Ok(kinds) => return !kinds.is_empty(),
            Err(error) => warn!(
                error = error_message(&error),
                "failed to detect whether the cluster is OpenShift; retrying"
            ),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// The kinds that the API server serves in one version of an API group.
async fn served_kinds(client: &Client, api_version: &str) -> Result<Vec<String>, kube::Error> {
    let request = client.list_api_group_resources(api_version);
    match with_timeout(REQUEST_TIMEOUT, request).await {
        Ok(list) => Ok(list.resources.into_iter().map(|api| api.kind).collect()),
        // For an unknown group the API server sends only the code 404, without a Status.
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Yields an item each time the installed APIs change.
pub(crate) fn changes(
    installed: watch::Receiver<InstalledApis>,
) -> impl Stream<Item = ()> + Send + 'static {
    stream::unfold(installed, |mut installed| async move {
        installed.changed().await.ok().map(|()| ((), installed))
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;

    use super::*;
    use crate::message_queue::tls::cert_manager::Certificate;

    #[test]
    fn only_apis_of_other_operators_are_optional() {
        let all = InstalledApis::all();
        assert_eq!(all.kinds.len(), 5, "{all:?}");
        assert!(all.has::<Certificate>() && !all.has::<Service>());
        assert!(!InstalledApis::default().has::<Certificate>());
    }
}
