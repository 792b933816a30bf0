//! An issuer rotates its key while clients log in and renew their tokens.

use warren_testkit::AUDIENCE;

use super::*;

fn expect_renewal(connection: &mut Connection) -> Result<()> {
    connection.expect(0, |method| {
        matches!(method, ToClient::ConnectionUpdateSecretOk(_))
    })?;
    Ok(())
}

#[test]
fn renewals_succeed_directly_after_a_login_with_an_unknown_key() -> Result<()> {
    let first = Key::ed25519("first")?;
    let withdrawn = Key::ed25519("withdrawn")?;
    let provider = IdentityProvider::start(&[&first])?;
    let (_directory, broker) = broker_with_providers(&[&provider], "")?;
    let claims = provider.claims(HOUR, ALL);
    let mut connections = (0..10)
        .map(|_| connect_with_token(&broker, &first.token(&claims)?))
        .collect::<Result<Vec<_>>>()?;
    // The last key has the ID of its predecessor.
    for id in ["second", "third", "third"] {
        let text = error_text(connect_with_token(&broker, &withdrawn.token(&claims)?))?;
        ensure!(text.contains("Login was refused"), "{text}");
        let key = Key::ed25519(id)?;
        provider.publish(&[&key]);
        for connection in &mut connections {
            update_secret(connection, &key.token(&claims)?)?;
        }
        for connection in &mut connections {
            expect_renewal(connection).context(id)?;
        }
    }
    Ok(())
}

#[test]
fn management_api_accepts_a_new_key_directly_after_an_unknown_one() -> Result<()> {
    let old = Key::ed25519("old")?;
    let new = Key::ed25519("new")?;
    let provider = IdentityProvider::start(&[&old])?;
    let (_directory, broker) = broker_with_providers(&[&provider], "")?;
    let token = new.token(&provider.claims(HOUR, "rabbitmq.tag:management"))?;
    let bearer = format!("Bearer {token}");
    let answer = http_request(broker.management, "GET /api/whoami", &bearer, "")?;
    ensure!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    provider.publish(&[&new]);
    let answer = http_request(broker.management, "GET /api/whoami", &bearer, "")?;
    ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    Ok(())
}

#[test]
fn renewal_outlasts_a_failure_of_the_issuer_and_a_change_of_its_settings() -> Result<()> {
    let old = Key::ed25519("old")?;
    let new = Key::ed25519("new")?;
    let provider = IdentityProvider::start(&[&old])?;
    let (directory, broker) = broker_with_providers(&[&provider], "")?;
    let claims = provider.claims(HOUR, ALL);
    let mut alice = connect_with_token(&broker, &old.token(&claims)?)?;
    provider.answer(503, Vec::new());
    update_secret(&mut alice, &new.token(&claims)?)?;
    wait_until(HANG, || {
        Ok(broker.metric("warren_issuer_refresh_failures_total")? >= 1.0)
    })?;
    let section = provider.section();
    directory.configure(&format!("{section}scope_prefix = '{AUDIENCE}.'\n"))?;
    wait_until(HANG, || Ok(broker.has_logged("applied the new settings")))?;
    provider.publish(&[&new]);
    expect_renewal(&mut alice)
}
