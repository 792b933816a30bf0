//! Combines the policies of each virtual host into one request, so that no queue sees only some of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_core::ConnectionId;
use warren_core::topology::{Action, Administration, Identity, PolicyDeclaration, Request};

use super::Definition;

/// Policies by their kind and name. Of two equal keys, the later entry applies.
type Policies = BTreeMap<(bool, String), PolicyDeclaration>;

/// Replaces the policies in `list` by one request for each virtual host, at the position of the first policy.
pub(super) fn combine(list: &mut Vec<Definition>) {
    let Some(first) = list
        .iter()
        .position(|it| it.request.action.changes_policies())
    else {
        return;
    };
    let mut by_vhost: BTreeMap<Arc<str>, Policies> = BTreeMap::new();
    list.retain(|Definition { request, .. }| {
        let Action::Administer(Administration::PutPolicy(policy)) = &request.action else {
            return true;
        };
        let policies = by_vhost.entry(Arc::clone(&request.vhost)).or_default();
        policies.insert((policy.operator, policy.name.clone()), policy.clone());
        false
    });
    let combined = by_vhost
        .into_iter()
        .map(|(vhost, policies)| of_vhost(vhost, policies));
    list.splice(first..first, combined);
}

fn of_vhost(vhost: Arc<str>, policies: Policies) -> Definition {
    Definition {
        entry: format!("all policies of vhost '{vhost}'").into(),
        request: Request {
            connection: ConnectionId::NODE,
            identity: Identity::Node(Arc::from("definitions")),
            vhost,
            action: Action::Administer(Administration::PutPolicies(
                policies.into_values().collect(),
            )),
        },
        password: None,
        owner: None,
    }
}
