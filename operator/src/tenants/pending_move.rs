//! Reports in the objects of a tenant why it has not moved to another MessageQueue.
//!
//! A tenant usually cannot read the Migration. Without this report, it would change its pods while a blocker stops the cutover,
//! and have no broker.

use std::collections::HashMap;

use kube::Client;

use super::Tenant;
use super::placement::Migration;
use super::status::{Reason, Verdict};
use crate::declarations::migration::migrations_into;
use crate::declarations::tenant_migration::find_pod;
use crate::message_queue::migrations::{self, AWAITING_TENANTS, BLOCKED};
use warren_crds::Location;

/// The state of a tenant's unfinished migration. The default stands for no migration.
#[derive(Default)]
pub(super) struct PendingMove {
    /// Name of a pod with the label of the MessageQueue that refuses clients.
    refused_pod: Option<String>,
    /// Reason why the wanted step is refused or does not advance.
    problem: Option<String>,
    /// Change that the wanted step waits for, possibly of another tenant that moves with this one.
    awaited: Option<String>,
}

impl PendingMove {
    pub(super) async fn read(
        client: &Client,
        tenant: &Tenant,
        migration: &Migration,
    ) -> Result<Self, kube::Error> {
        let mut pending = Self {
            refused_pod: find_pod(client, &tenant.namespace, migration.closed()).await?,
            ..Self::default()
        };
        let all = migrations_into(client, &migration.destination).await?;
        let status = migrations::running(&all).and_then(|it| it.status.as_ref());
        for condition in status.iter().flat_map(|it| &it.conditions) {
            match condition.reason.as_str() {
                BLOCKED => pending.problem = Some(condition.message.clone()),
                AWAITING_TENANTS => pending.awaited = Some(condition.message.clone()),
                _ => {}
            }
        }
        Ok(pending)
    }

    /// Replaces the verdicts of those objects that are ready, and keeps their warnings in the message.
    pub(super) fn report(
        &self,
        tenant: &Tenant,
        objects: impl Iterator<Item = Location>,
        verdicts: &mut HashMap<String, Verdict>,
    ) {
        for object in objects {
            if let Some(own) = verdicts.get_mut(&object.uid)
                && own.is_ready()
                && let Some(mut verdict) = self.verdict(tenant, &object)
            {
                if own.reason != Reason::Declared {
                    verdict.message += &format!(". Also, {}", own.message);
                }
                *own = verdict;
            }
        }
    }

    fn verdict(&self, tenant: &Tenant, object: &Location) -> Option<Verdict> {
        let Tenant { queue, namespace } = tenant;
        if object.named == *queue && self.refused_pod.is_none() {
            let problem = self.problem.as_ref()?;
            let message = format!(
                "the migration is blocked, so keep the pods on MessageQueue {queue}: {problem}"
            );
            return Some(Verdict::accepted(Reason::MigrationBlocked, message));
        }
        let mut message = format!(
            "the queues of namespace {namespace} are still in MessageQueue {queue}, and only pods labeled for that MessageQueue can \
             reach them"
        );
        if let Some(pod) = &self.refused_pod {
            message += &format!(", so pod {pod} cannot connect");
        }
        message += &match (&self.problem, &self.awaited) {
            (Some(problem), _) => format!(". The migration is blocked: {problem}"),
            (None, Some(awaited)) => format!(". The migration is waiting: {awaited}"),
            (None, None) => {
                format!(
                    ". The queues will move during a Migration's cutover. If you are not migrating, switch back to {queue}"
                )
            }
        };
        Some(Verdict::accepted(Reason::AwaitingMigration, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_crds::names::MessageQueueKey;

    /// Returns the verdict for an object in the MessageQueue `old`.
    fn verdict(pending: &PendingMove, named: &str) -> Option<Verdict> {
        let tenant = Tenant::new(MessageQueueKey::new("platform", "old"), Some("shop".into()));
        let object = Location {
            uid: String::new(),
            named: MessageQueueKey::new("platform", named),
            accepted_by: Some(tenant.queue.clone()),
            moving_to: None,
        };
        pending.verdict(&tenant, &object)
    }

    #[test]
    fn blocker_is_reported_before_and_after_the_tenant_has_changed_its_objects() {
        let pending = PendingMove {
            problem: Some("a queue is paused".into()),
            ..PendingMove::default()
        };
        for (named, is_ready) in [("old", true), ("new", false)] {
            let verdict = verdict(&pending, named).unwrap();
            assert_eq!(verdict.is_ready(), is_ready);
            assert!(
                verdict.message.ends_with("a queue is paused"),
                "{verdict:?}"
            );
        }
    }

    #[test]
    fn wait_concerns_only_a_tenant_that_has_begun_to_move() {
        let mut pending = PendingMove {
            awaited: Some("Queue billing/jobs".into()),
            ..PendingMove::default()
        };
        assert_eq!(verdict(&pending, "old"), None);
        pending.refused_pod = Some("worker".into());
        let verdict = verdict(&pending, "old").unwrap();
        assert_eq!(verdict.reason, Reason::AwaitingMigration);
        assert!(
            verdict.message.ends_with(
                "pod worker cannot connect. The migration is waiting: Queue billing/jobs"
            ),
            "{verdict:?}"
        );
    }
}
