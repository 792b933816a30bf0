//! The results of tests and commands.

use std::process::ExitStatus;
use std::time::Duration;

/// The results of one step of a run: the compilation, one run of nextest, or a part with commands.
#[derive(Debug)]
pub(crate) struct StepResult {
    pub(crate) name: String,
    pub(crate) duration: Duration,
    pub(crate) tests: Vec<TestResult>,
}

/// The result of one test or command.
#[derive(Debug)]
pub(crate) struct TestResult {
    pub(crate) name: String,
    /// The reason, if the test has failed.
    pub(crate) failure: Option<String>,
    pub(crate) seconds: f64,
}

impl TestResult {
    /// The result of something that could not run.
    pub(crate) fn failed(name: String, reason: String) -> Self {
        Self {
            name,
            failure: Some(reason),
            seconds: 0.0,
        }
    }

    /// The result of a command whose output the user has seen.
    pub(crate) fn of_command(name: String, status: ExitStatus, seconds: f64) -> Self {
        let failure = if status.success() {
            None
        } else {
            Some(format!(
                "The command ended with {status}. Its output is above."
            ))
        };
        Self {
            name,
            failure,
            seconds,
        }
    }
}
