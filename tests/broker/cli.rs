//! Commands of the broker's binary.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use anyhow::{Result, ensure};
use warren_testkit::machine::reserved_port::ReservedPort;
use warren_testkit::{Broker, Connection, DataDirectory};

/// Output and exit code of a command.
pub(super) struct CommandOutput {
    pub(super) output: String,
    pub(super) errors: String,
    pub(super) code: Option<i32>,
}

pub(super) fn run(arguments: &[&str], variables: &[(&str, &str)]) -> Result<CommandOutput> {
    let result = Broker::command(arguments)?
        .envs(variables.iter().copied())
        .output()?;
    let text = |bytes| String::from_utf8(bytes);
    Ok(CommandOutput {
        output: text(result.stdout)?,
        errors: text(result.stderr)?,
        code: result.status.code(),
    })
}

#[test]
fn config_check_reports_every_error_and_exits_with_1() -> Result<()> {
    let directory = DataDirectory::new()?;
    let file = directory.path().join("warren.toml");
    std::fs::write(&file, "data_dri = 'x'\n[log]\nsegment_bytes = 'x'\n")?;
    let path = file.display().to_string();
    let result = run(
        &["config", "check", "--config", &path],
        &[("WARREN_LISTENERS_METRICS", "here")],
    )?;
    ensure!(
        result.code == Some(1) && result.output.is_empty(),
        "{:?} {}",
        result.code,
        result.output
    );
    for expected in [
        &format!("{path}:1: data_dri: unknown setting; did you mean data_dir?"),
        &format!("{path}:3: log.segment_bytes: invalid type"),
        "WARREN_LISTENERS_METRICS: listeners.metrics: \"here\" is not an IP address and a port, such as 127.0.0.1:5672",
    ] {
        let has = result
            .errors
            .lines()
            .any(|line| line.starts_with(&format!("error: {expected}")));
        ensure!(has, "{expected} is not in:\n{}", result.errors);
    }
    ensure!(result.errors.lines().count() == 3, "{}", result.errors);
    std::fs::write(&file, "data_dir = 'x'\n")?;
    let result = run(
        &["config", "check", "--config", &path],
        &[("WARREN_ANYTHING", "x")],
    )?;
    ensure!(
        result.code == Some(0) && result.output == "the settings are valid\n",
        "{:?} {}",
        result.code,
        result.errors
    );
    ensure!(
        result.errors.contains("warning: WARREN_ANYTHING"),
        "{}",
        result.errors
    );
    Ok(())
}

#[test]
fn config_show_names_the_origin_of_each_setting() -> Result<()> {
    let arguments = [
        "config",
        "show",
        "--origin",
        "--data-dir",
        "there",
        "--set",
        "log.segment_bytes=12288",
    ];
    let result = run(&arguments, &[("WARREN_LOGGING_FORMAT", "json")])?;
    ensure!(result.code == Some(0), "{}", result.errors);
    for expected in [
        "data_dir = \"there\"  # --data-dir\n",
        "metrics = \"127.0.0.1:15692\"  # default\n",
        "[log]\nsegment_bytes = 12288  # --set\n",
        "format = \"json\"  # WARREN_LOGGING_FORMAT\n",
    ] {
        ensure!(
            result.output.contains(expected),
            "{expected} is not in:\n{}",
            result.output
        );
    }
    Ok(())
}

#[test]
fn completions_and_manual_page_contain_every_command() -> Result<()> {
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let result = run(&["completions", shell], &[])?;
        ensure!(
            result.code == Some(0) && result.output.contains("hash-password"),
            "{shell}: {}",
            result.errors
        );
        ensure!(
            result.output.contains("log-format"),
            "{shell} completes no flags"
        );
        ensure!(
            result.output.contains("accept-loss"),
            "{shell} does not complete `cluster recover`"
        );
    }
    let result = run(&["man"], &[])?;
    for expected in [
        ".TH warren 1",
        "WARREN SERVE",
        "WARREN HASH-PASSWORD",
        "WARREN_LISTENERS_AMQP",
        "WARREN LOG INSPECT",
        "WARREN CONFIG SHOW",
        "\\-\\-accept\\-loss",
    ] {
        ensure!(
            result.output.contains(expected),
            "{expected} is not in:\n{}",
            result.output
        );
    }
    Ok(())
}

#[test]
fn status_and_health_report_a_running_node() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let url = format!("http://{}", broker.management);
    let result = run(&["status", "--url", &url], &[])?;
    ensure!(
        result.code == Some(0) && result.output.contains("\nqueues       0\n"),
        "{} {}",
        result.output,
        result.errors
    );
    let result = run(&["status", "--url", &url, "-o", "json"], &[])?;
    ensure!(
        serde_json::from_str::<serde_json::Value>(&result.output)?["apiVersion"] == "warren/v1",
        "{}",
        result.output
    );
    let result = run(&["health", "--url", &url], &[])?;
    ensure!(
        (result.code, result.output.as_str()) == (Some(0), "the node is healthy\n"),
        "{}",
        result.errors
    );
    Ok(())
}

#[test]
fn closed_standard_output_is_no_error() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    Connection::with_channel(broker.address)?.declare_queue("orders", true, false)?;
    let url = format!("http://{}", broker.management);
    let data = directory.path().display().to_string();
    let inspect = ["log", "inspect", "--data-dir", &data];
    for arguments in [
        &inspect[..],
        &[&inspect[..], &["--json"]].concat(),
        &["status", "--url", &url],
        &["health", "--url", &url],
        &["queues", "--url", &url],
        &["definitions", "export", "--url", &url],
        &["config", "show"],
        &["completions", "bash"],
        &["man"],
        &["help"],
    ] {
        let (reader, writer) = std::io::pipe()?;
        drop(reader);
        let result = Broker::command(arguments)?.stdout(writer).output()?;
        ensure!(
            result.status.success() && result.stderr.is_empty(),
            "{arguments:?}: {} {}",
            result.status,
            String::from_utf8_lossy(&result.stderr)
        );
    }
    Ok(())
}

#[test]
fn api_errors_have_an_exit_code_a_reason_and_a_hint() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let url = format!("http://{}", broker.management);
    let password = directory.path().join("password.txt");
    std::fs::write(&password, "canary-5e1f\n")?;
    let password = password.display().to_string();
    let metrics = format!("http://{}", broker.metrics);
    let closed_port = ReservedPort::new()?;
    let nobody = format!("http://{}", closed_port.address);
    for (arguments, code, hint) in [
        (
            vec!["status", "--url", &url, "--password-file", &password],
            5,
            "--password-file to log in as a user with the tag monitoring or administrator",
        ),
        (
            vec![
                "definitions",
                "export",
                "--url",
                &url,
                "--password-file",
                &password,
            ],
            5,
            "a user with the tag administrator",
        ),
        (
            vec!["definitions", "import", "--url", &url, "/nowhere"],
            2,
            "pass a readable file",
        ),
        (
            vec!["status", "--url", &metrics],
            3,
            "--url points to the management API",
        ),
        (
            vec!["health", "--url", &nobody],
            6,
            "check that the node is running",
        ),
        (vec!["health", "--url", "ftp://x"], 2, "use a URL such as"),
        (
            vec!["status", "--url", "http://admin:canary-5e1f@127.0.0.1:1"],
            2,
            "use --user and --password-file",
        ),
        (
            vec!["status", "--url", "http://admin:canary-5e1f@a host"],
            2,
            "use a URL such as",
        ),
        (
            vec!["health", "--url", &url, "--password-file", "/nowhere"],
            2,
            "pass a readable file",
        ),
    ] {
        let result = run(&arguments, &[])?;
        ensure!(
            result.code == Some(code),
            "{arguments:?}: {:?} {}",
            result.code,
            result.errors
        );
        ensure!(
            result.errors.starts_with("error: ") && result.errors.contains("\nhint: "),
            "{}",
            result.errors
        );
        ensure!(
            result.errors.contains(hint) && !result.errors.contains("canary"),
            "{}",
            result.errors
        );
        ensure!(result.output.is_empty(), "{}", result.output);
    }
    Ok(())
}

#[test]
fn definitions_can_be_copied_to_another_node() -> Result<()> {
    let directories = [DataDirectory::new()?, DataDirectory::new()?];
    let [from, to] = [
        Broker::start(&directories[0])?,
        Broker::start(&directories[1])?,
    ];
    Connection::with_channel(from.address)?.declare_queue("orders", true, false)?;
    let url = |broker: &Broker| format!("http://{}", broker.management);
    let result = run(&["definitions", "export", "--url", &url(&from)], &[])?;
    ensure!(
        result.code == Some(0) && result.output.contains("\"orders\""),
        "{} {}",
        result.output,
        result.errors
    );
    ensure!(
        result.output.ends_with("}\n"),
        "the output lacks a final newline"
    );
    let file = directories[0].path().join("definitions.json");
    std::fs::write(&file, &result.output)?;
    let file = file.display().to_string();
    let result = run(&["definitions", "import", "--url", &url(&to), &file], &[])?;
    ensure!(
        (result.code, result.output.as_str()) == (Some(0), "imported\n"),
        "{}",
        result.errors
    );
    Connection::with_channel(to.address)?.declare_queue("orders", true, true)?;
    let upstream = r#"{"parameters": [{"component": "federation-upstream", "name": "s", "value": {}}], "queues": [{"name": "q"}]}"#;
    std::fs::write(&file, upstream)?;
    for (arguments, code, last) in [
        (
            &["definitions", "import", "--url", &url(&to), &file][..],
            1,
            "does not have\n",
        ),
        (&["definitions", "check", &file], 0, "no invalid entries\n"),
    ] {
        let said = run(arguments, &[])?;
        let skipped =
            "parameter 's' of 'federation-upstream' in vhost '/' (parameters[0]): skipped";
        ensure!(
            said.code == Some(code)
                && said.output.starts_with(skipped)
                && said.output.ends_with(last),
            "{} {}",
            said.output,
            said.errors
        );
    }
    std::fs::write(&file, r#"{"queues": [{"name": ""}]}"#)?;
    let said = run(&["definitions", "check", &file], &[])?;
    ensure!(
        said.code == Some(1) && said.errors.contains("invalid entries: 1"),
        "{}",
        said.errors
    );
    for (wrong, expected) in [
        (
            r#"{"users": [{"name": "u", "password_hash": "!"}]}"#,
            "password_hash is not Base64",
        ),
        (
            r#"{"queues": [{"name": "q", "vhost": "none"}]}"#,
            "fix the cause",
        ),
    ] {
        std::fs::write(&file, wrong)?;
        let result = run(&["definitions", "import", "--url", &url(&to), &file], &[])?;
        ensure!(
            result.code == Some(1) && result.errors.contains(expected),
            "{:?} {}",
            result.code,
            result.errors
        );
        for unfit in ["start again", "node's logs", "the file"] {
            ensure!(!result.errors.contains(unfit), "{unfit}: {}", result.errors);
        }
        ensure!(
            result
                .errors
                .contains("\nhint: fix the cause and try again"),
            "{}",
            result.errors
        );
    }
    Ok(())
}

#[test]
fn flags_accept_a_port_localhost_and_none() -> Result<()> {
    let arguments = [
        "config",
        "show",
        "--amqp=5673",
        "--management=localhost:1",
        "--metrics=none",
    ];
    for (defaults, amqp) in [("host", "127.0.0.1:5673"), ("container", "[::]:5673")] {
        let result = run(&arguments, &[("WARREN_DEFAULTS", defaults)])?;
        for expected in [amqp, "management = \"127.0.0.1:1\"", "metrics = \"none\""] {
            ensure!(
                result.output.contains(expected),
                "{}{}",
                result.output,
                result.errors
            );
        }
    }
    Ok(())
}

#[test]
fn start_logs_the_version() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let line = broker.wait_for_line(|line| line["message"] == "ready")?;
    ensure!(
        line["version"] == env!("CARGO_PKG_VERSION") && line["amqps"].is_null(),
        "{line}"
    );
    Ok(())
}

#[test]
fn page_of_another_application_is_no_answer_of_a_broker() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("--url=http://{}", listener.local_addr()?);
    let commands = [
        "health",
        "doctor",
        "purge orders --yes",
        "definitions export",
    ];
    let server = std::thread::spawn(move || -> Result<()> {
        for stream in listener.incoming().take(commands.len()) {
            let mut stream = stream?;
            for line in BufReader::new(&stream).lines() {
                if line?.is_empty() {
                    break;
                }
            }
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 12\r\n\r\n<p>login</p>")?;
        }
        Ok(())
    });
    for line in commands {
        let arguments: Vec<_> = line.split(' ').chain([url.as_str()]).collect();
        let result = run(&arguments, &[])?;
        ensure!(
            result.code == Some(6) && result.errors.contains("is not JSON"),
            "{line}: {}",
            result.errors
        );
    }
    server.join().expect("the server does not panic")
}
