//! TLS and certificate management (`spec.tls`).

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::time::Duration;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::duration::seconds;

/// TLS settings for connections to the broker.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.secretName) == (self.mode == 'Secret')").message(
        "tls.secretName is required with mode Secret, and not allowed with other modes"
    ),
    validation = Rule::new("has(self.issuerRef) == (self.mode == 'CertManager')").message(
        "tls.issuerRef is required with mode CertManager, and not allowed with other modes"
    ),
    validation = Rule::new("self.mode != 'CertManager' || duration(self.certificateDuration) >= duration('1h')").message(
        "tls.certificateDuration must be at least 1h with mode CertManager: cert-manager issues no certificates for less"
    ),
    validation = Rule::new("duration(self.caDuration).getSeconds() >= 4 * duration(self.caOverlap).getSeconds()").message(
        "tls.caDuration must be at least four times tls.caOverlap, because a CA is trusted for that time before and after it signs certificates"
    ),
    validation = Rule::new("self.mode == 'CertManager' || duration(self.caDuration) >= duration(self.certificateDuration)").message(
        "tls.caDuration must not be less than tls.certificateDuration: a certificate must not be valid for longer than its CA"
    )
)]
pub struct Tls {
    /// Where the certificate comes from. Managed: the operator issues and renews it from a
    /// dedicated CA. CertManager: cert-manager issues and renews it through `issuerRef`. Secret:
    /// you provide it in `secretName`. Disabled: all traffic, including passwords, is unencrypted.
    /// Default: Managed.
    #[serde(default)]
    pub mode: TlsMode,

    /// Opens plaintext port 5672 alongside 5671, for clients that can't use TLS yet. Their
    /// passwords are sent unencrypted. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plain_port: bool,

    /// In Secret mode, a Secret in the same namespace with the certificate (`tls.crt`), the key
    /// (`tls.key`) and the CA bundle for clients (`ca.crt`). The broker reloads certificates
    /// without a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "tls.secretName must be the name of a Secret: lower-case letters, digits, - and ."
    ))]
    pub secret_name: Option<String>,

    /// In CertManager mode, the issuer to use. It must be able to sign Service names such as
    /// `<name>.<namespace>.svc`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer_ref: Option<IssuerRef>,

    /// Extra DNS names for the certificate, such as a load balancer's hostname. Managed and
    /// CertManager modes only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 253)))]
    #[x_kube(validation = Rule::new("self.all(name, name.matches('^([*][.])?[a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'))").message(
        "tls.dnsNames must be lower-case DNS names, such as mq.example.com"
    ))]
    pub dns_names: Vec<String>,

    /// IP addresses for the certificate, such as node addresses. Managed and CertManager modes
    /// only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 45)))]
    #[x_kube(validation = Rule::new("self.all(address, isIP(address))").message(
        "tls.ipAddresses must be IP addresses, such as 192.0.2.7"
    ))]
    pub ip_addresses: Vec<String>,

    /// Certificate lifetime in Managed and CertManager modes. Renewal happens two thirds of the way
    /// through. Default: 2160h (90 days).
    #[serde(default = "default_certificate_duration")]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && self.size() <= 32 && duration(self) >= duration('10m')").message(
        "tls.certificateDuration must be a time of at least 10m, for example 2160h"
    ))]
    pub certificate_duration: String,

    /// CA lifetime in Managed mode. The next CA is created two thirds of the way through. Default:
    /// 26280h (three years).
    #[serde(default = "default_ca_duration")]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && self.size() <= 32 && duration(self) >= duration('1h')").message(
        "tls.caDuration must be a time of at least 1h, for example 26280h"
    ))]
    pub ca_duration: String,

    /// How long a new CA is trusted before it starts signing, and the old CA afterwards. Clients
    /// must reload the CA ConfigMap within this window; a mounted ConfigMap updates within two
    /// minutes. In CertManager and Secret modes, how long the ConfigMap keeps a CA that was removed
    /// from the Secret. Default: 168h (one week).
    #[serde(default = "default_ca_overlap")]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && self.size() <= 32 && duration(self) >= duration('5m')").message(
        "tls.caOverlap must be a time of at least 5m, for example 168h"
    ))]
    pub ca_overlap: String,
}

impl Default for Tls {
    fn default() -> Self {
        Self {
            mode: TlsMode::default(),
            plain_port: false,
            secret_name: None,
            issuer_ref: None,
            dns_names: Vec::new(),
            ip_addresses: Vec::new(),
            certificate_duration: default_certificate_duration(),
            ca_duration: default_ca_duration(),
            ca_overlap: default_ca_overlap(),
        }
    }
}

/// Lower bound for `caOverlap`. The kubelet can take two minutes to update the mounted CA bundle,
/// and another two for the certificate.
const CA_OVERLAP_MIN: Duration = Duration::from_secs(300);

impl Tls {
    /// Returns the lifetimes for managed certificates. The API server has already validated them.
    pub fn lifetimes(&self) -> Lifetimes {
        let certificate = &self.certificate_duration;
        Lifetimes {
            certificate: duration_or(certificate, &default_certificate_duration()),
            ca: duration_or(&self.ca_duration, &default_ca_duration()),
            overlap: duration_or(&self.ca_overlap, &default_ca_overlap()).max(CA_OVERLAP_MIN),
        }
    }
}

/// Certificate lifetimes and the overlap during CA rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetimes {
    /// Broker certificate lifetime. Renewal happens two thirds of the way through.
    pub certificate: Duration,
    /// CA lifetime. The next CA is added two thirds of the way through.
    pub ca: Duration,
    /// Delay before a new CA starts signing, and again before the old CA is removed.
    pub overlap: Duration,
}

fn duration_or(text: &str, default: &str) -> Duration {
    seconds(text)
        .or_else(|| seconds(default))
        .map_or(Duration::ZERO, Duration::from_secs)
}

/// Reference to a cert-manager issuer, built-in or external.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[x_kube(validation = Rule::new("self.group != 'cert-manager.io' || self.kind in ['Issuer', 'ClusterIssuer']").message(
    "tls.issuerRef.kind must be Issuer or ClusterIssuer; for other kinds, set issuerRef.group"
))]
pub struct IssuerRef {
    /// Name of the issuer.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "tls.issuerRef.name must be the name of an issuer: lower-case letters, digits, - and ."
    ))]
    pub name: String,

    /// Issuer (in the MessageQueue's namespace) or ClusterIssuer. Default: Issuer.
    #[serde(default = "default_issuer_kind")]
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z][A-Za-z0-9]*$')").message(
        "tls.issuerRef.kind must be the name of a kind, for example ClusterIssuer"
    ))]
    pub kind: String,

    /// API group of the issuer. Default: cert-manager.io.
    #[serde(default = "default_issuer_group")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "tls.issuerRef.group must be an API group, for example cert-manager.io"
    ))]
    pub group: String,
}

/// Where certificates come from.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// Issued by the operator.
    #[default]
    Managed,
    /// Issued by cert-manager.
    CertManager,
    /// Provided by the user in a Secret.
    Secret,
    /// Connections are not encrypted.
    Disabled,
}

fn default_issuer_kind() -> String {
    "Issuer".into()
}

fn default_issuer_group() -> String {
    "cert-manager.io".into()
}

fn default_certificate_duration() -> String {
    "2160h".into()
}

fn default_ca_duration() -> String {
    "26280h".into()
}

fn default_ca_overlap() -> String {
    "168h".into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_match_the_documentation() {
        let days = |days: u64| Duration::from_secs(days * 86_400);
        assert_eq!(
            Tls::default().lifetimes(),
            Lifetimes {
                certificate: days(90),
                ca: days(1_095),
                overlap: days(7)
            }
        );
    }

    #[test]
    fn an_overlap_below_the_minimum_is_raised() {
        let tls = Tls {
            ca_overlap: "1m".into(),
            ..Tls::default()
        };
        assert_eq!(tls.lifetimes().overlap, CA_OVERLAP_MIN);
    }
}
