//! Issuers in `spec.auth.oauth`: the operator's generated objects, used by a real broker with
//! tokens of an identity provider.

use std::ffi::OsStr;

use k8s_openapi::api::core::v1::ConfigMap;
use warren_crds::MessageQueue;
use warren_operator::message_queue::auth::default_user::DefaultUser;
use warren_operator::message_queue::auth::issuer_ca::ConfigMaps;
use warren_operator::message_queue::observe::{Observed, ObservedTls};
use warren_operator::message_queue::resources::Objects;
use warren_operator::message_queue::validate::{Plan, validate};
use warren_operator::message_queue::watch::optional_apis::InstalledApis;
use warren_testkit::{AUDIENCE, IdentityProvider, Key};

use super::*;

/// Writes the generated files to `directory` and returns the broker's configuration with paths in
/// `directory`.
fn mount(directory: &DataDirectory, auth: Value, issuer_config_maps: ConfigMaps) -> Result<String> {
    let queue = json!({
        "apiVersion": "warrenmq.dev/v1beta1", "kind": "MessageQueue",
        "metadata": {"name": "hello", "namespace": "default", "uid": "1"},
        "spec": {"tls": {"mode": "Disabled"}, "auth": auth},
    });
    let credentials = Credentials {
        username: "operator".into(),
        password: "sesame".into(),
    };
    let observed = Observed {
        queue: serde_json::from_value::<MessageQueue>(queue)?,
        objects: Objects::default(),
        volume_claim: None,
        default_user: DefaultUser {
            credentials,
            next: None,
            previous: None,
            rotated_for: None,
            metrics_token: None,
        },
        lacks_default_user: false,
        broker_names: Vec::new(),
        tls: ObservedTls::Disabled,
        migrations: Vec::new(),
        issuer_config_maps,
        apis: InstalledApis::default(),
        replication: None,
    };
    let settings = warren_operator::message_queue::settings::Settings {
        broker_image: "broker".into(),
        broker_image_pull_secrets: Vec::new(),
        cluster_domain: "cluster.local".into(),
        operator_namespace: None,
        operator_name: "operator".into(),
        has_assigned_ids: false,
        uses_ipv6: false,
        runbook_url: None,
        job_role: warren_operator::scaling::JobRole::default(),
    };
    let plan = Plan::new(&observed, &settings)?;
    validate(&plan, &observed)?;
    let objects = Objects::build(&plan);
    let user = directory.path().join("default-user");
    std::fs::create_dir(&user)?;
    let secret = objects.default_user.context("no Secret")?;
    for (name, value) in secret.data.context("it has entries")? {
        std::fs::write(user.join(name), value.0)?;
    }
    let config_map = objects.config.context("no ConfigMap")?;
    let mut files = config_map.data.context("it has files")?;
    let config = files
        .remove("hello-0.toml")
        .context("no broker configuration")?;
    for (name, text) in files {
        std::fs::write(directory.path().join(name), text)?;
    }
    Ok(config.replace("/etc/warren", &directory.path().display().to_string()))
}

#[test]
fn token_of_a_declared_issuer_grants_its_scopes() -> Result<()> {
    let key = Key::ed25519("k")?;
    let provider = IdentityProvider::start(&[&key])?;
    let issuer = json!({
        "issuer": provider.issuer, "audience": AUDIENCE, "algorithms": ["EdDSA"], "usernameClaims": ["sub"],
        "caConfigMapRef": {"name": "corporate-ca"}, "scopeAliases": {"reader": ["rabbitmq.read:*/orders"]},
    });
    let data = [("ca.crt".to_owned(), provider.authority.clone())].into();
    let config_maps = [(
        "corporate-ca".to_owned(),
        ConfigMap {
            data: Some(data),
            ..ConfigMap::default()
        },
    )]
    .into();
    let directory = DataDirectory::new()?;
    let config = mount(&directory, json!({"oauth": [issuer]}), config_maps)?;
    let broker = Broker::start_with_config(&directory, &config)?;

    let mut operator = Connection::open_as(broker.address, "operator", "sesame", "/")?;
    operator.declare_queue("orders", true, false)?;
    operator.declare_queue("secrets", true, false)?;
    let claims = |scope: &str| provider.claims(Duration::from_secs(3_600), scope);
    let connect_with_token = |token: String| Connection::open_as(broker.address, "", &token, "/");
    let mut alice = connect_with_token(key.token(&claims("reader"))?)?;
    ensure!(alice.get("orders")?.is_none());
    ensure!(
        alice.get("secrets").is_err(),
        "the alias allows another queue"
    );

    let with = |claim: &str, value: &str| {
        let mut claims = claims("reader");
        claims[claim] = value.into();
        key.token(&claims)
    };
    let refused = [
        ("another scope", key.token(&claims("other"))?),
        ("another audience", with("aud", "another")?),
        ("another issuer", with("iss", "https://login.example.com")?),
        (
            "a key of nobody",
            Key::ed25519("k")?.token(&claims("reader"))?,
        ),
        (
            "an algorithm that is not declared",
            Key::rsa("k")?.token(&claims("reader"))?,
        ),
    ];
    for (reason, token) in refused {
        ensure!(
            connect_with_token(token).is_err(),
            "accepted in spite of {reason}"
        );
    }
    Ok(())
}

#[test]
fn broker_accepts_every_valid_field_and_address() -> Result<()> {
    let sample = include_str!("../../deploy/samples/messagequeue-all-fields.yaml");
    let sample: MessageQueue = serde_saphyr::from_str(sample)?;
    let mut auth = serde_json::to_value(&sample.spec.auth)?;
    let oauth = auth["oauth"]
        .as_array_mut()
        .context("the sample lacks a field")?;
    for address in [
        "https://a",
        "https://A-1.b:1/",
        "https://login.example.com:65535/%zz/*~;=@:,+$&!._-//",
    ] {
        oauth.push(json!({"issuer": address, "jwksUri": format!("{address}?a=/?"), "audience": "\"'\\\n\u{0}"}));
    }
    let directory = DataDirectory::new()?;
    let file = directory.path().join("warren.toml");
    std::fs::write(&file, mount(&directory, auth, ConfigMaps::new())?)?;
    let shown = Broker::output(&[
        OsStr::new("config"),
        OsStr::new("show"),
        OsStr::new("--config"),
        file.as_os_str(),
    ])?;
    ensure!(
        shown.status.success(),
        "{}",
        String::from_utf8_lossy(&shown.stderr)
    );
    Ok(())
}
