//! Leader election with a Lease (`coordination.k8s.io/v1`).
//!
//! The leader renews the Lease. The other operators poll it, and the first one that finds it free
//! takes it. Each operator measures the expiry by its own clock, from the last change that it saw,
//! so clocks need not agree. The leader stops all work ten seconds after its last successful
//! renewal, before another operator can take the Lease.
//!
//! The durations are the defaults of Kubernetes' own controllers. With shorter ones, a busy API server
//! makes the leader lose the Lease again and again, and it never finishes a reconcile.
//!
//! Two leaders at the same time would still be harmless. They apply the same objects under the same
//! field manager, and write passwords, keys and numbers of pods only over the version that they
//! have read. The Lease avoids duplicate work.

use std::fmt;
use std::future::Future;
use std::str::FromStr;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use kube::{Api, Client};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::Shutdown;
use super::api_server::{error_message, with_timeout};

/// Time limit for one request. Each request has its own, so that an election also works with a slow
/// API server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Time after which a Lease expires without a renewal. Together with [`POLL_PERIOD`] it bounds the
/// gap after a crash of the leader.
const LEASE_DURATION: Duration = Duration::from_secs(15);

/// Time between two renewals.
const RENEW_PERIOD: Duration = Duration::from_secs(2);

/// Delay after a failed renewal.
const RETRY_PERIOD: Duration = Duration::from_millis(250);

/// Time that the leader works without a successful renewal. The difference to [`LEASE_DURATION`]
/// covers a renewal that is on its way.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);

/// Time between two reads of the Lease by the other operators.
const POLL_PERIOD: Duration = Duration::from_millis(500);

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
    api: Api<Lease>,
    lease: LeaseName,
    /// Unique among the candidates. It stays the same when the container restarts in the same pod.
    identity: String,
}

/// Version of the Lease, and the time when the candidate first saw it.
struct SeenVersion {
    version: Option<String>,
    since: Instant,
}

impl SeenVersion {
    fn none() -> Self {
        Self {
            version: None,
            since: Instant::now(),
        }
    }
}

impl Candidate {
    /// A candidate for `lease`, called `identity`.
    pub(crate) fn new(client: Client, lease: LeaseName, identity: String) -> Self {
        Self {
            api: Api::namespaced(client, &lease.namespace),
            lease,
            identity,
        }
    }

    /// Runs `work` while this operator holds the Lease, until `shutdown`. `work` must end by itself
    /// at a shutdown; then the Lease is released at once. If the Lease is lost, `work` is dropped.
    /// Calls `on_standby` while another operator holds the Lease.
    pub(crate) async fn run<W: Future>(
        &self,
        shutdown: Shutdown,
        on_standby: impl Fn(),
        work: impl Fn() -> W,
    ) {
        loop {
            let mut held = tokio::select! {
                held = self.acquire(&on_standby) => held,
                () = shutdown.clone() => return,
            };
            info!(lease = %self.lease, identity = self.identity, "this operator is the leader");
            tokio::select! {
                _ = work() => {
                    self.release().await;
                    return;
                }
                () = self.keep_renewing(&mut held) => {
                    warn!(lease = %self.lease, "lost the Lease: another operator may be the leader");
                    on_standby();
                }
            }
        }
    }

    /// Waits until the Lease is free, and takes it.
    async fn acquire(&self, on_standby: &impl Fn()) -> Lease {
        let mut seen = SeenVersion::none();
        loop {
            match self.try_acquire(&mut seen).await {
                Ok(Some(held)) => return held,
                Ok(None) => on_standby(),
                Err(error) => {
                    warn!(lease = %self.lease, error = error_message(&error), "cannot read or take the Lease")
                }
            }
            sleep(POLL_PERIOD).await;
        }
    }

    /// Takes the Lease if it is free. Returns `None` if another operator holds it or was faster.
    async fn try_acquire(&self, seen: &mut SeenVersion) -> Result<Option<Lease>, kube::Error> {
        let found = with_timeout(REQUEST_TIMEOUT, self.api.get_opt(&self.lease.name)).await?;
        let version = found
            .as_ref()
            .and_then(|lease| lease.metadata.resource_version.clone());
        if version != seen.version {
            *seen = SeenVersion {
                version,
                since: Instant::now(),
            };
        }
        if !is_free(found.as_ref(), &self.identity, seen.since.elapsed()) {
            return Ok(None);
        }
        let acquired = acquired(
            found.as_ref(),
            &self.lease,
            &self.identity,
            Timestamp::now(),
        );
        match self.write(found.is_some(), &acquired).await {
            Ok(held) => Ok(Some(held)),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn write(&self, exists: bool, lease: &Lease) -> Result<Lease, kube::Error> {
        let parameters = PostParams::default();
        if exists {
            let request = self.api.replace(&self.lease.name, &parameters, lease);
            with_timeout(REQUEST_TIMEOUT, request).await
        } else {
            with_timeout(REQUEST_TIMEOUT, self.api.create(&parameters, lease)).await
        }
    }

    /// Renews the Lease until it is lost.
    async fn keep_renewing(&self, held: &mut Lease) {
        let mut renewed = Instant::now();
        let mut wait = RENEW_PERIOD;
        loop {
            sleep(wait).await;
            let start = Instant::now();
            let left = (renewed + RENEW_DEADLINE).saturating_duration_since(start);
            wait = match timeout(left.min(REQUEST_TIMEOUT), self.renew(held)).await {
                Ok(Ok(Some(lease))) => {
                    *held = lease;
                    // The Lease is valid from the request on. The response of a slow API server
                    // comes later.
                    renewed = start;
                    RENEW_PERIOD.saturating_sub(start.elapsed())
                }
                Ok(Ok(None)) => return,
                Ok(Err(error)) => {
                    warn!(lease = %self.lease, error = error_message(&error), "cannot renew the Lease");
                    RETRY_PERIOD
                }
                Err(_) => RETRY_PERIOD,
            };
            if renewed.elapsed() + wait >= RENEW_DEADLINE {
                return;
            }
        }
    }

    /// Renews the Lease once. Returns `None` if another operator holds it.
    async fn renew(&self, held: &Lease) -> Result<Option<Lease>, kube::Error> {
        let renewed = renewed(held, Timestamp::now());
        let parameters = PostParams::default();
        let result = self
            .api
            .replace(&self.lease.name, &parameters, &renewed)
            .await;
        match result {
            Ok(lease) => Ok(Some(lease)),
            // The Lease was deleted, or another client changed it, perhaps only its labels.
            Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => {
                self.try_acquire(&mut SeenVersion::none()).await
            }
            Err(error) => Err(error),
        }
    }

    /// Releases the Lease, so that another operator can take it at once.
    async fn release(&self) {
        match with_timeout(REQUEST_TIMEOUT, self.try_release()).await {
            Ok(()) => info!(lease = %self.lease, "released the Lease"),
            Err(error) => {
                warn!(lease = %self.lease, error = error_message(&error), "cannot release the Lease; it expires")
            }
        }
    }

    async fn try_release(&self) -> Result<(), kube::Error> {
        // A renewal may have been on its way, so the current version must be read.
        let held = self.api.get(&self.lease.name).await?;
        if holder(&held) == Some(&self.identity) {
            let parameters = PostParams::default();
            self.api
                .replace(&self.lease.name, &parameters, &released(&held))
                .await?;
        }
        Ok(())
    }
}

fn holder(lease: &Lease) -> Option<&String> {
    lease.spec.as_ref()?.holder_identity.as_ref()
}

/// Returns whether `identity` may take the Lease, whose version has been the same for `unchanged`.
fn is_free(lease: Option<&Lease>, identity: &str, unchanged: Duration) -> bool {
    let Some(spec) = lease.and_then(|lease| lease.spec.as_ref()) else {
        return true;
    };
    let duration = spec
        .lease_duration_seconds
        .and_then(|seconds| u64::try_from(seconds).ok())
        .map_or(LEASE_DURATION, Duration::from_secs);
    match spec.holder_identity.as_deref() {
        None | Some("") => true,
        Some(holder) => holder == identity || unchanged >= duration,
    }
}

/// The Lease with `identity` as its new holder. It keeps its resource version, so that only one
/// candidate succeeds.
fn acquired(before: Option<&Lease>, name: &LeaseName, identity: &str, now: Timestamp) -> Lease {
    let metadata = ObjectMeta {
        name: Some(name.name.clone()),
        namespace: Some(name.namespace.clone()),
        ..ObjectMeta::default()
    };
    let transitions = before.and_then(|lease| lease.spec.as_ref()?.lease_transitions);
    Lease {
        metadata: before.map_or(metadata, |lease| lease.metadata.clone()),
        spec: Some(LeaseSpec {
            holder_identity: Some(identity.to_owned()),
            lease_duration_seconds: i32::try_from(LEASE_DURATION.as_secs()).ok(),
            acquire_time: Some(MicroTime(now)),
            renew_time: Some(MicroTime(now)),
            lease_transitions: Some(
                before.map_or(0, |_| transitions.unwrap_or(0).saturating_add(1)),
            ),
            ..LeaseSpec::default()
        }),
    }
}

fn renewed(held: &Lease, now: Timestamp) -> Lease {
    let mut lease = held.clone();
    lease.spec.get_or_insert_default().renew_time = Some(MicroTime(now));
    lease
}

fn released(held: &Lease) -> Lease {
    let mut lease = held.clone();
    lease.spec.get_or_insert_default().holder_identity = None;
    lease
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held_by(identity: &str) -> Lease {
        let name = LeaseName {
            namespace: "warren".into(),
            name: "warren".into(),
        };
        acquired(None, &name, identity, Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn a_lease_is_free_without_a_holder_for_its_holder_and_after_its_time() {
        let short = LEASE_DURATION - Duration::from_millis(1);
        let long = LEASE_DURATION;
        assert!(is_free(None, "a", Duration::ZERO));
        assert!(!is_free(Some(&held_by("b")), "a", short));
        assert!(is_free(Some(&held_by("b")), "a", long));
        assert!(
            is_free(Some(&held_by("a")), "a", Duration::ZERO),
            "a container that was started again"
        );
        assert!(is_free(Some(&released(&held_by("b"))), "a", Duration::ZERO));
    }

    #[test]
    fn the_holder_sets_the_duration_of_the_lease() {
        let mut lease = held_by("b");
        lease.spec.as_mut().unwrap().lease_duration_seconds = Some(60);
        assert!(!is_free(Some(&lease), "a", LEASE_DURATION));
        assert!(is_free(Some(&lease), "a", Duration::from_secs(60)));
    }

    #[test]
    fn taking_a_lease_keeps_its_version_and_counts() {
        let mut lease = held_by("b");
        lease.metadata.resource_version = Some("7".into());
        let name = LeaseName {
            namespace: "warren".into(),
            name: "warren".into(),
        };
        let acquired = acquired(Some(&lease), &name, "a", Timestamp::UNIX_EPOCH);
        let spec = acquired.spec.unwrap();
        assert_eq!(
            (spec.holder_identity.as_deref(), spec.lease_transitions),
            (Some("a"), Some(1))
        );
        assert_eq!(acquired.metadata.resource_version.as_deref(), Some("7"));
        assert_eq!(lease.spec.unwrap().lease_transitions, Some(0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_api_server_is_no_reason_to_lose_a_lease() {
        let slow = tower::service_fn(async |request: http::Request<kube::client::Body>| {
            sleep(Duration::from_secs(3)).await;
            Ok::<_, std::io::Error>(http::Response::new(request.into_body()))
        });
        let name = LeaseName {
            namespace: "warren".into(),
            name: "warren".into(),
        };
        let candidate = Candidate::new(Client::new(slow, "default"), name, "a".into());
        assert!(
            timeout(
                LEASE_DURATION * 20,
                candidate.keep_renewing(&mut held_by("a"))
            )
            .await
            .is_err(),
            "it is kept"
        );
    }

    #[test]
    fn work_ends_before_others_may_begin() {
        assert!(RENEW_DEADLINE < LEASE_DURATION);
        // A renewal may fail once in good time.
        assert!(RENEW_PERIOD + RETRY_PERIOD < RENEW_DEADLINE);
    }
}
