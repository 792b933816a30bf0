//! Standard error of the commands.

use std::io::{self, Write};

/// Writes a line to standard error, ignoring failures.
///
/// `eprintln!` panics on a closed pipe, as with `| head`, which could abort a command halfway through.
pub fn print_line(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
