//! Standard output of the commands.

use std::io::{self, ErrorKind, IsTerminal, Write};

use crate::error::CommandError;

/// Writes to standard output. A closed pipe, as with `| head`, is not an error.
///
/// # Errors
/// Standard output cannot be written, for example because it is a file on a full disk.
pub fn print(bytes: &[u8]) -> Result<(), CommandError> {
    try_print(bytes).map(drop)
}

/// Like [`print()`], but returns whether the bytes were written and flushed: false if the reader has closed the pipe.
#[expect(
    clippy::disallowed_methods,
    reason = "commands write through this function"
)]
pub(crate) fn try_print(bytes: &[u8]) -> Result<bool, CommandError> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(CommandError::of_stream(
            "cannot write to standard output",
            &error,
        )),
    }
}

/// Returns whether standard output is a terminal.
#[expect(clippy::disallowed_methods, reason = "this function writes nothing")]
pub(crate) fn is_terminal() -> bool {
    io::stdout().is_terminal()
}
