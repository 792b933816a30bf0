//! The broker's metrics and alerting rules, checked by a real Prometheus and by promtool.

mod programs;

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use programs::Programs;
use warren_testkit::command::output_of;
use warren_testkit::fixtures::broker;
use warren_testkit::fixtures::metrics::{PAGES, create_samples, page, use_optional_features};
use warren_testkit::release::workspace;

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
    let server = programs.serve(&broker.metrics.to_string(), &PAGES)?;
    for job in 0..PAGES.len() {
        server.wait_for_value(&format!("up{{job=\"warren-{job}\"}}"), |up| up == 1.0)?;
    }
    let depth = "rabbitmq_detailed_queue_messages{queue=\"depth\"}";
    ensure!(server.wait_for_value(depth, |_| true)? == 7.0);
    ensure!(server.wait_for_value("rabbitmq_queue_messages{job=\"warren-0\"}", |_| true)? == 7.0);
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
