//! The subset of cert-manager's `Certificate` (`cert-manager.io/v1`) that the operator uses.
//!
//! The operator applies a Certificate, then waits for cert-manager to populate the Secret that it names.

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{CustomResource, ResourceExt};
use serde::{Deserialize, Serialize};

use warren_crds::IssuerRef;

/// Annotation in which cert-manager notes the Certificate of a Secret.
const CERTIFICATE_NAME_ANNOTATION: &str = "cert-manager.io/certificate-name";

/// Specification of a Certificate.
#[derive(CustomResource, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "cert-manager.io",
    version = "v1",
    kind = "Certificate",
    namespaced,
    schema = "disabled"
)]
#[kube(status = "CertificateStatus", derive = "PartialEq")]
#[serde(rename_all = "camelCase", default)]
#[expect(
    missing_docs,
    reason = "cert-manager's API reference describes the fields"
)]
pub struct CertificateSpec {
    pub secret_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub common_name: Option<String>,
    pub dns_names: Vec<String>,
    pub ip_addresses: Vec<String>,
    pub duration: String,
    pub usages: Vec<String>,
    pub private_key: PrivateKey,
    pub issuer_ref: IssuerRef,
}

/// Requirements for the private key.
#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[expect(
    missing_docs,
    reason = "cert-manager's API reference describes the fields"
)]
pub struct PrivateKey {
    pub algorithm: String,
    pub size: i32,
    pub encoding: String,
    pub rotation_policy: String,
}

/// Status of a Certificate.
#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[expect(
    missing_docs,
    reason = "cert-manager's API reference describes the fields"
)]
pub struct CertificateStatus {
    pub conditions: Vec<CertificateCondition>,
    pub not_after: Option<Time>,
    pub renewal_time: Option<Time>,
}

/// A condition in the status of a Certificate.
#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[expect(
    missing_docs,
    reason = "cert-manager's API reference describes the fields"
)]
pub struct CertificateCondition {
    #[serde(rename = "type")]
    pub type_: String,
    pub status: String,
    pub message: String,
    pub last_transition_time: Option<Time>,
}

/// State of a certificate that cert-manager issues.
#[derive(Clone, Debug, PartialEq)]
pub struct Issuance {
    /// True if the Secret contains a certificate.
    pub is_issued: bool,
    /// Expiry of the certificate, if cert-manager reports it.
    pub not_after: Option<Time>,
    /// Time of the next renewal, if cert-manager reports it.
    pub renewal_time: Option<Time>,
    /// Reason why the certificate is not ready. `None` if it is ready, or was not requested yet.
    pub not_ready: Option<NotReady>,
}

/// Reason why a certificate is not ready.
#[derive(Clone, Debug, PartialEq)]
pub struct NotReady {
    /// Message for users.
    pub message: String,
    /// When this state began. `None` if waiting won't help.
    pub since: Option<Time>,
}

impl Certificate {
    /// Returns why the certificate isn't ready, preferring a failed issuance's message to the less useful "Secret is missing".
    pub(crate) fn not_ready(&self) -> Option<NotReady> {
        let created = self.metadata.creation_timestamp.clone();
        let Some(ready) = self.condition("Ready") else {
            let message = "cert-manager has not processed the Certificate yet; check that its controller is running";
            return Some(NotReady {
                message: message.to_owned(),
                since: created,
            });
        };
        if ready.status == "True" {
            return None;
        }
        let failed = self
            .condition("Issuing")
            .filter(|issuing| issuing.status == "False" && !issuing.message.is_empty());
        let message = failed.unwrap_or(ready).message.trim_end_matches('.');
        let IssuerRef { name, kind, .. } = &self.spec.issuer_ref;
        // Errors of the issuer are only in its CertificateRequests.
        let message = format!(
            "cert-manager reports: {message}; check that {kind} {name} is ready, and see `kubectl describe certificaterequests`"
        );
        Some(NotReady {
            message,
            since: ready.last_transition_time.clone().or(created),
        })
    }

    fn condition(&self, type_: &str) -> Option<&CertificateCondition> {
        let conditions = &self.status.as_ref()?.conditions;
        conditions.iter().find(|condition| condition.type_ == type_)
    }
}

/// Returns whether cert-manager issued `secret` for the Certificate called `certificate`.
pub(crate) fn is_issued_for(secret: &Secret, certificate: &str) -> bool {
    let name = secret.annotations().get(CERTIFICATE_NAME_ANNOTATION);
    name.is_some_and(|name| name == certificate)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn not_ready(conditions: Value) -> Option<String> {
        let certificate = json!({
            "apiVersion": "cert-manager.io/v1", "kind": "Certificate", "metadata": {"name": "c"}, "spec": {},
            "status": {"conditions": conditions},
        });
        serde_json::from_value::<Certificate>(certificate)
            .unwrap()
            .not_ready()
            .map(|not_ready| not_ready.message)
    }

    #[test]
    fn a_failed_request_has_priority_over_the_missing_secret() {
        let ready =
            |status: &str| json!({"type": "Ready", "status": status, "message": "no Secret"});
        let issuing =
            |status: &str| json!({"type": "Issuing", "status": status, "message": "refused"});
        assert!(
            not_ready(json!([]))
                .unwrap()
                .contains("check that its controller is running")
        );
        assert_eq!(not_ready(json!([ready("True")])), None);
        assert_eq!(not_ready(json!([ready("True"), issuing("False")])), None);
        assert!(
            not_ready(json!([ready("False")]))
                .unwrap()
                .contains("reports: no Secret;")
        );
        assert!(
            not_ready(json!([issuing("True"), ready("False")]))
                .unwrap()
                .contains("reports: no Secret;")
        );
        assert!(
            not_ready(json!([issuing("False"), ready("False")]))
                .unwrap()
                .contains("reports: refused;")
        );
    }
}
