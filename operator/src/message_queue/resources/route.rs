//! Exposes the management UI for `spec.management.route`, with a Service, an HTTPRoute and a BackendTLSPolicy.

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use kube::{CustomResource, Resource};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::config_map::CaConfigMap;
use super::owned::{OwnedResource, Stage};
use super::{metadata, service};
use crate::message_queue::apply::ApplyError;
use crate::message_queue::status::{Problem, Reason};
use crate::message_queue::validate::Plan;
use crate::message_queue::watch::optional_apis::InstalledApis;
use warren_crds::MessageQueue;
use warren_crds::names::MessageQueueKey;

/// Service with the management port of the brokers that are ready.
pub(crate) struct ManagementService;

impl OwnedResource for ManagementService {
    type Object = Service;

    const STAGE: Stage = Stage::Route;

    fn name(queue: &MessageQueueKey) -> String {
        format!("{}-management", queue.name)
    }

    fn build(plan: &Plan) -> Option<Service> {
        plan.spec.management_route()?;
        Some(Service {
            metadata: metadata::<Self>(plan),
            spec: Some(ServiceSpec {
                selector: Some(plan.queue.selector()),
                ports: Some(vec![service::management_port(plan)]),
                ..ServiceSpec::default()
            }),
            status: None,
        })
    }

    fn is_read(queue: &MessageQueue, _: &InstalledApis) -> bool {
        queue.spec.management_route().is_some()
    }
}

/// Makes the Gateway connect to the brokers with TLS, and verify their certificate.
pub(crate) struct ManagementTlsPolicy;

impl OwnedResource for ManagementTlsPolicy {
    type Object = BackendTLSPolicy;

    const STAGE: Stage = Stage::Route;
    const HAS_OPTIONAL_API: bool = true;

    fn name(queue: &MessageQueueKey) -> String {
        ManagementService::name(queue)
    }

    fn build(plan: &Plan) -> Option<BackendTLSPolicy> {
        if plan.spec.management_route().is_none() || !plan.tls.is_enabled() {
            return None;
        }
        let name = plan.server_name.clone();
        let mut validation = json!({"hostname": name.unwrap_or_else(|| plan.queue.client_host())});
        if plan.tls.trust_bundle().is_some() {
            let name = CaConfigMap::name(&plan.queue);
            validation["caCertificateRefs"] =
                json!([{"group": "", "kind": "ConfigMap", "name": name}]);
        } else {
            validation["wellKnownCACertificates"] = json!("System");
        }
        let service = ManagementService::name(&plan.queue);
        Some(BackendTLSPolicy {
            metadata: metadata::<Self>(plan),
            spec: BackendTlsPolicySpec {
                target_refs: vec![json!({"group": "", "kind": "Service", "name": service})],
                validation,
            },
        })
    }

    fn is_read(queue: &MessageQueue, apis: &InstalledApis) -> bool {
        queue.spec.management_route().is_some() && apis.has::<Self::Object>()
    }
}

/// The HTTPRoute to the management Service. Defaults are spelled out, so the API server adds none.
pub(crate) struct ManagementHttpRoute;

impl OwnedResource for ManagementHttpRoute {
    type Object = HTTPRoute;

    const STAGE: Stage = Stage::Route;
    const HAS_OPTIONAL_API: bool = true;

    fn name(queue: &MessageQueueKey) -> String {
        ManagementService::name(queue)
    }

    fn build(plan: &Plan) -> Option<HTTPRoute> {
        let route = plan.spec.management_route()?;
        if !has_apis(plan) {
            return None;
        }
        let mut gateway = json!(route.gateway);
        gateway["group"] = json!("gateway.networking.k8s.io");
        gateway["kind"] = json!("Gateway");
        let name = ManagementService::name(&plan.queue);
        let port = service::management_port(plan).port;
        let rule = json!({
            "matches": [{"path": {"type": "PathPrefix", "value": "/"}}],
            "backendRefs": [{"group": "", "kind": "Service", "name": name, "port": port, "weight": 1}],
        });
        Some(HTTPRoute {
            metadata: metadata::<Self>(plan),
            spec: HttpRouteSpec {
                parent_refs: vec![gateway],
                hostnames: vec![route.hostname.clone()],
                rules: vec![rule],
            },
        })
    }

    fn is_read(queue: &MessageQueue, apis: &InstalledApis) -> bool {
        queue.spec.management_route().is_some() && apis.has::<Self::Object>()
    }
}

/// The problem of a route in a cluster without the necessary kinds.
pub(crate) fn missing_api(plan: &Plan) -> Option<Problem> {
    if plan.spec.management_route().is_none() || has_apis(plan) {
        return None;
    }
    Some(Problem {
        reason: Reason::GatewayApiMissing,
        message: "spec.management.route needs HTTPRoute and BackendTLSPolicy in gateway.networking.k8s.io/v1: install the Gateway API \
                  1.4 or newer"
            .to_owned(),
    })
}

/// The problem of a route whose objects cannot be written.
pub(crate) fn failure(error: &ApplyError) -> Problem {
    if !is_forbidden_by_rbac(error) {
        return Problem {
            reason: Reason::RouteFailed,
            message: error.to_string(),
        };
    }
    Problem {
        reason: Reason::RouteForbidden,
        message: format!(
            "spec.management.route requires that the operator can write HTTPRoutes and BackendTLSPolicies: set the chart value \
             rbac.routes to true ({error})"
        ),
    }
}

/// Returns whether the operator lacks the permission for a kind of the Gateway API.
fn is_forbidden_by_rbac(error: &ApplyError) -> bool {
    let ApplyError::Write { source, .. } = error else {
        return false;
    };
    let kube::Error::Api(status) = &**source else {
        return false;
    };
    let Some(details) = &status.details else {
        return false;
    };
    // Admission policies return 403 too, but with a cause.
    status.code == 403 && details.group == HTTPRoute::group(&()) && details.causes.is_empty()
}

fn has_apis(plan: &Plan) -> bool {
    plan.apis.has::<HTTPRoute>() && (plan.apis.has::<BackendTLSPolicy>() || !plan.tls.is_enabled())
}

/// Specification of an HTTPRoute, with the fields that the operator sets.
#[derive(CustomResource, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "gateway.networking.k8s.io",
    version = "v1",
    kind = "HTTPRoute",
    namespaced,
    schema = "disabled",
    derive = "PartialEq"
)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct HttpRouteSpec {
    parent_refs: Vec<Value>,
    hostnames: Vec<String>,
    rules: Vec<Value>,
}

/// Specification of a BackendTLSPolicy, with the fields that the operator sets.
#[derive(CustomResource, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "gateway.networking.k8s.io",
    version = "v1",
    kind = "BackendTLSPolicy",
    plural = "backendtlspolicies",
    namespaced,
    schema = "disabled",
    derive = "PartialEq"
)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct BackendTlsPolicySpec {
    target_refs: Vec<Value>,
    validation: Value,
}
