//! The MessageQueue that the demo applies.

/// The manifest, relative to the root of the checkout.
pub(crate) const SAMPLE: &str = "deploy/samples/messagequeue.yaml";
/// The namespace of the MessageQueue.
pub(crate) const NAMESPACE: &str = "default";
/// The name of the MessageQueue.
pub(crate) const QUEUE: &str = "hello";
/// The Secret with the URI for clients.
pub(crate) const BINDING: &str = "hello-default-user";
