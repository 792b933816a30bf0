//! Definitions that have another effect in RabbitMQ than in Warren.

use anyhow::{Result, ensure};
use serde_json::json;
use warren_testkit::services::rabbitmq::{Chroot, Server};
use warren_testkit::{Broker, DataDirectory};

use super::addresses;
use super::scenarios::migrate;
use super::steps::{
    Addresses, CLASSIC, MIGRATION, check_numbers, fill_queue, publish_numbers, refusal, step,
    take_numbers,
};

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
fn policies_with_the_same_priority_block_a_switch_and_an_undo() -> Result<()> {
    migrate(|old, broker| {
        for number in 0..TIES {
            fill_queue(old.amqp, &format!("q{number}"), CLASSIC, (0, 0))?;
        }
        for (name, serving) in [("switch", old), ("undo", Addresses::of(broker))] {
            put_limits(serving, "all", 10)?;
            put_limits(serving, "orders", 10_000)?;
            let request = json!({"step": name, "source": old.as_source()});
            let reason = refusal(broker, &request)?;
            ensure!(reason.contains("other values for max-length"), "{reason}");
            // A tie between equal values does no harm.
            put_limits(serving, "all", 10_000)?;
            broker.put(MIGRATION, &request)?;
            step(broker, name)?;
        }
        Ok(())
    })
}

#[test]
fn undo_is_refused_while_rabbitmq_refuses_a_policy() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        let path = "policies/%2F/limit";
        let policy = |definition| json!({"pattern": "jobs", "definition": definition});
        old.put(path, policy(json!({"max-length": 5})))?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        new.put(
            path,
            policy(json!({"max-length": 500, "ordering-key": "routing-key"})),
        )?;
        fill_queue(new.amqp, "jobs", CLASSIC, (20, 10))?;
        let reason = refusal(broker, &json!({"step": "undo"}))?;
        ensure!(reason.contains("ordering-key"), "{reason}");
        new.put(path, policy(json!({"max-length": 500})))?;
        step(broker, "undo")?;
        check_numbers(&take_numbers(old.amqp, "jobs")?, 20).map(drop)
    })
}

#[test]
fn messages_that_rabbitmq_keeps_beyond_a_limit_get_warnings() -> Result<()> {
    migrate(|old, broker| {
        let stream = ("stream", "x-max-length-bytes", 100_000);
        fill_queue(old.amqp, "events", stream, (300, 1_000))?;
        fill_queue(old.amqp, "jobs", CLASSIC, (1, 10))?;
        old.put(
            "policies/%2F/late",
            json!({"pattern": "jobs", "definition": {"message-ttl": 1_000}}),
        )?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        for expected in [
            "'events' are streams with a retention limit",
            "of 300 messages",
            "'jobs' have a backlog and a policy with message-ttl",
        ] {
            ensure!(warnings.contains(expected), "{warnings}");
        }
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
            warnings.contains("users 'app' will need a permission") == is_old,
            "{warnings}"
        );
        Ok(())
    })
}

#[test]
fn undo_keeps_the_mirrors_of_a_policy_that_this_broker_has_deleted() -> Result<()> {
    let server = Server::start_with_management(&Chroot::of_rabbitmq_3()?)?;
    let old = addresses(&server)?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let path = "policies/%2F/mirrors";
    let definition = json!({"ha-mode": "all", "max-length": 5});
    old.put(path, json!({"pattern": "", "definition": definition}))?;
    fill_queue(old.amqp, "jobs", CLASSIC, (5, 10))?;
    old.prepare(&broker)?;
    step(&broker, "switch")?;
    Addresses::of(&broker).call("DELETE", path, json!(null))?;
    publish_numbers(broker.address, "jobs", 5..20, 10)?;
    step(&broker, "undo")?;
    assert_eq!(old.get(path)?["definition"], json!({"ha-mode": "all"}));
    check_numbers(&take_numbers(old.amqp, "jobs")?, 20).map(drop)
}
