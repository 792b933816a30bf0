//! A parsed definitions document: the requests to apply, and the entries that were skipped.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_core::Secret;
use warren_core::topology::Request;

/// The content of a definitions document.
#[derive(Debug, Default)]
pub struct Definitions {
    /// Requests in the order in which they apply. A second application has no effect.
    pub list: Vec<Definition>,
    /// Entries that cannot become requests.
    pub skipped: Vec<Skipped>,
    /// `None` if the document is not from [`load`](crate::load).
    pub(crate) version: Option<FileVersion>,
}

/// The global parameter with the [`FileVersion`] of the last load. It has RabbitMQ's name.
pub const DIGEST_PARAMETER: &str = "imported_definition_hash_value";

/// One request of a definitions document.
#[derive(Debug)]
pub struct Definition {
    /// The change to send to the metadata task.
    pub request: Request,
    /// The password of a user without a password hash. [`apply`](crate::apply()) hashes it.
    pub(crate) password: Option<Secret>,
    /// The user whose permissions a shovel has. `None`: an administrator's.
    pub(crate) owner: Option<Arc<str>>,
    /// The only limits that the request may change. `None`: it replaces all limits, or sets none.
    pub(crate) named_limits: Option<Box<[String]>>,
    /// The entry with its place, such as `queue 'orders' in vhost '/' (queues[3])`.
    pub(crate) entry: Arc<str>,
}

/// An entry, or a part of an entry, that is not applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Skipped {
    pub(crate) entry: Arc<str>,
    pub(crate) reason: String,
    /// False if only a part of the entry is ignored.
    pub(crate) is_whole: bool,
    /// False if RabbitMQ ignores the entry too, or has a feature that Warren lacks.
    pub is_error: bool,
    /// True for a queue with a reserved name, and for its bindings. An import without them is complete.
    pub is_reserved: bool,
    /// True for a user, permissions or a policy that no broker could apply.
    pub(crate) is_restriction: bool,
    /// `None`: no later step of the import depends on the entry.
    pub(crate) missing: Option<Missing>,
}

/// An object that the named virtual host lacks because an entry is skipped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Missing {
    /// An exchange, a queue or a binding.
    Route(Arc<str>),
    /// All policies of the document.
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
        // Names come from the document and must not look like another line of the log.
        formatter.write_str(&text.replace(char::is_control, " "))
    }
}

/// Skipped entries that a report names.
const REPORTED_ENTRIES: usize = 100;

/// Describes the first [`REPORTED_ENTRIES`] skipped entries, errors first, and counts the others.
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
    #[error("{0}; name a file that exists and that this process can read")]
    Read(std::io::Error),
    /// The file is too large.
    #[error(
        "the file is larger than {0} bytes, the limit for this memory; divide it into several files of a directory"
    )]
    TooLarge(u64),
    /// The document is not a JSON object.
    #[error("{0}; `rabbitmqctl export_definitions` writes a valid file")]
    Json(#[from] serde_json::Error),
}

/// The content and the age of a definitions file, or of all files in a directory.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FileVersion {
    /// SHA-256 of the content, in hexadecimal.
    pub(crate) sha256: String,
    /// Time of the last change on this host, in milliseconds since 1970.
    pub(crate) changed_ms: i64,
}
