//! CA certificates, certificates of the user, and token issuers.

use super::*;

#[tokio::test]
async fn a_requested_ca_is_published_before_it_signs() {
    let setup = TestNamespace::new("rotation").await;
    let secrets = setup.api::<Secret>();
    let config_maps = setup.api::<ConfigMap>();
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    setup.await_stateful_set("hello", 0).await;
    let trusted = async || {
        config_maps
            .get("hello-ca")
            .await
            .unwrap()
            .data
            .unwrap()
            .remove("ca.crt")
            .unwrap()
    };
    let first = trusted().await;
    let leaf = secrets.get("hello-tls").await.unwrap().data.unwrap();
    assert_eq!(
        setup
            .status("hello")
            .await
            .certificate_authority
            .unwrap()
            .name,
        "hello-ca"
    );
    assert_eq!(
        find(&setup.status("hello").await, TLS_READY)
            .unwrap()
            .reason,
        "Managed"
    );

    let asked = json!({"metadata": {"annotations": {"warrenmq.dev/rotate-ca": "today"}}});
    setup
        .api::<MessageQueue>()
        .patch("hello", &PatchParams::default(), &Patch::Merge(asked))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    let both = trusted().await;
    assert!(
        both.ends_with(&first) && both.matches("BEGIN CERTIFICATE").count() == 2,
        "{both}"
    );
    let binding = secrets
        .get("hello-default-user")
        .await
        .unwrap()
        .data
        .unwrap();
    assert_eq!(binding["ca.crt"].0, both.as_bytes());
    let after = secrets.get("hello-tls").await.unwrap().data.unwrap();
    assert_eq!(
        (&after["tls.crt"], &after["tls.key"]),
        (&leaf["tls.crt"], &leaf["tls.key"]),
        "it does not sign yet"
    );
    assert_eq!(setup.writes_of_reconcile("hello").await, 0);
    setup.end().await;
}

#[tokio::test]
async fn the_operator_waits_for_a_user_certificate_and_publishes_its_ca() {
    let setup = TestNamespace::new("theirs").await;
    let tls = json!({"mode": "Secret", "secretName": "theirs"});
    setup
        .apply("hello", json!({"replicas": 0, "tls": tls}))
        .await
        .unwrap();
    assert_eq!(setup.reconcile("hello").await, Outcome::Refused);
    let degraded = find(&setup.status("hello").await, DEGRADED)
        .unwrap()
        .clone();
    assert_eq!(degraded.reason, "CertificateMissing");
    assert!(
        degraded
            .message
            .starts_with("Secret theirs has no key tls.crt"),
        "{}",
        degraded.message
    );
    let entries = json!({"tls.crt": "certificate", "tls.key": "key", "ca.crt": "authority"});
    let secret = json!({"metadata": {"name": "theirs"}, "stringData": entries});
    let secret: Secret = serde_json::from_value(secret).unwrap();
    setup
        .api::<Secret>()
        .create(&PostParams::default(), &secret)
        .await
        .unwrap();
    assert_ne!(setup.reconcile("hello").await, Outcome::Refused);
    let told = setup
        .api::<ConfigMap>()
        .get("hello-ca")
        .await
        .unwrap()
        .data
        .unwrap();
    assert_eq!(told["ca.crt"], "authority");
    assert_eq!(
        setup.api::<Secret>().get_opt("hello-ca").await.unwrap(),
        None
    );

    let pem = |of: &str| format!("-----BEGIN CERTIFICATE-----\n{of}\n-----END CERTIFICATE-----\n");
    for named in [pem("first"), pem("second")] {
        let named = Patch::Merge(json!({"stringData": {"ca.crt": named}}));
        setup
            .api::<Secret>()
            .patch("theirs", &PatchParams::default(), &named)
            .await
            .unwrap();
        setup.reconcile("hello").await;
    }
    let told = setup
        .api::<ConfigMap>()
        .get("hello-ca")
        .await
        .unwrap()
        .data
        .unwrap();
    assert_eq!(told["ca.crt"], pem("second") + &pem("first"));
    setup.check_no_more_writes("hello").await;

    setup
        .api::<Secret>()
        .delete("theirs", &DeleteParams::default())
        .await
        .unwrap();
    assert_eq!(setup.reconcile("hello").await, Outcome::Refused);
    let binding = setup
        .api::<Secret>()
        .get("hello-default-user")
        .await
        .unwrap()
        .data
        .unwrap();
    assert_eq!(
        binding["ca.crt"].0,
        told["ca.crt"].as_bytes(),
        "what brokers show is still by them"
    );
    setup.end().await;
}

#[tokio::test]
async fn ca_certificates_of_an_issuer_reach_the_broker_without_a_restart() {
    let setup = TestNamespace::new("issuer").await;
    let ca = json!({"name": "corporate-ca"});
    let issuer =
        json!({"issuer": "https://login.example.com", "audience": "orders", "caConfigMapRef": ca});
    setup
        .apply("hello", json!({"replicas": 0, "auth": {"oauth": [issuer]}}))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    let missing = find(&setup.status("hello").await, USERS_READY)
        .unwrap()
        .clone();
    assert_eq!(
        (missing.status.as_str(), missing.reason.as_str()),
        ("False", "IssuerCAMissing")
    );
    assert!(
        missing
            .message
            .contains("ConfigMap corporate-ca does not exist"),
        "{}",
        missing.message
    );
    let before = setup.api::<StatefulSet>().get("hello").await.unwrap();

    let certificates = include_str!("../../../operator/tests/objects/corporate-ca.crt");
    let map: ConfigMap =
        serde_json::from_value(json!({"metadata": ca, "data": {"ca.crt": certificates}})).unwrap();
    setup
        .api::<ConfigMap>()
        .create(&PostParams::default(), &map)
        .await
        .unwrap();
    setup.reconcile("hello").await;
    assert_eq!(
        find(&setup.status("hello").await, USERS_READY),
        None,
        "nobody has asked the broker yet"
    );
    let files = setup
        .api::<ConfigMap>()
        .get("hello-config")
        .await
        .unwrap()
        .data
        .unwrap();
    assert!(files.values().any(|text| text == certificates), "{files:?}");
    assert_eq!(
        setup.api::<StatefulSet>().get("hello").await.unwrap().spec,
        before.spec
    );
    setup.end().await;
}

#[tokio::test]
async fn disabled_tls_is_reported() {
    let setup = TestNamespace::new("disabled").await;
    setup
        .apply("hello", json!({"replicas": 0, "tls": {"mode": "Disabled"}}))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    let status = setup.status("hello").await;
    let condition = find(&status, TLS_READY).unwrap();
    assert_eq!(
        (condition.status.as_str(), condition.reason.as_str()),
        ("False", "Disabled")
    );
    assert_eq!(find(&status, DEGRADED).unwrap().status, "False");
    assert_eq!(status.certificate_authority, None);
    assert_eq!(
        status.address,
        Some(format!("hello.{}.svc:5672", setup.namespace))
    );
    setup.end().await;
}
