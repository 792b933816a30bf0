//! Imports `spec.topology.definitionsConfigMapRef` into a running broker.
//!
//! The broker could read the file at start, but then a change would need a restart, and a mistake would stop the broker.
//! A global parameter records the last import, so each file is imported once per volume, even if some entries were refused.
//! Repeating it would bring back users that an administrator has deleted.

use http::Method;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use serde_json::{Value, json};
use warren_client::{Answer, BrokerApi, BrokerError};
use warren_crds::{DefinitionsRef, ObjectProblem, ObjectReason};

use crate::platform::fingerprint::fingerprint;

/// Path of the global parameter with the fingerprint of the imported file, and the broker's refusal if any.
const IMPORTED: &str = "/api/global-parameters/warren_definitions";

/// The result of [`Definitions::import`].
#[derive(Default)]
pub(super) struct Import {
    /// Whether this call sent the file to the broker.
    pub(super) is_new: bool,
    pub(super) problem: Option<ObjectProblem>,
}

/// One version of the definitions.
pub(super) struct Definitions {
    source: DefinitionsRef,
    /// Resource version of the ConfigMap, or `None` if it doesn't exist.
    version: Option<String>,
    text: Option<String>,
}

impl Definitions {
    /// Reads the definitions in `config_map`, which is the one that `source` names.
    pub(super) fn new(source: &DefinitionsRef, config_map: Option<ConfigMap>) -> Self {
        Self {
            source: source.clone(),
            version: config_map.as_ref().and_then(ResourceExt::resource_version),
            text: config_map.and_then(|it| it.data?.remove(&source.key)),
        }
    }

    /// Returns whether these are the definitions in this `version` of the ConfigMap.
    pub(super) fn is_from(&self, source: &DefinitionsRef, version: Option<&str>) -> bool {
        self.source == *source && self.version.as_deref() == version
    }

    /// Imports the definitions unless the broker has already received them.
    ///
    /// # Errors
    /// The broker is unavailable.
    pub(super) async fn import(
        &self,
        api: &BrokerApi,
        default_user: &str,
    ) -> Result<Import, BrokerError> {
        let DefinitionsRef { name, key } = &self.source;
        let problem = |reason, message| ObjectProblem {
            object: format!("ConfigMap {name}"),
            reason,
            message,
        };
        let Some(text) = &self.text else {
            let command = format!("kubectl create configmap {name} --from-file={key}=FILE");
            let message = format!(
                "cannot import the definitions: the ConfigMap doesn't exist or has no key '{key}'; create it with `{command}`"
            );
            return Ok(Import {
                is_new: false,
                problem: Some(problem(ObjectReason::ConfigMapMissing, message)),
            });
        };
        let file = fingerprint([text.as_str()]);
        let mut record = call(api, Method::GET, IMPORTED, None).await?.body;
        let is_new = record["value"]["file"] != file;
        if is_new {
            let refusal = send(api, text, default_user).await?;
            record = json!({"value": {"file": file, "refusal": refusal}});
            call(api, Method::PUT, IMPORTED, Some(&record)).await?;
        }
        let problem = record["value"]["refusal"].as_str().map(|refusal| {
            let message = format!("{refusal}. Edit '{key}' to retry the import");
            problem(ObjectReason::Refused, message)
        });
        Ok(Import { is_new, problem })
    }
}

/// Sends a definitions file to the broker. Returns why it was refused, in whole or in part.
async fn send(
    api: &BrokerApi,
    text: &str,
    default_user: &str,
) -> Result<Option<String>, BrokerError> {
    let mut document = match serde_json::from_str(text) {
        Ok(document) => document,
        Err(error) => return Ok(Some(format!("the file is not valid JSON: {error}"))),
    };
    remove_operator_entries(&mut document, default_user);
    // A successful import can still skip entries for features that Warren lacks. The broker logs those.
    let answer = call(api, Method::POST, "/api/definitions", Some(&document)).await?;
    Ok((!answer.status.is_success()).then(|| format!("{:.1000}", answer.reason())))
}

async fn call(
    api: &BrokerApi,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<Answer, BrokerError> {
    let answer = api.call(method, path, body).await?;
    if answer.is_temporary_failure() {
        return Err(BrokerError::Unavailable(answer.reason()));
    }
    Ok(answer)
}

/// Removes what an export from another broker would overwrite: the operator's login and its records.
fn remove_operator_entries(document: &mut Value, default_user: &str) {
    let mut remove = |list: &str, field: &str, is_ours: &dyn Fn(&str) -> bool| {
        if let Some(Value::Array(entries)) = document.get_mut(list) {
            entries.retain(|entry| !entry[field].as_str().is_some_and(is_ours));
        }
    };
    remove("users", "name", &|name| name == default_user);
    remove("permissions", "user", &|name| name == default_user);
    remove("global_parameters", "name", &|name| {
        name.starts_with("warren_")
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_cannot_overwrite_the_default_user_or_the_inventory() {
        let mut document = json!({
            "users": [{"name": "admin"}, {"name": "app"}],
            "permissions": [{"user": "admin"}, {"user": "app"}],
            "global_parameters": [{"name": "warren_declared_0"}, {"name": "cluster_name"}],
        });
        remove_operator_entries(&mut document, "admin");
        let expected = json!({
            "users": [{"name": "app"}],
            "permissions": [{"user": "app"}],
            "global_parameters": [{"name": "cluster_name"}],
        });
        assert_eq!(document, expected);
    }
}
