//! Decides when a node loads the definitions file of its configuration.
//!
//! A single broker loads the file at each start, as RabbitMQ does. In a cluster, only the leader can change objects, and a node
//! can become the leader months after its start. So it reads the file at that time, and loads only a new version.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tracing::{info, warn};
use warren_config::{Config, FirstUser};
use warren_core::topology::{Administration, DEFAULT_VHOST, Topology};
use warren_node::observability::problems::{ProblemKind, Problems};

use crate::{DIGEST_PARAMETER, Definitions, FileVersion, Importer, Skipped, UnusableRestriction};

/// Maximum length of the error that the log keeps for later leaders, in bytes.
const STORED_ERROR_BYTES: usize = 500;

/// The value of [`DIGEST_PARAMETER`].
#[derive(Serialize, Deserialize)]
struct LastLoad {
    version: FileVersion,
    /// The first entry that had an error, with the reason.
    error: Option<String>,
}

/// Checks the definitions files at the start of the process. A rolling restart then stops at its first node.
///
/// # Errors
/// A user, permissions, a policy or the arguments of a queue cannot be used.
pub fn check_definitions(config: &Config) -> anyhow::Result<()> {
    match read(config) {
        Err(error) if error.is::<UnusableRestriction>() => Err(error),
        Err(_) => Ok(()),
        Ok(definitions) => definitions.check_queues(),
    }
}

/// Reads the definitions files of a node that is about to serve clients. If they cannot be used, a node that has a log
/// continues with the objects in it, because an outage would help nobody.
///
/// # Errors
/// The files cannot be used, and the log has no records.
pub fn read_definitions(
    config: &Config,
    has_records: bool,
    problems: &Problems,
) -> anyhow::Result<Definitions> {
    match read(config) {
        Err(error) if has_records => {
            let message = format!(
                "the broker runs with its earlier definitions: {error}. Then restart the broker, or hand over in a cluster"
            );
            problems.set(ProblemKind::DefinitionsIncomplete, message);
            Ok(Definitions::default())
        }
        definitions => definitions,
    }
}

fn read(config: &Config) -> anyhow::Result<Definitions> {
    // Only the first start creates this user, so a corrected pattern would come too late.
    if let FirstUser::Stored(user) = &config.default_variables.first_user {
        for pattern in &user.permissions {
            UnusableRestriction::check_pattern("default_permissions", pattern)?;
        }
    }
    let Some(path) = &config.definitions else {
        return Ok(Definitions::default());
    };
    let definitions = crate::load(path)?;
    // Docker mounts a new directory if the file on the host does not exist.
    if definitions.list.is_empty() && path.is_dir() {
        warn!(path = %path.display(), "the path of the definitions is a directory without definitions");
    }
    definitions.check_restrictions()?;
    Ok(definitions)
}

/// Applies the definitions, unless the settings or the version of the last load exclude that.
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
            info!("definitions are unchanged, and are not loaded again");
            last.report(problems);
            return;
        }
        if is_member && version.changed_ms < last.version.changed_ms {
            let message = "the definitions file of this node is not loaded, because the cluster has loaded a newer one; \
                           copy the right file to all nodes, or `touch` it there, and run `warren cluster hand-over`";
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
    info!(count, skipped = skipped.len(), "definitions are loaded");
    let load = LastLoad::new(version, &skipped);
    load.report(problems);
    // The version is last in the log, so the next start repeats a load that was interrupted.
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
                "the digest of the definitions cannot be stored, so the next start or leader loads them again"
            );
        }
    }

    fn report(&self, problems: &Problems) {
        if let Some(error) = &self.error {
            let message = format!(
                "the definitions file is loaded only in part: {error}. Remove the cause and change the file, \
                 for example by an empty line. Then restart the broker, or hand over in a cluster"
            );
            problems.set(ProblemKind::DefinitionsIncomplete, message);
        }
    }
}
