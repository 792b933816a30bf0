//! The Certificate that asks cert-manager for the TLS certificate of the brokers.

use super::metadata;
use super::owned::{OwnedResource, Stage};
use crate::message_queue::tls::COMMON_NAME_MAX;
use crate::message_queue::tls::cert_manager::{Certificate, CertificateSpec, PrivateKey};
use crate::message_queue::validate::Plan;
use crate::message_queue::watch::optional_apis::InstalledApis;
use warren_crds::names::MessageQueueKey;
use warren_crds::{MessageQueue, TlsMode};

/// Request to cert-manager. It exists only if `spec.tls.mode` is CertManager.
pub(crate) struct TlsCertificate;

impl OwnedResource for TlsCertificate {
    type Object = Certificate;

    const STAGE: Stage = Stage::CertificateRequest;
    const HAS_OPTIONAL_API: bool = true;

    /// Also the name of cert-manager's Secret. It differs from the Managed mode's Secret, so that the two controllers don't
    /// overwrite each other after a mode change.
    fn name(queue: &MessageQueueKey) -> String {
        format!("{}-cert-manager", queue.name)
    }

    fn build(plan: &Plan) -> Option<Certificate> {
        let tls = &plan.spec.tls;
        if tls.mode != TlsMode::CertManager {
            return None;
        }
        let (ip_addresses, dns_names) = plan
            .broker_names
            .iter()
            .cloned()
            .partition(|name| name.parse::<std::net::IpAddr>().is_ok());
        Some(Certificate {
            metadata: metadata::<Self>(plan),
            spec: CertificateSpec {
                secret_name: Self::name(&plan.queue),
                // A self-signed certificate is its own issuer, and the issuer name can't be empty.
                common_name: plan
                    .broker_names
                    .iter()
                    .find(|name| name.len() <= COMMON_NAME_MAX)
                    .cloned(),
                dns_names,
                ip_addresses,
                duration: go_duration(tls.lifetimes().certificate.as_secs()),
                usages: vec!["digital signature".into(), "server auth".into()],
                private_key: PrivateKey {
                    algorithm: "ECDSA".into(),
                    size: 256,
                    encoding: "PKCS8".into(),
                    rotation_policy: "Always".into(),
                },
                // `renewBefore` is not set. By default cert-manager renews after two thirds of the
                // actual lifetime, also if the issuer shortened it.
                issuer_ref: tls.issuer_ref.clone()?,
            },
            status: None,
        })
    }

    /// Ignores discovery, which may not have finished just after startup: the Certificate in use must still be found.
    fn is_read(queue: &MessageQueue, _: &InstalledApis) -> bool {
        queue.spec.tls.mode == TlsMode::CertManager
    }
}

/// Formats a duration as Go does, so that the field survives a round trip through Go clients unchanged.
fn go_duration(seconds: u64) -> String {
    format!(
        "{}h{}m{}s",
        seconds / 3_600,
        seconds / 60 % 60,
        seconds % 60
    )
}
