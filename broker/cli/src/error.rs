//! The error type and exit codes shared by all commands, and helpers for reading their input.

use std::fmt;
use std::io::{self, IsTerminal, Read};
use std::path::Path;

/// A failed command. Prints as `what: why`, followed by a hint on how to fix it.
#[derive(Debug)]
pub struct CommandError {
    /// What went wrong, such as "cannot list queues".
    what: String,
    why: String,
    hint: String,
    /// The process exit code. `EXIT_CODES` lists them.
    pub code: u8,
}

/// Exit code: the object does not exist.
pub(crate) const NOT_FOUND: u8 = 3;

/// Exit code: the current state does not allow the command.
pub const CONFLICT: u8 = 4;

/// Exit code: the credentials are wrong, or a permission is missing.
pub(crate) const ACCESS_REFUSED: u8 = 5;

/// Exit code: the node is unreachable.
pub const NOT_REACHABLE: u8 = 6;

/// Exit code: the operation timed out.
pub const TIMEOUT: u8 = 7;

/// Replaces "cannot …" in an error when the node may have carried out the request after all.
pub(crate) const UNKNOWN_OUTCOME: &str = "the request may or may not have taken effect";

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
    /// The node is reachable, but reports a health issue.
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

    /// Returns whether the same request may succeed later, as after a restart or a failover.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.code, 1 | NOT_REACHABLE | TIMEOUT)
    }

    pub(crate) fn reason(&self) -> &str {
        &self.why
    }

    /// Replaces the "cannot …" part, for when the failed request was only one step of the command.
    pub(crate) fn with_failure(self, what: &str) -> Self {
        Self {
            what: what.to_owned(),
            ..self
        }
    }

    /// Replaces the hint, for callers that have better advice or lack the flags it mentions.
    pub(crate) fn with_hint(self, hint: &str) -> Self {
        Self {
            hint: hint.to_owned(),
            ..self
        }
    }

    /// Replaces the reason with a more specific one.
    pub(crate) fn with_reason(self, why: String) -> Self {
        Self { why, ..self }
    }

    /// Creates an error. Write `what` as "cannot purge the queue", `why` as a plain fact, and `hint` as an instruction.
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
                "provide {content}. With `docker exec` or `kubectl exec`, add -i to pass standard input through"
            );
            return Err(CommandError::new(what, 2, "standard input is empty", &hint));
        }
        return Ok(bytes);
    }
    std::fs::read(file).map_err(|error| {
        let why = format!("cannot read {}: {error}", file.display());
        let hint = format!("pass a readable file containing {content}");
        CommandError::new(what, 2, why, &hint)
    })
}

/// Reads a password like [`read`], and strips the trailing newline. On a terminal, shows `prompt` and hides the input.
pub(crate) fn read_password(what: &str, file: &Path, prompt: &str) -> Result<String, CommandError> {
    if file.as_os_str() == "-" && io::stdin().is_terminal() {
        return rpassword::prompt_password(prompt)
            .map_err(|error| CommandError::of_stream(what, &error));
    }
    let text = String::from_utf8(read(what, file, "only the password")?).map_err(|_| {
        let hint = "save the password as UTF-8";
        CommandError::new(what, 2, "the password is not valid UTF-8", hint)
    })?;
    Ok(text.trim_end_matches(['\n', '\r']).to_owned())
}

/// Formats an error with its chain of causes, skipping any cause that an outer message already quotes.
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
