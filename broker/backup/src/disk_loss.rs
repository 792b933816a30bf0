//! Tracks records that the writer dropped because they were corrupt on its disk. Earlier recovery points still have
//! their messages.
//!
//! Later recovery points match the writer's state, so restores and standbys use them and report the loss. A demotion is
//! the exception: if its own restart finds the corruption, nobody has had a chance to restore the messages, so it
//! issues no promotion token.

use std::fmt;

use serde::{Deserialize, Serialize};
use warren_platform::wall_clock::rfc3339;

/// Why a demotion with a loss has no token. It gives no time, because only a survey knows which recovery points are
/// intact.
pub(crate) const NO_TOKEN: &str = "the demotion has no token, because the broker dropped records that were corrupt on \
    its disk. A failover may lose their messages too. In `warren backup status`, the `after` time of the corrupt gap \
    is the last time before the loss. Cancel the demotion, restore the queues to that time with --append, and demote \
    the broker again";

/// A loss, carried forward in later manifests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskLoss {
    /// When the writer reported it, in Unix milliseconds.
    pub(crate) noticed: u64,
    /// Id of the demotion during which the writer reported it, if any.
    pub(crate) demotion: Option<String>,
}

/// Describes the messages missing from later recovery points.
impl fmt::Display for DiskLoss {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "any messages that the writer had dropped by {} because they were corrupt on its disk, unless they have \
             been restored since. In `warren backup list`, the `after` time of each corrupt gap is the last time \
             before such a loss",
            rfc3339(self.noticed)
        )
    }
}
