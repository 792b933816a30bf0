//! Cached access to a target's scale subresource: [`TargetScale::get`], then [`TargetScale::set`]. Also detects competing
//! autoscalers.

use std::time::Duration;

use k8s_openapi::api::autoscaling::v1::Scale;
use kube::api::{ApiResource, DynamicObject, Patch, PatchParams};
use kube::core::GroupVersionKind;
use kube::discovery::pinned_kind;
use kube::{Api, Client};
use serde_json::json;
use tokio::time::Instant;

use super::pods::TargetPods;
use crate::platform::api_server::with_timeout;
use warren_crds::Target;
use warren_crds::names::FIELD_MANAGER;

/// Cache lifetime for the replica count. Writes are conditional, so a stale value never overwrites another client's change.
const CACHE_AGE_MAX: Duration = Duration::from_secs(30);

/// Shorter cache lifetime after our own change, to notice a competing autoscaler quickly.
const CHANGED_AGE_MAX: Duration = Duration::from_secs(10);

/// Time for which a change by the operator is treated as recent.
const RECENT: Duration = Duration::from_secs(60);

/// A client that overrides us twice within this period is treated as another autoscaler. A person would do it only once.
const CONTEST_PERIOD: Duration = Duration::from_secs(300);

/// Time for which the absence of a target is cached.
const ABSENCE_AGE_MAX: Duration = Duration::from_secs(5);

/// Time limit for a request to the API server.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct TargetScale {
    client: Client,
    namespace: String,
    pub(super) target: Target,
    /// API of the target's kind, after the first request.
    api: Option<Api<DynamicObject>>,
    /// Last known scale, or `None` if the target did not exist.
    last: Option<CurrentScale>,
    /// Time of the last read or write.
    read_at: Option<Instant>,
    /// Time of the last change by the operator, unless another client has changed the number since.
    changed_at: Option<Instant>,
    /// The last two times another client overrode our change.
    contests: [Option<Instant>; 2],
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CurrentScale {
    /// Number of pods that the target requests.
    pub(super) replicas: u32,
    /// Label selector of the pods. It is empty if the target does not report it.
    selector: String,
    /// Resource version of the target.
    version: Option<String>,
}

impl From<Scale> for CurrentScale {
    fn from(scale: Scale) -> Self {
        let replicas = scale.spec.and_then(|spec| spec.replicas);
        let selector = scale.status.and_then(|status| status.selector);
        Self {
            replicas: u32::try_from(replicas.unwrap_or(0)).unwrap_or(0),
            selector: selector.unwrap_or_default(),
            version: scale.metadata.resource_version,
        }
    }
}

impl TargetScale {
    /// The scale of `target`. It sends no request yet.
    pub(super) fn new(client: Client, namespace: String, target: Target) -> Self {
        Self {
            client,
            namespace,
            target,
            api: None,
            last: None,
            read_at: None,
            changed_at: None,
            contests: [None; 2],
        }
    }

    /// The current scale, perhaps from the cache. Returns `None` if the target does not exist.
    ///
    /// # Errors
    /// The API server does not respond, rejects the request, or does not know the kind.
    pub(super) async fn get(&mut self) -> Result<Option<CurrentScale>, kube::Error> {
        let is_recent = self.changed_at.is_some_and(|at| at.elapsed() < RECENT);
        let age_max = match &self.last {
            None => ABSENCE_AGE_MAX,
            Some(_) if is_recent => CHANGED_AGE_MAX,
            Some(_) => CACHE_AGE_MAX,
        };
        match self.read_at {
            Some(at) if at.elapsed() < age_max => Ok(self.last.clone()),
            _ => self.read().await,
        }
    }

    /// The last known scale.
    pub(super) fn last(&self) -> Option<&CurrentScale> {
        self.last.as_ref()
    }

    /// Returns whether another client undoes the changes of the operator.
    pub(super) fn is_contested(&self) -> bool {
        let mut contests = self.contests.iter();
        contests.all(|at| at.is_some_and(|at| at.elapsed() < CONTEST_PERIOD))
    }

    /// Makes the next call of [`Self::get`] read the scale again.
    pub(super) fn invalidate(&mut self) {
        self.api = None;
        self.read_at = None;
    }

    /// Changes the number of pods, if the scale is still `current`. Returns whether it was changed.
    ///
    /// # Errors
    /// The API server does not respond, or rejects the request.
    pub(super) async fn set(
        &mut self,
        replicas: u32,
        current: &CurrentScale,
    ) -> Result<bool, kube::Error> {
        let mut version = current.version.clone();
        loop {
            match self.patch(replicas, version.as_ref()).await {
                Ok(after) => {
                    let now = Instant::now();
                    self.last = Some(after);
                    self.read_at = Some(now);
                    self.changed_at = Some(now);
                    return Ok(true);
                }
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                Err(error) => return Err(error),
            }
            // Most conflicts are just status updates, so retry if the replica count is unchanged.
            match self.read().await? {
                Some(now) if now.replicas == current.replicas && now.version != version => {
                    version = now.version;
                }
                _ => return Ok(false),
            }
        }
    }

    /// The pods of the target, or `None` if it reports no selector.
    pub(super) fn pods(&self) -> Option<TargetPods<'_>> {
        let selector = &self.last.as_ref()?.selector;
        if selector.is_empty() {
            return None;
        }
        Some(TargetPods {
            client: &self.client,
            namespace: &self.namespace,
            target: &self.target,
            selector,
        })
    }

    async fn read(&mut self) -> Result<Option<CurrentScale>, kube::Error> {
        let api = self.api().await?;
        let scale = match with_timeout(TIMEOUT, api.get_scale(&self.target.name)).await {
            Ok(scale) => Some(CurrentScale::from(scale)),
            Err(kube::Error::Api(status)) if status.code == 404 => None,
            Err(error) => return Err(error),
        };
        self.record_contest(scale.as_ref());
        self.last.clone_from(&scale);
        self.read_at = Some(Instant::now());
        Ok(scale)
    }

    /// Remembers that another client has changed the number after the operator.
    fn record_contest(&mut self, scale: Option<&CurrentScale>) {
        let (Some(before), Some(now)) = (&self.last, scale) else {
            return;
        };
        if before.replicas != now.replicas && self.changed_at.take().is_some() {
            self.contests = [self.contests[1], Some(Instant::now())];
        }
    }

    /// Patches the replica count. Fails with a conflict if `version` is stale.
    async fn patch(
        &mut self,
        replicas: u32,
        version: Option<&String>,
    ) -> Result<CurrentScale, kube::Error> {
        let parameters = PatchParams {
            field_manager: Some(FIELD_MANAGER.into()),
            ..PatchParams::default()
        };
        let patch = Patch::Merge(json!({
            "metadata": {"resourceVersion": version},
            "spec": {"replicas": replicas},
        }));
        let api = self.api().await?;
        let request = api.patch_scale(&self.target.name, &parameters, &patch);
        with_timeout(TIMEOUT, request).await.map(CurrentScale::from)
    }

    /// The API of the target's kind.
    async fn api(&mut self) -> Result<Api<DynamicObject>, kube::Error> {
        if let Some(api) = &self.api {
            return Ok(api.clone());
        }
        // Validate before discovery: these strings come from a tenant and end up in the request path.
        if !self.target.is_valid() {
            let message = "the apiVersion, kind or name of the target is invalid";
            return Err(kube::Error::Service(message.into()));
        }
        let api_version = &self.target.api_version;
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let kind = GroupVersionKind::gvk(group, version, &self.target.kind);
        // The most common kinds need no discovery request.
        let resource = match (group, self.target.kind.as_str()) {
            ("apps", "Deployment" | "StatefulSet" | "ReplicaSet") => ApiResource::from_gvk(&kind),
            _ => {
                let discovery = pinned_kind(&self.client, &kind);
                let (resource, _) = with_timeout(TIMEOUT, discovery).await?;
                resource
            }
        };
        let api = Api::namespaced_with(self.client.clone(), &self.namespace, &resource);
        Ok(self.api.insert(api).clone())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::Value;
    use tokio::time::advance;
    use tower::service_fn;

    use super::*;

    /// An API server with one Deployment, whose number of pods other clients can change.
    fn cluster(replicas: &Arc<AtomicU32>) -> Client {
        let replicas = Arc::clone(replicas);
        let service = service_fn(move |request: Request<Body>| {
            let replicas = Arc::clone(&replicas);
            async move {
                let bytes = request
                    .into_body()
                    .collect_bytes()
                    .await
                    .map_err(std::io::Error::other)?;
                let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
                if let Some(number) = body["spec"]["replicas"].as_u64() {
                    replicas.store(u32::try_from(number).unwrap_or(0), Ordering::SeqCst);
                }
                let spec = json!({"replicas": replicas.load(Ordering::SeqCst)});
                let scale = json!({"metadata": {"resourceVersion": "1"}, "spec": spec});
                Ok::<_, std::io::Error>(Response::new(Body::from(scale.to_string().into_bytes())))
            }
        });
        Client::new(service, "shop")
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_undoes_two_changes_is_another_autoscaler() {
        let replicas = Arc::new(AtomicU32::new(1));
        let target = json!({"kind": "Deployment", "name": "web"});
        let target = serde_json::from_value(target).unwrap();
        let mut scale = TargetScale::new(cluster(&replicas), "shop".into(), target);
        for is_contested in [false, true] {
            let current = scale.get().await.unwrap().unwrap();
            assert!(scale.set(3, &current).await.unwrap());
            replicas.store(1, Ordering::SeqCst);
            advance(CHANGED_AGE_MAX).await;
            assert_eq!(scale.get().await.unwrap().unwrap().replicas, 1);
            assert_eq!(scale.is_contested(), is_contested);
        }
        advance(CONTEST_PERIOD).await;
        assert!(!scale.is_contested(), "the other client has stopped");
    }

    #[tokio::test]
    async fn invalid_api_version_causes_no_request() {
        let requests = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&requests);
        let service = service_fn(move |_: Request<Body>| {
            counter.fetch_add(1, Ordering::SeqCst);
            async { Ok::<_, std::io::Error>(Response::new(Body::from(b"{}".to_vec()))) }
        });
        let target = Target {
            api_version: "apps/v1/namespaces/other/secrets".into(),
            kind: "Rollout".into(),
            name: "web".into(),
        };
        let mut scale = TargetScale::new(Client::new(service, "shop"), "shop".into(), target);
        assert!(scale.get().await.is_err());
        assert_eq!(requests.load(Ordering::SeqCst), 0);
    }
}
