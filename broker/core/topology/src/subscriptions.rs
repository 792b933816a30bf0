//! Lets one virtual host subscribe to an exchange in another.
//!
//! Both sides must opt in. A policy on the *source exchange* lists the allowed virtual hosts under
//! `subscribers`. Each of those declares a *subscription exchange* named
//! `<virtual host>/<exchange>` with the argument `x-source-vhost`. Messages that clients publish
//! through the source exchange are then also routed through the subscription exchanges, whose
//! queues receive *copies*.
//!
//! The bindings belong to the subscriber, so the source neither sees nor pays for them. Copies
//! never leave the subscriber's virtual host, and dead letters and delayed messages aren't copied.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Topology;
use super::exchange::Exchange;
use super::prepare::string_argument;
use super::routes::{Envelope, RouteError, Routes};
use super::vhost::Vhost;

/// Policy key with the virtual hosts that may subscribe to an exchange.
pub const SUBSCRIBERS: &str = "subscribers";

/// Argument naming a subscription exchange's source virtual host. The exchange name alone is
/// ambiguous, because virtual host names can contain `/`.
pub const SOURCE_VHOST: &str = "x-source-vhost";

impl Topology {
    /// Like [`Vhost::route`], but also collects subscribers' queues.
    ///
    /// # Errors
    /// The same as [`Vhost::route`]. A subscriber can never make routing fail.
    pub fn route(
        &self,
        vhost: &Vhost,
        message: &Envelope<'_>,
        random: &mut dyn FnMut() -> u128,
        routes: &mut Routes,
    ) -> Result<(), RouteError> {
        if !vhost.policies.have_subscribers() {
            return vhost.route(message, random, routes);
        }
        let mut passed = Vec::new();
        vhost.route_and_visit(message, random, routes, |exchange| passed.push(exchange))?;
        for source in passed {
            for (subscriber, exchange) in self.subscription_exchanges(vhost, source) {
                routes.add_subscriber(subscriber.name(), |copies| {
                    subscriber.route_through(exchange, message, random, copies, |_| {})
                });
            }
        }
        Ok(())
    }

    /// Returns whether a virtual host has a subscription exchange, so that its queues can receive copies.
    pub fn has_subscription(&self, vhost: &str) -> bool {
        let mut exchanges = self.vhost(vhost).into_iter().flat_map(Vhost::exchanges);
        exchanges.any(|exchange| string_argument(&exchange.arguments, SOURCE_VHOST).is_some())
    }

    /// Returns the subscribers of an exchange of `vhost`, each with its subscription exchange.
    fn subscription_exchanges(&self, vhost: &Vhost, source: &Exchange) -> Vec<(&Vhost, &Exchange)> {
        let policy = vhost.policy_of_exchange(&source.record.name);
        let Some(names) = policy.get(SUBSCRIBERS).and_then(|names| names.as_array()) else {
            return Vec::new();
        };
        // Delayed exchanges can't have subscribers, because the copies would skip the delay.
        if source.record.delayed {
            return Vec::new();
        }
        let exchange_name = format!("{}/{}", vhost.name(), source.record.name);
        let mut found = Vec::new();
        for name in names.iter().map_while(Result::ok) {
            if let Some(subscriber) = name.as_str().and_then(|name| self.vhost(name))
                && !Arc::ptr_eq(subscriber.name(), vhost.name())
                && let Some(exchange) = subscriber.exchange_table(&exchange_name)
                && string_argument(&exchange.record.arguments, SOURCE_VHOST) == Some(vhost.name())
            {
                found.push((subscriber, exchange));
            }
        }
        found
    }
}
