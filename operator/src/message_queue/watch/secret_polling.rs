//! Detects changes to the operator's Secrets by polling, in a loop that the controller runs alongside its watches.
//!
//! Watching or listing would need permission to read every Secret, so we fetch the metadata by name, at a limited rate.

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Api, Client};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::sleep;
use tracing::debug;

use crate::message_queue::resources::owned::OwnedResource;
use crate::message_queue::resources::secret::{CaSecret, DefaultUserSecret, TlsSecret};
use crate::platform::api_server::{REQUEST_TIMEOUT, with_timeout};
use warren_crds::MessageQueueMeta;
use warren_crds::names::MessageQueueKey;

/// Polling interval per MessageQueue, unless [`PAUSE_MIN`] stretches it.
const PERIOD: Duration = Duration::from_secs(4);

/// Minimum pause between MessageQueues, capping the load at 30 requests/s. Above 40 MessageQueues, a round takes longer than
/// [`PERIOD`] (50 s for 500).
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// Time until the next check if there is no MessageQueue.
const EMPTY_PERIOD: Duration = Duration::from_secs(1);

/// Resource versions of the Secrets of one MessageQueue. `None` means that the Secret does not
/// exist.
type Versions = [Option<String>; 3];

/// Sends each MessageQueue whose Secrets have changed to `changed`. Never returns.
pub(crate) async fn poll(
    client: &Client,
    queues: &Store<MessageQueueMeta>,
    changed: &UnboundedSender<ObjectRef<MessageQueueMeta>>,
) {
    let mut known: HashMap<ObjectRef<MessageQueueMeta>, Versions> = HashMap::new();
    loop {
        let present = queues.state();
        let count = u32::try_from(present.len()).unwrap_or(u32::MAX).max(1);
        let pause = (PERIOD / count).max(PAUSE_MIN);
        known.retain(|queue, _| queues.get(queue).is_some());
        if present.is_empty() {
            sleep(EMPTY_PERIOD).await;
        }
        for queue in present {
            sleep(pause).await;
            match with_timeout(REQUEST_TIMEOUT, read_versions(client, &queue)).await {
                Ok(found) => {
                    let queue = ObjectRef::from_obj(&*queue);
                    let before = known.insert(queue.clone(), found.clone());
                    if has_changed(before.as_ref(), &found) {
                        // The receiver is gone when the controller has ended.
                        let _ = changed.send(queue);
                    }
                }
                Err(error) => {
                    debug!(%error, "failed to read a Secret; retrying at the next poll")
                }
            }
        }
    }
}

/// The first poll has no baseline, so only a missing default user Secret, which should always exist, counts as a change.
fn has_changed(before: Option<&Versions>, found: &Versions) -> bool {
    match before {
        Some(before) => before != found,
        None => found[0].is_none(),
    }
}

async fn read_versions(client: &Client, queue: &MessageQueueMeta) -> Result<Versions, kube::Error> {
    let queue = MessageQueueKey::of(queue);
    let api: Api<Secret> = Api::namespaced(client.clone(), &queue.namespace);
    Ok([
        read_version(&api, &DefaultUserSecret::name(&queue)).await?,
        read_version(&api, &CaSecret::name(&queue)).await?,
        read_version(&api, &TlsSecret::name(&queue)).await?,
    ])
}

async fn read_version(api: &Api<Secret>, name: &str) -> Result<Option<String>, kube::Error> {
    let secret = api.get_metadata_opt(name).await?;
    Ok(secret.and_then(|secret| secret.metadata.resource_version))
}
