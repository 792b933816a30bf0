//! Imports `spec.topology.definitionsConfigMapRef` into a running broker.
//!
//! The broker could read the file at start, but then a change would need a restart, and a mistake would stop the broker.

use http::Method;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use serde_json::Value;
use warren_client::{BrokerApi, BrokerError};
use warren_crds::{DefinitionsRef, ObjectProblem, ObjectReason};

/// One version of the definitions, and the result of importing it.
pub(super) struct Definitions {
    source: DefinitionsRef,
    /// Resource version of the ConfigMap, or `None` if it doesn't exist.
    version: Option<String>,
    state: State,
}

enum State {
    Pending(Value),
    Imported,
    Failed(ObjectReason, String),
}

impl Definitions {
    /// Reads the definitions in `config_map`, which is the one that `source` names.
    pub(super) fn new(source: &DefinitionsRef, config_map: Option<&ConfigMap>) -> Self {
        let DefinitionsRef { name, key } = source;
        let text = config_map.and_then(|it| it.data.as_ref()?.get(key));
        let state = match text.map(|text| serde_json::from_str(text)) {
            Some(Ok(document)) => State::Pending(document),
            Some(Err(error)) => State::Failed(
                ObjectReason::Refused,
                format!("'{key}' is not valid JSON: {error}"),
            ),
            None => State::Failed(
                ObjectReason::ConfigMapMissing,
                format!("create it with `kubectl create configmap {name} --from-file={key}=FILE`"),
            ),
        };
        Self {
            source: source.clone(),
            version: config_map.and_then(ResourceExt::resource_version),
            state,
        }
    }

    /// Returns whether these are the definitions in this `version` of the ConfigMap.
    pub(super) fn is_from(&self, source: &DefinitionsRef, version: Option<&str>) -> bool {
        self.source == *source && self.version.as_deref() == version
    }

    /// Imports the definitions unless that has been tried. Returns the problem that a user must solve.
    ///
    /// # Errors
    /// The broker is unavailable, so the next call tries again.
    pub(super) async fn import(
        &mut self,
        api: &BrokerApi,
    ) -> Result<Option<ObjectProblem>, BrokerError> {
        if let State::Pending(document) = &self.state {
            let answer = api
                .call(Method::POST, "/api/definitions", Some(document))
                .await?;
            if answer.is_temporary_failure() {
                return Err(BrokerError::Unavailable(answer.reason()));
            }
            // A successful import can still skip entries for features that Warren lacks. The broker logs those.
            self.state = if answer.status.is_success() {
                State::Imported
            } else {
                State::Failed(ObjectReason::Refused, answer.reason())
            };
        }
        let State::Failed(reason, message) = &self.state else {
            return Ok(None);
        };
        Ok(Some(ObjectProblem {
            object: format!("ConfigMap {}", self.source.name),
            reason: *reason,
            message: message.clone(),
        }))
    }
}
