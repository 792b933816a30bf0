//! Reloads certificates, keys and revocation lists while the node runs.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use rustls::{CertificateError, InvalidMessage, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at};
use tracing::{error, info, warn};
use warren_config::{CertificateLogin, TlsConfig};
use warren_platform::wall_clock::{rfc3339, unix_seconds};
use warren_resources::throttling::log_sampling::LogSampler;
use warren_resources::throttling::source_network;
use warren_telemetry::metrics::Metrics;
use warren_telemetry::problems::ProblemKind;

use super::error::TlsError;
use super::material::{Expiry, Material, ServerConfigs};
use super::stream::LimitedTls;
use super::version_1::RENEWAL;
use crate::limits::{
    LOG_SAMPLE_INTERVAL, LOGGED_FAILURES, TLS_CLIENT_OUTPUT_BYTES, TLS_POLL_INTERVAL,
};

/// The TLS configuration for one kind of port. A reload only affects new connections.
#[derive(Debug)]
pub struct ReloadableTls {
    current: ArcSwap<ServerConfig>,
    login_from: Option<CertificateLogin>,
    /// Samples log lines about failed handshakes, by source address.
    failed: Arc<LogSampler<IpAddr>>,
}

impl ReloadableTls {
    fn new(
        config: &Arc<ServerConfig>,
        login_from: Option<CertificateLogin>,
        failed: &Arc<LogSampler<IpAddr>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            current: ArcSwap::new(Arc::clone(config)),
            login_from,
            failed: Arc::clone(failed),
        })
    }

    /// Performs the handshake with a client, with the current configuration.
    ///
    /// # Errors
    /// As for [`LimitedTls::accept`].
    pub async fn accept<S>(&self, stream: S) -> io::Result<LimitedTls<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut stream = LimitedTls::accept(self.current.load_full(), stream).await?;
        stream.limit_output(TLS_CLIENT_OUTPUT_BYTES);
        Ok(stream)
    }

    /// Returns which certificate field holds the user name, or `None` if certificate login is disabled.
    pub fn login_from(&self) -> Option<CertificateLogin> {
        self.login_from
    }

    /// Logs a failed TLS handshake, sampled by source address. `error` is `None` for a timeout.
    pub fn log_failure(&self, peer: IpAddr, error: Option<&io::Error>) {
        if !self
            .failed
            .should_log(source_network(peer), LOGGED_FAILURES)
        {
            return;
        }
        match error {
            Some(error) if is_plain_text(error) => warn!(
                "the client does not speak TLS, which this port requires; check the client's port, and that its URL begins \
                 with amqps: or https:"
            ),
            Some(error) if has_old_certificate(error) => {
                warn!("the client's certificate has X.509 version 1; {RENEWAL}");
            }
            Some(error) => warn!(%error, "the TLS handshake failed"),
            None => warn!("the client did not finish its TLS handshake in time"),
        }
    }

    /// Logs how many failed handshakes were suppressed by sampling.
    pub fn log_suppressed(&self) {
        for suppressed in self.failed.take_suppressed() {
            let source = suppressed.cause.map(tracing::field::display);
            warn!(
                source,
                count = suppressed.count,
                "more TLS handshakes failed"
            );
        }
    }
}

/// Returns whether a handshake failed because the client does not speak TLS.
fn is_plain_text(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(
        inner,
        Some(rustls::Error::InvalidMessage(
            InvalidMessage::InvalidContentType
        ))
    )
}

/// Returns whether a handshake failed because the client's certificate is older than X.509 version 3.
fn has_old_certificate(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    let Some(rustls::Error::InvalidCertificate(CertificateError::Other(other))) = inner else {
        return false;
    };
    matches!(
        other.0.downcast_ref(),
        Some(webpki::Error::UnsupportedCertVersion)
    )
}

/// Reloads the TLS files when their contents change.
///
/// Polls every [`TLS_POLL_INTERVAL`] and compares digests, because Kubernetes updates a mounted Secret by swapping a symlink,
/// which makes modification times unreliable. If a file is invalid, the old configuration stays in use until a later poll
/// succeeds.
pub struct TlsReloader {
    config: Arc<TlsConfig>,
    amqps: Arc<ReloadableTls>,
    https: Arc<ReloadableTls>,
    digest: [u8; 32],
    expiry: Expiry,
    rejected: Option<RejectedFiles>,
    metrics: Metrics,
}

/// The most recently rejected files, remembered so that each rejection is logged only once.
#[derive(Debug, PartialEq, Eq)]
struct RejectedFiles {
    /// `None` if the files could not be read.
    digest: Option<[u8; 32]>,
    error: TlsError,
}

impl TlsReloader {
    /// Loads the files at startup. Expired certificates only cause a warning, because there is nothing to fall back to and
    /// plaintext clients can still connect.
    ///
    /// # Errors
    /// A file cannot be read or has invalid contents.
    pub fn load(config: TlsConfig, metrics: Metrics) -> Result<Self, TlsError> {
        let material = Material::read(&config)?;
        let (server_configs, rejected) = match material
            .server_configs(&config, Some(SystemTime::now()))
        {
            Ok(server_configs) => (server_configs, None),
            Err(error) => {
                let server_configs = material.server_configs(&config, None)?;
                warn!(%error, "the TLS files are not currently valid; handshakes that depend on the invalid part will fail");
                (
                    server_configs,
                    Some(RejectedFiles {
                        digest: Some(material.digest()),
                        error,
                    }),
                )
            }
        };
        let failed = Arc::new(LogSampler::default());
        let files = Self {
            amqps: ReloadableTls::new(&server_configs.amqps, config.login_from, &failed),
            // HTTP clients cannot log in with a certificate.
            https: ReloadableTls::new(&server_configs.https, None, &failed),
            config: Arc::new(config),
            digest: material.digest(),
            expiry: server_configs.expiry,
            rejected,
            metrics,
        };
        files.report(&server_configs);
        Ok(files)
    }

    /// Returns the TLS configuration of AMQP ports.
    pub fn amqps(&self) -> Arc<ReloadableTls> {
        Arc::clone(&self.amqps)
    }

    /// Returns the TLS configuration of HTTP ports.
    pub fn https(&self) -> Arc<ReloadableTls> {
        Arc::clone(&self.https)
    }

    /// Reloads changed files and logs the counts of failed handshakes. Never returns.
    pub async fn watch(mut self) {
        let mut polls = interval(TLS_POLL_INTERVAL);
        // Skip the immediate first tick, since there is nothing to log yet.
        let mut summaries = interval_at(Instant::now() + LOG_SAMPLE_INTERVAL, LOG_SAMPLE_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = polls.tick() => self.reload().await,
                _ = summaries.tick() => self.amqps.log_suppressed(),
            }
        }
    }

    async fn reload(&mut self) {
        let config = Arc::clone(&self.config);
        let digest = self.digest;
        // Disks and network volumes may block.
        match warren_platform::blocking::run(move || read_files(&config, &digest)).await {
            Ok(ReloadOutcome::Same) => self.accept_unchanged(),
            Ok(ReloadOutcome::New(digest, server_configs)) => self.apply(digest, &server_configs),
            Ok(ReloadOutcome::RejectedFiles(rejected)) => self.reject(rejected),
            Err(error) => error!(%error, "cannot check the TLS files for changes"),
        }
        self.report_expiry();
    }

    /// Raises a health issue while a file in use is expired.
    fn report_expiry(&self) {
        let problems = &self.metrics.problems;
        let Expiry { not_after, setting } = self.expiry;
        if unix_seconds() <= not_after {
            return problems.clear(ProblemKind::TlsExpired);
        }
        let message = format!(
            "{setting} has expired, so TLS handshakes are failing; replace the file (no restart is needed)"
        );
        problems.set(ProblemKind::TlsExpired, message);
    }

    /// Clears an earlier rejection if the files have been reverted to the ones in use.
    fn accept_unchanged(&mut self) {
        if self
            .rejected
            .as_ref()
            .is_some_and(|rejected| rejected.digest != Some(self.digest))
        {
            self.rejected = None;
            self.metrics.problems.clear(ProblemKind::TlsReloadFailed);
            self.metrics.tls.material_refused.set(0);
            info!("the rejected TLS files were reverted to the ones in use");
        }
    }

    fn apply(&mut self, digest: [u8; 32], server_configs: &ServerConfigs) {
        self.amqps.current.store(server_configs.amqps.clone());
        self.https.current.store(server_configs.https.clone());
        self.digest = digest;
        self.expiry = server_configs.expiry;
        self.rejected = None;
        self.metrics.problems.clear(ProblemKind::TlsReloadFailed);
        self.metrics.tls.reloads_taken.inc();
        self.report(server_configs);
        info!(
            not_after = rfc3339(
                u64::try_from(server_configs.not_after)
                    .unwrap_or_default()
                    .saturating_mul(1_000)
            ),
            "reloaded the TLS files; new connections use them"
        );
    }

    fn reject(&mut self, rejected: RejectedFiles) {
        if self.rejected.as_ref() == Some(&rejected) {
            return;
        }
        let error = &rejected.error;
        error!(%error, "the changed TLS files are invalid; the node keeps using the old ones");
        let message = "the changed TLS files are invalid, so the previous ones are still in use; see the broker's logs for \
            the error, and correct the files";
        self.metrics
            .problems
            .set(ProblemKind::TlsReloadFailed, message);
        self.metrics.tls.reloads_refused.inc();
        self.metrics.tls.material_refused.set(1);
        self.rejected = Some(rejected);
    }

    fn report(&self, server_configs: &ServerConfigs) {
        let metrics = &self.metrics.tls;
        metrics.material_refused.set(self.rejected.is_some().into());
        metrics.certificate_not_after.set(server_configs.not_after);
        metrics
            .ca_not_after
            .set(server_configs.ca_not_after.unwrap_or_default());
        metrics
            .crl_next_update
            .set(server_configs.next_update.unwrap_or_default());
    }
}

/// The result of checking the files for changes.
enum ReloadOutcome {
    Same,
    New([u8; 32], ServerConfigs),
    RejectedFiles(RejectedFiles),
}

fn read_files(config: &TlsConfig, current: &[u8; 32]) -> ReloadOutcome {
    let material = match Material::read(config) {
        Ok(material) => material,
        Err(error) => {
            return ReloadOutcome::RejectedFiles(RejectedFiles {
                digest: None,
                error,
            });
        }
    };
    let digest = material.digest();
    if digest == *current {
        return ReloadOutcome::Same;
    }
    match material.server_configs(config, Some(SystemTime::now())) {
        Ok(server_configs) => ReloadOutcome::New(digest, server_configs),
        Err(error) => ReloadOutcome::RejectedFiles(RejectedFiles {
            digest: Some(digest),
            error,
        }),
    }
}
