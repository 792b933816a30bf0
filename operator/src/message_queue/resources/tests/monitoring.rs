//! The objects for Prometheus.

use super::*;
use warren_crds::Monitoring;

#[test]
fn monitoring_follows_the_specification_if_the_cluster_has_its_apis() {
    let usual = Monitoring::default();
    let without_queues = Monitoring {
        queues: false,
        ..usual.clone()
    };
    let without_alerts = Monitoring {
        alerts: false,
        ..usual.clone()
    };
    let disabled = Monitoring {
        enabled: false,
        ..usual.clone()
    };
    let all = InstalledApis::all();
    let none = InstalledApis::default();
    // Endpoints of the ServiceMonitor, and whether there are alerts.
    for (monitoring, apis, expected) in [
        (&usual, &all, (Some(2), true)),
        (&usual, &none, (None, false)),
        (&without_queues, &all, (Some(1), true)),
        (&without_alerts, &all, (Some(2), false)),
        (&disabled, &all, (None, false)),
    ] {
        let objects = Objects::build(&Plan {
            apis: apis.clone(),
            ..plan(MessageQueueSpec {
                monitoring: monitoring.clone(),
                ..MessageQueueSpec::default()
            })
        });
        let endpoints = objects
            .service_monitor
            .map(|monitor| monitor.spec.endpoints.len());
        assert_eq!((endpoints, objects.prometheus_rule.is_some()), expected);
    }
}

#[test]
fn labels_for_monitoring_do_not_replace_those_of_the_operator() {
    let labels = [
        ("release".to_owned(), "p".to_owned()),
        (QUEUE_LABEL.to_owned(), "x".to_owned()),
    ];
    let spec = MessageQueueSpec {
        monitoring: Monitoring {
            labels: labels.into(),
            ..Monitoring::default()
        },
        ..Default::default()
    };
    let monitor = Objects::build(&plan(spec)).service_monitor.unwrap();
    let labels = monitor.labels();
    assert_eq!(
        (labels["release"].as_str(), labels[QUEUE_LABEL].as_str()),
        ("p", "hello")
    );
}

#[test]
fn metrics_need_a_token_only_if_namespaces_share_the_broker() {
    for (spec, has_token) in [("{}", false), ("{allowedNamespaces: {}}", true)] {
        let objects = Objects::build(&plan_of(&format!(
            "{{apiVersion: warrenmq.dev/v1beta1, kind: MessageQueue, metadata: {{name: hello}}, spec: {spec}}}"
        )));
        assert_eq!(config_file(&objects).contains("token_file"), has_token);
        assert_eq!(
            yaml(&objects.stateful_set).contains("metrics-token"),
            has_token
        );
        let user = secret::read_default_user(&objects.default_user.unwrap()).unwrap();
        assert_eq!(user.metrics_token.is_some(), has_token);
        for endpoint in objects.service_monitor.unwrap().spec.endpoints {
            assert_eq!(endpoint.authorization.is_some(), has_token);
        }
    }
}
