//! Continuous backup of the log to an object store, restore to a moment, and a standby in another region.
//!
//! ```text
//! log ─▶ archiver ─▶ bucket: parts, then a manifest ─▶ catalog ─▶ restored directory ─▶ a new cluster
//!                       ▲                                 └─▶ verify
//!                  maintenance
//! ```
//!
//! The archiver uploads committed bytes of the log as parts, and then creates the next manifest only if its number is absent. A new
//! leader continues after the last manifest, if its log has the same records there. Checkpoints keep segments for the archiver as
//! for a follower, up to a limit. Beyond it, the backup has a gap, and no publisher waits.
//!
//! A restore cuts the files at a moment, and gives them a new cluster id. The demotion of a standby's source is a global parameter, so
//! it also applies to the next leader.
//!
//! # Order of calls
//!
//! Before a node recovers, [`Standby::if_needed`](standby::Standby::if_needed) says whether it has to wait or to fill its data directory. When the
//! node's tasks run, create the [`Parameters`](parameters::Parameters) and call [`start_archiver`]. At the end,
//! [`Backup::flush`] uploads the last records. [`list`], [`verify()`] and [`restore()`] need no running node.
//!
//! This crate imports `warren-node`, because it replays queues to verify a backup, and creates a cluster from a restored one.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `archiver`, `standby` | the thread that copies committed records; a restore that continues until its promotion |
//! | `maintenance`, `restore`, `stored_queues`, `upload` | the deletion of old objects; a data directory from a backup; some queues for a running broker; the parts of a manifest |
//! | `verify`, `timeline` | the replay of a backup without a data directory; a backup that does not continue its download |
//! | `stored_log`, `downloaded_log`, `parameters` | a backup or its download as the directory of a log; a restore, a demotion or a refusal that all nodes need to know |
//! | `destination`, `scheduled_check` | a new broker that finds a backup at its destination; the pauses between the checks of a standby |
//! | `status` | the progress of the archiver |
//! | `survey`, `salvage`, `lag` | the gaps of a backup; a moment without its damaged objects; a standby that falls behind |
//! | `catalog`, `heartbeat` | the manifests for a moment; the writer's sign of life |
//! | `bucket` | the objects of a backup |
//! | `location` | the credentials and the client of an object store |
//! | `manifest`, `http`, `files` | the format of a backup; the transport of that client; small files in the data directory |
//! | `disk_loss`, `restore_settings` | messages that the writer's disk has lost after their upload; a restore on a used volume |

mod archiver;
mod bucket;
mod catalog;
mod destination;
mod disk_loss;
mod downloaded_log;
mod files;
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
