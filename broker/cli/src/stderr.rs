//! Standard error of the commands.

use std::io::{self, Write};

use console::style;

use crate::output::escape_control_characters;

/// Writes a line to standard error, ignoring failures.
///
/// `eprintln!` panics on a closed pipe, as with `| head`, which could abort a command halfway through.
pub fn print_line(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// Writes an error message, with its `error:` and `hint:` labels in colour. It may quote names that clients chose, so control
/// characters are escaped.
pub fn print_error(text: &str) {
    for line in text.lines().map(escape_control_characters) {
        if let Some(rest) = line.strip_prefix("error:") {
            let label = style("error:").for_stderr().red().bold();
            print_line(&format!("{label}{rest}"));
        } else if let Some(rest) = line.strip_prefix("hint:") {
            let label = style("hint:").for_stderr().cyan().bold();
            print_line(&format!("{label}{rest}"));
        } else {
            print_line(&line);
        }
    }
}
