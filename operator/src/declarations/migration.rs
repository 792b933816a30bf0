//! The migration from another broker, which the broker itself carries out.

use std::time::Duration;

use http::{Method, StatusCode};
use k8s_openapi::api::core::v1::Secret;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::{MigrateFrom, MigratedQueue, MigrationState, MigrationStatus};
use crate::broker_api::{Answer, BrokerApi, BrokerError};

const PATH: &str = "/api/warren/migration";

/// Time for the import of the source's definitions.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(120);

/// Name of this operator in the settings of the migration. It never ends migrations that others have begun.
const MANAGER: &str = "operator";

/// Limit for the queues in the status.
const QUEUES_MAX: usize = 256;

/// State of the migration in the broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MigrationReport {
    /// Progress of all queues.
    pub(crate) status: MigrationStatus,
    /// True if the source has neither messages nor clients.
    pub(crate) is_complete: bool,
    /// Reason why the migration does not begin, or why the source cannot be read.
    pub(crate) problem: Option<String>,
}

impl MigrationReport {
    pub(super) fn failed(problem: String) -> Self {
        Self {
            problem: Some(problem),
            ..Self::default()
        }
    }
}

/// Returns the body of the call that begins the migration.
///
/// # Errors
/// The Secret does not exist or lacks an entry.
pub(super) fn settings(from: &MigrateFrom, secret: Option<&Secret>) -> Result<Value, String> {
    let name = &from.management_secret_ref.name;
    let secret = secret.ok_or_else(|| format!("Secret {name} does not exist"))?;
    Ok(json!({
        "management_uri": required_entry(secret, name, "uri")?,
        "username": required_entry(secret, name, "username")?,
        "password": required_entry(secret, name, "password")?,
        "ca_certificates": secret_entry(secret, "ca.crt"),
        "amqp_uri": from.amqp_uri,
        "managed_by": MANAGER,
    }))
}

/// Returns an entry without trailing newlines, or `None` if the entry is missing or not UTF-8.
fn secret_entry(secret: &Secret, key: &str) -> Option<String> {
    let bytes = secret.data.as_ref()?.get(key)?;
    let text = String::from_utf8(bytes.0.clone()).ok()?;
    Some(text.trim_end_matches('\n').to_owned())
}

fn required_entry(secret: &Secret, secret_name: &str, key: &str) -> Result<String, String> {
    match secret_entry(secret, key) {
        Some(text) if !text.is_empty() => Ok(text),
        _ => Err(format!("Secret {secret_name} has no entry {key}")),
    }
}

/// Begins the migration unless it runs, and returns its state.
pub(super) async fn continue_migration(
    api: &BrokerApi,
    settings: &Value,
) -> Result<MigrationReport, BrokerError> {
    let begun = api
        .call_within(IMPORT_TIMEOUT, Method::PUT, PATH, Some(settings))
        .await?;
    if !begun.status.is_success() {
        return Ok(MigrationReport::failed(begun.reason()));
    }
    let answer = api.call(Method::GET, PATH, None).await?;
    serde_json::from_value(answer.body)
        .map(report)
        .map_err(|error| BrokerError::invalid_answer(PATH, error))
}

/// Ends a migration that this operator has begun.
pub(super) async fn end_migration(api: &BrokerApi) -> Result<(), BrokerError> {
    let answer = api.call(Method::GET, PATH, None).await?;
    // A broker of an earlier release has no migrations.
    if answer.status == StatusCode::NOT_FOUND {
        return Ok(());
    }
    if succeeded(answer)?.body["managed_by"] != MANAGER {
        return Ok(());
    }
    succeeded(api.call(Method::DELETE, PATH, None).await?).map(drop)
}

fn succeeded(answer: Answer) -> Result<Answer, BrokerError> {
    if answer.status.is_success() {
        return Ok(answer);
    }
    Err(BrokerError::Unavailable(answer.reason()))
}

/// The state of a migration in the broker's format.
#[derive(Deserialize)]
struct Migration {
    complete: bool,
    problem: Option<String>,
    clients: i64,
    queues: Vec<MigratedQueue>,
}

fn report(migration: Migration) -> MigrationReport {
    let mut queues = migration.queues;
    // The sort is stable.
    queues.sort_by_key(|queue| match queue.state {
        MigrationState::Failed => 0,
        MigrationState::Drained => 2,
        _ => 1,
    });
    queues.truncate(QUEUES_MAX);
    MigrationReport {
        status: MigrationStatus {
            clients: migration.clients,
            queues,
        },
        is_complete: migration.complete,
        problem: migration.problem,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;
    use crate::api::SecretRef;

    fn from() -> MigrateFrom {
        MigrateFrom {
            management_secret_ref: SecretRef { name: "old".into() },
            amqp_uri: None,
        }
    }

    fn secret(entries: &[(&str, &str)]) -> Secret {
        let data = entries
            .iter()
            .map(|(key, text)| ((*key).to_owned(), ByteString(text.as_bytes().to_vec())));
        Secret {
            data: Some(data.collect()),
            ..Secret::default()
        }
    }

    #[test]
    fn settings_name_what_is_missing() {
        let error = settings(&from(), None).unwrap_err();
        assert_eq!(error, "Secret old does not exist");
        let partial = secret(&[("uri", "http://old:15672"), ("username", "admin")]);
        let error = settings(&from(), Some(&partial)).unwrap_err();
        assert_eq!(error, "Secret old has no entry password");
        let whole = secret(&[
            ("uri", "http://old:15672\n"),
            ("username", "admin"),
            ("password", "secret"),
        ]);
        let settings = settings(&from(), Some(&whole)).unwrap();
        assert_eq!(settings["management_uri"], "http://old:15672");
        assert_eq!(settings["ca_certificates"], Value::Null);
    }

    #[test]
    fn unfinished_queues_come_first() {
        let queue = |name: &str, state: &str| json!({"vhost": "/", "name": name, "state": state, "messages": 1});
        let answer = json!({
            "complete": false, "problem": null, "clients": 2,
            "queues": [queue("a", "drained"), queue("b", "waiting"), queue("c", "moving"), queue("d", "failed")]
        });
        let report = report(serde_json::from_value(answer).unwrap());
        let names: Vec<_> = report.status.queues.iter().map(|it| &it.name).collect();
        assert_eq!(names, ["d", "b", "c", "a"]);
    }
}
