//! The common parts of the kinds `Queue` and `QueueAccess`.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::names::QueueRef;
use super::queue::{MessageQueueRef, NamespaceQueue};
use super::queue_access::QueueAccess;

/// A Queue or a QueueAccess.
pub trait TenantObject:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned
{
    /// Returns the MessageQueues in the specification and the status.
    fn location(&self) -> Location;
}

/// The MessageQueues of a Queue or QueueAccess.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// UID of the object.
    pub uid: String,
    /// `spec.messageQueue`.
    pub named: QueueRef,
    /// `status.messageQueue`.
    pub accepted_by: Option<QueueRef>,
    /// `status.movingTo`.
    pub moving_to: Option<QueueRef>,
}

impl Location {
    /// Returns the MessageQueue that has the object if no migration moves it.
    pub fn current(&self) -> &QueueRef {
        self.accepted_by.as_ref().unwrap_or(&self.named)
    }
}

impl TenantObject for NamespaceQueue {
    fn location(&self) -> Location {
        let status = self.status.as_ref();
        Location {
            uid: self.uid().unwrap_or_default(),
            named: QueueRef::from(&self.spec.message_queue),
            accepted_by: status.and_then(|it| it.message_queue.as_ref().map(QueueRef::from)),
            moving_to: status.and_then(|it| it.moving_to.as_ref().map(QueueRef::from)),
        }
    }
}

impl TenantObject for QueueAccess {
    fn location(&self) -> Location {
        let status = self.status.as_ref();
        Location {
            uid: self.uid().unwrap_or_default(),
            named: QueueRef::from(&self.spec.message_queue),
            accepted_by: status.and_then(|it| it.message_queue.as_ref().map(QueueRef::from)),
            moving_to: status.and_then(|it| it.moving_to.as_ref().map(QueueRef::from)),
        }
    }
}

impl From<&MessageQueueRef> for QueueRef {
    fn from(queue: &MessageQueueRef) -> Self {
        Self::new(&queue.namespace, &queue.name)
    }
}

impl From<&QueueRef> for MessageQueueRef {
    fn from(queue: &QueueRef) -> Self {
        Self {
            name: queue.name.clone(),
            namespace: queue.namespace.clone(),
        }
    }
}
