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
        cases.push(TestCase {
            binary_id: attribute("classname").to_owned(),
            name: attribute("name").to_owned(),
            seconds: attribute("time").parse().unwrap_or_default(),
            failure: failure.map(|failure| describe(failure, text("system-err"))),
            output: [text("system-out"), text("system-err")].concat(),
        });
    }
    Ok(cases)
}

fn describe(failure: Node<'_, '_>, stderr: &str) -> String {
    let kind = failure.attribute("type").unwrap_or_default();
    let was_killed = matches!(kind, "test timeout" | "test abort");
    // The text of an abort names the signal, and a timeout has no text.
    let headline = failure.text().unwrap_or(kind);
    match message::of_test(stderr) {
        Some(message) if was_killed => format!("{kind} after this failure:\n{message}"),
        Some(message) => message,
        None => message::with_last_lines(headline, stderr),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_is_reported_with_the_output_before_it() {
        let message = |stderr: &str| {
            let report = format!(
                r#"<testcase><failure type="test timeout"/><system-err>{stderr}</system-err></testcase>"#
            );
            parse(&report).unwrap().remove(0).failure.unwrap()
        };
        assert_eq!(
            message("node 1 leads"),
            "test timeout\nIts output ends with:\nnode 1 leads"
        );
        assert_eq!(
            message("Error: lost"),
            "test timeout after this failure:\nError: lost"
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
                ("hangs", Some("test timeout"), 9.0),
            ]
        );
    }
}
