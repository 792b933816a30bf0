//! Runs programs. Errors contain the command line, the exit status and the output.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};

/// Runs `command` to its end and returns its standard output.
///
/// # Errors
/// The program cannot be started or fails. The error contains the command line and standard error.
pub fn output_of(command: &mut Command) -> Result<String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| cannot_start(command))?;
    check_status(command, &output)?;
    String::from_utf8(output.stdout)
        .with_context(|| format!("{} printed bytes that are not UTF-8", line(command)))
}

/// [`output_of`] with the contents of `input` as standard input.
///
/// # Errors
/// As for [`output_of`].
pub fn output_with_input(command: &mut Command, input: File) -> Result<String> {
    let child = command
        .stdin(input)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| cannot_start(command))?;
    let output = child
        .wait_with_output()
        .with_context(|| format!("wait for {}", line(command)))?;
    check_status(command, &output)?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns whether a directory of `PATH` contains `program`.
pub fn is_installed(program: &str) -> bool {
    find_installed(program).is_some()
}

/// Finds `program` in the directories of `PATH`.
pub fn find_installed(program: &str) -> Option<PathBuf> {
    let directories = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&directories)
        .map(|directory| directory.join(program))
        .find(|path| path.is_file())
}

/// Returns the last lines of a log, indented, for an error message, or an empty string if there is
/// no log.
pub fn tail(log: &Path) -> String {
    const LINES: usize = 15;
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    let first = lines.len().saturating_sub(LINES);
    lines[first..]
        .iter()
        .map(|line| format!("\n    {line}"))
        .collect()
}

fn check_status(command: &Command, output: &Output) -> Result<()> {
    ensure!(
        output.status.success(),
        "{} failed ({}): {}",
        line(command),
        output.status,
        error_output(&output.stdout, &output.stderr)
    );
    Ok(())
}

fn cannot_start(command: &Command) -> String {
    format!("cannot start {}: is it installed?", line(command))
}

fn line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words
        .map(|word| word.to_string_lossy())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns standard error, or standard output if standard error is empty.
fn error_output<'a>(stdout: &'a [u8], stderr: &'a [u8]) -> std::borrow::Cow<'a, str> {
    String::from_utf8_lossy(if stderr.is_empty() { stdout } else { stderr }.trim_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_contains_command_and_output() {
        let error = output_of(Command::new("sh").args(["-c", "echo reason >&2; exit 3"]))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("sh -c echo reason") && error.contains("exit status: 3"),
            "{error}"
        );
        assert!(error.ends_with(": reason"), "{error}");
    }

    #[test]
    fn error_names_a_missing_program() {
        let error = output_of(&mut Command::new("warren-no-such-program"))
            .unwrap_err()
            .to_string();
        assert!(error.contains("warren-no-such-program"), "{error}");
    }
}
