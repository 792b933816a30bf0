//! Records that the writer has dropped after its disk had damaged them. Earlier moments of the backup still have their messages.
//!
//! Later moments equal the writer's state, so a restore or a standby uses them, and names the loss. A demotion is different,
//! because its own restart has found the damage, and nobody had the time to restore the messages. Such a demotion has no token.

use std::fmt;

use serde::{Deserialize, Serialize};
use warren_platform::wall_clock::rfc3339;

/// A loss, as later manifests repeat it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskLoss {
    /// The time of the last moment before it, in milliseconds since 1970.
    pub(crate) after: u64,
    /// The time at which the writer has reported it, in milliseconds since 1970.
    pub(crate) noticed: u64,
    /// Id of the demotion during which the writer has reported it.
    pub(crate) demotion: Option<String>,
}

impl DiskLoss {
    /// Explains why the demotion with this loss has no token, and names the remedy.
    pub(crate) fn explain_demotion(&self) -> String {
        format!(
            "the demotion has no token, because the broker has dropped damaged records of its disk. A forced swap can lack \
             their messages, too. The last moment before this loss is {}, and `warren-broker backup list` shows any earlier \
             loss. Cancel the demotion, restore the queues to this time with --append, and demote the broker again",
            rfc3339(self.after)
        )
    }
}

/// Describes the messages that later moments lack.
impl fmt::Display for DiskLoss {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "any messages that the writer dropped after {} because its disk had damaged them, unless they were restored since. \
             `warren-broker backup list` shows the last moment before each such loss",
            rfc3339(self.after)
        )
    }
}
