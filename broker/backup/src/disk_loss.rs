//! Records that the writer has dropped after its disk had damaged them. Earlier moments of the backup still have their messages.
//!
//! Later moments equal the writer's state, so a restore or a standby uses them, and names the loss. A demotion is different,
//! because its own restart has found the damage, and nobody had the time to restore the messages. Such a demotion has no token.

use std::fmt;

use serde::{Deserialize, Serialize};
use warren_platform::wall_clock::rfc3339;

/// The reason why a demotion with a loss has no token. It names no time, because only a survey knows which moments are intact.
pub(crate) const NO_TOKEN: &str = "the demotion has no token, because the broker has dropped damaged records of its disk. A forced \
    swap can lack their messages, too. `warren backup status` shows the last time before the loss, as `after` of a \
    damaged gap. Cancel the demotion, restore the queues to this time with --append, and demote the broker again";

/// A loss, as later manifests repeat it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskLoss {
    /// The time at which the writer has reported it, in milliseconds since 1970.
    pub(crate) noticed: u64,
    /// Id of the demotion during which the writer has reported it.
    pub(crate) demotion: Option<String>,
}

/// Describes the messages that later moments lack.
impl fmt::Display for DiskLoss {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "any messages that the writer dropped by {} because its disk had damaged them, unless they were restored since. \
             `warren backup list` shows the last time before each such loss, as `after` of a damaged gap",
            rfc3339(self.noticed)
        )
    }
}
