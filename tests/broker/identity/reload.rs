//! Issuers that are added, changed or removed in the configuration file of a running broker.

use warren_testkit::AUDIENCE;

use super::*;

/// Values of `field` in the log lines that contain `words`.
fn logged_values(broker: &Broker, words: &str, field: &str) -> Vec<String> {
    let has_words = |line: &Value| {
        line["message"]
            .as_str()
            .is_some_and(|message| message.contains(words))
    };
    let lines = broker.log_lines().into_iter().filter(has_words);
    lines
        .map(|line| line[field].as_str().unwrap_or_default().to_owned())
        .collect()
}

/// Waits until the broker logs this change.
fn wait_for_change(broker: &Broker, change: &str) -> Result<()> {
    let is_logged = || {
        logged_values(broker, "applied the new settings", "changes")
            .iter()
            .any(|logged_values| logged_values.contains(change))
    };
    wait_until(HANG, || Ok(is_logged())).with_context(|| change.to_owned())
}

#[test]
fn removed_issuer_closes_only_its_own_connections() -> Result<()> {
    let key = Key::ed25519("k")?;
    let first = IdentityProvider::start(&[&key])?;
    let second = IdentityProvider::start(&[&key])?;
    let (directory, broker) = broker_with_providers(&[&first], "")?;
    let token = |provider: &IdentityProvider| key.token(&provider.claims(HOUR, ALL));
    let mut guest = Connection::with_channel(broker.address)?;
    guest.declare_queue("q", true, false)?;
    let mut alice = connect_with_token(&broker, &token(&first)?)?;
    ensure!(
        error_text(connect_with_token(&broker, &token(&second)?))?.contains("Login was refused")
    );

    directory.configure(&format!("{}{}", first.section(), second.section()))?;
    wait_for_change(&broker, &format!("issuer {} added", second.issuer))?;
    wait_for_keys(&broker, 2)?;
    let mut other = connect_with_token(&broker, &token(&second)?)?;
    ensure!(
        alice.get("q")?.is_none(),
        "a client of the remaining issuer gets no answer"
    );

    directory.configure(&second.section())?;
    let (code, text) = wait_for_close(&mut alice)?;
    ensure!(
        code == 320 && text.ends_with("its issuer is no longer trusted"),
        "{text}"
    );
    ensure!(
        error_text(connect_with_token(&broker, &token(&first)?))?.contains("Login was refused")
    );
    ensure!(
        guest.get("q")?.is_none() && other.get("q")?.is_none(),
        "other clients get no answer"
    );
    let (_, metrics) = broker.http("/metrics")?;
    let issuers: Vec<_> = metrics
        .lines()
        .filter(|line| line.starts_with("warren_issuer_keys_timestamp"))
        .collect();
    ensure!(
        issuers.len() == 1 && issuers[0].contains(&second.issuer),
        "{issuers:?}"
    );
    Ok(())
}

#[test]
fn changed_issuer_settings_close_only_affected_connections() -> Result<()> {
    let key = Key::ed25519("k")?;
    let provider = IdentityProvider::start(&[&key])?;
    let with = |alias: &str| {
        format!(
            "{}scope_aliases = {{staff = ['{AUDIENCE}.{alias}']}}\n",
            provider.section()
        )
    };
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, &with("read:*/*"))?;
    wait_for_keys(&broker, 1)?;
    let token = |scope: &str| key.token(&provider.claims(HOUR, scope));
    let mut alice = connect_with_token(&broker, &token(ALL)?)?;
    let mut bob = connect_with_token(&broker, &token("staff")?)?;
    alice.declare_queue("q", true, false)?;
    ensure!(bob.get("q")?.is_none());

    directory.configure(&with("write:*/*"))?;
    let (code, text) = wait_for_close(&mut bob)?;
    ensure!(
        code == 320 && text.ends_with("the settings for its issuer have changed"),
        "{text}"
    );
    let text = get_error(&mut connect_with_token(&broker, &token("staff")?)?, "q")?;
    ensure!(
        text.contains("read access to queue 'q' in vhost '/' refused"),
        "{text}"
    );
    ensure!(alice.get("q")?.is_none());
    Ok(())
}

#[test]
fn invalid_file_changes_nothing_and_settings_that_need_a_restart_are_logged_once() -> Result<()> {
    const RESTART: &str = "some changed settings take effect only after a restart";
    let key = Key::ed25519("k")?;
    let first = IdentityProvider::start(&[&key])?;
    let second = IdentityProvider::start(&[&key])?;
    let (directory, broker) = broker_with_providers(&[&first], "")?;
    let token = |provider: &IdentityProvider| key.token(&provider.claims(HOUR, ALL));
    let mut alice = connect_with_token(&broker, &token(&first)?)?;
    let refused = |expected: &str| -> Result<bool> {
        Ok(broker
            .http("/metrics")?
            .1
            .lines()
            .any(|line| line == format!("warren_config_refused {expected}")))
    };

    directory.configure(&format!("max_message_bytes = 0\n{}", second.section()))?;
    wait_until(HANG, || refused("1"))?;
    let errors = || {
        logged_values(
            &broker,
            "is invalid; the previous settings stay in use",
            "error",
        )
    };
    wait_until(HANG, || Ok(!errors().is_empty()))?;
    let errors = errors();
    ensure!(
        errors.len() == 1 && errors[0].contains("max_message_bytes: is 0"),
        "{errors:?}"
    );
    ensure!(
        error_text(connect_with_token(&broker, &token(&second)?))?.contains("Login was refused")
    );
    connect_with_token(&broker, &token(&first)?)?;

    directory.configure(&format!("max_message_bytes = 1000\n{}", first.section()))?;
    wait_until(HANG, || refused("0"))?;
    wait_until(HANG, || {
        Ok(!logged_values(&broker, RESTART, "sections").is_empty())
    })?;
    directory.configure(&format!(
        "max_message_bytes = 1000\n{}{}",
        first.section(),
        second.section()
    ))?;
    wait_for_change(&broker, &format!("issuer {} added", second.issuer))?;
    ensure!(logged_values(&broker, RESTART, "sections") == ["[\"max_message_bytes\"]"]);
    alice.declare_queue("q", true, false)?;
    Ok(())
}
