//! Dry-runs an import without a node.

use std::num::NonZeroU16;
use std::path::Path;
use std::sync::Arc;

use anyhow::bail;
use warren_auth::GUEST;
use warren_topology::limits::TopologyLimits;
use warren_topology::{Action, DEFAULT_VHOST, Request, Topology};

use crate::apply::report_once;
use crate::files::{DefinitionsFileError, load};
use crate::{Definition, Definitions, DefinitionsError, Skipped, read};

/// Returns the entries that would be skipped when importing a document into an empty node.
///
/// # Errors
/// Fails if the document is not a JSON object.
pub fn check(bytes: &[u8]) -> Result<Vec<Skipped>, DefinitionsError> {
    read(bytes, None).map(apply_to_empty_node)
}

/// Like [`check`], for a file or a directory of files.
///
/// # Errors
/// Fails if a file is unreadable, too large, or not a JSON object.
pub fn check_files(path: &Path) -> Result<Vec<Skipped>, DefinitionsFileError> {
    load(path).map(apply_to_empty_node)
}

impl Definitions {
    /// Validates the arguments of every queue.
    ///
    /// # Errors
    /// Returns the first queue that is invalid under every default queue type.
    pub(crate) fn check_queues(&self) -> anyhow::Result<()> {
        let topology = with_vhost_for_each_queue_type()?;
        for definition in &self.list {
            if !matches!(definition.request.action, Action::DeclareQueue(_)) {
                continue;
            }
            let declare_in = |vhost: &str| {
                topology.prepare(&Request {
                    vhost: Arc::from(vhost),
                    ..definition.request.clone()
                })
            };
            if let Err(refusal) = declare_in(DEFAULT_VHOST)
                && declare_in("quorum").is_err()
                && declare_in("stream").is_err()
            {
                let Skipped { entry, reason, .. } = definition.refused(&refusal);
                // Drop the name of the trial vhost; `entry` already names the real one.
                let reason = reason.replace(" in vhost '/'", "");
                bail!(
                    "{entry}: {reason}; fix or remove the entry. Skipping the queue would drop messages published to it"
                );
            }
        }
        Ok(())
    }
}

/// Returns a topology with the virtual hosts `/`, `quorum` and `stream`.
fn with_vhost_for_each_queue_type() -> Result<Topology, DefinitionsError> {
    let document = br#"{"vhosts": [
        {"name": "quorum", "default_queue_type": "quorum"},
        {"name": "stream", "default_queue_type": "stream"}
    ]}"#;
    let mut topology = Topology::new(NonZeroU16::MIN, TopologyLimits::default());
    for definition in read(document, None)?.list {
        let prepared = topology
            .prepare(&definition.request)
            .expect("the virtual hosts are valid");
        for change in &prepared.changes {
            topology.apply(change);
        }
    }
    Ok(topology)
}

fn apply_to_empty_node(definitions: Definitions) -> Vec<Skipped> {
    trial_topology(definitions).1
}

/// Imports into an empty topology, and returns the result along with the skipped entries.
pub fn trial_topology(definitions: Definitions) -> (Topology, Vec<Skipped>) {
    let Definitions {
        list, mut skipped, ..
    } = definitions;
    // Until its first user is stored, a node has a built-in `guest` with full access.
    let node_user = (!list.iter().any(Definition::creates_user)).then_some(GUEST);
    let empty = Topology::new(NonZeroU16::MIN, TopologyLimits::default());
    let mut topology = empty.clone();
    for definition in list {
        if definition.grants_all_permissions_to(node_user) {
            continue;
        }
        match topology.prepare(&definition.request) {
            Ok(prepared) => prepared
                .changes
                .iter()
                .for_each(|change| topology.apply(change)),
            Err(refusal) => skipped.push(Skipped {
                is_restriction: definition.check_restriction(&empty).is_err(),
                ..definition.refused(&refusal)
            }),
        }
    }
    report_once(&mut skipped);
    (topology, skipped)
}
