//! Files that settings name, and permissions of the files that a broker writes.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use anyhow::{Result, ensure};
use warren_amqp::ToClient;
use warren_testkit::pki::Authority;
use warren_testkit::{Broker, Connection, DataDirectory, to_queue};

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
