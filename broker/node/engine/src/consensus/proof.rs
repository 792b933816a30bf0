//! Keeps a node proven when it re-executes itself, for example after losing leadership.
//!
//! A freshly started process must assume that its volume is a stale copy, which delays the next election if another node is down.
//! A re-executed process is known to have the same volume, so the proof is passed to it in an environment variable.

use std::env;
use std::sync::{LazyLock, OnceLock};

use warren_platform::random::random;
use warren_replication::{ProcessId, Proof};

use super::{Consensus, ProofSource};

const VARIABLE: &str = "_WARREN_PROOF";

static SOURCE: OnceLock<ProofSource> = OnceLock::new();

/// Returns the random id of this run, which changes on every start and re-exec.
pub fn process() -> ProcessId {
    static PROCESS: LazyLock<ProcessId> = LazyLock::new(|| ProcessId(random() as u64));
    *PROCESS
}

/// Registers the node whose proof is passed on at re-exec.
pub fn offer(consensus: &Consensus) {
    // A process runs one node.
    let _ = SOURCE.set(consensus.proof_source());
}

/// Returns the name and value of the environment variable to set when re-executing.
pub fn proof_variable() -> (&'static str, String) {
    let proof = SOURCE.get().and_then(ProofSource::proof);
    // Without a proof, set `null` to overwrite an inherited one that is no longer valid.
    (VARIABLE, serde_json::json!(proof).to_string())
}

/// Returns the proof passed on from before the re-exec, if any.
pub(super) fn inherited() -> Option<Proof> {
    serde_json::from_str(&env::var(VARIABLE).ok()?).ok()?
}
