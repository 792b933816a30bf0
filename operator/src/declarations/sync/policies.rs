//! Declares topology in a safe order, then checks that it took effect: that each policy applies to its object, and that
//! dead-letter and alternate exchanges exist. [`Sync::declare_all`] is the entry point.

use http::Method;
use serde_json::Value;

use super::Sync;
use crate::declarations::desired::Declaration;
use crate::declarations::object::BrokerObject;
use warren_client::BrokerError;
use warren_contract::queue_policy::policy_pattern;
use warren_crds::ObjectReason;

/// Fields and keys of declarations that name an exchange.
const EXCHANGE_KEYS: [(&str, &str); 4] = [
    ("arguments", "x-dead-letter-exchange"),
    ("arguments", "alternate-exchange"),
    ("definition", "dead-letter-exchange"),
    ("definition", "alternate-exchange"),
];

impl Sync<'_> {
    /// Declares objects in virtual hosts, and checks that the policy of each queue takes effect.
    pub(super) async fn declare_all(
        &mut self,
        declarations: &[Declaration],
    ) -> Result<(), BrokerError> {
        let mut routes = Vec::new();
        for declaration in declarations {
            if self
                .routes_existing_messages(declaration, declarations)
                .await?
            {
                routes.push(declaration);
            } else {
                self.declare_one(declaration, declarations).await?;
            }
        }
        // These policies can dead-letter a backlog immediately, so they go in after their targets.
        for policy in routes {
            if queue_of_policy(policy, declarations).is_some() && !waits_for_target(policy) {
                self.check_targets(policy, declarations).await?;
                self.check_dead_letter_bindings(policy, declarations);
            }
            self.declare_one(policy, declarations).await?;
        }
        for declaration in declarations {
            if let Some(queue) = queue_of_policy(declaration, declarations) {
                self.check_policy(&declaration.object, queue).await?;
            }
            self.check_targets(declaration, declarations).await?;
            self.check_subscribers(&declaration.object).await?;
        }
        Ok(())
    }

    /// Returns whether `declaration` is the policy of an existing queue, or a shared policy with a dead-letter exchange.
    async fn routes_existing_messages(
        &self,
        declaration: &Declaration,
        all: &[Declaration],
    ) -> Result<bool, BrokerError> {
        match queue_of_policy(declaration, all) {
            Some(queue) => Ok(self.read_queue(&queue.object).await?.is_some()),
            None => Ok(has_dead_letter_exchange(declaration)),
        }
    }

    async fn declare_one(
        &mut self,
        declaration: &Declaration,
        all: &[Declaration],
    ) -> Result<(), BrokerError> {
        if let Some(queue) = queue_of_policy(declaration, all) {
            return self.declare_policy_of(queue, declaration).await;
        }
        if self.delete_outdated_subscription(declaration, all).await? {
            self.declare(declaration).await?;
        }
        Ok(())
    }

    /// Declares the policy of a single queue. If the policy has a problem, the earlier one stays.
    async fn declare_policy_of(
        &mut self,
        queue: &Declaration,
        policy: &Declaration,
    ) -> Result<(), BrokerError> {
        // A policy meant for another queue type could disable dead-lettering on the existing queue.
        let found = self.read_queue(&queue.object).await?;
        if found.is_some_and(|found| has_other_type(&found, queue)) {
            return Ok(());
        }
        if !self.has_problem(&policy.object) {
            // Have the broker reject keys that this queue type doesn't support, since they would disable the whole policy.
            let query = format!("?{}", type_parameter(queue));
            self.declare_with(policy, &query).await?;
        }
        self.keep_dead_letters(policy).await
    }

    /// Asks the broker whether it would refuse the policy of `queue`, and reports the reason. Changes nothing.
    pub(super) async fn refuses_policy(
        &mut self,
        queue: &Declaration,
        all: &[Declaration],
    ) -> Result<bool, BrokerError> {
        let BrokerObject::Queue(vhost, name) = &queue.object else {
            return Ok(false);
        };
        let object = BrokerObject::Policy(vhost.clone(), name.clone());
        let Some(policy) = all.iter().find(|it| it.object == object) else {
            return Ok(false);
        };
        // The queue's type decides which keys are valid, so a new queue needs the check even if the policy is unchanged.
        if let Some(found) = self.read(&object).await?
            && self.was_accepted(policy, &found)
            && self.read(&queue.object).await?.is_some()
        {
            return Ok(false);
        }
        let path = format!("{}?dry-run=true&{}", object.path(), type_parameter(queue));
        let answer = self.call(Method::PUT, &path, Some(&policy.body)).await?;
        if !answer.status.is_success() {
            self.add_problem(&object, ObjectReason::Refused, answer.reason());
        }
        Ok(!answer.status.is_success())
    }

    /// Reports a missing target of dead letters or of unroutable messages.
    async fn check_targets(
        &mut self,
        declaration: &Declaration,
        all: &[Declaration],
    ) -> Result<(), BrokerError> {
        self.check_named_exchanges(declaration).await?;
        self.check_dead_letter_queue(declaration, all).await
    }

    /// Reports a policy if the broker has refused all declared bindings of its dead-letter exchange.
    fn check_dead_letter_bindings(&mut self, policy: &Declaration, all: &[Declaration]) {
        let name = policy.body["definition"]["dead-letter-exchange"].as_str();
        let (BrokerObject::Policy(vhost, _), Some(name)) = (&policy.object, name) else {
            return;
        };
        let exchange = Some(BrokerObject::Exchange(vhost.clone(), name.to_owned()));
        let declared = all.iter().map(|it| &it.object);
        let bindings: Vec<_> = declared
            .chain(&self.withheld)
            .filter(|it| it.source() == exchange)
            .collect();
        let is_refused = |it: &&BrokerObject| self.has_problem(it) || self.withheld.contains(it);
        let are_refused = !bindings.is_empty() && bindings.iter().all(is_refused);
        if are_refused && !self.has_problem(&policy.object) {
            let message = format!(
                "the broker rejected the bindings of dead-letter-exchange {name}: fix the bindings or the queues they point to"
            );
            self.add_problem(&policy.object, ObjectReason::ExchangeMissing, message);
        }
    }

    /// If a policy was refused and has no earlier version, applies just its dead-letter route, since the queue still receives
    /// messages.
    async fn keep_dead_letters(&self, policy: &Declaration) -> Result<(), BrokerError> {
        let Declaration { object, body } = policy;
        if !has_dead_letter_exchange(policy)
            || !self.has_problem(object)
            || self.read(object).await?.is_some()
        {
            return Ok(());
        }
        let mut route = body.clone();
        if let Some(definition) = route["definition"].as_object_mut() {
            definition
                .retain(|key, _| key == "dead-letter-exchange" || key == "dead-letter-routing-key");
        }
        // Ignore a refusal: the status already reports the first one.
        self.call(Method::PUT, &object.path(), Some(&route)).await?;
        Ok(())
    }

    /// Reports a dead-letter exchange or an alternate exchange that does not exist. The broker accepts both, and drops messages.
    async fn check_named_exchanges(
        &mut self,
        declaration: &Declaration,
    ) -> Result<(), BrokerError> {
        let Declaration { object, body } = declaration;
        let (BrokerObject::Queue(vhost, _)
        | BrokerObject::Exchange(vhost, _)
        | BrokerObject::Policy(vhost, _)) = object
        else {
            return Ok(());
        };
        for (field, key) in EXCHANGE_KEYS {
            let Some(name) = body[field][key].as_str().filter(|name| !name.is_empty()) else {
                continue;
            };
            let exchange = BrokerObject::Exchange(vhost.clone(), name.to_owned());
            if !self.has_problem(object) && self.read(&exchange).await?.is_none() {
                let message = format!(
                    "{key} {name} does not exist: declare the exchange. The name can only be changed if it is set in a policy"
                );
                self.add_problem(object, ObjectReason::ExchangeMissing, message);
            }
        }
        Ok(())
    }

    /// Reports a routing key for dead letters that has no exchange, or that names a missing queue.
    async fn check_dead_letter_queue(
        &mut self,
        declaration: &Declaration,
        all: &[Declaration],
    ) -> Result<(), BrokerError> {
        let Declaration { object, body } = declaration;
        let (BrokerObject::Queue(vhost, _) | BrokerObject::Policy(vhost, _)) = object else {
            return Ok(());
        };
        // The exchange and routing key can each come from an argument or from the policy. Arguments win.
        let own_queue = queue_of_policy(declaration, all);
        let arguments = &own_queue.unwrap_or(declaration).body["arguments"];
        let setting = |key: &str| {
            let argument = arguments[format!("x-dead-letter-{key}")].as_str();
            argument.or_else(|| body["definition"][format!("dead-letter-{key}")].as_str())
        };
        let Some(name) = setting("routing-key") else {
            return Ok(());
        };
        let queue = BrokerObject::Queue(vhost.clone(), name.to_owned());
        let message = match setting("exchange") {
            // Only for per-queue policies: under a shared one, each queue may set the exchange as an argument.
            None if own_queue.is_some() => format!(
                "dead-letter-routing-key {name} has no effect without a dead-letter exchange: set dead-letter-exchange (to \"\" if the \
                 key is a queue name)"
            ),
            Some("") if self.read(&queue).await?.is_none() => format!(
                "dead letters are routed to queue {name}, which does not exist: declare the queue"
            ),
            _ => return Ok(()),
        };
        if !self.has_problem(object) {
            self.add_problem(object, ObjectReason::ExchangeMissing, message);
        }
        Ok(())
    }

    /// Reports a policy with subscribers if another one takes its place.
    async fn check_subscribers(&mut self, policy: &BrokerObject) -> Result<(), BrokerError> {
        let (BrokerObject::Policy(vhost, name), Some(exchange)) =
            (policy, policy.subscribed_exchange())
        else {
            return Ok(());
        };
        let exchange = BrokerObject::Exchange(vhost.clone(), exchange.to_owned());
        let found = self
            .get(&format!("{}?columns=policy", exchange.path()))
            .await?;
        if !self.has_problem(policy) && found.is_some_and(|found| found["policy"] != **name) {
            let message = "subscribers receive no messages because a higher-priority policy applies to the exchange: ask an \
                administrator to change that policy";
            self.add_problem(policy, ObjectReason::Refused, message.to_owned());
        }
        Ok(())
    }

    pub(super) fn has_problem(&self, object: &BrokerObject) -> bool {
        let object = object.to_string();
        self.report.topology.iter().any(|it| it.object == object)
    }

    /// Reports a queue that does not use its policy. The broker accepts a policy with a key for
    /// another type of queue, and then applies none of its keys.
    async fn check_policy(
        &mut self,
        policy: &BrokerObject,
        queue: &Declaration,
    ) -> Result<(), BrokerError> {
        let BrokerObject::Policy(_, name) = policy else {
            return Ok(());
        };
        if self.has_problem(policy) {
            return Ok(());
        }
        let Some(found) = self.read_queue(&queue.object).await? else {
            return Ok(());
        };
        // Already reported as a problem with the queue.
        if has_other_type(&found, queue) {
            return Ok(());
        }
        let cause = match found["policy"].as_str() {
            Some(effective) if effective == name => return Ok(()),
            Some(other) if !other.is_empty() => {
                format!("ask an administrator about the policy {other:.255}, or remove")
            }
            _ => "remove".to_owned(),
        };
        let message = format!(
            "the broker is not applying this policy to the queue, so policy, deadLetters, backoff, fairnessKey and limits have no effect: {cause} \
             the keys that this queue type does not support"
        );
        self.add_problem(policy, ObjectReason::Refused, message);
        Ok(())
    }

    async fn read_queue(&self, queue: &BrokerObject) -> Result<Option<Value>, BrokerError> {
        self.get_once(format!("{}?columns=type,policy", queue.path()))
            .await
    }
}

/// Returns the query parameter that makes the broker refuse policy keys for other queue types.
fn type_parameter(queue: &Declaration) -> String {
    match queue.body["arguments"]["x-queue-type"].as_str() {
        Some(type_) => format!("queue-type={type_}"),
        None => String::new(),
    }
}

/// Returns whether a queue with this policy keeps its dead letters until another queue accepts them.
fn waits_for_target(policy: &Declaration) -> bool {
    let definition = &policy.body["definition"];
    has_dead_letter_exchange(policy)
        && definition["dead-letter-strategy"] == "at-least-once"
        && definition["overflow"] == "reject-publish"
}

fn has_dead_letter_exchange(policy: &Declaration) -> bool {
    policy.body["definition"]["dead-letter-exchange"].is_string()
}

/// Returns whether the existing queue `found` has another type than its declaration.
fn has_other_type(found: &Value, queue: &Declaration) -> bool {
    let declared = queue.body["arguments"].get("x-queue-type");
    declared.is_some_and(|declared| found["type"] != *declared)
}

/// The queue among `declarations` to which `policy` belongs, if it is the policy of a single queue.
fn queue_of_policy<'a>(
    policy: &Declaration,
    declarations: &'a [Declaration],
) -> Option<&'a Declaration> {
    let BrokerObject::Policy(vhost, name) = &policy.object else {
        return None;
    };
    if policy.body["pattern"] != policy_pattern(name) {
        return None;
    }
    let queue = BrokerObject::Queue(vhost.clone(), name.clone());
    declarations.iter().find(|it| it.object == queue)
}
