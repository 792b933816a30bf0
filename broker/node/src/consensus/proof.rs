//! Keeps a node proven while its program replaces itself, for example after the end of its leadership.
//!
//! A process that starts anew must assume that its volume is an old copy. That would delay the next election whenever another
//! node is down. A program that replaces itself keeps its volume, and passes its proof in an environment variable.

use std::env;
use std::sync::{LazyLock, OnceLock};

use warren_platform::random::random;
use warren_replication::{ProcessId, Proof};

use super::{Consensus, ProofSource};

const VARIABLE: &str = "_WARREN_PROOF";

static SOURCE: OnceLock<ProofSource> = OnceLock::new();

/// Returns the random id of this run of the program.
pub(crate) fn process() -> ProcessId {
    static PROCESS: LazyLock<ProcessId> = LazyLock::new(|| ProcessId(random() as u64));
    *PROCESS
}

/// Selects the node whose proof the next program inherits.
pub(crate) fn offer(consensus: &Consensus) {
    // A process runs one node.
    let _ = SOURCE.set(consensus.proof_source());
}

/// Returns the name and the value of the environment variable for a program that replaces this one in the same process.
pub fn proof_variable() -> (&'static str, String) {
    let proof = SOURCE.get().and_then(ProofSource::proof);
    // The value `null` replaces an inherited proof that has ended.
    (VARIABLE, serde_json::json!(proof).to_string())
}

/// Returns the proof of the program that this one has replaced.
pub(super) fn inherited() -> Option<Proof> {
    serde_json::from_str(&env::var(VARIABLE).ok()?).ok()?
}
