//! Names of objects in a broker, and their paths in its management API.

use std::fmt;

use serde::{Deserialize, Serialize};

use warren_client::encoded;
use warren_crds::{Arguments, DestinationType};

/// Name prefix of the policy that lists an exchange's subscribers. It can't collide with a queue's policy, which is named after
/// the queue, because queue names can't start with `amq.`.
pub(crate) const SUBSCRIBERS_POLICY: &str = "amq.subscribers.";

/// Argument of a subscription exchange, with the virtual host of its source.
pub(crate) const SOURCE_VHOST: &str = "x-source-vhost";

/// Identifies an object in a broker. The serialized form is stored in the inventory, so it must never change.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub enum BrokerObject {
    /// Name of a virtual host.
    Vhost(String),
    /// Name of a user.
    User(String),
    /// Virtual host and name of a policy.
    Policy(String, String),
    /// Virtual host and name of an exchange.
    Exchange(String, String),
    /// Virtual host and name of a queue.
    Queue(String, String),
    /// All properties of a binding. It has no name.
    Binding {
        /// Virtual host.
        vhost: String,
        /// Source exchange.
        source: String,
        /// Destination queue or exchange.
        destination: String,
        /// Type of the destination.
        to: DestinationType,
        /// Routing key.
        key: String,
        /// Arguments.
        arguments: Arguments,
    },
}

impl BrokerObject {
    /// Path in the management API. The path of a binding is the list of all bindings between the
    /// same two objects.
    pub fn path(&self) -> String {
        match self {
            Self::Vhost(name) => format!("/api/vhosts/{}", encoded(name)),
            Self::User(name) => format!("/api/users/{}", encoded(name)),
            Self::Policy(vhost, name) => {
                format!("/api/policies/{}/{}", encoded(vhost), encoded(name))
            }
            Self::Exchange(vhost, name) => {
                format!("/api/exchanges/{}/{}", encoded(vhost), encoded(name))
            }
            Self::Queue(vhost, name) => format!("/api/queues/{}/{}", encoded(vhost), encoded(name)),
            Self::Binding {
                vhost,
                source,
                destination,
                to,
                ..
            } => format!(
                "/api/bindings/{}/e/{}/{}/{}",
                encoded(vhost),
                encoded(source),
                match to {
                    DestinationType::Queue => "q",
                    DestinationType::Exchange => "e",
                },
                encoded(destination)
            ),
        }
    }

    /// Fields that a declaration determines, as a query for the management API. Other fields, such
    /// as the number of messages, are ignored.
    pub(crate) fn fields(&self) -> &'static str {
        match self {
            Self::Vhost(_) => "description,tags,default_queue_type",
            Self::User(_) => "tags,password_hash,hashing_algorithm",
            Self::Policy(..) => "pattern,apply-to,priority,definition",
            Self::Exchange(..) => "type,durable,auto_delete,internal,arguments",
            Self::Queue(..) => "durable,auto_delete,exclusive,arguments",
            Self::Binding { .. } => "routing_key,arguments,properties_key",
        }
    }

    /// Returns the name of the exchange if this is the policy with its subscribers.
    pub(crate) fn subscribed_exchange(&self) -> Option<&str> {
        match self {
            Self::Policy(_, name) => name.strip_prefix(SUBSCRIBERS_POLICY),
            _ => None,
        }
    }

    /// Returns the exchange at which the messages start, if this is a binding.
    pub(crate) fn source(&self) -> Option<Self> {
        match self {
            Self::Binding { vhost, source, .. } => {
                Some(Self::Exchange(vhost.clone(), source.clone()))
            }
            _ => None,
        }
    }

    /// Returns the queue or exchange that gets the messages, if this is a binding.
    pub(crate) fn destination(&self) -> Option<Self> {
        let Self::Binding {
            vhost,
            destination,
            to,
            ..
        } = self
        else {
            return None;
        };
        Some(match to {
            DestinationType::Queue => Self::Queue(vhost.clone(), destination.clone()),
            DestinationType::Exchange => Self::Exchange(vhost.clone(), destination.clone()),
        })
    }

    /// Returns whether the object gives access to messages: a user, or a policy with subscribers.
    pub(crate) fn grants_access(&self) -> bool {
        self.is_user() || self.subscribed_exchange().is_some()
    }

    /// Returns whether the object is a user.
    pub fn is_user(&self) -> bool {
        matches!(self, Self::User(_))
    }
}

impl fmt::Display for BrokerObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vhost(name) => write!(f, "virtual host {name}"),
            Self::User(name) => write!(f, "user {name}"),
            Self::Policy(vhost, name) => write!(f, "policy {name} in {vhost}"),
            Self::Exchange(vhost, name) => write!(f, "exchange {name} in {vhost}"),
            Self::Queue(vhost, name) => write!(f, "queue {name} in {vhost}"),
            Self::Binding {
                vhost,
                source,
                destination,
                key,
                ..
            } => {
                write!(
                    f,
                    "binding from {source} to {destination} by '{key}' in {vhost}"
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_encoded_in_paths() {
        assert_eq!(
            BrokerObject::Queue("/".into(), "a b/ü".into()).path(),
            "/api/queues/%2F/a%20b%2F%C3%BC"
        );
        let binding = BrokerObject::Binding {
            vhost: "v".into(),
            source: "s".into(),
            destination: "d".into(),
            to: DestinationType::Exchange,
            key: "k".into(),
            arguments: Arguments::new(),
        };
        assert_eq!(binding.path(), "/api/bindings/v/e/s/e/d");
        assert_eq!(binding.to_string(), "binding from s to d by 'k' in v");
    }

    #[test]
    fn the_form_in_the_inventory_does_not_change() {
        let all = [
            BrokerObject::Vhost("v".into()),
            BrokerObject::User("u".into()),
            BrokerObject::Policy("v".into(), "p".into()),
            BrokerObject::Exchange("v".into(), "x".into()),
            BrokerObject::Queue("v".into(), "q".into()),
            BrokerObject::Binding {
                vhost: "v".into(),
                source: "x".into(),
                destination: "q".into(),
                to: DestinationType::Queue,
                key: "k".into(),
                arguments: Arguments::from([("n".into(), 1.into())]),
            },
        ];
        let text = concat!(
            r#"[{"vhost":"v"},{"user":"u"},{"policy":["v","p"]},{"exchange":["v","x"]},{"queue":["v","q"]},"#,
            r#"{"binding":{"vhost":"v","source":"x","destination":"q","to":"queue","key":"k","arguments":{"n":1}}}]"#
        );
        assert_eq!(serde_json::to_string(&all).unwrap(), text);
        assert_eq!(
            serde_json::from_str::<Vec<BrokerObject>>(text).unwrap(),
            all
        );
    }
}
