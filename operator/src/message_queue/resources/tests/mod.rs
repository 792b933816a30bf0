//! Objects of two sample MessageQueues, compared with `tests/objects/`, and rules for all objects.

mod monitoring;
mod network;

use k8s_openapi::ByteString;
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{PodSpec, Secret};
use kube::ResourceExt;
use kube::core::ApiResource;
use proptest::prelude::*;
use serde::Serialize;
use serde_json::json;

use std::collections::BTreeMap;

use super::*;
use crate::message_queue::auth::default_user::{DefaultUser, MetricsToken, PreviousPassword};
use crate::message_queue::auth::issuer_ca::ConfigMaps;
use crate::message_queue::auth::issuer_ca::tests::config_map;
use crate::message_queue::observe::{Observed, ObservedTls};
use crate::message_queue::replication::ObservedReplication;
use crate::message_queue::resources::stateful_set::tls_secret_of;
use crate::message_queue::settings::Settings;
use crate::message_queue::tls::{Certificates, PemPair, TrustBundle};
use crate::message_queue::validate::{PlannedTls, validate};
use crate::message_queue::watch::optional_apis::InstalledApis;
use warren_client::credentials::Credentials;
use warren_crds::names::{MessageQueueKey, QUEUE_LABEL};
use warren_crds::{Auth, Issuer, MessageQueue, MessageQueueSpec, Tls, TlsMode};

/// Settings of an operator that runs in the cluster.
pub(crate) fn settings() -> Settings {
    Settings {
        broker_image: "warrenmq/broker:test".into(),
        broker_image_pull_secrets: Vec::new(),
        cluster_domain: "local".into(),
        operator_namespace: Some("warren".into()),
        operator_name: "warren/warren".into(),
        has_assigned_ids: false,
        uses_ipv6: false,
        runbook_url: None,
        job_role: crate::scaling::JobRole::default(),
    }
}

/// The plan for a MessageQueue in YAML, in a cluster with all optional APIs.
fn plan_of(manifest: &str) -> Plan {
    let mut queue: MessageQueue = serde_saphyr::from_str(manifest).unwrap();
    queue.metadata.namespace = Some("default".into());
    queue.metadata.uid = Some("0b7e4b4e-2f7c-4b8f-9a53-2d1c7f3e6a10".into());
    let default_user = DefaultUser {
        metrics_token: queue
            .spec
            .has_metrics_token()
            .then(|| MetricsToken("let me count".into())),
        ..default_user("default_user_x", "open/sesame")
    };
    let tls = match (queue.spec.tls.mode, &queue.spec.tls.secret_name) {
        (TlsMode::Managed, _) => ObservedTls::Managed(Box::new(certificates())),
        (TlsMode::CertManager, _) => ObservedTls::Secret {
            name: "hello-cert-manager".into(),
            secret: Some(Box::new(issued_secret())),
            trust_bundle: Some(trust_bundle()),
        },
        (TlsMode::Secret, name) => ObservedTls::Secret {
            name: name.clone().unwrap(),
            secret: Some(Box::new(tls_secret())),
            trust_bundle: Some(trust_bundle()),
        },
        (TlsMode::Disabled, _) => ObservedTls::Disabled,
    };
    let broker_names = MessageQueueKey::new("default", &queue.name_any()).broker_names("local");
    let issuer_config_maps = config_map(
        "corporate-ca",
        "ca.crt",
        include_str!("../../../../tests/objects/corporate-ca.crt"),
    );
    let observed = Observed {
        replication: (queue.spec.replicas > 1).then(|| ObservedReplication {
            pods: Vec::new(),
            claims: Vec::new(),
            members: None,
            certificates: Box::new(certificates()),
        }),
        queue,
        objects: Objects::default(),
        volume_claim: None,
        default_user,
        lacks_default_user: false,
        broker_names,
        tls,
        migrations: Vec::new(),
        issuer_config_maps,
        apis: InstalledApis::all(),
    };
    let plan = Plan::new(&observed, &settings()).unwrap();
    validate(&plan, &observed).unwrap();
    plan
}

/// A default user whose password was changed.
fn default_user(username: &str, password: &str) -> DefaultUser {
    DefaultUser {
        credentials: Credentials {
            username: username.into(),
            password: password.into(),
        },
        next: None,
        previous: Some(PreviousPassword {
            password: "let me in".into(),
            until: 3_600,
        }),
        rotated_for: Some("monday".into()),
        metrics_token: None,
    }
}

fn pem_pair(name: &str) -> PemPair {
    PemPair {
        certificate: format!("certificate {name}\n"),
        key: format!("key {name}\n"),
    }
}

pub(crate) fn certificates() -> Certificates {
    Certificates {
        ca: pem_pair("of authorities"),
        leaf: pem_pair("leaf"),
        leaf_not_after: 0,
        due_in: std::time::Duration::from_secs(60),
        overdue: None,
    }
}

fn tls_secret() -> Secret {
    let entries =
        ["tls.crt", "tls.key"].map(|key| (key.to_owned(), format!("{key} of somebody else\n")));
    Secret {
        data: Some(
            entries
                .map(|(key, text)| (key, ByteString(text.into_bytes())))
                .into(),
        ),
        ..Secret::default()
    }
}

/// CA certificates of a Secret whose CA was replaced.
fn trust_bundle() -> TrustBundle {
    TrustBundle {
        certificates: "ca.crt of somebody else\nthe one before\n".into(),
        former_until: vec![3_600],
    }
}

/// The same Secret with the annotation of cert-manager.
fn issued_secret() -> Secret {
    let mut secret = tls_secret();
    secret.annotations_mut().insert(
        "cert-manager.io/certificate-name".into(),
        "hello-cert-manager".into(),
    );
    secret
}

pub(crate) fn plan(spec: MessageQueueSpec) -> Plan {
    Plan {
        spec,
        ..plan_of(include_str!(
            "../../../../../deploy/samples/messagequeue.yaml"
        ))
    }
}

/// Compares the objects of a plan with a file in `tests/objects/`. With `WARREN_UPDATE` set, the
/// file is written instead.
fn check_objects(plan: &Plan, file: &str) {
    let mut objects = Objects::build(plan);
    // These alerts show the formats of all.
    if let Some(rule) = &mut objects.prometheus_rule {
        let shown = [
            "BrokerDown",
            "BrokerHasNoPod",
            "VirtualHostFull",
            "DeclarationsNotReady",
            "SubscribedMessagesDropped",
            "QueueHasNoConsumers",
            "QueueHasDeadLetters",
        ];
        let rules = &mut rule.spec.groups[0].rules;
        rules.retain(|it| shown.contains(&it.alert.as_str()));
    }
    let text = objects.to_yaml().join("---\n");
    let path = format!("{}/tests/objects/{file}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("WARREN_UPDATE").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap();
    assert!(
        text == expected,
        "{path} is out of date: run with WARREN_UPDATE=1 and check the difference:\n{text}"
    );
}

pub(super) fn yaml(object: &impl Serialize) -> String {
    serde_saphyr::to_string(object).unwrap()
}

fn stateful_set_spec(plan: &Plan) -> StatefulSetSpec {
    Objects::build(plan).stateful_set.unwrap().spec.unwrap()
}

fn pod(plan: &Plan) -> PodSpec {
    stateful_set_spec(plan).template.spec.unwrap()
}

fn config_hash(plan: &Plan) -> String {
    let metadata = stateful_set_spec(plan).template.metadata.unwrap();
    metadata.annotations.unwrap()["warrenmq.dev/config-hash"].clone()
}

#[test]
fn the_sample_becomes_these_objects() {
    check_objects(
        &plan_of(include_str!(
            "../../../../../deploy/samples/messagequeue.yaml"
        )),
        "sample.yaml",
    );
}

#[test]
fn every_field_reaches_its_object() {
    check_objects(
        &plan_of(include_str!(
            "../../../../../deploy/samples/messagequeue-all-fields.yaml"
        )),
        "all-fields.yaml",
    );
}

#[test]
fn several_replicas_become_these_objects() {
    check_objects(&plan_of(REPLICAS), "replicas.yaml");
}

const REPLICAS: &str = include_str!("../../../../../deploy/samples/messagequeue-replicas.yaml");

#[test]
fn only_the_first_broker_creates_the_cluster_and_only_once() {
    let mut plan = plan_of(REPLICAS);
    let founders = |plan: &Plan| -> Vec<String> {
        let files = config_files(plan).into_iter();
        let founders = files.filter(|(_, file)| file.contains("\nbootstrap = true\n"));
        founders.map(|(name, _)| name).collect()
    };
    assert_eq!(founders(&plan), ["orders-0.toml"]);
    let set = stateful_set_spec(&plan);
    let before = config_files(&plan);
    assert_eq!(before.len(), 3, "a file for each pod");
    plan.replication.as_mut().unwrap().creates_cluster = false;
    assert_eq!(founders(&plan), [""; 0]);
    assert_eq!(stateful_set_spec(&plan), set, "no broker restarts");
}

#[test]
fn records_between_brokers_can_be_compressed() {
    let mut plan = plan_of(REPLICAS);
    let compression = |plan: &Plan| {
        let file = toml::from_str::<toml::Table>(config_file(&Objects::build(plan))).unwrap();
        let compression = file["cluster"].get("compression").cloned();
        compression.and_then(|value| value.as_bool())
    };
    assert_eq!(compression(&plan), None);
    plan.spec.config = serde_json::from_value(json!({"cluster": {"compression": true}})).unwrap();
    assert_eq!(compression(&plan), Some(true));
}

#[test]
fn brokers_and_their_readiness_probes_get_the_election_timeout() {
    let mut plan = plan_of(REPLICAS);
    let config = json!({"cluster": {"electionTimeoutSeconds": 20}});
    plan.spec.config = serde_json::from_value(config).unwrap();
    let file = toml::from_str::<toml::Table>(config_file(&Objects::build(&plan))).unwrap();
    assert_eq!(file["cluster"]["election_timeout_seconds"], 20.into());
    let pod = stateful_set_spec(&plan).template.spec.unwrap();
    let probe = pod.containers[0].readiness_probe.clone().unwrap();
    let tolerated = (probe.failure_threshold.unwrap() - 1) * probe.period_seconds.unwrap();
    assert_eq!(tolerated, 20);
}

#[test]
fn the_cluster_is_configured_while_it_is_stopped() {
    let mut plan = plan_of(REPLICAS);
    let running = config_files(&plan);
    plan.spec.replicas = 0;
    assert_eq!(config_files(&plan), running);
    assert_eq!(stateful_set_spec(&plan).replicas, Some(0));
    let config = Objects::build(&plan).config;
    assert_eq!(
        config_map::configured_replicas(&plan.queue, config.as_ref()),
        3
    );
}

#[test]
fn the_same_plan_builds_the_same_objects() {
    let plan = plan(MessageQueueSpec::default());
    assert_eq!(Objects::build(&plan), Objects::build(&plan));
}

#[test]
fn the_pod_meets_the_restricted_pod_security_standard() {
    let manifest = include_str!("../../../../../deploy/samples/messagequeue-all-fields.yaml");
    let pod = pod(&plan_of(manifest));
    let context = pod.security_context.clone().unwrap();
    assert_eq!(context.run_as_non_root, Some(true));
    assert_eq!(context.seccomp_profile.unwrap().type_, "RuntimeDefault");
    assert!(pod.host_network.is_none() && pod.host_pid.is_none() && pod.host_ipc.is_none());
    assert_eq!(pod.automount_service_account_token, Some(false));
    for container in pod
        .containers
        .iter()
        .chain(pod.init_containers.iter().flatten())
    {
        let context = container.security_context.clone().unwrap();
        assert_eq!(context.allow_privilege_escalation, Some(false));
        assert_eq!(context.read_only_root_filesystem, Some(true));
        assert_eq!(context.capabilities.clone().unwrap().drop.unwrap(), ["ALL"]);
        assert!(context.capabilities.unwrap().add.is_none() && context.privileged.is_none());
        assert!(
            container
                .ports
                .iter()
                .flatten()
                .all(|port| port.host_port.is_none())
        );
    }
    for volume in pod.volumes.unwrap() {
        let is_secrets_store = volume
            .csi
            .is_some_and(|csi| csi.driver == "secrets-store.csi.k8s.io");
        assert!(volume.host_path.is_none() && (volume.projected.is_some() || is_secrets_store));
    }
}

#[test]
fn a_stopped_queue_keeps_its_objects_and_its_volume() {
    let spec = stateful_set_spec(&plan(MessageQueueSpec {
        replicas: 0,
        ..MessageQueueSpec::default()
    }));
    assert_eq!(spec.replicas, Some(0));
    let retention = spec.persistent_volume_claim_retention_policy.unwrap();
    assert_eq!(retention.when_scaled.as_deref(), Some("Retain"));
    assert_eq!(retention.when_deleted.as_deref(), Some("Retain"));
}

#[test]
fn pods_restart_for_another_user_and_not_for_another_password() {
    let before = plan(MessageQueueSpec::default());
    let with = |username: &str, password: &str| Plan {
        default_user: default_user(username, password),
        ..before.clone()
    };
    let user = before.default_user.credentials.username.as_str();
    assert_eq!(config_hash(&before), config_hash(&with(user, "another")));
    assert_ne!(
        config_hash(&before),
        config_hash(&with("another", "open/sesame"))
    );
}

#[test]
fn pods_do_not_restart_for_another_certificate() {
    let before = plan(MessageQueueSpec::default());
    let mut renewed = certificates();
    renewed.leaf.certificate = "certificate renewed\n".into();
    renewed.ca.certificate = "certificate of one authority\n".into();
    let after = Plan {
        tls: PlannedTls::Managed(Box::new(renewed)),
        ..before.clone()
    };
    let before = Objects::build(&before);
    let after = Objects::build(&after);
    assert_ne!(before.tls_secret, after.tls_secret);
    assert_eq!(before.stateful_set, after.stateful_set);
}

#[test]
fn without_tls_the_service_has_the_other_port_and_no_certificate_is_mounted() {
    let tls = Tls {
        mode: TlsMode::Disabled,
        ..Tls::default()
    };
    let manifest = "{apiVersion: warrenmq.dev/v1beta1, kind: MessageQueue, metadata: {name: hello}, spec: {tls: {mode: Disabled}}}";
    let plan = plan_of(manifest);
    assert_eq!(plan.spec.tls, tls);
    let objects = Objects::build(&plan);
    assert_eq!((objects.ca_secret, objects.ca_config_map), (None, None));
    let service = objects.client_service.unwrap().spec.unwrap();
    assert_eq!(service.ports.unwrap()[0].port, AMQP_PORT);
    let volumes = pod(&plan).volumes.unwrap().into_iter();
    let volumes: Vec<_> = volumes.map(|volume| volume.name).collect();
    assert_eq!(volumes, ["config", "nodes"]);
    let uri = objects.default_user.unwrap().data.unwrap()["uri"].0.clone();
    assert!(uri.starts_with(b"amqp://") && uri.ends_with(b":5672/%2F"));
}

#[test]
fn a_certificate_of_the_user_is_mounted_and_its_ca_is_published() {
    let plan = plan_of(
        "{apiVersion: warrenmq.dev/v1beta1, kind: MessageQueue, metadata: {name: hello}, spec: {tls: {mode: Secret, secretName: theirs}}}",
    );
    let objects = Objects::build(&plan);
    assert_eq!((objects.ca_secret, objects.tls_secret), (None, None));
    let certificates = trust_bundle().certificates;
    let config_map = objects.ca_config_map.unwrap().data.unwrap();
    assert_eq!(config_map["ca.crt"], certificates);
    let user = objects.default_user.unwrap();
    assert_eq!(
        user.data.as_ref().unwrap()["ca.crt"].0,
        certificates.as_bytes()
    );
    assert_eq!(
        user.annotations()["warrenmq.dev/former-authorities-until"],
        "3600"
    );
    let text = yaml(&pod(&plan).volumes);
    assert!(text.contains("name: theirs"), "{text}");
}

fn issued_by(issuers: Vec<Issuer>) -> Plan {
    plan(MessageQueueSpec {
        auth: Auth {
            oauth: issuers,
            ..Auth::default()
        },
        ..MessageQueueSpec::default()
    })
}

fn config_files(plan: &Plan) -> BTreeMap<String, String> {
    Objects::build(plan).config.unwrap().data.unwrap()
}

/// The configuration file of the first broker.
pub(crate) fn config_file(objects: &Objects) -> &str {
    let files = objects.config.as_ref().unwrap().data.as_ref().unwrap();
    let is_first = |(name, _): &(&String, &String)| name.ends_with("-0.toml");
    files.iter().find(is_first).unwrap().1
}

/// Token issuers in the configuration file of the broker, and the rest of the file.
fn configured_issuers(plan: &Plan) -> (Vec<toml::Table>, toml::Table) {
    let mut file: toml::Table = config_file(&Objects::build(plan)).parse().unwrap();
    let issuers = match file.remove("authentication") {
        Some(authentication) => authentication["issuers"].clone().try_into().unwrap(),
        None => Vec::new(),
    };
    (issuers, file)
}

proptest! {
    #[test]
    fn values_of_an_issuer_cannot_add_other_settings(texts in prop::collection::vec(any::<String>(), 4)) {
        let [audience, claim, alias, scope] = <[String; 4]>::try_from(texts).unwrap();
        let issuer = json!({
            "issuer": "https://a", "audience": audience, "usernameClaims": [claim], "scopePrefix": scope,
            "scopeAliases": {alias.as_str(): [scope]}, "clientId": claim, "clientScope": scope,
        });
        let (issuers, rest) = configured_issuers(&issued_by(vec![serde_json::from_value(issuer).unwrap()]));
        let expected = json!([{
            "issuer": "https://a", "audience": audience, "username_claims": [claim], "scope_prefix": scope,
            "scope_aliases": {alias: [scope]}, "rights": "scopes", "client_id": claim, "client_scope": scope,
        }]);
        prop_assert_eq!(serde_json::to_value(issuers).unwrap(), expected);
        prop_assert_eq!(rest, configured_issuers(&issued_by(Vec::new())).1);
    }
}

#[test]
fn pods_do_not_restart_for_other_issuers_or_their_ca_certificates() {
    let issuer = |name: &str| {
        let issuer = json!({"issuer": name, "audience": "orders", "caConfigMapRef": {"name": "corporate-ca"}});
        serde_json::from_value(issuer).unwrap()
    };
    let none = issued_by(Vec::new());
    let one = issued_by(vec![issuer("https://a")]);
    let without_ca = Plan {
        issuer_config_maps: ConfigMaps::new(),
        ..one.clone()
    };
    for other in [
        issued_by(vec![issuer("https://a"), issuer("https://b")]),
        without_ca,
        none,
    ] {
        assert_ne!(config_files(&other), config_files(&one));
        assert_eq!(stateful_set_spec(&other), stateful_set_spec(&one));
    }
}

#[test]
fn missing_ca_certificates_do_not_prevent_a_start() {
    let manifest = include_str!("../../../../../deploy/samples/messagequeue-all-fields.yaml");
    let complete = plan_of(manifest);
    let missing = Plan {
        issuer_config_maps: ConfigMaps::new(),
        ..complete.clone()
    };
    let (issuers, _) = configured_issuers(&missing);
    let file = issuers[0]["ca"]
        .as_str()
        .unwrap()
        .strip_prefix("/etc/warren/")
        .unwrap();
    assert_eq!(
        config_files(&complete)[file],
        include_str!("../../../../tests/objects/corporate-ca.crt")
    );
    assert_eq!(
        config_files(&missing).into_keys().collect::<Vec<_>>(),
        ["orders-0.toml"]
    );
}

#[test]
fn the_certificate_of_cert_manager_has_all_broker_names_and_is_mounted() {
    let tls = "{mode: CertManager, issuerRef: {name: ca}, certificateDuration: 90m}";
    let manifest = format!(
        "{{apiVersion: warrenmq.dev/v1beta1, kind: MessageQueue, metadata: {{name: hello}}, spec: {{tls: {tls}}}}}"
    );
    let objects = Objects::build(&plan_of(&manifest));
    let spec = serde_json::to_value(&objects.certificate.as_ref().unwrap().spec).unwrap();
    let dns_names = [
        "hello.default.svc",
        "hello",
        "hello.default",
        "hello.default.svc.local",
        "*.hello-nodes.default.svc",
        "*.hello-nodes.default.svc.local",
        "localhost",
    ];
    let expected = json!({
        "secretName": "hello-cert-manager",
        "commonName": "hello.default.svc",
        "dnsNames": dns_names,
        "ipAddresses": ["127.0.0.1"],
        "duration": "1h30m0s",
        "usages": ["digital signature", "server auth"],
        "privateKey": {"algorithm": "ECDSA", "size": 256, "encoding": "PKCS8", "rotationPolicy": "Always"},
        "issuerRef": {"name": "ca", "kind": "Issuer", "group": "cert-manager.io"},
    });
    assert_eq!(spec, expected);
    assert_eq!((objects.ca_secret, objects.tls_secret), (None, None));
    assert_eq!(
        objects.ca_config_map.unwrap().data.unwrap()["ca.crt"],
        trust_bundle().certificates
    );
    assert_eq!(
        tls_secret_of(&objects.stateful_set.unwrap()),
        Some("hello-cert-manager")
    );
}

#[test]
fn names_and_selectors_do_not_depend_on_the_specification() {
    let [one, other] = [
        plan(MessageQueueSpec::default()),
        plan_of(
            "{apiVersion: warrenmq.dev/v1beta1, kind: MessageQueue, metadata: {name: hello}, spec: {image: other, replicas: 0}}",
        ),
    ]
    .map(|plan| Objects::build(&plan).stateful_set.unwrap());
    assert_eq!(
        one.spec.as_ref().unwrap().selector,
        other.spec.as_ref().unwrap().selector
    );
    assert_eq!(
        (one.name_any(), one.labels()),
        (other.name_any(), other.labels())
    );
}

/// The API server refuses an object whose kind or name is missing in the chart. Other unit tests do
/// not use the chart's rules.
#[test]
fn chart_allows_the_operator_to_write_every_owned_object() {
    let rbac = include_str!("../../../../../charts/warren/templates/_helpers.tpl");
    let admission = include_str!("../../../../../charts/warren/admission-policies.yaml");
    let admission: serde_json::Value = serde_saphyr::from_str(admission).unwrap();
    let admission = admission["objects"].to_string();
    let samples = [
        include_str!("../../../../../deploy/samples/messagequeue-all-fields.yaml"),
        REPLICAS,
        "{apiVersion: warrenmq.dev/v1beta1, kind: MessageQueue, metadata: {name: hello}, \
         spec: {tls: {mode: CertManager, issuerRef: {name: ca}}}}",
    ]
    .map(plan_of)
    .map(|plan| (Objects::build(&plan), plan.queue.name));
    for resource in ALL {
        let ApiResource { kind, plural, .. } = resource.api();
        let (name, queue) = samples
            .iter()
            .find_map(|(objects, queue)| Some((resource.metadata(objects)?.name.clone()?, queue)))
            .unwrap_or_else(|| panic!("no sample has the {kind}"));
        let suffix = name.strip_prefix(queue.as_str()).unwrap();
        for (file, text, entry) in [
            ("templates/_helpers.tpl", rbac, plural.clone()),
            ("admission-policies.yaml", &admission, plural),
            ("admission-policies.yaml", &admission, format!("'{suffix}'")),
        ] {
            assert!(
                text.contains(&entry),
                "{kind} {name}: add {entry} to charts/warren/{file}"
            );
        }
    }
}

#[test]
fn all_objects_are_in_the_namespace_of_their_message_queue() {
    let plan = plan_of(include_str!(
        "../../../../../deploy/samples/messagequeue-all-fields.yaml"
    ));
    let objects = Objects::build(&plan);
    let owned: Vec<_> = ALL.iter().filter_map(|it| it.metadata(&objects)).collect();
    assert!(owned.len() > 10);
    for metadata in owned {
        assert_eq!(metadata.namespace.as_ref(), Some(&plan.queue.namespace));
    }
}

#[test]
fn a_spread_constraint_without_selector_applies_to_the_broker_pods() {
    let manifest = include_str!("../../../../../deploy/samples/messagequeue-all-fields.yaml");
    let constraints = pod(&plan_of(manifest)).topology_spread_constraints.unwrap();
    let selector = constraints[0]
        .label_selector
        .clone()
        .unwrap()
        .match_labels
        .unwrap();
    assert_eq!(selector[QUEUE_LABEL], "orders");
}

#[test]
fn settings_of_the_specification_reach_the_configuration_file() {
    let file = |config: serde_json::Value| {
        let plan = plan(MessageQueueSpec {
            config: serde_json::from_value(config).unwrap(),
            ..MessageQueueSpec::default()
        });
        toml::from_str::<toml::Table>(config_file(&Objects::build(&plan))).unwrap()
    };
    let settings = file(json!({
        "maxMessageBytes": 5, "logging": {"filter": "warn", "format": "JSON"}, "memory": {"highWatermark": 0.5},
    }));
    assert_eq!(settings["max_message_bytes"].as_integer(), Some(5));
    assert_eq!(settings["logging"]["format"].as_str(), Some("json"));
    let watermark = &settings["memory"]["high_watermark"];
    assert_eq!(watermark.as_float(), Some(0.5));
    let bytes = file(json!({"memory": {"highWatermark": 16_777_216}}));
    let watermark = &bytes["memory"]["high_watermark"];
    assert_eq!(watermark.as_integer(), Some(16_777_216));
}

#[test]
fn a_pod_has_requests_unless_it_has_limits() {
    let requests = |resources: serde_json::Value| {
        let plan = plan(MessageQueueSpec {
            resources: serde_json::from_value(resources).unwrap(),
            ..MessageQueueSpec::default()
        });
        let container = pod(&plan).containers.remove(0);
        serde_json::to_value(container.resources.unwrap().requests).unwrap()
    };
    assert_eq!(
        requests(json!(null)),
        json!({"cpu": "50m", "memory": "64Mi"})
    );
    assert_eq!(
        requests(json!({"limits": {"memory": "32Mi"}})),
        json!({"cpu": "50m"})
    );
    assert_eq!(
        requests(json!({"requests": {"cpu": "2"}})),
        json!({"cpu": "2", "memory": "64Mi"})
    );
}

#[test]
fn broker_without_a_memory_limit_gets_its_request() {
    let has_variable = |resources: serde_json::Value| {
        let plan = plan(MessageQueueSpec {
            resources: serde_json::from_value(resources).unwrap(),
            ..MessageQueueSpec::default()
        });
        let container = pod(&plan).containers.remove(0);
        let variables = container.env.unwrap();
        variables
            .iter()
            .any(|variable| variable.name == "POD_MEMORY_REQUEST")
    };
    let memory = json!({"memory": "4Gi"});
    assert!(has_variable(json!({"requests": memory})));
    assert!(!has_variable(json!({"requests": memory, "limits": memory})));
    assert!(!has_variable(json!(null)));
}

#[test]
fn a_cluster_can_assign_users_to_pods() {
    let plan = Plan {
        has_assigned_ids: true,
        ..plan(MessageQueueSpec::default())
    };
    let context = pod(&plan).security_context.unwrap();
    let ids = (context.run_as_user, context.run_as_group, context.fs_group);
    assert_eq!(ids, (None, None, None));
    assert_eq!(context.run_as_non_root, Some(true));
}

#[test]
fn a_cluster_with_ipv6_has_brokers_that_listen_on_it() {
    let plan = Plan {
        uses_ipv6: true,
        ..plan(MessageQueueSpec::default())
    };
    let objects = Objects::build(&plan);
    let file = config_file(&objects);
    assert!(file.contains(r#"metrics = "[::]:15692""#), "{file}");
    assert!(!file.contains("0.0.0.0"), "{file}");
}
