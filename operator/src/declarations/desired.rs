//! The desired users and topology of a broker, and the management API requests that declare them, in creation order.

use std::time::Duration;

use serde_json::{Value, json};

use super::object::BrokerObject;
use super::password::Password;
use super::queues::expanded;
use warren_crds::{DeletionPolicy, Exchange, Policy, Queue, QueueBinding, Rights, Topology, Vhost};

/// Users and topology that a broker should have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DesiredState {
    /// Users and their permissions.
    pub users: Vec<DesiredUser>,
    /// Time for which a replaced password of a user stays valid.
    pub password_overlap: Duration,
    /// Virtual hosts, exchanges, queues, bindings and policies.
    pub topology: Topology,
}

/// An object, and the request that declares it.
#[derive(Clone, Debug, PartialEq)]
pub struct Declaration {
    /// The object.
    pub object: BrokerObject,
    /// Body of the request to the management API.
    pub body: Value,
}

/// A user.
#[derive(Clone, Debug, PartialEq)]
pub struct DesiredUser {
    /// Name of the user.
    pub name: String,
    /// Login method of the user.
    pub login: Login,
    /// Tags and permissions.
    pub rights: Rights,
}

/// Login method of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Login {
    /// With a token. The user has no password.
    Token,
    /// With this password.
    Password(Password),
    /// The Secret or key is missing, and the text says which. The user is left unchanged.
    Missing(String),
    /// The Secret is unreadable, and the text is the error. The user is left unchanged.
    Unknown(String),
}

impl DesiredState {
    /// An empty state. Syncing it deletes everything the operator has declared.
    pub fn empty() -> Self {
        let mut state = Self::default();
        state.topology.deletion_policy = DeletionPolicy::Delete;
        state
    }

    /// All objects, in the order in which they are created.
    pub(crate) fn objects(&self) -> Vec<BrokerObject> {
        let mut objects: Vec<_> = self.vhosts().into_iter().map(into_object).collect();
        let users = self.users.iter();
        objects.extend(users.map(|user| BrokerObject::User(user.name.clone())));
        objects.extend(self.topology().into_iter().map(into_object));
        objects
    }

    /// Declarations of virtual hosts. They are created before the users, whose permissions refer to
    /// them.
    pub fn vhosts(&self) -> Vec<Declaration> {
        self.topology.vhosts.iter().map(vhost).collect()
    }

    /// Returns the declarations of all objects in virtual hosts. Policies come before queues, so that a new queue
    /// has its own policy from the start.
    pub fn topology(&self) -> Vec<Declaration> {
        let Topology {
            deletion_policy: _,
            definitions_config_map_ref: _,
            vhosts: _,
            exchanges,
            queues,
            bindings,
            policies,
        } = expanded(&self.topology);
        let mut declarations: Vec<_> = policies.iter().map(policy).collect();
        declarations.extend(exchanges.iter().map(exchange));
        declarations.extend(queues.iter().map(queue));
        declarations.extend(bindings.iter().map(binding));
        declarations
    }

    /// Returns whether the operator deletes `object` when it is no longer declared.
    pub(crate) fn deletes(&self, object: &BrokerObject) -> bool {
        match object {
            BrokerObject::User(_) => true,
            BrokerObject::Vhost(name) if name == "/" => false,
            // A `policy` that was removed from a queue must not go on to expire or drop messages.
            BrokerObject::Policy(vhost, name) if self.has_queue(vhost, name) => true,
            _ => self.topology.deletion_policy == DeletionPolicy::Delete,
        }
    }

    fn has_queue(&self, vhost: &str, name: &str) -> bool {
        self.topology
            .queues
            .iter()
            .any(|queue| queue.vhost == vhost && queue.name == name)
    }
}

fn into_object(declaration: Declaration) -> BrokerObject {
    declaration.object
}

fn vhost(vhost: &Vhost) -> Declaration {
    // An empty body accepts any existing virtual host with this name.
    let mut body = json!({});
    if !vhost.description.is_empty() {
        body["description"] = json!(vhost.description);
    }
    if let Some(kind) = vhost.default_queue_type {
        body["default_queue_type"] = json!(kind);
    }
    Declaration {
        object: BrokerObject::Vhost(vhost.name.clone()),
        body,
    }
}

fn policy(policy: &Policy) -> Declaration {
    let Policy {
        vhost,
        name,
        pattern,
        apply_to,
        priority,
        definition,
    } = policy;
    Declaration {
        object: BrokerObject::Policy(vhost.clone(), name.clone()),
        body: json!({"pattern": pattern, "apply-to": apply_to, "priority": priority, "definition": definition}),
    }
}

fn exchange(exchange: &Exchange) -> Declaration {
    let Exchange {
        vhost,
        name,
        type_,
        durable,
        auto_delete,
        internal,
        arguments,
    } = exchange;
    Declaration {
        object: BrokerObject::Exchange(vhost.clone(), name.clone()),
        body: json!({
            "type": type_, "durable": durable, "auto_delete": auto_delete, "internal": internal, "arguments": arguments,
        }),
    }
}

/// The declaration of an [`expanded`] queue.
fn queue(queue: &Queue) -> Declaration {
    let Queue {
        vhost,
        name,
        durable,
        auto_delete,
        settings,
    } = queue;
    Declaration {
        object: BrokerObject::Queue(vhost.clone(), name.clone()),
        body: json!({"durable": durable, "auto_delete": auto_delete, "arguments": settings.arguments}),
    }
}

fn binding(binding: &QueueBinding) -> Declaration {
    let QueueBinding {
        vhost,
        source,
        destination,
        destination_type,
        routing_key,
        arguments,
    } = binding.clone();
    let body = json!({"routing_key": routing_key, "arguments": arguments});
    let object = BrokerObject::Binding {
        vhost,
        source,
        destination,
        to: destination_type,
        key: routing_key,
        arguments,
    };
    Declaration { object, body }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(topology: Value) -> DesiredState {
        let user = DesiredUser {
            name: "app".into(),
            login: Login::Unknown(String::new()),
            rights: Rights::default(),
        };
        let topology = serde_json::from_value(topology).unwrap();
        DesiredState {
            users: vec![user],
            topology,
            ..DesiredState::default()
        }
    }

    #[test]
    fn objects_come_after_those_that_they_need() {
        let declared = declared(json!({
            "bindings": [{"source": "x", "destination": "q"}],
            "queues": [{"name": "q"}],
            "exchanges": [{"name": "x"}],
            "policies": [{"name": "p", "pattern": ".*", "definition": {"max-length": 1}}],
            "vhosts": [{"name": "v"}],
        }));
        let order: Vec<String> = declared.objects().iter().map(ToString::to_string).collect();
        let expected = [
            "virtual host v",
            "user app",
            "policy p in /",
            "exchange x in /",
            "queue q in /",
        ];
        assert_eq!(order[..5], expected);
        assert_eq!(order[5], "binding from x to q by '' in /");
    }

    #[test]
    fn queues_and_exchanges_are_durable_by_default() {
        let declared = declared(json!({"queues": [{"name": "q"}], "exchanges": [{"name": "x"}]}));
        let bodies: Vec<Value> = declared
            .topology()
            .into_iter()
            .map(|declaration| declaration.body)
            .collect();
        let exchange = json!({"type": "direct", "durable": true, "auto_delete": false, "internal": false, "arguments": {}});
        assert_eq!(
            bodies,
            [
                exchange,
                json!({"durable": true, "auto_delete": false, "arguments": {}})
            ]
        );
    }

    #[test]
    fn users_are_always_deleted_and_other_objects_only_if_the_policy_is_delete() {
        let queue = BrokerObject::Queue("/".into(), "q".into());
        for (policy, deletes) in [("Retain", false), ("Delete", true)] {
            let declared = declared(json!({"deletionPolicy": policy}));
            assert!(declared.deletes(&BrokerObject::User("u".into())));
            assert_eq!(declared.deletes(&queue), deletes);
            assert!(!declared.deletes(&BrokerObject::Vhost("/".into())));
        }
    }
}
