//! Secrets and hostile names from clients, and their absence from logs, metrics and file names.

use anyhow::{Result, ensure};
use warren_testkit::{Broker, Connection, DataDirectory, Settings, to_queue};

use super::bystander;

#[test]
fn client_secrets_are_not_in_logs_or_metrics() -> Result<()> {
    const SECRET: &str = "canary-7f3a";
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with(
        &directory,
        Settings {
            log: "trace",
            ..Settings::default()
        },
    )?;
    ensure!(Connection::open_as(broker.address, "guest", SECRET, "/").is_err());
    ensure!(Connection::open_as(broker.address, "nobody", SECRET, "/").is_err());
    let mut connection = bystander(&broker)?;
    connection.publish(to_queue("bystander"), true, SECRET.as_bytes())?;
    connection.expect(1, |method| {
        matches!(method, warren_amqp::ToClient::BasicAck(_))
    })?;
    ensure!(
        connection
            .get("bystander")?
            .is_some_and(|message| message.body == SECRET.as_bytes())
    );
    let (_, metrics) = broker.http("/metrics")?;
    ensure!(!metrics.contains(SECRET), "the metrics contain the secret");
    broker.terminate()?;
    let (_, log) = broker.wait_for_exit_and_log()?;
    ensure!(
        log.contains("login refused") && log.contains("DEBUG"),
        "the log lacks debug lines: {log}"
    );
    ensure!(!log.contains(SECRET), "the log contains the secret");
    Ok(())
}

#[test]
fn client_names_cannot_forge_paths_labels_or_log_lines() -> Result<()> {
    const NAME: &str = "../../escaped/x";
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue(NAME, true, false)?;
    ensure!(
        Connection::open_as(
            broker.address,
            "eve\n{\"message\":\"forged\"}\u{1b}[2J",
            "x",
            "/"
        )
        .is_err()
    );
    let (_, metrics) = broker.http("/metrics")?;
    ensure!(!metrics.contains("escaped"), "a name is in the metrics");
    broker.terminate()?;
    let (_, log) = broker.wait_for_exit_and_log()?;
    for line in log.lines() {
        ensure!(
            line.starts_with('{') && !line.starts_with("{\"message\":\"forged\""),
            "a forged line: {line}"
        );
        ensure!(!line.contains('\u{1b}'), "a control character: {line}");
    }
    let broker = Broker::start(&directory)?;
    ensure!(Connection::with_channel(broker.address)?.declare_queue(NAME, true, true)? == (0, 0));
    let outside = directory.path().join(NAME);
    ensure!(
        !outside.exists() && !directory.path().join("../escaped").exists(),
        "{} is there",
        outside.display()
    );
    Ok(())
}
