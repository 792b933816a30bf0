//! Definitions that have another effect in RabbitMQ than in Warren.

use anyhow::{Result, ensure};
use serde_json::json;

use super::scenarios::migrate;
use super::steps::{Addresses, CLASSIC, MIGRATION, fill_queue, refusal, step};

/// Queues with two policies of the same priority. RabbitMQ's choice depends on the names, so one queue would not be enough.
const TIES: usize = 8;

/// Gives each of these queues a policy with a length limit.
fn put_limits(broker: Addresses, name: &str, limit: u32) -> Result<()> {
    for number in 0..TIES {
        broker.put(
            &format!("policies/%2F/{name}{number}"),
            json!({"pattern": format!("^q{number}"), "definition": {"max-length": limit}}),
        )?;
    }
    Ok(())
}

#[test]
fn policies_with_the_same_priority_block_a_cutover() -> Result<()> {
    migrate(|old, broker| {
        for number in 0..TIES {
            fill_queue(old.amqp, &format!("q{number}"), CLASSIC, (0, 0))?;
        }
        put_limits(old, "all", 10)?;
        put_limits(old, "orders", 10_000)?;
        let reason = refusal(broker, &old.request("cutover"))?;
        ensure!(
            reason.contains("different values for max-length"),
            "{reason}"
        );
        // A tie between equal values does no harm.
        put_limits(old, "all", 10_000)?;
        broker.put(MIGRATION, &old.request("cutover"))?;
        step(broker, "cutover")
    })
}

#[test]
fn messages_that_rabbitmq_keeps_beyond_a_limit_are_risks() -> Result<()> {
    migrate(|old, broker| {
        let stream = ("stream", "x-max-length-bytes", 100_000);
        fill_queue(old.amqp, "events", stream, (300, 1_000))?;
        fill_queue(old.amqp, "jobs", CLASSIC, (1, 10))?;
        old.put(
            "policies/%2F/late",
            json!({"pattern": "jobs", "definition": {"message-ttl": 1_000}}),
        )?;
        old.prepare(broker)?;
        let risks = broker.api(MIGRATION)?["risks"].take();
        let names: Vec<_> = risks
            .as_array()
            .into_iter()
            .flatten()
            .map(|it| &it["name"])
            .collect();
        assert_eq!(names, ["message-ttl", "stream-offsets", "stream-retention"]);
        Ok(())
    })
}

#[test]
fn plan_names_the_users_whose_passive_declarations_can_begin_to_fail() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(old.amqp, "jobs", CLASSIC, (0, 0))?;
        old.put("users/app", json!({"password": "secret", "tags": ""}))?;
        old.put(
            "permissions/%2F/app",
            json!({"configure": "", "write": "^events$", "read": ""}),
        )?;
        old.prepare(broker)?;
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        let is_old = old.get("overview")?["rabbitmq_version"].as_str() < Some("4");
        ensure!(
            warnings.contains("This affects user 'app'") == is_old,
            "{warnings}"
        );
        Ok(())
    })
}
