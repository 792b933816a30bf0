//! Imports definitions in RabbitMQ's export format: virtual hosts, users, permissions, policies, exchanges, queues and bindings.
//!
//! [`load`] (from files) or [`read`] (from bytes) parses a document into requests, and [`apply()`] sends them to the metadata task.
//! A document may be a cluster-wide or per-vhost export from RabbitMQ 3.7 or later, or be written by hand. Unknown keys are ignored.
//! An entry that can't be applied is skipped and reported, and the import continues. The exceptions are users, permissions and
//! policies: skipping those could leave the broker more open than intended, so an invalid one fails the whole import.
//!
//! For the file named in the configuration, a node calls [`check_definitions`] at startup, then [`read_definitions`] and
//! [`create_configured`] once it becomes the leader.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `configured_content` | the default virtual host and user |
//! | `definitions_file` | when to load the configured file |
//! | `check` | dry runs against an empty topology |
//! | `apply`, `files` | sending the requests; reading files and directories |
//! | `requests` | translating entries into requests |
//! | `new_queues`, `old_arguments`, `passwords`, `policies`, `restrictions`, `unnamed_limits` | rules for particular kinds of entries |
//! | `document`, `entries`, `model` | the JSON format; the parsed result |
//! | `limits` | size limits |

mod apply;
pub mod check;
mod configured_content;
mod definitions_file;
mod document;
mod entries;
mod files;
pub mod limits;
mod model;
mod new_queues;
mod old_arguments;
mod passwords;
mod policies;
mod requests;
mod restrictions;
#[cfg(test)]
mod tests;
mod unnamed_limits;

pub use apply::{Importer, apply};
pub use check::{check, check_files};
pub use configured_content::create_configured;
pub use definitions_file::{check_definitions, read_definitions};
pub use files::load;
pub use model::{DIGEST_PARAMETER, Definition, Definitions, DefinitionsError, Skipped, report};
use model::{FileVersion, Missing};
pub use passwords::password_hash;
pub use requests::{
    GENERATED_PREFIX, count_limit, known_limits, limit, policy_target, read,
    read_with_generated_names,
};
pub use restrictions::UnusableRestriction;
