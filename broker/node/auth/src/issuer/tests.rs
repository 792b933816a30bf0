//! Tests of token claims.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use warren_config::SignatureAlgorithm;

use super::super::jwt::tests::{Signer, document};
use super::*;

const ISSUER: &str = "https://login.example.com/realms/orders";
/// The current time in these tests, in seconds since the Unix epoch.
const NOW: u64 = 1_800_000_000;

fn config(more: &str) -> IssuerConfig {
    toml::from_str(&format!("issuer = '{ISSUER}'\naudience = 'orders'\n{more}")).expect("settings")
}

fn issuer(more: &str) -> Issuer {
    Issuer::new(config(more), None, Metrics::new().expect("metrics"))
}

/// Returns valid claims with `changes` applied. A null value removes the claim.
fn claims(changes: Value) -> Value {
    let mut claims = json!({
        "iss": ISSUER, "aud": "orders", "exp": NOW + 60, "sub": "alice", "scope": "orders.read:*/* other.write:*/*",
    });
    let changes = changes.as_object().expect("an object").clone();
    for (name, value) in changes {
        match value {
            Value::Null => drop(claims.as_object_mut().expect("an object").remove(&name)),
            value => claims[name] = value,
        }
    }
    claims
}

fn read(issuer: &Issuer, changes: Value) -> Result<Authenticated, TokenError> {
    let signer = Signer::new(SignatureAlgorithm::EdDSA);
    let keys = VerificationKeys::parse(&document(&[signer.public("k")])).expect("a key");
    let token = signer.token("k", &claims(changes));
    let token = UnverifiedToken::parse(token.as_bytes())?;
    let claims = token.verify(&keys, &issuer.config.algorithms)?;
    issuer.check_claims(claims, UNIX_EPOCH + Duration::from_secs(NOW))
}

fn identity(issuer: &Issuer, changes: Value) -> Arc<TokenIdentity> {
    match read(issuer, changes).expect("a good token").identity {
        Identity::Token(token) => token,
        other => panic!("{other:?}"),
    }
}

#[test]
fn issuer_and_audience_must_match_exactly() {
    let issuer = issuer("");
    for (iss, right) in [
        (json!(ISSUER), true),
        (json!(format!("{ISSUER}/")), false),
        (json!(ISSUER.to_uppercase()), false),
        (json!("https://login.example.com"), false),
        (json!([ISSUER]), false),
        (json!(null), false),
    ] {
        let expected = if right {
            None
        } else {
            Some(TokenError::Claim("iss"))
        };
        assert_eq!(read(&issuer, json!({"iss": iss})).err(), expected, "{iss}");
    }
    for (aud, right) in [
        (json!("orders"), true),
        (json!(["other", "orders"]), true),
        (json!("orders other"), false),
        (json!("order"), false),
        (json!("ORDERS"), false),
        (json!(["order", "orders2"]), false),
        (json!([["orders"]]), false),
        (json!({"orders": true}), false),
        (json!([]), false),
        (json!(null), false),
    ] {
        let expected = if right {
            None
        } else {
            Some(TokenError::Claim("aud"))
        };
        assert_eq!(read(&issuer, json!({"aud": aud})).err(), expected, "{aud}");
    }
}

#[test]
fn expiry_must_be_a_number() {
    let issuer = issuer("");
    for exp in [json!(NOW + 60), json!(NOW as f64 + 60.0)] {
        let expires = read(&issuer, json!({"exp": exp}))
            .expect("a good token")
            .expires;
        assert_eq!(expires, Some(UNIX_EPOCH + Duration::from_secs(NOW + 60)));
    }
    for exp in [
        json!(NOW),
        json!(NOW - 1),
        json!(NOW as f64 - 0.5),
        json!(0),
        json!(-1),
        json!(-1e300),
    ] {
        assert_eq!(
            read(&issuer, json!({"exp": exp})).err(),
            Some(TokenError::Expired),
            "{exp}"
        );
    }
    for exp in [
        json!(null),
        json!((NOW + 60).to_string()),
        json!([NOW + 60]),
        json!(true),
        json!({}),
    ] {
        assert_eq!(
            read(&issuer, json!({"exp": exp})).err(),
            Some(TokenError::Claim("exp")),
            "{exp}"
        );
    }
    for exp in [json!(u64::MAX), json!(1e300)] {
        assert!(
            read(&issuer, json!({"exp": exp})).is_ok(),
            "{exp} is far away"
        );
    }
}

#[test]
fn token_may_be_30_seconds_early() {
    let issuer = issuer("");
    for (nbf, expected) in [
        (json!(NOW - 1), None),
        (json!(NOW + 30), None),
        (json!(NOW + 31), Some(TokenError::NotYet)),
        (json!("0"), Some(TokenError::Claim("nbf"))),
    ] {
        assert_eq!(read(&issuer, json!({"nbf": nbf})).err(), expected, "{nbf}");
    }
}

#[test]
fn user_name_is_the_first_existing_claim() {
    let usual = issuer("");
    let own = issuer("username_claims = ['preferred_username', 'sub', 'account.name']");
    let name = |issuer, changes| identity(issuer, changes).name().to_string();
    assert_eq!(name(&usual, json!({"preferred_username": "al"})), "alice");
    assert_eq!(
        name(&usual, json!({"sub": null, "client_id": "billing"})),
        "billing"
    );
    assert_eq!(name(&own, json!({"preferred_username": "al"})), "al");
    for unusable in [json!(""), json!(5), json!("a\nb"), json!("a".repeat(256))] {
        let refused = read(&own, json!({"preferred_username": unusable})).err();
        assert_eq!(
            refused,
            Some(TokenError::NoName),
            "another claim may be somebody else's to choose"
        );
    }
    assert_eq!(
        name(&own, json!({"sub": null, "account": {"name": "inner"}})),
        "inner"
    );
    let long = "a".repeat(256);
    for sub in [
        json!(null),
        json!(""),
        json!(5),
        json!(["alice"]),
        json!("a\nb"),
        json!(long),
    ] {
        assert_eq!(
            read(&usual, json!({"sub": sub})).err(),
            Some(TokenError::NoName),
            "{sub}"
        );
    }
}

#[test]
fn scopes_without_the_prefix_are_ignored() {
    let scopes = |more: &str, changes: Value| {
        let tags = identity(&issuer(more), changes).tags().to_vec();
        tags.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let scope = json!({"scope": "orders.tag:a tag:b  order.tag:c ORDERS.tag:d orders.tag:e"});
    assert_eq!(scopes("", scope.clone()), ["a", "e"]);
    assert_eq!(scopes("scope_prefix = ''", scope.clone()), ["b"]);
    assert_eq!(scopes("scope_prefix = 'order.'", scope), ["c"]);
    assert_eq!(
        scopes(
            "",
            json!({"scope": ["orders.tag:a", "orders.tag:b orders.tag:c", 5]})
        ),
        ["a", "b orders.tag:c"]
    );
    assert_eq!(
        scopes("", json!({"scope": {"orders.tag:a": 1}})),
        [] as [&str; 0]
    );
    let more = "additional_scopes_keys = ['roles', 'resource.orders.roles']";
    let changes = json!({
        "scope": null, "roles": ["orders.tag:a"], "resource": {"orders": {"roles": ["orders.tag:b"]}},
    });
    assert_eq!(scopes(more, changes), ["a", "b"]);
    let aliases = "scope_aliases = {operator = ['orders.tag:administrator', 'orders.tag:x']}";
    assert_eq!(
        scopes(aliases, json!({"scope": "operator operators"})),
        ["administrator", "x"]
    );
}

/// Checks that the claims grant exactly these scopes, which are in alphabetical order.
#[track_caller]
fn assert_scopes(settings: &str, mut changes: Value, expected: &[&str]) {
    if changes.get("scope").is_none() {
        changes["scope"] = Value::Null;
    }
    let expected = TokenIdentity::new("alice", expected.iter().copied()).expect("few scopes");
    assert_eq!(
        *identity(&issuer(settings), changes.clone()),
        expected,
        "{changes}"
    );
}

#[test]
fn permissions_of_keycloak_need_no_setting() {
    let permissions = json!([
        {"rsname": "other"}, "orders.tag:x", {"scopes": ["orders.tag:a", "orders.tag:b orders.tag:c"]}, {"scopes": "orders.tag:d"},
    ]);
    let changes = json!({"scope": "orders.tag:e", "authorization": {"permissions": permissions}});
    assert_scopes("", changes, &["tag:a", "tag:b", "tag:c", "tag:d", "tag:e"]);
}

#[test]
fn path_of_a_claim_leads_through_objects_and_lists() {
    let settings = "additional_scopes_keys = ['a.b.c', 'https://example.com/roles']";
    for (changes, expected) in [
        (
            json!({"a": {"b": {"c": "orders.tag:a orders.tag:b"}}}),
            &["tag:a", "tag:b"][..],
        ),
        (
            json!({"a": [{"b": [{"c": ["orders.tag:a"]}, 5]}, {"b": {"c": "orders.tag:b"}}]}),
            &["tag:a", "tag:b"],
        ),
        (
            json!({"https://example.com/roles": ["orders.tag:a"]}),
            &["tag:a"],
        ),
        (json!({"a": {"b": {"c": [["orders.tag:a"]]}}}), &["tag:a"]),
        (json!({"a": [{"b": {"c": ["my orders.tag:a"]}}]}), &[]),
        (json!({"a": {"b": "orders.tag:a"}}), &[]),
        (json!({"a": {"b": ["orders.tag:a"]}}), &[]),
        (json!({"a": {"b": {"c": 5}}}), &[]),
    ] {
        assert_scopes(settings, changes, expected);
    }
}

#[test]
fn map_by_audience_grants_only_the_entry_of_the_broker() {
    let settings = "additional_scopes_keys = ['grants']";
    for own in [json!(["tag:a", "tag:b"]), json!("tag:a tag:b")] {
        let changes = json!({"grants": {"orders": own, "other": ["tag:c", "orders.tag:d"]}});
        assert_scopes(settings, changes, &["tag:a", "tag:b"]);
    }
    assert_scopes(settings, json!({"grants": {"other": "orders.tag:a"}}), &[]);
}

#[test]
fn name_of_a_role_is_not_split_at_spaces() {
    let settings = "additional_scopes_keys = ['roles']\nscope_aliases = {'Shop Staff' = ['orders.tag:a'], Staff = ['orders.tag:b']}";
    let changes = json!({"roles": ["Shop Staff", "my orders.tag:administrator"]});
    assert_scopes(settings, changes, &["tag:a"]);
}

#[test]
fn alias_adds_scopes_once() {
    let settings =
        "scope_aliases = {'orders.tag:a' = ['orders.tag:b'], 'orders.tag:b' = ['orders.tag:c']}";
    assert_scopes(
        settings,
        json!({"scope": "orders.tag:a"}),
        &["tag:a", "tag:b"],
    );
}

#[test]
fn variables_are_the_string_claims() {
    let changes = json!({
        "scope": "orders.read:{vhost}/{sub}.{team}.{list}.{number}.{missing}", "team": "*", "list": ["a"], "number": 5,
    });
    assert_scopes("", changes, &["read:{vhost}/alice.%2A.list.number.missing"]);
}

#[test]
fn authorization_details_of_the_configured_type_become_scopes() {
    let settings = "resource_server_type = 'broker'";
    let details = |kind: &str, locations: &Value, actions: Value| json!({"authorization_details": [5, {"type": kind, "locations": locations, "actions": actions}]});
    for (locations, expected) in [
        (json!("cluster:orders"), &["read:*/*/*"][..]),
        (
            json!("vrn/cluster:ord*/vhost:shop/queue:{sub}.*"),
            &["read:shop/alice.*/*"],
        ),
        (
            json!([
                "cluster:orders/exchange:e/routing-key:k",
                "cluster:*/vhost:%2F"
            ]),
            &["read:%2F/*/*", "read:*/e/k"],
        ),
        (json!("cluster:orders/queue:a/exchange:a"), &["read:*/a/*"]),
        (json!("cluster:orders/queue:a/exchange:b"), &[]),
        (json!(["cluster:order", "vhost:shop", "orders", 5]), &[]),
    ] {
        assert_scopes(
            settings,
            details("broker", &locations, json!("read")),
            expected,
        );
    }
    let own = json!("cluster:orders");
    let actions = || json!(["write", "monitoring", "impersonator", "delete"]);
    assert_scopes(
        settings,
        details("broker", &own, actions()),
        &["tag:monitoring", "write:*/*/*"],
    );
    assert_scopes(
        settings,
        details("broker", &json!("cluster:other"), actions()),
        &[],
    );
    assert_scopes(settings, details("other", &own, actions()), &[]);
    assert_scopes("", details("broker", &own, actions()), &[]);
}

#[test]
fn a_token_with_too_many_scopes_is_refused() {
    let count = warren_topology::limits::TOKEN_SCOPES + 1;
    let repeated = "orders.read:a/b ".repeat(count);
    assert!(read(&issuer(""), json!({"scope": repeated})).is_ok());
    let scope: Vec<_> = (0..count)
        .map(|number| format!("orders.read:a/{number}"))
        .collect();
    assert_eq!(
        read(&issuer(""), json!({"scope": scope})).err(),
        Some(TokenError::TooManyScopes(TooManyScopes))
    );
}

#[test]
fn token_can_have_the_permissions_of_a_user() {
    let account = "system:serviceaccount:shop:billing";
    let found = read(&issuer("rights = 'user'"), json!({"sub": account})).expect("a good token");
    assert_eq!(found.identity, Identity::User(account.into()));
    assert_eq!(
        found.expires,
        Some(UNIX_EPOCH + Duration::from_secs(NOW + 60))
    );
}

#[tokio::test]
async fn key_set_without_a_usable_key_withdraws_the_earlier_keys() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a free port");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await?;
        let _ = stream.read(&mut [0; 1_024]).await?;
        stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 11\r\n\r\n{\"keys\":[]}")
            .await
    });
    let issuer = issuer(&format!(
        "jwks_uri = 'http://{address}/'\nallow_http_on_loopback = true"
    ));
    let signer = Signer::new(SignatureAlgorithm::EdDSA);
    issuer.set_keys(VerificationKeys::parse(&document(&[signer.public("k")])).expect("a key"));
    issuer.request_keys(1, None).await;
    let token = signer.token("k", &claims(json!({})));
    let token = UnverifiedToken::parse(token.as_bytes()).expect("a token");
    assert_eq!(
        issuer.authenticate_cached(&token).err(),
        Some(JwtError::UnknownKey.into())
    );
}
