//! The two Services: one for clients, and a headless one that gives each broker pod a DNS name.

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::owned::{OwnedResource, Stage};
use super::{
    AMQP_PORT, MANAGEMENT_PORT, MANAGEMENT_TLS_PORT, NODES_PORT, NODES_PORT_NAME, metadata,
};
use crate::message_queue::status::{Problem, Reason};
use crate::message_queue::validate::Plan;
use warren_client::METRICS_PORT;
use warren_crds::names::MessageQueueKey;

/// Service that clients connect to. It has only AMQP ports, so a LoadBalancer never publishes
/// metrics.
pub(crate) struct ClientService;

impl OwnedResource for ClientService {
    type Object = Service;

    const STAGE: Stage = Stage::ClientService;

    fn name(queue: &MessageQueueKey) -> String {
        queue.client_service()
    }

    fn build(plan: &Plan) -> Option<Service> {
        let mut metadata = metadata::<Self>(plan);
        let service = &plan.spec.service;
        let annotations = &service.annotations;
        metadata.annotations = (!annotations.is_empty()).then(|| annotations.clone());
        // Our labels take precedence, because the watches select on them.
        let mut labels = service.labels.clone();
        labels.extend(metadata.labels.unwrap_or_default());
        metadata.labels = Some(labels);
        let node_ports = service.node_ports.clone().unwrap_or_default();
        let mut ports = client_ports(plan);
        for port in &mut ports {
            port.node_port = if port.port == AMQP_PORT {
                node_ports.amqp
            } else {
                node_ports.amqps
            };
        }
        Some(Service {
            metadata,
            spec: Some(ServiceSpec {
                type_: Some(service.type_.as_str().into()),
                selector: Some(plan.queue.selector()),
                ports: Some(ports),
                external_traffic_policy: service
                    .external_traffic_policy
                    .map(|policy| policy.as_str().into()),
                ip_family_policy: service
                    .ip_family_policy
                    .map(|policy| policy.as_str().into()),
                load_balancer_class: service.load_balancer_class.clone(),
                load_balancer_source_ranges: (!service.load_balancer_source_ranges.is_empty())
                    .then(|| service.load_balancer_source_ranges.clone()),
                ..ServiceSpec::default()
            }),
            status: None,
        })
    }
}

/// Headless Service of the StatefulSet. `<pod>.<name>-nodes.<namespace>.svc` resolves to one broker
/// pod, ready or not.
pub(crate) struct NodesService;

impl OwnedResource for NodesService {
    type Object = Service;

    fn name(queue: &MessageQueueKey) -> String {
        queue.nodes_service()
    }

    fn build(plan: &Plan) -> Option<Service> {
        Some(Service {
            metadata: metadata::<Self>(plan),
            spec: Some(ServiceSpec {
                cluster_ip: Some("None".into()),
                // Brokers must reach each other to elect a leader, and none is ready until they have one.
                publish_not_ready_addresses: Some(true),
                selector: Some(plan.queue.selector()),
                ports: Some(vec![
                    amqp_port(plan),
                    management_port(plan),
                    port("metrics", METRICS_PORT),
                    // A service mesh passes traffic between pods only on the ports of a Service.
                    port(NODES_PORT_NAME, NODES_PORT),
                ]),
                ..ServiceSpec::default()
            }),
            status: None,
        })
    }
}

/// The ports for clients: AMQP, and AMQP without TLS if an application needs it.
pub(crate) fn client_ports(plan: &Plan) -> Vec<ServicePort> {
    let plain = plan.has_plain_port().then(|| port("amqp", AMQP_PORT));
    std::iter::once(amqp_port(plan)).chain(plain).collect()
}

/// The AMQP port. Its name depends on whether TLS is enabled.
fn amqp_port(plan: &Plan) -> ServicePort {
    port(plan.tls.amqp_scheme(), plan.tls.amqp_port())
}

/// The port of the management API. Its name depends on whether TLS is enabled.
pub(super) fn management_port(plan: &Plan) -> ServicePort {
    if plan.tls.is_enabled() {
        port("management-tls", MANAGEMENT_TLS_PORT)
    } else {
        port("management", MANAGEMENT_PORT)
    }
}

fn port(name: &str, number: i32) -> ServicePort {
    // Without this field, a service mesh guesses the protocol.
    let app_protocol = match number {
        METRICS_PORT | MANAGEMENT_PORT => "http",
        MANAGEMENT_TLS_PORT => "https",
        _ => "tcp",
    };
    ServicePort {
        name: Some(name.into()),
        app_protocol: Some(app_protocol.into()),
        port: number,
        // By name, so that a changed container port needs no change here.
        target_port: Some(IntOrString::String(name.into())),
        protocol: Some("TCP".into()),
        ..ServicePort::default()
    }
}

/// Reports a Service of type LoadBalancer without an external address.
pub(crate) fn pending_load_balancer(service: &Service) -> Option<Problem> {
    if service.spec.as_ref()?.type_.as_deref() != Some("LoadBalancer") {
        return None;
    }
    let status = service.status.as_ref();
    let addresses = status.and_then(|it| it.load_balancer.as_ref()?.ingress.as_ref());
    let name = service.metadata.name.as_ref()?;
    addresses.is_none_or(Vec::is_empty).then(|| Problem {
        reason: Reason::LoadBalancerPending,
        message: format!(
            "the load balancer has no address yet, so only clients in the cluster can connect; see `kubectl describe service {name}`"
        ),
    })
}
