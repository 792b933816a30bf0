//! Validates bind and unbind requests. Reply codes and texts match RabbitMQ 4.3.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use core::num::IntErrorKind;

use warren_amqp::Table;
use warren_model::{ConnectionId, Exception};

use super::Topology;
use super::access_control::{Resource, Verb};
use super::arguments::{self, precondition};
use super::binding::{Binding, BindingTarget};
use super::change::Change;
use super::exchange::Exchange;
use super::headers;
use super::names::Entity;
use super::prepare::{check_owner, done, not_found, reject_default_exchange, reject_delayed_queue};
use super::queue_type::QueueType;
use super::records::ExchangeKind;
use super::request::{Bind, Outcome, Prepared, Request};
use super::topic;
use super::vhost::{Vhost, route_to};
use crate::limits;

impl Topology {
    fn require_binding(&self, request: &Request, to: Entity, bind: &Bind) -> Result<(), Exception> {
        self.require(request, Verb::BindTo, to.resource(), &bind.destination)?;
        reject_default_ends(to, bind)?;
        self.require(request, Verb::BindFrom, Resource::Exchange, &bind.source)?;
        self.check_topic(
            &request.identity,
            Verb::BindFrom,
            &request.vhost,
            &bind.source,
            &bind.routing_key,
        )
    }

    pub(super) fn bind(
        &self,
        vhost: &Vhost,
        request: &Request,
        to: Entity,
        bind: &Bind,
    ) -> Result<Prepared, Exception> {
        self.require_binding(request, to, bind)?;
        let source = vhost
            .exchange_table(&bind.source)
            .ok_or_else(|| not_found(Entity::Exchange, &bind.source, vhost))?;
        let (target, destination_logged) = destination(vhost, to, &bind.destination)
            .ok_or_else(|| not_found(to, &bind.destination, vhost))?;
        reject_delayed_queue(to, &bind.destination, vhost)?;
        check_binding(source, to, bind, vhost)?;
        check_queue_owner(vhost, to, &bind.destination, request.connection)?;
        let binding = binding_of(bind, source, target, destination_logged);
        if vhost.has_binding(&binding) {
            return Ok(done());
        }
        self.check_binding_limits(vhost, source, &bind.routing_key)?;
        let named = arguments::exchange_named(&source.record.name, vhost.name());
        let named = format!("a binding to {named}");
        self.check_memory(vhost, &named, binding.memory_bytes())?;
        let changes = vec![Change::Bind(binding.record(vhost.name()))];
        Ok(Prepared {
            changes,
            outcome: Outcome::Done,
        })
    }

    /// Prepares an unbind. A missing binding is not an error, even if another connection owns the
    /// queue.
    pub(super) fn unbind(
        &self,
        vhost: &Vhost,
        request: &Request,
        to: Entity,
        bind: &Bind,
    ) -> Result<Prepared, Exception> {
        self.require_binding(request, to, bind)?;
        let (Some(source), Some((target, destination_logged))) = (
            vhost.exchange_table(&bind.source),
            destination(vhost, to, &bind.destination),
        ) else {
            return Ok(done());
        };
        let binding = binding_of(bind, source, target, destination_logged);
        if !vhost.has_binding(&binding) {
            return Ok(done());
        }
        check_queue_owner(vhost, to, &bind.destination, request.connection)?;
        let changes = self.with_auto_deletes([Change::Unbind(binding.record(vhost.name()))]);
        Ok(Prepared {
            changes,
            outcome: Outcome::Done,
        })
    }

    fn check_binding_limits(
        &self,
        vhost: &Vhost,
        source: &Exchange,
        routing_key: &str,
    ) -> Result<(), Exception> {
        let matching_bindings = source.matching_bindings(routing_key);
        let room = matching_bindings < self.limits.matching_bindings
            && vhost.binding_count() < self.limits.bindings;
        if room {
            return Ok(());
        }
        let limit = if matching_bindings < self.limits.matching_bindings {
            self.limits.bindings
        } else {
            self.limits.matching_bindings
        };
        let named = arguments::exchange_named(&source.record.name, vhost.name());
        Err(precondition(format!(
            "cannot bind to {named}: binding limit of {limit} is reached"
        )))
    }
}

/// Returns whether the virtual host has this binding to a queue.
pub(super) fn has_queue_binding(vhost: &Vhost, bind: &Bind) -> bool {
    let (Some(source), Some((target, destination_logged))) = (
        vhost.exchange_table(&bind.source),
        destination(vhost, Entity::Queue, &bind.destination),
    ) else {
        return false;
    };
    vhost.has_binding(&binding_of(bind, source, target, destination_logged))
}

/// Builds the binding for a request. A binding is logged if its destination is.
fn binding_of(
    bind: &Bind,
    source: &Exchange,
    target: BindingTarget,
    destination_logged: bool,
) -> Binding {
    let record = &source.record;
    let name = Arc::clone(&record.name);
    let key = Arc::from(bind.routing_key.as_str());
    Binding::new(
        target,
        name,
        key,
        arguments::canonical(&bind.arguments),
        destination_logged,
    )
}

/// Looks up a binding's destination, and whether it survives a restart.
fn destination(vhost: &Vhost, entity: Entity, name: &str) -> Option<(BindingTarget, bool)> {
    match entity {
        Entity::Queue => vhost
            .queue(name)
            .map(|queue| (BindingTarget::Queue(route_to(queue)), queue.is_logged())),
        Entity::Exchange => vhost
            .exchange(name)
            .map(|exchange| (BindingTarget::Exchange(Arc::clone(&exchange.name)), true)),
    }
}

fn check_binding(
    source: &Exchange,
    to: Entity,
    bind: &Bind,
    vhost: &Vhost,
) -> Result<(), Exception> {
    let key = &bind.routing_key;
    if key.len() > limits::NAME_BYTES {
        let size = key.len();
        let limit = limits::NAME_BYTES;
        return Err(precondition(format!(
            "binding key of {size} bytes is longer than {limit}"
        )));
    }
    let named = arguments::exchange_named(&source.record.name, vhost.name());
    arguments::check_size(&format!("a binding from {named}"), &bind.arguments)?;
    match source.record.kind {
        ExchangeKind::Direct
        | ExchangeKind::Fanout
        | ExchangeKind::FederationUpstream
        | ExchangeKind::ModulusHash
        | ExchangeKind::Random => Ok(()),
        ExchangeKind::ConsistentHash => check_weight(key),
        ExchangeKind::LocalRandom => check_local_random(to, bind, vhost),
        ExchangeKind::Headers => {
            headers::validate(Table::new(&bind.arguments)).map_err(precondition)
        }
        ExchangeKind::Topic => {
            check_topic_cost(source, key, &named)?;
            let limit = limits::TOPIC_MULTI_WILDCARDS;
            let count = topic::words(key).filter(|word| *word == "#").count();
            if count <= limit {
                return Ok(());
            }
            let key = key.escape_debug();
            let text = format!(
                "Topic binding key '{key}' uses {count} '#' wildcards, at most {limit} are allowed"
            );
            Err(precondition(text))
        }
    }
}

/// Rejects a wildcard binding key that would make routing too slow. Every node matched below a `#`
/// must be compared with each remaining word of the routing key, so the cost can multiply.
fn check_topic_cost(source: &Exchange, key: &str, named: &str) -> Result<(), Exception> {
    let has_wildcard = topic::words(key).any(|word| matches!(word, "*" | "#"));
    if !has_wildcard || source.topic_cost_with(key) as usize <= limits::ROUTING_COST {
        return Ok(());
    }
    let key = key.escape_debug();
    let text = format!(
        "Topic binding key '{key}' would make routing in {named} too slow; use fewer words behind '#'"
    );
    Err(precondition(text))
}

/// Validates the weight of a consistent-hash binding, which is given as the binding key.
fn check_weight(key: &str) -> Result<(), Exception> {
    let text = match key.parse::<i64>() {
        Ok(1..=limits::HASH_WEIGHT) => return Ok(()),
        Ok(..=0) => String::from("The binding key must be greater than 0"),
        Err(error) if *error.kind() == IntErrorKind::NegOverflow => {
            String::from("The binding key must be greater than 0")
        }
        Err(error) if *error.kind() != IntErrorKind::PosOverflow => {
            format!(
                "The binding key must be an integer: {}",
                headers::erlang_binary(key.as_bytes())
            )
        }
        Ok(_) | Err(_) => format!("The binding key must not exceed {}", limits::HASH_WEIGHT),
    };
    Err(precondition(text))
}

/// Checks a binding to an exchange of type `x-local-random`. As in RabbitMQ, it accepts only
/// classic queues.
fn check_local_random(to: Entity, bind: &Bind, vhost: &Vhost) -> Result<(), Exception> {
    if !bind.routing_key.is_empty() {
        let key = bind.routing_key.escape_debug();
        return Err(precondition(format!(
            "Non empty binding '{key}' key not permitted"
        )));
    }
    let destination = match to {
        Entity::Queue => vhost.queue(&bind.destination),
        Entity::Exchange => None,
    };
    let Some(queue) = destination else {
        return Err(precondition(String::from("Destination not found")));
    };
    match QueueType::of(&queue.arguments) {
        QueueType::Classic => Ok(()),
        other => Err(precondition(format!(
            "Queue type {} not valid for this exchange type",
            other.module()
        ))),
    }
}

fn check_queue_owner(
    vhost: &Vhost,
    entity: Entity,
    name: &str,
    connection: ConnectionId,
) -> Result<(), Exception> {
    match vhost.queue(name) {
        Some(queue) if entity == Entity::Queue => check_owner(queue, connection),
        _ => Ok(()),
    }
}

fn reject_default_ends(to: Entity, bind: &Bind) -> Result<(), Exception> {
    if to == Entity::Exchange {
        reject_default_exchange(&bind.destination)?;
    }
    reject_default_exchange(&bind.source)
}
