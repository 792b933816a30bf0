//! The entry point of `warren-operator run`.
//!
//! [`run`] serves health checks, metrics and the webhook on every replica, and runs the controllers while this one is the leader.
//! It shuts down on SIGTERM or SIGINT.

pub mod config;
mod health;

use std::net::SocketAddr;
use std::sync::Arc;

use aws_lc_rs::rand;
use futures::FutureExt;
use futures::future::join_all;
use kube::Client;
use kube::runtime::events::{Recorder, Reporter};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tracing::info;

use crate::message_queue::auth::token_reviews::TokenReviews;
use crate::message_queue::controller::{self, ControllerOptions};
use crate::message_queue::settings::Settings;
use crate::message_queue::shared_brokers::SharedBrokers;
use crate::message_queue::watch::optional_apis;
use crate::metrics::Metrics;
use crate::platform::Shutdown;
use crate::platform::leader::Candidate;
use crate::platform::scope::Scope;
use crate::scaling::Claims;
use crate::tenants::{self, TenantsOptions};
use crate::webhook::Webhook;
use crate::webhook::sidecar::Sidecar;
use config::Config;
use health::Health;
use warren_crds::names::FIELD_MANAGER;

/// Error that ends the operator.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// Neither a service account nor a kubeconfig gives access to an API server.
    #[error(
        "cannot connect to a Kubernetes API server with either the service account or a kubeconfig: {0}"
    )]
    Connect(#[source] Box<kube::Error>),
    /// The address of an HTTP endpoint is not available.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// Signal handlers cannot be installed.
    #[error("failed to install signal handlers: {0}")]
    Signal(#[source] std::io::Error),
    /// The operating system gives no random bytes.
    #[error("failed to generate a random leader election identity: set --identity")]
    Randomness,
    /// A metric cannot be registered.
    #[error("cannot register metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

/// Runs the operator until SIGTERM or SIGINT.
///
/// # Errors
/// See [`RunError`].
pub async fn run(config: Config) -> Result<(), RunError> {
    let shutdown = shutdown_signal()?;
    let not_connected = |error| RunError::Connect(Box::new(error));
    let kubeconfig = kube::Config::infer()
        .await
        .map_err(|error| not_connected(kube::Error::InferConfig(error)))?;
    let client = Client::try_from(kubeconfig.clone()).map_err(not_connected)?;
    let identity = match &config.identity {
        Some(identity) => identity.clone(),
        None => random_identity()?,
    };
    let candidate = match config.lease.clone() {
        Some(lease) => {
            Some(Candidate::new(kubeconfig, lease, identity.clone()).map_err(not_connected)?)
        }
        None => None,
    };
    let metrics = Arc::new(Metrics::new()?);
    let health = Health::new(metrics.clone(), config.metrics_token_file.clone());
    let listener = bind(config.listen).await?;
    let listen = listener.local_addr().unwrap_or(config.listen);
    let scopes = scopes(&config.watch_namespaces);
    info!(version = env!("CARGO_PKG_VERSION"), broker_image = config.broker_image, ?scopes, %listen, "operator started");
    let webhook = match config.webhook.clone() {
        Some(configuration) => Some(Webhook {
            client: client.clone(),
            listener: bind(config.webhook_listen).await?,
            configuration,
            identity,
            sidecar: Sidecar {
                image: config.broker_image.clone(),
                pull_secrets: config.broker_image_pull_secrets.clone(),
                resources: config.sidecar_resources.clone(),
            },
        }),
        None => None,
    };
    health.set_awaits_webhook(webhook.is_some());
    let serve_webhook = async {
        if let Some(webhook) = webhook {
            let on_ready = || health.set_awaits_webhook(false);
            webhook.run(on_ready, shutdown.clone()).await;
        }
    };
    let operator = Operator {
        config,
        scopes,
        recorder: Recorder::new(client.clone(), Reporter::from(FIELD_MANAGER)),
        client,
        metrics,
        health: health.clone(),
        shutdown: shutdown.clone(),
    };
    futures::join!(
        operator.run_as_leader(candidate),
        health.clone().serve(listener, shutdown.clone()),
        serve_webhook,
    );
    info!("operator stopped");
    Ok(())
}

async fn bind(address: SocketAddr) -> Result<TcpListener, RunError> {
    let listener = TcpListener::bind(address).await;
    listener.map_err(|source| RunError::Listen { address, source })
}

/// Work of the operator, which only the leader does.
struct Operator {
    config: Config,
    scopes: Vec<Scope>,
    client: Client,
    recorder: Recorder,
    metrics: Arc<Metrics>,
    health: Health,
    shutdown: Shutdown,
}

impl Operator {
    /// Works while this operator is the leader, or all the time without a Lease.
    async fn run_as_leader(&self, candidate: Option<Candidate>) {
        let Some(candidate) = candidate else {
            return self.work().await;
        };
        candidate
            .run(
                self.shutdown.clone(),
                || self.health.set_standby(),
                || self.work(),
            )
            .await;
    }

    /// Runs a controller for each scope.
    async fn work(&self) {
        self.health.set_leader(self.scopes.len());
        let has_assigned_ids = tokio::select! {
            has_assigned_ids = optional_apis::wait_for_openshift(&self.client) => has_assigned_ids,
            () = self.shutdown.clone() => return,
        };
        let settings = self.config.settings(has_assigned_ids);
        let scopes = self.scopes.iter();
        let brokers = SharedBrokers::default();
        let claims = Claims::default();
        let tenants = tenants::run(TenantsOptions {
            client: self.client.clone(),
            scopes: self.scopes.clone(),
            brokers: brokers.clone(),
            claims: claims.clone(),
            job_role: settings.job_role.clone(),
            metrics: self.metrics.clone(),
            recorder: self.recorder.clone(),
        });
        tokio::select! {
            _ = join_all(scopes.map(|scope| self.run_controller(scope, &settings, &brokers, &claims))) => {}
            () = tenants => {}
        }
    }

    async fn run_controller(
        &self,
        scope: &Scope,
        settings: &Settings,
        brokers: &SharedBrokers,
        claims: &Claims,
    ) {
        let options = ControllerOptions {
            shared_brokers: brokers.clone(),
            claims: claims.clone(),
            client: self.client.clone(),
            scope: scope.clone(),
            metrics: self.metrics.clone(),
            recorder: self.recorder.clone(),
            token_reviews: TokenReviews::new(
                self.client.clone(),
                self.metrics.clone(),
                self.config.token_review_binding.clone(),
                self.scopes.clone(),
            ),
            settings: settings.clone(),
        };
        controller::run(
            options,
            || self.health.controller_synced(),
            self.shutdown.clone(),
        )
        .await;
    }
}

/// A name that no other operator has.
fn random_identity() -> Result<String, RunError> {
    let mut bytes = [0; 8];
    rand::fill(&mut bytes).map_err(|_| RunError::Randomness)?;
    let suffix: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(format!("{FIELD_MANAGER}-{suffix}"))
}

fn scopes(namespaces: &[String]) -> Vec<Scope> {
    match namespaces {
        [] => vec![Scope::All],
        // An empty variable means all namespaces, as in other operators.
        [one] if one.is_empty() => vec![Scope::All],
        some => some.iter().cloned().map(Scope::Namespace).collect(),
    }
}

/// Resolves at the first SIGTERM or SIGINT.
fn shutdown_signal() -> Result<Shutdown, RunError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(RunError::Signal)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(RunError::Signal)?;
    let first = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    Ok(first.boxed().shared())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_list_of_namespaces_selects_all() {
        assert_eq!(scopes(&[]), [Scope::All]);
        assert_eq!(scopes(&[String::new()]), [Scope::All]);
        let scope = Scope::Namespace("orders".to_owned());
        assert_eq!(scopes(&["orders".to_owned()]), [scope]);
    }
}
