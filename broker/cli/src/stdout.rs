//! Standard output of the commands.

use std::io::{self, ErrorKind, IsTerminal, Write};

use crate::error::CommandError;

/// Writes to standard output. A closed pipe, as with `| head`, is not an error.
///
/// # Errors
/// Standard output cannot be written, for example because it is a file on a full disk.
#[expect(
    clippy::disallowed_methods,
    reason = "commands write through this function"
)]
pub fn print(bytes: &[u8]) -> Result<(), CommandError> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(CommandError::of_stream(
            "cannot write to standard output",
            &error,
        )),
        _ => Ok(()),
    }
}

/// Returns whether standard output is a terminal.
#[expect(clippy::disallowed_methods, reason = "this function writes nothing")]
pub(crate) fn is_terminal() -> bool {
    io::stdout().is_terminal()
}
