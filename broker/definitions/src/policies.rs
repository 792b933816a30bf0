//! Merges each virtual host's policies into one request, so that they take effect atomically.

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_model::ConnectionId;
use warren_topology::{Action, Administration, Identity, PolicyDeclaration, Request};

use crate::Definition;

/// Policies keyed by `(is operator policy, name)`. The last duplicate wins.
type Policies = BTreeMap<(bool, String), PolicyDeclaration>;

/// Removes the policies from `list` and returns one combined request per virtual host.
pub(crate) fn take_combined(list: &mut Vec<Definition>) -> BTreeMap<Arc<str>, Definition> {
    let mut by_vhost: BTreeMap<Arc<str>, Policies> = BTreeMap::new();
    list.retain(|Definition { request, .. }| {
        let Action::Administer(Administration::PutPolicy(policy)) = &request.action else {
            return true;
        };
        let policies = by_vhost.entry(Arc::clone(&request.vhost)).or_default();
        policies.insert((policy.operator, policy.name.clone()), policy.clone());
        false
    });
    by_vhost
        .into_iter()
        .map(|(vhost, policies)| (Arc::clone(&vhost), of_vhost(vhost, policies)))
        .collect()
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
        named_limits: None,
    }
}
