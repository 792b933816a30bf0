//! Leader election between the operator's pods, with `kube-lease-manager`.
//!
//! The Lease only avoids duplicate work. Two leaders, as skewed clocks can produce, are harmless: they apply the same objects
//! under the same field manager, and write passwords, keys and replica counts only over the version that they have read.

use std::fmt;
use std::future::Future;
use std::str::FromStr;
use std::time::Duration;

use kube::{Client, Config};
use kube_lease_manager::{LeaseManager, LeaseManagerBuilder, LeaseManagerError};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::Shutdown;

/// Time after which a Lease expires without a renewal, as for Kubernetes' own controllers.
const LEASE_DURATION: Duration = Duration::from_secs(15);

/// Time between two renewals. A standby checks the Lease just as often.
const RENEW_PERIOD: Duration = Duration::from_secs(5);

/// Timeout for a Lease request, and how long the leader retries a failed renewal. Three of these plus [`RENEW_PERIOD`] must fit
/// in [`LEASE_DURATION`], so that the old leader stops before a new one starts.
const PATIENCE: Duration = Duration::from_secs(3);

/// Delay after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Namespace and name of a Lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseName {
    /// Namespace of the Lease.
    pub namespace: String,
    /// Name of the Lease.
    pub name: String,
}

impl FromStr for LeaseName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/') {
            Some((namespace, name))
                if !namespace.is_empty() && !name.is_empty() && !name.contains('/') =>
            {
                Ok(Self {
                    namespace: namespace.into(),
                    name: name.into(),
                })
            }
            _ => Err("expected namespace and name, such as warren/warren"),
        }
    }
}

impl fmt::Display for LeaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// An operator that takes part in the election.
pub(crate) struct Candidate {
    client: Client,
    lease: LeaseName,
    /// Unique among the candidates. It stays the same when the container restarts in the same pod.
    identity: String,
}

impl Candidate {
    /// Creates a candidate for `lease`, called `identity`.
    ///
    /// # Errors
    /// `config` is not a valid client configuration.
    pub(crate) fn new(
        mut config: Config,
        lease: LeaseName,
        identity: String,
    ) -> Result<Self, kube::Error> {
        config.connect_timeout = Some(PATIENCE);
        config.read_timeout = Some(PATIENCE);
        config.default_retry = false;
        Ok(Self {
            client: Client::try_from(config)?,
            lease,
            identity,
        })
    }

    /// Runs `work` while this operator holds the Lease, and calls `on_standby` while it doesn't.
    ///
    /// If the Lease is lost, `work` is dropped. At `shutdown` it must end by itself, and the Lease is then released.
    pub(crate) async fn run<W: Future>(
        &self,
        shutdown: Shutdown,
        on_standby: impl Fn(),
        work: impl Fn() -> W,
    ) {
        loop {
            let manager = tokio::select! {
                manager = self.acquire(&on_standby) => manager,
                () = shutdown.clone() => return,
            };
            info!(lease = %self.lease, identity = self.identity, "this operator is the leader");
            tokio::select! {
                _ = work() => {}
                () = self.keep_renewing(&manager) => {
                    warn!(lease = %self.lease, "lost the Lease; another operator may be the leader");
                    on_standby();
                    continue;
                }
            }
            if let Err(error) = manager.release().await {
                warn!(lease = %self.lease, %error, "failed to release the Lease; leaving it to expire");
            }
            return;
        }
    }

    async fn acquire(&self, on_standby: &impl Fn()) -> LeaseManager {
        loop {
            match self.try_acquire(on_standby).await {
                Ok(Some(manager)) => return manager,
                Ok(None) => {}
                Err(error) => {
                    warn!(lease = %self.lease, %error, "failed to read or acquire the Lease");
                    sleep(PATIENCE).await;
                }
            }
        }
    }

    /// Waits at most one [`RENEW_PERIOD`] for the Lease. Left alone, the manager would sleep until expiry and miss an early
    /// release.
    async fn try_acquire(
        &self,
        on_standby: &impl Fn(),
    ) -> Result<Option<LeaseManager>, LeaseManagerError> {
        let manager = LeaseManagerBuilder::new(self.client.clone(), &self.lease.name)
            .with_namespace(&self.lease.namespace)
            .with_identity(&self.identity)
            .with_duration(LEASE_DURATION.as_secs())
            .with_grace((LEASE_DURATION - RENEW_PERIOD).as_secs())
            .build()
            .await?;
        on_standby();
        match timeout(RENEW_PERIOD, manager.changed()).await {
            Ok(is_leader) => Ok(is_leader?.then_some(manager)),
            Err(_) => Ok(None),
        }
    }

    /// Returns when another operator holds the Lease, or when renewals have failed for [`PATIENCE`].
    async fn keep_renewing(&self, manager: &LeaseManager) {
        let mut first_failure = Instant::now();
        loop {
            let started = Instant::now();
            let Err(error) = manager.changed().await else {
                return;
            };
            warn!(lease = %self.lease, %error, "failed to renew the Lease");
            // A call this long must have slept after a successful renewal, so this is a new run of failures.
            if started.elapsed() > PATIENCE + RETRY_DELAY {
                first_failure = Instant::now();
            } else if first_failure.elapsed() >= PATIENCE {
                return;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
