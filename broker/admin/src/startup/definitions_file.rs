//! Decides when a node loads the definitions file of its configuration.
//!
//! A single broker loads the file at each start, as RabbitMQ does. In a cluster, only the leader can change objects, and a node
//! can become the leader months after its start. So it reads the file at that time, and loads only a new version.

use std::sync::Arc;

use serde_json::json;
use tracing::{error, info, warn};
use warren_config::{Config, FirstUser};
use warren_core::topology::{Administration, DEFAULT_VHOST, Topology};

use crate::definitions::{
    self, DIGEST_PARAMETER, Definitions, FileVersion, Importer, UnusableRestriction,
};

/// Checks the definitions files at the start of the process. A rolling restart then stops at its first node.
///
/// # Errors
/// Permissions or a policy cannot be used.
pub fn check_definitions(config: &Config) -> anyhow::Result<()> {
    match read(config) {
        Err(error) if error.is::<UnusableRestriction>() => Err(error),
        _ => Ok(()),
    }
}

/// Reads the definitions files of a node that is about to serve clients. If they cannot be used, a node that has a log
/// continues with the objects in it, because an outage would help nobody.
///
/// # Errors
/// The files cannot be used, and the log has no records.
pub fn read_definitions(config: &Config, has_records: bool) -> anyhow::Result<Definitions> {
    match read(config) {
        Err(error) if has_records => {
            error!(%error, "the node starts without reading the definitions again");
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
    let definitions = definitions::load(path)?;
    definitions.check_restrictions()?;
    Ok(definitions)
}

/// Applies the definitions, unless the settings or the version of the last load exclude that.
pub(super) async fn apply(mut definitions: Definitions, config: &Config, importer: &Importer) {
    let Some(version) = definitions.version.take() else {
        return;
    };
    let is_member = config.cluster.is_some();
    if let Some(loaded) = loaded_version(&importer.topology.load()) {
        if version.sha256 == loaded.sha256 && (is_member || config.skip_unchanged_definitions) {
            info!("definitions are unchanged, and are not loaded again");
            return;
        }
        if is_member && version.changed_ms < loaded.changed_ms {
            warn!(
                "the definitions file of this node is not loaded, because the cluster has loaded a newer one; \
                 copy the current file to this node. If this file is the current one, `touch` it on all nodes and hand over"
            );
            return;
        }
    }
    apply_entries(definitions, importer).await;
    // The version is last in the log, so the next start repeats a load that was interrupted.
    let asked = Administration::PutGlobalParameter {
        name: DIGEST_PARAMETER.to_owned(),
        value: json!(version).to_string(),
    };
    if let Some(refusal) = importer.administer(Arc::from(DEFAULT_VHOST), asked).await {
        warn!(
            ?refusal,
            "the digest of the definitions cannot be stored, so the next start or leader loads them again"
        );
    }
}

fn loaded_version(topology: &Topology) -> Option<FileVersion> {
    let (_, value) = topology
        .global_parameters()
        .find(|(name, _)| &***name == DIGEST_PARAMETER)?;
    serde_json::from_str(value).ok()
}

/// Applies a definitions file. Entries that cannot be applied are logged and skipped.
async fn apply_entries(definitions: Definitions, importer: &Importer) {
    let count = definitions.list.len();
    let Ok(skipped) = definitions::apply(definitions, &Arc::from("definitions"), importer).await
    else {
        return;
    };
    for line in definitions::report(&skipped) {
        warn!("definitions: {line}");
    }
    if skipped.iter().any(|entry| entry.is_error) {
        error!(
            count,
            skipped = skipped.len(),
            "definitions are loaded only in part; remove the causes above, and run `warren-broker definitions import`"
        );
    } else if count > 0 {
        info!(count, skipped = skipped.len(), "definitions are loaded");
    }
}
