//! `rabbitmqadmin` in the syntax of both versions.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use warren_testkit::{Connection, to_queue};

use super::rabbitmq_commands::Host;

/// Starts a broker with one message in a queue `orders` of the virtual hosts `/` and `shop`.
fn start() -> Result<Host> {
    let host = Host::start()?;
    admin(&host, "declare vhost name=shop")?;
    for vhost in ["/", "shop"] {
        admin(&host, &format!("-V {vhost} declare queue name=orders"))?;
        admin(
            &host,
            &format!("-V {vhost} publish routing_key=orders payload=first"),
        )?;
    }
    Ok(host)
}

fn admin(host: &Host, arguments: &str) -> Result<String> {
    host.output(&format!("rabbitmqadmin {arguments}"))
}

fn rows(host: &Host, arguments: &str) -> Result<Value> {
    Ok(serde_json::from_str(&admin(
        host,
        &format!("-f raw_json {arguments}"),
    )?)?)
}

/// Returns the lengths of both queues.
fn lengths(host: &Host) -> Result<String> {
    admin(host, "-f bash list queues messages")
}

#[test]
fn unusable_argument_changes_no_queue() -> Result<()> {
    let host = start()?;
    for arguments in [
        "delete queue --name orders --if-empty",
        "purge queue name=orders --vhots shop",
        "-f long get queue=orders ackmode=ack_requeue_false",
        "purge queue name=orders vhost=",
        "publish routing_key=orders",
        "-f bash get messages -q orders",
        "get queue=orders ackmode=ack_requeue_false payload_file=saved",
    ] {
        host.failure(&format!("rabbitmqadmin {arguments}"), 64)?;
    }
    ensure!(lengths(&host)? == "1 1\n");
    Ok(())
}

#[test]
fn virtual_host_applies_in_each_position() -> Result<()> {
    let host = start()?;
    for (arguments, expected) in [
        ("publish message -V shop -k orders -m second", "1 2\n"),
        ("get queue=orders vhost=shop", "1 2\n"),
        ("get messages -V shop -q orders", "1 1\n"),
        ("purge queue name=orders vhost=shop", "1 0\n"),
    ] {
        admin(&host, arguments)?;
        ensure!(lengths(&host)? == expected, "{arguments}");
    }
    Ok(())
}

#[test]
fn large_binary_payload_is_published_and_printed() -> Result<()> {
    let host = start()?;
    let file = host.programs.path().join("payload");
    std::fs::write(&file, vec![0xff; 90_000])?;
    admin(
        &host,
        &format!("publish message -k orders -f {}", file.display()),
    )?;
    let table = admin(&host, "get messages -q orders -c 2")?;
    ensure!(table.contains("first") && table.contains(&"/".repeat(120_000)));
    Ok(())
}

#[test]
fn password_of_the_login_is_not_that_of_the_new_user() -> Result<()> {
    let host = Host::start()?;
    let login = format!(
        "-U http://{} --username=guest --password=guest",
        host.broker.management
    );
    admin(
        &host,
        &format!("declare user name=one password=secret tags= {login}"),
    )?;
    admin(
        &host,
        &format!("{login} users declare --name two --password secret"),
    )?;
    for user in ["one", "two"] {
        host.output(&format!("rabbitmqctl authenticate_user {user} secret"))?;
    }
    Ok(())
}

#[test]
fn path_of_the_url_is_part_of_each_request() -> Result<()> {
    let host = start()?;
    let url = format!("http://{}", host.broker.management);
    admin(&host, &format!("-U {url}/api/ list queues"))?;
    host.failure(
        &format!("rabbitmqadmin -U {url}/staging purge queue name=orders"),
        69,
    )?;
    ensure!(lengths(&host)? == "1 1\n");
    Ok(())
}

#[test]
fn deletion_reverts_exactly_its_declaration() -> Result<()> {
    let host = start()?;
    for other in [
        "user name=app password=secret",
        "binding source=amq.headers destination=orders",
        "topic_permission user=app exchange=amq.topic write=a read=a",
    ] {
        admin(&host, &format!("-V shop declare {other}"))?;
    }
    let policy = r#"pattern=none definition={"max-length":5} apply-to=queues priority=-1"#;
    for (objects, identity, settings) in [
        ("queues", "name=a/b", "queue_type=quorum"),
        ("exchanges", "name=events", "type=topic internal=true"),
        (
            "bindings",
            r#"source=amq.headers destination=orders arguments={"a":1}"#,
            "routing_key=",
        ),
        (
            "bindings",
            "source=amq.topic destination=amq.fanout destination_type=e routing_key=a.#",
            "arguments={}",
        ),
        ("vhosts", "name=other", "tags=a,b tracing=false"),
        ("users", "name=other", "password=secret tags=monitoring"),
        ("permissions", "user=app", "configure= write=.* read=.*"),
        (
            "topic_permissions",
            "user=app exchange=events",
            "write=b read=b",
        ),
        ("policies", "name=short", policy),
        ("operator_policies", "name=short", policy),
        (
            "parameters",
            "component=vhost-limits name=limits",
            r#"value={"max-queues":9}"#,
        ),
        ("vhost_limits", "name=max-queues", "value=9"),
    ] {
        let list = format!("-V shop list {objects} name user exchange source arguments value");
        let before = rows(&host, &list)?;
        admin(
            &host,
            &format!("-V shop declare {objects} {identity} {settings}"),
        )?;
        ensure!(rows(&host, &list)? != before, "{objects}");
        admin(&host, &format!("-V shop delete {objects} {identity}"))?;
        ensure!(rows(&host, &list)? == before, "{objects}");
    }
    host.failure("rabbitmqadmin queues delete --name none", 69)?;
    admin(&host, "queues delete --name none --idempotently").map(drop)
}

#[test]
fn parameters_are_listed_for_one_virtual_host() -> Result<()> {
    let host = start()?;
    admin(&host, "-V shop declare vhost_limit name=max-queues value=9")?;
    ensure!(rows(&host, "-V / list parameters")? == json!([]));
    ensure!(host.output("rabbitmqctl -s list_parameters")?.is_empty());
    ensure!(
        host.output("rabbitmqctl -s list_parameters -p shop")?
            .contains("max-queues")
    );
    Ok(())
}

#[test]
fn definitions_have_the_named_file_and_virtual_host() -> Result<()> {
    let host = start()?;
    let path = host.programs.path().join("export.json");
    let file = path.display();
    let without_vhost =
        r#"{"policies": [{"name": "p", "pattern": "", "definition": {"max-length": 0}}]}"#;
    for refused in ["", without_vhost] {
        std::fs::write(&path, refused)?;
        host.failure(&format!("rabbitmqadmin import {file}"), 64)?;
    }
    host.failure(
        &format!("rabbitmqctl export_definitions -p shop {file}"),
        69,
    )?;
    admin(&host, &format!("-V shop export {file}"))?;
    ensure!(!std::fs::read_to_string(&path)?.contains("password_hash"));
    admin(&host, "declare vhost name=staging")?;
    admin(&host, &format!("-V staging import {file}"))?;
    ensure!(rows(&host, "-V staging list queues name")? == json!([{"name": "orders"}]));
    admin(&host, &format!("export definitions --file {file}"))?;
    ensure!(std::fs::read_to_string(&path)?.contains("staging"));
    host.failure(
        &format!("rabbitmqadmin -V shop definitions import --file {file}"),
        64,
    )?;
    host.failure(&format!("rabbitmqadmin -V shop import {file}"), 64)?;
    let errors = host.failure("rabbitmqadmin definitions import --stdin", 64)?;
    ensure!(errors.contains("standard input is empty"), "{errors}");
    Ok(())
}

#[test]
fn command_with_a_configuration_does_not_change_the_local_broker() -> Result<()> {
    let host = Host::start()?;
    host.output("rabbitmqadmin declare queue name=orders")?;
    for option in ["-c staging.conf", "-N staging"] {
        host.failure(
            &format!("rabbitmqadmin {option} delete queue name=orders"),
            64,
        )?;
    }
    std::fs::write(host.programs.path().join(".rabbitmqadmin.conf"), "")?;
    let errors = host.failure("rabbitmqadmin delete queue name=orders", 64)?;
    ensure!(
        errors.contains(".rabbitmqadmin.conf is not supported"),
        "{errors}"
    );
    ensure!(host.broker.api("/api/queues/%2F/orders")?["name"] == "orders");
    Ok(())
}

#[test]
fn lists_have_the_form_that_scripts_parse() -> Result<()> {
    let host = start()?;
    for (arguments, expected) in [
        (
            "-f tsv -q list queues name durable",
            "orders\tTrue\norders\tTrue\n",
        ),
        ("--non-interactive list queues", "orders\t1\n"),
        ("-f tsv list users", "name\ttags\nguest\tadministrator\n"),
        ("-f bash list vhosts -S name -R", "shop /\n"),
        ("list policies", "No items\n"),
        (
            "queues list name",
            "+--------+\n| name   |\n+--------+\n| orders |\n+--------+\n",
        ),
    ] {
        let output = admin(&host, arguments)?;
        ensure!(output == expected, "{arguments}: {output}");
    }
    admin(&host, "publish routing_key=orders payload=a\nb")?;
    ensure!(admin(&host, "-f tsv get queue=orders count=2")?.contains("\ta\nb\t"));
    Ok(())
}

#[test]
fn streams_and_delayed_messages_are_not_purged() -> Result<()> {
    let host = Host::start()?;
    admin(&host, "declare queue name=events queue_type=stream")?;
    admin(
        &host,
        r#"declare exchange name=later type=x-delayed-message arguments={"x-delayed-type":"direct"}"#,
    )?;
    let queues = admin(&host, "-f tsv -q list queues name")?;
    ensure!(queues.lines().count() == 2, "{queues}");
    for queue in queues.lines() {
        for command in [
            "rabbitmqadmin purge queue name=",
            "rabbitmqctl purge_queue ",
        ] {
            let errors = host.failure(&format!("{command}{queue}"), 69)?;
            ensure!(errors.contains("warren purge"), "{errors}");
        }
    }
    Ok(())
}

#[test]
fn get_fails_if_the_response_has_no_room_for_all_messages() -> Result<()> {
    let host = start()?;
    let mut client = Connection::with_channel(host.broker.address)?;
    client.confirm_select()?;
    for body in [&vec![b'x'; 9 << 20][..], b"last"] {
        client.publish(to_queue("orders"), false, body)?;
    }
    client.wait_for_confirms(2)?;
    let errors = host.failure("rabbitmqadmin get queue=orders count=3", 69)?;
    ensure!(errors.contains("only 2 messages"), "{errors}");
    Ok(())
}

#[test]
fn copy_of_a_virtual_host_gets_no_shovel_from_the_original() -> Result<()> {
    let host = start()?;
    let shovel = json!({"src-uri": "amqp:///shop", "src-queue": "in", "dest-uri": "amqp:///shop", "dest-queue": "orders"});
    admin(
        &host,
        &format!("-V shop declare parameter component=shovel name=s value={shovel}"),
    )?;
    let file = host.programs.path().join("shop.json").display().to_string();
    admin(&host, &format!("-V shop export {file}"))?;
    ensure!(admin(&host, &format!("-V shop import {file}"))? == "imported\n");
    ensure!(admin(&host, &format!("-V / import {file}"))?.contains("a copy of this shovel"));
    ensure!(rows(&host, "-V / list parameters")? == json!([]));
    Ok(())
}
