//! The states of a migration in which a worker declares and deletes no queue of its tenant.
//!
//! The phase in a worker's input can be old or missing, for example after a restart of the operator. So the worker also asks its
//! broker, and acts only if both agree that this broker serves.

use super::health::{MigrationRole, VhostHealth};
use super::{Tenant, TenantInput};
use warren_crds::{Location, MigrationPhase};

/// The reason why a worker leaves the queues as they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    /// Another broker may serve the tenant, or none does.
    Migrating,
    /// This broker serves during a migration, and the tenant has deleted all objects. Only its access ends.
    Abandoned,
    /// The virtual host no longer exists, so the objects that name another MessageQueue go there.
    Departed,
}

impl Hold {
    /// `None`: the worker declares or deletes objects.
    pub(super) fn of(tenant: &Tenant, input: &TenantInput, vhost: &VhostHealth) -> Option<Self> {
        if let Some(role) = vhost.migration_role() {
            return match (serves(role, input), input.is_empty()) {
                (true, false) => None,
                (true, true) => Some(Self::Abandoned),
                (false, _) => Some(Self::Migrating),
            };
        }
        let here = Some(&tenant.queue);
        // The queues of these objects would look deleted.
        let was_here =
            |it: &Location| it.accepted_by.as_ref() == here || it.moving_to.as_ref() == here;
        if input.elsewhere.iter().any(was_here) {
            return Some(Self::Migrating);
        }
        if vhost.exists() {
            return None;
        }
        if has_departing_object(tenant, input) {
            return Some(Self::Departed);
        }
        // A new virtual host would look healthy without the messages, and their broker would then delete them.
        let has_arrived = |it: Location| it.accepted_by.is_some_and(|queue| queue != tenant.queue);
        input
            .locations()
            .any(has_arrived)
            .then_some(Self::Migrating)
    }
}

/// Returns whether the tenant's MessageQueue has accepted an object that names another one.
pub(super) fn has_departing_object(tenant: &Tenant, input: &TenantInput) -> bool {
    input
        .locations()
        .any(|it| it.named != tenant.queue && it.accepted_by.as_ref() == Some(&tenant.queue))
}

fn serves(role: MigrationRole, input: &TenantInput) -> bool {
    let Some(migration) = &input.migration else {
        return false;
    };
    match role {
        MigrationRole::Source => migration.phase == MigrationPhase::Reopening,
        MigrationRole::Copy => false,
        MigrationRole::Destination => migration.does_destination_serve(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use MigrationPhase::{Drained, Moving, Prepared, Reopening};
    use serde_json::{Value, json};

    use super::*;
    use crate::tenants::placement::Migration;
    use warren_crds::names::MessageQueueKey;
    use warren_crds::{NamespaceQueue, TenantObject};

    fn queue(named: &str, accepted_by: &str, moving_to: Option<&str>) -> Arc<NamespaceQueue> {
        let reference = |name| json!({"name": name, "namespace": "platform"});
        let status =
            json!({"messageQueue": reference(accepted_by), "movingTo": moving_to.map(reference)});
        let queue =
            json!({"metadata": {}, "spec": {"messageQueue": reference(named)}, "status": status});
        Arc::new(serde_json::from_value(queue).unwrap())
    }

    /// Returns the decision of the worker in the MessageQueue `here`.
    fn hold(input: &TenantInput, vhost: Value) -> Option<Hold> {
        let tenant = Tenant::new(
            MessageQueueKey::new("platform", "here"),
            Some("shop".into()),
        );
        Hold::of(&tenant, input, &VhostHealth::new("shop", vhost))
    }

    #[test]
    fn worker_acts_during_a_migration_only_if_phase_and_broker_agree() {
        for (role, phase, serves) in [
            ("source", None, false),
            ("source", Some(Prepared), false),
            ("source", Some(Moving), false),
            ("source", Some(Reopening), true),
            ("copy", Some(Drained), false),
            ("destination", None, false),
            ("destination", Some(Moving), false),
            ("destination", Some(Drained), true),
        ] {
            let mut input = TenantInput {
                queues: vec![queue("here", "here", None)],
                migration: phase.map(|phase| Migration {
                    source: MessageQueueKey::new("platform", "old"),
                    destination: MessageQueueKey::new("platform", "new"),
                    phase,
                }),
                ..TenantInput::default()
            };
            let with_objects = hold(&input, json!({ "migration": role }));
            input.queues.clear();
            let without = hold(&input, json!({ "migration": role }));
            let expected = match serves {
                true => [None, Some(Hold::Abandoned)],
                false => [Some(Hold::Migrating); 2],
            };
            assert_eq!([with_objects, without], expected, "{role} {phase:?}");
        }
    }

    #[test]
    fn virtual_host_is_created_only_for_objects_that_belong_to_the_broker() {
        for (named, accepted_by, expected) in [
            ("here", "here", None),
            ("new", "here", Some(Hold::Departed)),
            ("here", "old", Some(Hold::Migrating)),
        ] {
            let input = TenantInput {
                queues: vec![queue(named, accepted_by, None)],
                ..TenantInput::default()
            };
            assert_eq!(hold(&input, Value::Null), expected);
            assert_eq!(hold(&input, json!({})), None);
        }
    }

    #[test]
    fn object_elsewhere_holds_only_a_broker_that_may_have_its_messages() {
        for (other, expected) in [
            (queue("new", "here", Some("new")), Some(Hold::Migrating)),
            (queue("here", "old", Some("here")), Some(Hold::Migrating)),
            // A tenant must not keep its access by an edit.
            (queue("here", "old", None), None),
        ] {
            let input = TenantInput {
                elsewhere: vec![other.location()],
                ..TenantInput::default()
            };
            assert_eq!(hold(&input, json!({})), expected);
        }
    }
}
