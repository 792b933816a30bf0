//! A trial import without a node.

use std::num::NonZeroU16;
use std::path::Path;

use warren_core::limits::TopologyLimits;
use warren_core::topology::Topology;
use warren_node::authentication::GUEST;

use super::apply::report_once;
use super::files::{DefinitionsFileError, load};
use super::{Definition, Definitions, DefinitionsError, Skipped, read};

/// Returns the entries of a document that an empty node would skip.
///
/// # Errors
/// The document is not a JSON object.
pub fn check(bytes: &[u8]) -> Result<Vec<Skipped>, DefinitionsError> {
    read(bytes, None).map(apply_to_empty_node)
}

/// Returns the entries of a file, or of all files in a directory, that an empty node would skip.
///
/// # Errors
/// A file cannot be read, is too large, or is not a JSON object.
pub fn check_files(path: &Path) -> Result<Vec<Skipped>, DefinitionsFileError> {
    load(path).map(apply_to_empty_node)
}

fn apply_to_empty_node(definitions: Definitions) -> Vec<Skipped> {
    let Definitions {
        list, mut skipped, ..
    } = definitions;
    // An empty node has the user `guest` with all permissions until it stores a user.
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
    skipped
}
