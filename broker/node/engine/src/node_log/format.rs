//! The version of the message log's format, which keeps new kinds of records out of a cluster that is being upgraded.
//!
//! Followers store records without decoding them, so an older follower wouldn't notice a new kind until it became the leader, and
//! would then refuse to replay its log. Each node therefore announces the newest [`Format`] that it can read, and the leader
//! checks them before it writes a record that needs one.
//!
//! A broker writes a new kind of record only when somebody uses the feature that needs it. Until then, it can be rolled back.
//!
//! | Format | Adds |
//! | --- | --- |
//! | 1 | the formats as they were first frozen |
//! | 2 | [quarantine records](super::quarantine) |

use serde::{Deserialize, Serialize};

/// A version of the message log's format. Each includes all earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Format(pub u16);

impl Format {
    /// The newest format that this binary reads.
    pub const CURRENT: Self = Self(2);

    /// Returns the format of nodes that don't announce one.
    pub fn first() -> Self {
        Self(1)
    }
}
