//! Standard error of the commands.

use std::io::{self, Write};

/// Writes a line to standard error, and ignores a failure.
///
/// `eprintln!` panics if the reader has closed the stream, as `head` does. That would end a command between two of its steps.
pub fn print_line(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
