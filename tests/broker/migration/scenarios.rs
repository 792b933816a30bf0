//! Migrations that work alike from Warren and from RabbitMQ.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_amqp::{Table, ToClient, ToServer, basic, queue};
use warren_testkit::services::Switch;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, to_queue, wait_until};

use super::steps::{
    Addresses, CLASSIC, KINDS, MIGRATION, STREAM, check_backlog, check_numbers, check_stream,
    fill_queue, hold_switch, hold_undo, publish_numbers, refusal, release_switch, release_undo,
    step, take_numbers, wait_for,
};
use super::with_each_source;

/// Runs a test with each source and an empty broker.
pub(super) fn migrate(test: impl Fn(Addresses, &Broker) -> Result<()>) -> Result<()> {
    with_each_source(|old| {
        let directory = DataDirectory::new()?;
        test(old, &Broker::start(&directory)?)
    })
}

fn add_user(broker: Addresses, name: &str, vhosts: &[&str]) -> Result<()> {
    broker.put(
        &format!("users/{name}"),
        json!({"password": "secret", "tags": ""}),
    )?;
    for vhost in vhosts {
        broker.put(
            &format!("permissions/{vhost}/{name}"),
            json!({"configure": ".*", "write": ".*", "read": "^j"}),
        )?;
    }
    Ok(())
}

fn admits(broker: Addresses, user: &str, vhost: &str) -> bool {
    Connection::open_as(broker.amqp, user, "secret", vhost)
        .and_then(Connection::close)
        .is_ok()
}

fn bind(broker: Addresses, exchange: &str, queue: &str, key: &str) -> Result<()> {
    broker
        .call(
            "POST",
            &format!("bindings/%2F/e/{exchange}/q/{queue}"),
            json!({"routing_key": key}),
        )
        .map(drop)
}

fn fetch(broker: Addresses, queue: &str) -> Result<Value> {
    let body = json!({"count": 10, "ackmode": "ack_requeue_false", "encoding": "auto"});
    broker.call("POST", &format!("queues/%2F/{queue}/get"), body)
}

#[test]
fn preparation_follows_the_source_and_leaves_it_unchanged() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        new.put(
            "users/admin",
            json!({"password": "own", "tags": "administrator"}),
        )?;
        add_user(old, "admin", &["%2F"])?;
        add_user(old, "former", &["%2F"])?;
        fill_queue(old.amqp, "jobs", CLASSIC, (10, 10))?;
        fill_queue(old.amqp, "former", CLASSIC, (0, 0))?;
        old.put(
            "exchanges/%2F/inner",
            json!({"type": "topic", "internal": true, "durable": true}),
        )?;
        old.put(
            "policies/%2F/former",
            json!({"pattern": "", "definition": {"max-length": 99}}),
        )?;
        bind(old, "inner", "jobs", "former")?;
        let before = old.get("definitions")?;
        old.prepare(broker)?;
        assert_eq!(old.get("definitions")?, before);
        assert_eq!(
            new.get("definitions")?
                .to_string()
                .matches("\"former\"")
                .count(),
            5
        );
        let refused = Connection::open(new.amqp)
            .err()
            .context("the copy admits clients")?;
        ensure!(
            format!("{refused:#}").contains("closed for a migration"),
            "{refused:#}"
        );

        for path in [
            "users/former",
            "queues/%2F/former",
            "policies/%2F/former",
            "bindings/%2F/e/inner/q/jobs/former",
        ] {
            old.call("DELETE", path, Value::Null)?;
        }
        bind(old, "inner", "jobs", "later")?;
        wait_until(HANG, || {
            let copy = new.get("definitions")?.to_string();
            Ok(copy.contains("\"later\"") && !copy.contains("\"former\""))
        })?;
        assert_eq!(new.get("users/admin")?["tags"], json!(["administrator"]));
        check_numbers(&take_numbers(old.amqp, "jobs")?, 10).map(drop)
    })
}

#[test]
fn virtual_host_in_use_is_not_replaced() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(broker.address, "own", CLASSIC, (1, 10))?;
        let reason = refusal(
            broker,
            &json!({"step": "prepare", "source": old.as_source()}),
        )?;
        ensure!(reason.contains("a migration replaces it"), "{reason}");
        check_numbers(&take_numbers(broker.address, "own")?, 1).map(drop)
    })
}

#[test]
fn wrong_amqp_port_is_found_before_clients_lose_their_broker() -> Result<()> {
    migrate(|old, broker| {
        let directory = DataDirectory::new()?;
        let other = Broker::start(&directory)?;
        let wrong = Addresses {
            amqp: other.address,
            ..old
        };
        let reason = refusal(
            broker,
            &json!({"step": "switch", "source": wrong.as_source()}),
        )?;
        ensure!(reason.contains("AMQP URI"), "{reason}");
        ensure!(
            !old.get("definitions")?
                .to_string()
                .contains("warren-migration")
        );
        Connection::open(old.amqp)?.close()
    })
}

#[test]
fn only_the_selected_virtual_host_changes_its_broker() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        old.put("vhosts/shop", json!({}))?;
        add_user(old, "moves", &["shop"])?;
        add_user(old, "shared", &["shop", "%2F"])?;
        add_user(old, "stays", &["%2F"])?;
        old.put("user-limits/moves/max-connections", json!({"value": 7}))?;
        let before = [
            old.get("user-limits/moves")?,
            old.get("permissions/shop/shared")?,
        ];
        let mut staying = Connection::open_as(old.amqp, "shared", "secret", "/")?;
        let mut leaving = Connection::open_as(old.amqp, "shared", "secret", "shop")?;
        let mut source = old.as_source();
        source["vhosts"] = json!(["shop"]);
        broker.put(MIGRATION, &json!({"step": "prepare", "source": source}))?;
        Connection::open(new.amqp)?.close()?;

        step(broker, "switch")?;
        assert_eq!(leaving.closed_with()?.0, 320);
        staying.declare_queue("jobs", true, false)?;
        ensure!(admits(old, "shared", "/") && new.get("users/stays").is_err());
        for user in ["moves", "shared"] {
            ensure!(
                admits(new, user, "shop") && !admits(old, user, "shop"),
                "{user}"
            );
        }

        step(broker, "undo")?;
        for user in ["moves", "shared"] {
            ensure!(
                admits(old, user, "shop") && !admits(new, user, "shop"),
                "{user}"
            );
        }
        assert_eq!(
            [
                old.get("user-limits/moves")?,
                old.get("permissions/shop/shared")?
            ],
            before
        );
        ensure!(
            !old.get("definitions")?
                .to_string()
                .contains("warren-migration")
        );
        Ok(())
    })
}

#[test]
fn backlog_moves_there_and_back_and_there_through_cuts_and_kills() -> Result<()> {
    const PART: u64 = 3_000;
    with_each_source(|old| {
        let directory = DataDirectory::new()?;
        let mut broker = Broker::start(&directory)?;
        for (number, kind) in KINDS.into_iter().enumerate() {
            fill_queue(old.amqp, &number.to_string(), kind, (PART, 100))?;
        }
        let link = Switch::new(old.amqp)?;
        Addresses {
            amqp: link.address,
            ..old
        }
        .prepare(&broker)?;
        let mut warnings = String::new();
        for (round, name) in (1..).zip(["switch", "undo", "switch"]) {
            let start = link.forwarded_bytes();
            broker.put(
                MIGRATION,
                &json!({"step": name, "max_pause_seconds": HANG.as_secs()}),
            )?;
            wait_until(HANG, || Ok(link.forwarded_bytes() > start + PART * 100))?;
            link.cut();
            wait_until(HANG, || Ok(link.forwarded_bytes() > start + PART * 300))?;
            broker.kill()?;
            broker = Broker::start(&directory)?;
            let status = wait_for(&broker, |status| status["complete"] == true)?;
            ensure!(!status.to_string().contains("disappeared"), "{status}");
            warnings += &status["warnings"].to_string();
            let serving = if name == "undo" {
                old.amqp
            } else {
                broker.address
            };
            for number in 0..KINDS.len() {
                publish_numbers(
                    serving,
                    &number.to_string(),
                    round * PART..(round + 1) * PART,
                    100,
                )?;
            }
        }
        step(&broker, "finish")?;
        for (number, kind) in KINDS.into_iter().enumerate() {
            let queue = number.to_string();
            if kind == STREAM {
                check_stream(&broker, &queue, 4 * PART)?;
            } else {
                check_backlog(&broker, &queue, 4 * PART, &warnings)?;
            }
        }
        Ok(())
    })
}

#[test]
fn held_transient_and_ownerless_messages_move_and_survive_a_restart() -> Result<()> {
    with_each_source(|old| {
        let directory = DataDirectory::new()?;
        let broker = Broker::start(&directory)?;
        let mut client = Connection::with_channel(old.amqp)?;
        let generated = declare_with_generated_name(&mut client)?;
        client.declare_queue("held", true, false)?;
        for name in ["unused", "subscriber"] {
            old.put(
                &format!("queues/%2F/{name}"),
                json!({"durable": true, "auto_delete": true}),
            )?;
        }
        let queues = ["held", "unused", &generated];
        client.confirm_select()?;
        for (before, queue) in (0..).step_by(20).zip(queues) {
            client.publish_all(
                (0..20).map(|number| (to_queue(queue), false, number.to_string().into_bytes())),
            )?;
            client.wait_for_confirms_after(before, before + 20)?;
        }
        client.consume("subscriber", true, 0)?;
        client.consume("held", false, 5)?;
        old.prepare(&broker)?;
        step(&broker, "switch")?;
        broker.kill()?;
        let broker = Broker::start(&directory)?;
        ensure!(Addresses::of(&broker).get("queues/%2F/subscriber").is_err());
        for queue in queues {
            check_numbers(&take_numbers(broker.address, queue)?, 20).context(queue.to_owned())?;
        }
        Ok(())
    })
}

fn declare_with_generated_name(client: &mut Connection) -> Result<String> {
    let declare = queue::Declare {
        queue: "",
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        no_wait: false,
        arguments: Table::EMPTY,
    };
    match ToClient::decode(&client.call(1, ToServer::QueueDeclare(declare))?)? {
        ToClient::QueueDeclareOk(declared) => Ok(declared.queue.to_owned()),
        other => anyhow::bail!("{other:?}"),
    }
}

#[test]
fn queues_expire_only_after_the_finish() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        fill_queue(old.amqp, "jobs", CLASSIC, (10, 10))?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        new.put(
            "policies/%2F/short",
            json!({"pattern": "", "definition": {"expires": 1}}),
        )?;
        // The same policy in another virtual host shows when the time is over.
        new.put("vhosts/other", json!({}))?;
        new.put(
            "permissions/other/guest",
            json!({"configure": ".*", "write": ".*", "read": ".*"}),
        )?;
        new.put("queues/other/jobs", json!({"durable": true}))?;
        new.put(
            "policies/other/short",
            json!({"pattern": "", "definition": {"expires": 100}}),
        )?;
        wait_until(HANG, || Ok(new.get("queues/other/jobs").is_err()))?;
        assert_eq!(new.get("queues/%2F/jobs")?["messages"], 10);
        step(broker, "finish")?;
        wait_until(HANG, || Ok(new.get("queues/%2F/jobs").is_err()))
    })
}

#[test]
fn retry_loop_continues_to_count() -> Result<()> {
    migrate(|old, broker| {
        old.put(
            "queues/%2F/jobs",
            json!({"durable": true, "arguments": {"x-dead-letter-exchange": ""}}),
        )?;
        publish_numbers(old.amqp, "jobs", 0..1, 1)?;
        reject_once(old)?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        let new = Addresses::of(broker);
        reject_once(new)?;
        let messages = fetch(new, "jobs")?;
        assert_eq!(
            messages[0]["properties"]["headers"]["x-death"][0]["count"], 2,
            "{messages}"
        );
        Ok(())
    })
}

/// Rejects the message of the queue `jobs`, and waits until it is back.
fn reject_once(broker: Addresses) -> Result<()> {
    let mut client = Connection::with_channel(broker.amqp)?;
    let delivery_tag = client
        .get_to_acknowledge("jobs")?
        .context("a message")?
        .delivery_tag;
    client.send(
        1,
        ToServer::BasicReject(basic::Reject {
            delivery_tag,
            requeue: false,
        }),
    )?;
    wait_until(
        HANG,
        || Ok(client.declare_queue("jobs", true, true)?.0 == 1),
    )?;
    client.close()
}

#[test]
fn undo_returns_new_objects_and_the_addresses_of_messages() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        fill_queue(old.amqp, "audit", CLASSIC, (0, 0))?;
        bind(old, "amq.topic", "audit", "#")?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        new.call(
            "DELETE",
            "bindings/%2F/e/amq.topic/q/audit/%2523",
            Value::Null,
        )?;
        new.put(
            "exchanges/%2F/events",
            json!({"type": "topic", "durable": true}),
        )?;
        new.put(
            "policies/%2F/long",
            json!({"pattern": "", "definition": {"max-length": 99}}),
        )?;
        fill_queue(new.amqp, "billing", CLASSIC, (0, 0))?;
        bind(new, "events", "billing", "order.*")?;
        bind(new, "events", "audit", "order.refunded")?;
        new.publish("events", "order.paid", json!({"user_id": "guest"}))?;
        new.publish(
            "events",
            "order.refunded",
            json!({"headers": {"CC": ["audit"]}}),
        )?;
        step(broker, "undo")?;

        old.get("policies/%2F/long")?;
        old.publish("amq.topic", "unbound", json!({}))?;
        assert_eq!(fetch(old, "audit")?.as_array().map(Vec::len), Some(1));
        let messages = fetch(old, "billing")?;
        assert_eq!(messages.as_array().map(Vec::len), Some(2));
        assert_eq!(messages[0]["exchange"], "events");
        assert_eq!(messages[0]["routing_key"], "order.paid");
        assert_eq!(messages[0]["properties"]["user_id"], "guest");
        assert_eq!(messages[1]["routing_key"], "order.refunded");
        Ok(())
    })
}

#[test]
fn undo_names_the_auto_delete_queues_that_end_with_messages() -> Result<()> {
    migrate(|old, broker| {
        old.prepare(broker)?;
        step(broker, "switch")?;
        let new = Addresses::of(broker);
        new.put(
            "queues/%2F/live",
            json!({"durable": true, "auto_delete": true}),
        )?;
        new.publish("amq.default", "live", json!({}))?;
        let mut consumer = Connection::with_channel(new.amqp)?;
        consumer.consume("live", false, 0)?;
        consumer.receive_message()?;
        step(broker, "undo")?;
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        ensure!(warnings.contains("'live in /: 1'"), "{warnings}");
        Ok(())
    })
}

#[test]
fn returned_message_has_its_routing_key_and_an_address_for_a_retry() -> Result<()> {
    migrate(|old, broker| {
        for queue in ["jobs", "audit"] {
            fill_queue(old.amqp, queue, CLASSIC, (0, 0))?;
            bind(old, "amq.topic", queue, "#")?;
        }
        old.prepare(broker)?;
        step(broker, "switch")?;
        let keys = ["import", "audit", "jobs"];
        for key in keys {
            Addresses::of(broker).publish("amq.topic", key, json!({}))?;
        }
        step(broker, "undo")?;
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        let messages = fetch(old, "jobs")?;
        for (index, key) in keys.into_iter().enumerate() {
            assert_eq!(messages[index]["routing_key"], key);
            let exchange = messages[index]["exchange"].as_str().context("a name")?;
            assert_eq!(warnings.contains("warren-undo."), exchange != "amq.topic");
            old.publish(exchange, key, json!({}))?;
            assert_eq!(fetch(old, "jobs")?[0]["routing_key"], key);
        }
        Ok(())
    })
}

#[test]
fn returned_message_keeps_the_routing_key_of_its_dead_letter() -> Result<()> {
    migrate(|old, broker| {
        let waiting = json!({"durable": true, "arguments": {"x-dead-letter-exchange": ""}});
        old.put("queues/%2F/waiting", waiting)?;
        for queue in ["jobs", "audit"] {
            fill_queue(old.amqp, queue, CLASSIC, (0, 0))?;
        }
        for queue in ["waiting", "audit"] {
            bind(old, "amq.topic", queue, "#")?;
        }
        old.prepare(broker)?;
        step(broker, "switch")?;
        Addresses::of(broker).publish("amq.topic", "jobs", json!({}))?;
        step(broker, "undo")?;
        let mut client = Connection::with_channel(old.amqp)?;
        let message = client.get_to_acknowledge("waiting")?.context("a message")?;
        let reject = basic::Reject {
            delivery_tag: message.delivery_tag,
            requeue: false,
        };
        client.send(1, ToServer::BasicReject(reject))?;
        wait_until(
            HANG,
            || Ok(client.declare_queue("jobs", true, true)?.0 == 1),
        )?;
        client.close()?;
        step(broker, "switch")
    })
}

#[test]
fn refused_message_is_set_aside_without_reaching_its_delivery_limit() -> Result<()> {
    with_each_source(|old| {
        let directory = DataDirectory::new()?;
        let broker = Broker::start_with_config(&directory, "max_message_bytes = 1000")?;
        fill_queue(
            old.amqp,
            "jobs",
            ("quorum", "x-delivery-limit", 0),
            (20, 10),
        )?;
        old.put(
            "policies/%2F/others",
            json!({"pattern": "^[^j]", "definition": {"message-ttl": 0}}),
        )?;
        publish_numbers(old.amqp, "jobs", 100..102, 60_000)?;
        publish_numbers(old.amqp, "jobs", 20..100, 10)?;
        old.prepare(&broker)?;
        for is_last in [false, true] {
            broker.put(MIGRATION, &json!({"step": "switch"}))?;
            wait_for(&broker, |status| status["phase"] == "switched")?;
            let reason = refusal(&broker, &json!({"step": "finish"}))?;
            ensure!(
                reason.contains("warren-set-aside.") && reason.contains("60000 bytes"),
                "{reason}"
            );
            if !is_last {
                step(&broker, "undo")?;
                assert_eq!(
                    Connection::with_channel(old.amqp)?
                        .declare_queue("jobs", true, true)?
                        .0,
                    102
                );
            }
        }
        broker.stop()?;
        let broker = Broker::start(&directory)?;
        wait_for(&broker, |status| status["complete"] == true)?;
        let mut client = Connection::with_channel(broker.address)?;
        for _ in 0..102 {
            assert_eq!(
                client
                    .get("jobs")?
                    .context("a message is lost")?
                    .routing_key,
                "jobs"
            );
        }
        ensure!(client.get("jobs")?.is_none());
        Ok(())
    })
}

#[test]
fn message_with_refused_headers_holds_up_no_other() -> Result<()> {
    with_each_source(|old| {
        let directory = DataDirectory::new()?;
        let broker = Broker::start_with_config(&directory, "max_header_bytes = 4096")?;
        fill_queue(old.amqp, "jobs", CLASSIC, (5, 10))?;
        let headers = json!({"headers": {"trace": "x".repeat(5_000)}});
        old.publish("amq.default", "jobs", headers)?;
        publish_numbers(old.amqp, "jobs", 5..10, 10)?;
        old.prepare(&broker)?;
        broker.put(MIGRATION, &json!({"step": "switch"}))?;
        wait_for(&broker, |status| status["phase"] == "switched")?;
        check_numbers(&take_numbers(broker.address, "jobs")?, 10)?;
        let reason = refusal(&broker, &json!({"step": "finish"}))?;
        ensure!(
            reason.contains("warren-set-aside.") && reason.contains("more than 4096"),
            "{reason}"
        );
        Ok(())
    })
}

#[test]
fn empty_set_aside_queue_is_a_loss_only_if_it_had_a_message() -> Result<()> {
    with_each_source(|old| {
        let directory = DataDirectory::new()?;
        let broker = Broker::start_with_config(&directory, "max_message_bytes = 1000")?;
        fill_queue(old.amqp, "jobs", CLASSIC, (1, 2_000))?;
        old.prepare(&broker)?;
        broker.put(MIGRATION, &json!({"step": "switch"}))?;
        let is_set_aside = |status: &Value| status["queues"][1]["state"] == "set-aside";
        let status = wait_for(&broker, is_set_aside)?;
        let filled = status["queues"][1]["name"].as_str().context("no name")?;

        // A mover leaves such a queue if its link fails between the declaration and the publish.
        let unused = filled.replace("jobs", "mails");
        old.put(&format!("queues/%2F/{unused}"), json!({"durable": true}))?;
        let status = wait_for(&broker, |status| {
            status.to_string().contains("mails in /' was empty")
        })?;
        ensure!(status["losses"] == json!([]), "{status}");

        let policy =
            json!({"pattern": "jobs", "apply-to": "queues", "definition": {"message-ttl": 0}});
        old.put("operator-policies/%2F/expire", policy)?;
        wait_for(&broker, |status| {
            status["losses"]
                .to_string()
                .contains("jobs in /' was empty")
        })
        .map(drop)
    })
}

#[test]
fn repetitions_push_no_message_out_of_a_nearly_full_queue() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(
            old.amqp,
            "jobs",
            ("classic", "x-max-length", 3_000),
            (2_900, 1_000),
        )?;
        let link = Switch::new(old.amqp)?;
        Addresses {
            amqp: link.address,
            ..old
        }
        .prepare(broker)?;
        for name in ["switch", "undo"] {
            let start = link.forwarded_bytes();
            broker.put(
                MIGRATION,
                &json!({"step": name, "max_pause_seconds": HANG.as_secs()}),
            )?;
            wait_until(HANG, || Ok(link.forwarded_bytes() > start + 1_000_000))?;
            link.cut();
            wait_for(broker, |status| status["complete"] == true)?;
        }
        check_numbers(&take_numbers(old.amqp, "jobs")?, 2_900).map(drop)
    })
}

#[test]
fn queues_do_not_expire_at_the_source_while_an_undo_keeps_their_consumers_out() -> Result<()> {
    const EXPIRES_MS: i32 = 20_000;
    migrate(|old, broker| {
        old.prepare(broker)?;
        step(broker, "switch")?;
        for (queue, kind, messages) in [("jobs", "classic", 10), ("empty", "quorum", 0)] {
            fill_queue(
                broker.address,
                queue,
                (kind, "x-expires", EXPIRES_MS),
                (messages, 10),
            )?;
        }
        hold_undo(old, broker)?;
        // The undo would declare an expired queue again.
        Addresses::of(broker).call("DELETE", "queues/%2F/empty", Value::Null)?;
        // A queue in another virtual host shows when the time is over.
        old.put("vhosts/other", json!({}))?;
        old.put(
            "permissions/other/guest",
            json!({"configure": ".*", "write": ".*", "read": ".*"}),
        )?;
        old.put(
            "queues/other/clock",
            json!({"durable": true, "arguments": {"x-expires": EXPIRES_MS}}),
        )?;
        wait_until(HANG, || {
            Ok(old.get("queues/other?disable_stats=true")? == json!([]))
        })?;
        release_undo(broker)?;
        old.get("queues/%2F/empty")?;
        check_numbers(&take_numbers(old.amqp, "jobs")?, 10).map(drop)
    })
}

#[test]
fn messages_that_disappear_at_the_source_after_a_failure_are_a_loss() -> Result<()> {
    migrate(|old, broker| {
        for queue in ["jobs", "kept"] {
            old.put(&format!("queues/%2F/{queue}"), json!({"durable": true}))?;
            publish_numbers(old.amqp, queue, 0..10, 10)?;
        }
        fill_queue(old.amqp, "retries", CLASSIC, (10, 10))?;
        let link = Switch::new(old.amqp)?;
        Addresses {
            amqp: link.address,
            ..old
        }
        .prepare(broker)?;
        hold_switch(broker)?;
        link.lead_to(&[]);
        wait_for(broker, |status| status["problem"].is_string())?;
        drop_messages(old, "jobs")?;
        drop_messages(old, "retries")?;
        link.lead_to(&[old.amqp]);
        release_switch(broker)?;
        let status = wait_for(broker, |status| status["complete"] == true)?;
        // A queue with a time to live has another explanation.
        for (list, queue) in [("losses", "jobs"), ("warnings", "retries")] {
            let expected = format!("of '{queue} in /' have disappeared");
            ensure!(status[list].to_string().contains(&expected), "{status}");
        }
        ensure!(
            status.to_string().matches("disappeared").count() == 2,
            "{status}"
        );
        let has_problem = || -> Result<bool> {
            let problems = broker.api("/api/warren/problems")?;
            Ok(problems.to_string().contains("migration_loss"))
        };
        wait_until(HANG, has_problem)?;
        step(broker, "undo")?;
        assert_eq!(broker.api(MIGRATION)?["losses"], status["losses"]);
        ensure!(has_problem()?);
        for name in ["switch", "finish"] {
            step(broker, name)?;
            let status = broker.api(MIGRATION)?;
            assert_eq!(status["losses"], json!([]));
            let warnings = status["warnings"].to_string();
            ensure!(
                warnings.contains("of 'jobs in /' have disappeared"),
                "{status}"
            );
        }
        wait_until(HANG, || Ok(!has_problem()?))
    })
}

#[test]
fn returned_messages_that_disappear_at_the_source_are_counted() -> Result<()> {
    migrate(|old, broker| {
        old.put("queues/%2F/jobs", json!({"durable": true}))?;
        publish_numbers(old.amqp, "jobs", 0..10, 10)?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        hold_undo(old, broker)?;
        // The undo copies the policy to the source.
        drop_messages(Addresses::of(broker), "jobs")?;
        wait_until(HANG, || Ok(old.get("policies/%2F/jobs").is_ok()))?;
        drop_messages(old, "jobs")?;
        let status = release_undo(broker)?.to_string();
        ensure!(
            status.contains("at least 10 messages of 'jobs in /'"),
            "{status}"
        );
        Ok(())
    })
}

/// Empties a queue with a policy. A purge is refused to a user who is locked out.
fn drop_messages(broker: Addresses, queue: &str) -> Result<()> {
    let policy = json!({"pattern": queue, "definition": {"max-length": 0}});
    broker.put(&format!("policies/%2F/{queue}"), policy)?;
    let counts =
        "queues/%2F?columns=name,messages_ready&disable_stats=true&enable_queue_totals=true";
    let empty = json!({"name": queue, "messages_ready": 0});
    wait_until(HANG, || {
        Ok(broker
            .get(counts)?
            .as_array()
            .is_some_and(|all| all.contains(&empty)))
    })
}

#[test]
fn queue_that_an_undo_declares_again_without_bindings_is_reported() -> Result<()> {
    migrate(|old, broker| {
        old.prepare(broker)?;
        step(broker, "switch")?;
        hold_undo(old, broker)?;
        release_undo(broker)?;
        let reason = refusal(broker, &json!({"step": "switch"}))?;
        ensure!(reason.contains("messages still return"), "{reason}");
        old.call("DELETE", "queues/%2F/changed", Value::Null)?;
        let status = wait_for(broker, |status| status["complete"] == true)?;
        ensure!(
            status["warnings"]
                .to_string()
                .contains("lacked the queue 'changed in /'"),
            "{status}"
        );
        check_numbers(&take_numbers(old.amqp, "changed")?, 1).map(drop)
    })
}

#[test]
fn undo_is_refused_while_objects_have_other_settings_at_the_source() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        let events = "exchanges/%2F/events";
        let jobs = "queues/%2F/jobs";
        old.put(events, json!({"type": "direct", "durable": true}))?;
        old.put(jobs, json!({"durable": true}))?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        new.call("DELETE", events, Value::Null)?;
        new.call("DELETE", jobs, Value::Null)?;
        new.put(events, json!({"type": "topic", "durable": true}))?;
        fill_queue(new.amqp, "jobs", CLASSIC, (0, 0))?;
        bind(new, "events", "jobs", "job.#")?;
        for (path, object) in [(events, "exchange events"), (jobs, "queue jobs")] {
            let reason = refusal(broker, &json!({"step": "undo"}))?;
            ensure!(reason.contains(object), "{reason}");
            Connection::open(new.amqp)?.close()?;
            old.call("DELETE", path, Value::Null)?;
        }
        step(broker, "undo")?;
        old.publish("events", "job.new", json!({}))?;
        check_numbers(&take_numbers(old.amqp, "jobs")?, 1).map(drop)
    })
}

#[test]
fn users_of_this_broker_lose_the_access_that_the_source_revokes() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        for user in ["revoked", "deleted", "kept"] {
            add_user(new, user, &[])?;
            add_user(old, user, &["%2F"])?;
        }
        add_user(new, "own", &["%2F"])?;
        old.prepare(broker)?;
        old.call("DELETE", "permissions/%2F/revoked", Value::Null)?;
        old.call("DELETE", "users/deleted", Value::Null)?;
        step(broker, "switch")?;
        for (user, has_access) in [
            ("revoked", false),
            ("deleted", false),
            ("kept", true),
            ("own", true),
        ] {
            assert_eq!(admits(new, user, "/"), has_access, "{user}");
        }
        Ok(())
    })
}

#[test]
fn users_of_this_broker_keep_their_own_permissions() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        for user in ["narrow", "revoked"] {
            add_user(new, user, &["%2F"])?;
            add_user(old, user, &[])?;
        }
        let path = "permissions/%2F/narrow";
        let before = new.get(path)?;
        let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
        old.put(path, all)?;
        old.prepare(broker)?;
        assert_eq!(new.get(path)?, before);
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        ensure!(
            warnings.contains("users 'narrow in /', 'revoked in /' keep their permissions"),
            "{warnings}"
        );

        new.call("DELETE", path, Value::Null)?;
        step(broker, "switch")?;
        assert_eq!(new.get(path)?["read"], ".*");
        Ok(())
    })
}

#[test]
fn second_switch_restores_no_replaced_password() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        let users = [("changed-here", new), ("changed-at-source", old)];
        for (user, _) in users {
            add_user(old, user, &["%2F"])?;
        }
        old.prepare(broker)?;
        step(broker, "switch")?;
        for (user, place) in users {
            let login = json!({"password": "rotated", "tags": "monitoring"});
            place.put(&format!("users/{user}"), login)?;
        }
        step(broker, "undo")?;
        step(broker, "switch")?;
        for (user, _) in users {
            ensure!(!admits(new, user, "/"), "{user}");
            Connection::open_as(new.amqp, user, "rotated", "/")?.close()?;
            let path = format!("users/{user}");
            assert_eq!(new.get(&path)?["tags"], old.get(&path)?["tags"], "{user}");
        }
        Ok(())
    })
}

#[test]
fn user_that_the_source_deletes_keeps_only_its_other_virtual_hosts() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        add_user(old, "app", &["%2F"])?;
        let login = json!({"password": "secret", "tags": "administrator"});
        old.put("users/app", login)?;
        old.prepare(broker)?;
        new.put("vhosts/other", json!({}))?;
        let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
        new.put("permissions/other/app", all)?;
        old.call("DELETE", "users/app", Value::Null)?;
        step(broker, "prepare")?;
        ensure!(admits(new, "app", "other") && new.get("permissions/%2F/app").is_err());
        assert_eq!(new.get("users/app")?["tags"], json!([]));
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        ensure!(
            warnings.contains("no longer has the copied users 'app'"),
            "{warnings}"
        );

        new.call("DELETE", "permissions/other/app", Value::Null)?;
        step(broker, "prepare")?;
        ensure!(new.get("users/app").is_err());
        Ok(())
    })
}

#[test]
fn new_user_with_the_name_of_a_deleted_copy_belongs_to_this_broker() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        let login = json!({"password": "former", "tags": "administrator"});
        old.put("users/ops", login)?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        new.call("DELETE", "users/ops", Value::Null)?;
        add_user(new, "ops", &[])?;
        step(broker, "undo")?;
        step(broker, "switch")?;
        assert_eq!(new.get("users/ops")?["tags"], json!([]));
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        ensure!(warnings.contains("its own user 'ops'"), "{warnings}");

        step(broker, "undo")?;
        broker.put(MIGRATION, &json!({"step": "finish"}))?;
        new.get("users/ops").map(drop)
    })
}

#[test]
fn undo_names_the_policies_that_the_source_loses() -> Result<()> {
    migrate(|old, broker| {
        let policy = |name, length| json!({"pattern": name, "definition": {"max-length": length}});
        old.put("policies/%2F/kept", policy("kept", 1))?;
        old.put("policies/%2F/raised", policy("raised", 1))?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        old.put("policies/%2F/raised", policy("raised", 77))?;
        old.put("policies/%2F/added", policy("added", 1))?;
        step(broker, "undo")?;
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        for expected in [
            "replaced the source's policy 'raised'",
            ":77}",
            "deleted the source's policy 'added'",
        ] {
            ensure!(warnings.contains(expected), "{warnings}");
        }
        ensure!(!warnings.contains("'kept'"), "{warnings}");
        Ok(())
    })
}

#[test]
fn undo_admits_the_other_users_after_one_was_deleted() -> Result<()> {
    migrate(|old, broker| {
        add_user(old, "former", &["%2F"])?;
        add_user(old, "shop", &["%2F"])?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        old.call("DELETE", "users/former", Value::Null)?;
        step(broker, "undo")?;
        ensure!(admits(old, "shop", "/"));
        Ok(())
    })
}

#[test]
fn locked_user_can_use_a_virtual_host_that_it_gets_later() -> Result<()> {
    migrate(|old, broker| {
        for user in ["early", "late"] {
            add_user(old, user, &["%2F"])?;
        }
        old.prepare(broker)?;
        step(broker, "switch")?;
        let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
        old.put("vhosts/other", json!({}))?;
        old.put("permissions/other/early", all.clone())?;
        wait_until(HANG, || Ok(admits(old, "early", "other")))?;
        ensure!(!admits(old, "early", "/"));
        step(broker, "finish")?;
        old.put("permissions/other/late", all)?;
        ensure!(admits(old, "late", "other") && !admits(old, "late", "/"));
        Ok(())
    })
}

#[test]
fn stream_that_the_source_has_deleted_returns_with_its_history() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(old.amqp, "events", STREAM, (20, 10))?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        publish_numbers(broker.address, "events", 20..30, 10)?;
        old.call("DELETE", "queues/%2F/events", Value::Null)?;
        step(broker, "undo")?;
        step(broker, "switch")?;
        check_stream(broker, "events", 30)
    })
}

#[test]
fn virtual_hosts_that_are_new_after_the_switch_are_reported() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        add_user(old, "app", &["%2F"])?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        add_vhost_with_job(old, "later")?;
        wait_for(broker, |status| {
            status["problem"]
                .to_string()
                .contains("'later' is new at the source")
        })?;
        refusal(broker, &json!({"step": "finish"}))?;

        new.put("vhosts/own", json!({}))?;
        add_user(new, "app", &["own"])?;
        step(broker, "undo")?;
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        ensure!(warnings.contains("'own', which stays"), "{warnings}");
        broker.put(MIGRATION, &json!({"step": "finish"}))?;
        ensure!(admits(new, "app", "own") && !admits(new, "app", "/"));
        Ok(())
    })
}

#[test]
fn stream_that_the_source_has_declared_again_returns_with_its_history() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(old.amqp, "events", STREAM, (20, 10))?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        publish_numbers(broker.address, "events", 20..30, 10)?;
        old.call("DELETE", "queues/%2F/events", Value::Null)?;
        let (kind, argument, value) = STREAM;
        old.put(
            "queues/%2F/events",
            json!({"durable": true, "arguments": {"x-queue-type": kind, argument: value}}),
        )?;
        step(broker, "undo")?;
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        ensure!(warnings.contains("its whole history"), "{warnings}");
        step(broker, "switch")?;
        check_stream(broker, "events", 30)
    })
}

/// Gives the source a virtual host with a message in the queue `jobs`, and a user of the same name.
fn add_vhost_with_job(old: Addresses, name: &str) -> Result<()> {
    old.put(&format!("vhosts/{name}"), json!({}))?;
    add_user(old, name, &[name])?;
    let mut client = Connection::open_as(old.amqp, name, "secret", name)?;
    client.declare_queue("jobs", true, false)?;
    client.confirm_select()?;
    client.publish_all([(to_queue("jobs"), true, b"0".to_vec())])?;
    client.wait_for_confirms_after(0, 1)?;
    client.close()
}

#[test]
fn stream_that_the_source_deletes_before_any_client_has_moved_returns() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(old.amqp, "events", STREAM, (20, 10))?;
        add_vhost_with_job(old, "held")?;
        old.prepare(broker)?;
        let rate_limit = "/api/vhost-limits/held/max-published-bytes-per-second";
        broker.put(rate_limit, &json!({"value": 0}))?;
        broker.put(
            MIGRATION,
            &json!({"step": "switch", "max_pause_seconds": 3_600}),
        )?;
        wait_for(broker, |status| {
            status["queues"].to_string().contains("failed")
        })?;
        old.call("DELETE", "queues/%2F/events", Value::Null)?;
        step(broker, "undo")?;
        broker.put(rate_limit, &json!({"value": -1}))?;
        step(broker, "switch")?;
        check_stream(broker, "events", 20)
    })
}

#[test]
fn virtual_host_that_the_source_deletes_stops_no_other() -> Result<()> {
    migrate(|old, broker| {
        // This name sorts before `/`.
        old.put("vhosts/-junk", json!({}))?;
        fill_queue(old.amqp, "jobs", CLASSIC, (20, 10))?;
        old.prepare(broker)?;
        hold_switch(broker)?;
        old.call("DELETE", "vhosts/-junk", Value::Null)?;
        release_switch(broker)?;
        step(broker, "switch")?;
        step(broker, "finish")?;
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        ensure!(
            warnings.contains("has deleted virtual host '-junk'"),
            "{warnings}"
        );
        ensure!(Connection::with_channel(old.amqp).is_err());
        check_backlog(broker, "jobs", 20, "")
    })
}

#[test]
fn undo_needs_each_virtual_host_on_both_brokers_or_on_none() -> Result<()> {
    migrate(|old, broker| {
        add_vhost_with_job(old, "junk")?;
        add_vhost_with_job(old, "shop")?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        old.call("DELETE", "vhosts/junk", Value::Null)?;
        old.call("DELETE", "vhosts/shop", Value::Null)?;
        Addresses::of(broker).call("DELETE", "vhosts/junk", Value::Null)?;
        let reason = refusal(broker, &json!({"step": "undo"}))?;
        ensure!(
            reason.contains("has deleted virtual host 'shop'"),
            "{reason}"
        );

        old.put("vhosts/shop", json!({}))?;
        step(broker, "undo")?;
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        ensure!(
            warnings.contains("users 'shop in shop' have no permissions"),
            "{warnings}"
        );
        add_user(old, "shop", &["shop"])?;
        let mut client = Connection::open_as(old.amqp, "shop", "secret", "shop")?;
        ensure!(client.declare_queue("jobs", true, true)?.0 == 1);
        broker.put(MIGRATION, &json!({"step": "finish"}))
    })
}

#[test]
fn stream_that_the_source_deletes_during_an_undo_returns_again() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(old.amqp, "events", STREAM, (20, 10))?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        publish_numbers(broker.address, "events", 20..30, 10)?;
        hold_undo(old, broker)?;
        old.call("DELETE", "queues/%2F/events", Value::Null)?;
        old.call("DELETE", "queues/%2F/changed", Value::Null)?;
        step(broker, "undo")?;
        let losses = &broker.api(MIGRATION)?["losses"];
        ensure!(*losses == json!([]), "{losses}");
        step(broker, "switch")?;
        check_stream(broker, "events", 30)
    })
}

#[test]
fn undo_leaves_a_virtual_host_unchanged_that_this_broker_has_deleted() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(old.amqp, "jobs", CLASSIC, (0, 0))?;
        bind(old, "amq.direct", "jobs", "key")?;
        old.put(
            "policies/%2F/limit",
            json!({"pattern": "^jobs$", "definition": {"max-length": 5}}),
        )?;
        old.prepare(broker)?;
        step(broker, "switch")?;
        Addresses::of(broker).call("DELETE", "vhosts/%2F", Value::Null)?;
        step(broker, "undo")?;
        old.get("policies/%2F/limit")?;
        old.get("bindings/%2F/e/amq.direct/q/jobs/key")?;
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        ensure!(warnings.contains("this broker has deleted"), "{warnings}");
        Ok(())
    })
}

#[test]
fn undo_gives_the_remaining_backlog_of_the_source_no_new_limit() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(old.amqp, "jobs", CLASSIC, (20, 10))?;
        old.prepare(broker)?;
        hold_switch(broker)?;
        let new = Addresses::of(broker);
        let definition = json!({"max-length": 5, "overflow": "reject-publish"});
        new.put(
            "policies/%2F/limit",
            json!({"pattern": "^jobs$", "definition": definition}),
        )?;
        let reason = refusal(broker, &json!({"step": "undo"}))?;
        ensure!(reason.contains("the policy 'limit' differs"), "{reason}");
        new.call("DELETE", "policies/%2F/limit", Value::Null)?;
        step(broker, "undo")?;
        check_numbers(&take_numbers(old.amqp, "jobs")?, 20).map(drop)
    })
}
