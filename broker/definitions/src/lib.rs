//! Definitions in RabbitMQ's export format: virtual hosts, users, permissions, policies, exchanges, queues and bindings.
//!
//! [`load`] and `read` turn a document into requests for the metadata task, and `apply` sends them. Documents are
//! exports of RabbitMQ 3.7 and later, of a cluster or of one virtual host, or were written by hand. Unknown keys are
//! ignored. An entry that cannot be applied is skipped and reported, and the others are applied. Users, permissions and policies are
//! the exception, see `restrictions`.

mod apply;
pub mod check;
mod document;
mod entries;
mod files;
mod limits;
mod new_queues;
mod old_arguments;
mod passwords;
mod policies;
mod requests;
mod restrictions;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use warren_core::Secret;
use warren_core::topology::Request;

use document::Document;

pub(crate) use apply::{Importer, apply};
pub use check::{check, check_files};
pub(crate) use files::FileVersion;
pub use files::load;
pub(crate) use passwords::password_hash;
pub(crate) use requests::{GENERATED_PREFIX, count_limit, known_limits, limit, policy_target};
pub use restrictions::UnusableRestriction;

/// The content of a definitions document.
#[derive(Debug, Default)]
pub struct Definitions {
    /// Requests in the order in which they apply. A second application has no effect.
    pub(crate) list: Vec<Definition>,
    /// Entries that cannot become requests.
    pub skipped: Vec<Skipped>,
    /// `None` if the document is not from [`load`].
    pub(crate) version: Option<FileVersion>,
}

/// The global parameter with the [`FileVersion`] of the last load. It has RabbitMQ's name.
pub(crate) const DIGEST_PARAMETER: &str = "imported_definition_hash_value";

/// One request of a definitions document.
#[derive(Debug)]
pub(crate) struct Definition {
    pub(crate) request: Request,
    /// The password of a user without a password hash. [`apply()`] hashes it.
    password: Option<Secret>,
    /// The user whose permissions a shovel has. `None`: an administrator's.
    owner: Option<Arc<str>>,
    /// The only limits that the request may change. `None`: it replaces all limits, or sets none.
    named_limits: Option<Box<[String]>>,
    /// The entry with its place, such as `queue 'orders' in vhost '/' (queues[3])`.
    entry: Arc<str>,
}

/// An entry, or a part of an entry, that is not applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Skipped {
    entry: Arc<str>,
    reason: String,
    /// False if only a part of the entry is ignored.
    is_whole: bool,
    /// False if RabbitMQ ignores the entry too, or has a feature that Warren lacks.
    pub is_error: bool,
    /// True for a queue with a reserved name, and for its bindings. An import without them is complete.
    pub is_reserved: bool,
    /// True for a user, permissions or a policy that no broker could apply.
    is_restriction: bool,
    /// `None`: no later step of the import depends on the entry.
    missing: Option<Missing>,
}

/// An object that the named virtual host lacks because an entry is skipped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Missing {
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
pub(crate) fn report(skipped: &[Skipped]) -> Vec<String> {
    let (errors, others): (Vec<_>, Vec<_>) = skipped.iter().partition(|skipped| skipped.is_error);
    let named = errors.iter().chain(&others).take(REPORTED_ENTRIES);
    let mut lines: Vec<_> = named.map(ToString::to_string).collect();
    let more = skipped.len() - lines.len();
    if more > 0 {
        lines.push(format!("{more} more entries were skipped"));
    }
    lines
}

/// Reads a definitions document. With `target`, all exchanges, queues, bindings, policies and parameters go into this
/// virtual host, and the rest of the document is ignored.
///
/// # Errors
/// The document is not a JSON object.
pub(crate) fn read(bytes: &[u8], target: Option<&str>) -> Result<Definitions, DefinitionsError> {
    Ok(requests::of_document(Document::parse(bytes, target)?))
}

/// Like [`read`], and also declares queues whose names a broker has generated. A migration needs them for their messages.
pub(crate) fn read_with_generated_names(bytes: &[u8]) -> Result<Definitions, DefinitionsError> {
    let mut document = Document::parse(bytes, None)?;
    document.has_generated_names = true;
    Ok(requests::of_document(document))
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
