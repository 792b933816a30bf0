//! Extracts a short message from the output of a failed test or command, so that the end of a log explains all failures.

/// The number of lines that a message keeps from each end of a long text.
const LINES: usize = 15;

const MAX_LINE_BYTES: usize = 500;

/// Returns the panics and the error in the standard error of a test, without backtraces, or `None` if there are none.
///
/// The message starts with the first panic. nextest reports the last one, which is often "a scoped thread panicked".
pub(crate) fn of_test(output: &str) -> Option<String> {
    let lines = without_backtraces(output);
    let start = lines.iter().position(|line| starts_failure(line))?;
    let lines = &lines[start..];
    if lines.len() <= 2 * LINES {
        return Some(join(lines));
    }
    // An error ends with its root cause, and a property test with its minimal input.
    let (first, rest) = lines.split_at(LINES);
    let (omitted, last) = rest.split_at(rest.len() - LINES);
    let gap = format!("[{} more lines]", omitted.len());
    Some([join(first), gap, join(last)].join("\n"))
}

/// Returns `headline` and the last lines of `output`, without backtraces.
pub(crate) fn with_last_lines(headline: &str, output: &str) -> String {
    let lines = without_backtraces(output);
    if lines.is_empty() {
        return headline.to_owned();
    }
    let last = &lines[lines.len().saturating_sub(2 * LINES)..];
    format!("{headline}\nIts output ends with:\n{}", join(last))
}

fn starts_failure(line: &str) -> bool {
    line.starts_with("Error: ") || (line.starts_with("thread '") && line.contains(" panicked at "))
}

/// Returns the lines that are not empty and belong to no backtrace of the standard library or of anyhow.
fn without_backtraces(output: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut is_backtrace = false;
    for line in output.lines() {
        let text = line.trim();
        // The numbered causes of an error look like frames, so only a heading starts a backtrace.
        is_backtrace =
            text.eq_ignore_ascii_case("stack backtrace:") || (is_backtrace && is_frame(text));
        let is_hint = text.starts_with("note: ") && text.contains("RUST_BACKTRACE");
        if !is_backtrace && !is_hint && !text.is_empty() {
            lines.push(line);
        }
    }
    lines
}

/// Recognises `12: function` and `at file:3:4`.
fn is_frame(text: &str) -> bool {
    text.starts_with("at ")
        || text
            .split_once(':')
            .is_some_and(|(number, _)| number.parse::<u32>().is_ok())
}

fn join(lines: &[&str]) -> String {
    let lines: Vec<_> = lines.iter().map(|line| shorten(line)).collect();
    lines.join("\n")
}

/// Omits the middle of a long line. The end of a line often has the cause.
fn shorten(line: &str) -> String {
    if line.len() <= MAX_LINE_BYTES {
        return line.to_owned();
    }
    let start = &line[..line.floor_char_boundary(MAX_LINE_BYTES / 2)];
    let end = &line[line.ceil_char_boundary(line.len() - MAX_LINE_BYTES / 2)..];
    format!("{start} […] {end}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_keeps_its_causes_and_loses_its_backtrace() {
        let output = "\
node 1 leads
Error: publish

Caused by:
    0: no confirm
    1: timed out

Stack backtrace:
   0: anyhow::error::<impl anyhow::Error>::msg
             at ./src/lib.rs:2:55
  10: clone3
";
        assert_eq!(
            of_test(output).unwrap(),
            "Error: publish\nCaused by:\n    0: no confirm\n    1: timed out"
        );
    }

    #[test]
    fn message_has_the_panic_of_each_thread() {
        let output = "
thread '<unnamed>' (8) panicked at src/lib.rs:5:52:
a message is lost
stack backtrace:
   0: __rustc::rust_begin_unwind
note: Some details are omitted, run with `RUST_BACKTRACE=full` for a verbose backtrace.

thread 'test' (7) panicked at src/lib.rs:5:19:
a scoped thread panicked
";
        assert_eq!(
            of_test(output).unwrap(),
            "thread '<unnamed>' (8) panicked at src/lib.rs:5:52:\na message is lost\n\
             thread 'test' (7) panicked at src/lib.rs:5:19:\na scoped thread panicked"
        );
    }

    #[test]
    fn long_error_keeps_its_start_and_its_root_cause() {
        let lines = "a warning\n".repeat(1_000);
        let output = format!("Error: publish\n{lines}{}: timed out", "€".repeat(2_000));
        let message = of_test(&output).unwrap();
        assert!(message.starts_with("Error: publish\n"), "{message}");
        assert!(message.ends_with(": timed out"), "{message}");
        assert!(message.len() < 1_000, "{message}");
    }
}
