//! Warns, through an Event, about placement rules copied from a `RabbitmqCluster` that match no broker pod.
//!
//! RabbitMQ's operator sets `app.kubernetes.io/name` to the cluster name. A rule that selects on it is still valid here, but has
//! no effect, so all brokers may land on one node.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::ResourceExt;

use warren_crds::names::{MessageQueueKey, NAME_LABEL, QUEUE_LABEL};
use warren_crds::{MessageQueue, MessageQueueSpec};

/// Returns a warning if a rule requires a label of RabbitMQ's pods that the broker's pods do not have.
pub(crate) fn warning(queue: &MessageQueue) -> Option<String> {
    let name = queue.name_any();
    let mut own = queue.spec.pod_labels.clone();
    own.extend(MessageQueueKey::of(queue).labels());
    let of_rabbitmq = [
        (NAME_LABEL, name.as_str()),
        ("app.kubernetes.io/component", "rabbitmq"),
        ("app.kubernetes.io/part-of", "rabbitmq"),
    ];
    let (field, key, value) = selectors(&queue.spec).find_map(|(field, selector)| {
        let mut labels = of_rabbitmq.into_iter();
        let (key, value) = labels.find(|label| selects_only_others(selector, *label, &own))?;
        Some((field, key, value))
    })?;
    Some(format!(
        "{field} selects pods by the RabbitmqCluster label {key}={value}, which the broker pods do not carry. To keep the brokers \
         apart, select {QUEUE_LABEL}={name} instead"
    ))
}

/// Returns the selectors of the rules that keep pods apart, each with its field.
fn selectors(spec: &MessageQueueSpec) -> impl Iterator<Item = (&'static str, &LabelSelector)> {
    let rules = spec
        .affinity
        .iter()
        .flat_map(|rules| &rules.pod_anti_affinity);
    let terms = rules.flat_map(|rules| {
        let required = &rules.required_during_scheduling_ignored_during_execution;
        let preferred = &rules.preferred_during_scheduling_ignored_during_execution;
        let preferred_terms = preferred.iter().flatten().map(|it| &it.pod_affinity_term);
        required.iter().flatten().chain(preferred_terms)
    });
    let apart = terms.flat_map(|term| &term.label_selector);
    let constraints = spec.topology_spread_constraints.iter();
    let spread = constraints.flat_map(|constraint| &constraint.label_selector);
    apart
        .map(|selector| ("spec.affinity.podAntiAffinity", selector))
        .chain(spread.map(|selector| ("spec.topologySpreadConstraints", selector)))
}

/// Returns whether the selector asks for `key=value` and thereby excludes pods labelled `own`.
fn selects_only_others(
    selector: &LabelSelector,
    (key, value): (&str, &str),
    own: &BTreeMap<String, String>,
) -> bool {
    let label = selector.match_labels.iter().filter_map(|all| all.get(key));
    let expressions = selector.match_expressions.iter().flatten();
    let listed = expressions
        .filter(|expression| expression.key == key && expression.operator == "In")
        .flat_map(|expression| expression.values.iter().flatten());
    let values: Vec<_> = label.chain(listed).collect();
    values.iter().any(|it| *it == value) && own.get(key).is_none_or(|own| !values.contains(&own))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn warning_for(spec: Value) -> Option<String> {
        warning(&MessageQueue::new(
            "shop",
            serde_json::from_value(spec).unwrap(),
        ))
    }

    fn anti_affinity(selector: Value) -> Value {
        let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": selector});
        json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
    }

    #[test]
    fn rule_of_a_rabbitmq_cluster_causes_a_warning_with_the_right_label() {
        let by_name = json!({"key": NAME_LABEL, "operator": "In", "values": ["shop"]});
        let text = warning_for(anti_affinity(json!({"matchExpressions": [by_name]}))).unwrap();
        assert!(text.starts_with("spec.affinity.podAntiAffinity"), "{text}");
        assert!(text.contains(&format!("{QUEUE_LABEL}=shop")), "{text}");
        let spread = json!({
            "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app.kubernetes.io/component": "rabbitmq"}},
        });
        assert!(warning_for(json!({"topologySpreadConstraints": [spread]})).is_some());
    }

    #[test]
    fn rules_for_the_brokers_or_for_other_programs_cause_no_warning() {
        let both =
            json!({"key": NAME_LABEL, "operator": "In", "values": ["shop", "warren-broker"]});
        for selector in [
            json!({"matchLabels": {QUEUE_LABEL: "shop"}}),
            json!({"matchLabels": {NAME_LABEL: "database"}}),
            json!({"matchExpressions": [both]}),
        ] {
            assert_eq!(warning_for(anti_affinity(selector)), None);
        }
        let label = json!({"app.kubernetes.io/part-of": "rabbitmq"});
        let mut spec = anti_affinity(json!({"matchLabels": label}));
        spec["podLabels"] = label;
        assert_eq!(warning_for(spec), None);
    }
}
