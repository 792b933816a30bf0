//! The broker's metrics, alerts and dashboards, checked by a real Prometheus and by promtool.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use warren_testkit::command::output_of;
use warren_testkit::fixtures::broker;
use warren_testkit::fixtures::metrics::{PAGES, create_samples, page, use_optional_features};
use warren_testkit::release::workspace;
use warren_testkit::services::prometheus::{Programs, Target};
use warren_testkit::{Broker, Connection, DataDirectory, to_queue};

#[test]
fn promtool_accepts_every_page() -> Result<()> {
    let (_directory, broker) = broker()?;
    let programs = Programs::of_debian()?;
    let _connection = create_samples(&broker)?;
    use_optional_features(&broker)?;
    for path in PAGES {
        let complaints = programs.check_metrics(&page(&broker, path)?)?;
        ensure!(complaints.is_empty(), "{path}: {complaints}");
    }
    Ok(())
}

#[test]
fn prometheus_scrapes_the_broker_and_its_queues() -> Result<()> {
    let (_directory, broker) = broker()?;
    let programs = Programs::of_debian()?;
    let _connection = create_samples(&broker)?;
    let server = programs.serve(&PAGES.map(|path| Target {
        address: broker.metrics,
        path,
        labels: &[],
    }))?;
    for job in 0..PAGES.len() {
        server.wait_for_values(&format!("up{{job=\"warren-{job}\"}} == 1"))?;
    }
    let depth = "rabbitmq_detailed_queue_messages{queue=\"depth\"}";
    assert_eq!(server.wait_for_values(depth)?, [7.0]);
    assert_eq!(
        server.wait_for_values("rabbitmq_queue_messages{job=\"warren-0\"}")?,
        [7.0]
    );
    Ok(())
}

/// The autoscaling dashboard needs an operator, so `kubernetes/api_server` tests it.
#[test]
fn dashboards_show_data_for_one_broker_at_a_time() -> Result<()> {
    // One broker is scraped three times: as two MessageQueues with the same name, and as a broker
    // outside Kubernetes. A query that mixed them would report 14 or 21 messages instead of 7.
    const IDENTITIES: [&[(&str, &str)]; 3] = [
        &[
            ("namespace", "shop"),
            ("messagequeue", "orders"),
            ("pod", "orders-0"),
        ],
        &[
            ("namespace", "staging"),
            ("messagequeue", "orders"),
            ("pod", "orders-0"),
        ],
        &[],
    ];
    const QUEUES: &str = "/metrics/detailed?family=queue_coarse_metrics&family=queue_metrics\
        &family=queue_consumer_count&family=queue_delivery_metrics";
    let directory = DataDirectory::new()?;
    let backup = tempfile::tempdir()?;
    let config = format!(
        "[cluster]\nlisten = \"127.0.0.1:0\"\nbootstrap = true\n[backup]\ndestination = \"file://{}\"\n",
        backup.path().display()
    );
    let broker = Broker::start_with_config(&directory, &config)?;
    let _connection = create_samples(&broker)?;
    let mut targets = Vec::new();
    for labels in IDENTITIES {
        for path in ["/metrics", QUEUES] {
            targets.push(Target {
                address: broker.metrics,
                path,
                labels,
            });
        }
    }
    let server = Programs::of_debian()?.serve(&targets)?;
    server.wait_for_values(
        "sum(rabbitmq_queue_messages) + sum(rabbitmq_detailed_queue_messages) == 42",
    )?;

    // Latencies are only defined once a message is confirmed between two scrapes.
    let mut publisher = Connection::with_channel(broker.address)?;
    publisher.declare_queue("latency", true, false)?;
    let mut consumer = Connection::with_channel(broker.address)?;
    consumer.consume("latency", true, 0)?;
    publisher.confirm_select()?;
    publisher.publish(to_queue("latency"), true, b"")?;
    publisher.wait_for_confirms(1)?;
    server.wait_for_values("sum(rabbitmq_detailed_queue_messages_delivered_total) == 3")?;
    server.wait_for_values("sum(rabbitmq_global_messages_delivered_total) == 3")?;

    for (namespace, name) in [("shop", "orders"), ("", "")] {
        let overview = server.run_dashboard("overview.json", namespace, name)?;
        assert_eq!(overview["Waiting"], [7.0]);
        let queues = server.run_dashboard("queues.json", namespace, name)?;
        assert_eq!(queues["Waiting"], [7.0]);
        assert_eq!(queues["Unattended queues"], [1.0]);
        let log = server.run_dashboard("log.json", namespace, name)?;
        assert_eq!(log["Nodes with a leader"], [1.0]);
    }
    Ok(())
}

#[test]
fn alerts_pass_their_promtool_tests() -> Result<()> {
    let programs = Programs::of_debian()?;
    let directory = workspace().join("deploy/prometheus");
    output_of(
        programs
            .promtool()
            .args(["check", "rules", "rules.yaml"])
            .current_dir(&directory),
    )?;
    output_of(
        programs
            .promtool()
            .args(["test", "rules", "rules_test.yaml", "operator_test.yaml"])
            .current_dir(&directory),
    )?;
    for (rules, tests) in [
        ("rules.yaml", "rules_test.yaml"),
        ("../../charts/warren/alerts.yaml", "operator_test.yaml"),
    ] {
        let tests = std::fs::read_to_string(directory.join(tests))?;
        // A test that expects an alert names it, and then has `exp_alerts` before the next test.
        let firing = tests
            .split("alertname: ")
            .filter(|test| test.contains("exp_labels"));
        let tested: BTreeSet<&str> = firing
            .filter_map(|test| test.split([',', '\n']).next())
            .collect();
        for rule in std::fs::read_to_string(directory.join(rules))?.lines() {
            if let Some(alert) = rule.trim().strip_prefix("- alert: ") {
                ensure!(tested.contains(alert), "no test lets {alert} fire");
            }
        }
    }
    Ok(())
}

/// The operator limits the alerts to one MessageQueue, and gives those of teams their namespace.
#[test]
fn alerts_of_a_shared_message_queue_pass_their_promtool_tests() -> Result<()> {
    let root = workspace();
    let objects = std::fs::read_to_string(root.join("operator/tests/objects/all-fields.yaml"))?;
    let rule = objects
        .split("\n---\n")
        .find(|object| object.contains("kind: PrometheusRule"));
    let (_, groups) = rule
        .and_then(|rule| rule.split_once("\nspec:\n"))
        .context("no PrometheusRule")?;
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("rules.yaml"), groups)?;
    std::fs::write(
        directory.path().join("test.yaml"),
        include_str!("shared_alerts_test.yaml"),
    )?;
    let mut promtool = Programs::of_debian()?.promtool();
    output_of(
        promtool
            .args(["test", "rules", "test.yaml"])
            .current_dir(&directory),
    )
    .map(drop)
}
