//! The NetworkPolicy, and the route to the management UI.

use k8s_openapi::api::networking::v1::NetworkPolicyIngressRule;

use super::*;
use crate::message_queue::apply::write_error;
use crate::message_queue::status::Reason;

/// Names of the ports that the NetworkPolicy allows, or `None` without a NetworkPolicy.
fn allowed_ports(plan: &Plan) -> Option<Vec<String>> {
    let policy = Objects::build(plan).network_policy?;
    let rules = policy.spec.unwrap().ingress.unwrap();
    for rule in &rules {
        assert!(
            !rule.from.as_ref().unwrap().is_empty(),
            "a rule without peers allows all of them"
        );
    }
    Some(rules.iter().map(port_of).collect())
}

fn port_of(rule: &NetworkPolicyIngressRule) -> String {
    yaml(&rule.ports.as_ref().unwrap()[0].port)
        .trim()
        .to_owned()
}

#[test]
fn only_a_network_policy_restricts_connections_and_an_empty_list_allows_no_peer() {
    let with = |network_policy: &str| {
        let spec = format!("{{networkPolicy: {network_policy}}}");
        plan_of(&format!(
            "{{apiVersion: warrenmq.dev/v1beta1, kind: MessageQueue, metadata: {{name: hello}}, spec: {spec}}}"
        ))
    };
    let outside = Plan {
        operator_namespace: None,
        ..with("{clients: [], metrics: []}")
    };
    let cases: [(_, Option<&[&str]>); 4] = [
        (plan(MessageQueueSpec::default()), None),
        (with("{}"), Some(&["amqps", "management-tls", "metrics"])),
        (
            with("{clients: [], metrics: []}"),
            Some(&["management-tls"]),
        ),
        (outside, Some(&[])),
    ];
    for (plan, expected) in cases {
        let expected = expected.map(|ports| ports.iter().map(ToString::to_string).collect());
        assert_eq!(allowed_ports(&plan), expected);
    }
}

#[test]
fn route_exists_only_if_the_gateway_can_verify_the_broker() {
    let complete = plan_of(include_str!(
        "../../../../../deploy/samples/messagequeue-all-fields.yaml"
    ));
    let only_routes = Plan {
        apis: [ApiResource::erase::<route::HTTPRoute>(&())]
            .iter()
            .collect(),
        ..complete.clone()
    };
    for (plan, has_route) in [(complete, true), (only_routes, false)] {
        assert_eq!(Objects::build(&plan).management_route.is_some(), has_route);
        assert_eq!(route::missing_api(&plan).is_none(), has_route);
    }
}

#[test]
fn missing_permission_for_routes_names_the_value_of_the_chart() {
    let forbidden = |details: serde_json::Value| {
        let status = serde_json::from_value(json!({"code": 403, "details": details})).unwrap();
        route::failure(&write_error(
            "apply",
            "HTTPRoute",
            "a",
            kube::Error::Api(status),
        ))
    };
    let group = "gateway.networking.k8s.io";
    let rbac = forbidden(json!({"group": group, "kind": "httproutes"}));
    assert_eq!(rbac.reason, Reason::RouteForbidden);
    assert!(rbac.message.contains("rbac.routes"));
    let policy = forbidden(json!({"group": group, "causes": [{"message": "denied by a policy"}]}));
    assert_eq!(policy.reason, Reason::RouteFailed);
    assert_eq!(
        forbidden(json!({"kind": "services"})).reason,
        Reason::RouteFailed
    );
}
