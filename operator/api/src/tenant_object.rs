//! Behavior shared by the `Queue` and `QueueAccess` resources.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::names::MessageQueueKey;
use super::queue::{MessageQueueRef, NamespaceQueue};
use super::queue_access::QueueAccess;

/// A Queue or a QueueAccess.
pub trait TenantObject:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned
{
    /// Returns the MessageQueues that the object's spec and status refer to.
    fn location(&self) -> Location;
}

/// Which MessageQueue a Queue or QueueAccess asks for, lives on and is moving to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The object's UID.
    pub uid: String,
    /// `spec.messageQueue`.
    pub named: MessageQueueKey,
    /// `status.messageQueue`.
    pub accepted_by: Option<MessageQueueKey>,
    /// `status.movingTo`.
    pub moving_to: Option<MessageQueueKey>,
}

impl Location {
    /// Returns the MessageQueue that hosts the object, ignoring any migration in progress.
    pub fn current(&self) -> &MessageQueueKey {
        self.accepted_by.as_ref().unwrap_or(&self.named)
    }
}

impl TenantObject for NamespaceQueue {
    fn location(&self) -> Location {
        let status = self.status.as_ref();
        Location {
            uid: self.uid().unwrap_or_default(),
            named: MessageQueueKey::from(&self.spec.message_queue),
            accepted_by: status.and_then(|it| it.message_queue.as_ref().map(MessageQueueKey::from)),
            moving_to: status.and_then(|it| it.moving_to.as_ref().map(MessageQueueKey::from)),
        }
    }
}

impl TenantObject for QueueAccess {
    fn location(&self) -> Location {
        let status = self.status.as_ref();
        Location {
            uid: self.uid().unwrap_or_default(),
            named: MessageQueueKey::from(&self.spec.message_queue),
            accepted_by: status.and_then(|it| it.message_queue.as_ref().map(MessageQueueKey::from)),
            moving_to: status.and_then(|it| it.moving_to.as_ref().map(MessageQueueKey::from)),
        }
    }
}

impl From<&MessageQueueRef> for MessageQueueKey {
    fn from(queue: &MessageQueueRef) -> Self {
        Self::new(&queue.namespace, &queue.name)
    }
}

impl From<&MessageQueueKey> for MessageQueueRef {
    fn from(queue: &MessageQueueKey) -> Self {
        Self {
            name: queue.name.clone(),
            namespace: queue.namespace.clone(),
        }
    }
}
