//! Errors of commands, with a remedy and an exit code, and their input.

use std::fmt;
use std::io::{self, IsTerminal, Read};
use std::path::Path;

/// A failed command, with the reason and a remedy.
#[derive(Debug)]
pub struct CommandError {
    /// The failure, such as "the queues cannot be listed".
    what: String,
    why: String,
    hint: String,
    /// See `EXIT_CODES`.
    pub code: u8,
}

/// The exit code for an unknown object. See [`EXIT_CODES`].
pub(crate) const NOT_FOUND: u8 = 3;

/// The exit code for a state that does not permit the command. See `EXIT_CODES`.
pub const CONFLICT: u8 = 4;

/// The exit code for a refused login or a missing permission. See [`EXIT_CODES`].
pub(crate) const ACCESS_REFUSED: u8 = 5;

/// The exit code for a node that does not answer. See `EXIT_CODES`.
pub const NOT_REACHABLE: u8 = 6;

/// The exit code for an operation that does not end in time. See `EXIT_CODES`.
pub const TIMEOUT: u8 = 7;

/// The failure of a request that the node may have carried out.
pub(crate) const UNKNOWN_OUTCOME: &str = "the request may have had its effect";

pub(crate) const EXIT_CODES: &str = "\
Exit codes: 0 success, 1 the operation failed or the node is unhealthy, 2 usage, 3 not found, 4 conflict, 5 access refused, \
6 not reachable, 7 timeout.";

impl fmt::Display for CommandError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}: {}\nhint: {}",
            self.what, self.why, self.hint
        )
    }
}

impl std::error::Error for CommandError {}

impl CommandError {
    /// The node answers and reports a problem.
    pub(crate) fn unhealthy(why: String, hint: &str) -> Self {
        Self::new("the node is unhealthy", 1, why, hint)
    }

    /// Reading standard input or writing standard output failed.
    pub(crate) fn of_stream(what: &str, error: &io::Error) -> Self {
        Self::new(
            what,
            1,
            error,
            "check the redirections of standard input and standard output",
        )
    }

    /// Returns whether the node may have carried out the request.
    pub(crate) fn has_unknown_outcome(&self) -> bool {
        self.what == UNKNOWN_OUTCOME
    }

    /// Replaces the failure, for a request that is one step of a command.
    pub(crate) fn with_failure(self, what: &str) -> Self {
        Self {
            what: what.to_owned(),
            ..self
        }
    }

    /// Replaces the remedy, for a command without the flags that it names.
    pub(crate) fn with_hint(self, hint: &str) -> Self {
        Self {
            hint: hint.to_owned(),
            ..self
        }
    }

    /// Replaces the reason by a more exact one.
    pub(crate) fn with_reason(self, why: String) -> Self {
        Self { why, ..self }
    }

    /// Creates an error from the failure `what`, its exit code, its reason and its remedy.
    pub fn new(what: &str, code: u8, why: impl fmt::Display, hint: &str) -> Self {
        Self {
            what: what.to_owned(),
            why: why.to_string(),
            hint: hint.to_owned(),
            code,
        }
    }
}

/// Reads a file, or standard input if the file is `-`. `content` describes the expected content in error
/// messages. Empty standard input is an error, because it usually means that the input has not reached this process.
pub fn read(what: &str, file: &Path, content: &str) -> Result<Vec<u8>, CommandError> {
    if file.as_os_str() == "-" {
        let mut bytes = Vec::new();
        io::stdin()
            .lock()
            .read_to_end(&mut bytes)
            .map_err(|error| CommandError::of_stream(what, &error))?;
        if bytes.is_empty() {
            let hint = format!(
                "supply {content}; `docker exec` and `kubectl exec` pass standard input only with -i"
            );
            return Err(CommandError::new(what, 2, "standard input is empty", &hint));
        }
        return Ok(bytes);
    }
    std::fs::read(file).map_err(|error| {
        let why = format!("{} cannot be read: {error}", file.display());
        let hint = format!("name a readable file with {content}");
        CommandError::new(what, 2, why, &hint)
    })
}

/// Reads a password as [`read`] does, without the line end behind it. A terminal shows `prompt`, and hides the input.
pub(crate) fn read_password(what: &str, file: &Path, prompt: &str) -> Result<String, CommandError> {
    if file.as_os_str() == "-" && io::stdin().is_terminal() {
        return rpassword::prompt_password(prompt)
            .map_err(|error| CommandError::of_stream(what, &error));
    }
    let text = String::from_utf8(read(what, file, "only the password")?).map_err(|_| {
        let hint = "name a file with the password in UTF-8";
        CommandError::new(what, 2, "the password is not UTF-8", hint)
    })?;
    Ok(text.trim_end_matches(['\n', '\r']).to_owned())
}

/// Returns the text of an error and of its causes. Many errors already contain the text of their cause, which
/// is then not repeated.
pub fn with_causes(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
