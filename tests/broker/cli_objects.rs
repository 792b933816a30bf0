//! The commands `create` and `delete`, and their errors for misspelt names.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, wait_until};

/// Runs a command for the broker in `directory`, and checks its exit code and a part of its output.
fn expect(directory: &DataDirectory, line: &str, code: i32, part: &str) -> Result<()> {
    let words: Vec<_> = line.split(' ').collect();
    let output = Broker::command(&words)?
        .arg("--data-dir")
        .arg(directory.path())
        .current_dir(directory.path())
        .output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        output.status.code() == Some(code) && text.contains(part),
        "{line}: {}: {text}",
        output.status
    );
    Ok(())
}

#[test]
fn objects_are_created_listed_and_deleted() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    std::fs::write(directory.path().join("password"), "secret\n")?;
    for (line, code, part) in [
        ("create vhost shop", 0, "created"),
        ("create user app -p shop", 2, "standard input is empty"),
        (
            "create user app -p shop --new-password-file password",
            0,
            "created",
        ),
        ("create user app", 4, "already exists"),
        (
            "create queue orders -p shop --argument x-max-lenght=5",
            1,
            "x-max-lenght",
        ),
        ("create queue orders -p shop --type quorum", 0, "created"),
        (
            "create queue orders -p shop --type quorum",
            0,
            "already exists",
        ),
        (
            "create queue orders -p shop --type stream",
            4,
            "inequivalent",
        ),
        ("create exchange events -p shop --type topic", 0, "created"),
        (
            "create binding events orders -p shop --routing-key a/#",
            0,
            "bound",
        ),
        (
            "delete binding events orders -p shop --routing-key a/#",
            2,
            "--yes",
        ),
        ("bindings", 0, "a/#"),
        (
            "describe exchange events -p shop",
            0,
            "queue  orders       a/#",
        ),
        (
            "publish -e events b --body x -p shop",
            3,
            "routed it to no queue",
        ),
        (
            "create policy cap -p shop --pattern ^ord --set max-length=5",
            0,
            "created",
        ),
        (
            "create policy cap -p shop --pattern ^ord --set max-length=5",
            0,
            "already exists",
        ),
        (
            "create policy cap -p shop --pattern ^ord --set max-length=6",
            4,
            "--replace",
        ),
        (
            "create policy cap -p shop --pattern ^ord --set max-length=7 --replace",
            0,
            "replaced",
        ),
        (
            "create policy bad -p shop --pattern ^ord --set max-lenght=5",
            1,
            "max-lenght",
        ),
        ("policies", 0, "max-length=7"),
        ("describe queue orders -p shop", 0, "max-length=7"),
        ("delete policy cap -p shop", 2, "--yes"),
        ("exchanges -p shop", 0, "events"),
        ("users", 0, "app"),
        ("vhosts", 0, "shop"),
        ("publish orders hello -p shop", 2, "--body"),
        ("publish orders --body hello -p shop", 0, ""),
        (
            "delete queue orders -p shop",
            2,
            "in virtual host 'shop' has 1 message",
        ),
    ] {
        expect(&directory, line, code, part)?;
    }
    let mut app = Connection::open_as(broker.address, "app", "secret", "shop")?;
    ensure!(app.get("orders")?.context("a message")?.body == b"hello");
    for line in [
        "delete binding events orders -p shop --routing-key a/# --yes",
        "delete policy cap -p shop --yes",
        "delete exchange events -p shop --yes",
        "delete queue orders -p shop --yes",
        "delete user app --yes",
        "delete vhost shop --yes",
    ] {
        expect(&directory, line, 0, "deleted")?;
        expect(&directory, line, 3, "cannot delete")?;
    }
    Ok(())
}

#[test]
fn error_for_a_misspelt_name_has_the_right_one() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    broker.put("/api/vhosts/shop", &json!({}))?;
    broker.put("/api/queues/%2F/orders", &json!({"durable": true}))?;
    for (line, name) in [
        ("peek ordres", "orders"),
        ("publish ordres --body x", "orders"),
        ("purge ordres --yes", "orders"),
        ("replay ordres", "orders"),
        ("describe queue ordres", "orders"),
        ("consume ordres", "orders"),
        ("tail ordres", "orders"),
        ("dead-letters ordres", "orders"),
        ("discard ordres --search x", "orders"),
        ("publish --exchange amq.topci --body x", "amq.topic"),
        (
            "create policy new --pattern x --set max-length=1 -p shpo",
            "shop",
        ),
        ("move ordres other", "orders"),
        ("move orders ordres", "orders"),
        ("create binding amq.topci orders", "amq.topic"),
        ("create queue new -p shpo", "shop"),
        ("queues -p shpo", "shop"),
        ("delete user geust", "guest"),
    ] {
        expect(&directory, line, 3, &format!("did you mean '{name}'?"))?;
    }
    Ok(())
}

#[test]
fn move_fails_for_a_paused_source_or_a_destination_that_keeps_nothing() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    for line in [
        "create queue orders",
        "create queue void --argument x-message-ttl=0",
        "publish orders --body x",
    ] {
        expect(&directory, line, 0, "")?;
    }
    expect(&directory, "move orders void --all", 1, "TTL is 0")?;
    broker.put("/api/queues/%2F/orders/pause", &json!({}))?;
    expect(&directory, "move orders other --all", 1, "is paused")?;
    expect(&directory, "move orders --type quorum", 1, "is paused")?;
    ensure!(broker.api("/api/queues/%2F/orders")?["messages"] == 1);
    Ok(())
}

#[test]
fn move_works_in_a_full_virtual_host() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    for line in [
        "create queue old",
        "create queue new",
        &format!("publish old --body {}", "x".repeat(5_000)),
    ] {
        expect(&directory, line, 0, "")?;
    }
    broker.put(
        "/api/vhost-limits/%2F/max-stored-bytes",
        &json!({"value": 4_000}),
    )?;
    wait_until(HANG, || {
        Ok(broker.api("/api/vhosts/%2F")?["publishers_blocked"] == true)
    })?;
    expect(&directory, "move old new --all", 0, "")?;
    ensure!(broker.api("/api/queues/%2F/new")?["messages"] == 1);
    Ok(())
}

#[test]
fn import_refuses_a_file_without_definitions() -> Result<()> {
    let directory = DataDirectory::new()?;
    let _broker = Broker::start(&directory)?;
    std::fs::write(directory.path().join("other.json"), r#"{"hello": 1}"#)?;
    expect(
        &directory,
        "definitions import other.json",
        2,
        "has no list",
    )
}

#[test]
fn queue_with_attempts_retries_and_then_dead_letters() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let create = "create queue a.b --attempts 3 --backoff 10ms..50ms";
    expect(&directory, create, 0, "created queue 'a.b.dead-letters'")?;
    expect(
        &directory,
        create,
        0,
        "policy 'a.b' in virtual host '/' already exists",
    )?;
    let definition = json!({
        "dead-letter-exchange": "", "dead-letter-routing-key": "a.b.dead-letters", "dead-letter-strategy": "at-least-once",
        "overflow": "reject-publish", "delivery-limit": 2, "delayed-retry-type": "failed",
        "delayed-retry-backoff": "exponential", "delayed-retry-min": 10, "delayed-retry-max": 50,
    });
    let queue = broker.api("/api/queues/%2F/a.b")?;
    assert_eq!(queue["effective_policy_definition"], definition);

    expect(&directory, "publish a.b --body x", 0, "")?;
    let mut client = Connection::with_channel(broker.address)?;
    client.consume("a.b", false, 1)?;
    for delivery_tag in 1..=3 {
        client.receive_message()?;
        client.requeue(delivery_tag, false)?;
    }
    wait_until(HANG, || {
        Ok(broker.api("/api/queues/%2F/a.b.dead-letters")?["messages"] == 1)
    })?;

    // A back-off that no test can outlast, to see the message wait.
    let slow = "create queue a.b --attempts 3 --backoff 1h..2h";
    expect(&directory, slow, 0, "updated policy")?;
    expect(&directory, "publish a.b --body y", 0, "")?;
    client.receive_message()?;
    client.requeue(4, false)?;
    wait_until(HANG, || {
        Ok(broker.api("/api/queues/%2F/a.b")?["messages_delayed"] == 1)
    })
}

#[test]
fn attempts_are_added_to_an_existing_queue_only_if_they_take_effect() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    for setup in [
        "create queue plain --type classic",
        "create queue limited --type quorum --argument x-delivery-limit=1",
        "create queue old --type quorum --argument x-max-length=9",
        "create policy old --pattern ^old$ --set message-ttl=60000",
        "create policy shared --pattern ^s --set max-length=5",
        "create policy routed --pattern ^routed$ --set dead-letter-exchange=amq.fanout",
        "create policy top --pattern ^t --priority 2000000 --set max-length=5",
    ] {
        expect(&directory, setup, 0, "created")?;
    }
    for (flags, code, part) in [
        ("plain --attempts 3", 4, "warren move plain --type quorum"),
        (
            "limited --attempts 3",
            4,
            "has the argument x-delivery-limit",
        ),
        ("shared --attempts 3", 4, "applies to other objects"),
        ("routed --attempts 3", 4, "sends dead letters elsewhere"),
        ("tasks --attempts 3", 4, "policy 'top' applies to"),
        ("sales --attempts 3", 4, "warren create policy sales"),
        ("new --attempts 3 --type stream", 2, "needs a quorum queue"),
        (
            "new --attempts 3 --argument x-overflow=drop-head",
            2,
            "remove the argument",
        ),
        (
            "new --attempts 3 --backoff 5m..1s",
            2,
            "must not exceed MAX",
        ),
        ("new --attempts 3 --backoff 5m", 2, "such as 1s..5m"),
        ("new --backoff 1s..5m", 2, "--attempts"),
        (
            "new --attempts 3 -p shpo",
            3,
            "virtual host 'shpo' not found",
        ),
        ("old --attempts 3 --backoff 1s..5m", 0, "updated policy"),
        ("old --attempts 4", 0, "updated policy"),
    ] {
        expect(&directory, &format!("create queue {flags}"), code, part)?;
    }
    let definition = &broker.api("/api/queues/%2F/old")?["effective_policy_definition"];
    assert_eq!(definition["delivery-limit"], 3);
    assert_eq!(definition["message-ttl"], 60_000);
    assert_eq!(definition.get("delayed-retry-min"), None);
    expect(&directory, "describe queue new", 3, "not found")?;

    let classic = "create policy p --pattern . --apply-to classic_queues --set delayed-retry-backoff=exponential \
        --set delayed-retry-type=failed --set delayed-retry-min=1 --set delayed-retry-max=2";
    expect(&directory, classic, 1, "applies only to quorum queues")
}

#[test]
fn broker_without_users_is_healthy_only_with_a_token_issuer() -> Result<()> {
    let issuer = "[[authentication.issuers]]\nissuer = 'https://127.0.0.1:1'\naudience = 'warren'";
    for (config, code, report) in [("", 1, "has no user"), (issuer, 0, "no problems found")] {
        let directory = DataDirectory::new()?;
        let _broker = Broker::start_with_config(&directory, config)?;
        expect(&directory, "delete user guest --yes", 0, "")?;
        expect(&directory, "doctor", code, report)?;
    }
    Ok(())
}
