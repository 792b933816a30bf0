//! Continuous backup of the log to an object store, restore to a moment, and a standby in another region.
//!
//! ```text
//! log ─▶ archiver ─▶ bucket: parts, then a manifest ─▶ catalog ─▶ restored directory ─▶ a new cluster
//!                       ▲                                 └─▶ verify
//!                  maintenance
//! ```
//!
//! Modules, in reading order:
//! - `manifest`: the format of a backup;
//! - `location`, `http` and `bucket`: access to the object store;
//! - `catalog`: finds the manifests for a moment;
//! - `status`: the state that the archiver shares with the node;
//! - `archiver` and `upload`: copy committed records to the bucket;
//! - `maintenance`: deletes old objects, and verifies the backup on a schedule;
//! - `verify`: reads a backup without a data directory;
//! - `restore` and `standby`: fill an empty data directory, once or continuously;
//! - `parameters`: the state of a restore, a demotion or a refused backup that all nodes of a cluster need.

mod archiver;
mod bucket;
mod catalog;
mod http;
mod location;
mod maintenance;
mod manifest;
pub(crate) mod parameters;
mod restore;
pub(crate) mod standby;
mod status;
mod upload;
mod verify;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub(crate) use archiver::start_archiver;
pub use catalog::{Summary, list};
pub use location::Location;
pub(crate) use location::check_url;
pub use parameters::SHOVELS_STOPPED;
pub use restore::restore;
pub(crate) use status::Backup;
pub use verify::{Verified, verify};

/// Parses a time in RFC 3339, and returns it in milliseconds since 1970.
///
/// # Errors
/// The text is no such time. The error describes the format.
pub fn parse_time(text: &str) -> Result<u64, String> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok();
    time.and_then(|time| u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok())
        .ok_or_else(|| "must be a time with its zone, such as 2026-12-23T09:00:00Z".to_owned())
}
