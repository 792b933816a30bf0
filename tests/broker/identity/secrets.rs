//! Passwords, tokens and keys appear in no log, metric or HTTP response.

use std::time::Duration;

use anyhow::{Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use warren_amqp::ToClient;
use warren_testkit::{
    Broker, Connection, DataDirectory, IdentityProvider, Key, Settings, http_request,
};

use super::{ALL, HOUR, update_secret};

/// Part of every password in these tests. The test also searches for its Base64 form, as in HTTP
/// headers.
const CANARY: &str = "canary-7f3a-canary-7f3a";

/// Sends a management request as `guest`, which must succeed.
pub(crate) fn administer(broker: &Broker, request: &str, body: &str) -> Result<()> {
    let answer = http_request(broker.management, request, &basic("guest", "guest"), body)?;
    ensure!(answer.starts_with("HTTP/1.1 20"), "{request}: {answer}");
    Ok(())
}

pub(crate) fn basic(user: &str, password: &str) -> String {
    format!(
        "Basic {}",
        BASE64_STANDARD.encode(format!("{user}:{password}"))
    )
}

/// All pages of the HTTP ports that an administrator may read.
fn all_pages(broker: &Broker) -> Result<String> {
    let paths = [
        "users",
        "users/carol",
        "overview",
        "nodes",
        "connections",
        "channels",
        "queues",
        "exchanges",
        "bindings",
        "vhosts",
        "permissions",
        "policies",
        "parameters",
        "whoami",
        "definitions",
        "consumers",
    ];
    let mut pages = broker.http("/metrics")?.1;
    for path in ["/metrics/per-object", "/metrics/detailed"] {
        pages.push_str(&broker.http(path)?.1);
    }
    for path in paths {
        pages.push_str(&http_request(
            broker.management,
            &format!("GET /api/{path}"),
            &basic("guest", "guest"),
            "",
        )?);
    }
    Ok(pages)
}

#[test]
fn logs_metrics_and_responses_contain_no_secret() -> Result<()> {
    let key = Key::ed25519("k")?;
    let provider = IdentityProvider::start(&[&key])?;
    let (_directory, broker) = super::broker_with_providers(&[&provider], "trace")?;
    let scope = format!("{ALL} rabbitmq.tag:administrator");
    let [token, renewed, expired] = [HOUR, 2 * HOUR, Duration::ZERO].map(|lifetime| {
        // Signatures differ with the claims, so the test can search for each token.
        key.token(&provider.claims(lifetime, &scope))
    });
    let token = token?;
    let renewed = renewed?;
    let expired = expired?;
    // AMQP logins with valid and invalid passwords and tokens.
    ensure!(Connection::open_as(broker.address, "guest", CANARY, "/").is_err());
    ensure!(Connection::open_as(broker.address, "nobody", &expired, "/").is_err());
    let mut alice = Connection::open_as(broker.address, "whoever", &token, "/")?;
    update_secret(&mut alice, &renewed)?;
    alice.expect(0, |method| {
        matches!(method, ToClient::ConnectionUpdateSecretOk(_))
    })?;
    let mut refused = Connection::open_as(broker.address, "whoever", &token, "/")?;
    update_secret(&mut refused, CANARY)?;
    ensure!(refused.closed_with()?.0 == 530);
    // HTTP requests with the same credentials, and a new user with a password.
    for authorization in [
        basic("guest", CANARY),
        basic("x", &token),
        format!("Bearer {token}"),
        format!("Bearer {CANARY}"),
    ] {
        let answer = http_request(broker.management, "GET /api/whoami", &authorization, "")?;
        ensure!(
            !answer.contains(CANARY) && !answer.contains(&token),
            "{answer}"
        );
    }
    let user = format!(r#"{{"password": "{CANARY}", "tags": ""}}"#);
    let answer = http_request(
        broker.management,
        "PUT /api/users/carol",
        &format!("Bearer {token}"),
        &user,
    )?;
    ensure!(answer.starts_with("HTTP/1.1 201"), "{answer}");
    for broken in [
        format!(r#"{{"password": "{CANARY}""#),
        format!(r#"{{"password": ["{CANARY}"], "tags": ""}}"#),
    ] {
        let answer = http_request(
            broker.management,
            "PUT /api/users/dave",
            &basic("guest", "guest"),
            &broken,
        )?;
        ensure!(
            answer.starts_with("HTTP/1.1 400") && !answer.contains(CANARY),
            "{answer}"
        );
    }
    let pages = all_pages(&broker)?;
    ensure!(
        pages.contains("carol") && pages.contains("rabbitmq_connections"),
        "the pages lack objects: {pages}"
    );
    drop(alice);
    broker.terminate()?;
    let (_, log) = broker.wait_for_exit_and_log()?;
    ensure!(
        log.contains("login refused") && log.contains("DEBUG"),
        "the log lacks debug lines"
    );
    let encoded = BASE64_STANDARD.encode(CANARY);
    for secret in [
        CANARY,
        encoded.trim_end_matches('='),
        &token,
        &renewed,
        &expired,
    ] {
        // Claims of a token are not secret. Its signature is.
        let secret = secret.rsplit('.').next().unwrap_or(secret);
        ensure!(!log.contains(secret), "in the log: {secret}");
        ensure!(!pages.contains(secret), "in an answer: {secret}");
    }
    Ok(())
}

#[test]
fn secret_in_place_of_a_file_is_not_logged() -> Result<()> {
    let directory = DataDirectory::new()?;
    let file = |name: &str| directory.path().join(name).display().to_string();
    std::fs::write(file("password"), CANARY)?;
    std::fs::write(
        file("definitions.json"),
        format!(r#"{{"users": [{{"name": "a", "password": "{CANARY}"}}]}}"#),
    )?;
    // The broker starts with users of which it cannot apply all.
    let config = format!("definitions = {:?}", file("definitions.json"));
    let data = DataDirectory::new()?;
    let broker = Broker::start_with(
        &data,
        Settings {
            config: &config,
            log: "trace",
            ..Settings::default()
        },
    )?;
    broker.terminate()?;
    let (_, log) = broker.wait_for_exit_and_log()?;
    ensure!(!log.contains(CANARY), "the log contains the secret: {log}");
    let configs = [
        format!("definitions = {:?}", file("password")),
        format!("[tls]\ncertificate = {0:?}\nkey = {0:?}", file("password")),
    ];
    for config in configs {
        let started = Broker::start_with(
            &directory,
            Settings {
                config: &config,
                log: "trace",
                ..Settings::default()
            },
        );
        let log = format!(
            "{:#}",
            started
                .err()
                .ok_or_else(|| anyhow::anyhow!("it started with {config}"))?
        );
        ensure!(
            log.contains("definitions") || log.contains("tls"),
            "the error names no setting: {log}"
        );
        ensure!(
            !log.contains(CANARY),
            "the error contains the secret: {log}"
        );
    }
    Ok(())
}
