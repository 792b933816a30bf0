//! Continuous backup of the message log to an object store, point-in-time restore, and standbys for disaster recovery.
//!
//! ```text
//! log ─▶ archiver ─▶ bucket: parts, then a manifest ─▶ catalog ─▶ restored directory ─▶ a new cluster
//!                       ▲                                 └─▶ verify
//!                  maintenance
//! ```
//!
//! The archiver uploads committed log bytes as *parts*, then publishes them by creating the next numbered *manifest*.
//! After a leader change, the new leader picks up from the last manifest, provided that its log has the same records
//! there. Checkpoints retain segments for the archiver as they do for a follower, but only up to a limit: if uploads
//! fall further behind, the backup gets a gap rather than blocking publishers.
//!
//! A restore truncates the files at a *recovery point* and gives them a new cluster id. A standby is a restore that
//! keeps following the backup until it is promoted. For a switchover, the source is first *demoted*; the demotion is a
//! global parameter, so it survives a leader change.
//!
//! # Order of calls
//!
//! 1. Before the node recovers its log, [`Standby::if_needed`](standby::Standby::if_needed) decides whether it must
//!    first wait or restore.
//! 2. Once the node's tasks are running, create the [`Parameters`](parameters::Parameters) and call [`start_archiver`].
//! 3. On shutdown, [`Backup::flush`] uploads the remaining records.
//!
//! [`list`], [`verify()`] and [`restore()`] work without a running node.
//!
//! This crate depends on `warren-node` to replay queues during verification and to turn a restored log into a cluster.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `archiver`, `standby` | the upload thread; restoring at startup and following a backup until promotion |
//! | `maintenance`, `restore`, `stored_queues`, `upload` | retention and scheduled verification; restoring a data directory; restoring queues online; uploading parts |
//! | `verify`, `timeline` | replaying a backup without a data directory; detecting a diverged timeline |
//! | `stored_log`, `downloaded_log`, `parameters` | a backup, or a download of it, presented as a log directory; cluster-wide restore and demotion state |
//! | `destination`, `scheduled_check` | what a new broker does if its destination holds a backup; rate limits for a standby's checks |
//! | `status` | the archiver's progress and health |
//! | `survey`, `salvage`, `lag` | finding gaps; restoring despite corruption; detecting standby lag |
//! | `catalog`, `heartbeat` | finding the manifests for a recovery point; writer liveness |
//! | `bucket` | reading and writing backup objects |
//! | `location` | object store credentials and clients |
//! | `manifest`, `http`, `files` | the backup format; the HTTP transport; atomic file updates |
//! | `disk_loss`, `restore_settings` | messages lost on the writer's disk after upload; restore settings on a volume that already has data |

mod archiver;
mod bucket;
mod catalog;
mod destination;
mod disk_loss;
mod downloaded_log;
mod files;
#[cfg(test)]
mod format_tests;
mod heartbeat;
mod http;
mod lag;
mod location;
mod maintenance;
mod manifest;
pub mod parameters;
mod restore;
mod restore_settings;
mod salvage;
mod scheduled_check;
pub mod standby;
mod status;
mod stored_log;
mod stored_queues;
mod survey;
mod timeline;
mod upload;
mod verify;

pub use archiver::start_archiver;
pub use location::Location;
pub use restore::restore;
pub use status::Backup;
pub use stored_queues::{StoredQueues, StoredRecoveryPoint};
pub use survey::{Gap, Summary, list};
pub use verify::{Verified, verify};
