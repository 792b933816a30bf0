//! Lets a tenant subscribe to another tenant's exchange.
//!
//! The owner lists its subscribers in a policy, and each subscriber binds its queues to a local `<namespace>/<exchange>`
//! exchange. The broker requires both, and each tenant declares objects only in its own virtual host.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::declarations::object::{BrokerObject, SOURCE_VHOST, SUBSCRIBERS_POLICY};
use crate::tenants::Offer;
use crate::tenants::status::{Reason, Verdict};
use warren_contract::queue_policy::{POLICY_PRIORITY, policy_pattern};
use warren_crds::{Arguments, Exchange, ExchangeBinding, ForeignExchange, NamespaceQueue, Policy};

/// The bindings of a Queue in terms of its own virtual host.
pub(super) struct LocalBindings {
    pub(super) bindings: Vec<ExchangeBinding>,
    /// The subscription exchanges of these bindings.
    pub(super) exchanges: Vec<Exchange>,
    /// Subscription exchanges whose source isn't declared. Existing ones keep their bindings, so no message is missed when the
    /// source returns. This is safe because the broker forwards only while the owner's policy allows it.
    pub(super) kept: Vec<BrokerObject>,
    /// The first subscription that gets no messages.
    pub(super) problem: Option<Verdict>,
}

impl LocalBindings {
    pub(super) fn of(
        vhost: &str,
        queue: &NamespaceQueue,
        offered: &BTreeMap<ForeignExchange, Offer>,
    ) -> Self {
        let mut local = Self {
            bindings: Vec::new(),
            exchanges: Vec::new(),
            kept: Vec::new(),
            problem: None,
        };
        for binding in &queue.spec.settings.bindings {
            let Some(source) = source(vhost, binding) else {
                local.bind(binding.exchange.clone(), binding);
                continue;
            };
            let ForeignExchange {
                namespace,
                exchange,
            } = &source;
            let name = format!("{namespace}/{exchange}");
            local.bind(name.clone(), binding);
            let message = match offered.get(&source) {
                Some(offer) if offer.is_declared => {
                    local.add_exchange(vhost, &name, namespace, offer);
                    continue;
                }
                Some(_) => format!(
                    "the Queue in namespace {namespace} that declares exchange {exchange} is not ready; an existing binding may still \
                     receive messages"
                ),
                // Use the same message whether or not the exchange exists, to avoid leaking names.
                None => format!(
                    "no Queue in namespace {namespace} declares an exchange {exchange} that lists {vhost} in subscribers"
                ),
            };
            local
                .problem
                .get_or_insert_with(|| Verdict::accepted(Reason::ExchangeNotShared, message));
            local
                .kept
                .push(BrokerObject::Exchange(vhost.to_owned(), name));
        }
        local
    }

    fn bind(&mut self, exchange: String, binding: &ExchangeBinding) {
        self.bindings.push(ExchangeBinding {
            exchange,
            namespace: None,
            ..binding.clone()
        });
    }

    /// Adds the subscription exchange `name` for an exchange of `namespace`.
    fn add_exchange(&mut self, vhost: &str, name: &str, namespace: &str, offer: &Offer) {
        if self.exchanges.iter().all(|known| known.name != name) {
            self.exchanges.push(Exchange {
                vhost: vhost.to_owned(),
                name: name.to_owned(),
                type_: offer.type_.clone(),
                durable: true,
                auto_delete: false,
                // Stops the subscriber's applications from publishing as the owner.
                internal: true,
                arguments: Arguments::from([(SOURCE_VHOST.to_owned(), json!(namespace))]),
            });
        }
    }
}

/// Returns the exchange of a binding if it belongs to another namespace than `vhost`.
pub(super) fn source(vhost: &str, binding: &ExchangeBinding) -> Option<ForeignExchange> {
    let namespace = binding
        .namespace
        .clone()
        .filter(|namespace| namespace != vhost)?;
    Some(ForeignExchange {
        namespace,
        exchange: binding.exchange.clone(),
    })
}

/// The policy of an exchange with subscribers.
pub(super) fn policy(vhost: &str, exchange: &str, subscribers: &BTreeSet<String>) -> Policy {
    Policy {
        vhost: vhost.to_owned(),
        name: policy_name(exchange),
        pattern: policy_pattern(exchange),
        apply_to: "exchanges".into(),
        priority: POLICY_PRIORITY,
        definition: Arguments::from([("subscribers".to_owned(), json!(subscribers))]),
    }
}

pub(super) fn policy_name(exchange: &str) -> String {
    format!("{SUBSCRIBERS_POLICY}{exchange}")
}
