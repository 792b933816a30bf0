//! A message that the new broker does not accept stays at the old one, although its queue has a delivery limit.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::services::rabbitmq::{Chroot, Server};
use warren_testkit::{Broker, DataDirectory, HANG, wait_until};

use super::{MIGRATION, begin_migration, check_numbers, fill_queue, take_numbers};

/// RabbitMQ drops a message of this queue when a consumer returns it for the second time.
const QUORUM: (&str, &str, i32) = ("quorum", "x-delivery-limit", 1);

#[test]
fn refused_messages_do_not_reach_the_delivery_limit_of_the_source() -> Result<()> {
    let old = Server::start_with_management(&Chroot::of_rabbitmq()?)?;
    fill_queue(old.address, "full", QUORUM, (50, 10))?;
    fill_queue(old.address, "large", QUORUM, (50, 2_000))?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, "max_message_bytes = 1000")?;
    set_length_limit(&broker, 10)?;
    begin_migration(&broker, &old, None)?;
    wait_for(&broker, "full", "is full")?;
    wait_for(
        &broker,
        "large",
        "has 2000 bytes, and this broker accepts 1000",
    )?;
    // Each step refuses the later messages again.
    for limit in [20, 30, 40, 1_000] {
        set_length_limit(&broker, limit)?;
        wait_until(HANG, || {
            let messages = broker.api("/api/queues/%2F/full")?["messages"].as_u64();
            Ok(messages >= Some(limit.min(50)))
        })?;
    }
    broker.stop()?;
    let broker = Broker::start(&directory)?;
    for queue in ["full", "large"] {
        wait_for(&broker, queue, "drained")?;
        check_numbers(&take_numbers(broker.address, queue)?, 50).context(queue)?;
    }
    Ok(())
}

fn set_length_limit(broker: &Broker, limit: u64) -> Result<()> {
    let definition = json!({"max-length": limit, "overflow": "reject-publish"});
    let policy = json!({"pattern": "^full$", "definition": definition});
    broker.put("/api/policies/%2F/length", &policy)
}

/// Waits until the progress of a queue contains these words.
fn wait_for(broker: &Broker, queue: &str, words: &str) -> Result<()> {
    let mut migration = Value::Null;
    let found = wait_until(HANG, || {
        migration = broker.api(MIGRATION)?;
        let mut queues = migration["queues"].as_array().into_iter().flatten();
        Ok(queues.any(|it| it["name"] == queue && it.to_string().contains(words)))
    });
    ensure!(found.is_ok(), "{queue} is not {words:?}: {migration}");
    Ok(())
}
