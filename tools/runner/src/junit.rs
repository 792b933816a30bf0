//! Reads the JUnit report of nextest.

use anyhow::{Context, Result};
use roxmltree::Document;

use crate::result::TestResult;

/// Returns the result of each test in a report.
///
/// # Errors
/// The text is not XML.
pub(crate) fn parse(report: &str) -> Result<Vec<TestResult>> {
    let document = Document::parse(report).context("parse the JUnit report of nextest")?;
    let mut results = Vec::new();
    for case in document.descendants() {
        if !case.has_tag_name("testcase") {
            continue;
        }
        let attribute = |name| case.attribute(name).unwrap_or_default();
        let failure = case
            .children()
            .find(|child| child.has_tag_name("failure") || child.has_tag_name("error"));
        results.push(TestResult {
            name: format!("{} {}", attribute("classname"), attribute("name")),
            failure: failure.map(|failure| {
                // A test that was killed has no text. The type then names the signal or the timeout.
                let reason = failure.text().or_else(|| failure.attribute("type"));
                reason.unwrap_or_default().to_owned()
            }),
            seconds: attribute("time").parse().unwrap_or_default(),
        });
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let results: Vec<_> = results
            .iter()
            .map(|test| (test.name.as_str(), test.failure.as_deref(), test.seconds))
            .collect();
        assert_eq!(
            results,
            [
                ("core passes", None, 1.5),
                ("core fails", Some("no leader"), 2.0),
                ("core hangs", Some("test timeout"), 9.0),
            ]
        );
    }
}
