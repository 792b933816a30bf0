//! A parsed definitions document: the requests to apply, and the entries that were skipped.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_model::Secret;
use warren_topology::Request;

/// A parsed definitions document.
#[derive(Debug, Default)]
pub struct Definitions {
    /// The requests, in the order to apply them. Applying them is idempotent.
    pub list: Vec<Definition>,
    /// Entries that couldn't be translated into requests.
    pub skipped: Vec<Skipped>,
    /// Set only by [`load`](crate::load).
    pub(crate) version: Option<FileVersion>,
}

/// The global parameter recording which file was last loaded. RabbitMQ uses the same name.
pub const DIGEST_PARAMETER: &str = "imported_definition_hash_value";

/// A single request derived from an entry.
#[derive(Debug)]
pub struct Definition {
    /// The change to send to the metadata task.
    pub request: Request,
    /// A plain-text password, which [`apply`](crate::apply()) hashes.
    pub(crate) password: Option<Secret>,
    /// The user a shovel runs as, or `None` for an administrator's shovel.
    pub(crate) owner: Option<Arc<str>>,
    /// If set, the request changes only these limits and preserves the rest.
    pub(crate) named_limits: Option<Box<[String]>>,
    /// A label for reports, such as `queue 'orders' in vhost '/' (queues[3])`.
    pub(crate) entry: Arc<str>,
}

/// An entry that was skipped, in whole or in part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Skipped {
    pub(crate) entry: Arc<str>,
    pub(crate) reason: String,
    /// False if only a part of the entry is ignored.
    pub(crate) is_whole: bool,
    /// False if RabbitMQ skips the entry too, or if it needs a feature Warren lacks.
    pub is_error: bool,
    /// True for a queue with a reserved name, or a binding to one. The import still counts as complete.
    pub is_reserved: bool,
    /// True for an invalid user, permission or policy, which fails the whole import.
    pub(crate) is_restriction: bool,
    /// What is now missing, if later steps of the import depend on it.
    pub(crate) missing: Option<Missing>,
}

/// What a virtual host is missing because an entry was skipped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Missing {
    /// An exchange, a queue or a binding.
    Route(Arc<str>),
    /// All of its policies from this document.
    Policies(Arc<str>),
}

impl fmt::Display for Skipped {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = if self.is_restriction {
            "prevents the whole import: "
        } else if self.is_whole {
            "skipped: "
        } else {
            ""
        };
        let text = format!("{}: {result}{}", self.entry, self.reason);
        // Names are untrusted input: strip control characters to prevent log injection.
        formatter.write_str(&text.replace(char::is_control, " "))
    }
}

/// Maximum number of skipped entries listed in a report.
const REPORTED_ENTRIES: usize = 100;

/// Formats one line per skipped entry, errors first. Entries beyond the first 100 are only counted.
pub fn report(skipped: &[Skipped]) -> Vec<String> {
    let (errors, others): (Vec<_>, Vec<_>) = skipped.iter().partition(|skipped| skipped.is_error);
    let named = errors.iter().chain(&others).take(REPORTED_ENTRIES);
    let mut lines: Vec<_> = named.map(ToString::to_string).collect();
    let more = skipped.len() - lines.len();
    if more > 0 {
        lines.push(format!("{more} more entries were skipped"));
    }
    lines
}

/// Why a definitions document cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DefinitionsError {
    /// The file cannot be read.
    #[error("{0}; check that the file exists and is readable")]
    Read(std::io::Error),
    /// The file is too large.
    #[error(
        "the file is larger than {0} bytes, the most this node can import; split it into a directory of smaller files"
    )]
    TooLarge(u64),
    /// The document is not a JSON object.
    #[error("{0}; expected the JSON format of `rabbitmqctl export_definitions`")]
    Json(#[from] serde_json::Error),
}

/// Identifies a version of a definitions file or directory.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FileVersion {
    /// SHA-256 of the content, in hexadecimal.
    pub(crate) sha256: String,
    /// When it last changed on this host, in Unix milliseconds.
    pub(crate) changed_ms: i64,
}
