use k8s_openapi::api::core::v1::{LocalObjectReference, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::*;
use crate::message_queue::replication::{ObservedReplication, update_members};
use crate::message_queue::resources::service_monitor::{ServiceMonitor, ServiceMonitorSpec};
use crate::message_queue::resources::tests::{certificates, settings};
use crate::message_queue::volumes::retention::deleted_claims;
use warren_client::credentials::Credentials;
use warren_crds::{MessageQueue, MessageQueueStatus};

fn observed(spec: MessageQueueSpec, objects: Objects) -> Observed {
    let mut queue = MessageQueue::new("hello", spec);
    queue.metadata.namespace = Some("default".into());
    queue.metadata.uid = Some("ours".into());
    Observed {
        queue,
        objects,
        volume_claim: None,
        default_user: DefaultUser {
            credentials: Credentials {
                username: "u".into(),
                password: "p".into(),
            },
            next: None,
            previous: None,
            rotated_for: None,
            metrics_token: None,
        },
        lacks_default_user: false,
        broker_names: Vec::new(),
        tls: ObservedTls::Disabled,
        replication: None,
        migrations: Vec::new(),
        issuer_config_maps: ConfigMaps::new(),
        apis: InstalledApis::default(),
    }
}

/// Returns the plan of a MessageQueue if it is valid.
fn valid_plan(observed: &Observed, settings: &Settings) -> Result<Plan, Refusal> {
    let plan = Plan::new(observed, settings)?;
    validate(&plan, observed).map(|()| plan)
}

fn validate_spec(spec: MessageQueueSpec) -> Result<Plan, Refusal> {
    valid_plan(&observed(spec, Objects::default()), &settings())
}

fn validate_objects(objects: Objects) -> Result<(), Refusal> {
    let observed = observed(MessageQueueSpec::default(), objects);
    valid_plan(&observed, &settings()).map(|_| ())
}

/// A Service with the name of the client Service, and with this owner.
fn service_of(owner_uid: &str, controller: bool) -> Service {
    let owner = OwnerReference {
        uid: owner_uid.into(),
        controller: Some(controller),
        ..OwnerReference::default()
    };
    Service {
        metadata: ObjectMeta {
            name: Some("hello".into()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        ..Service::default()
    }
}

fn with_service(service: Service) -> Objects {
    Objects {
        client_service: Some(service),
        ..Objects::default()
    }
}

fn foreign(kind: &str, name: &str) -> Refusal {
    Refusal::Foreign {
        kind: kind.into(),
        name: name.into(),
    }
}

/// The plan for `spec.image`, by an operator with this default image.
fn plan_with_images(image: Option<&str>, default: &str) -> Plan {
    let spec = MessageQueueSpec {
        image: image.map(Into::into),
        ..MessageQueueSpec::default()
    };
    let settings = Settings {
        broker_image: default.into(),
        ..settings()
    };
    valid_plan(&observed(spec, Objects::default()), &settings).unwrap()
}

#[test]
fn the_default_image_is_used_unless_the_specification_has_one() {
    assert_eq!(plan_with_images(None, "default").image, "default");
    assert_eq!(plan_with_images(Some("own"), "default").image, "own");
}

#[test]
fn the_default_image_has_default_pull_secrets() {
    let names = |image: Option<&str>, own: &[&str]| {
        let secret = |name: &&str| LocalObjectReference {
            name: (*name).to_owned(),
        };
        let spec = MessageQueueSpec {
            image: image.map(Into::into),
            image_pull_secrets: own.iter().map(secret).collect(),
            ..MessageQueueSpec::default()
        };
        let settings = Settings {
            broker_image_pull_secrets: vec!["registry".into()],
            ..settings()
        };
        let plan = valid_plan(&observed(spec, Objects::default()), &settings).unwrap();
        let secrets = plan.image_pull_secrets.into_iter();
        secrets.map(|secret| secret.name).collect::<Vec<_>>()
    };
    assert_eq!(names(None, &[]), ["registry"]);
    assert_eq!(names(None, &["own"]), ["own"]);
    assert_eq!(names(Some("other"), &[]), [""; 0]);
}

#[test]
fn another_default_image_counts_as_another_release_if_it_is_used() {
    assert_ne!(
        plan_with_images(None, "one").release,
        plan_with_images(None, "two").release
    );
    assert_eq!(
        plan_with_images(Some("own"), "one").release,
        plan_with_images(Some("own"), "two").release
    );
}

#[test]
fn foreign_monitoring_objects_are_omitted_without_a_refusal() {
    let mut observed = observed(MessageQueueSpec::default(), Objects::default());
    observed.apis = InstalledApis::all();
    let foreign = ServiceMonitor::new("hello", ServiceMonitorSpec::default());
    observed.objects.service_monitor = Some(foreign);
    let mut desired = Objects::build(&valid_plan(&observed, &settings()).unwrap());
    let omission = omit_foreign_monitoring(&mut desired, &observed.objects).unwrap();
    assert_eq!(omission.reason, Reason::OwnershipConflict);
    assert!(desired.service_monitor.is_none() && desired.prometheus_rule.is_some());
}

#[test]
fn an_even_number_of_replicas_is_refused_also_if_an_earlier_definition_accepts_it() {
    for replicas in [-1, 2, 4, 7] {
        let refusal = validate_spec(MessageQueueSpec {
            replicas,
            ..MessageQueueSpec::default()
        })
        .unwrap_err();
        assert_eq!(refusal, Refusal::Replicas { replicas });
        assert_eq!(refusal.reason(), Reason::InvalidSpec);
    }
}

#[test]
fn a_declared_user_cannot_have_the_name_of_the_default_user() {
    let user = json!({"users": [{"name": "u", "passwordSecretRef": {"name": "s"}}]});
    let refusal = validate_spec(MessageQueueSpec {
        auth: serde_json::from_value(user).unwrap(),
        ..MessageQueueSpec::default()
    })
    .unwrap_err();
    assert_eq!(
        refusal,
        Refusal::DefaultUser {
            name: "u".into(),
            secret: "hello-default-user".into()
        }
    );
    assert_eq!(refusal.reason(), Reason::InvalidSpec);
}

#[test]
fn objects_of_another_controller_are_refused() {
    let refused = Err(foreign("Service", "hello"));
    for (uid, controller, expected) in [
        ("ours", true, Ok(())),
        ("theirs", true, refused.clone()),
        ("ours", false, refused),
    ] {
        let objects = with_service(service_of(uid, controller));
        assert_eq!(validate_objects(objects), expected);
    }
}

/// Validates mode CertManager. `issued_for` is the Certificate that the Secret belongs to, if the
/// Secret exists.
fn validate_cert_manager(
    issued_for: Option<&str>,
    is_mounted: bool,
    is_installed: bool,
) -> Result<Plan, Refusal> {
    let tls = json!({"mode": "CertManager", "issuerRef": {"name": "ca"}});
    let spec = MessageQueueSpec {
        tls: serde_json::from_value(tls).unwrap(),
        ..MessageQueueSpec::default()
    };
    let secret = issued_for.map(|name| {
        json!({
            "metadata": {"name": "hello-cert-manager", "annotations": {"cert-manager.io/certificate-name": name}},
            "data": {"tls.crt": "eA==", "tls.key": "eA=="},
        })
    });
    let sources = json!([{"secret": {"name": "hello-cert-manager"}}]);
    let volume = json!({"name": "tls", "projected": {"sources": sources}});
    let owner =
        json!({"apiVersion": "", "kind": "", "name": "", "uid": "ours", "controller": true});
    let set = json!({
        "metadata": {"name": "hello", "ownerReferences": [owner]},
        "spec": {"selector": {}, "serviceName": "", "template": {"spec": {"containers": [], "volumes": [volume]}}},
    });
    let objects = Objects {
        stateful_set: is_mounted.then(|| serde_json::from_value(set).unwrap()),
        ..Objects::default()
    };
    let mut observed = observed(spec, objects);
    observed.tls = ObservedTls::Secret {
        name: "hello-cert-manager".into(),
        secret: secret.map(|secret| serde_json::from_value(secret).unwrap()),
        trust_bundle: None,
    };
    if is_installed {
        observed.apis = InstalledApis::all();
    }
    valid_plan(&observed, &settings())
}

#[test]
fn a_broker_waits_for_its_certificate_and_keeps_it_without_cert_manager() {
    let ours = Some("hello-cert-manager");
    for (issued_for, is_mounted, awaits_certificate) in [
        (None, false, true),
        // The Secret may have expired since a broker used it.
        (ours, false, true),
        (ours, true, false),
    ] {
        let plan = validate_cert_manager(issued_for, is_mounted, true).unwrap();
        assert_eq!(plan.awaits_certificate(), awaits_certificate);
    }
    assert_eq!(
        validate_cert_manager(None, false, false).map(|_| ()),
        Err(Refusal::NoCertManager)
    );
    let kept = validate_cert_manager(ours, true, false).unwrap();
    assert!(!kept.awaits_certificate());
    assert!(kept.tls.issuance().unwrap().not_ready.is_some());
}

#[test]
fn no_broker_joins_with_the_volume_of_an_earlier_cluster() {
    let time = |second| Some(Time(Timestamp::from_second(second).unwrap()));
    let claim = |ordinal: i32, created| PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(format!("data-hello-{ordinal}")),
            creation_timestamp: time(created),
            ..ObjectMeta::default()
        },
        ..PersistentVolumeClaim::default()
    };
    let validated = |first: Option<i64>, others, joined_replicas| {
        let spec = MessageQueueSpec {
            replicas: 3,
            ..MessageQueueSpec::default()
        };
        let mut observed = observed(spec, Objects::default());
        observed.queue.metadata.creation_timestamp = time(10);
        observed.queue.status = Some(MessageQueueStatus {
            joined_replicas,
            ..MessageQueueStatus::default()
        });
        observed.volume_claim = first.map(|created| claim(0, created));
        observed.replication = Some(ObservedReplication {
            pods: Vec::new(),
            claims: vec![claim(1, others), claim(2, others)],
            members: None,
            certificates: Box::new(certificates()),
        });
        valid_plan(&observed, &settings()).map(|_| ())
    };
    let refused = Err(Refusal::OldVolumes {
        claims: vec!["data-hello-1".into(), "data-hello-2".into()],
        first: "data-hello-0".into(),
    });
    assert_eq!(validated(None, 9, None), refused);
    assert_eq!(validated(Some(11), 9, Some(1)), refused, "it grows");
    assert_eq!(validated(Some(9), 9, None), Ok(()), "all are kept");
    assert_eq!(validated(None, 10, None), Ok(()), "all are new");
    assert_eq!(validated(Some(11), 9, None), Ok(()), "one is restored");
    assert_eq!(validated(Some(11), 9, Some(3)), Ok(()), "one was lost");
}

#[test]
fn cert_manager_does_not_overwrite_a_foreign_secret() {
    assert_eq!(
        validate_cert_manager(Some("theirs"), false, true).map(|_| ()),
        Err(foreign("Secret", "hello-cert-manager"))
    );
}

#[test]
fn foreign_objects_are_refused_only_if_the_specification_needs_their_names() {
    let metadata = ObjectMeta {
        name: Some("hello".into()),
        ..ObjectMeta::default()
    };
    let objects = Objects {
        tls_secret: Some(Secret {
            metadata: metadata.clone(),
            ..Secret::default()
        }),
        network_policy: Some(NetworkPolicy {
            metadata,
            ..NetworkPolicy::default()
        }),
        ..Objects::default()
    };
    assert_eq!(validate_objects(objects.clone()), Ok(()));
    let spec = MessageQueueSpec {
        network_policy: serde_json::from_value(json!({})).unwrap(),
        ..MessageQueueSpec::default()
    };
    let refusal = valid_plan(&observed(spec, objects), &settings()).unwrap_err();
    assert_eq!(refusal, foreign("NetworkPolicy", "hello"));
}

#[test]
fn an_orphan_of_the_operator_is_adopted() {
    let mut orphan = service_of("theirs", false);
    orphan.metadata.labels = Some(MessageQueueKey::new("default", "hello").labels());
    assert_eq!(validate_objects(with_service(orphan.clone())), Ok(()));

    let mut of_another_queue = orphan.clone();
    of_another_queue.metadata.labels = Some(MessageQueueKey::new("default", "other").labels());
    let mut without_labels = orphan.clone();
    without_labels.metadata.labels = None;
    let mut controlled = orphan;
    controlled.metadata.owner_references = service_of("theirs", true).metadata.owner_references;
    for service in [of_another_queue, without_labels, controlled] {
        assert!(validate_objects(with_service(service)).is_err());
    }
}

fn validate_arguments(length: usize) -> Result<(), Refusal> {
    let binding =
        json!({"source": "x", "destination": "q", "arguments": {"a": "x".repeat(length)}});
    let spec = MessageQueueSpec {
        topology: serde_json::from_value(json!({"bindings": [binding]})).unwrap(),
        ..MessageQueueSpec::default()
    };
    validate_spec(spec).map(|_| ())
}

#[test]
fn the_length_of_all_declarations_is_limited() {
    assert_eq!(validate_arguments(DECLARATIONS_LENGTH_MAX / 2), Ok(()));
    let refusal = validate_arguments(DECLARATIONS_LENGTH_MAX).unwrap_err();
    assert!(
        matches!(refusal, Refusal::TooLong { length } if length > DECLARATIONS_LENGTH_MAX),
        "{refusal}"
    );
}

#[test]
fn node_port_needs_its_port() {
    let spec = json!({"service": {"type": "NodePort", "nodePorts": {"amqps": 30_671}}});
    let refusal = validate_spec(serde_json::from_value(spec).unwrap()).err();
    assert_eq!(refusal, Some(Refusal::NodePort { port: "amqps" }));
}

fn audience_with(service_accounts: Value) -> Result<Option<String>, Refusal> {
    let auth = json!({"serviceAccounts": service_accounts});
    let spec = MessageQueueSpec {
        auth: serde_json::from_value(auth).unwrap(),
        ..MessageQueueSpec::default()
    };
    validate_spec(spec).map(|plan| plan.audience())
}

#[test]
fn a_service_account_is_declared_either_with_or_without_its_namespace() {
    let twice = json!([{"name": "a"}, {"name": "a", "namespace": "default"}]);
    let user = "system:serviceaccount:default:a".to_owned();
    assert_eq!(
        audience_with(twice),
        Err(Refusal::SameServiceAccount { user })
    );
    let different = json!([{"name": "a"}, {"name": "a", "namespace": "other"}]);
    assert_eq!(
        audience_with(different),
        Ok(Some("hello.default.svc".into()))
    );
    assert_eq!(audience_with(json!([])), Ok(None));
}

#[test]
fn a_refusal_contains_the_cause_and_the_solution() {
    assert_eq!(
        foreign("Service", "hello").to_string(),
        "Service hello already exists and does not belong to this MessageQueue, so the operator will not overwrite it: delete it, or give the \
         MessageQueue another name"
    );
}

#[test]
fn labels_of_tools_are_not_inherited() {
    let labels = [
        ("tenant", "orders"),
        ("example.com/cost-center", "4711"),
        ("app.kubernetes.io/instance", "shop"),
        ("argocd.argoproj.io/instance", "shop"),
    ];
    let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let inherited = inherited_labels(&labels.into());
    let keys: Vec<_> = inherited.keys().map(String::as_str).collect();
    assert_eq!(keys, ["example.com/cost-center", "tenant"]);
}

#[test]
fn a_queue_is_declared_once() {
    let topology = |other: Value| {
        let queues = json!([{"name": "q"}, other]);
        let topology = serde_json::from_value(json!({"queues": queues})).unwrap();
        validate_spec(MessageQueueSpec {
            topology,
            ..MessageQueueSpec::default()
        })
    };
    assert!(topology(json!({"name": "q", "vhost": "shop"})).is_ok());
    let refusal = topology(json!({"name": "q", "vhost": "/"})).unwrap_err();
    assert_eq!(refusal.reason(), Reason::InvalidSpec);
}

#[test]
fn policy_cannot_have_the_name_of_a_queue_with_its_own_policy() {
    let with_queue = |queue: Value| {
        let policy = json!({"name": "q", "pattern": ".*", "definition": {"max-length": 1}});
        validate_spec(MessageQueueSpec {
            topology: serde_json::from_value(json!({"queues": [queue], "policies": [policy]}))
                .unwrap(),
            ..MessageQueueSpec::default()
        })
    };
    assert!(with_queue(json!({"name": "q"})).is_ok());
    let refusal = with_queue(json!({"name": "q", "deadLetters": {}})).unwrap_err();
    assert!(matches!(refusal, Refusal::SamePolicy { .. }), "{refusal}");
}

#[test]
fn no_change_restarts_a_single_broker_whose_claim_is_deleted() {
    let claim =
        json!({"metadata": {"name": "data-hello-0", "deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let refusal = Refusal::VolumeDeleted {
        claims: vec!["data-hello-0".into()],
    };
    for (pods, expected) in [(1, Err(refusal)), (0, Ok(()))] {
        let mut observed = observed(MessageQueueSpec::default(), Objects::default());
        observed.objects = Objects::build(&valid_plan(&observed, &settings()).unwrap());
        let set = observed.objects.stateful_set.as_mut().unwrap();
        set.status.get_or_insert_default().replicas = pods;
        observed.volume_claim = serde_json::from_value(claim.clone()).unwrap();
        assert_eq!(valid_plan(&observed, &settings()).map(drop), expected);
    }
}

#[tokio::test]
async fn cluster_does_not_shrink_to_a_broker_whose_claim_is_deleted() {
    let mut observed = observed(MessageQueueSpec::default(), Objects::default());
    observed
        .queue
        .status
        .get_or_insert_default()
        .joined_replicas = Some(3);
    let claim =
        json!({"metadata": {"name": "data-hello-0", "deletionTimestamp": "2026-01-01T00:00:00Z"}});
    observed.volume_claim = serde_json::from_value(claim).unwrap();
    observed.replication = Some(ObservedReplication {
        pods: Vec::new(),
        claims: Vec::new(),
        members: None,
        certificates: Box::new(certificates()),
    });
    let mut plan = valid_plan(&observed, &settings()).unwrap();
    let kept = update_members(None, &mut plan, &mut observed)
        .await
        .unwrap();
    assert!(
        kept.message.contains("data-hello-0 is still needed"),
        "{}",
        kept.message
    );
    assert_eq!(
        deleted_claims(&plan, &observed).unwrap().reason,
        Reason::VolumeDeleted
    );
}
