//! Commands that list the objects of the node on this host, without a user name and a password.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, to_queue, wait_until};

use super::cli::run;

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[test]
fn queues_connections_and_consumers_are_listed_without_credentials() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut client = Connection::with_channel(broker.address)?;
    client.confirm_select()?;
    client.declare_queue("orders", true, false)?;
    client.declare_queue("bills", true, false)?;
    client.publish(to_queue("orders"), false, b"1")?;
    client.wait_for_confirms(1)?;
    client.consume("bills", false, 7)?;
    let data_dir = directory.path().display().to_string();
    let list = |arguments: &[&str]| -> Result<String> {
        let result = run(&[arguments, &["--data-dir", &data_dir]].concat(), &[])?;
        ensure!(result.code == Some(0), "{arguments:?}: {}", result.errors);
        Ok(result.output)
    };

    let queues = list(&["queues"])?;
    let rows: Vec<_> = queues.lines().map(words).collect();
    let header = "VHOST NAME TYPE STATE READY UNACKED MESSAGES CONSUMERS IN/S OUT/S OLDEST";
    ensure!(rows[0] == words(header), "{queues}");
    ensure!(
        rows[1] == words("/ bills classic running 0 0 0 1 0.0 0.0 -")
            && rows[2][..8] == words("/ orders classic running 1 0 1 0"),
        "{queues}"
    );
    let chosen = list(&["queues", "name", "messages", "--vhost", "/"])?;
    ensure!(
        chosen == "NAME    MESSAGES\nbills   0\norders  1\n",
        "{chosen}"
    );
    assert_eq!(
        list(&["queues", "name", "--sort", "ready"])?,
        "NAME    READY\norders  1\nbills   0\n"
    );
    assert_eq!(
        list(&["queues", "name", "--sort", "name", "--reverse"])?,
        "NAME\norders\nbills\n"
    );
    let json: Value = serde_json::from_str(&list(&["queues", "--json"])?)?;
    ensure!(
        json[1]["name"] == "orders" && json[1]["messages"] == 1,
        "{json}"
    );

    let mut connections = String::new();
    let mut consumers = String::new();
    // The broker lists a connection without its details if it does not answer within 500 ms.
    wait_until(HANG, || {
        connections = list(&["connections", "user", "vhost", "state", "channels"])?;
        consumers = list(&["consumers"])?;
        let row = consumers.lines().nth(1).map(words).unwrap_or_default();
        let is_complete = matches!(row[..], ["/", "bills", _, "guest", "true", "7", "true"]);
        let connection = connections.lines().nth(1).map(words);
        Ok(is_complete && connection == Some(words("guest / running 1")))
    })
    .with_context(|| format!("{connections}{consumers}"))?;
    let status = list(&["status"])?;
    ensure!(status.contains("\nqueues       2\n"), "{status}");
    ensure!(list(&["health"])? == "the node is healthy\n");
    Ok(())
}

#[test]
fn wrong_arguments_of_lists_are_explained() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut client = Connection::with_channel(broker.address)?;
    client.declare_queue("orders", true, false)?;
    let data_dir = directory.path().display().to_string();
    let queues = |arguments: &[&str]| {
        let command = ["queues", "--data-dir", &data_dir];
        run(&[&command, arguments].concat(), &[])
    };

    let result = queues(&["nme", "messages"])?;
    ensure!(
        result.output == "NME  MESSAGES\n-    0\n",
        "{}",
        result.output
    );
    let hint = "hint: no object has the field 'nme'; use --json to see all fields\n";
    ensure!(result.errors == hint, "{}", result.errors);
    for (argument, hint) in [
        ("orders", "`warren describe queue orders`"),
        ("--sort=redy", "no column 'redy'"),
    ] {
        let result = queues(&[argument])?;
        ensure!(
            result.code == Some(2) && result.output.is_empty() && result.errors.contains(hint),
            "{}",
            result.errors
        );
    }
    let result = queues(&["--vhost", "none"])?;
    ensure!(result.code == Some(3), "{:?}", result.code);
    ensure!(
        result.errors.contains("virtual host 'none' not found"),
        "{}",
        result.errors
    );

    let result = queues(&["--user", "guest"])?;
    ensure!(
        result.code == Some(2) && result.errors.contains("--url"),
        "{}",
        result.errors
    );

    broker.stop()?;
    // Another node on the default port must not answer for this one.
    let file = directory.path().join("warren.toml").display().to_string();
    std::fs::write(&file, format!("data_dir = '{data_dir}'"))?;
    for result in [
        queues(&[])?,
        run(&["queues"], &[("WARREN_DATA_DIR", &data_dir)])?,
        run(&["queues", "--config", &file], &[])?,
    ] {
        ensure!(result.code == Some(6), "{:?}", result.code);
        ensure!(
            result.errors.contains("found no running node in"),
            "{}",
            result.errors
        );
    }
    Ok(())
}

#[test]
fn command_beside_a_stopped_node_uses_no_default_port() -> Result<()> {
    let directory = DataDirectory::new()?;
    std::fs::create_dir(directory.path().join("warren-data"))?;
    let result = Broker::command(&["health"])?
        .current_dir(directory.path())
        .output()?;
    let errors = String::from_utf8(result.stderr)?;
    ensure!(errors.contains("found no running node in"), "{errors}");
    Ok(())
}

#[test]
fn token_of_local_commands_ends_with_the_broker() -> Result<()> {
    let directory = DataDirectory::new()?;
    let file = directory.path().join("local-access.json");
    let broker = Broker::start(&directory)?;
    let first = std::fs::read_to_string(&file)?;
    ensure!(!broker.has_logged(&first[first.len() - 20..first.len() - 2]));
    // A crash leaves the file, and the next broker replaces it.
    broker.kill()?;
    ensure!(file.exists());
    let broker = Broker::start(&directory)?;
    ensure!(std::fs::read_to_string(&file)? != first);
    broker.stop()?;
    ensure!(!file.exists());
    Ok(())
}
