//! The charts of a queue's history.

use anyhow::{Result, ensure};
use serde_json::json;

use super::UiSession;

const ORDERS: &str = "#/queues/%2F/orders";

/// Defines `plots`, the uPlot instances that haven't been destroyed.
const PLOTS: &str =
    "const { default: uPlot } = await import(document.querySelector('[href$=\"uPlot.esm.js\"]').href);
    const { plots } = uPlot.sync('page');";

/// Opens the page of a queue with three messages, and waits until they are in its chart.
fn start_with_chart() -> Result<UiSession> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.publish("orders", &["one", "two", "three"])?;
    ui.go(ORDERS)?;
    ui.browser
        .wait_at("//*[@class = 'legend']/li[. = 'Ready 3']")?;
    Ok(ui)
}

#[test]
fn time_range_changes_the_axis_and_the_description() -> Result<()> {
    let ui = start_with_chart()?;
    for (label, minutes) in [("5 min", 5), ("1 h", 60)] {
        ui.browser.click(label)?;
        ui.browser.wait_at(&format!(
            "//*[@role = 'img'][starts-with(@aria-label, 'Queued messages in the last {minutes} minutes.')]\
             [contains(@aria-label, 'highest 3.')]"
        ))?;
        let spans = ui.browser.run(&format!(
            "{PLOTS} return plots.map(({{ scales: {{ x }} }}) => (x.max - x.min) / 60000)"
        ))?;
        ensure!(spans == json!([minutes, minutes]), "{spans}");
    }
    ui.check_console()
}

#[test]
fn plots_survive_a_refresh_and_are_destroyed_with_their_view() -> Result<()> {
    let ui = start_with_chart()?;
    ui.browser
        .run(&format!("{PLOTS} window.before = [...plots]"))?;
    ui.browser.click("5 min")?;
    ui.browser
        .wait_at("//button[. = '5 min'][@aria-pressed = 'true']")?;
    let kept = ui.browser.run(&format!(
        "{PLOTS} return plots.map((plot) => before.includes(plot))"
    ))?;
    ensure!(kept == json!([true, true]), "{kept}");
    ui.go("#/queues")?;
    let left = ui.browser.run(&format!("{PLOTS} return plots.length"))?;
    ensure!(left == 0, "{left} plots");
    Ok(())
}

#[test]
fn autoscaled_queue_shows_its_workers_next_to_the_backlog() -> Result<()> {
    let ui = start_with_chart()?;
    // The operator sends such reports.
    let consumer = json!({
        "name": "mail", "vhost": "/", "queue": "orders", "target": "Deployment mail",
        "current_replicas": 2, "wanted_replicas": 5, "reason": "MaxReplicas",
    });
    ui.broker
        .put("/api/warren/scaling", &json!({"consumers": [consumer]}))?;
    ui.browser.wait_at(
        "//figure[.//li = 'Backlog 3' and .//li = 'Worker pods 2']\
         [contains(., 'Deployment mail has 2 pods, scaling to 5. The queue needs more pods')]",
    )?;
    ui.check_appearance()?;
    ui.check_console()
}
