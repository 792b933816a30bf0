//! The queue list, and the menu on a queue's page.

use anyhow::{Result, ensure};
use serde_json::json;

use super::UiSession;

#[test]
fn badges_show_the_settings_that_apply() -> Result<()> {
    let ui = UiSession::start()?;
    let queue = |name, arguments| json!({"vhost": "/", "name": name, "durable": true, "arguments": arguments});
    let policy =
        json!({"message-ttl": 90_000, "max-length": 5_000, "dead-letter-exchange": "amq.direct"});
    ui.import(&json!({
        "queues": [
            queue("capped", json!({"x-message-ttl": 3_600_000, "x-max-length": 1_000, "x-dead-letter-exchange": ""})),
            queue("events", json!({"x-queue-type": "stream", "x-max-age": "7D", "x-max-length-bytes": 1 << 30})),
            queue("fair", json!({"x-fairness-key": "header:tenant", "x-max-unacked": 20, "x-max-delivery-rate-per-key": "30/m"})),
            queue("jobs", json!({"x-queue-type": "quorum", "x-delivery-limit": 5, "x-message-ttl": 0})),
            queue("unlimited", json!({"x-queue-type": "quorum", "x-delivery-limit": -1})),
        ],
        "policies": [{"vhost": "/", "name": "limits", "pattern": "^capped$", "definition": policy}],
    }))?;
    ui.go("#/queues?sort=name")?;
    let badges = ui.browser.run(
        "return [...document.querySelectorAll('tbody tr')]
            .map((row) => [...row.querySelectorAll('.badges li')].map((badge) => badge.textContent))",
    )?;
    let expected = json!([
        ["TTL 90 s", "DLX", "Max 1,000"],
        ["Max age 7D", "Max 1.0 GiB"],
        ["Fair by tenant", "Max 20 unacked", "Max 30/m per key"],
        ["TTL 0 ms", "Delivery limit 5"],
        [],
    ]);
    ensure!(badges == expected, "{badges}");
    ui.browser
        .wait_at("//li[@title = 'Dead letters go to the default exchange.']")?;
    ui.check_appearance()?;
    ui.check_console()
}

#[test]
fn queue_page_shows_the_busiest_keys_and_their_limit() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue_with("jobs", |arguments| {
        arguments.put("x-fairness-key", "routing-key");
        arguments.put("x-max-unacked-per-key", 1);
    })?;
    ui.publish("jobs", &["one", "two", "three"])?;
    ui.client.consume("jobs", false, 10)?;
    ui.client.receive_message()?;
    ui.go("#/queues/%2F/jobs")?;
    ui.browser.wait_at(
        "//section[.//h2 = 'Busiest keys']//tr[td[1] = 'jobs' and td[2] = 'max-unacked-per-key: 1' and td[3] = '2' and td[4] = '1']",
    )?;
    ui.browser
        .wait_at("//p[contains(., 'at the max-unacked-per-key limit of 1: jobs (2)')]")?;
    ui.check_appearance()?;
    ui.check_console()
}

#[test]
fn queues_are_sorted_by_the_age_of_their_oldest_message() -> Result<()> {
    let mut ui = UiSession::start()?;
    for queue in ["empty", "waiting"] {
        ui.client.declare_queue(queue, true, false)?;
    }
    ui.publish("waiting", &["one"])?;
    ui.go("#/queues?sort=name")?;
    ui.browser.click("Oldest")?;
    let age = "td[contains(@class, 'oldest')]";
    ui.browser.wait_at(&format!(
        "//tbody[tr[1][.//a = 'waiting'][contains({age}, ' s')] and tr[2][{age} = '–']]"
    ))
}

#[test]
fn menu_stays_open_during_a_refresh_and_gets_the_focus_back() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.go("#/queues/%2F/orders")?;
    ui.browser.click("More")?;
    ui.publish("orders", &["one"])?;
    ui.browser.wait_for("No consumer is connected")?;
    ui.check_appearance()?;
    ui.browser.click("Pause deliveries")?;
    ui.browser.click("Cancel")?;
    ui.browser.wait_at("//body[not(dialog)]")?;
    let state = ui.browser.run(
        "return [document.activeElement.textContent, document.querySelector(':popover-open')]",
    )?;
    ensure!(state == json!(["More", null]), "{state}");
    ui.pick("Pause deliveries")?;
    ui.complete(&[])?;
    ui.submit("Resume", &[])?;
    ui.check_console()
}
