//! The audit log of a real broker.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use warren_amqp::ToClient;
use warren_testkit::{Broker, Connection, DataDirectory, Settings, http_request, to_queue};

use super::definitions::with_definitions;
use super::identity::{administer, basic};

/// Bob has only read permission. His password is `secret`.
const DEFINITIONS: &str = r#"{
  "users": [{"name": "bob", "tags": [], "password_hash": "kI3GCqG+cq65rBQ9tiUUCREygKhmilKrZEWKSz+H0FJ1fk4/"}],
  "permissions": [{"user": "bob", "vhost": "/", "configure": "", "write": "", "read": ".*"}]
}"#;

fn has(line: &Value, fields: &[(&str, &str)]) -> bool {
    line["target"] == "audit" && fields.iter().all(|(name, value)| line[name] == *value)
}

/// Number of audit lines with these values.
fn count(broker: &Broker, fields: &[(&str, &str)]) -> usize {
    broker
        .log_lines()
        .iter()
        .filter(|line| has(line, fields))
        .count()
}

/// Waits for an audit line with these values.
fn line(broker: &Broker, fields: &[(&str, &str)]) -> Result<Value> {
    broker
        .wait_for_line(|line| has(line, fields))
        .with_context(|| format!("{fields:?}"))
}

#[test]
fn audit_log_has_logins_changes_and_denied_requests() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = with_definitions(&directory, DEFINITIONS)?;

    ensure!(Connection::open_as(broker.address, "bob", "wrong", "/").is_err());
    let refused = line(
        &broker,
        &[("action", "login"), ("outcome", "refused"), ("user", "bob")],
    )?;
    ensure!(
        refused["reason"] == "user or password is wrong" && refused["mechanism"] != Value::Null,
        "{refused}"
    );
    ensure!(
        refused["peer"]
            .as_str()
            .is_some_and(|peer| peer.starts_with("127.0.0.1:")),
        "{refused}"
    );

    let mut guest = Connection::with_channel(broker.address)?;
    let login = line(
        &broker,
        &[("action", "login"), ("outcome", "ok"), ("user", "guest")],
    )?;
    ensure!(
        login["connection_id"].is_u64() && login["connection_id"] != refused["connection_id"],
        "{login}"
    );
    guest.declare_queue("orders", true, false)?;
    let declared = line(
        &broker,
        &[("action", "queue.declare"), ("object", "orders")],
    )?;
    ensure!(
        declared["user"] == "guest" && declared["vhost"] == "/" && declared["outcome"] == "ok",
        "{declared}"
    );
    ensure!(
        declared["connection_id"] == login["connection_id"] && declared["peer"] == login["peer"],
        "{declared}"
    );
    guest.declare_queue("orders", true, false)?;
    guest.purge_queue("orders")?;
    let purged = line(&broker, &[("action", "queue.purge"), ("object", "orders")])?;
    ensure!(purged["user"] == "guest", "{purged}");
    guest.delete_queue("orders")?;
    line(
        &broker,
        &[
            ("action", "queue.delete"),
            ("object", "orders"),
            ("user", "guest"),
        ],
    )?;
    let count = count(
        &broker,
        &[("action", "queue.declare"), ("object", "orders")],
    );
    ensure!(
        count == 1,
        "a request without effect was logged as a change: {count}"
    );

    let mut bob = Connection::open_as(broker.address, "bob", "secret", "/")?;
    bob.publish(to_queue("orders"), false, b"x")?;
    bob.expect(
        1,
        |method| matches!(method, ToClient::ChannelClose(close) if close.reply_code == 403),
    )?;
    let refused = line(
        &broker,
        &[
            ("action", "basic.publish"),
            ("outcome", "refused"),
            ("user", "bob"),
        ],
    )?;
    ensure!(refused["vhost"] == "/", "{refused}");
    ensure!(
        refused["reason"]
            .as_str()
            .is_some_and(|reason| reason.contains("amq.default")),
        "{refused}"
    );
    Ok(())
}

#[test]
fn exclusive_queues_are_in_the_audit_log_only_at_debug() -> Result<()> {
    let directory = DataDirectory::new()?;
    for (log, expected) in [
        ("info", 0),
        ("warn,warren_node::lifecycle=info,audit=debug", 1),
    ] {
        let broker = Broker::start_with(
            &directory,
            Settings {
                log,
                ..Settings::default()
            },
        )?;
        let mut connection = Connection::with_channel(broker.address)?;
        connection.declare_queue("mine", false, false)?;
        connection.declare_queue("lasting", true, false)?;
        connection.delete_queue("lasting")?;
        let deleted = line(
            &broker,
            &[("action", "queue.delete"), ("object", "lasting")],
        )?;
        ensure!(
            deleted["peer"].is_string(),
            "the line does not name the connection: {deleted}"
        );
        ensure!(count(&broker, &[("object", "mine")]) == expected, "{log}");
    }
    Ok(())
}

#[test]
fn each_line_of_a_failed_login_has_the_user_name() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    ensure!(Connection::open_as(broker.address, "mallory", "wrong", "/").is_err());
    line(&broker, &[("action", "login"), ("user", "mallory")])?;
    let line = broker.wait_for_line(|line| line["message"] == "closed")?;
    ensure!(
        line["user"] == "mallory"
            && line["reason"]
                .as_str()
                .is_some_and(|reason| reason.contains("ACCESS_REFUSED")),
        "{line}"
    );
    Ok(())
}

/// Number of refusals with the same cause that the broker logs one by one in a minute.
const LINES_PER_MINUTE: usize = 60;

/// Number of further refusals in these tests, which the broker logs together.
const SUPPRESSED: usize = 7;

/// Stops the broker, and checks the number of its audit lines for refusals with this value. Returns
/// the lines of single refusals.
fn check_rate_limit(broker: Broker, field: (&str, &str)) -> Result<Vec<Value>> {
    broker.terminate()?;
    let (_, log) = broker.wait_for_exit_and_log()?;
    let lines = log
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let refused = lines.filter(|line| has(line, &[field, ("outcome", "refused")]));
    let (together, single): (Vec<_>, Vec<_>) = refused.partition(|line| line["count"].is_u64());
    ensure!(
        single.len() == LINES_PER_MINUTE
            && together.len() == 1
            && together[0]["count"] == SUPPRESSED,
        "{} single lines, {together:?}",
        single.len()
    );
    Ok(single)
}

#[test]
fn remaining_failed_logins_are_logged_on_shutdown() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    for _ in 0..LINES_PER_MINUTE + SUPPRESSED {
        let answer = http_request(broker.management, "GET /api/whoami", "Bearer none", "")?;
        ensure!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    }
    check_rate_limit(broker, ("action", "login")).map(drop)
}

#[test]
fn denied_requests_are_logged_with_their_object_up_to_60_times_a_minute() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = with_definitions(&directory, DEFINITIONS)?;
    for _ in 0..LINES_PER_MINUTE + SUPPRESSED {
        let answer = http_request(
            broker.management,
            "DELETE /api/queues/%2F/some%20orders",
            &basic("bob", "secret"),
            "",
        )?;
        ensure!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    }
    let single = check_rate_limit(broker, ("user", "bob"))?;
    let fields = [
        ("action", "DELETE /api/queues"),
        ("vhost", "/"),
        ("object", "some orders"),
    ];
    ensure!(
        single.iter().all(|line| has(line, &fields)),
        "{}",
        single[0]
    );
    Ok(())
}

/// The test stops reading the broker's standard error, as a container runtime that hangs would.
#[test]
fn blocked_log_does_not_block_the_broker_and_lost_lines_are_counted() -> Result<()> {
    let directory = DataDirectory::new()?;
    let ports = [
        "--amqp",
        "127.0.0.1:0",
        "--metrics",
        "127.0.0.1:0",
        "--management",
        "127.0.0.1:0",
        "--log",
        "trace",
    ];
    let mut command = Broker::command(&["serve", "--log-format", "json", "--data-dir"])?;
    let mut process = command
        .arg(directory.path())
        .args(ports)
        .stderr(Stdio::piped())
        .spawn()?;
    let mut log = BufReader::new(process.stderr.take().context("a pipe")?);
    let ready = loop {
        let mut line = String::new();
        ensure!(log.read_line(&mut line)? > 0, "it has ended");
        let line: Value = serde_json::from_str(&line)?;
        if line["message"] == "ready" {
            break line;
        }
    };
    let port = |name: &str| -> Result<SocketAddr> {
        Ok(ready[name]
            .as_str()
            .context("an address")?
            .trim_matches(['[', ']'])
            .parse()?)
    };
    // Each login logs a few lines of several hundred bytes. Together they exceed the pipe's buffer
    // and the broker's log queue.
    let amqp = port("amqp")?;
    let metrics = port("metrics")?;
    let lost = || -> Result<bool> {
        let page = http_request(metrics, "GET /metrics", "", "")?;
        let line = page
            .lines()
            .find(|line| line.starts_with("warren_log_lines_dropped_total "));
        Ok(line.context("no such metric")?.rsplit(' ').next() != Some("0"))
    };
    let mut logins = 0;
    while !lost()? {
        for _ in 0..50 {
            drop(Connection::open(amqp)?);
        }
        logins += 50;
        ensure!(logins < 20_000, "nothing is lost");
    }
    let mut connection = Connection::with_channel(amqp)?;
    connection.declare_queue("served", true, false)?;
    // The test reads the log again. The broker must log the number of missing lines before it ends.
    rustix::process::kill_process(
        rustix::process::Pid::from_child(&process),
        rustix::process::Signal::TERM,
    )?;
    let mut last = log
        .lines()
        .map_while(Result::ok)
        .skip_while(|line| !line.contains("lines were dropped"));
    ensure!(
        last.any(|line| line.contains("stopped")),
        "the log lacks the number of lost lines or the reason of the end"
    );
    ensure!(process.wait()?.code() == Some(0));
    Ok(())
}

#[test]
fn http_requests_of_a_user_are_logged_as_one_login() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    for _ in 0..5 {
        administer(&broker, "GET /api/overview", "")?;
    }
    let message =
        r#"{"routing_key": "q", "payload": "x", "payload_encoding": "string", "properties": {}}"#;
    administer(
        &broker,
        "POST /api/exchanges/%2F/amq.default/publish",
        message,
    )?;
    let login = [("action", "login"), ("outcome", "ok")];
    line(&broker, &login)?;
    drop(Connection::open(broker.address)?);
    broker.wait_for_line(|line| has(line, &login) && line["connection_id"].is_u64())?;
    ensure!(
        count(&broker, &login) == 2,
        "expected one line for all requests, and one for the connection"
    );
    let page = broker.http("/metrics")?.1;
    ensure!(
        page.contains("rabbitmq_auth_attempts_succeeded_total 7\n"),
        "each counts once"
    );
    Ok(())
}

#[test]
fn errors_of_clients_are_warnings_and_a_shutdown_is_not() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    ensure!(Connection::open_as(broker.address, "guest", "wrong", "/").is_err());
    ensure!(Connection::open_as(broker.address, "guest", "guest", "nowhere").is_err());
    let mut client = Connection::with_channel(broker.address)?;
    ensure!(client.declare_queue("missing", true, true).is_err());
    for words in ["login refused", "nowhere", "NOT_FOUND"] {
        broker.wait_for_line(|line| line["level"] == "WARN" && line.to_string().contains(words))?;
    }

    broker.terminate()?;
    let line = broker.wait_for_line(|line| line.to_string().contains("CONNECTION_FORCED"))?;
    ensure!(line["level"] == "INFO", "{line}");
    Ok(())
}
