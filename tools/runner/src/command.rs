//! Runs a command that counts as one test.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};

use crate::message;
use crate::result::{Failure, TestResult};

/// Runs the command to its end. Its output goes to the terminal and to the end of the file `log`.
///
/// # Errors
/// The command cannot be started, or the log cannot be written.
pub(crate) fn run(name: &str, mut command: Command, log: &Path) -> Result<TestResult> {
    let start = Instant::now();
    let mut file = File::options()
        .create(true)
        .append(true)
        .open(log)
        .with_context(|| format!("open {}", log.display()))?;
    if io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none() {
        command.env("CARGO_TERM_COLOR", "always");
    }
    let (reader, writer) = io::pipe()?;
    command.stdout(writer.try_clone()?).stderr(writer);
    let mut child = command.spawn().with_context(|| format!("start {name}"))?;
    // `command` keeps the pipe open, so the reader would never reach its end.
    drop(command);

    let mut output = String::new();
    for line in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned() + "\n";
        print!("{line}");
        file.write_all(line.as_bytes())?;
        output += &line;
    }
    let status = child.wait()?;
    let mut failure = None;
    if !status.success() {
        let headline = format!("The command ended with {status}.");
        failure = Some(Failure {
            logs: vec![log.to_owned()],
            ..Failure::new(message::with_last_lines(&headline, &output))
        });
    }
    Ok(TestResult {
        name: name.to_owned(),
        failure,
        seconds: start.elapsed().as_secs_f64(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_has_the_output_in_its_message_and_its_log() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "echo one; echo two >&2; exit 3"]);
        let failure = run("sh", command, log.path()).unwrap().failure.unwrap();
        assert!(failure.message.ends_with("\none\ntwo"), "{failure:?}");
        assert_eq!(std::fs::read(&failure.logs[0]).unwrap(), b"one\ntwo\n");
    }
}
