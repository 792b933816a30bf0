//! Deletes objects that are no longer declared, unless they hold messages or can still receive some.
//!
//! The broker checks for emptiness as part of the delete request, since a separate check would race with publishers.

use std::collections::BTreeSet;

use http::{Method, StatusCode};
use serde_json::Value;

use super::{DesiredState, Sync};
use crate::declarations::object::BrokerObject;
use warren_client::{BrokerError, encoded};
use warren_crds::{DEAD_LETTERS_SUFFIX, ObjectReason};

/// Type of exchanges that keep messages until their delay is over.
pub(crate) const DELAYED_EXCHANGE: &str = "x-delayed-message";

/// Start of the name of the queue with the messages of a delayed exchange.
const DELAYED_QUEUE_PREFIX: &str = "amq.delayed.";

/// How many of a virtual host's deepest queues are checked for dead-letter routes, declared or not. Each costs a request.
const LONGEST_QUEUES: usize = 200;

/// Status message for an object that messages can still be routed to.
const AWAITED: &str = "no longer declared, but not deleted because it can still receive dead-lettered, delayed or unroutable messages. \
    Declare it again, or remove the source of those messages and consume the rest";

impl Sync<'_> {
    /// Like [`Self::delete_all`], but keeps objects that are still needed:
    ///
    /// - the policy and dead-letter queue of a surviving queue, whose consumers can still reject messages
    /// - objects whose replacement the broker refused
    /// - objects that dead letters or delayed messages can still reach
    ///
    /// `staying` lists other undeclared objects that survive.
    pub(super) async fn delete_leftovers(
        &mut self,
        leftovers: Vec<BrokerObject>,
        staying: &[BrokerObject],
        desired: &DesiredState,
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        let mut refused = desired.objects();
        refused.retain(|object| self.has_problem(object));
        let awaited = self.routes_in_use(&leftovers, desired).await?;
        for object in leftovers
            .iter()
            .filter(|it| awaited.contains(it) && desired.deletes(it))
        {
            self.add_problem(object, ObjectReason::NotDeleted, AWAITED.to_owned());
        }
        let (mut kept, leftovers): (Vec<_>, Vec<_>) = leftovers.into_iter().partition(|old| {
            awaited.contains(old) || refused.iter().any(|new| may_replace(new, old))
        });
        let (later, first): (Vec<_>, Vec<_>) = leftovers.iter().cloned().partition(|object| {
            // Virtual hosts go in the second pass, since their dead-letter queues must be deleted first.
            matches!(object, BrokerObject::Vhost(_))
                || serves_one_of(object, &leftovers)
                || serves_one_of(object, &kept)
                || serves_one_of(object, staying)
        });
        kept.extend(self.delete_all(first, desired).await?);
        let (needed, unused): (Vec<_>, Vec<_>) = later
            .into_iter()
            .partition(|object| serves_one_of(object, &kept) || serves_one_of(object, staying));
        kept.extend(needed);
        kept.extend(self.delete_all(unused, desired).await?);
        Ok(kept)
    }

    /// Returns the objects among `leftovers` that dead letters, delayed messages and alternate exchanges can still reach.
    async fn routes_in_use(
        &self,
        leftovers: &[BrokerObject],
        desired: &DesiredState,
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        let mut routes = Vec::new();
        if !leftovers.iter().any(|it| desired.deletes(it)) {
            return Ok(routes);
        }
        // Include empty declared queues: one may have new messages by the time a later sync tries to delete it.
        let mut reached = desired.objects();
        reached.retain(|it| matches!(it, BrokerObject::Queue(..)));
        for object in leftovers {
            if self.is_in_use(object).await? {
                reached.push(object.clone());
            }
        }
        for queue in self.longest_queues(leftovers).await? {
            if !reached.contains(&queue) {
                reached.push(queue);
            }
        }
        for exchange in &desired.topology.exchanges {
            if let Some(Value::String(name)) = exchange.arguments.get("alternate-exchange") {
                reached.push(BrokerObject::Exchange(exchange.vhost.clone(), name.clone()));
            }
        }
        let mut pending = reached.clone();
        while let Some(object) = pending.pop() {
            // Stop at declared exchanges: keeping their old bindings would feed the retained queues new messages.
            for next in self.next_steps(&object, leftovers).await? {
                // Skip the queue's own dead-letter queue, which is kept as long as its policy is.
                if !serves_one_of(&next, std::slice::from_ref(&object)) {
                    routes.push(next.clone());
                }
                if !reached.contains(&next) {
                    reached.push(next.clone());
                    pending.push(next);
                }
            }
        }
        Ok(routes)
    }

    /// Returns the deepest queues in the virtual hosts of `leftovers`, to catch retry queues that applications declared.
    async fn longest_queues(
        &self,
        leftovers: &[BrokerObject],
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        let mut vhosts = BTreeSet::new();
        for object in leftovers {
            if let BrokerObject::Queue(vhost, _) | BrokerObject::Exchange(vhost, _) = object {
                vhosts.insert(vhost);
            }
        }
        let mut queues = Vec::new();
        for vhost in vhosts {
            let path = format!(
                "/api/queues/{}?columns=name,messages&sort=messages&sort_reverse=true&page=1&page_size={LONGEST_QUEUES}",
                encoded(vhost)
            );
            let page = self.get(&path).await?.unwrap_or_default();
            for queue in page["items"]
                .as_array()
                .into_iter()
                .flatten()
                .take(LONGEST_QUEUES)
            {
                if let (Some(name), Some(1..)) =
                    (queue["name"].as_str(), queue["messages"].as_u64())
                {
                    queues.push(BrokerObject::Queue(vhost.clone(), name.to_owned()));
                }
            }
        }
        Ok(queues)
    }

    /// Returns whether `object` is a queue or a delayed exchange with messages or consumers.
    pub(super) async fn is_in_use(&self, object: &BrokerObject) -> Result<bool, BrokerError> {
        let queue = match object {
            BrokerObject::Queue(..) => object.clone(),
            BrokerObject::Exchange(vhost, name) => {
                BrokerObject::Queue(vhost.clone(), format!("{DELAYED_QUEUE_PREFIX}{name}"))
            }
            _ => return Ok(false),
        };
        let path = format!("{}?columns=messages,consumers", queue.path());
        let found = self.get(&path).await?.unwrap_or_default();
        Ok(found["messages"].as_u64() > Some(0) || found["consumers"].as_u64() > Some(0))
    }

    /// Returns the objects among `leftovers` to which the broker passes the messages of `object`.
    async fn next_steps(
        &self,
        object: &BrokerObject,
        leftovers: &[BrokerObject],
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        let target = match object {
            BrokerObject::Queue(vhost, _) => self.dead_letter_target(vhost, object).await?,
            BrokerObject::Exchange(..) => Some(object.clone()),
            _ => object.destination(),
        };
        let Some(target) = target.filter(|it| leftovers.contains(it)) else {
            return Ok(Vec::new());
        };
        // An object with the deletion policy Delete is gone by now.
        if self.read(&target).await?.is_none() {
            return Ok(Vec::new());
        }
        let mut steps = leftovers.to_vec();
        steps.retain(|it| it.source().as_ref() == Some(&target));
        if target != *object {
            steps.push(target);
        }
        Ok(steps)
    }

    /// Returns the queue or exchange that gets the dead letters of `queue`.
    async fn dead_letter_target(
        &self,
        vhost: &str,
        queue: &BrokerObject,
    ) -> Result<Option<BrokerObject>, BrokerError> {
        let path = format!(
            "{}?columns=arguments,effective_policy_definition",
            queue.path()
        );
        let found = self.get(&path).await?.unwrap_or_default();
        let setting = |key: &str| {
            let argument = found["arguments"][format!("x-{key}")].as_str();
            argument.or_else(|| found["effective_policy_definition"][key].as_str())
        };
        let target = match (
            setting("dead-letter-exchange"),
            setting("dead-letter-routing-key"),
        ) {
            (Some(""), Some(queue)) => BrokerObject::Queue(vhost.into(), queue.into()),
            (Some(exchange), _) => BrokerObject::Exchange(vhost.into(), exchange.into()),
            (None, _) => return Ok(None),
        };
        Ok(Some(target))
    }

    /// Deletes objects that are no longer declared. Returns those that cannot be deleted now.
    pub(super) async fn delete_all(
        &mut self,
        mut leftovers: Vec<BrokerObject>,
        desired: &DesiredState,
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        leftovers.sort_by_key(deletion_order);
        let mut remaining = Vec::new();
        for object in leftovers {
            if desired.deletes(&object) && !self.delete(&object).await? {
                remaining.push(object);
            }
        }
        Ok(remaining)
    }

    /// Reports and returns the inherited objects that still exist.
    pub(super) async fn keep_inherited(
        &mut self,
        inherited: &[BrokerObject],
    ) -> Result<Vec<BrokerObject>, BrokerError> {
        let mut existing = Vec::new();
        for object in inherited {
            if self.read(object).await?.is_some() {
                existing.push(object.clone());
            }
        }
        self.report.inherited.clone_from(&existing);
        Ok(existing)
    }

    /// Returns whether the object is gone.
    async fn delete(&mut self, object: &BrokerObject) -> Result<bool, BrokerError> {
        let Some(found) = self.read(object).await? else {
            return Ok(true);
        };
        let reason = if is_delayed_exchange(&found) {
            "a delayed exchange may still hold messages".to_owned()
        } else {
            let path = deletion_path(object, &found);
            let answer = self.call(Method::DELETE, &path, None).await?;
            if answer.status.is_success() {
                self.report.deleted.push(object.to_string());
            }
            if answer.status.is_success() || answer.status == StatusCode::NOT_FOUND {
                return Ok(true);
            }
            answer.reason()
        };
        let message = format!(
            "no longer declared, but cannot be deleted: {reason}. Either {}, or declare it again",
            solution(object, &found)
        );
        self.add_problem(object, ObjectReason::NotDeleted, message);
        Ok(false)
    }
}

/// Returns whether `object` is the policy or the dead-letter queue of a queue in `others`.
fn serves_one_of(object: &BrokerObject, others: &[BrokerObject]) -> bool {
    let (vhost, queue) = match object {
        BrokerObject::Policy(vhost, name) => (vhost, Some(name.as_str())),
        BrokerObject::Queue(vhost, name) => (vhost, name.strip_suffix(DEAD_LETTERS_SUFFIX)),
        _ => return false,
    };
    queue.is_some_and(|queue| others.contains(&BrokerObject::Queue(vhost.clone(), queue.into())))
}

/// Returns whether `new` may be replacing `old`: a binding to the same destination, or a policy that stops using a dead-letter
/// queue.
fn may_replace(new: &BrokerObject, old: &BrokerObject) -> bool {
    match new {
        BrokerObject::Binding { .. } => new.destination() == old.destination(),
        BrokerObject::Policy(vhost, queue) => {
            *old == BrokerObject::Queue(vhost.clone(), format!("{queue}{DEAD_LETTERS_SUFFIX}"))
        }
        _ => false,
    }
}

fn is_delayed_exchange(found: &Value) -> bool {
    found["type"] == DELAYED_EXCHANGE
}

/// Path of the deletion, with the condition that the object is empty and unused.
fn deletion_path(object: &BrokerObject, found: &Value) -> String {
    let path = object.path();
    match object {
        BrokerObject::Queue(..) => format!("{path}?if-unused=true&if-no-messages=true"),
        BrokerObject::Exchange(..) => format!("{path}?if-unused=true"),
        BrokerObject::Vhost(_) => format!("{path}?if-empty=true"),
        BrokerObject::Binding { .. } => {
            let key = found["properties_key"].as_str().unwrap_or_default();
            format!("{path}/{}", encoded(key))
        }
        BrokerObject::Policy(..) | BrokerObject::User(_) => path,
    }
}

/// Returns the step that lets the operator delete the object.
fn solution(object: &BrokerObject, found: &Value) -> &'static str {
    match object {
        BrokerObject::Queue(..) => {
            "stop its consumers, purge it, and let any pending dead letters leave"
        }
        BrokerObject::Exchange(..) if is_delayed_exchange(found) => {
            "delete it in the broker once it is empty"
        }
        BrokerObject::Exchange(..) => "delete its outgoing bindings",
        BrokerObject::Vhost(_) => "delete its queues and exchanges",
        BrokerObject::Binding { .. } | BrokerObject::Policy(..) | BrokerObject::User(_) => {
            "delete it in the broker"
        }
    }
}

/// Objects that others depend on are deleted last.
fn deletion_order(object: &BrokerObject) -> u8 {
    match object {
        BrokerObject::Binding { .. } => 0,
        BrokerObject::Queue(..) => 1,
        BrokerObject::Exchange(..) => 2,
        // A policy can name the subscribers of a user's messages.
        BrokerObject::User(_) => 3,
        BrokerObject::Policy(..) => 4,
        BrokerObject::Vhost(_) => 5,
    }
}
