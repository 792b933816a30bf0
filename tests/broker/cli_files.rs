//! Files that settings name, the permissions of the data directory, and what `serve` prints about it.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use anyhow::{Result, ensure};
use tempfile::NamedTempFile;
use warren_amqp::ToClient;
use warren_testkit::machine::process::retry;
use warren_testkit::pki::Authority;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, to_queue};

use super::cli::run;

#[test]
fn config_check_reports_every_unusable_file() -> Result<()> {
    let directory = DataDirectory::new()?;
    let authority = Authority::new()?;
    let other = Authority::new()?;
    let server = authority.sign(|_| ())?;
    let wrong = other.sign(|_| ())?;
    let path = |name: &str| directory.path().join(name).display().to_string();
    for (name, text) in [
        ("server.crt", server.certificate.as_str()),
        ("server.key", &server.key),
        ("wrong.key", &wrong.key),
        ("ca.crt", &authority.pem()),
        ("garbage", "x"),
        ("definitions.json", r#"{"queues": [{"name": ""}]}"#),
        ("good.json", "{}"),
        ("name", "admin"),
    ] {
        std::fs::write(path(name), text)?;
    }
    let check = |definitions: &str, [certificate, key, ca]: [&str; 3], password: &str| {
        let text = format!(
            "definitions = {:?}\n[tls]\ncertificate = {:?}\nkey = {:?}\nca = {:?}\n[default_user]\nname_file = {:?}\n\
             password_file = {:?}\n[telemetry.traces]\nendpoint = 'https://collector/v1/traces'\nca = {:?}\n",
            path(definitions),
            path(certificate),
            path(key),
            path(ca),
            path("name"),
            path(password),
            path(ca),
        );
        std::fs::write(path("warren.toml"), text)?;
        run(&["config", "check", "--config", &path("warren.toml")], &[])
    };
    let result = check("good.json", ["server.crt", "server.key", "ca.crt"], "name")?;
    ensure!(result.code == Some(0), "{}", result.errors);
    let result = check(
        "definitions.json",
        ["missing", "garbage", "garbage"],
        "missing",
    )?;
    ensure!(
        result.code == Some(1) && result.output.is_empty(),
        "{:?} {}",
        result.code,
        result.output
    );
    let settings = [
        (1, "definitions"),
        (3, "tls.certificate"),
        (4, "tls.key"),
        (5, "tls.ca"),
        (8, "default_user.password_file"),
        (11, "telemetry.traces.ca"),
    ];
    let named: Vec<_> = result.errors.lines().collect();
    ensure!(named.len() == settings.len(), "{}", result.errors);
    for (line, setting) in settings {
        let begin = format!("error: {}:{line}: {setting}: ", path("warren.toml"));
        ensure!(
            named.iter().any(|named| named.starts_with(&begin)),
            "{begin} is not in:\n{}",
            result.errors
        );
    }
    let result = check("good.json", ["server.crt", "wrong.key", "ca.crt"], "name")?;
    ensure!(
        result.code == Some(1)
            && result
                .errors
                .contains("does not match the first certificate"),
        "{}",
        result.errors
    );
    Ok(())
}

/// Permission bits of a directory and all files in it.
fn modes(directory: &Path) -> Result<Vec<(String, u32)>> {
    let mut modes = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        modes.push((
            path.display().to_string(),
            std::fs::metadata(&path)?.mode() & 0o7777,
        ));
        if path.is_dir() {
            modes.extend(self::modes(&path)?);
        }
    }
    Ok(modes)
}

#[test]
fn only_the_owner_may_read_data_files_also_of_older_versions() -> Result<()> {
    let directory = DataDirectory::new()?;
    for round in ["a new directory", "a directory that all users could read"] {
        let broker = Broker::start(&directory)?;
        let mut client = Connection::with_channel(broker.address)?;
        client.confirm_select()?;
        client.declare_queue("orders", true, false)?;
        client.publish(to_queue("orders"), false, b"secret")?;
        client.expect(1, |method| matches!(method, ToClient::BasicAck(_)))?;
        drop(broker);
        let log = directory.path().join("log");
        let found = modes(&log)?;
        ensure!(found.len() >= 2, "{found:?}");
        ensure!(
            found.iter().all(|(_, mode)| *mode == 0o600),
            "{round}: {found:?}"
        );
        ensure!(std::fs::metadata(&log)?.mode() & 0o7777 == 0o700, "{round}");
        for (path, _) in found {
            std::fs::set_permissions(path, PermissionsExt::from_mode(0o644))?;
        }
        std::fs::set_permissions(log, PermissionsExt::from_mode(0o755))?;
    }
    Ok(())
}

/// Starts `warren serve` in `directory` with text logs, and returns its output once the banner is complete.
fn banner(directory: &DataDirectory, variables: &[(&str, &str)]) -> Result<String> {
    let free = "127.0.0.1:0";
    let arguments = [
        "serve",
        "--amqp",
        free,
        "--management",
        free,
        "--metrics",
        free,
    ];
    let log = NamedTempFile::new()?;
    let mut broker = Broker::command(&arguments)?
        .current_dir(directory.path())
        .envs(variables.iter().copied())
        .stderr(log.reopen()?)
        .spawn()?;
    let text = retry(HANG, || {
        let text = std::fs::read_to_string(log.path())?;
        let rows = text.split_once("Data directory");
        ensure!(
            rows.is_some_and(|(_, rows)| rows.contains("\n\n")),
            "{text}"
        );
        Ok(text)
    });
    broker.kill()?;
    broker.wait()?;
    text
}

#[test]
fn serve_prints_its_data_directory_addresses_and_default_login() -> Result<()> {
    let directory = DataDirectory::new()?;
    let text = banner(&directory, &[])?;
    let data_dir = directory.path().canonicalize()?.join("warren-data");
    for expected in [
        &format!("Data directory  {}", data_dir.display()),
        "AMQP            amqp://127.0.0.1:",
        "Management UI   http://127.0.0.1:",
        "Default login   guest / guest (localhost only)",
    ] {
        ensure!(text.contains(expected), "{text}");
    }

    let user = [
        ("WARREN_DEFAULT_USER", "app"),
        ("WARREN_DEFAULT_PASS", "s3cret"),
    ];
    let text = banner(&DataDirectory::new()?, &user)?;
    ensure!(text.contains("Data directory"), "{text}");
    ensure!(
        !text.contains("Default login") && !text.contains("s3cret"),
        "{text}"
    );
    Ok(())
}
