//! The ServiceAccount of the broker pods, for the TokenReview API and for workload identities.

use k8s_openapi::api::core::v1::ServiceAccount;

use super::metadata;
use super::owned::{OwnedResource, Stage};
use crate::message_queue::validate::Plan;
use warren_crds::names::MessageQueueKey;

/// Label of an account whose brokers must not use the TokenReview API.
pub(crate) const NO_TOKEN_REVIEWS_LABEL: &str = "warrenmq.dev/no-token-reviews";

/// Account of the broker pods. It exists only if they need one.
pub(crate) struct BrokerServiceAccount;

impl OwnedResource for BrokerServiceAccount {
    type Object = ServiceAccount;

    const STAGE: Stage = Stage::Account;

    fn name(queue: &MessageQueueKey) -> String {
        format!("{}-broker", queue.name)
    }

    fn build(plan: &Plan) -> Option<ServiceAccount> {
        if !plan.spec.has_broker_account() {
            return None;
        }
        let mut metadata = metadata::<Self>(plan);
        if let Some(account) = &plan.spec.service_account
            && !account.annotations.is_empty()
        {
            metadata.annotations = Some(account.annotations.clone());
        }
        if !plan.spec.accepts_service_accounts() {
            let labels = metadata.labels.get_or_insert_default();
            labels.insert(NO_TOKEN_REVIEWS_LABEL.to_owned(), "true".to_owned());
        }
        Some(ServiceAccount {
            metadata,
            // The broker's pod mounts its own token. Other pods with this account get none.
            automount_service_account_token: Some(false),
            ..ServiceAccount::default()
        })
    }
}
