//! Logins with OAuth 2.0 tokens: permissions, expiry and key rotation, with an identity provider
//! and a real broker.

mod reload;
mod rotation;
pub(crate) mod secrets;

use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
pub(super) use secrets::{administer, basic};
use serde_json::{Value, json};
use warren_amqp::{ToClient, ToServer, basic, connection};
use warren_testkit::{
    Broker, Connection, DataDirectory, Event, HANG, IdentityProvider, Key, Settings, http_request,
    to_queue, wait_until,
};

const ALL: &str = "rabbitmq.read:*/* rabbitmq.write:*/* rabbitmq.configure:*/*";
const HOUR: Duration = Duration::from_secs(3_600);

/// Lifetime of a token that expires during a test, after clients have logged in with it.
const SHORT: Duration = Duration::from_secs(10);

/// Starts a broker that trusts these providers, and waits until it has tried to fetch their keys.
pub(crate) fn broker_with_providers(
    providers: &[&IdentityProvider],
    log: &str,
) -> Result<(DataDirectory, Broker)> {
    let directory = DataDirectory::new()?;
    let config: String = providers
        .iter()
        .map(|provider| provider.section())
        .collect();
    let broker = Broker::start_with(
        &directory,
        Settings {
            config: &config,
            log,
            ..Settings::default()
        },
    )?;
    wait_for_keys(&broker, providers.len())?;
    Ok((directory, broker))
}

/// Waits until the broker has the keys of `issuers` issuers, or has failed to fetch them. Otherwise a login
/// could take longer than the broker allows.
fn wait_for_keys(broker: &Broker, issuers: usize) -> Result<()> {
    wait_until(HANG, || {
        let (_, metrics) = broker.http("/metrics")?;
        let fetched = metrics.lines().filter(|line| {
            line.starts_with("warren_issuer_keys_timestamp_seconds{") && !line.ends_with(" 0")
        });
        let failures = broker.metric("warren_issuer_refresh_failures_total")?;
        Ok(fetched.count() + failures as usize >= issuers)
    })
}

/// Logs in with a token and opens channel 1.
fn connect_with_token(broker: &Broker, token: &str) -> Result<Connection> {
    Connection::open_as(broker.address, "ignored", token, "/")
}

/// Returns the error text of a request that must fail.
fn error_text<T>(result: Result<T>) -> Result<String> {
    Ok(format!("{:#}", result.err().context("it was allowed")?))
}

/// Returns the error of a `basic.get` without read permission.
fn get_error(connection: &mut Connection, queue: &str) -> Result<String> {
    connection.send(
        1,
        ToServer::BasicGet(basic::Get {
            queue,
            no_ack: true,
        }),
    )?;
    error_text(connection.expect(1, |method| {
        matches!(method, ToClient::BasicGetOk(_) | ToClient::BasicGetEmpty(_))
    }))
}

fn update_secret(connection: &mut Connection, secret: &str) -> Result<()> {
    let update = connection::UpdateSecret {
        new_secret: secret.as_bytes(),
        reason: "renewed",
    };
    Ok(connection.send(0, ToServer::ConnectionUpdateSecret(update))?)
}

#[test]
fn token_grants_only_its_scopes() -> Result<()> {
    let rsa = Key::rsa("r")?;
    let elliptic = Key::ed25519("e")?;
    let provider = IdentityProvider::start(&[&rsa, &elliptic])?;
    let (_directory, broker) = broker_with_providers(&[&provider], "")?;
    let mut guest = Connection::with_channel(broker.address)?;
    guest.declare_queue("orders", true, false)?;
    guest.declare_queue("secrets", true, false)?;
    for key in [&rsa, &elliptic] {
        let claims = provider.claims(HOUR, "rabbitmq.read:%2F/orders openid other.read:*/*");
        let mut alice = connect_with_token(&broker, &key.token(&claims)?)?;
        ensure!(alice.get("orders")?.is_none());
        let text = get_error(&mut alice, "secrets")?;
        ensure!(
            text.contains("read access to queue 'secrets' in vhost '/' refused for user 'alice'"),
            "{text}"
        );
    }
    for scope in [
        "",
        "rabbitmq.read:other/*",
        "rabbitmq.tag:administrator",
        "read:*/*",
        "RABBITMQ.read:*/*",
    ] {
        let token = rsa.token(&provider.claims(HOUR, scope))?;
        let text = error_text(connect_with_token(&broker, &token))?;
        ensure!(
            text.contains("access to vhost '/' refused for user 'alice'"),
            "{scope}: {text}"
        );
    }
    Ok(())
}

#[test]
fn each_form_of_scopes_grants_only_the_own_queues() -> Result<()> {
    let key = Key::ed25519("k")?;
    let provider = IdentityProvider::start(&[&key])?;
    let directory = DataDirectory::new()?;
    let config = format!(
        "{}additional_scopes_keys = ['realm_access.roles', 'grants']\nresource_server_type = 'broker'\n",
        provider.section()
    );
    let broker = Broker::start_with_config(&directory, &config)?;
    wait_for_keys(&broker, 1)?;
    let own = "rabbitmq.configure:%2F/alice.*";
    let detail = json!({"type": "broker", "locations": "cluster:rabbitmq/queue:alice.*", "actions": "configure"});
    for (claim, value) in [
        ("scope", json!(format!("openid {own}"))),
        ("scope", json!("rabbitmq.configure:{vhost}/{sub}.*")),
        ("realm_access", json!({"roles": [own]})),
        (
            "authorization",
            json!({"permissions": [{"rsname": "other"}, {"scopes": [own]}]}),
        ),
        ("grants", json!({"rabbitmq": ["configure:%2F/alice.*"]})),
        ("authorization_details", json!([detail])),
    ] {
        let mut claims = provider.claims(HOUR, "");
        claims[claim] = value;
        let mut alice = connect_with_token(&broker, &key.token(&claims)?).context(claim)?;
        alice
            .declare_queue("alice.in", true, false)
            .context(claim)?;
        let text = error_text(alice.declare_queue("other.in", true, false))?;
        ensure!(
            text.contains("configure access to queue 'other.in'"),
            "{claim}: {text}"
        );
    }
    let claims = provider.claims(
        HOUR,
        "rabbitmq.write:*/amq.topic/{vhost}.{sub}.* rabbitmq.tag:management",
    );
    let bearer = format!("Bearer {}", key.token(&claims)?);
    for (routing_key, is_permitted) in [("/.alice.paid", true), ("/.other.paid", false)] {
        let message = json!({"routing_key": routing_key, "payload": "x", "payload_encoding": "string", "properties": {}});
        let publish = "POST /api/exchanges/%2F/amq.topic/publish";
        let answer = http_request(broker.management, publish, &bearer, &message.to_string())?;
        ensure!(
            answer.starts_with("HTTP/1.1 200") == is_permitted,
            "{answer}"
        );
    }
    Ok(())
}

#[test]
fn invalid_tokens_are_rejected() -> Result<()> {
    let key = Key::rsa("k")?;
    let stranger = Key::rsa("k")?;
    let provider = IdentityProvider::start(&[&key])?;
    let (_directory, broker) = broker_with_providers(&[&provider], "")?;
    let good = provider.claims(HOUR, ALL);
    let with = |name: &str, value: Value| {
        let mut claims = good.clone();
        claims[name] = value;
        claims
    };
    let mut without_exp = good.clone();
    without_exp
        .as_object_mut()
        .context("an object")?
        .remove("exp");
    let past = provider.claims(Duration::ZERO, ALL)["exp"]
        .as_f64()
        .context("a number")?
        - 1.0;
    let mut unsigned = key.token_with(&json!({"alg": "none"}), &good)?;
    unsigned.truncate(unsigned.rfind('.').context("three parts")? + 1);
    let tokens = [
        unsigned,
        key.token_with(&json!({"alg": "HS256", "kid": "k"}), &good)?,
        key.token_with(&json!({"alg": "EdDSA", "kid": "k"}), &good)?,
        key.token_with(&json!({"alg": "RS256", "kid": "../../k"}), &good)?,
        stranger.token(&good)?,
        key.token(&with("iss", json!("https://127.0.0.1/realm")))?,
        key.token(&with("aud", json!("rabbitmq2")))?,
        key.token(&with("aud", json!(["other"])))?,
        key.token(&with("exp", json!(past)))?,
        key.token(&with("exp", json!("9999999999")))?,
        key.token(&without_exp)?,
        key.token(&with("sub", json!("")))?,
        key.token(&with("padding", json!("x".repeat(16 << 10))))?,
    ];
    for (index, token) in tokens.iter().enumerate() {
        // The broker closes the connection, because this token exceeds the frame size before login.
        let text = error_text(Connection::open_as(
            broker.address,
            &format!("user{index}"),
            token,
            "/",
        ))?;
        let is_refused = text.contains("Login was refused") || text.contains("FRAME_ERROR");
        ensure!(is_refused, "token {index}: {text}");
    }
    connect_with_token(&broker, &key.token(&good)?)
        .map(drop)
        .context("the broker rejects a valid token")
}

#[test]
fn expired_token_closes_its_connections() -> Result<()> {
    let key = Key::ed25519("k")?;
    let provider = IdentityProvider::start(&[&key])?;
    let (_directory, broker) = broker_with_providers(&[&provider], "")?;
    let claims = provider.claims(SHORT, ALL);
    let token = key.token(&claims)?;
    let mut idle = connect_with_token(&broker, &token)?;
    let mut publisher = connect_with_token(&broker, &token)?;
    let mut consumer = connect_with_token(&broker, &token)?;
    publisher.declare_queue("q", true, false)?;
    consumer.consume("q", true, 0)?;
    // Publisher and consumer are never idle.
    let mut sender = publisher.sender()?;
    let sending = thread::spawn(move || while sender.publish(to_queue("q"), true, b"m").is_ok() {});
    let receiving = thread::spawn(move || -> Result<_> {
        Ok((wait_for_close(&mut consumer)?, unix_seconds()))
    });
    let publisher_end = (wait_for_close(&mut publisher)?, unix_seconds());
    let consumer_end = receiving
        .join()
        .map_err(|_| anyhow::anyhow!("the consumer panicked"))??;
    sending
        .join()
        .map_err(|_| anyhow::anyhow!("the publisher panicked"))?;
    let expires = claims["exp"].as_f64().context("a token expires")?;
    for (words, end) in [publisher_end, consumer_end] {
        ensure!(
            words == (320, "CONNECTION_FORCED - credential expired".to_owned()),
            "{words:?}"
        );
        let late = end - expires;
        println!("the connection ended {late:.3} s after the token");
        ensure!(
            late >= -CLOCK_TOLERANCE,
            "the connection ended {late} s after the token"
        );
    }
    ensure!(wait_for_close(&mut idle)?.0 == 320);
    ensure!(error_text(connect_with_token(&broker, &token))?.contains("Login was refused"));
    Ok(())
}

/// Seconds by which the broker may close a connection early. It waits with a monotonic clock, while
/// adjustments of the system clock shift expiry by up to 5 ms in ten seconds (adjtimex: 500 ppm).
/// Tokens have a resolution of a millisecond.
const CLOCK_TOLERANCE: f64 = 0.01;

/// The system time, which decides when tokens expire.
fn unix_seconds() -> f64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs_f64()
}

/// Reads messages until the broker closes the connection. Returns code and text.
fn wait_for_close(connection: &mut Connection) -> Result<(u16, String)> {
    loop {
        let Event::Method {
            channel: 0,
            payload,
        } = connection.receive()?
        else {
            continue;
        };
        let ToClient::ConnectionClose(close) = ToClient::decode(&payload)? else {
            continue;
        };
        let words = (close.reply_code, close.reply_text.to_owned());
        connection.send(0, ToServer::ConnectionCloseOk(connection::CloseOk))?;
        return Ok(words);
    }
}

#[test]
fn logins_after_a_start_wait_for_the_keys() -> Result<()> {
    const CLIENTS: usize = 40;
    let key = Key::ed25519("k")?;
    let provider = IdentityProvider::start(&[&key])?;
    let held = provider.hold_keys();
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, &provider.section())?;
    let token = key.token(&provider.claims(HOUR, ALL))?;
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|_| scope.spawn(|| connect_with_token(&broker, &token)))
            .collect();
        wait_until(HANG, || {
            let opened = broker.metric("rabbitmq_connections_opened_total")?;
            Ok(opened >= CLIENTS as f64)
        })?;
        drop(held);
        for client in clients {
            let connected = client.join();
            connected.map_err(|_| anyhow::anyhow!("a client panicked"))??;
        }
        Ok(())
    })
}

#[test]
fn rotated_issuer_key_works_without_a_restart() -> Result<()> {
    let old = Key::ed25519("old")?;
    let new = Key::rsa("new")?;
    let provider = IdentityProvider::start(&[&old])?;
    let (_directory, broker) = broker_with_providers(&[&provider], "")?;
    connect_with_token(&broker, &old.token(&provider.claims(HOUR, ALL))?)?;
    provider.publish(&[&new]);
    connect_with_token(&broker, &new.token(&provider.claims(HOUR, ALL))?)?;
    ensure!(
        error_text(connect_with_token(
            &broker,
            &old.token(&provider.claims(HOUR, ALL))?
        ))?
        .contains("Login was refused")
    );
    ensure!(
        provider.key_requests() <= 3,
        "the broker requested the keys {} times",
        provider.key_requests()
    );
    Ok(())
}

#[test]
fn broker_keeps_keys_if_an_issuer_fails() -> Result<()> {
    let key = Key::ed25519("k")?;
    let unknown = Key::ed25519("unknown")?;
    let answers: [(u16, Vec<u8>); 7] = [
        (500, b"{\"keys\": []}".to_vec()),
        (200, Vec::new()),
        (200, b"<html>".to_vec()),
        (200, b"{\"keys\": {}}".to_vec()),
        (200, vec![b' '; 300 << 10]),
        (302, Vec::new()),
        (204, Vec::new()),
    ];
    let providers: Vec<_> = answers
        .iter()
        .map(|_| IdentityProvider::start(&[&key]))
        .collect::<Result<_>>()?;
    let (_directory, broker) = broker_with_providers(&providers.iter().collect::<Vec<_>>(), "")?;
    for (provider, (status, body)) in providers.iter().zip(&answers) {
        connect_with_token(&broker, &key.token(&provider.claims(HOUR, ALL))?)?;
        provider.answer(*status, body.clone());
    }
    // An unknown key makes the broker fetch the keys again.
    thread::scope(|scope| {
        for (index, provider) in providers.iter().enumerate() {
            let broker = &broker;
            let unknown = &unknown;
            scope.spawn(move || -> Result<()> {
                let token = unknown.token(&provider.claims(HOUR, ALL))?;
                drop(Connection::open_as(
                    broker.address,
                    &format!("user{index}"),
                    &token,
                    "/",
                ));
                Ok(())
            });
        }
    });
    wait_until(HANG, || {
        let (_, metrics) = broker.http("/metrics")?;
        let failures = metrics
            .lines()
            .find_map(|line| line.strip_prefix("warren_issuer_refresh_failures_total "));
        Ok(failures.and_then(|count| count.parse().ok()) >= Some(answers.len()))
    })?;
    let (_, metrics) = broker.http("/metrics")?;
    let ages = metrics.lines().filter_map(|line| {
        line.strip_prefix("warren_issuer_keys_timestamp_seconds{")?
            .split_once("} ")
    });
    let now = UNIX_EPOCH.elapsed()?.as_secs_f64();
    let fetched: Vec<f64> = ages.map(|(_, at)| at.parse()).collect::<Result<_, _>>()?;
    ensure!(
        fetched.len() == answers.len(),
        "not one timestamp for each issuer: {fetched:?}"
    );
    ensure!(
        fetched.iter().all(|at| (now - 600.0..=now).contains(at)),
        "the timestamps are wrong: {fetched:?}"
    );
    for (provider, answer) in providers.iter().zip(&answers) {
        ensure!(provider.key_requests() > 1, "{answer:?} was not requested");
        connect_with_token(&broker, &key.token(&provider.claims(HOUR, ALL))?)
            .with_context(|| format!("after {answer:?}"))?;
    }
    wait_until(HANG, || {
        Ok(broker.has_logged("failed to fetch the issuer's keys; cached"))
    })
}

#[test]
fn renewed_token_keeps_the_connection_and_changes_its_permissions() -> Result<()> {
    let key = Key::ed25519("k")?;
    let provider = IdentityProvider::start(&[&key])?;
    let (_directory, broker) = broker_with_providers(&[&provider], "")?;
    let short = key.token(&provider.claims(SHORT, ALL))?;
    let mut alice = connect_with_token(&broker, &short)?;
    let mut other = connect_with_token(&broker, &short)?;
    alice.declare_queue("q", true, false)?;
    alice.consume("q", true, 0)?;
    update_secret(
        &mut alice,
        &key.token(&provider.claims(HOUR, "rabbitmq.write:*/*"))?,
    )?;
    alice.expect(1, |method| matches!(method, ToClient::BasicCancel(_)))?;
    alice.expect(0, |method| {
        matches!(method, ToClient::ConnectionUpdateSecretOk(_))
    })?;
    ensure!(
        wait_for_close(&mut other)?.0 == 320,
        "the first token has not expired"
    );
    alice.publish(to_queue("q"), true, b"m")?;
    let text = get_error(&mut alice, "q")?;
    ensure!(
        text.contains("read access to queue 'q' in vhost '/' refused for user 'alice'"),
        "{text}"
    );
    for (secret, expected) in [
        ("garbage".to_owned(), "NOT_ALLOWED - Secret update failed"),
        (
            key.token(&provider.claims(HOUR, "rabbitmq.read:other/*"))?,
            "access to vhost '/' refused for user 'alice'",
        ),
    ] {
        let mut alice = connect_with_token(&broker, &key.token(&provider.claims(HOUR, ALL))?)?;
        update_secret(&mut alice, &secret)?;
        let text = error_text(alice.expect(0, |method| {
            matches!(method, ToClient::ConnectionUpdateSecretOk(_))
        }))?;
        ensure!(text.contains("530") && text.contains(expected), "{text}");
    }
    Ok(())
}

#[test]
fn passwords_work_while_the_issuer_is_unavailable() -> Result<()> {
    let key = Key::ed25519("k")?;
    let provider = IdentityProvider::start(&[&key])?;
    provider.answer(503, Vec::new());
    let (_directory, broker) = broker_with_providers(&[&provider], "")?;
    Connection::open(broker.address)?;
    let token = key.token(&provider.claims(HOUR, ALL))?;
    ensure!(error_text(connect_with_token(&broker, &token))?.contains("Login was refused"));
    provider.publish(&[&key]);
    connect_with_token(&broker, &token)?;
    Ok(())
}

#[test]
fn byte_rate_limit_applies_to_all_connections_of_a_user() -> Result<()> {
    const BYTES: usize = 32 << 10;
    let directory = DataDirectory::new()?;
    let config = "limits.user_bytes_per_second = 262144\n";
    let broker = Broker::start_with_config(&directory, config)?;
    let begin = Instant::now();
    let mut connections = [
        Connection::with_channel(broker.address)?,
        Connection::with_channel(broker.address)?,
    ];
    for connection in &mut connections {
        connection.confirm_select()?;
    }
    // The limit allows one second's worth of bytes at once. The rest takes five seconds.
    for number in 0..48 {
        connections[number % 2].publish(to_queue("q"), false, &[0; BYTES])?;
    }
    for connection in &mut connections {
        connection.wait_for_confirms(24)?;
    }
    let took = begin.elapsed();
    println!("48 messages of 32 KiB took {took:?}");
    ensure!(took >= Duration::from_secs(4), "it took {took:?}");
    let settings = Settings {
        config: "limits.user_bytes_per_second = 65535\n",
        ..Settings::default()
    };
    let text = error_text(Broker::start_with(&DataDirectory::new()?, settings))?;
    ensure!(text.contains("must be at least 65536"), "{text}");
    Ok(())
}

#[test]
fn deleting_a_user_closes_its_connections() -> Result<()> {
    let (_directory, broker) = super::broker()?;
    let user = r#"{"password": "secret", "tags": ""}"#;
    let rights = |read: &str| format!(r#"{{"configure": ".*", "write": ".*", "read": "{read}"}}"#);
    let put = |path: &str, body: &str| administer(&broker, &format!("PUT /api/{path}"), body);
    put("users/bob", user)?;
    put("permissions/%2F/bob", &rights(".*"))?;
    let mut bob = Connection::open_as(broker.address, "bob", "secret", "/")?;
    bob.declare_queue("q", true, false)?;
    bob.consume("q", true, 0)?;
    put("permissions/%2F/bob", &rights(""))?;
    bob.publish(to_queue("q"), true, b"m")?;
    ensure!(matches!(bob.receive()?, Event::Message(message) if message.body == b"m"));
    administer(&broker, "DELETE /api/users/bob", "")?;
    ensure!(bob.closed_with()? == (320, "CONNECTION_FORCED - user 'bob' is deleted".to_owned()));
    ensure!(
        error_text(Connection::open_as(broker.address, "bob", "secret", "/"))?
            .contains("Login was refused")
    );
    Ok(())
}

#[test]
fn token_of_16_kib_publishes_over_http() -> Result<()> {
    let key = Key::ed25519("k")?;
    let provider = IdentityProvider::start(&[&key])?;
    let (_directory, broker) = broker_with_providers(&[&provider], "")?;
    let mut claims = provider.claims(HOUR, &format!("{ALL} rabbitmq.tag:management"));
    claims["groups"] = json!("g".repeat(11_000));
    let token = key.token(&claims)?;
    ensure!(token.len() > 14_000, "{}", token.len());
    let message =
        r#"{"routing_key": "q", "payload": "x", "payload_encoding": "string", "properties": {}}"#;
    let publish = "POST /api/exchanges/%2F/amq.default/publish";
    let answer = http_request(
        broker.management,
        publish,
        &format!("Bearer {token}"),
        message,
    )?;
    ensure!(
        answer.starts_with("HTTP/1.1 200") && answer.ends_with(r#"{"routed":false}"#),
        "{answer}"
    );
    Ok(())
}
