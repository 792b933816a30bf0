//! The Secrets of one MessageQueue: default user, CA and TLS certificate.
//!
//! | Secret | entries | content |
//! | --- | --- | --- |
//! | `<name>-default-user` | see [`DefaultUserSecret`] | everything that a client needs to connect |
//! | `<name>-ca` | `tls.crt`, `tls.key` | all trusted CA certificates, the newest first, and their keys |
//! | `<name>-tls` | `tls.crt`, `tls.key` | certificate of the brokers |
//! | | `ca.crt` | all trusted CA certificates |
//! | `<name>-nodes-tls` | `tls.crt`, `tls.key` | certificate for connections between brokers |
//! | | `ca.crt`, `ca.key` | its CA certificates and their keys |
//!
//! The operator reads its own state from these Secrets, so readers and builders of their entries
//! are both in this file.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;

use super::owned::{OwnedResource, Stage};
use super::{Objects, metadata};
use crate::message_queue::auth::default_user::{DefaultUser, MetricsToken, PreviousPassword};
use crate::message_queue::tls::{Certificates, PemPair, StoredCertificates, TrustBundle};
use crate::message_queue::validate::{Plan, PlannedTls};
use warren_client::credentials::{Credentials, NextPassword};
use warren_client::encoded;
use warren_crds::names::MessageQueueKey;

/// Entry with a certificate in PEM.
pub(crate) const CERTIFICATE_ENTRY: &str = "tls.crt";

/// Entry with the private key of the certificate, in PEM.
pub(crate) const KEY_ENTRY: &str = "tls.key";

/// Entry with the CA certificates that clients must trust, in PEM.
pub(crate) const CA_ENTRY: &str = "ca.crt";

/// Entry of the default user's Secret with the bearer token for metrics.
pub(super) const METRICS_TOKEN_ENTRY: &str = "metrics-token";

/// Entry with the keys of the CA for connections between brokers, in PEM. Pods do not mount it.
const CA_KEY_ENTRY: &str = "ca.key";

/// Annotation of the default user's Secret: expiry of each former CA certificate in the trust
/// bundle, as Unix time.
const FORMER_CA_ANNOTATION: &str = "warrenmq.dev/former-authorities-until";

/// Type of Secrets with a certificate and its key.
const TLS_TYPE: &str = "kubernetes.io/tls";

/// Client frameworks know an AMQP 0-9-1 broker by this binding type.
const BINDING_TYPE: &str = "rabbitmq";
const PROVIDER: &str = "warren";
const VIRTUAL_HOST: &str = "/";

/// Entries that the broker reads from the default user's Secret. All of them always exist:
/// Kubernetes does not mount a volume with a missing entry.
pub(super) const BROKER_ENTRIES: [&str; 5] = [
    "username",
    "password",
    "next-password",
    "previous-password",
    "previous-password-until",
];

/// Secret of the default user.
///
/// Its entries follow the Service Binding specification 1.1 ("Well-known Secret Entries"). The
/// other entries belong to password rotation: the broker reads them, except `password-rotated-for`,
/// the last value of the annotation that asks for a rotation. A broker that namespaces share also has
/// the entry `metrics-token`.
pub struct DefaultUserSecret;

impl OwnedResource for DefaultUserSecret {
    type Object = Secret;

    const STAGE: Stage = Stage::Credentials;

    fn name(queue: &MessageQueueKey) -> String {
        format!("{}-default-user", queue.name)
    }

    fn build(plan: &Plan) -> Option<Secret> {
        let user = &plan.default_user;
        let Credentials { username, password } = &user.credentials;
        let host = plan.queue.client_host();
        let mut entries = BTreeMap::from([
            ("type", BINDING_TYPE.to_owned()),
            ("provider", PROVIDER.to_owned()),
            ("uri", uri(plan, &host)),
            ("host", host),
            ("port", plan.tls.amqp_port().to_string()),
            ("username", username.clone()),
            ("password", password.clone()),
            ("virtual-host", VIRTUAL_HOST.to_owned()),
            ("next-password", String::new()),
            ("previous-password", String::new()),
            ("previous-password-until", String::new()),
        ]);
        if let Some(NextPassword(next)) = &user.next {
            entries.insert("next-password", next.clone());
        }
        if let Some(previous) = &user.previous {
            entries.insert("previous-password", previous.password.clone());
            entries.insert("previous-password-until", previous.until.to_string());
        }
        if let Some(rotated_for) = &user.rotated_for {
            entries.insert("password-rotated-for", rotated_for.clone());
        }
        if let Some(MetricsToken(token)) = &user.metrics_token {
            entries.insert(METRICS_TOKEN_ENTRY, token.clone());
        }
        if let Some(trust_bundle) = plan.tls.trust_bundle() {
            entries.insert(CA_ENTRY, trust_bundle);
        }
        Some(Secret {
            metadata: ObjectMeta {
                annotations: former_ca_annotation(plan),
                ..metadata::<Self>(plan)
            },
            type_: Some(format!("servicebinding.io/{BINDING_TYPE}")),
            data: Some(encode(entries)),
            ..Secret::default()
        })
    }
}

fn uri(plan: &Plan, host: &str) -> String {
    let Credentials { username, password } = &plan.default_user.credentials;
    format!(
        "{}://{}:{}@{host}:{}/{}",
        plan.tls.amqp_scheme(),
        encoded(username),
        encoded(password),
        plan.tls.amqp_port(),
        encoded(VIRTUAL_HOST)
    )
}

/// Records how long to keep distributing replaced CAs. External CAs aren't stored anywhere else that could track this.
fn former_ca_annotation(plan: &Plan) -> Option<BTreeMap<String, String>> {
    let PlannedTls::Secret {
        trust_bundle: Some(trust_bundle),
        ..
    } = &plan.tls
    else {
        return None;
    };
    let until: Vec<String> = trust_bundle
        .former_until
        .iter()
        .map(i64::to_string)
        .collect();
    (!until.is_empty()).then(|| BTreeMap::from([(FORMER_CA_ANNOTATION.into(), until.join(" "))]))
}

/// Reads the default user from its Secret. Returns `None` if name or password is missing.
pub(crate) fn read_default_user(secret: &Secret) -> Option<DefaultUser> {
    let previous = text(secret, "previous-password").map(|password| PreviousPassword {
        password,
        until: text(secret, "previous-password-until")
            .and_then(|until| until.parse().ok())
            .unwrap_or(0),
    });
    Some(DefaultUser {
        credentials: Credentials {
            username: text(secret, "username")?,
            password: text(secret, "password")?,
        },
        next: text(secret, "next-password").map(NextPassword),
        previous,
        rotated_for: entry(secret, "password-rotated-for"),
        metrics_token: text(secret, METRICS_TOKEN_ENTRY).map(MetricsToken),
    })
}

/// Reads the trust bundle that clients have from the default user's Secret.
pub(crate) fn read_trust_bundle(default_user: &Secret) -> TrustBundle {
    let until = default_user.annotations().get(FORMER_CA_ANNOTATION);
    TrustBundle {
        certificates: text(default_user, CA_ENTRY).unwrap_or_default(),
        former_until: until
            .into_iter()
            .flat_map(|until| until.split(' '))
            .filter_map(|end| end.parse().ok())
            .collect(),
    }
}

/// Secret with the CA certificates and their keys. Only the operator reads it.
pub(crate) struct CaSecret;

impl OwnedResource for CaSecret {
    type Object = Secret;

    const STAGE: Stage = Stage::Credentials;

    fn name(queue: &MessageQueueKey) -> String {
        format!("{}-ca", queue.name)
    }

    fn build(plan: &Plan) -> Option<Secret> {
        let ca = &managed_certificates(plan)?.ca;
        Some(tls_secret::<Self>(plan, pem_entries(ca)))
    }
}

/// Secret with the certificate of the brokers, which their pods mount.
pub(crate) struct TlsSecret;

impl OwnedResource for TlsSecret {
    type Object = Secret;

    const STAGE: Stage = Stage::Credentials;

    fn name(queue: &MessageQueueKey) -> String {
        format!("{}-tls", queue.name)
    }

    fn build(plan: &Plan) -> Option<Secret> {
        let certificates = managed_certificates(plan)?;
        let mut entries = pem_entries(&certificates.leaf);
        entries.insert(CA_ENTRY, certificates.ca.certificate.clone());
        Some(tls_secret::<Self>(plan, entries))
    }
}

/// Secret with the certificate and CA for traffic between brokers.
///
/// The CA is dedicated, because brokers accept any certificate that it signs as a cluster member.
pub(crate) struct NodesTlsSecret;

impl OwnedResource for NodesTlsSecret {
    type Object = Secret;

    const STAGE: Stage = Stage::Credentials;

    fn name(queue: &MessageQueueKey) -> String {
        format!("{}-nodes-tls", queue.name)
    }

    fn build(plan: &Plan) -> Option<Secret> {
        let certificates = &plan.replication.as_ref()?.certificates;
        let mut entries = pem_entries(&certificates.leaf);
        entries.insert(CA_ENTRY, certificates.ca.certificate.clone());
        entries.insert(CA_KEY_ENTRY, certificates.ca.key.clone());
        Some(tls_secret::<Self>(plan, entries))
    }
}

fn managed_certificates(plan: &Plan) -> Option<&Certificates> {
    match &plan.tls {
        PlannedTls::Managed(certificates) => Some(certificates),
        PlannedTls::Disabled | PlannedTls::Secret { .. } => None,
    }
}

fn tls_secret<R: OwnedResource>(plan: &Plan, entries: BTreeMap<&str, String>) -> Secret {
    Secret {
        metadata: metadata::<R>(plan),
        type_: Some(TLS_TYPE.into()),
        data: Some(encode(entries)),
        ..Secret::default()
    }
}

fn pem_entries(pair: &PemPair) -> BTreeMap<&'static str, String> {
    BTreeMap::from([
        (CERTIFICATE_ENTRY, pair.certificate.clone()),
        (KEY_ENTRY, pair.key.clone()),
    ])
}

fn encode(entries: BTreeMap<&str, String>) -> BTreeMap<String, ByteString> {
    entries
        .into_iter()
        .map(|(key, value)| (key.to_owned(), ByteString(value.into_bytes())))
        .collect()
}

/// Reads the certificates that the operator issued from their two Secrets. Missing entries are
/// empty.
pub(crate) fn read_certificates(objects: &Objects) -> StoredCertificates {
    StoredCertificates {
        ca: read_pem_pair(objects.ca_secret.as_ref()),
        leaf: read_pem_pair(objects.tls_secret.as_ref()),
        trust_bundle: text_or_empty(objects.tls_secret.as_ref(), CA_ENTRY),
    }
}

/// Reads the certificates for connections between brokers. Missing entries are empty.
pub(crate) fn read_node_certificates(secret: Option<&Secret>) -> StoredCertificates {
    let authorities = text_or_empty(secret, CA_ENTRY);
    StoredCertificates {
        ca: PemPair {
            certificate: authorities.clone(),
            key: text_or_empty(secret, CA_KEY_ENTRY),
        },
        leaf: read_pem_pair(secret),
        trust_bundle: authorities,
    }
}

fn read_pem_pair(secret: Option<&Secret>) -> PemPair {
    PemPair {
        certificate: text_or_empty(secret, CERTIFICATE_ENTRY),
        key: text_or_empty(secret, KEY_ENTRY),
    }
}

fn text_or_empty(secret: Option<&Secret>, key: &str) -> String {
    secret
        .and_then(|secret| text(secret, key))
        .unwrap_or_default()
}

/// An entry that is UTF-8 and not empty.
pub(crate) fn text(secret: &Secret, key: &str) -> Option<String> {
    entry(secret, key).filter(|text| !text.is_empty())
}

/// An entry that is UTF-8.
fn entry(secret: &Secret, key: &str) -> Option<String> {
    String::from_utf8(secret.data.as_ref()?.get(key)?.0.clone()).ok()
}
