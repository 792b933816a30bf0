//! Issues and rotates the webhook's certificate.
//!
//! Each operator pod signs its own certificate, and adds it to the `caBundle` of the MutatingWebhookConfiguration before it
//! serves it. The private key never leaves the process, and the pods need no shared Secret. Certificates of pods that are
//! gone leave the bundle when they expire.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::json;
use time::OffsetDateTime;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tracing::warn;
use x509_parser::pem::Pem;

use crate::message_queue::tls::pem_blocks;
use crate::platform::api_server::{REQUEST_TIMEOUT, with_timeout};

/// Age at which a certificate is replaced.
const RENEW_AFTER: time::Duration = time::Duration::days(1);

/// Lifetime of a certificate. The margin covers an operator that can't update the bundle for a while.
const LIFETIME: time::Duration = time::Duration::days(7);

/// How far the API server's clock may be behind ours.
const CLOCK_SKEW: time::Duration = time::Duration::hours(1);

/// Time between two checks of the bundle, which `helm upgrade --force` or a GitOps tool can reset.
const CHECK_PERIOD: Duration = Duration::from_secs(10);

/// Time between two checks while a certificate waits to be served.
const PUBLISH_PERIOD: Duration = Duration::from_secs(1);

struct Certificate {
    pem: String,
    issued_at: OffsetDateTime,
    acceptor: TlsAcceptor,
}

/// The certificates of this pod.
pub(super) struct Rotation {
    identity: String,
    serving: Option<Certificate>,
    /// The successor, until a check has found it in the bundle.
    next: Option<Certificate>,
}

impl Rotation {
    pub(super) fn new(identity: String) -> Self {
        Self {
            identity,
            serving: None,
            next: None,
        }
    }

    /// Keeps the bundle of `configuration` up to date, and sends the certificate to serve to `acceptor`. Never returns.
    pub(super) async fn run(
        mut self,
        client: Client,
        configuration: &str,
        acceptor: watch::Sender<Option<TlsAcceptor>>,
    ) {
        let api = Api::all(client);
        loop {
            if let Err(error) = self.check(&api, configuration).await {
                let error = format!("{error:#}");
                warn!(
                    configuration,
                    error, "failed to publish the webhook certificate; retrying"
                );
            }
            if let Some(serving) = &self.serving {
                acceptor.send_replace(Some(serving.acceptor.clone()));
            }
            let is_settled = self.serving.is_some() && self.next.is_none();
            let period = if is_settled {
                CHECK_PERIOD
            } else {
                PUBLISH_PERIOD
            };
            tokio::time::sleep(period).await;
        }
    }

    async fn check(
        &mut self,
        api: &Api<MutatingWebhookConfiguration>,
        name: &str,
    ) -> anyhow::Result<()> {
        let configuration = with_timeout(REQUEST_TIMEOUT, api.get(name)).await?;
        let webhook = configuration.webhooks.iter().flatten().next();
        let webhook = webhook.context("the webhook configuration contains no webhooks")?;
        let service = webhook.client_config.service.as_ref();
        let service = service.context("the webhook does not reference a Service")?;
        let host = format!("{}.{}.svc", service.name, service.namespace);
        let stored = webhook.client_config.ca_bundle.clone().unwrap_or_default();
        let stored = String::from_utf8_lossy(&stored.0);

        let bundle = self.advance(&stored, &host, OffsetDateTime::now_utc())?;
        if bundle == stored {
            return Ok(());
        }
        let patch = Patch::Strategic(json!({
            "metadata": {"resourceVersion": configuration.resource_version()},
            "webhooks": [{"name": webhook.name, "clientConfig": {"caBundle": ByteString(bundle.into_bytes())}}],
        }));
        let parameters = PatchParams::default();
        match with_timeout(REQUEST_TIMEOUT, api.patch(name, &parameters, &patch)).await {
            // Another pod was faster, so the next check tries again.
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    /// Takes the next step of the rotation, given the `stored` bundle, and returns the bundle to store.
    fn advance(&mut self, stored: &str, host: &str, now: OffsetDateTime) -> anyhow::Result<String> {
        if let Some(next) = self.next.take_if(|next| stored.contains(&next.pem)) {
            self.serving = Some(next);
        }
        let serving = self.serving.as_ref();
        if self.next.is_none() && serving.is_none_or(|it| now - it.issued_at >= RENEW_AFTER) {
            self.next = Some(self.issue(host, now)?);
        }
        let own: Vec<&String> = self
            .serving
            .iter()
            .chain(&self.next)
            .map(|it| &it.pem)
            .collect();
        // The order stays, or the pods would keep undoing each other's writes.
        let mut bundle = pem_blocks(stored);
        bundle.retain(|pem| own.contains(&pem) || self.belongs_to_other_pod(pem, now));
        for pem in own {
            if !bundle.contains(pem) {
                bundle.push(pem.clone());
            }
        }
        Ok(bundle.concat())
    }

    /// Returns whether `pem` is a valid certificate of another pod. Dropping our own old ones keeps a crash loop from
    /// filling the bundle.
    fn belongs_to_other_pod(&self, pem: &str, now: OffsetDateTime) -> bool {
        let Some(Ok(pem)) = Pem::iter_from_buffer(pem.as_bytes()).next() else {
            return false;
        };
        let Ok(certificate) = pem.parse_x509() else {
            return false;
        };
        let mut names = certificate.subject().iter_common_name();
        let is_own = names.any(|name| name.as_str().is_ok_and(|name| name == self.identity));
        !is_own && certificate.validity().not_after.timestamp() > now.unix_timestamp()
    }

    fn issue(&self, host: &str, now: OffsetDateTime) -> anyhow::Result<Certificate> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new([host.to_owned()])?;
        params
            .distinguished_name
            .push(DnType::CommonName, &self.identity);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.not_before = now - CLOCK_SKEW;
        params.not_after = now + LIFETIME;
        let certificate = params.self_signed(&key)?;
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key.into())?;
        Ok(Certificate {
            pem: certificate.pem(),
            issued_at: now,
            acceptor: Arc::new(config).into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets each pod check the bundle once, and asserts that whatever they serve is trusted at all times.
    fn check(pods: &mut [Rotation], bundle: &mut String, hour: i64) {
        let now = OffsetDateTime::UNIX_EPOCH + time::Duration::hours(500_000 + hour);
        for number in 0..pods.len() {
            *bundle = pods[number].advance(bundle, "warren.svc", now).unwrap();
            for serving in pods.iter().flat_map(|pod| &pod.serving) {
                assert!(bundle.contains(&serving.pem) && now - serving.issued_at < LIFETIME);
            }
        }
    }

    #[test]
    fn served_certificates_stay_trusted_while_pods_rotate_restart_and_leave() {
        let mut pods = ["a", "b"].map(|name| Rotation::new(name.into()));
        let mut bundle = String::new();
        check(&mut pods, &mut bundle, 0);
        assert!(pods[0].serving.is_none(), "nobody has seen it published");
        check(&mut pods, &mut bundle, 1);
        let settled = bundle.clone();
        check(&mut pods, &mut bundle, 2);
        assert_eq!(bundle, settled, "idle pods write nothing");

        for hour in 3..100 {
            pods[1] = Rotation::new("b".into());
            check(&mut pods, &mut bundle, hour);
            assert!(pem_blocks(&bundle).len() <= 3);
        }
        for hour in 100..300 {
            check(&mut pods[..1], &mut bundle, hour);
        }
        assert_eq!(bundle, pods[0].serving.as_ref().unwrap().pem);

        bundle.clear();
        check(&mut pods[..1], &mut bundle, 300);
    }
}
