//! The [`OwnedResource`] trait that describes each owned object, and generic build, read, apply and watch operations on it.

use futures::FutureExt;
use futures::future::BoxFuture;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use kube::core::ApiResource;

use super::Objects;
use crate::message_queue::apply::{ApplyError, Writer};
use crate::message_queue::observe::{ObserveError, Reader};
use crate::message_queue::validate::{Plan, Refusal};
use crate::message_queue::watch::WatchStarter;
use crate::message_queue::watch::optional_apis::InstalledApis;
use crate::platform::api_server::KubernetesObject;
use warren_crds::MessageQueue;
use warren_crds::names::{MANAGED_BY_LABEL, MessageQueueKey, QUEUE_LABEL};

/// An object that the operator owns for each MessageQueue.
pub trait OwnedResource: Sync + 'static {
    /// Kubernetes type of the object.
    type Object: KubernetesObject;

    /// Step of a reconcile that applies the object.
    const STAGE: Stage = Stage::Broker;

    /// True if a cluster can lack the API, because another operator installs it.
    const HAS_OPTIONAL_API: bool = false;

    /// Name of the object. It must never change: volumes, DNS names and clients depend on it.
    fn name(queue: &MessageQueueKey) -> String;

    /// Builds the object, or returns `None` if `plan` does not need it.
    fn build(plan: &Plan) -> Option<Self::Object>;

    /// Returns whether a reconcile of `queue` reads the object.
    fn is_read(_queue: &MessageQueue, apis: &InstalledApis) -> bool {
        !Self::HAS_OPTIONAL_API || apis.has::<Self::Object>()
    }
}

/// Steps in which a reconcile applies objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Users, CA and certificates. Applied even if the spec is refused, so that certificates don't expire.
    Credentials,
    /// The request to cert-manager. If it fails, the later stages still run: the webhook of
    /// cert-manager can be unreachable.
    CertificateRequest,
    /// The ServiceAccount of the brokers. The pod template needs its UID.
    Account,
    /// The Service for clients. If it fails, the later stages still run: the API server can reject its labels and ports.
    ClientService,
    /// The broker and all other objects that its pods need.
    Broker,
    /// Scraping and alerts. These are optional, so a name clash with someone else's object only skips that object.
    Monitoring,
    /// The route to the management UI. Brokers serve clients without it.
    Route,
}

/// Access to the field of an owned object in [`Objects`].
pub(crate) trait Field: OwnedResource {
    /// The object in `objects`.
    fn get(objects: &Objects) -> &Option<Self::Object>;

    /// The object in `objects`, to change it.
    fn get_mut(objects: &mut Objects) -> &mut Option<Self::Object>;
}

/// An [`OwnedResource`] of any kind, so that one loop can handle all of them.
pub(crate) trait AnyResource: Sync {
    /// Step of a reconcile that applies the object.
    fn stage(&self) -> Stage;

    /// Kind of the object and its API.
    fn api(&self) -> ApiResource;

    /// Returns whether a cluster can lack the API.
    fn has_optional_api(&self) -> bool;

    /// Metadata of the object in `objects`.
    fn metadata<'o>(&self, objects: &'o Objects) -> Option<&'o ObjectMeta>;

    /// Removes the object from `objects`.
    fn remove(&self, objects: &mut Objects);

    /// Applies the object if `desired` has one that has changed, and stores the result in `current`.
    fn apply<'a, 'w: 'a>(
        &self,
        writer: &'a mut Writer<'w>,
        desired: &'a Objects,
        current: &'a mut Objects,
    ) -> BoxFuture<'a, Result<(), ApplyError>>;

    /// Adds a watch for the owned objects of this kind.
    fn watch(&self, starter: WatchStarter) -> WatchStarter;

    /// Checks that the operator may overwrite the object that the cluster has.
    ///
    /// # Errors
    /// [`Refusal::Foreign`] if the object has another owner.
    fn check_owner(&self, desired: &Objects, found: &Objects) -> Result<(), Refusal> {
        let (Some(desired), Some(found)) = (self.metadata(desired), self.metadata(found)) else {
            return Ok(());
        };
        if has_same_owner(desired, found) || is_orphan(desired, found) {
            return Ok(());
        }
        Err(Refusal::Foreign {
            kind: self.api().kind,
            name: found.name.clone().unwrap_or_default(),
        })
    }
}

impl<R: Field> AnyResource for R {
    fn stage(&self) -> Stage {
        R::STAGE
    }

    fn api(&self) -> ApiResource {
        ApiResource::erase::<R::Object>(&())
    }

    fn has_optional_api(&self) -> bool {
        R::HAS_OPTIONAL_API
    }

    fn metadata<'o>(&self, objects: &'o Objects) -> Option<&'o ObjectMeta> {
        R::get(objects).as_ref().map(Resource::meta)
    }

    fn remove(&self, objects: &mut Objects) {
        *R::get_mut(objects) = None;
    }

    fn apply<'a, 'w: 'a>(
        &self,
        writer: &'a mut Writer<'w>,
        desired: &'a Objects,
        current: &'a mut Objects,
    ) -> BoxFuture<'a, Result<(), ApplyError>> {
        async move {
            let Some(desired) = R::get(desired) else {
                return Ok(());
            };
            let current = R::get_mut(current);
            if let Some(applied) = writer.apply_object(desired, current.as_ref()).await? {
                *current = Some(applied);
            }
            Ok(())
        }
        .boxed()
    }

    fn watch(&self, starter: WatchStarter) -> WatchStarter {
        starter.watch::<R::Object>(R::HAS_OPTIONAL_API)
    }
}

/// Builds the object of `R` if `plan` needs it and the cluster has its API.
pub(super) fn build<R: OwnedResource>(plan: &Plan) -> Option<R::Object> {
    if R::HAS_OPTIONAL_API && !plan.apis.has::<R::Object>() {
        return None;
    }
    R::build(plan)
}

/// Reads the object of `R`, if it exists. Future and result are boxed, since all kinds together would overflow the stack.
pub(super) fn read<'a, R: OwnedResource>(
    reader: &'a Reader<'a>,
) -> BoxFuture<'a, Result<Option<Box<R::Object>>, ObserveError>> {
    Box::pin(async move {
        if !R::is_read(reader.queue, reader.apis) {
            return Ok(None);
        }
        let object = reader.read(&R::name(reader.queue_ref)).await?;
        Ok(object.map(Box::new))
    })
}

/// Returns whether the owner with this uid controls the object.
pub fn is_controlled_by(object: &ObjectMeta, owner_uid: &str) -> bool {
    object
        .owner_references
        .iter()
        .flatten()
        .any(|owner| owner.controller == Some(true) && owner.uid == owner_uid)
}

fn has_same_owner(desired: &ObjectMeta, found: &ObjectMeta) -> bool {
    desired
        .owner_references
        .iter()
        .flatten()
        .any(|owner| is_controlled_by(found, &owner.uid))
}

/// Returns whether the object is ours to adopt: created for a MessageQueue of this name, but now without a controller. This
/// happens after a restore from backup or `kubectl delete --cascade=orphan`.
fn is_orphan(desired: &ObjectMeta, found: &ObjectMeta) -> bool {
    let is_controlled = found
        .owner_references
        .iter()
        .flatten()
        .any(|owner| owner.controller == Some(true));
    !is_controlled
        && found.deletion_timestamp.is_none()
        && has_same_label(desired, found, MANAGED_BY_LABEL)
        && has_same_label(desired, found, QUEUE_LABEL)
}

fn has_same_label(one: &ObjectMeta, other: &ObjectMeta, label: &str) -> bool {
    let value = label_value(one, label);
    value.is_some() && value == label_value(other, label)
}

fn label_value<'o>(object: &'o ObjectMeta, label: &str) -> Option<&'o String> {
    object.labels.as_ref()?.get(label)
}
