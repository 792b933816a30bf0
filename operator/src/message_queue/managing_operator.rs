//! Stops two operators from fighting over a MessageQueue, for example when their watched namespaces overlap.
//!
//! Every reconcile checks this before applying anything. An annotation on the StatefulSet names the managing operator. Any other
//! operator only adds a second annotation, a takeover request, which a live manager removes immediately. If the request times
//! out, the manager is presumed dead and the requester takes over.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::platform::api_server::{REQUEST_TIMEOUT, with_timeout};
use warren_crds::names::{FIELD_MANAGER, MessageQueueKey};

/// Annotation of the StatefulSet: name of the operator that manages it.
pub(crate) const OPERATOR_ANNOTATION: &str = "warrenmq.dev/operator";

/// StatefulSet annotation holding a takeover request: `<operator name> <Unix time>`.
const REQUEST_ANNOTATION: &str = "warrenmq.dev/operator-request";

/// Time that the managing operator has to remove a request, in seconds.
const ANSWER_TIMEOUT_SECS: i64 = 60;

/// How long to wait before asking a live operator again.
const REQUEST_PERIOD: Duration = Duration::from_secs(600);

/// The next step of an operator that finds a StatefulSet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// We are the manager.
    Manage,
    /// We are the manager and must clear another operator's request.
    Answer,
    /// Another operator is the manager; check whether it is alive.
    Request,
    /// Another operator manages it.
    Wait,
}

/// When this operator last requested a takeover of each MessageQueue.
#[derive(Default)]
pub struct Requests {
    times: Mutex<HashMap<MessageQueueKey, Instant>>,
}

/// Another operator that manages a MessageQueue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OtherOperator {
    /// Name of the other operator.
    pub(crate) name: String,
    /// True if this reconcile has just sent it a takeover request.
    pub(crate) is_asked: bool,
}

impl Requests {
    /// Returns the operator that manages `set` if it isn't `operator`, sending or clearing a takeover request as needed. `now` is
    /// Unix time in seconds.
    ///
    /// # Errors
    /// The API server does not respond, or rejects the annotation.
    pub(crate) async fn other_operator(
        &self,
        client: &Client,
        set: &StatefulSet,
        operator: &str,
        now: i64,
    ) -> Result<Option<OtherOperator>, kube::Error> {
        let queue = MessageQueueKey::of(set);
        let step = next_step(set.annotations(), operator, self.is_recent(&queue), now);
        let request = match step {
            Step::Manage => return Ok(None),
            Step::Wait => None,
            Step::Answer => Some(None),
            Step::Request => Some(Some(format!("{operator} {now}"))),
        };
        if let Some(request) = request {
            let annotations = json!({REQUEST_ANNOTATION: request});
            let patch =
                Patch::Merge(json!({"metadata": {"uid": set.uid(), "annotations": annotations}}));
            let parameters = PatchParams {
                field_manager: Some(FIELD_MANAGER.into()),
                ..PatchParams::default()
            };
            let api: Api<StatefulSet> = Api::namespaced(client.clone(), &queue.namespace);
            let write = api.patch_metadata(&queue.name, &parameters, &patch);
            with_timeout(REQUEST_TIMEOUT, write).await?;
        }
        if step == Step::Answer {
            return Ok(None);
        }
        let is_asked = step == Step::Request;
        if is_asked {
            self.times().insert(queue, Instant::now());
        }
        let name = set.annotations().get(OPERATOR_ANNOTATION).cloned();
        Ok(name.map(|name| OtherOperator { name, is_asked }))
    }

    /// Forgets all MessageQueues that do not exist.
    pub fn retain(&self, exists: impl Fn(&MessageQueueKey) -> bool) {
        self.times().retain(|queue, _| exists(queue));
    }

    fn is_recent(&self, queue: &MessageQueueKey) -> bool {
        let times = self.times();
        times
            .get(queue)
            .is_some_and(|at| at.elapsed() < REQUEST_PERIOD)
    }

    fn times(&self) -> std::sync::MutexGuard<'_, HashMap<MessageQueueKey, Instant>> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// `has_asked` is whether this operator has asked in the last [`REQUEST_PERIOD`].
fn next_step(
    annotations: &BTreeMap<String, String>,
    operator: &str,
    has_asked: bool,
    now: i64,
) -> Step {
    let request = annotations
        .get(REQUEST_ANNOTATION)
        .and_then(|request| request.split_once(' '))
        .and_then(|(name, time)| Some((name, time.parse::<i64>().ok()?)));
    let is_managed_by_other = annotations
        .get(OPERATOR_ANNOTATION)
        .is_some_and(|name| name != operator);
    match request {
        None if !is_managed_by_other => Step::Manage,
        Some(_) if !is_managed_by_other => Step::Answer,
        Some((name, at)) if now - at >= ANSWER_TIMEOUT_SECS => {
            if name == operator {
                Step::Manage
            } else {
                Step::Request
            }
        }
        Some(_) => Step::Wait,
        None if has_asked => Step::Wait,
        None => Step::Request,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(manager: Option<&str>, request: Option<&str>, has_asked: bool) -> Step {
        let annotations = [
            (OPERATOR_ANNOTATION, manager),
            (REQUEST_ANNOTATION, request),
        ];
        let annotations = annotations
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned())))
            .collect();
        next_step(&annotations, "b", has_asked, 1_000)
    }

    #[test]
    fn an_operator_manages_its_own_and_new_message_queues() {
        assert_eq!(step(None, None, false), Step::Manage);
        assert_eq!(step(Some("b"), None, false), Step::Manage);
        assert_eq!(step(Some("b"), Some("a 999"), false), Step::Answer);
    }

    #[test]
    fn an_operator_takes_over_only_if_the_other_one_does_not_answer() {
        assert_eq!(step(Some("a"), None, false), Step::Request);
        assert_eq!(step(Some("a"), Some("b 941"), true), Step::Wait);
        assert_eq!(step(Some("a"), Some("b 940"), true), Step::Manage);
        assert_eq!(step(Some("a"), None, true), Step::Wait, "it has answered");
        assert_eq!(step(Some("a"), Some("c 999"), false), Step::Wait);
        assert_eq!(step(Some("a"), Some("c 1"), false), Step::Request);
    }
}
