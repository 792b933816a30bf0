//! Decides when to load the definitions file named in the configuration.
//!
//! A standalone broker loads the file on every start, like RabbitMQ. In a cluster only the leader can change objects,
//! and a node may become leader months after it started. It therefore reads the file when elected, and applies it only
//! if it is newer than the last one loaded.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tracing::{info, warn};
use warren_config::{Config, FirstUser};
use warren_telemetry::problems::{ProblemKind, Problems};
use warren_topology::{Administration, DEFAULT_VHOST, Topology};

use crate::{DIGEST_PARAMETER, Definitions, FileVersion, Importer, Skipped, UnusableRestriction};

/// Maximum length, in bytes, of the error stored for future leaders.
const STORED_ERROR_BYTES: usize = 500;

/// The value of [`DIGEST_PARAMETER`].
#[derive(Serialize, Deserialize)]
struct LastLoad {
    version: FileVersion,
    /// The first entry that failed, and why.
    error: Option<String>,
}

/// Validates the definitions files at process start, so that a bad file halts a rolling restart at the first node.
///
/// # Errors
/// Fails if a user, permission, policy or queue argument is invalid.
pub fn check_definitions(config: &Config) -> anyhow::Result<()> {
    match read(config) {
        Err(error) if error.is::<UnusableRestriction>() => Err(error),
        Err(_) => Ok(()),
        Ok(definitions) => definitions.check_queues(),
    }
}

/// Reads the definitions files just before the node starts serving clients.
///
/// If the files are unusable but the node already has data, it reports a health issue and carries on with the stored
/// objects rather than cause an outage.
///
/// # Errors
/// Fails if the files are unusable and the message log is empty.
pub fn read_definitions(
    config: &Config,
    has_records: bool,
    problems: &Problems,
) -> anyhow::Result<Definitions> {
    match read(config) {
        Err(error) if has_records => {
            let message = format!(
                "keeping the previous definitions: {error}. To retry, restart the broker, or run `warren cluster transfer-leadership` in a cluster"
            );
            problems.set(ProblemKind::DefinitionsIncomplete, message);
            Ok(Definitions::default())
        }
        definitions => definitions,
    }
}

fn read(config: &Config) -> anyhow::Result<Definitions> {
    // This user is only created on first start, so a bad pattern couldn't be fixed later by editing the configuration.
    if let FirstUser::Stored(user) = &config.default_variables.first_user {
        for pattern in &user.permissions {
            UnusableRestriction::check_pattern("default_permissions", pattern)?;
        }
    }
    let Some(path) = &config.definitions else {
        return Ok(Definitions::default());
    };
    let definitions = crate::load(path)?;
    // Docker mounts an empty directory when the host file doesn't exist.
    if definitions.list.is_empty() && path.is_dir() {
        warn!(path = %path.display(), "the definitions path is a directory that contains no definitions");
    }
    definitions.check_restrictions()?;
    Ok(definitions)
}

/// Applies the definitions, unless they are unchanged or older than the last ones loaded.
pub(crate) async fn apply(
    mut definitions: Definitions,
    config: &Config,
    importer: &Importer,
    problems: &Problems,
) {
    let Some(version) = definitions.version.take() else {
        return;
    };
    let is_member = config.cluster.is_some();
    if let Some(last) = LastLoad::stored(&importer.topology.load()) {
        if version.sha256 == last.version.sha256 && (is_member || config.skip_unchanged_definitions)
        {
            info!("definitions are unchanged; skipping the import");
            last.report(problems);
            return;
        }
        if is_member && version.changed_ms < last.version.changed_ms {
            let message = "this node's definitions file was ignored because the cluster has loaded a newer one; \
                           copy or `touch` the correct file on every node, then run `warren cluster transfer-leadership`";
            problems.set(ProblemKind::DefinitionsIncomplete, message);
            return;
        }
    }
    let count = definitions.list.len();
    let Ok(skipped) = crate::apply(definitions, &Arc::from("definitions"), importer).await else {
        return;
    };
    for line in crate::report(&skipped) {
        warn!("definitions: {line}");
    }
    info!(count, skipped = skipped.len(), "loaded definitions");
    let load = LastLoad::new(version, &skipped);
    load.report(problems);
    // Store the version last, so that an interrupted load is repeated on the next start.
    load.store(importer).await;
}

impl LastLoad {
    fn new(version: FileVersion, skipped: &[Skipped]) -> Self {
        let error = skipped.iter().find(|entry| entry.is_error).map(|entry| {
            let mut text = entry.to_string();
            text.truncate(text.floor_char_boundary(STORED_ERROR_BYTES));
            text
        });
        Self { version, error }
    }

    fn stored(topology: &Topology) -> Option<Self> {
        let (_, value) = topology
            .global_parameters()
            .find(|(name, _)| &***name == DIGEST_PARAMETER)?;
        serde_json::from_str(value).ok()
    }

    async fn store(&self, importer: &Importer) {
        let asked = Administration::PutGlobalParameter {
            name: DIGEST_PARAMETER.to_owned(),
            value: json!(self).to_string(),
        };
        if let Some(refusal) = importer.administer(Arc::from(DEFAULT_VHOST), asked).await {
            warn!(
                ?refusal,
                "failed to store the definitions digest; they will be reloaded on the next start or leader change"
            );
        }
    }

    fn report(&self, problems: &Problems) {
        if let Some(error) = &self.error {
            let message = format!(
                "the definitions file was only partly loaded: {error}. To retry, fix the cause and change the file \
                 (a blank line is enough), then restart the broker, or run `warren cluster transfer-leadership` in a cluster"
            );
            problems.set(ProblemKind::DefinitionsIncomplete, message);
        }
    }
}
