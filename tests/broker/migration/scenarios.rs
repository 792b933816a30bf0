//! Migrations that work alike from Warren and from RabbitMQ.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_amqp::{Table, ToClient, ToServer, basic, queue};
use warren_testkit::services::Switch;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, to_queue, wait_until};

use super::steps::{
    Addresses, CLASSIC, KINDS, MIGRATION, STREAM, check_backlog, check_numbers, check_stream,
    fill_queue, go_back, hold_cutover, hold_transfer, move_without_admitting, prepare_blocked,
    publish_numbers, refusal, release_cutover, start, step, take_numbers, unblock, wait_for,
    wait_until_blocked,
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
fn preparation_follows_the_source_and_adds_only_a_user_there() -> Result<()> {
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
        let mut after = old.get("definitions")?;
        let users = after["users"].as_array_mut().context("a list")?;
        users.retain(|it| !it["name"].to_string().contains("warren-migration-"));
        assert_eq!(after, before);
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
        let reason = refusal(broker, &old.request("prepare"))?;
        ensure!(
            reason.contains("the migration would replace it"),
            "{reason}"
        );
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
        let reason = refusal(broker, &wrong.request("cutover"))?;
        ensure!(reason.contains("AMQP URI"), "{reason}");
        ensure!(
            !old.get("permissions")?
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
        let mut staying = Connection::open_as(old.amqp, "shared", "secret", "/")?;
        let mut leaving = Connection::open_as(old.amqp, "shared", "secret", "shop")?;
        let mut source = old.as_source();
        source["vhosts"] = json!(["shop"]);
        broker.put(MIGRATION, &json!({"step": "prepare", "source": source}))?;
        Connection::open(new.amqp)?.close()?;

        step(broker, "cutover")?;
        assert_eq!(leaving.closed_with()?.0, 320);
        staying.declare_queue("jobs", true, false)?;
        ensure!(admits(old, "shared", "/") && new.get("users/stays").is_err());
        for user in ["moves", "shared"] {
            ensure!(
                admits(new, user, "shop") && !admits(old, user, "shop"),
                "{user}"
            );
        }

        step(broker, "finish")?;
        ensure!(admits(old, "shared", "/") && !admits(old, "shared", "shop"));
        ensure!(
            !old.get("definitions")?
                .to_string()
                .contains("warren-migration")
        );
        Ok(())
    })
}

#[test]
fn abort_restores_the_source_exactly() -> Result<()> {
    migrate(|old, broker| {
        old.put("vhosts/stays", json!({}))?;
        add_user(old, "limited", &["%2F"])?;
        add_user(old, "shared", &["%2F", "stays"])?;
        old.put("user-limits/limited/max-connections", json!({"value": 7}))?;
        fill_queue(old.amqp, "jobs", CLASSIC, (10, 10))?;
        prepare_blocked(old, broker)?;
        let mut request = old.request("prepare");
        request["source"]["vhosts"] = json!(["/", "held"]);
        broker.put(MIGRATION, &request)?;
        let settings = || {
            anyhow::Ok([
                old.get("user-limits/limited")?,
                old.get("permissions/%2F/shared")?,
            ])
        };
        let before = settings()?;
        start(broker, "cutover")?;
        wait_until_blocked(broker)?;
        ensure!(!admits(old, "limited", "/") && !admits(old, "shared", "/"));

        step(broker, "abort")?;
        for user in ["limited", "shared"] {
            ensure!(
                admits(old, user, "/") && !admits(Addresses::of(broker), user, "/"),
                "{user}"
            );
        }
        assert_eq!(settings()?, before);
        wait_until(HANG, || {
            Ok(!old
                .get("definitions")?
                .to_string()
                .contains("warren-migration"))
        })?;
        broker.put(MIGRATION, &json!({"step": "finish"}))?;
        assert_eq!(broker.api("/api/queues")?, json!([]));
        check_numbers(&take_numbers(old.amqp, "jobs")?, 10).map(drop)
    })
}

#[test]
fn risk_blocks_every_step_until_it_is_accepted_by_name() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(old.amqp, "events", STREAM, (1, 10))?;
        let mut request =
            json!({"step": "prepare", "source": old.as_source(), "accept": ["message-ttl"]});
        let reason = refusal(broker, &request)?;
        ensure!(
            reason.contains("'stream-offsets' is not accepted"),
            "{reason}"
        );
        ensure!(Addresses::of(broker).get("warren/migration")?.is_null());
        ensure!(!old.get("users")?.to_string().contains("warren-migration"));
        request["accept"] = json!(["stream-offsets"]);
        broker.put(MIGRATION, &request)?;

        fill_queue(old.amqp, "later", ("classic", "x-max-length", 5), (0, 0))?;
        let reason = refusal(broker, &json!({"step": "cutover"}))?;
        ensure!(
            reason.contains("'length-limits' is not accepted"),
            "{reason}"
        );
        Connection::open(old.amqp)?.close()?;
        let accept = ["stream-offsets", "length-limits"];
        broker.put(MIGRATION, &json!({"step": "cutover", "accept": accept}))
    })
}

#[test]
fn way_back_covers_a_half_moved_backlog_and_new_definitions() -> Result<()> {
    migrate(|old, broker| {
        let new = Addresses::of(broker);
        add_user(old, "app", &["%2F"])?;
        fill_queue(old.amqp, "jobs", CLASSIC, (1_000, 1_000))?;
        old.prepare(broker)?;
        // At this rate, the transfer takes more than a minute.
        let rate = "/api/vhost-limits/%2F/max-published-bytes-per-second";
        broker.put(rate, &json!({"value": 10_000}))?;
        broker.put(
            MIGRATION,
            &json!({"step": "cutover", "max_pause_seconds": 0}),
        )?;
        wait_for(broker, |status| status["phase"] == "draining")?;
        let reason = refusal(broker, &json!({"step": "abort"}))?;
        ensure!(reason.contains("too late"), "{reason}");
        fill_queue(new.amqp, "mails", CLASSIC, (5, 10))?;
        bind(new, "amq.topic", "mails", "mail.#")?;
        let moved = new.get("queues/%2F/jobs")?["messages"].as_u64();
        ensure!(moved.is_some_and(|it| 0 < it && it < 1_000), "{moved:?}");

        go_back(old, broker)?;
        ensure!(admits(old, "app", "/"));
        old.get("bindings/%2F/e/amq.topic/q/mails/mail.%2523")?;
        check_numbers(&take_numbers(old.amqp, "mails")?, 5)?;
        // Returned messages go behind those that never left.
        let mut jobs = take_numbers(old.amqp, "jobs")?;
        jobs.sort_unstable();
        check_numbers(&jobs, 1_000).map(drop)
    })
}

#[test]
fn backlog_survives_cuts_and_kills_in_a_cutover_its_abort_and_the_next_cutover() -> Result<()> {
    const PART: u64 = 3_000;
    with_each_source(|old| {
        let directory = DataDirectory::new()?;
        let mut broker = Broker::start(&directory)?;
        for (number, kind) in KINDS.into_iter().enumerate() {
            fill_queue(old.amqp, &number.to_string(), kind, (PART, 100))?;
        }
        let link = Switch::new(old.amqp)?;
        let source = Addresses {
            amqp: link.address,
            ..old
        };
        prepare_blocked(source, &broker)?;
        let mut warnings = String::new();
        for (name, is_blocked) in [("cutover", true), ("abort", false), ("cutover", false)] {
            let before = link.forwarded_bytes();
            start(&broker, name)?;
            wait_until(HANG, || Ok(link.forwarded_bytes() > before + PART * 100))?;
            link.cut();
            wait_until(HANG, || Ok(link.forwarded_bytes() > before + PART * 300))?;
            broker.kill()?;
            broker = Broker::start(&directory)?;
            let status = if is_blocked {
                wait_until_blocked(&broker)?
            } else {
                wait_for(&broker, |status| status["complete"] == true)?
            };
            ensure!(!status.to_string().contains("disappeared"), "{status}");
            warnings += &status["warnings"].to_string();
            if name == "abort" {
                for number in 0..KINDS.len() {
                    publish_numbers(old.amqp, &number.to_string(), PART..2 * PART, 100)?;
                }
                unblock(&broker)?;
                source.prepare(&broker)?;
            }
        }
        step(&broker, "finish")?;
        for (number, kind) in KINDS.into_iter().enumerate() {
            let queue = number.to_string();
            if kind == STREAM {
                check_stream(&broker, &queue, 2 * PART)?;
            } else {
                check_backlog(&broker, &queue, 2 * PART, &warnings)?;
            }
        }
        Ok(())
    })
}

#[test]
fn abort_returns_dead_letters_that_a_copied_stream_has_received() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(old.amqp, "events", STREAM, (20, 10))?;
        let arguments =
            json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "events"});
        old.put(
            "queues/%2F/jobs",
            json!({"durable": true, "arguments": arguments}),
        )?;
        publish_numbers(old.amqp, "jobs", 20..25, 10)?;
        prepare_blocked(old, broker)?;
        // Only the copy gets a TTL, after its last sync and before the first message.
        hold_transfer(broker)?;
        start(broker, "cutover")?;
        wait_for(broker, |status| status["phase"] == "moving")?;
        let policy = json!({"pattern": "jobs", "definition": {"message-ttl": 1}});
        broker.put("/api/policies/%2F/expire", &policy)?;
        release_cutover(broker)?;
        wait_until(HANG, || {
            Ok(broker.api("/api/queues/%2F/events")?["messages"] == 25)
        })?;
        step(broker, "abort")?;
        unblock(broker)?;
        old.prepare(broker)?;
        step(broker, "cutover")?;
        check_stream(broker, "events", 25)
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
        step(&broker, "cutover")?;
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
        step(broker, "cutover")?;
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
        step(broker, "cutover")?;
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
fn returned_message_has_its_routing_key_and_an_address_for_a_retry() -> Result<()> {
    migrate(|old, broker| {
        for queue in ["jobs", "audit"] {
            fill_queue(old.amqp, queue, CLASSIC, (0, 0))?;
            bind(old, "amq.topic", queue, "#")?;
        }
        let keys = ["import", "audit", "jobs"];
        for key in keys {
            old.publish("amq.topic", key, json!({"user_id": "guest"}))?;
        }
        move_without_admitting(old, broker)?;
        step(broker, "abort")?;
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        assert_eq!(fetch(old, "audit")?.as_array().map(Vec::len), Some(3));
        let messages = fetch(old, "jobs")?;
        assert_eq!(messages[0]["properties"]["user_id"], "guest");
        for (index, key) in keys.into_iter().enumerate() {
            assert_eq!(messages[index]["routing_key"], key);
            let exchange = messages[index]["exchange"].as_str().context("a name")?;
            assert_eq!(warnings.contains("warren-return."), exchange != "amq.topic");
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
        old.publish("amq.topic", "jobs", json!({}))?;
        move_without_admitting(old, broker)?;
        step(broker, "abort")?;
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
        client.close()
    })
}

#[test]
fn refused_message_is_quarantined_without_reaching_its_delivery_limit() -> Result<()> {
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
        move_without_admitting(old, &broker)?;
        step(&broker, "abort")?;
        let (returned, _) =
            Connection::with_channel(old.amqp)?.declare_queue("jobs", true, true)?;
        assert_eq!(returned, 102);

        unblock(&broker)?;
        broker.put(MIGRATION, &old.request("cutover"))?;
        wait_for(&broker, |status| status["phase"] == "drained")?;
        let reason = refusal(&broker, &json!({"step": "finish"}))?;
        ensure!(
            reason.contains("warren-quarantine.") && reason.contains("60000 bytes"),
            "{reason}"
        );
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
        broker.put(MIGRATION, &json!({"step": "cutover"}))?;
        wait_for(&broker, |status| status["phase"] == "drained")?;
        check_numbers(&take_numbers(broker.address, "jobs")?, 10)?;
        let reason = refusal(&broker, &json!({"step": "finish"}))?;
        ensure!(
            reason.contains("warren-quarantine.") && reason.contains("more than 4096"),
            "{reason}"
        );
        Ok(())
    })
}

#[test]
fn empty_quarantine_queue_is_a_loss_only_if_it_had_a_message() -> Result<()> {
    with_each_source(|old| {
        let directory = DataDirectory::new()?;
        let broker = Broker::start_with_config(&directory, "max_message_bytes = 1000")?;
        fill_queue(old.amqp, "jobs", CLASSIC, (1, 2_000))?;
        old.prepare(&broker)?;
        broker.put(MIGRATION, &json!({"step": "cutover"}))?;
        let is_quarantined = |status: &Value| status["queues"][1]["state"] == "quarantined";
        let status = wait_for(&broker, is_quarantined)?;
        let filled = status["queues"][1]["name"].as_str().context("no name")?;

        // A mover leaves such a queue if its link fails between the declaration and the publish.
        let unused = filled.replace("jobs", "mails");
        old.put(&format!("queues/%2F/{unused}"), json!({"durable": true}))?;
        let status = wait_for(&broker, |status| {
            status.to_string().contains("mails' in '/' was empty")
        })?;
        ensure!(status["losses"] == json!([]), "{status}");

        let policy =
            json!({"pattern": "jobs", "apply-to": "queues", "definition": {"message-ttl": 0}});
        old.put("operator-policies/%2F/expire", policy)?;
        wait_for(&broker, |status| {
            status["losses"]
                .to_string()
                .contains("jobs' in '/' was empty")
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
        let source = Addresses {
            amqp: link.address,
            ..old
        };
        prepare_blocked(source, broker)?;
        let start_and_cut = |name| {
            let before = link.forwarded_bytes();
            start(broker, name)?;
            wait_until(HANG, || Ok(link.forwarded_bytes() > before + 1_000_000))?;
            link.cut();
            anyhow::Ok(())
        };
        start_and_cut("cutover")?;
        wait_until_blocked(broker)?;
        start_and_cut("abort")?;
        wait_for(broker, |status| status["complete"] == true)?;
        check_numbers(&take_numbers(old.amqp, "jobs")?, 2_900).map(drop)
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
        hold_cutover(broker)?;
        link.lead_to(&[]);
        wait_for(broker, |status| status["problem"].is_string())?;
        drop_messages(old, "jobs")?;
        drop_messages(old, "retries")?;
        link.lead_to(&[old.amqp]);
        release_cutover(broker)?;
        let status = wait_for(broker, |status| status["complete"] == true)?;
        // A queue with a time to live has another explanation.
        for (list, queue) in [("losses", "jobs"), ("warnings", "retries")] {
            let expected = format!("of '{queue}' in '/' disappeared");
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
        step(broker, "finish")?;
        let status = broker.api(MIGRATION)?;
        assert_eq!(status["losses"], json!([]));
        let warnings = status["warnings"].to_string();
        ensure!(
            warnings.contains("of 'jobs' in '/' disappeared"),
            "{status}"
        );
        wait_until(HANG, || Ok(!has_problem()?))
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
fn messages_wait_until_the_source_has_their_queue_again() -> Result<()> {
    migrate(|old, broker| {
        fill_queue(old.amqp, "jobs", CLASSIC, (10, 10))?;
        move_without_admitting(old, broker)?;
        old.call("DELETE", "queues/%2F/jobs", Value::Null)?;
        broker.put(MIGRATION, &json!({"step": "abort", "max_pause_seconds": 0}))?;
        let status = wait_for(broker, |status| status["serving"] == "source")?;
        ensure!(status["complete"] == false, "{status}");
        wait_for(broker, |status| {
            status["queues"]
                .to_string()
                .contains("Declare it there again")
        })?;
        fill_queue(old.amqp, "jobs", CLASSIC, (0, 0))?;
        wait_for(broker, |status| status["complete"] == true)?;
        check_numbers(&take_numbers(old.amqp, "jobs")?, 10).map(drop)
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
        step(broker, "cutover")?;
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
            warnings.contains("users 'narrow' in '/', 'revoked' in '/' keep their permissions"),
            "{warnings}"
        );

        new.call("DELETE", path, Value::Null)?;
        step(broker, "cutover")?;
        assert_eq!(new.get(path)?["read"], ".*");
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
        // After an abort, no pass copies the user again before it is replaced.
        step(broker, "abort")?;
        new.call("DELETE", "users/ops", Value::Null)?;
        add_user(new, "ops", &[])?;
        old.prepare(broker)?;
        assert_eq!(new.get("users/ops")?["tags"], json!([]));
        let warnings = broker.api(MIGRATION)?["warnings"].to_string();
        ensure!(warnings.contains("its own user 'ops'"), "{warnings}");

        step(broker, "abort")?;
        broker.put(MIGRATION, &json!({"step": "finish"}))?;
        new.get("users/ops").map(drop)
    })
}

#[test]
fn abort_admits_the_other_users_after_one_was_deleted() -> Result<()> {
    migrate(|old, broker| {
        add_user(old, "former", &["%2F"])?;
        add_user(old, "shop", &["%2F"])?;
        move_without_admitting(old, broker)?;
        old.call("DELETE", "users/former", Value::Null)?;
        step(broker, "abort")?;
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
        step(broker, "cutover")?;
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
fn virtual_hosts_that_are_new_after_the_cutover_are_reported() -> Result<()> {
    migrate(|old, broker| {
        old.prepare(broker)?;
        step(broker, "cutover")?;
        add_vhost_with_job(old, "later")?;
        wait_for(broker, |status| {
            status["problem"]
                .to_string()
                .contains("'later' is new at the source")
        })?;
        refusal(broker, &json!({"step": "finish"})).map(drop)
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
fn virtual_host_that_the_source_deletes_stops_no_other() -> Result<()> {
    migrate(|old, broker| {
        // This name sorts before `/`.
        old.put("vhosts/-junk", json!({}))?;
        fill_queue(old.amqp, "jobs", CLASSIC, (20, 10))?;
        old.prepare(broker)?;
        hold_cutover(broker)?;
        old.call("DELETE", "vhosts/-junk", Value::Null)?;
        release_cutover(broker)?;
        step(broker, "cutover")?;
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
