//! Reads the JUnit report of nextest.

use anyhow::{Context, Result};
use roxmltree::{Document, Node};

use crate::message;

/// A test in the report.
#[derive(Debug)]
pub(crate) struct TestCase {
    /// `package` for a library, `package::bin/name` for a binary, and `package::name` for an integration test.
    pub(crate) binary_id: String,
    /// The path of the test in its binary, such as `module::test`.
    pub(crate) name: String,
    pub(crate) seconds: f64,
    /// The message, if the test has failed.
    pub(crate) failure: Option<String>,
    /// Standard output and standard error of a failed test.
    pub(crate) output: String,
}

/// Returns the tests in a report.
///
/// # Errors
/// The text is not XML.
pub(crate) fn parse(report: &str) -> Result<Vec<TestCase>> {
    let document = Document::parse(report).context("parse the JUnit report of nextest")?;
    let mut cases = Vec::new();
    for case in document.descendants() {
        if !case.has_tag_name("testcase") {
            continue;
        }
        let attribute = |name| case.attribute(name).unwrap_or_default();
        let child = |name| case.children().find(|child| child.has_tag_name(name));
        let text = |name| child(name).and_then(|it| it.text()).unwrap_or_default();
        let failure = child("failure").or_else(|| child("error"));
        let seconds = attribute("time").parse().unwrap_or_default();
        let output = [text("system-out"), text("system-err")].concat();
        cases.push(TestCase {
            binary_id: attribute("classname").to_owned(),
            name: attribute("name").to_owned(),
            seconds,
            failure: failure.map(|failure| describe(failure, seconds, text("system-err"), &output)),
            output,
        });
    }
    Ok(cases)
}

fn describe(failure: Node<'_, '_>, seconds: f64, stderr: &str, output: &str) -> String {
    let kind = failure.attribute("type").unwrap_or_default();
    let was_killed = matches!(kind, "test timeout" | "test abort");
    let headline = match kind {
        "test timeout" => format!("The test was killed at its time limit of {seconds:.0} s."),
        // The text of an abort names the signal.
        _ => failure.text().unwrap_or(kind).to_owned(),
    };
    match message::of_test(stderr) {
        Some(message) if was_killed => format!("{headline}\nIt had failed before:\n{message}"),
        Some(message) => message,
        None => message::with_last_lines(&headline, output),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_is_reported_with_the_output_before_it() {
        let message = |stderr: &str| {
            let report = format!(
                r#"<testcase time="300.004"><failure type="test timeout"/><system-out>started&#10;</system-out><system-err>{stderr}</system-err></testcase>"#
            );
            parse(&report).unwrap().remove(0).failure.unwrap()
        };
        assert_eq!(
            message("node 1 leads"),
            "The test was killed at its time limit of 300 s.\nIts output ends with:\nstarted\nnode 1 leads"
        );
        assert_eq!(
            message("Error: lost"),
            "The test was killed at its time limit of 300 s.\nIt had failed before:\nError: lost"
        );
    }

    #[test]
    fn failures_and_errors_are_failed_tests() {
        let results = parse(
            r#"<testsuites><testsuite name="core">
                <testcase name="passes" classname="core" time="1.5"/>
                <testcase name="fails" classname="core" time="2"><failure>no leader</failure></testcase>
                <testcase name="hangs" classname="core" time="9"><error type="test timeout"/></testcase>
            </testsuite></testsuites>"#,
        )
        .unwrap();
        assert!(results.iter().all(|test| test.binary_id == "core"));
        let results: Vec<_> = results
            .iter()
            .map(|test| (test.name.as_str(), test.failure.as_deref(), test.seconds))
            .collect();
        assert_eq!(
            results,
            [
                ("passes", None, 1.5),
                ("fails", Some("no leader"), 2.0),
                (
                    "hangs",
                    Some("The test was killed at its time limit of 9 s."),
                    9.0
                ),
            ]
        );
    }
}
