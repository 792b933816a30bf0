//! Grants brokers access to the TokenReview API by maintaining the subjects of one ClusterRoleBinding.
//!
//! The chart creates the binding, whose role allows only this API, and the operator can't modify any other. The controller runs
//! `TokenReviews::run` in the background to sync the subjects with the brokers' ServiceAccounts, and reconciles read the result
//! with `permission_of`. The ServiceAccounts are the only state.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, Subject};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Patch, PatchParams};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use crate::message_queue::resources::owned::{OwnedResource, is_controlled_by};
use crate::message_queue::resources::service_account::{
    BrokerServiceAccount, NO_TOKEN_REVIEWS_LABEL,
};
use crate::message_queue::watch::Watches;
use crate::metrics::Metrics;
use crate::platform::api_server::{error_message, with_timeout};
use crate::platform::scope::Scope;
use warren_crds::names::{FIELD_MANAGER, MessageQueueKey};
use warren_crds::{MessageQueue, MessageQueueMeta};

/// How often to check the cache for added or deleted ServiceAccounts.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Time between two reads of the binding, while brokers need it.
const READ_PERIOD: Duration = Duration::from_secs(5);

/// Time limit for an update of the binding.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Maintains the ClusterRoleBinding's subjects for one controller's namespaces.
pub struct TokenReviews {
    client: Client,
    metrics: Arc<Metrics>,
    /// Name of the binding, if the operator was installed with one.
    binding: Option<String>,
    /// Scopes of all controllers of this operator. Subjects outside of them are removed.
    scopes: Vec<Scope>,
    permission: Mutex<Option<Permission>>,
}

/// Permission of brokers for the TokenReview API.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Permission {
    /// These ServiceAccounts have access.
    Granted(BTreeSet<Reviewer>),
    /// No ServiceAccount has access, for this reason.
    Denied(String),
}

/// The ServiceAccount of a broker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Reviewer {
    queue: MessageQueueKey,
    name: String,
}

enum UpdateError {
    /// A user must solve the problem.
    Permanent(String),
    /// A retry can succeed.
    Temporary(String),
}

impl TokenReviews {
    /// Keeps the subjects of `binding`, for an operator that watches `scopes`.
    pub fn new(
        client: Client,
        metrics: Arc<Metrics>,
        binding: Option<String>,
        scopes: Vec<Scope>,
    ) -> Self {
        let denied = "the operator was installed without permission to grant this access: set the chart value rbac.tokenReviews to always";
        let permission = match &binding {
            Some(_) => None,
            None => Some(Permission::Denied(denied.to_owned())),
        };
        Self {
            client,
            metrics,
            binding,
            scopes,
            permission: Mutex::new(permission),
        }
    }

    /// Returns `Ok` if the broker has TokenReview access or doesn't need it, the reason if it is denied, or `None` if not yet
    /// known.
    pub(crate) fn permission_of(&self, queue: &MessageQueue) -> Option<Result<(), String>> {
        if !queue.spec.accepts_service_accounts() {
            return Some(Ok(()));
        }
        let queue = MessageQueueKey::of(queue);
        let permission = self
            .permission
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        match permission.as_ref()? {
            Permission::Denied(reason) => Some(Err(reason.clone())),
            Permission::Granted(reviewers) => {
                if reviewers.iter().any(|reviewer| reviewer.queue == queue) {
                    Some(Ok(()))
                } else {
                    None
                }
            }
        }
    }

    /// Syncs the binding with the ServiceAccounts in `scope`, and notifies `changed` when a permission changes. Never returns.
    pub(crate) async fn run(
        &self,
        scope: &Scope,
        watches: &Watches,
        queues: &Store<MessageQueueMeta>,
        changed: &UnboundedSender<ObjectRef<MessageQueueMeta>>,
    ) {
        let Some(binding) = &self.binding else {
            return std::future::pending().await;
        };
        // Objects missing from an unsynced cache would look deleted. This fails only once the controller has stopped.
        if watches.wait_until_ready().await.is_err() || queues.wait_until_ready().await.is_err() {
            return std::future::pending().await;
        }
        let mut last: Option<(Instant, BTreeSet<Reviewer>)> = None;
        loop {
            let reviewers = reviewers(watches, queues);
            let is_due = last.as_ref().is_none_or(|(at, before)| {
                *before != reviewers || (!reviewers.is_empty() && at.elapsed() >= READ_PERIOD)
            });
            if is_due && let Some(is_new) = self.update(binding, scope, &reviewers).await {
                if is_new {
                    for reviewer in &reviewers {
                        // The receiver is gone when the controller has ended.
                        let _ = changed.send(reviewer.queue.object_ref());
                    }
                }
                last = Some((Instant::now(), reviewers));
            }
            sleep(CHECK_PERIOD).await;
        }
    }

    /// Updates the binding. Returns whether the permission changed, or `None` after a transient error.
    async fn update(
        &self,
        binding: &str,
        scope: &Scope,
        reviewers: &BTreeSet<Reviewer>,
    ) -> Option<bool> {
        let permission = match self.write_subjects(binding, scope, reviewers).await {
            Ok(()) => Permission::Granted(reviewers.clone()),
            Err(UpdateError::Permanent(reason)) => Permission::Denied(reason),
            Err(UpdateError::Temporary(reason)) => {
                debug!(
                    binding,
                    reason, "failed to update the TokenReview ClusterRoleBinding; retrying"
                );
                return None;
            }
        };
        let before = self
            .permission
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .replace(permission.clone());
        Some(before != Some(permission))
    }

    async fn write_subjects(
        &self,
        name: &str,
        scope: &Scope,
        reviewers: &BTreeSet<Reviewer>,
    ) -> Result<(), UpdateError> {
        let api: Api<ClusterRoleBinding> = Api::all(self.client.clone());
        let Some(found) = with_timeout(TIMEOUT, api.get_opt(name)).await? else {
            return Err(UpdateError::Permanent(format!(
                "ClusterRoleBinding {name} does not exist: install or upgrade the chart with rbac.tokenReviews set to always"
            )));
        };
        let present = found.subjects.clone().unwrap_or_default();
        let desired = subjects(&present, scope, &self.scopes, reviewers);
        if desired == present {
            return Ok(());
        }
        let manifest = json!({
            "apiVersion": ClusterRoleBinding::api_version(&()),
            "kind": ClusterRoleBinding::kind(&()),
            // If another client has changed the binding meanwhile, the next attempt reads it again.
            "metadata": {"name": name, "resourceVersion": found.resource_version()},
            "subjects": desired,
        });
        let parameters = PatchParams::apply(FIELD_MANAGER).force();
        let patch = Patch::Apply(manifest);
        with_timeout(TIMEOUT, api.patch(name, &parameters, &patch)).await?;
        self.metrics
            .writes
            .with_label_values(&["ClusterRoleBinding"])
            .inc();
        info!(
            binding = name,
            brokers = reviewers.len(),
            "updated the list of brokers allowed to use the TokenReview API"
        );
        Ok(())
    }
}

impl From<kube::Error> for UpdateError {
    fn from(error: kube::Error) -> Self {
        match &error {
            kube::Error::Api(status) if [403, 422].contains(&status.code) => {
                Self::Permanent(error_message(&error))
            }
            _ => Self::Temporary(error_message(&error)),
        }
    }
}

/// ServiceAccounts of the brokers that exist.
fn reviewers(watches: &Watches, queues: &Store<MessageQueueMeta>) -> BTreeSet<Reviewer> {
    let mut reviewers = BTreeSet::new();
    watches.for_each::<ServiceAccount>(|account| reviewers.extend(reviewer(account, queues)));
    reviewers
}

/// Checks the account's owner and name. Anyone who can create ServiceAccounts can forge both, but the operator prunes an account
/// that the MessageQueue doesn't need.
fn reviewer(account: &ObjectMeta, queues: &Store<MessageQueueMeta>) -> Option<Reviewer> {
    if account
        .labels
        .as_ref()
        .is_some_and(|labels| labels.contains_key(NO_TOKEN_REVIEWS_LABEL))
    {
        return None;
    }
    let mut owners = account.owner_references.iter().flatten();
    let owner = owners.find(|owner| owner.controller == Some(true))?;
    let queue = MessageQueueKey::new(account.namespace.as_deref()?, &owner.name);
    let owner = queues.get(&queue.object_ref())?;
    let owner = &owner.metadata;
    if account.deletion_timestamp.is_some() || owner.deletion_timestamp.is_some() {
        return None;
    }
    let name = BrokerServiceAccount::name(&queue);
    if account.name.as_ref() != Some(&name) {
        return None;
    }
    if !is_controlled_by(account, owner.uid.as_deref()?) {
        return None;
    }
    Some(Reviewer { queue, name })
}

/// The desired subjects: `reviewers` in `scope`, and the present subjects in the scopes of other
/// controllers.
fn subjects(
    present: &[Subject],
    scope: &Scope,
    scopes: &[Scope],
    reviewers: &BTreeSet<Reviewer>,
) -> Vec<Subject> {
    let mut subjects: Vec<Subject> = present.to_vec();
    subjects.retain(|subject| {
        let namespace = subject.namespace.as_deref().unwrap_or_default();
        !scope.contains(namespace) && scopes.iter().any(|other| other.contains(namespace))
    });
    subjects.extend(reviewers.iter().map(|reviewer| Subject {
        kind: "ServiceAccount".into(),
        name: reviewer.name.clone(),
        namespace: Some(reviewer.queue.namespace.clone()),
        api_group: None,
    }));
    // Sort, so that an unchanged set causes no write.
    subjects
        .sort_by(|one, other| (&one.namespace, &one.name).cmp(&(&other.namespace, &other.name)));
    subjects
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(namespace: &str, name: &str) -> Subject {
        let kind = "ServiceAccount".into();
        let namespace = Some(namespace.into());
        Subject {
            kind,
            name: name.into(),
            namespace,
            api_group: None,
        }
    }

    fn wanted(accounts: &[(&str, &str)]) -> BTreeSet<Reviewer> {
        accounts
            .iter()
            .map(|(namespace, queue)| Reviewer {
                queue: MessageQueueKey::new(namespace, queue),
                name: format!("{queue}-broker"),
            })
            .collect()
    }

    #[test]
    fn who_is_wanted_no_longer_leaves_and_nobody_else_is_let_in() {
        let present = [
            subject("a", "gone-broker"),
            subject("b", "x-broker"),
            subject("", "somebody"),
        ];
        let next = subjects(
            &present,
            &Scope::All,
            &[Scope::All],
            &wanted(&[("b", "x"), ("a", "new")]),
        );
        assert_eq!(next, [subject("a", "new-broker"), subject("b", "x-broker")]);
        assert_eq!(
            subjects(&next, &Scope::All, &[Scope::All], &wanted(&[])),
            []
        );
    }

    #[test]
    fn subjects_of_other_controllers_stay_and_those_of_other_namespaces_are_removed() {
        let scopes = ["a", "b"].map(|name| Scope::Namespace(name.into()));
        let present = [
            subject("a", "gone-broker"),
            subject("b", "x-broker"),
            subject("c", "y-broker"),
        ];
        let next = subjects(&present, &scopes[0], &scopes, &wanted(&[("a", "new")]));
        assert_eq!(next, [subject("a", "new-broker"), subject("b", "x-broker")]);
    }
}
